"""The shard API, with a Python database whose servers all run in this process."""

from __future__ import annotations

import asyncio
import itertools

import pytest

import tenure
import tenure.aio
from dictdb import HALF, Writers, in_sync, leaders, two_groups
from waiting import LIMIT, scaled, wait_until, wait_until_async

pytestmark = pytest.mark.suite("integration")


@pytest.fixture
def db(tmp_path):
    with two_groups(tmp_path) as db:
        yield db


def keys(of=lambda slot: True):
    """Returns keys whose slots are wanted."""
    return (
        key for key in map("key{}".format, itertools.count()) if of(tenure.shards.key_slot(key))
    )


@pytest.mark.suite("unit")
def test_slots_are_those_of_redis():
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


def test_groups_elect_leaders_and_writes_go_where_they_are_told(db):
    shards = db["s4"].shards
    assert leaders(shards)["g1"] in ("s1", "s2")
    assert leaders(shards)["g2"] in ("s3", "s4")
    key = next(keys(lambda slot: slot <= HALF))
    told = shards.locate(key)
    assert (told.group, told.address) == ("g1", f"{told.node}:1")
    assert told == shards.locate(tenure.shards.key_slot(key))
    db.put(key, 7)
    assert db.get(key) == 7
    # Both another group's server and this group's replica deny the write.
    with pytest.raises(tenure.DeniedError) as denied:
        shards.enter(tenure.shards.key_slot(key))
    assert denied.value.reason == "away"
    (other,) = {"s1", "s2"} - {told.node}
    with pytest.raises(tenure.DeniedError, match="gate is closed"):
        db[other].shards.enter(tenure.shards.key_slot(key))
    # A write to several shards needs one permit, if one group has them.
    with db[told.node].shards.enter(0, 1, HALF) as permit:
        assert permit.epoch == told.epoch
    with pytest.raises(tenure.DeniedError, match=f"shard {HALF + 1}: another group"):
        db[told.node].shards.enter(0, HALF + 1)
    with pytest.raises(tenure.DeniedError, match="none of this number"):
        shards.enter(16384)


def test_a_member_answers_reads_that_are_recent_enough(db):
    key = next(keys(lambda slot: slot <= HALF))
    db.put(key, 1)
    leader = db["s1"].shards.locate(key).node
    (name,) = {"s1", "s2"} - {leader}
    member, shard = db[name], tenure.shards.key_slot(key)

    def decide(read):
        return member.shards.may_read(read, shard, member.position("g1"))

    def hear():
        question = member.shards.ask_reads(leader)
        member.shards.hear_reads(db[leader].shards.answer_reads(question))

    recent = "bounded_staleness:3600"
    assert decide(member.shards.begin_read("eventual")) == ("serve", 0)
    assert decide(member.shards.begin_read(recent)).action == "ask"
    strong = member.shards.begin_read("strong")
    hear()
    # The leader may have cleaned up meanwhile, which the member has to apply.
    wait_until(lambda: decide(member.shards.begin_read(recent)) == ("serve", 0), "a recent read")
    wait_until(lambda: decide(strong) == ("serve", 0), "a strong read")
    assert member.shards.may_read(strong, shard, 0).action == "wait"
    assert member.shards.may_read(strong, HALF + 1, 0).action == "forward"
    assert member.shards.closed_time("g1") is not None
    with pytest.raises(tenure.InvalidArgumentError, match="bounded_staleness"):
        member.shards.begin_read("session")


def test_a_leader_that_ends_is_replaced(db):
    shards = db["s3"].shards
    key = next(keys(lambda slot: slot <= HALF))
    db.put(key, 1)
    first = shards.locate(key)
    db.stop(first.node)
    db.put(key, 2)
    second = shards.locate(key)
    assert second.node != first.node
    assert second.epoch > first.epoch
    assert db.get(key) == 2


def test_shards_move_under_load_without_a_lost_write(db):
    shards = db["s1"].shards
    events = []
    db[leaders(shards)["g1"]].node.on_event(events.append)
    wanted = keys(lambda slot: slot <= HALF)
    names = [next(wanted) for _ in range(4)]
    moving = f"0-{HALF}"
    with Writers(db, names) as writers:
        writers.all_go_on()
        move = shards.execute(migrate=moving, to="g2")
        assert move > 0
        shards.wait(move, timeout=LIMIT)
        writers.all_go_on()
        back = shards.execute(migrate=moving, to="g1")
        shards.wait(back, timeout=LIMIT)
        writers.all_go_on()
    assert {name: db.get(name) for name in names} == writers.written
    assert [(m["id"], m["end"]) for m in shards.migrations()["ended"]] == [
        (move, "done"),
        (back, "done"),
    ]
    wait_until(
        lambda: any(e.kind == "shard_migration_cleaned_up" for e in events), "the source tells"
    )
    assert [r["group"] for r in shards.ranges()] == ["g1", "g2"]


