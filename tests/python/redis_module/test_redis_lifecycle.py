"""The Redis module under forks, restarts, shutdowns and administrative commands."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from pathlib import Path

import pytest
import redis
from redis_group import (
    GROUP,
    MODULE,
    NAMES,
    Layout,
    Manager,
    RedisGroup,
    connect,
    server_command,
    wait_for,
)

from cluster import free_address
from native import missing_protections
from waiting import LIMIT

pytestmark = pytest.mark.suite("redis")


def epoch(group, name):
    return int(wait_for(lambda: group.info(name, "tenure"), f"{name} to start")["tenure_epoch"])


def wait_for_persistence(group, name):
    """Waits until no snapshot or rewrite is in progress, and asserts that they have succeeded."""

    def idle():
        info = group.info(name, "persistence")
        busy = ("rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled")
        return all(info[field] == "0" for field in busy) and info

    info = wait_for(idle, "the child process to exit")
    assert (info["rdb_last_bgsave_status"], info["aof_last_bgrewrite_status"]) == ("ok", "ok")


@pytest.mark.parametrize(
    ("command", "options"), [("BGSAVE", ()), ("BGREWRITEAOF", ("--appendonly", "yes"))]
)
def test_forked_child_saves_the_epoch_and_leaves_the_gate_open(start_group, command, options):
    group = start_group(*options)
    primary = group.write("SET", "k", "saved")
    before = epoch(group, primary)
    group.save(primary, command)
    wait_for_persistence(group, primary)
    group.write("SET", "other", "after the fork")

    # In a partition, the restarted server has nothing but its own files.
    group.kill(primary)
    with group.partitioned(primary):
        group.start(primary)
        assert wait_for(lambda: group.call(primary, "GET", "k"), "the data") == "saved"
        assert 0 < before <= epoch(group, primary)
        with pytest.raises(redis.ReadOnlyError):
            group.call(primary, "SET", "k", "without a lease")
    assert group.read("other") == "after the fork"


def test_server_restarts_while_its_snapshot_child_is_alive(start_group):
    """The child must not keep the embedded member's port or data directory lock."""
    group = start_group(layout=Layout.INSIDE_EACH_SERVER)
    primary = group.write("SET", "k", "v")
    group.call(primary, "CONFIG", "SET", "rdb-key-save-delay", 600_000_000)
    group.save(primary, "BGSAVE")
    pid = group.processes[primary].pid
    (child,) = map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())
    try:
        group.kill(primary)
        group.start(primary)
        assert group.read("k") == "v"
        assert Path(f"/proc/{child}").exists()
    finally:
        os.kill(child, signal.SIGKILL)


def test_epoch_survives_flushall_and_reaches_replicas(start_group):
    group = start_group()
    primary = group.write("SET", "k", "v")
    before = epoch(group, primary)
    assert group.call(primary, "KEYS", "*") == ["k"]
    group.write("FLUSHALL")
    assert all(0 < before <= epoch(group, name) for name in NAMES)

    # The successor sends its epoch in the replication stream, and later in a full synchronization.
    stays, restarts = group.others(primary)
    group.switch_over(stays)
    group.write("SET", "k", "v")
    assert all(before < epoch(group, name) for name in NAMES)
    group.write("FLUSHALL")
    group.kill(restarts)
    group.wipe(restarts)
    group.start(restarts)
    wait_for(lambda: epoch(group, restarts) == epoch(group, group.wait_converged()), "the epoch")


@pytest.mark.all_servers
def test_epoch_record_is_restored_after_a_client_has_changed_it(start_group):
    group = start_group()
    foreign_epoch = 1 << 62
    foreign = f"tenure_epoch_{foreign_epoch}_{'0' * 40}"
    code = f"#!lua name=tenure\nredis.register_function('{foreign}', function() end)"

    def has_own_record(name):
        return f"tenure_epoch_{epoch(group, name)}_" in str(group.call(name, "FUNCTION", "LIST"))

    for command in (["FLUSH"], ["DELETE", "tenure"], ["LOAD", "REPLACE", code]):
        group.write("FUNCTION", *command)
        wait_for(lambda: all(map(has_own_record, NAMES)), "the record")
        assert all(0 < epoch(group, name) < foreign_epoch for name in NAMES)


@pytest.mark.all_servers
def test_group_follows_the_settings_of_its_servers(start_group):
    group = start_group("--repl-diskless-sync-delay", "1", "--repl-diskless-load", "swapdb")
    assert group.call("a", "CONFIG", "GET", "repl-diskless-sync-delay")[1] == "1"
    assert group.status()["persistence"] == "none"
    for name, priority in zip(NAMES, (100, 200, 10), strict=True):
        group.call(name, "CONFIG", "SET", "appendonly", "yes", "replica-priority", priority)
    wait_for(lambda: group.status()["persistence"] == "buffered", "the persistence")
    a, b, c = (group.replica_status(name)["priority"] for name in NAMES)
    assert c > a > b > 0


