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
from datetime import datetime

import pytest

import tenure
from cluster import Cluster, free_address
from shell import (
    COMMAND,
    LONG_TIMEOUTS,
    STATUS_TIMEOUT,
    run_until,
    start,
    tenure_command,
    values,
)
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("variants")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("cluster")
    with Cluster(directory, 1, request_timeout=LIMIT, session_ttl=LIMIT) as cluster:
        yield cluster


@pytest.fixture
def at(cluster):
    return ["--connect", ",".join(cluster.addresses), *LONG_TIMEOUTS]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGINT])
def test_signal_cancels_the_lock_wait(cluster, at, number):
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
        "acquired",
    )
    wait_until(lambda: cluster[0].holder("busy")["waiters"] == 1, "the waiter is queued")
    waiting.send_signal(number)
    out, err = waiting.communicate(timeout=LIMIT)
    assert (waiting.returncode, out, err) == (-number, "", "")
    wait_until(lambda: cluster[0].holder("busy")["waiters"] == 0, "the waiter is removed")
    cluster[0].release(token)


DISPOSITIONS = ["grep", "-E", "^Sig(Blk|Ign|Cgt)", "/proc/self/status"]


@pytest.mark.parametrize("command", [COMMAND, [sys.executable, "-m", "tenure"]], ids=["bin", "py"])
@pytest.mark.parametrize("ignored", ["", "HUP", "INT HUP TERM"])
def test_program_inherits_signal_dispositions(at, ignored, command):
    """nohup(1) ignores SIGHUP, and a script's background jobs ignore SIGINT."""
    trap = f"trap '' {ignored}; " if ignored else ""
    shell = ["sh", "-c", trap + 'exec "$@"', "sh"]
    plain = subprocess.run(
        [*shell, *DISPOSITIONS], capture_output=True, text=True, check=True, timeout=LIMIT
    ).stdout
    locked = subprocess.run(
        [*shell, *command, "lock", *at, "k", *DISPOSITIONS],
        capture_output=True,
        text=True,
        check=True,
        timeout=LIMIT,
    )
    assert locked.stdout == plain


