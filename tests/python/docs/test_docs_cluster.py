"""Runs the examples in the cluster, replica group, security and orchestrator guides."""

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
from paths import DEV_BUILD, ROOT
from waiting import LIMIT, scaled, scaled_ms, wait_until

pytestmark = pytest.mark.suite("integration")

DOCS = ROOT / "docs"


def commands(page: str) -> list[str]:
    """Returns a page's shell code blocks."""
    return re.findall(r"^```sh\n(.*?)^```", (DOCS / page).read_text(), re.MULTILINE | re.DOTALL)


def run(blocks: list[str], tmp_path: Path) -> str:
    """Runs the commands in one shell, on free ports. Returns their output."""
    script = "set -e -o pipefail\n" + "\n".join(blocks)
    for port in sorted(set(re.findall(r"127\.0\.0\.1:\d+", script))):
        script = script.replace(port, free_address())
    # Lengthen the timeouts, because members respond slowly on a busy machine.
    script = re.sub(r"tenure (status|member list)", rf"tenure \1 --timeout {LIMIT / 2}", script)
    script = re.sub(
        r"tenure (locks?|member|acl)\b",
        rf"tenure \1 --set request_timeout_ms={scaled_ms(30_000)}",
        script,
    )
    # A new member joins as a learner, so wait for its promotion.
    script = script.replace('grep -q "^d "', 'grep -Eq "^d .*(voter|leader)"')
    env = {**os.environ, "PATH": f"{DEV_BUILD}:{os.environ['PATH']}"}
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
        output, _ = shell.communicate(timeout=3 * LIMIT)
    finally:
        if shell.poll() is None:
            os.killpg(shell.pid, signal.SIGKILL)
            print(shell.communicate()[0])
    assert shell.returncode == 0, output
    return output


def test_cluster_guide_commands_work(tmp_path: Path) -> None:
    blocks = commands("operations/cluster.md")
    assert len(blocks) == 4
    # The ACL example needs the TLS cluster.
    blocks.insert(3, commands("operations/security.md")[2])
    output = run(blocks, tmp_path)
    # The previous command's session may still be open.
    assert re.search(r"^admin +[1-9] +0$", output, re.MULTILINE), output
    assert re.search(r"lock held, fencing token \d+", output)
    last = output[output.rindex("NAME ") :]
    members = re.findall(r"^(\w) +\S+:\d+ +(?:leader|voter)", last, re.MULTILINE)
    assert sorted(members) == ["a", "b", "d"], "d must have replaced c"


@pytest.mark.suite("slow")
def test_replica_guide_fails_over(tmp_path: Path) -> None:
    script = commands("guides/replica-groups.md")[0].replace("cd examples", f"cd {ROOT}/examples")
    script = script.replace("python ", f"{sys.executable} ").replace("$(mktemp -d)", str(tmp_path))
    output = run([script, "kill $(jobs -pr)"], tmp_path)
    assert re.search(r"Failover of group g1 from a to [bc]", output), output


def test_security_guide_shared_secret_setup_works(tmp_path: Path) -> None:
    output = run(commands("operations/security.md")[:1], tmp_path)
    assert re.search(r"^a +\S+:\d+ +leader", output, re.MULTILINE), output


def is_listening(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


def test_orchestrator_guide_servers_wait_for_bootstrap(tmp_path: Path) -> None:
    page = (DOCS / "guides/orchestrator.md").read_text()
    blocks = re.findall(r"^```python\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    (text,) = [block for block in blocks if "def serve(name)" in block]
    addresses = {name: free_address() for name in "abc"}
    for name, documented in re.findall(r'"(\w)": "([\d.:]+)"', text):
        text = text.replace(documented, addresses[name])
    timing = "".join(
        f", {name}={value}" for name, value in {**TIMING, "request_timeout": scaled(30)}.items()
    )
    text = text.replace("/var/lib/", f"{tmp_path}/").replace("peers=PEERS", f"peers=PEERS{timing}")
    program = f"import sys\n{text}\nserve(sys.argv[1])"
    servers = [subprocess.Popen([sys.executable, "-c", program, "a"])]
    try:
        wait_until(lambda: is_listening(addresses["a"]), "a is listening")
        with tenure.connect(addresses.values()) as client:
            servers += [subprocess.Popen([sys.executable, "-c", program, name]) for name in "bc"]
            client.wait_ready(timeout=LIMIT)
            schedules = client.orchestrator(drive=False)
            wait_until(lambda: schedules.get("nightly"), "the schedule exists")
        # A server needs a quorum to close its session, so the last one cannot stop cleanly.
        for server in servers[:2]:
            server.send_signal(signal.SIGTERM)
            assert server.wait(LIMIT) == 0
    finally:
        for server in servers:
            server.kill()
            server.wait()
