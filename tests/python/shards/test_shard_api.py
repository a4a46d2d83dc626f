"""The shard API, with a Python database whose servers all run in this process."""

from __future__ import annotations

import concurrent.futures
import errno
import itertools
import threading

import pytest

import tenure
from dictdb import (
    HALF,
    NODE_SETTINGS,
    PATIENT,
    Record,
    Writers,
    in_sync,
    is_open,
    primaries,
    replica_status,
    two_groups,
)
from tenure.errors import AgainError
from tenure.replica import EMPTY, Position
from tenure.shards import CopyOutcome, CopyProgress
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")


@pytest.fixture
def db(tmp_path, request):
    with two_groups(tmp_path, getattr(request, "param", "sync")) as db:
        yield db


def keys(accept=lambda slot: True):
    """Generates keys whose slots satisfy ``accept``."""
    return (
        key for key in map("key{}".format, itertools.count()) if accept(tenure.shards.key_slot(key))
    )


@pytest.mark.suite("unit")
def test_key_slots_match_redis():
    assert [tenure.shards.key_slot(key) for key in ("123456789", b"foo", "bar", "")] == [
        0x31C3,
        12182,
        5061,
        0,
    ]
    assert tenure.shards.key_slot("{user7}.name") == tenure.shards.key_slot("user7")
    # Empty or unclosed braces are not a hash tag.
    assert tenure.shards.key_slot("{}x") != tenure.shards.key_slot("x")
    assert tenure.shards.key_slot("{x") != tenure.shards.key_slot("x")


def test_groups_elect_primaries_and_only_the_primary_admits_writes(db):
    admin = db["s4"].node
    shards = db["s4"].shards
    assert primaries(admin)["g1"] in ("s1", "s2")
    assert primaries(admin)["g2"] in ("s3", "s4")
    key = next(keys(lambda slot: slot <= HALF))
    location = shards.locate(key)
    assert (location.group, location.address) == ("g1", f"{location.node}:1")
    assert location == shards.locate(tenure.shards.key_slot(key))
    db.put(key, 7)
    assert db.get(key) == 7
    # Both another group's server and this group's replica deny the write.
    with pytest.raises(tenure.DeniedError) as denied:
        shards.enter(tenure.shards.key_slot(key))
    assert denied.value.reason == "away"
    (other,) = {"s1", "s2"} - {location.node}
    with pytest.raises(tenure.DeniedError, match="gate is closed"):
        db[other].shards.enter(tenure.shards.key_slot(key))
    # One permit covers several shards if they belong to the same group.
    with db[location.node].shards.enter(0, 1, HALF) as permit:
        assert permit.epoch == location.epoch
        permit.leave()
    with pytest.raises(tenure.DeniedError, match=f"shard {HALF + 1}: owned by another group"):
        db[location.node].shards.enter(0, HALF + 1)
    with pytest.raises(tenure.DeniedError, match="no such shard"):
        shards.enter(16384)
    # Every server agrees on the routing, and sends clients to the primary.
    assert shards.redirect(key) == db[other].shards.redirect(key) == location
    assert db[location.node].shards.redirect(key) is None
    routing = shards.routing()
    assert [(r.shards, r.group.name) for r in routing.ranges] == [
        (range(HALF + 1), "g1"),
        (range(HALF + 1, 16384), "g2"),
    ]
    assert routing.groups[0].primary == (location.node, location.address, True, True)
    assert 0 < routing.version <= shards.routing_version()


