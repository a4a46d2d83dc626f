"""Failovers in which a careless election would lose data, on a Python database with real logs."""

from __future__ import annotations

import contextlib
import errno
import json

import pytest

import tenure
from dictdb import (
    PATIENT,
    Database,
    Log,
    Record,
    ReplicaDatabase,
    in_sync,
    replica_status,
    wait_registered,
)
from tenure.replica import Position
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")

NAMES = ["a", "b", "c"]
MODES = ["sync", "async"]
SLOW = pytest.mark.suite("slow")


@pytest.fixture
def admin(member):
    """The operator's node."""
    return member[0]


@pytest.fixture
def servers(member, admin):
    """``servers({name: disk})`` starts and registers servers that form no group."""
    with contextlib.ExitStack() as stack:

        def start(disks, kind=ReplicaDatabase):
            db = stack.enter_context(kind([member[1]], []))
            for name, disk in disks.items():
                db.start(name, disk)
            wait_registered(admin, *disks)
            return db

        yield start


@pytest.fixture
def group(servers, admin):
    """``group(mode)`` starts an empty group, whose primary is ``a``."""

    def start(mode, names=NAMES, **settings):
        db = servers(dict.fromkeys(names))
        admin.groups.create("g1", names, mode=mode, **{**PATIENT, **settings})
        if wait_for_primary(admin) != "a":
            # On a slow machine, the first election can time out.
            admin.groups.switchover("g1", "a", timeout=LIMIT)
        wait_until(lambda: all(db[name].roles[-1:] == ["a"] for name in names), "all follow a")
        for name in names:
            db[name].roles.clear()
        return db

    return start


def fill(db, prefix, count=10):
    """Writes keys, and returns the acknowledged values."""
    values = {f"{prefix}{number}": number for number in range(count)}
    for key, value in values.items():
        db.put(key, value)
    return values


def disk_with(values):
    """Returns the disk of a server that ran without Tenure."""
    return {"g1": Log(*(Record(0, {key: value}) for key, value in values.items()))}


def wait_for_primary(admin, other_than=None):
    return wait_until(lambda: (p := admin.groups.status("g1")["primary"]) != other_than and p)


def wait_for_problem(admin, *texts):
    """Waits until the group has no primary, for a reason that contains all of ``texts``."""

    def problem():
        problems = " ".join(p["message"] for p in admin.groups.status("g1")["problems"])
        return all(text in problems for text in ("no primary", *texts))

    wait_until(problem, f"a problem with {texts}")


def wait_for_floor(admin, db):
    end = db["a"].position("g1")._asdict()
    wait_until(lambda: admin.groups.status("g1")["floor"] == end, "the floor covers all writes")


def assert_converges(admin, db, values):
    """Checks that every running server ends up in sync, with exactly these values."""
    wait_until(lambda: in_sync(admin, "g1") >= set(db.servers), "all servers are in sync")
    wait_until(lambda: all(s.values() == values for s in db.servers.values()), "equal data")
    assert {key: db.get(key) for key in values} == values


def failover_event(member):
    def find():
        events = json.loads(member[0]._open.events(0, LIMIT))["events"]
        return next((event for event in events if event.get("kind") == "failover"), None)

    return wait_until(find)


@pytest.mark.parametrize(("behind", "ahead"), [("b", "c"), pytest.param("c", "b", marks=SLOW)])
def test_writes_confirmed_by_a_majority_survive_an_async_failover(
    member, admin, group, behind, ahead
):
    db = group("async")
    values = fill(db, "old")
    db.lagging.add(behind)
    values |= fill(db, "new")
    assert db[ahead].values() == values != db[behind].values()
    bound = admin.groups.status("g1")["max_loss_ms"]
    db.crash("a")
    assert wait_for_primary(admin, other_than="a") == ahead
    db.catch_up(behind)
    assert_converges(admin, db, values)
    assert failover_event(member)["max_loss_ms"] == bound > 0


