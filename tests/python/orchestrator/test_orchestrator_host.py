"""Host callbacks of the orchestrator: preconditions and the target topology."""

from __future__ import annotations

import contextlib
import queue
import threading
from collections import Counter
from datetime import timedelta

import pytest

import tenure
from cluster import TIMING, free_address
from locktable import Plain, Table
from waiting import LIMIT, wait_until

START = "2026-01-01T00:00:00+00:00"


def test_precondition_defers_a_run_and_its_reason_is_reported():
    with tenure.orchestrator.Simulation(START) as sim:
        orch, ran, calls = sim.orchestrator(), [], []
        stub = {"outcome": "disk 12 % free"}
        orch.task("work")(lambda task: ran.append((task.schedule, sim.now)))

        @orch.add_precondition
        def disk(schedule, target):
            calls.append((schedule, target))
            outcome = stub["outcome"]
            if isinstance(outcome, Exception):
                raise outcome
            return outcome if schedule == "s" else None

        orch.schedule("s", "work", scope="singleton")
        orch.schedule("other", "work", scope="singleton")
        run = orch.run_now("s")
        orch.run_now("other")
        for outcome, reason in (
            ("disk 12 % free", "disk 12 % free"),
            (OSError("no such disk"), "OSError: no such disk"),
            (False, "TypeError: a precondition must return None or a str, not False"),
        ):
            stub["outcome"] = outcome
            sim.run(seconds=11)
            deferred = orch.run(run)
            assert (deferred["state"], deferred["reason"]) == ("due", reason)
            # Time until the precondition is evaluated again.
            assert 0 < deferred["remaining_ms"] <= 5_000
            stub["outcome"] = None if outcome is False else outcome
        assert [schedule for schedule, _ in ran] == ["other"]
        satisfied_at = sim.now
        sim.run(seconds=6)
        assert ran[1][0] == "s"
        assert ran[1][1] - satisfied_at <= timedelta(seconds=6)
        assert orch.run(run)["state"] == "succeeded"
        assert ("s", "") in calls
        # A deferred run counts as neither lost nor failed.
        counts = orch.status()["counts"]
        assert (counts["failed"], counts["lost"]) == (0, 0)


@pytest.mark.suite("slow")
def test_hung_precondition_defers_the_run():
    with tenure.Node() as node, node.orchestrator() as orch:
        ran, hung, unblock = [], threading.Event(), threading.Event()
        orch.task("work")(lambda task: ran.append(task.attempt))

        @orch.add_precondition
        def slow(_schedule, _target):
            if not hung.is_set():
                hung.set()
                unblock.wait(LIMIT)

        orch.schedule("s", "work", scope="singleton")
        run = orch.run_now("s")
        assert hung.wait(LIMIT)
        # The hung precondition blocks neither the status query nor the next attempt.
        assert orch.status()["running"] == 1
        wait_until(
            lambda: orch.run(run)["reason"] == "a precondition timed out", "the run is deferred"
        )
        wait_until(lambda: orch.run(run)["state"] == "succeeded", "the run succeeds")
        assert ran == [2]
        unblock.set()


def test_each_target_runs_once_per_tick_and_a_failing_topology_keeps_the_last_result():
    with tenure.orchestrator.Simulation(START) as sim:
        orch, ran = sim.orchestrator(), []
        targets = {"a": ["sim", "elsewhere"], "b": ["sim"], "c": ["elsewhere"]}
        orch.task("work")(lambda task: ran.append((task.target, task.tick)))
        orch.schedule("s", "work", scope={"each_target": {}}, every=60)
        sim.run(minutes=3)
        assert ran == []
        assert "no topology callback is set" in str(orch.health()["reasons"])

        def topology(schedule_id):
            assert schedule_id == "s"
            if targets is None:
                raise OSError("no catalogue")
            return targets

        # Each target runs the latest missed tick and three more.
        orch.set_topology(topology)
        sim.run(minutes=3)
        assert Counter(target for target, _ in ran) == {"a": 4, "b": 4}
        assert max(Counter(ran).values()) == 1
        assert orch.status()["targets"] == {"s": {"count": 3, "failure": None}}
        (reason,) = orch.health()["reasons"]
        assert reason.startswith("schedule s: on c, ")

        ran.clear()
        targets = None
        sim.run(minutes=2)
        assert Counter(target for target, _ in ran) == {"a": 2, "b": 2}
        assert orch.status()["targets"] == {"s": {"count": 3, "failure": "OSError: no catalogue"}}
        assert "no catalogue" in str(orch.health()["reasons"])

        # A target that moves to this node runs here, starting from the current tick.
        ran.clear()
        targets = {"b": ["sim"], "c": ["sim"]}
        sim.run(minutes=2)
        assert {target for target, _ in ran} == {"b", "c"}
        assert max(Counter(ran).values()) == 1

        # A worker without a callback cannot take the targets away.
        orch.set_topology(None)
        ran.clear()
        sim.run(minutes=2)
        assert Counter(target for target, _ in ran) == {"b": 2, "c": 2}
        assert "no topology callback is set" in str(orch.health()["reasons"])


