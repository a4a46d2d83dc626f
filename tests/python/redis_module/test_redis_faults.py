"""The Redis module prevents split brain and keeps confirmed writes under faults."""

from __future__ import annotations

import contextlib
import runpy
import select
import socket
import time

import pytest
import redis
import redis_faults
from history import Write
from redis_faults import FollowingWorkload, downtime_s, measure
from redis_group import FAILURE_TIMEOUT_MS, GROUP, Layout, Manager, connect, wait_for

from paths import ROOT
from tenure.host_conformance import checks, run
from waiting import LIMIT

pytestmark = pytest.mark.suite("redis")

ADAPTERS = runpy.run_path(str(ROOT / "integrations/redis/conformance.py"))


@pytest.mark.parametrize(
    "fault",
    [
        redis_faults.partition,
        redis_faults.pause,
        pytest.param(redis_faults.empty_restart, marks=pytest.mark.suite("integration")),
        redis_faults.crash_with_lagging_replica,
    ],
)
def test_failover_keeps_confirmed_writes_without_split_brain(start_group, fault):
    outcome = measure(start_group(), fault)
    assert outcome.confirmed > 0
    assert (outcome.confirmed_lost, outcome.two_primaries_s) == (0, 0), outcome


@pytest.mark.all_servers
def test_partitioned_primary_stops_before_its_successor_starts(start_group):
    outcome = measure(
        start_group(layout=Layout.BESIDE_EACH_SERVER, failsafe=False), redis_faults.partition
    )
    assert (outcome.confirmed_lost, outcome.two_primaries_s) == (0, 0), outcome


def shutdown(load, primary, _):
    with contextlib.suppress(redis.ConnectionError):
        load.group.call(primary, "SHUTDOWN", "NOSAVE")
    assert load.group.processes[primary].wait(LIMIT) == 0
    load.group.start(primary)


def sigterm(load, primary, _):
    load.group.processes[primary].terminate()
    assert load.group.processes[primary].wait(LIMIT) == 0
    load.group.start(primary)


@pytest.mark.parametrize(
    "fault", [redis_faults.switchover, redis_faults.lagging_switchover, shutdown, sigterm]
)
def test_switchover_loses_no_write(start_group, fault):
    group = start_group()
    # A stall of the machine can cause a failover, which may lose writes. Such a run is repeated.
    failovers = 0
    for _ in range(5):
        outcome = measure(group, fault)
        assert (outcome.confirmed_lost, outcome.two_primaries_s) == (0, 0), outcome
        earlier, failovers = failovers, group.failovers()
        if failovers == earlier:
            assert outcome.lost == 0, outcome
            return
    pytest.fail("every attempt caused a failover instead of a switchover")


@pytest.mark.parametrize("workload", [redis_faults.Workload, FollowingWorkload])
def test_workload_detects_split_brain_under_stock_sentinel(start_group, workload):
    def partition_until_both_sides_write(load, primary, _):
        with load.group.partitioned(primary):
            load.wait_progress(load.group.others(primary))
            load.wait_progress([primary], confirmed=False)

    group = start_group(manager=Manager.SENTINEL, layout=Layout.BESIDE_EACH_SERVER)
    outcome = measure(group, partition_until_both_sides_write, workload=workload)
    assert outcome.lost > 0
    assert outcome.two_primaries_s > 0


@pytest.mark.parametrize("fault", [redis_faults.switchover, redis_faults.lagging_switchover])
def test_comparison_gives_sentinel_a_switchover_that_loses_no_write(start_group, fault):
    outcome = measure(start_group(manager=Manager.SENTINEL, timeout_ms=30_000), fault)
    assert outcome.acknowledged > 0
    assert (outcome.lost, outcome.two_primaries_s) == (0, 0), outcome


@pytest.mark.suite("unit")
def test_downtime_counts_from_the_fault():
    kept = [Write("a", 1, time, time, time) for time in (0, 9, 10, 12)]
    assert (downtime_s(kept, 5), downtime_s(kept, 8)) == (4, 2)


