"""Tests of the ``tenure`` command with shells, scripts and supervisors."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import threading
import urllib.request

import pytest

import tenure
from cluster import Cluster, free_address
from paths import ROOT
from shell import (
    ASK,
    COMMAND,
    LONG_TIMEOUTS,
    run_in_process,
    run_until,
    start,
    tenure_command,
    values,
)
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")

PAGE = ROOT / "docs/command.md"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    where = tmp_path_factory.mktemp("cluster")
    with Cluster(where, 1, request_timeout=LIMIT, session_ttl=LIMIT) as cluster:
        yield cluster


@pytest.fixture
def at(cluster):
    return ["--connect", ",".join(cluster.addresses), *LONG_TIMEOUTS]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGINT])
def test_a_signal_ends_the_wait_for_a_lock(cluster, at, number):
    """A signal ends the wait for a lock, and the command leaves the queue."""
    token = cluster[0].try_acquire("busy", ttl=600)
    # With this session TTL, a waiter that exited without cancelling would stay in the queue.
    waiting = start(
        "lock",
        *at,
        "--set",
        "session_ttl_ms=600000",
        "--ttl",
        "600",
        "busy",
        "--",
        "echo",
        "had it",
    )
    wait_until(lambda: cluster[0].holder("busy")["waiters"] == 1, "it waits")
    waiting.send_signal(number)
    out, err = waiting.communicate(timeout=LIMIT)
    assert (waiting.returncode, out, err) == (-number, "", "")
    wait_until(lambda: cluster[0].holder("busy")["waiters"] == 0, "its place is free")
    cluster[0].release(token)


DISPOSITIONS = ["grep", "-E", "^Sig(Blk|Ign|Cgt)", "/proc/self/status"]


@pytest.mark.parametrize("ignored", ["", "HUP", "INT HUP TERM"])
def test_a_program_starts_with_the_signals_that_we_were_started_with(at, ignored):
    """The program gets the command's own signal settings.

    Some signals are ignored under nohup(1), and SIGINT in the background of a script.
    """
    trap = f"trap '' {ignored}; " if ignored else ""
    shell = ["sh", "-c", trap + 'exec "$@"', "sh"]
    plain = subprocess.run(
        [*shell, *DISPOSITIONS], capture_output=True, text=True, check=True, timeout=LIMIT
    ).stdout
    under = subprocess.run(
        [*shell, *COMMAND, "lock", *at, "k", *DISPOSITIONS],
        capture_output=True,
        text=True,
        check=True,
        timeout=LIMIT,
    )
    assert under.stdout == plain


TELLER = """
import signal, sys, time
told = []
for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
    signal.signal(number, lambda number, _: told.append(number))
print("ready", flush=True)
while not told:
    time.sleep(0.01)
