"""Every operation on groups and servers, in the blocking and the asyncio API, and on shards."""

from __future__ import annotations

import contextlib

import pytest

import tenure
import tenure.aio
from dictdb import (
    PATIENT,
    Log,
    Record,
    ReplicaDatabase,
    replica_status,
    wait_healthy,
    wait_registered,
)
from idlehost import IdleHost
from schemas import assert_matches
from shell import LONG_TIMEOUTS, tenure_command
from tenure.errors import AgainError, UnsafeError
from tenure.groups import LedgerEvent, ServerStatus
from tenure.replica import GroupStatus, ReplicaRole
from tenure.shards import CopyProgress, Explanation, Migrations, RangeStatus, ShardPlan
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")


def members(admin):
    return {replica["node"] for replica in admin.groups.status("g1")["replicas"]}


async def test_group_operations(api, client, admin, db):
    groups = client.groups
    assert await api(groups.list()) == []
    await api(groups.create("g1", ["a", "b"], primary="b", **PATIENT))
    wait_healthy(admin)
    assert db["b"].roles[0] == "b"
    assert_matches(await api(groups.list()), list[GroupStatus])
    assert await api(groups.switchover("g1", "a", timeout=LIMIT)) == "a"
    wait_healthy(admin)

    await api(groups.wait(await api(groups.add("g1", "c", replaces="b")), timeout=LIMIT))
    assert members(admin) == {"a", "c"}
    assert await api(groups.add("g1", "c", replaces="b")) is None
    await api(groups.wait(None))
    await api(groups.alter("g1", size=1))
    await api(groups.wait(await api(groups.remove("g1", "c")), timeout=LIMIT))
    assert members(admin) == {"a"}
    assert_matches(db["a"].shards.migrations(), Migrations)

    with pytest.raises(UnsafeError, match="still has shards"):
        await api(groups.drop("g1", force=True))
    await api(groups.create("g2", ["a"]))
    wait_healthy(admin, "g2")
    with pytest.raises(UnsafeError, match="force"):
        await api(groups.drop("g2"))
    await api(groups.drop("g2", force=True))
    with pytest.raises(tenure.NotFoundError, match="does not exist"):
        await api(groups.status("g2"))


async def test_loss_is_accepted_only_in_a_blocked_group(api, client, admin, db):
    admin.groups.create("g1", ["a", "b"], **PATIENT)
    db.put("key", 1)
    with pytest.raises(UnsafeError):
        await api(client.groups.accept_loss("g1", "b"))
    db.crash("a", "b")
    db.start("b")

    def is_back_and_empty():
        # Until b registers again, the status has the report of its previous process.
        replica = replica_status(admin, "b")
        return replica["alive"] and replica["data"] == "empty"

    wait_until(is_back_and_empty)
    wait_until(lambda: admin.groups.status("g1")["state"] == "blocked")
    status = await api(client.groups.status("g1"))
    assert_matches(status, GroupStatus)
    assert (status["state"], status["primary"]) == ("blocked", None)
    assert await api(client.groups.accept_loss("g1", timeout=LIMIT)) == "b"
    events = await api(client.groups.history("g1"))
    assert_matches(events, list[LedgerEvent])
    assert "group accept-loss g1" in {event["reason"] for event in events if event["caller"]}
    status = await api(client.groups.status("g1"))
    assert_matches(status, GroupStatus)
    assert status["last_loss"]["reason"]


async def test_paused_group_is_failed_over_on_request(api, client, admin, db):
    groups = client.groups
    admin.groups.create("g1", ["a", "b", "c"], **PATIENT)
    db.put("key", 1)
    successor = max(members(admin) - {wait_healthy(admin)})
    for _ in range(2):
        await api(groups.pause("g1"))
    assert await api(groups.failover("g1", successor, timeout=LIMIT)) == successor
    status = admin.groups.status("g1")
    assert (status["paused"], status["last_loss"], db.get("key")) == (True, None, 1)
    for _ in range(2):
        await api(groups.resume("g1"))
    assert not admin.groups.status("g1")["paused"]


async def test_stale_first_primary_needs_force(api, client, member, admin):
    with ReplicaDatabase([member[1]], []) as db:
        db.start("a", {"g1": Log(Record(0, {"x": 1}))})
        db.start("b", {"g1": Log(Record(0, {"x": 1}), Record(0, {"y": 2}))})
        positions = [{"epoch": 0, "offset": 0}, {"epoch": 0, "offset": 1}]
        wait_until(lambda: [server["position"] for server in admin.servers.list()] == positions)
        with pytest.raises(UnsafeError, match="force"):
            await api(client.groups.create("g1", ["a", "b"], primary="a"))
        await api(client.groups.create("g1", ["a", "b"], primary="a", force=True))
        wait_until(lambda: db["b"].values() == {"x": 1})