def test_replica_serves_reads_that_are_fresh_enough(db):
    key = next(keys(lambda slot: slot <= HALF))
    db.put(key, 1)
    primary = db["s1"].shards.locate(key).node
    (name,) = {"s1", "s2"} - {primary}
    replica, shard = db[name], tenure.shards.key_slot(key)

    def decide(read):
        return replica.shards.may_read(read, shard, replica.position("g1"))

    def refresh_read_index():
        request = replica.shards.read_index_request(primary)
        replica.shards.read_index_receive(db[primary].shards.read_index_respond(request))

    recent = "bounded_staleness:3600"
    assert decide(replica.shards.begin_read("eventual")) == ("serve", None)
    assert decide(replica.shards.begin_read(recent)).action == "request"
    strong = replica.shards.begin_read("strong")
    refresh_read_index()
    # The primary may have run a cleanup in the meantime, which the replica must apply first.
    wait_until(
        lambda: decide(replica.shards.begin_read(recent)) == ("serve", None), "a recent read"
    )
    wait_until(lambda: decide(strong) == ("serve", None), "a strong read")
    assert replica.shards.may_read(strong, shard, Position(0, 0)).action == "wait"
    assert replica.shards.may_read(strong, HALF + 1, Position(0, 0)).action == "forward"
    assert replica.shards.closed_time("g1") is not None
    with pytest.raises(tenure.InvalidArgumentError, match="bounded_staleness"):
        replica.shards.begin_read("session")


def test_stopped_primary_is_replaced(db):
    shards = db["s3"].shards
    key = next(keys(lambda slot: slot <= HALF))
    db.put(key, 1)
    first = shards.locate(key)
    db.stop(first.node)
    db.put(key, 2)
    # The write was routed by another server's copy of the routing table.
    second = wait_until(lambda: (found := shards.locate(key)).node != first.node and found)
    assert second.epoch > first.epoch
    assert db.get(key) == 2


@pytest.mark.parametrize(
    "db", ["sync", pytest.param("async", marks=pytest.mark.suite("slow"))], indirect=True
)
def test_migration_under_load_loses_no_write(db):
    admin = db["s1"].node
    shards = db["s1"].shards
    events = []
    source = db[primaries(admin)["g1"]]
    source.node.on_event(events.append)
    wanted = keys(lambda slot: slot <= HALF)
    names = [next(wanted) for _ in range(4)]
    slots = f"0-{HALF}"
    with Writers(db, names) as writers:
        writers.wait_for_progress()
        migration = shards.migrate(slots, "g2")
        assert migration > 0
        shards.wait(migration, timeout=LIMIT)
        writers.wait_for_progress()
        back = shards.migrate(slots, "g1")
        shards.wait(back, timeout=LIMIT)
        writers.wait_for_progress()
    assert {name: db.get(name) for name in names} == writers.written
    assert [(m["id"], m["end"]) for m in shards.migrations()["ended"]] == [
        (migration, "done"),
        (back, "done"),
    ]
    wait_until(
        lambda: any(e.kind == "shard_migration_cleaned_up" for e in events), "the cleanup event"
    )
    assert [r["group"] for r in shards.ranges()] == ["g1", "g2"]
    assert source.outcomes == [(migration, CopyOutcome.COMPLETED)]
    assert db[primaries(admin)["g2"]].values("g2") == {}
    versions = [event.version for event in events if event.kind == "routing_changed"]
    assert len(versions) > 1
    assert versions == sorted(set(versions))


def test_write_to_all_shards_is_rejected_during_a_migration(db):
    source, target = (db[name] for name in primaries(db["s1"].node).values())
    with target.shards.enter_all("g2") as permit:
        permit.finish_at(target.append("g2", Record(permit.epoch)), timeout=LIMIT)
    source.copy_poll = lambda _: CopyProgress(copied=0, total=1)
    migration = source.shards.migrate("0", "g2")
    for server, group in ((source, "g1"), (target, "g2")):
        wait_until(lambda s=server.shards: s.migrations()["open"], "the migration is visible")
        with pytest.raises(tenure.DeniedError) as denied:
            server.shards.enter_all(group)
        assert denied.value.reason is tenure.DenialReason.MIGRATING
    with pytest.raises(tenure.FencedError):
        target.shards.enter_copy(migration, source.promoted["g1"] - 1, timeout=LIMIT)

    # The deletion on the source fails, and the status shows why.
    source.faults["drop_shards"] = OSError(errno.EIO, "Input/output error")
    del source.copy_poll
    (error,) = wait_until(lambda: replica_status(target.node, source.name)["errors"])
    assert (error["callback"], error["is_failing"]) == ("drop_shards", True)
    assert "Input/output error" in error["message"]
    source.faults.clear()
    source.shards.wait(migration, timeout=LIMIT)
    source.shards.enter_all("g1").leave()