def test_a_drained_server_leads_nothing_until_it_is_undrained(db):
    shards = db["s3"].shards
    name = next(keys(lambda slot: slot <= HALF))
    first = shards.locate(name).node
    (other,) = {"s1", "s2"} - {first}
    with Writers(db, [name]) as writers:
        writers.all_go_on()
        shards.evacuate(first, timeout=LIMIT)
        wait_until(lambda: shards.locate(name).node == other, "the other one leads")
        writers.all_go_on()
        with pytest.raises(tenure.OperationTimeout, match="primary of group g1"):
            shards.evacuate(other, timeout=0.1)
        shards.restore(other)
        shards.restore(first)
        shards.execute(primary=first, group="g1")
        wait_until(lambda: leaders(shards)["g1"] == first, "it leads again")
        writers.all_go_on()
    assert db.get(name) == writers.written[name]
    assert {node["state"] for node in shards.nodes()} == {"active"}


def test_a_server_leaves_and_its_place_goes_to_another(db):
    shards = db["s3"].shards
    name = next(keys(lambda slot: slot <= HALF))
    with Writers(db, [name]) as writers:
        writers.all_go_on()
        shards.decommission("s1", timeout=LIMIT)
        assert in_sync(shards, "g1") & {"s3", "s4"}
        db.stop("s1")
        writers.all_go_on()
    assert db.get(name) == writers.written[name]
    assert "s1" not in {m["node"] for group in shards.groups() for m in group["replicas"]}


def test_leave_refused_names_the_groups(db):
    shards = db["s1"].shards
    with pytest.raises(tenure.errors.UnsafeError, match=r"g1.*g2|g2.*g1"):
        shards.decommission(["s1", "s2", "s3"])
    assert "g1" in " ".join(shards.plan(decommission=["s1", "s2", "s3"])["rejections"])
    assert shards.plan(decommission=["s1"])["rejections"] == []
    assert {node["state"] for node in shards.nodes()} == {"active"}


def test_orders_that_are_wrong_are_named(db):
    shards = db["s1"].shards
    with pytest.raises(tenure.InvalidArgumentError, match="moove"):
        shards.execute(moove="1", to="g1")
    with pytest.raises(tenure.InvalidArgumentError, match="group"):
        shards.execute(migrate="1", to="g9")
    with pytest.raises(tenure.MisuseError, match="16384"):
        shards.define(17)
    with pytest.raises(tenure.MisuseError, match="already has a shard host"):
        db["s1"].node.shards(db["s1"])
    with pytest.raises(tenure.InvalidArgumentError, match="colour"):
        db["s1"].node.shards(colour=1)
    with pytest.raises(TypeError, match="follow, lead"):
        db["s1"].node.shards(object())
    with pytest.raises(tenure.MisuseError, match="without a host"):
        db["s1"].node.shards().enter(0)
    with pytest.raises(tenure.OperationTimeout):
        shards.may_copy(99, 1)


class LoneServer:
    """Host of a server that is alone in its groups, and has no data."""

    def _done(self, *_):
        return 0

    follow = lead = position = acked = copy_begin = copy_poll = copy_finish = copy_cancel = _done
    unpark = drop_shards = drop_group = _done


def test_groups_are_the_targets_of_schedules_for_each_shard():
    ran = []
    with (
        tenure.Node(node_id="solo") as node,
        node.shards(LoneServer(), address="here:1", lease_ttl=scaled(10.0)) as shards,
        node.orchestrator(ramp_up=0) as orch,
    ):
        shards.define(16)
        wait_until(shards.nodes, "it is known")
        for group, slots in (("g1", "0-7"), ("g2", "8-15")):
            shards.execute(group=group, replicas=["solo"], shards=slots)
        orch.task("compact")(lambda task: ran.append(task.target))
        orch.schedule("s", "compact", scope={"each_shard": {}}, every=1)
        wait_until(lambda: set(ran) == {"g1", "g2"}, "both groups are looked after")


class Coroutines:
    """Host of a server that is alone in its group. Its methods run on the event loop."""

    def __init__(self):
        self.called = []

    async def lead(self, group, epoch, timeout):
        self.called.append("lead")
        if len(self.called) == 1:
            raise TimeoutError

    async def position(self, group):
        return len(self.called)

    async def _other(self, *arguments):
        self.called.append(arguments)

    follow = acked = copy_begin = copy_poll = copy_finish = copy_cancel = _other
    unpark = drop_shards = drop_group = _other


async def entered(shards, shard):
    """Waits until a write is let in. Returns its permit."""

    def permits():
        try:
            return [shards.enter(shard)]
        except tenure.DeniedError:
            return []

    return (await wait_until_async(permits, "a permit"))[0]


@pytest.mark.suite("unit")
async def test_a_host_of_coroutines():
    await asyncio.wait_for(_served_by_coroutines(Coroutines()), LIMIT)


async def _served_by_coroutines(host):
    async with tenure.aio.Node(node_id="solo", gate_refresh_window=10.0) as node:
        shards = await node.shards(host, address="here:1", lease_ttl=scaled(10.0))
        await shards.define(16)
        await wait_until_async(node._sync.shards().nodes, "the registration")
        await shards.execute(group="g", replicas=["solo"], size=1, min_in_sync=1, shards="0-15")
        with await entered(shards, 3) as permit:
            assert permit.epoch == (await shards.locate(3)).epoch
        assert host.called[:2] == ["lead", "lead"]
        assert shards.acks("g") == []
        await shards.close()
