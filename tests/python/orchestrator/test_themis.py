"""ThemisDB's schedules and per-run lock, and why a lock without tick claims is not enough."""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections import Counter

import pytest

import tenure
from cluster import TIMING, free_address
from locktable import Plain, Table
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")

SETTINGS = {**TIMING, "request_timeout": LIMIT}


def close_member(node):
    """Closes a member. Without a quorum it cannot commit its session close, so it times out."""
    with contextlib.suppress(tenure.OperationTimeout):
        node.close(timeout=0.2)


@pytest.fixture
def pair(tmp_path, caplog):
    """Yields two members of one cluster in this process, and captures all log records."""
    caplog.set_level(logging.DEBUG, "tenure")
    addresses = {name: free_address() for name in ("node-a", "node-b")}
    peers = ",".join(f"{name}={address}" for name, address in addresses.items())
    nodes = []
    try:
        for name, address in addresses.items():
            nodes.append(
                tenure.Node(
                    node_id=name,
                    data_dir=str(tmp_path / name),
                    listen=address,
                    peers=peers,
                    **SETTINGS,
                )
            )
        for node in nodes:
            node.wait_ready(timeout=LIMIT)
        yield nodes
    finally:
        for node in nodes:
            close_member(node)


def entry(schedule_id, **fields):
    return {"id": schedule_id, "name": "N", "tasks": ["compact"], "enforce_window": False, **fields}


def wait_for_job(orch, run):
    busy = ("pending", "running")
    wait_until(lambda: orch.themis_job(run)["state"] not in busy, "the job finishes")
    return orch.themis_job(run)


def test_job_is_skipped_and_names_the_peer_that_holds_its_lock(pair, caplog):
    a, b = pair
    ran = []
    with a.orchestrator() as orch:
        orch.task("compact")(lambda task: ran.append(task.run))
        orch.set_distributed_lock(a)
        orch.put_themis(entry("s"))
        held = b.acquire("s", ttl=LIMIT)
        run = orch.run_now("s", force=True)
        job = wait_for_job(orch, run)
        assert (job["state"], "node-b" in job["error_message"], ran) == ("skipped", True, [])
        wait_until(
            lambda: (
                "schedule s skipped — lock held by peer node-b"
                in [r.getMessage() for r in caplog.records]
            ),
            "the skip is logged",
        )
        # Once the peer releases the lock, the next job runs and then releases it too.
        held.release()
        again = orch.run_now("s", force=True)
        assert wait_for_job(orch, again)["state"] == "succeeded"
        assert ran == [again]
        assert b.holder("s") is None


def test_lock_is_held_until_a_cancelled_job_returns(pair):
    a, b = pair
    with a.orchestrator() as orch:
        seen, unblock = [], threading.Event()

        @orch.task("compact")
        def compact(task):
            seen.append(b.holder("s").node)
            task.wait_cancelled(LIMIT)
            unblock.wait(LIMIT)
            raise RuntimeError("stopped")

        orch.set_distributed_lock(a)
        orch.put_themis(entry("s"))
        run = orch.run_now("s", force=True)
        wait_until(lambda: seen, "the job runs")
        orch.cancel(run)
        assert b.try_acquire("s") is None
        unblock.set()
        assert wait_for_job(orch, run)["state"] == "cancelled"
        assert seen == ["node-a"]
        with b.acquire("s", ttl=LIMIT):
            pass


def test_lock_without_renewals_expires_during_a_longer_job():
    """The job continues without the lock, which is why ticks are also claimed."""
    table = Table()
    peer = Plain(table, "b")
    with tenure.Node() as node, node.orchestrator() as orch:
        started, unblock = threading.Event(), threading.Event()
        orch.task("compact")(lambda task: (started.set(), unblock.wait(2 * LIMIT)))
        orch.set_distributed_lock(Plain(table, "a"))
        orch.schedule("s", "compact", scope="singleton", lock_ttl=0.1)
        run = orch.run_now("s")
        assert started.wait(LIMIT)
        wait_until(lambda: peer.holder(b"s", LIMIT) is None, "the lock expires")
        unblock.set()
        assert wait_for_job(orch, run)["state"] == "succeeded"


