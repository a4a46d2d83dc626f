"""``-`` is a standard stream, or else an error, but never the name of a file."""

from __future__ import annotations

import os
import pty
import shlex
import subprocess
import sys

import pytest

from shell import COMMAND, SQL_COMMAND
from waiting import LIMIT

pytestmark = pytest.mark.suite("integration")


@pytest.fixture
def bash(member, tmp_path):
    """Runs a script in an empty directory, and checks that it creates no file named ``-``."""
    directory = tmp_path / "work"
    directory.mkdir()
    prelude = f"""
        export TENURE_CONNECT={member[1]} TENURE_REQUEST_TIMEOUT_MS={LIMIT * 1000:.0f}
        tenure() {{ {shlex.join(COMMAND)} "$@"; }}
        tenure-sql() {{ {shlex.join(SQL_COMMAND)} "$@"; }}
        python() {{ {shlex.quote(sys.executable)} "$@"; }}
    """

    def run(script, **streams):
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, **streams}
        command = ["bash", "-eo", "pipefail", "-c", prelude + script]
        result = subprocess.run(
            command,
            cwd=directory,
            stderr=subprocess.PIPE,
            text=True,
            timeout=LIMIT,
            check=False,
            **streams,
        )
        assert not (directory / "-").exists()
        return result

    return run


@pytest.mark.parametrize(
    "script",
    [
        "tenure snapshot save - > file",
        "tenure snapshot save - --json | cat > file",
        "tenure snapshot save /dev/stdout > file",
        "tenure snapshot save /dev/stdout | cat > file",
        "mkfifo pipe; cat pipe > file & tenure snapshot save pipe >&2; wait",
    ],
)
def test_snapshot_is_saved_to_a_stream(bash, script):
    result = bash(f"{script}; tenure snapshot status file")
    assert (result.returncode, "checksum" in result.stderr) == (0, True), result


@pytest.mark.parametrize("stream", ["-", "/dev/stdin", "<(cat)"])
@pytest.mark.suite("slow")
def test_input_is_read_from_a_stream(bash, stream):
    restore = "--node-id b --data-dir $(mktemp -dp .) --skip-member-check"
    for source, command, expected in [
        ("tenure snapshot save -", "tenure snapshot status", "checksum"),
        ("tenure snapshot save -", f"tenure snapshot restore {restore}", "b is the only member"),
        ("echo '* * admin lock'", "tenure acl set", "ACL replaced"),
        ("echo cluster_id = piped", "tenure cert init a --config", "tenure://piped/a"),
        ("echo node_id = piped", "python -m tenure.sql --config", "piped"),
        ("echo 'print(6 * 7); exit()'", "python -m tenure.host_conformance", "42"),
    ]:
        result = bash(f"{source} | {{ {command} {stream}; }}")
        assert (result.returncode, expected in result.stdout) == (0, True), result


def test_stream_is_rejected_where_it_cannot_work(bash):
    for line in [
        "tenure man -",
        "tenure cert init --dir -",
        "tenure cert check --dir -",
        "tenure doctor --data-dir -",
        "tenure recover --data-dir -",
        "tenure node --dev --data-dir -",
        "tenure status --set secret_file=-",
        "tenure status --set tls_ca=-",
        "tenure-sql serve --users -",
        "tenure-sql serve --users <(echo)",
        "tenure-sql serve --tls-cert - --tls-key key",
        "tenure node --dev --set sentinel_password_file=-",
        "tenure node --dev --set sentinel_tls_key=-",
    ]:
        result = bash(line)
        assert (result.returncode, "standard stream" in result.stderr) == (64, True), result


def test_standard_input_is_read_only_once(bash):
    for arguments in ("acl set -", "exec", "snapshot restore /dev/stdin"):
        result = bash(f"echo '# text' | tenure {arguments} --config -")
        assert (result.returncode, "twice" in result.stderr) == (64, True), result


def test_snapshot_does_not_use_a_terminal(bash):
    ours, theirs = pty.openpty()
    with open(ours), open(theirs):
        for arguments in ("save -", "save /dev/stdout", f"save {os.ttyname(theirs)}", "status -"):
            result = bash(f"tenure snapshot {arguments}", stdin=theirs, stdout=theirs)
            assert (result.returncode, "terminal" in result.stderr) == (64, True), result


def test_incomplete_save_fails(bash):
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as broken:
        result = bash("tenure snapshot save -", stdout=broken)
    assert (result.returncode, "cannot write snapshot" in result.stderr) == (1, True), result