class IdleShardHost(IdleHost):
    def _no_op(self, *_):
        pass

    copy_begin = copy_poll = copy_finish = copy_end = drop_shards = drop_group = _no_op


@pytest.mark.parametrize(
    ("api", "kind"),
    [("blocking", "replica"), ("asyncio", "replica"), ("blocking", "shards")],
    indirect=["api"],
)
async def test_host_reports_its_health_and_its_link(api, client, admin, db, kind):
    def reported():
        status = replica_status(admin, client.node_id)
        return status["priority"], status["unhealthy"], status["link_down"]

    if kind == "replica":
        service, group = await api(client.replica("g1", IdleHost(), priority=0)), []
    else:
        service, group = client.shards(IdleShardHost(), priority=0), ["g1"]
    with pytest.raises(tenure.InvalidArgumentError):
        service.report_unhealthy("")
    service.start()
    wait_registered(admin, client.node_id)
    admin.groups.create("g1", [client.node_id, "a"], mode="async", **PATIENT)
    wait_until(lambda: service.role(*group) is ReplicaRole.REPLICA)
    service.report_unhealthy("the disk is full")
    service.report_link(*group, False)
    wait_until(lambda: reported() == (0, "the disk is full", True))
    service.report_healthy()
    service.report_link(*group, True)
    wait_until(lambda: reported() == (0, None, False))


async def test_group_follows_the_settings_of_a_running_host(api, client, admin, db):
    def group_persistence_after(priority, persistence):
        replica.set_persistence(persistence)
        replica.set_priority(priority)
        wait_until(lambda: replica_status(admin, client.node_id)["priority"] == priority)
        return admin.groups.status("g1")["persistence"]

    replica = await api(client.replica("g1", IdleHost()))
    with pytest.raises(tenure.InvalidArgumentError, match="fsync, buffered, none"):
        replica.set_persistence("tape")
    with pytest.raises(tenure.InvalidArgumentError, match="priority"):
        replica.set_priority(-1)
    replica.set_persistence("none")
    replica.start()
    wait_registered(admin, client.node_id)
    admin.groups.create("g1", ["a", client.node_id], mode="async", **PATIENT)
    assert admin.groups.status("g1")["persistence"] == "none"
    assert group_persistence_after(0, "buffered") == "buffered"
    admin.groups.alter("g1", persistence="buffered")
    assert group_persistence_after(1, "none") == "buffered"


async def test_server_operations(api, client, admin, db):
    servers = client.servers
    admin.groups.create("g1", ["a", "b"], primary="a")
    wait_healthy(admin)
    await api(servers.evacuate("a"))
    await api(servers.wait("a", timeout=LIMIT))
    listed = await api(servers.list())
    assert_matches(listed, list[ServerStatus])
    assert (listed[0]["state"], listed[0]["primary_of"]) == ("evacuating", [])
    await api(servers.restore("a"))
    assert {server["state"] for server in admin.servers.list()} == {"active"}
    await api(servers.decommission(["a"]))
    await api(servers.wait("a", timeout=LIMIT))
    assert members(admin) == {"b", "c"}


def test_shard_operations(admin, db):
    shards = admin.shards()
    shards.define(16384)
    admin.groups.create("g1", ["a"])
    admin.groups.create("g2", ["b"])
    wait_healthy(admin, "g1")
    wait_healthy(admin, "g2")

    db["a"].copy_poll = lambda _: CopyProgress(copied=0, total=1)
    stuck = shards.migrate("0-9", "g2")
    explanations = shards.explain(stuck)
    assert_matches(explanations, list[Explanation])
    assert [explanation["code"] for explanation in explanations] == ["migrating"]
    assert_matches(shards.ranges(), list[RangeStatus])
    shards.abort(stuck)
    with pytest.raises(tenure.CancelledError, match="requested"):
        shards.wait(stuck, timeout=LIMIT)

    del db["a"].copy_poll
    shards.wait(shards.migrate("0-9", "g2", max_pause=5), timeout=LIMIT)
    assert [row["group"] for row in shards.ranges()] == ["g2", "g1"]
    assert shards.migrate("0-9", "g2") is None
    shards.wait(None)
    migrations = shards.migrations()
    assert_matches(migrations, Migrations)
    assert [row["end"] for row in migrations["ended"]] == [{"aborted": "requested"}, "done"]

    plan = shards.plan(decommission=["a"])
    assert_matches(plan, ShardPlan)
    assert {"action": "add", "group": "g1", "node": "c", "replaces": "a"} in plan["changes"]
    with pytest.raises(tenure.MisuseError, match="not frozen"):
        shards.assign("0-9", "g1")
    with pytest.raises(tenure.MisuseError, match="not frozen"):
        admin.groups.confirm()
    for mode in ("on", "off", "now"):
        shards.balance(mode)


