"""The orchestrator on a single node, in virtual and in real time."""

from __future__ import annotations

import ctypes
import logging
import threading
from datetime import datetime, timedelta, timezone

import pytest

import tenure
from paths import ROOT
from waiting import LIMIT, scaled, wait_until

START = "2026-01-01T00:00:00+00:00"


@pytest.mark.suite("slow")
@pytest.mark.timeout(20 * LIMIT)
def test_month_of_minutely_runs_matches_the_golden_journal():
    with tenure.orchestrator.Simulation(START, seed=1) as sim:
        orch, count = sim.orchestrator(), 0

        @orch.task("work")
        def work(_task):
            nonlocal count
            count += 1

        orch.schedule("minutely", "work", cron="* * * * *", scope="singleton")
        sim.run(days=30)
        assert count == 30 * 1440
        golden = ROOT / "tests/golden/journal.txt"
        assert orch.status()["history_digest"] == golden.read_text().strip()


def test_windows_failures_and_history_in_virtual_time():
    with tenure.orchestrator.Simulation(START) as sim:
        orch, ran = sim.orchestrator(), []

        @orch.task("compaction")
        def compact(task):
            ran.append(task.tick)
            if task.tick.hour == 3:
                raise OSError("disk full")

        revision = orch.schedule(
            "c",
            ["compaction"],
            cron="0 * * * *",
            scope="singleton",
            windows=[("22:00", "04:00")],
            expected=0,
        )
        with pytest.raises(tenure.errors.ExistsError) as raised:
            orch.schedule("c", ["compaction"], cron="@daily", scope="singleton", expected=0)
        assert raised.value.token == revision
        sim.run(days=1)
        assert [tick.hour for tick in ran] == [1, 2, 3, 22, 23, 0]
        failed = [record for record in orch.history("c") if record["state"] == "failed"]
        assert [record["reason"] for record in failed] == ["compaction: OSError: disk full"]
        assert orch.next_fires("c", 2) == [
            sim.now + timedelta(hours=1),
            sim.now + timedelta(hours=2),
        ]
        run = orch.run_now("c", key="by-hand", params={"level": 2})
        assert orch.run_now("c", key="by-hand") == run
        sim.run(minutes=1)
        assert orch.run(run)["state"] == "succeeded"
        orch.pause("c", note="repair", until=sim.now + timedelta(hours=2))
        assert orch.get("c")["paused"]["note"] == "repair"
        orch.remove("c")
        for call in (orch.get, orch.history, orch.remove, orch.pause, orch.run_now):
            with pytest.raises(tenure.errors.NotFoundError, match='"c" does not exist'):
                call("c")
        for call in (orch.run, orch.cancel):
            with pytest.raises(tenure.errors.NotFoundError):
                call(1)


@pytest.mark.parametrize(
    ("fields", "named"),
    [
        ({"scope": "everywhere"}, "scope"),
        ({"scope": "singleton", "cron": "nonsense"}, "cron"),
        ({"scope": "singleton", "zone": "Mars/Olympus"}, "zone"),
        ({"scope": "singleton", "colour": 1}, "colour"),
        ({"scope": "singleton", "lease": 0.001}, "lease_ms"),
    ],
)
def test_invalid_schedule_is_rejected_with_the_field_name(fields, named):
    with (
        tenure.Node() as node,
        node.orchestrator() as orch,
        pytest.raises(tenure.InvalidArgumentError, match=named),
    ):
        orch.schedule("s", "work", **fields)


def test_handlers_run_on_separate_threads_and_fail_independently():
    with tenure.Node() as node, node.orchestrator() as orch:
        seen = {}

        @orch.task("good")
        def good(task):
            seen["good"] = (task.token, task.params, task.run, threading.current_thread().name)
            task.save_checkpoint(b"here")
            task.check()

        @orch.task("bad")
        def bad(_task):
            raise SystemExit("no")

        @orch.task("later")
        async def later(task):
            seen["later"] = task.idempotency_key

        orch.schedule("s", ["good", "bad", "later"], scope="singleton", max_parallel_tasks=0)
        run = orch.run_now("s", params={"n": 1})
        record = wait_until(lambda: orch.run(run)["state"] == "failed" and orch.run(run))
        assert record["reason"] == "bad: SystemExit: no"
        assert seen["good"][1:3] == ({"n": 1}, run)
        assert seen["later"].startswith("s//")
        assert orch.handlers == ["bad", "good", "later"]
        assert orch.status()["counts"]["failed"] == 1


def test_cancellation_reaches_a_running_handler():
    with tenure.Node() as node, node.orchestrator() as orch:
        started, reasons = threading.Event(), []

        @orch.task("long")
        def long(task):
            started.set()
            assert task.wait_cancelled(LIMIT)
            reasons.append(task.stop_reason)
            raise RuntimeError("stopped")

        orch.schedule("s", "long", scope="singleton")
        run = orch.run_now("s")
        assert started.wait(LIMIT)
        orch.cancel(run, "by hand")
        wait_until(lambda: orch.run(run)["state"] == "cancelled")
        assert reasons == ["cancelled"]
        assert orch.run(run)["reason"] == "by hand"


