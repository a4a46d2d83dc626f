"""A primary that renews its lease but cannot serve is replaced, if another server can take over."""

from __future__ import annotations

import pytest
from model_group import poll
from model_host import GROUP

from tenure.errors import UnsafeError

pytestmark = pytest.mark.suite("slow")


@pytest.mark.suite("variants")
def test_sync_primary_that_is_cut_from_its_replicas_is_replaced(group):
    group.form("sync")

    group.switch("a", cut_from=["b", "c"])

    group.wait_for_writes(on="bc")
    assert not group.lost()


@pytest.mark.parametrize("reports_link", [True, False], ids=["link_reports", "positions_only"])
@pytest.mark.parametrize("is_idle", [True, False], ids=["idle", "under_load"])
def test_async_primary_with_an_unreachable_port_is_replaced(group, is_idle, reports_link):
    group.form("async")
    group.switch("abc", keep_alive=True, reports_link=reports_link)
    epoch = group.status()["epoch"]
    if is_idle:
        group.quiesce()
    else:
        # The replicas lack the last writes, as they would under a heavy load.
        group.switch("a", cut_from=["b", "c"])
        group.wait_for_writes(on="a")

    group.switch("a", cut_from=["b", "c"], cut_from_clients=True)

    group.wait_for_writes(on="bc")
    assert group.promotion_after(epoch)["max_loss_ms"] is not None
    if is_idle:
        assert not group.lost()
    else:
        assert group.lost()


@pytest.mark.suite("integration")
def test_primary_with_a_hung_disk_is_replaced_and_rejoins(group, mode):
    group.form(mode)
    group.quiesce()

    group.switch("a", disk="hang")

    group.wait_for_writes(on="bc")
    group.switch("a", disk=None)
    group.wait_in_sync("abc")
    group.quiesce()
    assert not group.lost()


def test_primary_is_replaced_only_for_a_second_stuck_write(group):
    group.form("sync")
    group.quiesce()
    group.switch("a", write="hang")

    assert not group.write("a")

    poll(lambda: "primary_slow" in group.problems(), "the warning")
    assert group["a"].call("is_open")

    assert not group.write("a")

    group.wait_for_writes(on="bc")
    assert not group.lost()


def test_primary_whose_writes_report_failed_storage_is_replaced(group, mode):
    group.form(mode)

    group.switch("a", write="error")

    group.wait_for_writes(on="bc")
    assert not group.lost()


def test_unhealthy_primary_is_replaced_and_is_eligible_once_it_has_recovered(group, mode):
    group.form(mode)

    group["a"].call("report_unhealthy", "the volume is degraded")

    group.wait_for_writes(on="bc")
    assert group.replica("a")["unhealthy"] == "the volume is degraded"

    group["a"].call("report_healthy")
    poll(lambda: not group.problems(), "the group is healthy")
    assert group.operator.groups.switchover(GROUP, "a") == "a"
    group.wait_for_writes(on="a")
    assert not group.lost()


def test_failing_primary_is_kept_under_a_critical_alert_if_nobody_can_take_over(group):
    group.form("async")
    group.switch("b", replication="hang")
    group.kill("c")
    group.wait_in_sync("a")
    group.wait_for_writes(3)

    group.switch("a", write="error")

    poll(lambda: group.alerts().get("group_primary_failing") == "critical", "a critical alert")
    poll(lambda: group.status()["primary_fault"], "the status shows the fault")
    with pytest.raises(UnsafeError):
        group.operator.groups.failover(GROUP)
    failure_timeout = group.status()["failure_timeout_ms"] / 1000
    group.assert_stays(lambda status: status["primary"] == "a", failure_timeout)

    group.switch("a", write=None)
    group.switch("b", replication=None)
    group.wait_for_writes()
    poll(lambda: "group_primary_failing" not in group.alerts(), "the alert has ended")
    assert not group.lost()


def test_primary_in_a_crash_loop_loses_its_role(group, mode):
    group.form(mode)

    for _ in range(3):
        # With a write that only it has, the crashed primary would be the right choice.
        group.quiesce()
        group.start("a")
        if group.wait_for_writes().server != "a":
            break
    else:
        pytest.fail("a was elected again after every crash")

    assert not group.lost()
