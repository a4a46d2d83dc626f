"""Tests of the ``tenure`` command, run as a subprocess."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor, as_completed

import pytest

import tenure
from cluster import Cluster, free_address
from shell import (
    LONG_TIMEOUTS,
    STATUS_TIMEOUT,
    run_until,
    start,
    tenure_command,
    values,
)
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("cluster")
    with Cluster(directory, request_timeout=LIMIT, session_ttl=LIMIT) as cluster:
        yield cluster


@pytest.fixture
def at(cluster):
    return ["--connect", ",".join(cluster.addresses), *LONG_TIMEOUTS]


@pytest.mark.parametrize(
    ("arguments", "status", "message"),
    [
        ([], 64, "Usage: tenure"),
        (["nonsense"], 64, "unrecognized subcommand 'nonsense'"),
        (["member"], 64, "transfer-leadership"),
        (["stauts"], 64, "'status'"),
        (["--connect", "127.0.0.1:1", "--set", "no.such=1", "locks", "list"], 64, "no.such"),
        (["locks", "list"], 64, "--connect"),
        (
            ["locks", "list", "--connect", "127.0.0.1:1", "--set", "nonsense"],
            64,
            "--set: expected key = value",
        ),
        (["locks", "list", "--connect", "127.0.0.1:1", "--set", "no.such=1"], 64, "no.such"),
        (["locks", "list", "--connect", "127.0.0.1:1", "--set", "heartbeat=1"], 64, "heartbeat_ms"),
        (["lock", "--connect", "127.0.0.1:1", "k"], 64, "<COMMAND>"),
        (
            ["lock", "--connect", "127.0.0.1:1", "-n", "-w", "1", "k", "true"],
            64,
            "cannot be used with",
        ),
        (["node", "--node-id", "a"], 64, "--data-dir"),
        (
            [
                "member",
                "transfer-leadership",
                "a",
                "--connect",
                "127.0.0.1:1",
                "--set",
                "request_timeout_ms=100",
            ],
            69,
            "timed out",
        ),
    ],
)
def test_errors_name_their_cause(arguments, status, message):
    result = tenure_command(*arguments, TENURE_CONNECT="")
    assert (result.returncode, result.stdout) == (status, "")
    assert message in result.stderr
    assert "panicked" not in result.stderr


def test_status_suggests_starting_stopped_members():
    result = tenure_command("status", *STATUS_TIMEOUT, "--connect", "127.0.0.1:1")
    assert result.returncode == 69
    assert "start the members" in result.stderr


def test_json_option_applies_to_errors():
    result = tenure_command(
        "locks", "list", "--json", "--connect", "127.0.0.1:1", "--set", "request_timeout_ms=100"
    )
    assert result.returncode == 69
    assert values(result.stderr)[-1]["error"] == "UNAVAILABLE"


def test_version_and_doctor(cluster, at, tmp_path):
    assert tenure_command("version").stdout.startswith(f"tenure {tenure.__version__} ")
    rows = values(tenure_command("doctor", "--json", "--data-dir", tmp_path, *at).stdout)
    assert rows
    assert [(row["check"], row["ok"]) for row in rows[1:]] == [
        (name, True) for name in ("lock", "gate", "clones", "disk", "cluster")
    ], rows


def test_doctor_says_whether_clones_are_detected(tmp_path):
    doctor = ("doctor", f"--set=vmgenid_path={tmp_path}/generation")
    assert "clones: detection is inactive" in tenure_command(*doctor).stdout
    (tmp_path / "generation").write_text("one")
    assert "clones: detection is active" in tenure_command(*doctor).stdout


def test_status_and_leadership_transfer(cluster, at):
    def agreed_leader():
        """Returns the leader if the text and JSON statuses agree on it."""
        shown = json.loads(tenure_command("status", "--json", *STATUS_TIMEOUT, *at).stdout)
        text = tenure_command("status", *STATUS_TIMEOUT, TENURE_CONNECT=at[1])
        if text.returncode != 0 or f"leader {shown['leader']}," not in text.stdout:
            return None
        assert sorted(m["name"] for m in shown["members"]) == cluster.names
        return shown["leader"]

    to = cluster.others(int(wait_until(agreed_leader, "the status names the leader")[1:]))[0]

    def transferred():
        transfer = run_until(
            lambda done: done.returncode != 69, "member", "transfer-leadership", *at, f"n{to}"
        )
        assert (transfer.returncode, transfer.stdout) == (0, f"n{to} is the leader\n"), (
            transfer.stderr
        )
        return cluster[to].view()["role"] == "leader"

    # Another member may win the election if this one is slow.
    wait_until(transferred, "the target becomes the leader")
    assert tenure_command("member", "transfer-leadership", *at, "nobody").returncode == 1
    assert (
        sorted(
            row["name"]
            for row in values(
                tenure_command("member", "list", "--json", *STATUS_TIMEOUT, *at).stdout
            )
        )
        == cluster.names
    )


def test_upgrade_is_finished_in_a_new_cluster_and_on_a_durable_node(cluster, at, tmp_path):
    finished = tenure_command("member", "finish-upgrade", *at)
    assert (finished.returncode, finished.stdout) == (0, "the upgrade is finished\n")
    with tenure.Node(data_dir=tmp_path / "node") as durable:
        durable.admin.finish_upgrade()
        for status in cluster[0].status(), durable.status():
            assert status["ledger_level"][0] == status["level"]


def test_locks_are_listed_and_force_released(cluster, at):
    token = cluster[0].try_acquire("jobs/one", ttl=600)
    waiter = cluster[1].start("acquire", "jobs/one")
    wait_until(lambda: cluster[2].holder("jobs/one")["waiters"] == 1, "the waiter is queued")
    rows = values(tenure_command("locks", "list", "jobs/", "--json", "--waiters", *at).stdout)
    assert [(r["key"], r["holder"], r.get("waiter")) for r in rows] == [
        ("jobs/one", "n0", None),
        ("jobs/one", None, "n1"),
    ]
    assert rows[0]["token"] == token
    assert "no locks with prefix none/" in tenure_command("locks", "list", "none/", *at).stdout
    released = tenure_command("locks", "release", "jobs/one", *at)
    assert "force-released" in released.stdout, released.stderr
    cluster[1].release(waiter.result(LIMIT))
    free = tenure_command("locks", "release", "jobs/one", *at)
    assert (free.returncode, free.stdout) == (1, "")
    assert "cannot force-release jobs/one: the lock is not held" in free.stderr
    token = cluster[0].try_acquire("jobs/two", ttl=600)
    misspelt = tenure_command("locks", "release", "job/two", *at)
    assert misspelt.returncode == 1
    assert 'did you mean "jobs/two"?' in misspelt.stderr
    cluster[0].release(token)


def test_lock_runs_program_and_returns_its_exit_status(cluster, at):
    code = (
        "import os, sys; print(os.environ['TENURE_LOCK_KEY'], os.environ['TENURE_LOCK_TOKEN'], "
        "*sys.argv[1:]); sys.exit(7)"
    )
    result = tenure_command(
        "lock", *at, "nightly", "--", sys.executable, "-c", code, "--flag", "a b"
    )
    assert result.returncode == 7, result.stderr
    key, token, *rest = result.stdout.split()
    assert (key, rest) == ("nightly", ["--flag", "a", "b"])
    assert int(token) > 0
    assert cluster[0].holder("nightly") is None
    assert tenure_command("lock", *at, "nightly", "/no/such/program").returncode == 127
    killed = tenure_command(
        "lock", *at, "nightly", sys.executable, "-c", "import os; os.kill(os.getpid(), 9)"
    )
    assert killed.returncode == 128 + 9


def test_busy_lock_fails_or_waits(cluster, at):
    token = cluster[0].try_acquire("busy", ttl=600, metadata="backup")
    rejected = tenure_command("lock", *at, "-n", "busy", "true")
    assert rejected.returncode == 1
    assert "busy is held by n0 (backup)" in rejected.stderr
    assert tenure_command("lock", *at, "-w", "0.05", "-E", "42", "busy", "true").returncode == 42
    wait_until(lambda: cluster[1].holder("busy")["waiters"] == 0, "the timed-out waiter is removed")
    waiting = start("lock", *at, "-w", LIMIT, "-v", "busy", "echo", "acquired")
    wait_until(lambda: cluster[1].holder("busy")["waiters"] == 1, "the waiter is queued")
    cluster[0].release(token)
    out, err = waiting.communicate(timeout=LIMIT)
    assert (waiting.returncode, out) == (0, "acquired\n"), err
    assert "waiting for busy" in err


def test_shared_locks_are_compatible(cluster, at):
    token = cluster[0].try_acquire("book", mode="shared", ttl=600)
    assert tenure_command("lock", *at, "-n", "-s", "book", "true").returncode == 0
    assert tenure_command("lock", *at, "-n", "-x", "book", "true").returncode == 1
    cluster[0].release(token)


def wait_for_holder(key, cluster):
    return wait_until(lambda: cluster[0].holder(key), "the program runs")


def test_lock_loss_terminates_the_program(cluster, at):
    command = start("lock", *at, "forced", "sleep", "600")
    wait_for_holder("forced", cluster)
    assert "force-released" in tenure_command("locks", "release", "forced", *at).stdout
    _, err = command.communicate(timeout=LIMIT)
    assert command.returncode == 75, err
    assert "forced was lost" in err


def test_sigterm_is_forwarded_and_the_lock_is_released(cluster, at):
    # A Python signal handler would be racy: a signal just before sleep() does not interrupt it.
    code = (
        "import signal, sys; signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM]); "
        "print('ready', flush=True); "
        "sys.exit(3 if signal.sigtimedwait([signal.SIGTERM], 600) else 0)"
    )
    command = start("lock", *at, "signalled", sys.executable, "-c", code)
    assert command.stdout.readline() == "ready\n"
    command.send_signal(signal.SIGTERM)
    _, err = command.communicate(timeout=LIMIT)
    assert command.returncode == 3, err
    assert cluster[0].holder("signalled") is None


def test_program_does_not_outlive_the_lock_holder(at):
    code = "import os, time; print(os.getpid(), flush=True); time.sleep(600)"
    command = start("lock", *at, "--ttl", LIMIT, "orphan", sys.executable, "-c", code)
    pid = int(command.stdout.readline())
    command.kill()
    command.communicate(timeout=LIMIT)

    def has_exited():
        try:
            os.kill(pid, 0)
        except ProcessLookupError:
            return True
        return False

    wait_until(has_exited, "the program exits")


def test_lock_of_a_killed_command_expires_after_its_ttl(cluster, at):
    """The session outlasts the wait, so only the lock TTL can free the lock."""
    options = ["--set=session_ttl_ms=3600000", "--ttl", scaled(1.0)]
    kill_parent = ["sh", "-c", "kill -KILL $PPID"]
    # A stalled command may lose the lock before it starts the program.
    run_until(
        lambda done: done.returncode == -signal.SIGKILL,
        *("lock", *at, *options, "abandoned", *kill_parent),
    )
    wait_until(lambda: cluster[0].holder("abandoned") is None, "the lock expires")


def test_node_command_runs_a_member(tmp_path):
    address = free_address()
    command = start(
        "node",
        "--json",
        "--node-id",
        "solo",
        "--data-dir",
        tmp_path / "solo",
        "--listen",
        address,
        "--peers",
        f"solo={address}",
        *LONG_TIMEOUTS,
    )
    lines, elected = [], threading.Event()

    def read():
        for line in command.stdout:
            lines.append(json.loads(line))
            if lines[-1].get("leader") == "solo":
                elected.set()

    reader = threading.Thread(target=read)
    reader.start()
    try:
        assert elected.wait(LIMIT), command.poll()
        at = ["--connect", address, *LONG_TIMEOUTS]
        assert tenure_command("lock", *at, "k", "true").returncode == 0
        created = tenure_command("member", "join-token", "other", *at, "--json")
        assert len(values(created.stdout)[0]["token"]) == 64
    finally:
        command.send_signal(signal.SIGTERM)
        command.wait(LIMIT)
        reader.join(LIMIT)
    assert command.returncode == 0, command.stderr.read()
    command.stdout.close()
    command.stderr.close()
    assert [line["event"] for line in lines][:1] == ["started"]
    assert lines[-1] == {"event": "closed", "node": "solo"}


def test_schedules_command_inspects_and_controls_schedules(member):
    node, address = member
    at = ["--connect", address, *LONG_TIMEOUTS]
    with node.orchestrator() as orch:
        fail = threading.Event()

        @orch.task("compaction")
        def compact(task):
            if fail.is_set():
                raise OSError("disk full")

        # A daily tick could fall into the test, and add a run.
        orch.schedule(
            "nightly", "compaction", cron="0 3 1 1 *", zone="Europe/Berlin", scope="singleton"
        )
        (row,) = values(tenure_command("schedule", "--json", *at, "list").stdout)
        assert (row["id"], row["fires"], row["tasks"], row["paused"]) == (
            "nightly",
            "0 3 1 1 *",
            "compaction",
            False,
        )
        fires = tenure_command("schedule", *at, "next", "nightly", "-n", "3").stdout.split()
        assert fires == sorted(fires)
        assert len(fires) == 3
        assert fires[0] == orch.next_fires("nightly", 1)[0].isoformat()
        assert "cron: 0 3 1 1 *" in tenure_command("schedule", *at, "show", "nightly").stdout
        done = tenure_command("schedule", *at, "run", "nightly", "--wait")
        assert (done.returncode, done.stdout.splitlines()[-1].split(": ")[1]) == (
            0,
            "succeeded",
        ), done.stderr
        fail.set()
        failed = tenure_command("schedule", *at, "run", "nightly", "--wait")
        assert failed.returncode == 1
        assert "disk full" in failed.stdout
        states = [
            row["state"]
            for row in values(
                tenure_command("schedule", "--json", *at, "history", "nightly").stdout
            )
        ]
        assert states == ["succeeded", "failed"]
        assert (
            tenure_command("schedule", *at, "pause", "nightly", "--note", "repair").returncode == 0
        )
        assert orch.get("nightly")["paused"]["note"] == "repair"
        assert "repair" in tenure_command("schedule", *at, "show", "nightly").stdout
        assert tenure_command("schedule", *at, "resume", "nightly").returncode == 0
        assert orch.get("nightly")["paused"] is None
        for verb in ("show", "history", "next", "pause", "run"):
            unknown = tenure_command("schedule", *at, verb, "nigthly")
            assert unknown.returncode == 1
            assert '"nigthly" does not exist; did you mean "nightly"' in unknown.stderr

        orch.pause("nightly")
        run = orch.run_now("nightly")
        cancel = ("schedule", *at, "cancel", str(run), "--reason", "too late")
        assert tenure_command(*cancel).returncode == 0
        assert (orch.run(run)["state"], orch.run(run)["reason"]) == ("cancelled", "too late")
        assert "no active run" in tenure_command(*cancel).stderr
        assert tenure_command("schedule", *at, "remove", "nightly").returncode == 0
        assert list(orch.schedules()) == []
        assert "does not exist" in tenure_command("schedule", *at, "remove", "nightly").stderr


def waiters_admitted(open_session):
    """Returns how many of three requests may wait for one lock."""
    with contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
        holder, *waiters = [stack.enter_context(open_session(f"s{i}")) for i in range(4)]
        with holder.lock(uuid.uuid4().hex) as grant:
            waits = [pool.submit(waiter.acquire, grant.key) for waiter in waiters]

            def are_settled():
                queued = len(holder.contenders(grant.key).waiters)
                return queued + sum(wait.done() for wait in waits) == len(waits)

            wait_until(are_settled)
        rejected = 0
        for wait in as_completed(waits):
            try:
                wait.result().release()
            except tenure.errors.LimitError:
                rejected += 1
        return len(waits) - rejected


def test_limit_is_raised_in_a_running_cluster(tmp_path):
    with Cluster(tmp_path, max_waiters_per_key=1, request_timeout=LIMIT) as cluster:
        command = ["member", "raise-limit", "--connect", ",".join(cluster.addresses)]
        raised = tenure_command(*command, "max_waiters_per_key", "100", *LONG_TIMEOUTS)
        assert (raised.returncode, raised.stdout) == (0, "max_waiters_per_key is 100\n")
        lowered = tenure_command(*command, "max_waiters_per_key", "2", *LONG_TIMEOUTS)
        assert lowered.returncode != 0
        assert "cannot be lowered from 100 to 2" in lowered.stderr
        with tenure.connect(cluster.addresses, request_timeout=LIMIT) as client:
            assert waiters_admitted(client.session) == 3


def test_limit_is_raised_on_a_durable_node_which_warns_of_its_setting(tmp_path, caplog):
    with tenure.Node(data_dir=tmp_path, max_waiters_per_key=1, max_locks=8) as node:
        assert waiters_admitted(node.session) == 1
        node.admin.raise_limit("max_waiters_per_key", 2)
        node.admin.raise_limit("max_locks", 20)
        with contextlib.ExitStack() as stack:
            for key in range(20):
                stack.enter_context(node.lock(str(key)))
        # Another thread delivers this node's warnings, which must not count as the next node's.
        wait_until(lambda: "max_locks" in caplog.text and "max_waiters_per_key" in caplog.text)
    caplog.clear()
    with tenure.Node(data_dir=tmp_path, max_waiters_per_key=3, max_locks=20) as node:
        assert waiters_admitted(node.session) == 2
        wait_until(lambda: "max_waiters_per_key" in caplog.text)
    assert "max_locks" not in caplog.text