async def test_host_reads_its_role_and_its_peers(api, client, admin, db):
    replica = await api(client.replica("g1", IdleHost(), address=f"{client.node_id}:1"))
    replica.start()
    wait_registered(admin, client.node_id)
    assert (replica.role(), replica.peers()) == (ReplicaRole.UNASSIGNED, [])
    admin.groups.create("g1", [client.node_id, "a"], mode="async", primary="a", **PATIENT)
    wait_until(lambda: replica.role() is ReplicaRole.REPLICA)
    wait_until(lambda: replica.peers() == [("a", "a:1", True, True)])
    wait_until(lambda: db["a"].shards.role("g1") is ReplicaRole.PRIMARY)
    assert [peer.node for peer in db["a"].shards.peers("g1")] == [client.node_id]
    assert db["b"].shards.role("g1") is ReplicaRole.UNASSIGNED
    wait_healthy(admin)
    db.stop("a")
    wait_until(lambda: replica.role() is ReplicaRole.PRIMARY)


def test_invalid_argument_never_selects_another_operation(admin, db):
    """For example, a replacement by a server with an empty name must not become a removal."""
    groups, shards = admin.groups, db["a"].shards
    groups.create("g1", ["a", "b"])
    wait_healthy(admin)
    for call in (
        lambda: groups.add("g1", "", replaces="b"),
        lambda: groups.add("g1", "c", replaces=""),
        lambda: groups.remove("g1", ""),
        lambda: groups.switchover("g1", ""),
        lambda: groups.failover("g1", ""),
        lambda: groups.pause(""),
        lambda: groups.resume(""),
        lambda: groups.accept_loss("g1", ""),
        lambda: groups.create("", ["c"]),
        lambda: groups.create("g2", []),
        lambda: groups.create("g2", ["c"], primary=""),
        lambda: shards.define(16384, {"g1": "0-9"}),
        lambda: groups.create("g2", ["c"], mode=""),
        lambda: groups.create("g2", ["c"], size=0),
        lambda: groups.alter("g1"),
        lambda: groups.drop(""),
        lambda: groups.wait(0, timeout=LIMIT),
        lambda: groups.wait(-1),
        lambda: admin.servers.evacuate(""),
        lambda: admin.servers.decommission([]),
        lambda: admin.servers.wait("", timeout=LIMIT),
        lambda: shards.define(-1),
        lambda: shards.migrate("", "g1"),
        lambda: shards.migrate("0", ""),
        lambda: shards.migrate("0", "g1", max_pause=0),
        lambda: shards.balance(""),
        lambda: shards.explain(""),
        lambda: shards.plan(decommission=""),
    ):
        with pytest.raises((tenure.InvalidArgumentError, tenure.NotFoundError)):
            call()
    assert (len(groups.list()), members(admin)) == (1, {"a", "b"})
    assert shards.migrations() == {"open": [], "ended": []}


def test_creation_with_a_corrected_primary_is_not_a_retry(member, admin):
    with ReplicaDatabase([member[1]], []) as db:
        db.start("a", {"g1": Log(Record(0, {"x": 1}))})
        db.start("b", {"g1": Log(Record(0, {"x": 1}), Record(0, {"y": 2}))})
        wait_registered(admin, "a", "b")
        # A slow start-up keeps the group in its first election.
        db["a"].faults["position"] = AgainError()
        for _ in range(2):
            admin.groups.create("g1", ["a", "b"], primary="a", force=True)
        with pytest.raises(tenure.errors.ExistsError, match="primary"):
            admin.groups.create("g1", ["a", "b"], primary="b")
        create = ["group", "create", "g1", "--replicas", "a,b", "--primary", "b"]
        corrected = tenure_command(*create, "--connect", member[1], *LONG_TIMEOUTS)
        assert (corrected.returncode != 0, corrected.stdout) == (True, "")
        assert "switchover" in corrected.stderr

        with contextlib.suppress(tenure.OperationTimeout):
            admin.groups.switchover("g1", "b", timeout=0)
        db["a"].faults.clear()
        wait_healthy(admin)
        assert db["a"].values() == db["b"].values() == {"x": 1, "y": 2}