@pytest.mark.suite("variants")
def test_switchover_waits_for_borrowed_writes(db):
    name = primaries(db["s1"].node)["g1"]
    server, shards = db[name], db[name].shards
    version = shards.routing_version()
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        with shards.enter(0) as outer:
            # One long write never closes the gate. A second is a fault, which drains it at once.
            with shards.enter(0) as second:
                switchover = pool.submit(shards.resign, "g1", timeout=LIMIT)
                wait_until(lambda: not is_open(shards, "g1"), "the gate is draining")
                second.finish_at(0, timeout=LIMIT)
            with pytest.raises(tenure.DeniedError, match="draining"):
                shards.enter(0)
            shards.extend(outer, 0, 1)
            with outer.borrow() as borrow:
                borrow.written(server.append("g1", Record(borrow.epoch, {"half": 2})))
            with pytest.raises(tenure.DeniedError, match="another group"):
                shards.extend(outer, HALF + 1)
            outer.finish_at(0, timeout=LIMIT)
        successor = switchover.result(LIMIT)
    assert db[successor].values() == {"half": 2}
    assert shards.wait_routing(version, timeout=LIMIT) > version
    wait_until(lambda: in_sync(server.node, "g1") == {"s1", "s2"})
    assert db["s3"].node.groups.switchover("g1", name, timeout=LIMIT) == name


def test_evacuated_server_has_no_primaries_until_restored(db):
    admin = db["s3"].node
    shards = db["s3"].shards
    name = next(keys(lambda slot: slot <= HALF))
    first = shards.locate(name).node
    (other,) = {"s1", "s2"} - {first}
    with Writers(db, [name]) as writers:
        writers.wait_for_progress()
        admin.servers.evacuate(first)
        admin.servers.wait(first, timeout=LIMIT)
        wait_until(lambda: shards.locate(name).node == other, "the other replica is primary")
        writers.wait_for_progress()
        admin.servers.evacuate(other)
        with pytest.raises(tenure.OperationTimeout, match="primary of group g1"):
            admin.servers.wait(other, timeout=0.1)
        admin.servers.restore(other)
        admin.servers.restore(first)
        assert admin.groups.switchover("g1", first, timeout=LIMIT) == first
        writers.wait_for_progress()
    assert db.get(name) == writers.written[name]
    assert {node["state"] for node in admin.servers.list()} == {"active"}


def test_decommissioned_server_is_replaced(db):
    admin = db["s3"].node
    name = next(keys(lambda slot: slot <= HALF))
    with Writers(db, [name]) as writers:
        writers.wait_for_progress()
        admin.servers.decommission("s1")
        admin.servers.wait("s1", timeout=LIMIT)
        assert in_sync(admin, "g1") & {"s3", "s4"}
        db.stop("s1")
        writers.wait_for_progress()
    assert db.get(name) == writers.written[name]
    assert "s1" not in {m["node"] for group in admin.groups.list() for m in group["replicas"]}


def test_rejected_decommission_names_the_groups(db):
    admin = db["s1"].node
    shards = db["s1"].shards
    with pytest.raises(tenure.errors.UnsafeError, match=r"g1.*g2|g2.*g1"):
        admin.servers.decommission(["s1", "s2", "s3"])
    assert "g1" in " ".join(shards.plan(decommission=["s1", "s2", "s3"])["rejections"])
    assert shards.plan(decommission=["s1"])["rejections"] == []
    assert {node["state"] for node in admin.servers.list()} == {"active"}