@pytest.mark.suite("integration")
def test_targets_run_on_their_owners_in_a_cluster(tmp_path):
    names = ["n0", "n1", "n2"]
    listen = {name: free_address() for name in names}
    peers = ",".join(f"{name}={address}" for name, address in listen.items())
    ran: list[tuple[str, str, object]] = []
    owners = {"a": ["n0"], "b": ["n1"], "c": ["n2"], "d": ["n0", "n1", "n2"]}
    nodes, orchestrators = [], []
    try:
        nodes.extend(
            tenure.Node(
                node_id=n, data_dir=str(tmp_path / n), listen=listen[n], peers=peers, **TIMING
            )
            for n in names
        )
        for name, node in zip(names, nodes, strict=True):
            node.wait_ready(timeout=LIMIT)
            orch = node.orchestrator()
            orch.task("work")(lambda task, name=name: ran.append((name, task.target, task.tick)))
            orch.set_topology(lambda _schedule: owners)
            orchestrators.append(orch)
        # Wait for every worker, because a late registration could reassign a target.
        wait_until(
            lambda: (
                {worker["node"] for worker in orchestrators[0].status()["workers"]} == set(names)
            ),
            "all workers are registered",
        )
        wait_until(
            lambda: orchestrators[0].schedule("s", "work", scope={"each_target": {}}, every=1),
            "the schedule is stored",
        )
        wait_until(lambda: {target for _, target, _ in ran} == set(owners), "every target has run")
        wait_until(lambda: len({tick for _, _, tick in ran}) >= 3, "three ticks have run")
        assert all(name in owners[target] for name, target, _ in ran)
        assert max(Counter((target, tick) for _, target, tick in ran).values()) == 1
        # A target with several owners always runs on the same owner.
        assert len({name for name, target, _ in ran if target == "d"}) == 1
    finally:
        for handle in [*orchestrators, *nodes]:
            # The last member has no quorum, so it cannot commit its session close.
            with contextlib.suppress(tenure.OperationTimeout):
                handle.close(timeout=0.2)


def test_run_for_an_absent_node_stays_due():
    """The run is not reassigned, and does not delay the runs of other nodes."""
    with tenure.orchestrator.Simulation(START) as sim:
        orch, ran = sim.orchestrator(), []
        orch.task("work")(lambda task: ran.append((task.target, task.tick)))
        orch.schedule("s", "work", scope={"each_node": {"max_parallel": 1}}, every=60)
        absent = orch.run_now("s", target="absent")
        sim.run(minutes=3)
        assert Counter(target for target, _ in ran) == {"sim": 3}
        assert orch.run(absent)["state"] == "due"
        orch.cancel(absent)
        assert orch.run(absent)["state"] == "cancelled"


@pytest.mark.parametrize("was_applied", [False, True])
def test_failed_release_of_a_run_lock_is_repeated_only_for_its_own_grant(node, was_applied):
    table, calls = Table(), queue.Queue()

    class Flaky(Plain):
        capabilities = tenure.plug.Capabilities(linearizable_reads=True)
        has_failed = False

        def release(self, key, _token, _timeout):
            is_first, self.has_failed = not self.has_failed, True
            if was_applied or not is_first:
                del table.grants[key]
            if is_first:
                table.take(key, "peer", 10 * LIMIT)
                raise ConnectionResetError
            return True

        def holder(self, key, timeout):
            calls.put(key)
            return super().holder(key, timeout)

    with node.orchestrator() as orch:
        orch.set_distributed_lock(Flaky(table, "own"))
        orch.task("work")(print)
        orch.schedule("s", "work", max_runtime=3000)
        orch.run_now("s")
        calls.get(timeout=LIMIT)
        # A run waits for the calls before it.
        run = orch.run_now("s")
        state = wait_until(lambda: (found := orch.run(run)).get("ended") and found["state"])
    assert state == ("skipped" if was_applied else "succeeded")
