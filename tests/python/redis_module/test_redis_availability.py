"""A Redis group keeps serving, or comes back without an operator."""

from __future__ import annotations

import pytest
import redis_faults
from failsafe_group import let_pass
from redis_faults import SLOW_COMMAND_S, measure
from redis_group import APPEND_ONLY, FAILURE_TIMEOUT_MS, GROUP, NAMES, SNAPSHOTS, connect, wait_for

from waiting import LIMIT

pytestmark = [pytest.mark.suite("redis"), pytest.mark.all_servers]


def wait_for_successor(group, primary):
    wait_for(lambda: 200 in map(group.probe, group.others(primary)), "a successor")


def test_writes_continue_while_tenure_is_down(start_group):
    outcome = measure(start_group(), redis_faults.manager_outage)
    assert (outcome.lost, outcome.two_primaries_s) == (0, 0), outcome


def test_primary_stays_after_an_outage_in_which_a_replica_has_died(start_group):
    group = start_group()
    primary = group.write("SET", "k", "before")
    with group.managers_down():
        group.kill(group.others(primary)[0])
        let_pass(3 * FAILURE_TIMEOUT_MS / 1000)
    assert group.write("SET", "k", "after") == primary
    assert group.failovers() == 0


def test_majority_is_kept_beside_a_replica_that_has_shut_down(start_group):
    group = start_group()
    group.operator.groups.alter(GROUP, require_majority=True)
    primary = group.wait_converged()
    stopped, successor = group.others(primary)
    group.stop(stopped)
    with connect(group.address(primary), LIMIT) as client:
        client.send_packed_command(client.pack_commands([("SET", "k", "v"), ("WAIT", 1, 0)]))
        assert [client.read_response(), client.read_response()] == ["OK", 1]
    group.kill(primary)
    assert (group.write("SET", "later", "v"), group.read("k")) == (successor, "v")


def test_primary_with_a_failed_disk_fails_its_probe_and_is_replaced(start_group):
    group = start_group(*SNAPSHOTS)
    group.operator.groups.pause(GROUP)
    primary = group.write("SET", "k", "v")
    wait_for(lambda: group.probe(primary) == 200, "the probe to succeed")
    group.fail_disk(primary)
    wait_for(lambda: group.status()["primary_fault"], "the fault")
    wait_for(lambda: group.probe(primary) == 503, "the probe to fail")
    info = group.info(primary, "tenure")
    assert (info["tenure_writable"], info["tenure_unhealthy"]) == ("0", "cannot save a snapshot")

    group.operator.groups.resume(GROUP)
    wait_for_successor(group, primary)
    group.kill(primary)
    assert group.read("k") == "v"


def test_unreachable_primary_is_replaced_although_its_keys_expire(start_group):
    group = start_group()
    script = "for i = 1, 600 do redis.call('SET', i, i, 'PX', 200 * i) end"
    group.write("EVAL", script, 0)
    primary = group.write("SET", "k", "v")
    with group.port_blocked(primary):
        wait_for_successor(group, primary)
        assert group.probe(primary) == 503
    assert group.read("k") == "v"


def stop_primary_first(load, primary, _):
    load.group.stop(primary, *load.group.others(primary))
    for name in NAMES:
        load.group.start(name)


def crash_everything_while_replica_down(load, primary, _):
    group = load.group
    running, down = group.others(primary)
    group.stop(down)
    wait_for(lambda: not group.replica_status(down)["in_sync"], "the exclusion")
    group.kill(primary, running, *group.managers)
    group.start_managers()
    group.start(running)
    group.start(primary)


@pytest.mark.parametrize(
    "fault",
    [
        redis_faults.clean_restart,
        stop_primary_first,
        redis_faults.power_cycle,
        redis_faults.restart_while_replica_down,
        crash_everything_while_replica_down,
    ],
)
def test_append_only_group_restarts_with_all_confirmed_writes(start_group, fault):
    outcome = measure(start_group(*APPEND_ONLY), fault)
    assert outcome.confirmed > 0
    assert (outcome.confirmed_lost, outcome.two_primaries_s) == (0, 0), outcome


def test_lone_primary_restarts_from_its_snapshots(start_group):
    group = start_group(*SNAPSHOTS)
    primary = group.wait_converged()
    group.stop(*group.others(primary))
    for value in ("first", "second"):
        group.write("SET", "k", value)
        group.stop(primary)
        group.start(primary)
        assert group.read("k") == value


def test_shutdown_that_does_not_wait_for_replicas_hands_over_its_last_write(start_group):
    group = start_group(*APPEND_ONLY)
    primary = group.write("SET", "k", "earlier")
    with connect(group.address(primary)) as client:
        client.send_packed_command([b"SET k last\r\nSHUTDOWN NOW\r\n"])
        assert group.processes[primary].wait(LIMIT) == 0
    group.kill(primary)
    assert (group.read("k"), group.failovers()) == ("last", 0)


def test_group_with_default_snapshots_restarts_after_a_power_failure(start_group):
    group = start_group(*SNAPSHOTS)
    assert group.status()["persistence"] == "none"
    assert measure(group, redis_faults.power_cycle).two_primaries_s == 0


def test_cold_start_prefers_a_snapshot_to_servers_that_never_saved(start_group):
    group = start_group(*SNAPSHOTS)
    primary = group.write("SET", "k", "saved")
    group.save(primary)
    group.write("SET", "later", "v")
    group.kill(*NAMES)
    for name in NAMES:
        group.start(name)
    assert group.read("k") == "saved"


def test_stall_of_the_primary_excludes_no_replica(start_group):
    group = start_group("--enable-debug-command", "yes")
    primary = group.write("SET", "n", 0)
    commands = [("INCR", "n"), ("DEBUG", "SLEEP", SLOW_COMMAND_S), ("WAIT", 2, 0)]
    with connect(group.address(primary), LIMIT) as client:
        client.send_packed_command(client.pack_commands(commands))
        assert [client.read_response() for _ in commands] == [1, "OK", 2]
    group.stop(primary)
    assert group.read("n") == "1"


def test_replica_is_not_eligible_until_its_append_only_file_has_its_data(start_group):
    group = start_group(*APPEND_ONLY)
    replica = group.others(group.write("SET", "k", "v"))[0]
    group.kill(replica)
    # A snapshot that never touches the disk cannot be reused as the base of the file.
    group.start(replica, "--rdb-key-save-delay", "600000000", "--repl-diskless-load", "swapdb")
    try:
        reason = wait_for(lambda: group.replica_status(replica)["unhealthy"], "the report")
        assert "has not been rewritten" in reason
    finally:
        group.call(replica, "CONFIG", "SET", "appendonly", "no")  # This kills the child process.
    group.wait_converged()


def test_slow_transaction_succeeds_once(start_group):
    group = start_group("--enable-debug-command", "yes")
    commands = [("MULTI",), ("DEBUG", "SLEEP", SLOW_COMMAND_S), ("INCR", "n"), ("EXEC",)]
    with connect(group.address(group.write("SET", "n", 0)), LIMIT) as client:
        client.send_packed_command(client.pack_commands(commands))
        assert [client.read_response() for _ in commands][-1] == ["OK", 1]
    assert (group.read("n"), group.failovers()) == ("1", 0)


def test_server_with_priority_0_is_never_promoted(start_group):
    group = start_group()
    primary = group.wait_converged()
    barred, successor = group.others(primary)
    group.stop(barred)
    group.start(barred, "--replica-priority", "0")
    group.write("SET", "k", "v")
    group.kill(primary)
    assert (group.wait_converged(), group.read("k")) == (successor, "v")