SIGNAL_REPORTER = """
import signal, sys, time
received = []
for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
    signal.signal(number, lambda number, _: received.append(number))
print("ready", flush=True)
while not received:
    time.sleep(0.01)
time.sleep(0.2)  # A second signal would arrive in this time.
print(*(signal.Signals(number).name for number in received), flush=True)
"""


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGINT])
def test_signals_are_forwarded_to_the_program(cluster, at, number):
    command = start("lock", *at, "k", sys.executable, "-c", SIGNAL_REPORTER)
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
        SIGNAL_REPORTER,
    ]
    with subprocess.Popen(
        terminal, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout.readline() == "ready\n"
        process.stdin.write("\x03")
        process.stdin.flush()
        assert process.stdout.read().replace("^C", "").split() == ["SIGINT"]
    assert cluster[0].holder("k") is None


def test_lock_lets_every_host_run_a_short_job(cluster):
    """As ``--help`` says, a lock alone does not deduplicate a short job."""
    line = ["lock", "--connect", cluster.addresses[0], *LONG_TIMEOUTS, "-n", "backup"]
    tokens = [
        tenure_command(*line, "--", "sh", "-c", "echo $TENURE_LOCK_TOKEN").stdout for _ in range(3)
    ]
    assert sorted(set(map(int, tokens))) == list(map(int, tokens))


def test_killed_and_stopped_members_are_reported_unreachable(tmp_path):
    """Takes down one member, then two, then all three."""
    with Cluster(tmp_path) as cluster:
        at = ["--connect", ",".join(cluster.addresses)]
        healthy = run_until(
            lambda result: result.returncode == 0, "status", "--json", *STATUS_TIMEOUT, *at
        )
        assert healthy.stderr == ""
        assert [m["state"] for m in json.loads(healthy.stdout)["members"]] == ["healthy"] * 3
        killed, stopped = cluster.others(cluster.leader())
        cluster.kill(killed)
        # Status 69 means that an election is in progress. A new leader then has to measure the
        # members' health. A member that has stalled counts as lagging for a moment.
        one = run_until(
            lambda done: (
                done.returncode != 69 and not re.search('"(unknown|lagging)"', done.stdout)
            ),
            *("member", "list", "--json", *STATUS_TIMEOUT, *at),
        )
        states = {row["name"]: row["state"] for row in values(one.stdout)}
        assert (one.returncode, states.pop(f"n{killed}"), set(states.values())) == (
            1,
            "unreachable",
            {"healthy"},
        ), one.stderr

        def alert_ids():
            shown = tenure_command("status", "--json", *STATUS_TIMEOUT, *at).stdout
            return [alert["id"] for alert in json.loads(shown)["alerts"]]

        wait_until(
            lambda: "no_fault_tolerance" in alert_ids(), "the no_fault_tolerance alert fires"
        )
        cluster.pause(stopped)
        expected = {f"n{i}": i in (killed, stopped) for i in range(3)}

        def shows_both_unreachable(result):
            rows = re.findall(r"^(n\d)( .*)", result.stdout, re.MULTILINE)
            unreachable = {name: " unreachable " in row for name, row in rows}
            return result.returncode == 69 and unreachable == expected

        for subcommand in (["status"], ["member", "list"]):
            # The stopped member uses up the whole timeout. A short one needs retries, because the
            # healthy member may miss it too.
            two = run_until(shows_both_unreachable, *subcommand, *at, "--timeout", scaled(1.0))
            assert "no quorum" in two.stderr
        cluster.kill(cluster.others(killed)[0])
        cluster.kill(cluster.others(killed)[1])
        none = tenure_command("status", "--json", *at)
        assert none.returncode == 69
        assert {(m["address"], m["state"]) for m in json.loads(none.stdout)["members"]} == {
            (a, "unreachable") for a in cluster.addresses
        }


def test_options_are_accepted_before_and_after_the_subcommand(at):
    for line in (["status", "--json"], ["--json", "status"]):
        assert json.loads(tenure_command(*line, *STATUS_TIMEOUT, *at).stdout)["leader"] == "n0"
    assert tenure_command("--json", "schedule", "list", *at).returncode == 0
    assert tenure_command("schedule", *at, "list", "--json").returncode == 0
    both = tenure_command("schedule", *at, "--set", "no.such=1", "list", "--set", "node_id=a")
    assert (both.returncode, "no.such" in both.stderr) == (64, True)
    assert tenure_command("--version").stdout == tenure_command("version").stdout != ""


def test_dev_node_starts_and_cleans_up(tmp_path):
    address, ops = free_address(), free_address()
    dev = ["node", "--dev", "--listen", address, "--set", f"ops_listen={ops}", *LONG_TIMEOUTS]
    server = start(*dev, env={**os.environ, "TMPDIR": str(tmp_path)})
    try:
        assert server.stdout.readline().endswith(f"export TENURE_CONNECT={address}\n")
        locked = tenure_command(
            "lock", *LONG_TIMEOUTS, "k", "echo", "hello", TENURE_CONNECT=address
        )
        assert locked.stdout == "hello\n", locked.stderr
        with urllib.request.urlopen(f"http://{ops}/health/live", timeout=LIMIT) as live:
            assert live.read() == b"live\n"
        assert list(tmp_path.iterdir())
    finally:
        server.send_signal(signal.SIGTERM)
        _, err = server.communicate(timeout=LIMIT)
    assert server.returncode == 0
    # On a busy machine, the member rightly warns of a slow step.
    lines = [line for line in err.splitlines() if "a slow step" not in line]
    assert {line.split()[1] for line in lines} == {"INFO"}, err
    assert not list(tmp_path.iterdir()), "the temporary directory is removed"
    assert "--peers" in tenure_command("node", "--dev", "--peers", f"a={address}").stderr


def test_schedule_is_shown_as_plain_text(member):
    """``schedule show`` prints no JSON syntax, and names the node of each run."""
    node, address = member
    with node.orchestrator() as orch:
        finish = threading.Event()
        orch.task("flush")(lambda task: None)
        orch.task("compact")(lambda task: finish.wait(LIMIT))
        orch.schedule(
            "s",
            ["flush", {"kind": "compact", "after": [{"task": "flush"}]}],
            every=86400,
            scope={"each_node": {}},
        )
        run = orch.run_now("s", target="a")
        wait_until(lambda: orch.run(run)["state"] == "running", "the run starts")
        shown = tenure_command("schedule", "show", "s", "--connect", address, *LONG_TIMEOUTS).stdout
        finish.set()
        assert re.search(r"^tasks: compact, after .*flush", shown, re.MULTILINE), shown
        assert not re.search(r"[{'\[]", shown), shown
        heading, row = shown[shown.index("\nRUN ") + 1 :].splitlines()[:2]
        assert row[heading.index("NODE") :].split()[0] == "a"


def test_printed_schedule_id_can_be_pasted_back(member):
    node, address = member
    at = ["--connect", address, *LONG_TIMEOUTS]
    with node.orchestrator() as orch:
        orch.schedule("-a\\n", "flush", every=86400, scope="singleton")
        (row,) = values(tenure_command("schedule", "list", "--json", *at).stdout)
        assert tenure_command("schedule", "list", *at).stdout.splitlines()[1].startswith(row["id"])
        (paused,) = values(
            tenure_command("schedule", "pause", row["id"], "--for", "1h", "--json", *at).stdout
        )
        (shown,) = values(tenure_command("schedule", "show", row["id"], "--json", *at).stdout)
        assert (shown["definition"]["id"], shown["paused"]["until"]) == (row["id"], paused["until"])
        until = orch.get("-a\\n")["paused"]["until"]
        assert until == datetime.fromisoformat(paused["until"])


def test_client_status_counts_its_sessions_and_locks(cluster):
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
