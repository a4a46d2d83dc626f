"""A loss is never silent or understated, and no command discards a better copy unless forced."""

from __future__ import annotations

import contextlib
import signal

import pytest
from model_group import poll
from model_host import GROUP, Record, write_log

from cluster import paused
from tenure.errors import UnsafeError
from waiting import LIMIT

pytestmark = pytest.mark.suite("slow")


def refused_unless_forced():
    return pytest.raises(UnsafeError, match="--force")


def end_of(server):
    """Returns the position of a server's log, as a status shows it."""
    log = server.log()
    return {"epoch": log[-1].epoch, "offset": len(log)}


@pytest.mark.parametrize("obstacle", ["none", "paused_cluster", "slow_position"])
def test_close_secures_the_last_writes_or_fails(group, obstacle):
    def is_decided():
        status = group.status()
        return status["state"] == "blocked" or status["primary"] in ("b", "c")

    group.form("async")
    group.switch("bc", replication="hang")
    if obstacle == "slow_position":
        group.switch("a", position=2.0)
    group.wait_for_writes(3)

    with paused(*group.cluster) if obstacle == "paused_cluster" else contextlib.nullcontext():
        is_secured = group["a"].close()

    if is_secured:
        group.assert_blocked()
    else:
        assert obstacle != "none"
        poll(is_decided, "the election is decided without a")
    group.switch("bc", replication=None)
    group.start("a")
    group.wait_for_writes()
    if is_secured:
        assert not group.lost()


@pytest.mark.suite("variants")
def test_log_of_an_abandoned_promotion_does_not_pass_the_floor(group):
    group["c"].options["priority"] = 0  # Otherwise c could win when the promotion of b fails.
    group.form("async")
    group.switch("b", after_promote="error")
    group.switch("bc", replication="hang")
    before = group.wait_for_writes(3)

    group["a"].program.signal(signal.SIGSTOP)
    poll(lambda: end_of(group["b"])["epoch"] > before.epoch, "b has begun a new epoch")
    group["a"].program.signal(signal.SIGCONT)
    group.wait_for_writes(3, on="a")

    # The log of b ends in a later epoch than the floor, but lacks writes below the floor.
    group.switch("b", after_promote=None)
    group.kill("a")
    group.assert_blocked()

    group.switch("bc", replication=None)
    group.start("a")
    group.wait_for_writes(on="a")
    group.wait_in_sync("abc")
    assert not group.lost()


@pytest.mark.parametrize("epochs_ahead", [0, 1000], ids=["same_epoch", "unissued_epoch"])
def test_sync_primary_that_restarts_on_a_foreign_disk_is_not_elected(group, epochs_ahead):
    group.form("sync")
    group.quiesce()
    end = end_of(group["a"])
    foreign = Record(end["epoch"] + epochs_ahead, value=None, written=0.0)
    write_log(group["a"].path, [foreign] * (end["offset"] + 100))

    group.start("a")

    assert group.wait_for_writes().server != "a"
    assert not group.lost()


def test_foreign_disk_is_not_elected_although_no_server_knows_its_offset(group):
    group.form("async")
    group.quiesce()
    foreign = Record(end_of(group["a"])["epoch"] + 1000, value=None, written=0.0)
    group.kill("abc")
    write_log(group["a"].path, [foreign])

    group.start("abc", no_position="unknown offset")

    assert group.wait_for_writes().server != "a"
    assert not group.lost()


def test_new_cluster_issues_no_epoch_that_a_log_already_has(group):
    group.form("sync")
    group.quiesce()
    group.kill("bc")
    assert not group.write("a")
    poll(lambda: len(group["a"].log()) > len(group["b"].log()), "a has an unacknowledged record")
    group.kill("a")
    old_epoch = end_of(group["a"])["epoch"]

    group.replace_cluster()
    group.start("abc")
    group.wait_for_servers("abc", "position")
    group.operator.groups.create(GROUP, list("abc"), primary="b", force=True)

    assert group.wait_for_writes(3, on="b").epoch > old_epoch
    group.wait_in_sync("abc")
    assert group.operator.groups.switchover(GROUP, "a") == "a"
    group.wait_for_writes(on="a")
    assert not group.lost()


@pytest.mark.suite("integration")
def test_proven_replica_beside_an_empty_one_needs_no_operator(group):
    group.form("async")
    group.quiesce()
    group.kill("ac")
    group["c"].truncate(0)

    group.start("c")

    group.wait_for_writes(on="b")
    assert not group.lost()


