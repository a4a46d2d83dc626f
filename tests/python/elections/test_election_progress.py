"""Writes resume without an operator if a running server has the data that the mode promises."""

from __future__ import annotations

import pytest
from history import MAJORITY_WARNING
from model_group import poll

from cluster import paused
from waiting import LIMIT

pytestmark = pytest.mark.suite("slow")


def test_lone_primary_resumes_after_an_outage_of_the_cluster(group):
    group.form("async")
    group.kill("bc")
    group.wait_in_sync("a")
    before = group.wait_for_writes()

    with paused(*group.cluster):
        poll(lambda: not group.write("a"), "a has lost its lease")

    assert group.wait_for_writes(on="a").epoch == before.epoch
    assert group.lost() == []


def test_primary_restart_while_one_replica_is_down_ends_in_an_election(group):
    group.form("async")
    assert group["c"].close()
    before = group.wait_for_writes(3)
    group.quiesce("ab")

    group.start("a")

    group.wait_for_writes(on="ab")
    assert not group.lost()
    # Only b is proven, but it has reached the final position of c, and the two are a majority.
    assert MAJORITY_WARNING not in group.promotion_after(before.epoch)["reason"]


@pytest.mark.suite("integration")
def test_equal_peer_is_elected_if_promote_fails(group):
    group["b"].options["priority"] = 200  # Otherwise c could win the first election.
    group.form("async")
    group.quiesce()
    group.switch("b", disk="error")

    group.kill("a")

    group.wait_for_writes(on="c")
    assert group["b"].call("get", "promote_calls") > 0
    assert not group.lost()


def test_group_resumes_after_a_clean_stop_although_a_replica_never_returns(group, mode):
    group.form(mode)
    assert group["c"].close()
    before = group.wait_for_writes(3)
    assert group["b"].close()
    assert group["a"].close()

    group.start("ac")

    group.wait_for_writes(on="a")
    assert group.promotion_after(before.epoch)["max_loss_ms"] == 0


@pytest.mark.suite("integration")
def test_power_failure_elects_the_furthest_replica_and_raises_an_alert(group):
    def risen_floor():
        floor = group.status()["floor"]
        return floor if floor and floor["offset"] > 5 else None

    group.form("async")
    floor = poll(risen_floor, "the floor has risen")
    epoch = group.status()["epoch"]
    group.kill("abc")
    for name, shortfall in {"a": 3, "b": 1, "c": 2}.items():
        group[name].truncate(floor["offset"] - shortfall)

    group.start("abc")

    group.wait_for_writes(on="b")
    assert group.lost()
    assert group.promotion_after(epoch)["max_loss_ms"] is None
    assert group.status()["last_loss"] is not None
    poll(lambda: "group_unbounded_loss" in group.alerts(), "the loss raises an alert")


@pytest.mark.parametrize("unclean_election", [False, True], ids=["default", "unclean"])
def test_unknown_in_sync_position_outranks_a_stale_one(group, unclean_election):
    group.form("async", unclean_election=unclean_election)
    group.switch("abc", keep_alive=True)
    assert group["c"].close()
    group.wait_in_sync("ab")
    before = group.wait_for_writes(5)
    group.quiesce("ab")
    group.kill("ab")

    group.start("ab", keep_alive=True, no_position="unknown")
    group.start("c", keep_alive=True)

    # An unclean election need not wait for the last primary.
    group.wait_for_writes(on="ab" if unclean_election else "a")
    group.wait_in_sync("abc")
    assert not group.lost()
    assert group.promotion_after(before.epoch)["max_loss_ms"] is None


@pytest.mark.suite("integration")
@pytest.mark.parametrize("handle", ["replica", "node"])
def test_close_with_lagging_replicas_hands_over_every_write(group, handle):
    group["a"].close_timeout = LIMIT  # If it gave up, no replica would have the last writes.
    group.form("async")
    group.switch("bc", lag=2.0)
    group.wait_for_writes(10)

    assert group["a"].close(handle)

    group.wait_for_writes(on="bc")
    assert not group.lost()