time.sleep(0.2)  # A second signal would arrive in this time.
print(*(signal.Signals(number).name for number in told), flush=True)
"""


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGINT])
def test_a_supervisors_signal_reaches_the_program(cluster, at, number):
    """A signal to the command is passed on to the program."""
    command = start("lock", *at, "k", sys.executable, "-c", TELLER)
    assert command.stdout.readline() == "ready\n"
    command.send_signal(number)
    out, err = command.communicate(timeout=LIMIT)
    assert (command.returncode, out) == (0, f"{number.name}\n"), err
    assert cluster[0].holder("k") is None


def test_ctrl_c_reaches_the_program_once(cluster, at):
    """The terminal sends SIGINT to both processes, so the command must not forward it."""
    terminal = [
        sys.executable,
        "-c",
        "import pty, sys; pty.spawn(sys.argv[1:])",
        *COMMAND,
        "lock",
        *at,
        "k",
        sys.executable,
        "-c",
        TELLER,
    ]
    with subprocess.Popen(
        terminal, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as typed:
        assert typed.stdout.readline() == "ready\n"
        typed.stdin.write("\x03")
        typed.stdin.flush()
        assert typed.stdout.read().replace("^C", "").split() == ["SIGINT"]
    assert cluster[0].holder("k") is None


def test_a_lock_alone_lets_each_host_run_a_short_job(cluster):
    """Hosts can run a short job one after the other under the lock, as in the example of
    docs/command.md.
    """
    (line,) = re.findall(r"^tenure (lock .* -n .*) -- \S+$", PAGE.read_text(), re.MULTILINE)
    line = re.sub(
        r"--connect \S+", " ".join(["--connect", cluster.addresses[0], *LONG_TIMEOUTS]), line
    )
    tokens = [
        tenure_command(*line.split(), "--", "sh", "-c", "echo $TENURE_LOCK_TOKEN").stdout
        for _ in range(3)
    ]
    assert sorted(set(map(int, tokens))) == list(map(int, tokens))


def test_killed_and_stopped_members_are_reported_unreachable(tmp_path):
    """Takes down one member, then two, then all three."""
    with Cluster(tmp_path) as cluster:
        at = ["--connect", ",".join(cluster.addresses)]
        well = run_until(lambda done: done.returncode == 0, "status", "--json", *ASK, *at)
        assert well.stderr == ""
        assert [m["state"] for m in json.loads(well.stdout)["members"]] == ["healthy"] * 3
        killed, stopped = cluster.others(cluster.leader())
        cluster.kill(killed)
        # Status 69 means that an election is in progress.
        one = run_until(lambda done: done.returncode != 69, "members", "--json", *ASK, *at)
        states = {row["name"]: row["state"] for row in values(one.stdout)}
        assert (one.returncode, states.pop(f"n{killed}"), set(states.values())) == (
            1,
            "unreachable",
            {"healthy"},
        ), one.stderr

        def attention():
            shown = tenure_command("status", "--json", *ASK, *at).stdout
            return [item["id"] for item in json.loads(shown)["alerts"]]

        wait_until(lambda: "no_fault_tolerance" in attention(), "no other member may fail")
        cluster.stop(stopped)
        expected = {f"n{i}": i in (killed, stopped) for i in range(3)}

        def shows_both_unreachable(done):
            rows = re.findall(r"^(n\d)( .*)", done.stdout, re.MULTILINE)
            unreachable = {name: " unreachable " in row for name, row in rows}
            return done.returncode == 69 and unreachable == expected

        for verb in ("status", "members"):
            # The stopped member uses up the whole timeout. A short one needs retries, because the
            # healthy member may miss it too.
            two = run_until(shows_both_unreachable, verb, *at, "--timeout", scaled(1.0))
            assert "no majority" in two.stderr
        cluster.kill(cluster.others(killed)[0])
        cluster.kill(cluster.others(killed)[1])
        none = tenure_command("status", "--json", *at)
        assert none.returncode == 69
        assert {(m["address"], m["state"]) for m in json.loads(none.stdout)["members"]} == {
            (a, "unreachable") for a in cluster.addresses
        }


def test_options_go_before_or_after_the_verb(at):
    for line in (["status", "--json"], ["--json", "status"]):
        assert json.loads(run_in_process(*line, *ASK, *at).stdout)["leader"] == "n0"
    assert run_in_process("--json", "schedules", "list", *at).returncode == 0
    assert run_in_process("schedules", *at, "list", "--json").returncode == 0
    both = run_in_process("schedules", *at, "--set", "no.such=1", "list", "--set", "node_id=a")
    assert (both.returncode, "no.such" in both.stderr) == (64, True)
    assert run_in_process("--version").stdout == run_in_process("version").stdout != ""


def test_one_word_to_a_server(tmp_path):
    """``tenure node --dev`` starts a cluster of one and leaves nothing behind."""
    address, ops = free_address(), free_address()
    dev = ["node", "--dev", "--listen", address, "--set", f"ops_listen={ops}", *LONG_TIMEOUTS]
    server = start(*dev, env={**os.environ, "TMPDIR": str(tmp_path)})
    try:
        said = [server.stdout.readline() for _ in range(2)]
        assert said[1].endswith(f"export TENURE_CONNECT={address}\n"), said
        said = tenure_command("lock", *LONG_TIMEOUTS, "k", "echo", "hello", TENURE_CONNECT=address)
        assert said.stdout == "hello\n", said.stderr
        with urllib.request.urlopen(f"http://{ops}/health/live", timeout=LIMIT) as live:
            assert live.read() == b"live\n"
        assert list(tmp_path.iterdir())
    finally:
        server.send_signal(signal.SIGHUP)
        _, err = server.communicate(timeout=LIMIT)
    assert (server.returncode, err) == (0, "")
    assert not list(tmp_path.iterdir()), "nothing is left"
    assert "--peers" in tenure_command("node", "--dev", "--peers", f"a={address}").stderr


def test_schedules_are_shown_in_words(member):
    """A schedule is shown in plain words, with the node of each run."""
    node, address = member
    with node.orchestrator() as orch:
        go = threading.Event()
        orch.task("flush")(lambda task: None)
        orch.task("compact")(lambda task: go.wait(LIMIT))
        orch.schedule(
            "s",
            ["flush", {"kind": "compact", "after": [{"task": "flush"}]}],
            every=86400,
            scope={"each_node": {}},
        )
        run = orch.run_now("s")
        wait_until(lambda: (orch.run(run) or {}).get("state") == "running", "it runs")
        shown = tenure_command(
            "schedules", "show", "s", "--connect", address, *LONG_TIMEOUTS
        ).stdout
        go.set()
        assert re.search(r"^tasks: compact, after .*flush", shown, re.MULTILINE), shown
        assert not re.search(r"[{'\[]", shown), shown
        heading, row = shown.splitlines()[-2:]
        assert row[heading.index("NODE") :].split()[0] == "a"


def test_a_client_counts_what_it_has(cluster):
    """A client's status counts its own sessions and locks."""
    with tenure.connect(cluster.addresses, request_timeout=LIMIT, session_ttl=LIMIT) as client:
        client.wait_ready(timeout=LIMIT)
        before = client.status()
        with client.lock("a"), client.lock("b") as grant:
            held = client.status()
            assert (held["sessions"], held["keys"], held["locks"], held["last_token"]) == (
                1,
                2,
                2,
                grant.token,
            )
        assert (before["keys"], client.status()["keys"]) == (0, 0)


def test_the_readmes_first_commands_run(tmp_path):
    """The first commands of the README work. The build is left out."""
    readme = (ROOT / "README.md").read_text()
    (shown,) = re.findall(r"^```sh\nmake python [^\n]*\n([^`]*)\n```", readme, re.MULTILINE)
    address = free_address()
    script = shown.replace("127.0.0.1:7001", address)
    # Make the script wait for the member to start.
    ready = f"until tenure status --timeout {LIMIT / 2} >/dev/null 2>&1; do sleep 0.1; done"
    script = re.sub(r"(tenure node --dev) (&.*)", rf"\1 --listen {address} \2\n{ready}", script)
    command = tmp_path / ".venv/bin/tenure"
    command.parent.mkdir(parents=True)
    command.write_text(f'#!/bin/sh\nexec {" ".join(COMMAND + LONG_TIMEOUTS)} "$@"\n')
    command.chmod(0o755)
    shell = ["bash", "-e", "-c", f"trap 'kill $!; wait' EXIT\n{script}"]
    said = subprocess.run(
        shell, capture_output=True, text=True, cwd=tmp_path, timeout=3 * LIMIT, check=True
    ).stdout
    assert re.search(r"^nobody else compacts; fencing token \d+$", said, re.MULTILINE), said