def block_with_an_empty_replica(group):
    """Leaves a dead, b with all the data but unproven, and c empty."""
    group.form("async")
    group.quiesce()
    group.kill("abc")
    group["c"].truncate(0)
    group.start("bc")
    poll(lambda: not group.replica("b")["proven"], "b has registered")
    poll(lambda: group.replica("b")["position"] == end_of(group["b"]), "b has reported")
    poll(lambda: group.replica("c")["data"] == "empty", "c has reported")
    group.assert_blocked()


@pytest.mark.suite("integration")
def test_accept_loss_refuses_an_empty_replica_and_defaults_to_the_furthest(group):
    block_with_an_empty_replica(group)

    with refused_unless_forced():
        group.operator.groups.accept_loss(GROUP, "c")
    assert group.operator.groups.accept_loss(GROUP) == "b"

    group.wait_for_writes(on="b")
    assert not group.lost()


def test_forced_accept_loss_elects_an_empty_replica_and_claims_no_bound(group):
    block_with_an_empty_replica(group)
    before = group.acknowledged()

    assert group.operator.groups.accept_loss(GROUP, "c", force=True) == "c"

    group.wait_for_writes(on="c")
    assert group.lost() == before
    assert group.promotion_after(before[-1].epoch)["max_loss_ms"] is None


def test_group_is_not_recreated_with_a_stale_first_primary(group):
    groups = group.operator.groups
    group.form("sync")
    group.kill("a")
    group.wait_for_writes(5, on="bc")
    group.quiesce("bc")
    with refused_unless_forced():
        groups.drop(GROUP)
    groups.drop(GROUP, force=True)
    group.start("a")
    group.wait_for_servers("abc", "position")

    with refused_unless_forced():
        groups.create(GROUP, list("abc"), mode="async", primary="a")
    groups.create(GROUP, list("abc"), mode="async", primary="b")

    group.wait_for_writes(on="b")
    group.wait_in_sync("abc")
    assert not group.lost()


def test_resyncing_server_is_refused_as_the_first_primary(group):
    groups = group.operator.groups
    group.form("sync")
    group.quiesce()
    groups.drop(GROUP, force=True)
    group.kill("a")
    group["a"].truncate(0)
    group.start("a", no_position="resyncing")
    group.wait_for_servers("bc", "position")
    # The status does not tell a resyncing server from one that has not reported.
    poll(lambda: group["a"].call("get", "position_calls") > 2, "a has been probed")
    poll(lambda: group.operator.servers.list()[0]["position"] is None, "a has no position")

    with refused_unless_forced():
        groups.create(GROUP, list("abc"), primary="a")

    groups.create(GROUP, list("abc"))
    poll(
        lambda: [group.replica(name)["data"] for name in "abc"] == ["resyncing", "known", "known"],
        "all replicas have reported",
    )
    with refused_unless_forced():
        groups.switchover(GROUP, "a")
    assert groups.switchover(GROUP, "b") == "b"

    group.wait_for_writes(on="b")
    group.wait_in_sync("abc")
    assert not group.lost()


def test_restore_of_old_members_shows_the_positions_and_claims_no_bound(group, tmp_path):
    def shows_positions():
        shown = {server["name"]: server["position"] for server in group.operator.servers.list()}
        shown.update({row["node"]: row["position"] for row in group.status()["replicas"]})
        return shown == {name: end_of(group[name]) for name in "abc"}

    snapshot = tmp_path / "snapshot"
    group.form("sync", "ab")
    group.command("snapshot", "save", snapshot)
    group.start("c")
    group.wait_for_servers("c", "alive")
    group.operator.groups.wait(group.operator.groups.add(GROUP, "c", replaces="b"), timeout=LIMIT)
    group.wait_in_sync("ac")
    group.kill("a")
    group.wait_for_writes(5, on="c")

    group.replace_cluster(snapshot)
    group.start("a")

    poll(shows_positions, "the status shows the position of every running server")
    assert group.status()["state"] == "frozen"
    last_epoch = end_of(group["c"])["epoch"]
    group.command("group", "confirm")
    group.wait_for_writes(on="ab")
    assert group.lost()
    assert group.promotion_after(last_epoch)["max_loss_ms"] is None