def test_switchover_waits_for_a_lagging_replica(admin, group):
    db = group("async", switchover_timeout=scaled(1.0), lag_limit=10 * scaled(5.0))
    db.lagging.add("b")
    values = fill(db, "key")
    with pytest.raises(tenure.CancelledError):
        db["a"].replica.resign("b", timeout=LIMIT)
    assert not db["b"].was_promoted()
    values |= fill(db, "later")
    db.catch_up("b")
    db.stop("a")
    assert_converges(admin, db, values)


def test_deposed_primary_does_not_win_with_its_longer_stale_log(admin, group):
    db = group("async")
    values = fill(db, "shared")
    wait_for_floor(admin, db)
    db.lagging |= {"b", "c"}
    fill(db, "unreplicated", 50)
    (stale,) = db.crash("a")
    db.lagging.clear()
    values |= fill(db, "successor")
    wait_until(lambda: db["b"].values() == db["c"].values() == values)
    disks = db.crash("b", "c")
    assert stale["g1"].end().offset > disks[0]["g1"].end().offset

    db.start("a", stale)
    wait_for_problem(admin, f"a {stale['g1'].end().epoch}:{stale['g1'].end().offset}")
    db.start("b", disks[0])
    db.start("c", disks[1])
    assert_converges(admin, db, values)
    assert not db["a"].was_promoted()


@pytest.mark.parametrize(
    ("mode", "disk"),
    [
        ("sync", "old"),
        ("async", "empty"),
        pytest.param("sync", "empty", marks=SLOW),
        pytest.param("async", "old", marks=SLOW),
    ],
)
def test_replica_that_returns_first_with_a_bad_disk_is_not_elected(admin, group, mode, disk):
    db = group(mode, ["a", "b"])
    values = fill(db, "old")
    backup = db["b"].snapshot() if disk == "old" else {}
    values |= fill(db, "new")
    good, _ = db.crash("a", "b")
    db.start("b", backup)
    wait_for_problem(admin, "waiting for the log position of a;", "(unproven)")
    db.start("a", good)
    assert_converges(admin, db, values)
    assert not db["b"].was_promoted()


@pytest.mark.parametrize("mode", MODES)
def test_replica_that_never_connected_is_not_in_sync_at_offset_zero(admin, servers, mode):
    db = servers({"a": None, "b": None})
    db.lagging.add("b")
    admin.groups.create("g1", ["a", "b"], mode=mode, primary="a", **PATIENT)
    wait_until(lambda: db["a"].replica.check() and db["b"].roles)
    wait_until(lambda: replica_status(admin, "a")["data"] == "known")
    assert Position(**replica_status(admin, "a")["position"]).offset == 0
    assert in_sync(admin, "g1") == {"a"}
    values = fill(db, "key")
    (disk,) = db.crash("a")
    wait_for_problem(admin, "waiting for the log position of a;", "b no data")
    assert not db["b"].was_promoted()
    db.start("a", disk)
    db.catch_up("b")
    assert_converges(admin, db, values)


def test_clone_under_a_running_name_is_rejected(admin, group, caplog):
    db = group("sync", ["a", "b"])
    values = fill(db, "old")
    db.start("b", db["b"].snapshot(), alias="clone")
    clone = db["clone"]
    wait_until(lambda: "another process is registered under this node ID" in caplog.text)
    values |= fill(db, "new")
    db.crash("a")
    assert {key: db.get(key) for key in values} == values
    assert db["b"].was_promoted()
    assert clone.roles == []
    assert not clone.replica.check()


