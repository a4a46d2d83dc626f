"""The status of a group that serves no writes gives a command that works, and states its loss."""

from __future__ import annotations

import json
import shlex

import pytest
from model_group import ModelGroup, poll
from model_host import Record, write_log

from shell import LONG_TIMEOUTS, tenure_command
from waiting import scaled

pytestmark = pytest.mark.suite("slow")

LEASE_TTL = scaled(4.0)


@pytest.fixture
def group(tmp_path):
    with ModelGroup(tmp_path, "ab") as group:
        yield group


def follow_advice(group, code, arguments, *texts):
    """Waits for a problem, and runs the command of its alert, after which ``b`` must serve."""

    def advice():
        status = json.loads(group.operator.ops("/status?cluster").body)
        for problem in (p for listed in status["groups"] or [] for p in listed["problems"]):
            is_expected = (problem["code"], problem["command"]) == (code, f"tenure {arguments}")
            if is_expected and all(text in problem["message"] for text in texts):
                return next(a for a in status["alerts"] if problem["message"] in a["text"])
        return None

    try:
        alert = poll(advice, f"{code} suggests {arguments}")
    finally:
        print(group.status()["problems"])
    assert alert["fix"].endswith(arguments)
    result = tenure_command(*LONG_TIMEOUTS, *shlex.split(alert["fix"])[1:])
    assert result.returncode == 0, result
    group.wait_for_writes(on="b")


def leave_b_behind(group, **settings):
    """Returns the position at which ``b`` has stopped replicating."""
    group.form("async", lease_ttl=LEASE_TTL, **settings)
    group.switch("b", cut_from=["a"])
    group.wait_in_sync("a")
    log = group["b"].log()
    return f"{log[-1].epoch}:{len(log)}"


def test_missing_report(group):
    end = leave_b_behind(group)
    group.kill("a")
    loss = f"loses any write after {end} (the log had reached at least"
    follow_advice(group, "missing_reports", "group accept-loss orders b", "start or repair a", loss)


def test_replicas_behind_the_floor(group):
    group.form("async", lease_ttl=LEASE_TTL, persistence="fsync")
    poll(lambda: (group.status()["floor"] or {}).get("offset", 0) > 3, "the floor has risen")
    group.kill("ab")
    group["a"].truncate(0)
    group["b"].truncate(2)
    group.start("ab")
    loss = f"loses any write after {group['b'].log()[-1].epoch}:2 "
    follow_advice(group, "behind_floor", "group accept-loss orders b", loss)


def test_ineligible_replica(group):
    group["b"].options["priority"] = 0
    group.form("async", lease_ttl=LEASE_TTL)
    group.kill("a")
    loss = f"loses at most {5 + LEASE_TTL:g} s"
    follow_advice(group, "no_eligible_replica", "group accept-loss orders b", loss)


def test_paused_group(group):
    group.form("sync", lease_ttl=LEASE_TTL, min_in_sync=1)
    group.command("group", "pause", "orders")
    group.kill("a")
    follow_advice(group, "paused", "group resume orders", "elects b", "no acknowledged write")


def test_winner_that_keeps_failing(group):
    end = leave_b_behind(group)
    group.start("a", promote="error")
    command = "group accept-loss orders b --force"
    follow_advice(group, "electing", command, f"after {end}", "a may have a better copy")


def test_failed_disk_without_a_successor(group):
    end = leave_b_behind(group, failure_timeout=2)
    group.switch("a", disk="error")
    command = "group failover orders --to b --force"
    follow_advice(group, "primary_failing", command, "fail in storage", f"after {end}")


def test_new_group_whose_name_needs_quoting(tmp_path):
    with ModelGroup(tmp_path, "ab", name="x;$(id)") as group:
        for name, length in (("a", 1), ("b", 2)):
            write_log(group[name].path, [Record(0, None, 0.0)] * length)
        group.start("ab")
        group.wait_for_servers("ab", "alive")
        group.operator.groups.create(group.name, ["a", "b"], mode="async", lease_ttl=LEASE_TTL)
        command = "group switchover 'x;$(id)' --to b"
        follow_advice(group, "needs_first_primary", command, "that only other replicas have")


def test_first_primary_would_erase_a_better_copy(group):
    group.start("ab")
    group.wait_for_servers("ab", "alive")
    group.switch("a", position="error")
    group.operator.groups.create("orders", ["a", "b"], primary="a", lease_ttl=LEASE_TTL)
    group.kill("b")
    write_log(group["b"].path, [Record(0, None, 0.0)])
    group.start("b")
    poll(lambda: group.replica("b")["position"], "b has reported its data")
    group.switch("a", position=None)
    follow_advice(group, "better_copy", "group switchover orders --to b", "better copy on b")


def test_former_primary_with_a_longer_log_is_not_called_behind(group):
    leave_b_behind(group)
    group.command("group", "failover", "orders", "--force")
    text = "a is not in sync: it must discard records that the primary lacks"
    poll(lambda: any(text in p["message"] for p in group.status()["problems"]), text)