def test_run_that_ignores_cancellation_is_fenced_and_reported(caplog):
    caplog.set_level(logging.ERROR, "tenure")
    with tenure.Node() as node, node.orchestrator() as orch:
        started, unblock, errors = threading.Event(), threading.Event(), []

        @orch.task("unresponsive")
        def unresponsive(task):
            started.set()
            unblock.wait(LIMIT)
            for call in (task.check, lambda: task.save_checkpoint(b"late")):
                try:
                    call()
                except tenure.Error as error:
                    errors.append(type(error).__name__)

        orch.schedule("s", "unresponsive", scope="singleton", grace=0.1)
        run = orch.run_now("s")
        assert started.wait(LIMIT)
        orch.cancel(run)
        wait_until(lambda: orch.run(run)["state"] == "stuck")
        assert orch.run(run)["reason"] == "did not stop within the grace period (cancelled)"
        # The stuck run must show up in the log, the counters and the health report.
        wait_until(
            lambda: [
                r
                for r in caplog.records
                if "a handler did not stop" in r.getMessage() and r.levelno == logging.ERROR
            ]
        )
        assert orch.status()["counts"]["stuck"] == 1
        wait_until(lambda: orch.health()["running"] == 0)
        assert orch.health() == {
            "status": "degraded",
            "reasons": [
                "schedule s: the last run is stuck: "
                "did not stop within the grace period (cancelled)"
            ],
            "running": 0,
        }
        unblock.set()
        wait_until(lambda: errors == ["ExpiredError", "FencedError"])
        assert orch.status()["counts"]["stale_tokens"] == 1


def test_max_runtime_stops_a_handler():
    with tenure.orchestrator.Simulation(START) as sim:
        orch, stops = sim.orchestrator(), []

        @orch.task("long")
        def long(task):
            stops.append((task.wait_cancelled(3600), task.stop_reason))

        orch.schedule("s", "long", scope="singleton", max_runtime=10)
        orch.run_now("s")
        sim.run(minutes=1)
        assert stops == [(True, "timed_out")]


def test_checkpoint_holds_up_to_64_kib_of_arbitrary_bytes():
    with tenure.orchestrator.Simulation(START) as sim:
        orch, restored = sim.orchestrator(), []

        @orch.task("work")
        def work(task):
            if task.try_number == 1:
                task.save_checkpoint(bytes(range(256)) * 256)
                with pytest.raises(
                    tenure.InvalidArgumentError, match="65537 bytes exceeds the limit of 65536"
                ):
                    task.save_checkpoint(b"x" * 65_537)
                raise RuntimeError("again")
            restored.append(task.checkpoint)

        orch.schedule("s", {"kind": "work", "retry": {"max": 1}}, scope="singleton")
        orch.run_now("s")
        sim.run(minutes=1)
        assert restored == [bytes(range(256)) * 256]


@pytest.mark.suite("integration")
def test_handler_that_holds_the_gil_keeps_its_lease():
    """A native thread renews the lease, so holding the GIL for longer than the lease is safe."""
    with tenure.Node() as node, node.orchestrator() as orch:
        lease, tokens = scaled(5.0), []

        @orch.task("busy")
        def busy(task):
            # PyDLL does not release the GIL during the call.
            ctypes.PyDLL(None).usleep(round(1.1 * lease * 1e6))
            task.check()
            tokens.append((task.attempt, task.token))

        orch.schedule("s", "busy", scope="singleton", lease=lease, lost_retries=3)
        run = orch.run_now("s")
        wait_until(lambda: orch.run(run)["state"] not in ("due", "running"))
        assert orch.run(run)["state"] == "succeeded"
        assert [attempt for attempt, _ in tokens] == [1]
        assert orch.status()["counts"]["lost"] == 0


@pytest.mark.suite("integration")
def test_ticks_run_once_across_a_restart(tmp_path):
    ticks: list[datetime] = []
    for _ in range(2):
        with (
            tenure.Node(data_dir=str(tmp_path / "d"), node_id="n1") as node,
            node.orchestrator() as orch,
        ):
            first = len(ticks)

            @orch.task("work")
            def work(task):
                ticks.append(task.tick)

            if not list(orch.schedules()):
                orch.schedule("s", "work", every=1, scope="singleton")
            wait_until(lambda first=first: len(ticks) >= first + 2)
    assert len(ticks) == len(set(ticks))
    assert ticks == sorted(ticks)