def test_server_with_its_own_data_is_not_taken_as_a_spare(admin, servers):
    own = {"theirs": 1}
    db = servers({"a": None, "b": None, "c": {"other": disk_with(own)["g1"]}}, Database)
    shards = db["a"].shards
    shards.define()
    admin.groups.create("g1", ["a", "b"], **PATIENT)
    values = fill(db, "key")
    assert "has data but no group" in shards.explain("c")[0]["message"]
    with pytest.raises(tenure.errors.UnsafeError, match="g1"):
        admin.servers.decommission("b")
    db.start("d")
    wait_registered(admin, "d")
    admin.servers.decommission("b")
    admin.servers.wait("b", timeout=LIMIT)
    assert in_sync(admin, "g1") == {"a", "d"}
    assert db["d"].values() == values
    assert (db["c"].roles, db["c"].values("other")) == ([], own)


def test_primary_whose_storage_fails_steps_down(member, admin, group):
    db = group("sync", lease_ttl=scaled(2.0), failure_timeout=scaled(2.0))
    values = fill(db, "key")
    first = wait_for_primary(admin)
    db[first].faults["position"] = OSError(errno.EIO, "Input/output error")
    wait_for_primary(admin, other_than=first)
    assert not db[first].replica.check()
    (error,) = wait_until(lambda: replica_status(admin, first)["errors"])
    assert error == {
        "callback": "position",
        "group": "g1",
        "message": "OSError: [Errno 5] Input/output error",
        "is_failing": True,
    }
    assert failover_event(member)["max_loss_ms"] == 0
    db[first].faults.clear()
    assert_converges(admin, db, values)
    wait_until(lambda: not replica_status(admin, first)["errors"][0]["is_failing"])


def test_another_replica_is_elected_if_promote_fails(admin, servers, caplog):
    db = servers(dict.fromkeys(NAMES))
    db["a"].faults["promote"] = ValueError("a bug in the host")
    admin.groups.create("g1", NAMES, **PATIENT)
    assert_converges(admin, db, fill(db, "key"))
    assert admin.groups.status("g1")["primary"] != "a"
    (error,) = wait_until(lambda: replica_status(admin, "a")["errors"])
    assert (error["callback"], error["message"]) == ("promote", "ValueError('a bug in the host')")
    wait_until(lambda: "the host failed in promote\nTraceback" in caplog.text)


def test_group_behind_its_floor_waits_until_the_loss_is_accepted(member, admin, group):
    db = group("async", ["a", "b"], persistence="fsync")
    kept = fill(db, "old")
    backup = db["b"].snapshot()
    fill(db, "lost")
    with pytest.raises(tenure.errors.UnsafeError, match="has a primary"):
        admin.groups.accept_loss("g1", "b", timeout=LIMIT)
    wait_for_floor(admin, db)
    db.crash("a", "b")
    db.start("a")
    db.start("b", backup)
    wait_for_problem(admin, "which the group once held", "tenure group accept-loss g1")
    assert not any(server.was_promoted() for server in db.servers.values())
    wait_until(lambda: replica_status(admin, "b")["data"] == "known")
    with pytest.raises(tenure.errors.UnsafeError, match="force"):
        admin.groups.accept_loss("g1", "a", timeout=LIMIT)
    admin.groups.accept_loss("g1", "b", timeout=LIMIT)
    assert_converges(admin, db, kept)
    event = failover_event(member)
    assert (event["max_loss_ms"], event["level"]) == (None, "critical")


@pytest.mark.parametrize("mode", MODES)
def test_one_command_adopts_a_primary_with_two_replicas(admin, servers, mode):
    values = {"x": 1, "y": 2}
    db = servers({"a": disk_with({"x": 1}), "b": disk_with(values), "c": disk_with({"x": 1})})
    admin.groups.create("g1", NAMES, mode=mode, primary="b", **PATIENT)
    values |= fill(db, "key")
    assert_converges(admin, db, values)
    assert [set(db[name].roles) for name in NAMES] == [{"b"}] * 3


def test_new_group_with_data_needs_a_first_primary(admin, servers):
    db = servers({"a": None, "b": disk_with({"x": 1})})
    admin.groups.create("g1", ["a", "b"], **PATIENT)
    wait_for_problem(admin, "there is data on b", "a no data")
    assert db["a"].roles == db["b"].roles == []
