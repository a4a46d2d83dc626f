"""What all commands have in common: settings, names and the log."""

from __future__ import annotations

import json
import os
import re
import subprocess
from datetime import datetime

import pytest

from cluster import free_address
from shell import COMMAND, LONG_TIMEOUTS, start, tenure_command, values
from waiting import LIMIT

pytestmark = pytest.mark.suite("variants")

NAMES = [
    *(b"a\nb", b"a\\nb", b"\xff", b"\\xff", b"\xfe", "\ufffd".encode(), b"\0", b"-n", b"it's"),
    *(b"a", b"a ", b" a", b"a  b", "a\u200b".encode(), "\u00e9".encode(), "e\u0301".encode()),
]


def test_flag_overrides_variable_overrides_file(member, tmp_path):
    _, address = member
    config = tmp_path / "client.conf"
    config.write_text(f"# A client.\nconnect = {address}\nnode_id = file\n")

    def holder(*flags, **variables):
        listing = [*COMMAND, "locks", "list", "--json", *LONG_TIMEOUTS]
        environment = {"TENURE_CONFIG": str(config), **variables}
        result = tenure_command("lock", *LONG_TIMEOUTS, *flags, "k", *listing, **environment)
        return values(result.stdout)[0]["holder"]

    assert holder(TENURE_NODE_ID="") == "file"
    assert holder(TENURE_NODE_ID="variable") == "variable"
    assert holder("--set", "node_id=flag", TENURE_NODE_ID="variable") == "flag"


def test_invalid_setting_names_its_source(tmp_path):
    config = tmp_path / "client.conf"
    config.write_text("\nconect = a:1\n")
    in_file = tenure_command("locks", "list", "--config", config)
    assert in_file.returncode == 64
    assert f'{config}, line 2: unknown setting conect; did you mean "connect"?' in in_file.stderr
    in_variable = tenure_command("locks", "list", TENURE_GATE_MODE="open")
    assert in_variable.returncode == 64
    assert "TENURE_GATE_MODE: " in in_variable.stderr


@pytest.fixture
def pod(tmp_path):
    """The environment of a member in Kubernetes, which `kubectl exec` passes to commands too."""
    address = free_address()
    return {
        "TENURE_NODE_ID": "a",
        "TENURE_DATA_DIR": str(tmp_path / "data"),
        "TENURE_LISTEN": address,
        "TENURE_PEERS": f"a={address}",
        "TENURE_OPS_LISTEN": free_address(),
        "TENURE_CONNECT": address,
        "TENURE_SERVICE_HOST": "10.0.0.1",
        "TENURE_PORT": "tcp://10.0.0.1:7001",
        "TENURE_LOCK_TOKEN": "7",
    }


def run_member(environment, *options):
    """Runs a member until it has granted a lock, and returns its log."""
    with start("node", *options, env={**os.environ, **environment}) as node:
        try:
            locked = tenure_command("lock", *LONG_TIMEOUTS, "k", "true", **environment)
            assert locked.returncode == 0, locked.stderr
        finally:
            node.terminate()
        out, err = node.communicate(timeout=LIMIT)
    assert (node.returncode, out) == (0, "")
    return err.splitlines()


def test_member_and_client_share_an_environment_and_log_lines_are_dated(pod):
    log = run_member(pod)
    assert "member a: closed" in log[-1]
    for line in log:
        assert re.match(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d+Z +(INFO|WARN) ", line), line


def test_json_log_has_one_record_per_line(pod):
    records = list(map(json.loads, run_member(pod, "--log-format", "json")))
    assert records[-1]["message"] == "member a: closed"
    for record in records:
        assert record["level"] in ("INFO", "WARN")
        datetime.strptime(record["timestamp"], "%Y-%m-%dT%H:%M:%S.%fZ")


def test_log_level_hides_less_severe_records(pod):
    assert run_member({**pod, "TENURE_LOG_LEVEL": "error"}) == []


def test_fatal_error_of_a_member_is_a_log_record():
    result = tenure_command("node", TENURE_LOG_FORMAT="json")
    (record,) = values(result.stderr)
    assert (result.returncode, record["level"]) == (64, "ERROR")


def test_blocked_log_stalls_neither_the_member_nor_its_shutdown(pod):
    unread, stderr = os.pipe()
    with open(unread, "rb"), open(stderr, "wb", buffering=0) as pipe:
        os.set_blocking(stderr, False)
        while pipe.write(b"x" * 4096):
            pass
        os.set_blocking(stderr, True)
        command = [*COMMAND, "node", "--log-level", "trace"]
        with subprocess.Popen(command, stderr=pipe, env={**os.environ, **pod}) as node:
            try:
                assert tenure_command("lock", *LONG_TIMEOUTS, "k", "true", **pod).returncode == 0
                node.terminate()
                assert node.wait(LIMIT) == 0
            finally:
                node.kill()


@pytest.mark.parametrize("listing", [["locks", "list"], ["exec", "SHOW LOCKS"]], ids=" ".join)
def test_printed_lock_keys_are_distinct_and_can_be_pasted(member, listing):
    node, address = member
    at = ["--connect", address, *LONG_TIMEOUTS]
    grants = [node.acquire(name, ttl=600) for name in NAMES]
    printed = [row["key"] for row in values(tenure_command(*listing, *at, "--json").stdout)]
    heading, *rows = tenure_command(*listing, *at).stdout.splitlines()
    assert [row[heading.index("KEY") :].split("  ")[0] for row in rows] == printed
    assert len(set(printed)) == len(grants)
    for key in printed:
        busy = tenure_command("lock", *at, "-n", "--escaped", key, "true")
        assert f"tenure: {key} is held" in busy.stderr
    for grant in grants:
        grant.release()


def test_printed_job_names_can_be_pasted(member):
    node, address = member
    at = ["--connect", address, *LONG_TIMEOUTS]
    for name in NAMES:
        node.once(name, 0)
    rows = values(tenure_command("schedule", "jobs", *at, "--json").stdout)
    assert len({row["job"] for row in rows}) == len(NAMES)
    for row in rows:
        job = ["--tick", row["tick"], "--escaped", row["job"]]
        again = tenure_command("once", *at, "-E", 9, *job, "true")
        assert again.returncode == 9, again.stderr


def test_closed_output_is_not_an_error_message():
    unread, stdout = os.pipe()
    os.close(unread)
    with open(stdout, "wb") as pipe:
        command = [*COMMAND, "completions", "bash"]
        result = subprocess.run(command, stdout=pipe, stderr=subprocess.PIPE, check=False)
    assert (result.returncode, result.stderr) == (141, b"")