def test_invalid_commands_are_rejected_by_name(db):
    shards = db["s1"].shards
    with pytest.raises(tenure.InvalidArgumentError, match="shards"):
        shards.migrate("one", "g1")
    with pytest.raises(tenure.NotFoundError, match="group"):
        shards.migrate("1", "g9")
    with pytest.raises(tenure.MisuseError, match="16384"):
        shards.define(17)
    with pytest.raises(tenure.MisuseError, match="already has a replica host or a shard host"):
        db["s1"].node.shards(db["s1"])
    with pytest.raises(tenure.InvalidArgumentError, match="colour"):
        db["s1"].node.shards(colour=1)
    with pytest.raises(TypeError, match="position, follow, promote"):
        db["s1"].node.shards(object())
    with pytest.raises(tenure.MisuseError, match="without a host"):
        db["s1"].node.shards().enter(0)
    with pytest.raises(AgainError):
        shards.enter_copy(99, 1, timeout=0)


class EmptyHost:
    """Host without data, for a server that is the only replica of its groups."""

    modes = ("sync", "async")

    def __init__(self):
        self.ends = {}

    def position(self, group):
        return self.ends.get(group, EMPTY)

    def promote(self, group, epoch):
        self.ends[group] = Position(epoch, 0)

    def _no_op(self, *_):
        pass

    follow = copy_begin = copy_poll = copy_finish = copy_end = drop_shards = drop_group = _no_op


# 300 is more than any bounded thread pool in the package has.
@pytest.mark.parametrize(
    "count",
    [
        pytest.param(16, marks=pytest.mark.suite("unit")),
        pytest.param(300, marks=pytest.mark.suite("slow")),
    ],
)
def test_slow_callbacks_do_not_delay_others(count):
    stuck, release = set(), threading.Event()

    class SlowHost(EmptyHost):
        def promote(self, group, epoch):
            if group != "quick":
                stuck.add(group)
                release.wait(2 * LIMIT)
            super().promote(group, epoch)

    options = {"max_groups": None, "callback_timeout": 2 * LIMIT}
    with (
        tenure.Node(node_id="solo", **NODE_SETTINGS) as node,
        node.shards(SlowHost(), **options) as shards,
    ):
        try:
            wait_until(node.servers.list, "the node is registered")
            for number in range(count):
                node.groups.create(f"g{number}", ["solo"], **PATIENT)
            wait_until(lambda: len(stuck) == count)
            node.groups.create("quick", ["solo"], **PATIENT)
            wait_until(lambda: primaries(node)["quick"] and is_open(shards, "quick"))
        finally:
            release.set()


def test_each_target_schedules_target_groups():
    ran = []
    with (
        tenure.Node(node_id="solo", **NODE_SETTINGS) as node,
        node.shards(EmptyHost(), address="here:1", max_groups=2, callback_timeout=LIMIT) as shards,
        node.orchestrator() as orch,
    ):
        wait_until(node.servers.list, "the node is registered")
        for group in ("g1", "g2"):
            node.groups.create(group, ["solo"], **PATIENT)
        shards.define(16, {"g1": "0-7", "g2": "8-15"})
        orch.task("compact")(lambda task: ran.append(task.target))
        orch.schedule("s", "compact", scope={"each_target": {}}, every=1)
        wait_until(lambda: set(ran) == {"g1", "g2"}, "the task runs for both groups")


@pytest.mark.suite("unit")
def test_wait_for_routing_ends_with_a_change_or_the_timeout():
    with (
        tenure.Node(node_id="solo", **NODE_SETTINGS) as node,
        node.shards(EmptyHost(), address="here:1", callback_timeout=LIMIT) as shards,
        concurrent.futures.ThreadPoolExecutor(1) as pool,
    ):
        shards.define(16)
        wait_until(node.servers.list, "the registration")
        version = shards.routing_version()
        changed = pool.submit(shards.wait_routing, version, timeout=LIMIT)
        node.groups.create("g", ["solo"], **PATIENT)
        assert changed.result() > version
        assert shards.wait_routing(1 << 60, timeout=0.01) < 1 << 60