@pytest.mark.suite("variants")
def test_themisdb_schedule_round_trips():
    with tenure.orchestrator.Simulation(START) as sim:
        orch, ran = sim.orchestrator(), []
        orch.task("flush")(lambda task: ran.append(task.kind))
        orch.task("compact")(lambda task: ran.append(task.kind))
        entry = {
            "id": "nightly",
            "name": "Nightly",
            "frequency": "daily",
            "window_start_hour": 2,
            "window_end_hour": 6,
            "enforce_window": True,
            "tasks": ["compact", "flush"],
            "task_dependencies": [{"task_type": "compact", "depends_on": ["flush"]}],
        }
        orch.put_themis(entry)
        sim.run(days=1)
        assert ran == ["flush", "compact"]
        stored = orch.get_themis("nightly")
        assert entry.items() <= stored.items()
        assert (stored["cron_expression"], stored["last_run_state"]) == ("0 2 * * *", "succeeded")
        assert stored["next_run_ms"] - stored["last_run_ms"] == 86_400_000
        orch.patch_themis("nightly", enabled=False)
        sim.run(days=2)
        assert len(ran) == 2
        with pytest.raises(tenure.InvalidArgumentError, match="cycle"):
            orch.patch_themis(
                "nightly", task_dependencies=[{"task_type": "flush", "depends_on": ["flush"]}]
            )


def test_themisdb_frequencies():
    cases = [
        ("daily", ["2026-01-01T05", "2026-01-02T05"]),
        ("weekly", ["2026-01-04T05", "2026-01-11T05"]),
        ("monthly", ["2026-01-01T05", "2026-02-01T05"]),
        ("quarterly", ["2026-01-01T05", "2026-04-01T05"]),
    ]
    with tenure.orchestrator.Simulation(START) as sim:
        orch, ran = sim.orchestrator(), []
        orch.task("flush")(lambda task: ran.append((task.schedule, sim.now.hour)))
        for frequency, expected in cases:
            orch.put_themis(
                {
                    "id": frequency,
                    "frequency": frequency,
                    "tasks": ["flush"],
                    "window_start_hour": 5,
                    "window_end_hour": 6,
                }
            )
            assert [f"{fire:%Y-%m-%dT%H}" for fire in orch.next_fires(frequency, 2)] == expected
            orch.remove(frequency)


@pytest.mark.parametrize(("start", "end"), [(22, 4), (5, 5), (6, 8)])
def test_themisdb_window_wraps_at_midnight_and_equal_bounds_mean_all_day(start, end):
    inside = {(start + n) % 24 for n in range((end - start) % 24 or 24)}
    for hour in range(24):
        with tenure.orchestrator.Simulation(
            datetime(2026, 1, 10, hour, 30, tzinfo=timezone.utc)
        ) as sim:
            orch, ran = sim.orchestrator(), []
            orch.task("flush")(lambda task, ran=ran: ran.append(task.run))
            orch.put_themis(
                {
                    "id": "w",
                    "tasks": ["flush"],
                    "frequency": "monthly",
                    "window_start_hour": start,
                    "window_end_hour": end,
                }
            )
            run = orch.run_now("w")
            sim.run(minutes=1)
            assert (ran == [run]) == (hour in inside), hour
            forced = orch.run_now("w", force=True)
            sim.run(minutes=1)
            assert ran[-1] == forced


@pytest.mark.parametrize(
    ("dependencies", "named"),
    [
        (
            [
                {"task_type": "flush", "depends_on": ["compact"]},
                {"task_type": "compact", "depends_on": ["flush"]},
            ],
            "cycle",
        ),
        ([{"task_type": "flush", "depends_on": ["nothing"]}], "nothing"),
        ([{"task_type": "nothing", "depends_on": ["flush"]}], "nothing"),
    ],
)
def test_themisdb_dependency_cycles_and_unknown_tasks_are_rejected_on_every_write(
    dependencies, named
):
    with tenure.orchestrator.Simulation(START) as sim:
        orch = sim.orchestrator()
        entry = {"id": "s", "tasks": ["flush", "compact"]}
        with pytest.raises(tenure.InvalidArgumentError, match=named):
            orch.put_themis({**entry, "task_dependencies": dependencies})
        revision = orch.put_themis(entry)
        with pytest.raises(tenure.InvalidArgumentError, match=named):
            orch.put_themis({**entry, "task_dependencies": dependencies}, expected=revision)
        with pytest.raises(tenure.InvalidArgumentError, match=named):
            orch.patch_themis("s", task_dependencies=dependencies)
        assert orch.get("s")["revision"] == revision


def test_instants_require_a_time_zone():
    with pytest.raises(tenure.InvalidArgumentError, match="start"):
        tenure.orchestrator.Simulation("2026-01-01T00:00:00")
    sim = tenure.orchestrator.Simulation(datetime(2026, 1, 1, tzinfo=timezone.utc))
    assert sim.now == datetime(2026, 1, 1, tzinfo=timezone.utc)