def test_run_is_deferred_while_the_lock_service_is_unreachable():
    class Broken:
        node_id = "n"

        def try_acquire(self, key, ttl, timeout):
            raise ConnectionError("no route")

        def release(self, key, token, timeout):
            raise ConnectionError("no route")

        def holder(self, key, timeout):
            raise ConnectionError("no route")

    ran = []
    with tenure.Node() as node, node.orchestrator() as orch:
        orch.task("compact")(lambda task: ran.append(task.run))
        orch.put_themis(entry("s"))
        orch.set_distributed_lock(Broken())
        run = orch.run_now("s", force=True)
        # The run is neither failed nor skipped: an error does not mean that a peer holds the lock.

        def is_deferred():
            record = orch.run(run)
            return "no route" in record["reason"] and record["state"] == "due"

        wait_until(is_deferred, "the run is deferred")
        assert ran == []
        orch.set_distributed_lock(None)
        assert wait_for_job(orch, run)["state"] == "succeeded"


def count_runs_per_tick(open_orchestrator, done):
    """Counts the runs of each tick of a 10 ms job until ``done(counts)`` is true.

    The job is due every second on three nodes whose clocks are 50 ms apart.
    """
    runs: Counter = Counter()
    orchestrators = []
    try:
        for i in range(3):
            orch = open_orchestrator(i, (i - 1) * 0.05)
            orchestrators.append(orch)

            @orch.task("compact")
            def compact(task):
                runs[task.tick] += 1
                time.sleep(0.01)

        for orch in orchestrators:
            orch.schedule("s", "compact", every=1, scope="singleton")
        wait_until(lambda: done(list(runs.values())), "enough runs")
    finally:
        for orch in orchestrators:
            orch.close(timeout=LIMIT)
    return runs


def test_lock_only_mode_duplicates_ticks_and_is_reported_as_unsafe():
    table = Table()
    nodes = [tenure.Node(node_id=f"n{i}") for i in range(3)]
    try:

        def lock_only(i, offset):
            orch = nodes[i].orchestrator(lock_only=True, wall_offset=offset)
            orch.set_distributed_lock(Plain(table, f"n{i}"))
            assert any("lock_only" in option for option in orch.status()["unsafe_options"])
            assert orch.health()["status"] == "degraded"
            return orch

        count_runs_per_tick(lock_only, lambda counts: sum(counts) > len(counts))
    finally:
        for node in nodes:
            node.close()


def test_claims_prevent_duplicate_ticks(tmp_path):
    with contextlib.ExitStack() as stack:
        addresses = {f"n{i}": free_address() for i in range(3)}
        peers = ",".join(f"{name}={address}" for name, address in addresses.items())
        nodes = [
            tenure.Node(
                node_id=name, data_dir=str(tmp_path / name), listen=address, peers=peers, **SETTINGS
            )
            for name, address in addresses.items()
        ]
        for node in nodes:
            stack.callback(close_member, node)
        for node in nodes:
            node.wait_ready(timeout=LIMIT)
        runs = count_runs_per_tick(
            lambda i, offset: nodes[i].orchestrator(wall_offset=offset),
            lambda counts: len(counts) > 3,
        )
        assert max(runs.values()) == 1, runs


def test_node_has_one_orchestrator_at_a_time():
    """Two orchestrators would both start the node's runs.

    A later orchestrator does not repeat an attempt that its predecessor started.
    """
    with tenure.Node() as node:
        attempts, unblock, orch = [], threading.Event(), node.orchestrator()
        with pytest.raises(tenure.ExistsError):
            node.orchestrator()
        orch.task("t")(
            lambda task: (
                attempts.append(task.attempt),
                task.wait_cancelled(LIMIT),
                unblock.wait(LIMIT),
            )
        )
        orch.schedule("s", "t", scope="singleton", lease=scaled(4.0), lost_retries=1)
        run = orch.run_now("s")
        wait_until(lambda: attempts, "the run starts")
        with pytest.raises(tenure.OperationTimeout):
            orch.close(timeout=0.05)
        unblock.set()
        with node.orchestrator() as later:
            later.task("t")(lambda task: attempts.append(task.attempt))
            wait_until(lambda: later.run(run)["state"] == "succeeded", "the run is retried")
        assert attempts == [1, 2]


def test_cron_expression_implies_the_custom_frequency(node):
    with node.orchestrator() as orch:
        orch.put_themis({"id": "s", "tasks": ["t"], "cron_expression": "30 3 * * *"})
        assert orch.get_themis("s")["cron_expression"] == "30 3 * * *"


