"""Runs the examples in docs/cluster.md, docs/security.md and docs/orchestrator.md."""

from __future__ import annotations

import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

import tenure
from cluster import TIMING, free_address
from paths import ROOT
from waiting import LIMIT, scaled, scaled_ms, wait_until

pytestmark = pytest.mark.suite("integration")

DOCS = ROOT / "docs"


def commands(page: str) -> list[str]:
    """Returns a page's shell code blocks."""
    return re.findall(r"^```sh\n(.*?)^```", (DOCS / page).read_text(), re.MULTILINE | re.DOTALL)


def run(shown: list[str], tmp_path: Path) -> str:
    """Runs the commands in one shell, on free ports. Returns their output."""
    script = "set -e -o pipefail\n" + "\n".join(shown)
    for port in sorted(set(re.findall(r"127\.0\.0\.1:\d+", script))):
        script = script.replace(port, free_address())
    # Lengthen the timeouts, because members respond slowly on a busy machine.
    script = re.sub(r"tenure (status|members)", rf"tenure \1 --timeout {LIMIT / 2}", script)
    script = re.sub(
        r"tenure (locks?|members|transfer|rights)\b",
        rf"tenure \1 --set request_timeout_ms={scaled_ms(30_000)}",
        script,
    )
    # A new member joins as a learner, so wait for its promotion.
    script = script.replace('grep -q "^d "', 'grep -Eq "^d .*(voter|leader)"')
    command = tmp_path / "bin/tenure"
    command.parent.mkdir()
    command.write_text(f'#!/bin/sh\nexec {sys.executable} -m tenure "$@"\n')
    command.chmod(0o755)
    env = {**os.environ, "PATH": f"{command.parent}:{os.environ['PATH']}"}
    shell = subprocess.Popen(
        ["bash", "-c", script],
        cwd=tmp_path,
        env=env,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
    )
    try:
        said, _ = shell.communicate(timeout=3 * LIMIT)
    finally:
        if shell.poll() is None:
            os.killpg(shell.pid, signal.SIGKILL)
            print(shell.communicate()[0])
    assert shell.returncode == 0, said
    return said


def test_what_the_page_shows_works(tmp_path: Path) -> None:
    shown = commands("cluster.md")
    assert len(shown) == 4
    # The example of rights uses the cluster with TLS.
    shown.insert(3, commands("security.md")[2])
    said = run(shown, tmp_path)
    # The session of a command before may not have ended yet.
    assert re.search(r"^admin +[1-9] +0$", said, re.MULTILINE), said
    assert re.search(r"nobody else runs this now, under token \d+", said)
    last = said[said.rindex("NAME ") :]
    members = re.findall(r"^(\w) +\S+:\d+ +(?:leader|voter)", last, re.MULTILINE)
    assert sorted(members) == ["a", "b", "d"], "c has gone, d has come"


def test_a_secret_as_the_security_page_sets_it_up(tmp_path: Path) -> None:
    said = run(commands("security.md")[:1], tmp_path)
    assert re.search(r"^a +\S+:\d+ +leader", said, re.MULTILINE), said


def listens(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as tried:
        return tried.connect_ex((host, int(port))) == 0


def test_servers_with_schedules_wait_for_each_other(tmp_path: Path) -> None:
    page = (DOCS / "orchestrator.md").read_text()
    blocks = re.findall(r"^```python\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    (text,) = [block for block in blocks if "def serve(name)" in block]
    addresses = {name: free_address() for name in "abc"}
    for name, shown in re.findall(r'"(\w)": "([\d.:]+)"', text):
        text = text.replace(shown, addresses[name])
    timing = "".join(
        f", {name}={value}" for name, value in {**TIMING, "request_timeout": scaled(30)}.items()
    )
    text = text.replace("/var/lib/", f"{tmp_path}/").replace("peers=PEERS", f"peers=PEERS{timing}")
    program = f"import sys\n{text}\nserve(sys.argv[1])"
    servers = [subprocess.Popen([sys.executable, "-c", program, "a"])]
    try:
        wait_until(lambda: listens(addresses["a"]), "a listens")
        with tenure.connect(addresses.values()) as client:
            servers += [subprocess.Popen([sys.executable, "-c", program, name]) for name in "bc"]
            client.wait_ready(timeout=LIMIT)
            schedules = client.orchestrator(drive=False)
            wait_until(lambda: schedules.get("nightly"), "there is a schedule")
        for server in servers:
            server.send_signal(signal.SIGTERM)
        assert [server.wait(LIMIT) for server in servers] == [0, 0, 0]
    finally:
        for server in servers:
            server.kill()
            server.wait()
