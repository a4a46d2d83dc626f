"""Host callbacks of the orchestrator: preconditions and the shard topology."""

from __future__ import annotations

import contextlib
import threading
from collections import Counter
from datetime import timedelta

import pytest

import tenure
from cluster import TIMING, free_address
from waiting import LIMIT, wait_until

START = "2026-01-01T00:00:00+00:00"


def test_a_gate_holds_a_run_back_and_its_reason_is_seen():
    with tenure.orchestrator.Simulation(START) as sim:
        orch, ran, asked = sim.orchestrator(), [], []
        answers = {"said": "disk 12 % free"}
        orch.task("work")(lambda task: ran.append((task.schedule, sim.now)))

        @orch.add_precondition
        def disk(schedule, target):
            asked.append((schedule, target))
            said = answers["said"]
            if isinstance(said, Exception):
                raise said
            return said if schedule == "s" else None

        orch.schedule("s", "work", scope="singleton")
        orch.schedule("other", "work", scope="singleton")
        run = orch.run_now("s")
        orch.run_now("other")
        for said, reason in (
            ("disk 12 % free", "disk 12 % free"),
            (OSError("no such disk"), "OSError: no such disk"),
            (False, "TypeError: a gate says None or why not, and this one said False"),
        ):
            answers["said"] = said
            sim.run(seconds=11)
            held = orch.run(run)
            assert (held["state"], held["reason"]) == ("due", reason)
            # Time until the gate is asked again.
            assert 0 < held["remaining_ms"] <= 5_000
            answers["said"] = None if said is False else said
        assert [schedule for schedule, _ in ran] == ["other"]
        opened = sim.now
        sim.run(seconds=6)
        assert ran[1][0] == "s"
        assert ran[1][1] - opened <= timedelta(seconds=6)
        assert orch.run(run)["state"] == "succeeded"
        assert ("s", "") in asked
        # The run was postponed. It was never lost, and nothing failed.
        counts = orch.status()["counts"]
        assert (counts["failed"], counts["lost"]) == (0, 0)


@pytest.mark.suite("slow")
def test_a_gate_that_hangs_has_said_no():
    with tenure.Node() as node, node.orchestrator(ramp_up=0) as orch:
        ran, hung, let = [], threading.Event(), threading.Event()
        orch.task("work")(lambda task: ran.append(task.attempt))

        @orch.add_precondition
        def slow(_schedule, _target):
            if not hung.is_set():
                hung.set()
                let.wait(LIMIT)

        orch.schedule("s", "work", scope="singleton")
        run = orch.run_now("s")
        assert hung.wait(LIMIT)
        # The hung precondition blocks neither the status query nor the next attempt.
        assert orch.status()["running"] == 1
        wait_until(lambda: orch.run(run)["reason"] == "a precondition timed out", "it is put off")
        wait_until(lambda: orch.run(run)["state"] == "succeeded", "it runs")
        assert ran == [2]
        let.set()


def test_each_shard_runs_once_a_tick_and_a_topology_that_fails_leaves_the_former():
    with tenure.orchestrator.Simulation(START) as sim:
        orch, ran = sim.orchestrator(), []
        shards = {"a": ["sim", "elsewhere"], "b": ["sim"], "c": ["elsewhere"]}
        orch.task("work")(lambda task: ran.append((task.target, task.tick)))
        orch.schedule("s", "work", scope={"each_shard": {}}, every=60)
        sim.run(minutes=3)
        assert ran == []
        assert "no topology callback is set" in str(orch.health()["reasons"])

        def topology(schedule_id):
            assert schedule_id == "s"
            if shards is None:
                raise OSError("no catalogue")
            return shards

        # Each target runs the latest missed tick and three more.
        orch.set_topology(topology)
        sim.run(minutes=3)
        assert Counter(target for target, _ in ran) == {"a": 4, "b": 4}
        assert max(Counter(ran).values()) == 1
        assert orch.status()["shards"] == {"s": {"count": 3, "failure": None}}
        assert orch.health()["status"] == "healthy"

        ran.clear()
        shards = None
        sim.run(minutes=2)
        assert Counter(target for target, _ in ran) == {"a": 2, "b": 2}
        assert orch.status()["shards"] == {"s": {"count": 3, "failure": "OSError: no catalogue"}}
        assert orch.health()["status"] == "degraded"

        # A target that moves to this node runs here, starting from the current tick.
        ran.clear()
        shards = {"b": ["sim"], "c": ["sim"]}
        sim.run(minutes=2)
        assert {target for target, _ in ran} == {"b", "c"}
        assert max(Counter(ran).values()) == 1
        orch.set_topology(None)
        ran.clear()
        sim.run(minutes=2)
        assert ran == []


@pytest.mark.suite("integration")
def test_shards_run_on_their_owners_in_a_cluster(tmp_path):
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
            orch = node.orchestrator(ramp_up=0)
            orch.task("work")(lambda task, name=name: ran.append((name, task.target, task.tick)))
            orch.set_topology(lambda _schedule: owners)
            orchestrators.append(orch)
        # Wait for every worker, because a late registration could reassign a target.
        wait_until(
            lambda: (
                {worker["node"] for worker in orchestrators[0].status()["workers"]} == set(names)
            ),
            "all take part",
        )
        wait_until(
            lambda: orchestrators[0].schedule("s", "work", scope={"each_shard": {}}, every=1),
            "it is written",
        )
        wait_until(lambda: {target for _, target, _ in ran} == set(owners), "each shard has run")
        wait_until(lambda: len({tick for _, _, tick in ran}) >= 3, "several times")
        assert all(name in owners[target] for name, target, _ in ran)
        assert max(Counter((target, tick) for _, target, tick in ran).values()) == 1
        # A target with several owners always runs on the same owner.
        assert len({name for name, target, _ in ran if target == "d"}) == 1
    finally:
        for open_one in [*orchestrators, *nodes]:
            # The last member has no majority that could record the end of its session.
            with contextlib.suppress(tenure.OperationTimeout):
                open_one.close(timeout=0.2)


def test_what_belongs_to_a_node_waits_for_it():
    """A run of a node that is gone moves to no other node and does not delay the others' runs."""
    with tenure.orchestrator.Simulation(START) as sim:
        orch, ran = sim.orchestrator(), []
        orch.task("work")(lambda task: ran.append((task.target, task.tick)))
        orch.schedule("s", "work", scope={"each_node": {"max_parallel": 1}}, every=60)
        gone = orch.run_now("s", target="gone")
        sim.run(minutes=3)
        assert Counter(target for target, _ in ran) == {"sim": 3}
        assert orch.run(gone)["state"] == "due"
        orch.cancel(gone)
        assert orch.run(gone)["state"] == "cancelled"
