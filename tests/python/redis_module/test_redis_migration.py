"""From Sentinel to the module, and back to stock Redis."""

from __future__ import annotations

import subprocess

import pytest
import redis
from redis_faults import measure
from redis_group import (
    APPEND_ONLY,
    GROUP,
    MODULE,
    NAMES,
    SNAPSHOTS,
    Manager,
    create_group,
    wait_for,
)

from tenure import Error
from waiting import LIMIT

pytestmark = [pytest.mark.suite("redis"), pytest.mark.all_servers]


def disable(group, name, value="yes"):
    return group.call(name, "CONFIG", "SET", "tenure.disabled", value)


@pytest.mark.parametrize("how", ["load", "restart", "restart from AOF"])
def test_migration_from_sentinel_loses_nothing(start_group, how):
    def add_module(name):
        if how == "load":
            # A failed attempt must leave the server as it was.
            with pytest.raises(redis.ResponseError):
                group.call(name, "MODULE", "LOAD", str(MODULE))
            options = group.module_options(name)[1:]
            wait_for(lambda: group.call(name, "MODULE", "LOAD", *options), "the module to load")
        else:
            group.stop(name)
            group.start(name)

    def is_any_offset_known():
        positions = (server["position"] for server in group.operator.servers.list())
        return any(position and position["offset"] for position in positions)

    def migrate(load, primary, _):
        group.kill(*group.managers)
        group.start_tenure()
        for name in group.others(primary):
            add_module(name)
            load.wait_progress([primary])
        add_module(primary)
        wait_for(lambda: len(group.operator.servers.list()) == len(NAMES), "the servers")
        # Only Redis 8 restores its offset together with an append-only file.
        lacks_offset = is_append_only and group.info(primary)["master_repl_offset"] == "0"
        if lacks_offset:
            wait_for(is_any_offset_known, "a replica to report its resynchronization")
            with pytest.raises(Error, match=f"better copy.*positions: .*{primary} 0:0"):
                group.operator.groups.create(GROUP, NAMES, primary=primary)
        create_group(group.operator, NAMES, primary=primary, force=lacks_offset)

    is_append_only = how.endswith("AOF")
    options = (*(APPEND_ONLY if is_append_only else SNAPSHOTS), "--enable-module-command", "yes")
    group = start_group(*options, manager=Manager.SENTINEL, timeout_ms=30_000)
    outcome = measure(group, migrate)
    assert (outcome.lost, outcome.two_primaries_s) == (0, 0), outcome
    group.kill(group.write("SET", "k", "v"))
    assert group.read("k") == "v"


@pytest.mark.parametrize("tenure", ["up", "down"])
def test_module_is_disabled_under_load_and_sentinel_takes_over(start_group, tenure):
    def leave(load, primary, _):
        if tenure == "down":
            group.kill(*group.managers)
        with pytest.raises(redis.ResponseError, match="all replicas first"):
            disable(group, primary)
        for name in group.others(primary):
            disable(group, name)
        if tenure == "down":
            wait_for(lambda: group.probe(primary) == 503, "the gate to close")
            disable(group, primary, "force")
        else:
            wait_for(lambda: disable(group, primary), "the replicas to leave")
            group.operator.groups.drop(GROUP, force=True)
            group.kill(*group.managers)
        group.manager = Manager.SENTINEL
        load.wait_progress([primary])

    group = start_group()
    outcome = measure(group, leave)
    assert (outcome.lost, outcome.two_primaries_s) == (0, 0), outcome
    with pytest.raises(redis.ResponseError, match="restart the server"):
        disable(group, "a", "no")
    group.start_sentinels()
    group.kill(group.write("SET", "k", "v"))
    assert group.read("k") == "v"


@pytest.mark.parametrize(
    "options",
    [SNAPSHOTS, APPEND_ONLY, (*APPEND_ONLY, "--aof-use-rdb-preamble", "no")],
    ids=["snapshot", "append-only", "append-only without preamble"],
)
def test_stock_server_loads_the_files_without_tenure(start_group, options):
    group = start_group(*options)
    group.switch_over(group.others(group.wait_converged())[0])
    group.write("SET", "k", "v")
    for name in NAMES:
        wait_for(lambda name=name: group.call(name, "SAVE"), "a snapshot")
    group.kill(*NAMES, *group.managers)
    group.manager = Manager.SENTINEL
    for name in NAMES:
        group.start(name)
        assert wait_for(lambda name=name: group.call(name, "GETSET", "k", "w"), "the data") == "v"


def test_stock_server_loads_a_backup_and_replicates(start_group):
    group = start_group()
    primary = group.write("SET", "k", "v")
    stock = group.others(primary)[0]
    group.stop(stock)
    host, port = group.address(primary).split(":")
    backup = ["redis-cli", "-h", host, "-p", port, "--rdb", group.directory / stock / "dump.rdb"]
    subprocess.run(backup, check=True, timeout=LIMIT)
    group.manager = Manager.SENTINEL
    group.start(stock)
    assert wait_for(lambda: group.call(stock, "GET", "k"), "the data") == "v"
    group.call(stock, "REPLICAOF", host, port)
    group.write("SET", "k", "replicated")
    assert group.call(stock, "GET", "k") == "replicated"
