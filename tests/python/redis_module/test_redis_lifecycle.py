"""The Redis module under forks, restarts, shutdowns and administrative commands."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from pathlib import Path

import pytest
import redis
from redis_group import GROUP, MODULE, NAMES, connect, server_command, wait_for

from cluster import free_address
from waiting import LIMIT

pytestmark = pytest.mark.suite("redis")


def write(group, *command):
    """Executes a command on the primary. Returns the primary once all replicas have the write."""

    def attempt():
        primary = group.wait_converged()
        with connect(group.address(primary)) as client:
            client.send_command(*command)
            client.read_response()
            client.send_command("WAIT", len(group.processes) - 1, 5000)
            return client.read_response() == len(group.processes) - 1 and primary

    return wait_for(attempt, f"{command} to be replicated")


def read(group, key):
    return wait_for(lambda: [group.call(group.wait_converged(), "GET", key)], "a read")[0]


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
    primary = write(group, "SET", "k", "saved")
    before = epoch(group, primary)
    wait_for(lambda: group.call(primary, command), command)
    wait_for_persistence(group, primary)
    write(group, "SET", "other", "after the fork")

    # In a partition, the restarted server has nothing but its own files.
    group.kill(primary)
    with group.partitioned(primary):
        group.start(primary)
        assert wait_for(lambda: group.call(primary, "GET", "k"), "the data") == "saved"
        assert 0 < before <= epoch(group, primary)
        with pytest.raises(redis.ReadOnlyError):
            group.call(primary, "SET", "k", "without a lease")
    assert read(group, "other") == "after the fork"


def test_server_restarts_while_its_snapshot_child_is_alive(start_group):
    """The child must not keep the embedded member's port or data directory lock."""
    group = start_group()
    primary = write(group, "SET", "k", "v")
    group.call(primary, "CONFIG", "SET", "rdb-key-save-delay", 600_000_000)
    wait_for(lambda: group.call(primary, "BGSAVE"), "BGSAVE")
    pid = group.processes[primary].pid
    (child,) = map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())
    try:
        group.kill(primary)
        group.start(primary)
        assert read(group, "k") == "v"
        assert Path(f"/proc/{child}").exists()
    finally:
        os.kill(child, signal.SIGKILL)


def test_epoch_survives_flushall_and_reaches_replicas(start_group):
    group = start_group()
    primary = write(group, "SET", "k", "v")
    before = epoch(group, primary)
    assert group.call(primary, "KEYS", "*") == ["k"]
    write(group, "FLUSHALL")
    assert all(0 < before <= epoch(group, name) for name in NAMES)

    # The successor sends its epoch in the replication stream, and later in a full synchronization.
    stays, restarts = group.others(primary)
    group.switch_over(stays)
    write(group, "SET", "k", "v")
    assert all(before < epoch(group, name) for name in NAMES)
    write(group, "FLUSHALL")
    group.kill(restarts)
    group.wipe(restarts)
    group.start(restarts)
    wait_for(lambda: epoch(group, restarts) == epoch(group, group.wait_converged()), "the epoch")


def test_daemonized_server_becomes_the_primary(start_group, tmp_path):
    group = start_group()
    name = group.others(write(group, "SET", "k", "v"))[0]
    group.kill(name)
    pid_file = tmp_path / "daemon.pid"
    group.start(name, "--daemonize", "yes", "--pidfile", str(pid_file))
    pid = int(wait_for(pid_file.read_text, "the PID file"))
    try:
        assert group.processes[name].wait(LIMIT) == 0
        group.wait_converged()
        group.switch_over(name)
        wait_for(lambda: group.call(name, "SET", "other", "v"), "a write")
        assert read(group, "k") == "v"
    finally:
        os.kill(pid, signal.SIGKILL)


def test_commands_cannot_remove_the_gate(start_group):
    group = start_group("--enable-module-command", "yes")
    primary = write(group, "SET", "k", "v")
    for name in NAMES:
        with pytest.raises(redis.ResponseError, match="can't unload"):
            group.call(name, "MODULE", "UNLOAD", "tenure")
    with pytest.raises(redis.ResponseError, match=r"cannot set the epoch|read only"):
        group.call(primary, "TENURE.EPOCH", 1000)

    replica = group.others(primary)[0]
    with group.partitioned(replica):
        group.call(replica, "REPLICAOF", "NO", "ONE")
        with connect(group.address(replica), timeout=1) as client:
            client.send_packed_command(
                client.pack_commands([("CLIENT", "UNPAUSE"), ("SET", "k", "without a lease")])
            )
            with pytest.raises(redis.RedisError):
                [client.read_response() for _ in range(2)]


def test_group_defaults_to_the_only_mode_of_the_module(start_group):
    operator = start_group().operator
    assert [server["modes"] for server in operator.servers.list()] == [["async"]] * len(NAMES)
    assert operator.groups.status(GROUP)["mode"] == "async"


def test_whole_group_restarts_from_snapshots(start_group):
    group = start_group()
    write(group, "SET", "k", "v")
    for name in NAMES:
        with contextlib.suppress(redis.ConnectionError):
            group.call(name, "SHUTDOWN", "SAVE")
        assert group.processes[name].wait(LIMIT) == 0
    group.kill(*NAMES)
    for name in NAMES:
        group.start(name)
    assert read(group, "k") == "v"


def test_whole_group_restarts_from_append_only_files_and_claims_no_bound(start_group):
    group = start_group("--appendonly", "yes", "--appendfsync", "always")
    write(group, "SET", "k", "v")
    for name in NAMES:
        wait_for_persistence(group, name)
    group.kill(*NAMES)
    for name in NAMES:
        group.start(name)
    assert read(group, "k") == "v"
    assert wait_for(lambda: group.operator.groups.status(GROUP), "the status")["last_loss"]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("group g", "expected the arguments group NAME address HOST:PORT"),
        ("group g address localhost:1 conect localhost:2", "conect"),
    ],
)
def test_server_does_not_start_with_invalid_module_arguments(tmp_path, arguments, message):
    command = [*server_command(free_address(), tmp_path), "--loadmodule", MODULE]
    server = subprocess.run(
        [*command, *arguments.split()], capture_output=True, text=True, timeout=LIMIT, check=False
    )
    assert server.returncode == 1
    assert message in server.stdout