def test_daemonized_server_becomes_the_primary(start_group, tmp_path):
    group = start_group()
    name = group.others(group.write("SET", "k", "v"))[0]
    group.kill(name)
    pid_file = tmp_path / "daemon.pid"
    group.start(name, "--daemonize", "yes", "--pidfile", str(pid_file))
    pid = int(wait_for(pid_file.read_text, "the PID file"))
    try:
        assert group.processes[name].wait(LIMIT) == 0
        group.wait_converged()
        group.switch_over(name)
        wait_for(lambda: group.call(name, "SET", "other", "v"), "a write")
        assert group.read("k") == "v"
    finally:
        os.kill(pid, signal.SIGKILL)


@pytest.mark.all_servers
def test_commands_cannot_remove_the_gate(start_group):
    group = start_group("--enable-module-command", "yes")
    primary = group.write("SET", "k", "v")
    for name in NAMES:
        with pytest.raises(redis.ResponseError, match="Error unloading"):
            group.call(name, "MODULE", "UNLOAD", "tenure")
        for command in ("REPLICAOF NO ONE", "slaveof 127.0.0.1 1", "FAILOVER"):
            with pytest.raises(redis.ResponseError, match="tenure group switchover"):
                group.call(name, command)
    with connect(group.address(group.others(primary)[0])) as client:
        client.send_packed_command([b"CONFIG SET replica-read-only no\r\nSET k other\r\n"])
        client.read_response()
        with pytest.raises(redis.ReadOnlyError):
            client.read_response()


def test_server_that_is_promoted_through_an_alias_is_fenced_and_reported(start_group):
    group = start_group("--rename-command", "SLAVEOF", "ALIAS")
    replica = group.others(group.write("SET", "k", "v"))[0]
    with group.partitioned(replica):
        group.call(replica, "ALIAS", "NO", "ONE")
        with connect(group.address(replica), timeout=1) as client:
            client.send_packed_command(
                client.pack_commands([("CLIENT", "UNPAUSE"), ("SET", "k", "without a lease")])
            )
            with pytest.raises(redis.RedisError):
                [client.read_response() for _ in range(2)]
    assert "by hand" in wait_for(lambda: group.replica_status(replica)["unhealthy"], "the report")


def test_group_defaults_to_the_only_mode_of_the_module(start_group):
    operator = start_group().operator
    assert [server["modes"] for server in operator.servers.list()] == [["async"]] * len(NAMES)
    assert operator.groups.status(GROUP)["mode"] == "async"


@pytest.mark.all_servers
def test_whole_group_restarts_from_snapshots(start_group):
    group = start_group()
    group.write("SET", "k", "v")
    for name in NAMES:
        with contextlib.suppress(redis.ConnectionError):
            group.call(name, "SHUTDOWN", "SAVE")
        assert group.processes[name].wait(LIMIT) == 0
    group.kill(*NAMES)
    for name in NAMES:
        group.start(name)
    assert group.read("k") == "v"


def test_whole_group_restarts_from_append_only_files_and_claims_no_bound(start_group):
    group = start_group("--appendonly", "yes", "--appendfsync", "always")
    group.write("SET", "k", "v")
    for name in NAMES:
        wait_for_persistence(group, name)
    group.kill(*NAMES)
    for name in NAMES:
        group.start(name)
    assert group.read("k") == "v"
    assert wait_for(lambda: group.operator.groups.status(GROUP), "the status")["last_loss"]


def test_append_only_file_of_another_cluster_erases_no_copy(start_group, program, tmp_path):
    options = ("--appendonly", "yes", "--appendfsync", "always")
    (directory := tmp_path / "other").mkdir()
    with RedisGroup(
        directory, Manager.TENURE, *options, program=program, layout=Layout.ONE_MEMBER
    ) as other:
        foreign = directory / other.write("SET", "k", "theirs")
    group = start_group(*options)
    primary = group.write("SET", "k", "ours")
    for name in NAMES:
        wait_for_persistence(group, name)
    group.kill(*NAMES)
    group.wipe(primary)
    foreign.rename(group.directory / primary)
    for name in NAMES:
        group.start(name)
    assert group.read("k") == "ours"


ARGUMENTS = "group g address localhost:1 node_id a connect localhost:2"


@pytest.mark.all_servers
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("group g", "expected the arguments group NAME address HOST:PORT"),
        ("group g address localhost:1 connect localhost:2", "node_id ID"),
        (f"{ARGUMENTS} address localhost:redis", "HOST:PORT"),
        (f"{ARGUMENTS} address localhost:65536", "HOST:PORT"),
        (f"{ARGUMENTS} conect localhost:2", "conect"),
        (f"{ARGUMENTS} --cluster-enabled yes", "cluster-enabled must be no"),
        (f"{ARGUMENTS} --replica-read-only no", "replica-read-only must be yes"),
        (f"{ARGUMENTS} --repl-backlog-ttl 60", "repl-backlog-ttl must be 0"),
        (f"{ARGUMENTS} --rename-command CONFIG HIDDEN", "CONFIG is renamed"),
    ],
)
def test_server_does_not_start_with_settings_that_the_module_rejects(
    tmp_path, program, arguments, message
):
    command = [*server_command(free_address(), tmp_path, program), "--loadmodule", MODULE]
    server = subprocess.run(
        [*command, *arguments.split()], capture_output=True, text=True, timeout=LIMIT, check=False
    )
    assert server.returncode == 1
    assert message in server.stdout


def test_module_is_hardened():
    assert missing_protections(MODULE) == []