def leave_reply_pending(address, client, other):
    """Makes the server find the client's socket both readable and writable in its next poll.

    The pending reply must be short, because Redis sends at most 64 KiB per event.
    """
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with connect(address) as observer:

        def is_pending(delay):
            time.sleep(delay)
            observer.send_command("CLIENT", "LIST", "TYPE", "normal")
            return "events=rw" in observer.read_response()

        # The kernel may still enlarge its buffers when they first fill up.
        deadline = time.monotonic() + LIMIT
        while not (is_pending(0) and is_pending(0.3)):
            assert time.monotonic() < deadline, "the client's socket never filled up"
            client.sendall(b"GET big\r\n")
    other.sendall(b"DEBUG SLEEP 1\r\n")
    time.sleep(0.2)
    while select.select([client], [], [], 0.1)[0] and client.recv(1 << 20):
        pass


@pytest.mark.all_servers
@pytest.mark.parametrize(
    ("earlier", "write"),
    [
        ("nothing", "SET k late"),
        ("BLPOP", "SET k late"),
        ("BLPOP", "FLUSHALL"),
        ("BLPOP", "SWAPDB 0 1"),
        ("pending reply", "SET k late"),
    ],
)
def test_write_after_the_lease_has_expired_is_not_acknowledged(start_group, earlier, write):
    """A transaction starts under the lease, and writes after twice the TTL in a partition.

    Behind BLPOP or a pending reply, Redis sends its reply before the module's next event loop hook.
    """
    group = start_group("--enable-debug-command", "yes", failsafe=False)
    primary = group.wait_converged()
    wait_for(lambda: group.call(primary, "MSET", "k", "early", "big", "x" * 16_000), "a write")
    sleep = f"DEBUG SLEEP {2 * FAILURE_TIMEOUT_MS / 1000}"
    commands = ["MULTI", sleep, write, "ECHO acknowledged", "EXEC"]
    host, port = group.address(primary).split(":")
    with (
        socket.create_connection((host, port), LIMIT) as client,
        socket.create_connection((host, port), LIMIT) as other,
        client.makefile("rb") as replies,
    ):
        if earlier == "BLPOP":
            commands.insert(0, "BLPOP missing 0.1")
        if earlier == "pending reply":
            leave_reply_pending(group.address(primary), client, other)
        with group.partitioned(primary):
            with contextlib.suppress(ConnectionError):
                client.sendall("".join(f"{command}\r\n" for command in commands).encode())
                assert not any(b"acknowledged" in line for line in replies)
            if wait_for(lambda: [group.call(primary, "GET", "k")], "a read") == ["early"]:
                pytest.skip("the machine stalled, so the lease expired before the transaction")


@pytest.mark.parametrize(
    ("adapter", "check"),
    [
        pytest.param(ADAPTERS[name], check, id=f"{name}-{check}")
        for name in ("adapter", "append_only")
        for check in checks(ADAPTERS[name])
    ],
)
def test_module_passes_the_conformance_kit(adapter, check, tmp_path):
    run(adapter, check, tmp_path, timeout=LIMIT)


def test_full_resynchronization_between_two_reads_is_reported(start_group):
    group = start_group("--enable-debug-command", "yes")
    primary = group.write("SET", "key", "value")
    group.wait_converged()
    # Each replica now reads its position every 2 s, and loads a snapshot within milliseconds.
    group.operator.groups.alter(GROUP, lag_limit=40)
    group.call(primary, "CONFIG", "SET", "repl-diskless-sync-delay", "0")
    before = group.status()["rev"]
    group.call(primary, "DEBUG", "CHANGE-REPL-ID")
    group.call(primary, "CLIENT", "KILL", "TYPE", "replica")
    # The group changes twice: a replica becomes unproven, and is then proven again.
    wait_for(lambda: group.status()["rev"] >= before + 2, "the report of the resynchronization")
    assert group.wait_converged() == primary