def test_job_starts_only_in_its_window_and_may_finish_after_it():
    with tenure.orchestrator.Simulation("2026-01-01T00:30:00+00:00") as sim:
        orch, seen = sim.orchestrator(), []

        @orch.task("compact")
        def compact(task):
            seen.append(f"{sim.now:%d %H:%M}")
            seen.append(task.wait_cancelled(600))

        orch.task("verify")(lambda task: seen.append(f"{sim.now:%d %H:%M}"))
        ticks = {"frequency": "custom", "cron_expression": "55 1,5,6 * * * *"}
        orch.put_themis(entry("s", tasks=["compact", "verify"], enforce_window=True, **ticks))
        sim.run(days=1)
        assert seen == ["01 05:55", False, "01 06:05"]


@pytest.mark.parametrize(("halt", "expected"), [(False, ["flush", "compact"]), (True, ["flush"])])
def test_dependency_only_orders_the_tasks(halt, expected):
    with tenure.orchestrator.Simulation("2026-01-01T00:00:00+00:00") as sim:
        orch, ran = sim.orchestrator(), []

        @orch.task("flush")
        def flush(task):
            ran.append(task.kind)
            raise RuntimeError("disk full")

        orch.task("compact")(lambda task: ran.append(task.kind))
        order = [{"task_type": "compact", "depends_on": ["flush"]}]
        tasks = {"tasks": ["compact", "flush"], "task_dependencies": order}
        orch.put_themis(entry("s", halt_on_task_failure=halt, **tasks))
        sim.run(days=1)
        assert (ran, orch.get_themis("s")["last_run_state"]) == (expected, "failed")


def test_task_that_is_listed_twice_runs_twice():
    with tenure.orchestrator.Simulation("2026-01-01T00:00:00+00:00") as sim:
        orch, ran, tasks = sim.orchestrator(), [], ["flush", "compact", "flush"]
        for kind in set(tasks):
            orch.task(kind)(lambda task: ran.append(task.kind))
        orch.put_themis(entry("s", tasks=tasks))
        sim.run(days=1)
        assert ran == orch.get_themis("s")["tasks"] == tasks


def test_missed_tick_does_not_run_later():
    with tenure.orchestrator.Simulation("2026-01-01T00:00:00+00:00") as sim:
        orch, ran = sim.orchestrator(), []
        orch.put_themis(entry("s"))
        sim.run(hours=2, minutes=2)
        orch.task("compact")(lambda task: ran.append(f"{sim.now:%d %H:%M}"))
        sim.run(days=1)
        assert ran == ["02 02:00"]


def test_schedule_that_themis_cannot_express_is_exported_with_the_reason(node):
    with node.orchestrator(drive=False) as orch:
        orch.schedule("s", "purge", every=60, misfire="skip")
        orch.patch_themis("s", enabled=False)
        exported = orch.get_themis("s")
        assert (exported["enabled"], exported["cron_expression"]) == (False, "")
        assert exported["differences"] == ["every_ms: ThemisDB has no fixed intervals"]


def test_patch_keeps_what_the_format_of_themis_lacks(node):
    with node.orchestrator(drive=False) as orch:
        fields = {"zone": "Europe/Berlin", "scope": "each_node", "attributes": {"team": "db"}}
        task, windows = {"kind": "purge", "retry": 3}, [("01:30", "06:00")]
        orch.schedule("s", task, cron="0 3 * * *", windows=windows, **fields)
        before = orch.get("s")["definition"]
        orch.patch_themis("s", description="x", enabled=False, cron_expression="0 4 * * *")
        after = orch.get("s")["definition"]
        assert after.pop("attributes").items() >= {("team", "db"), ("themis.description", "x")}
        del before["attributes"]
        assert after == {**before, "enabled": False, "cron": "0 4 * * *"}

        for patch in ({"window_start_hour": 2}, {"tasks": ["purge", "flush"]}):
            with pytest.raises(tenure.InvalidArgumentError, match="would erase"):
                orch.patch_themis("s", **patch)
        orch.schedule("interval", "purge", every=60)
        with pytest.raises(tenure.InvalidArgumentError, match="cannot express"):
            orch.patch_themis("interval", cron_expression="0 4 * * *")
