"""Adapters for APScheduler and Celery. Each test is skipped if its library is not installed."""

from __future__ import annotations

import asyncio
import os
import queue
import signal
import subprocess
import sys
import threading
from datetime import datetime, timedelta, timezone

import pytest

import tenure
import tenure.aio
from cluster import Cluster, free_address
from waiting import LIMIT, wait_until

TICK = datetime(2026, 3, 1, 3, tzinfo=timezone.utc)
TICKS = int(os.environ.get("TENURE_TICKS", "30"))
"""Number of ticks in the longest test. One process is killed after every ten."""

WORKER = """
import sys, time
from datetime import datetime, timezone
from apscheduler.events import EVENT_JOB_REMOVED
from apscheduler.executors.pool import ThreadPoolExecutor
from apscheduler.schedulers.background import BackgroundScheduler
import tenure
from tenure.contrib.apscheduler import OnceExecutor

def emit(text):
    sys.stdout.write(text + "\\n")
    sys.stdout.flush()

with tenure.connect(sys.argv[1], request_timeout=float(sys.argv[2])) as node:
    pool = ThreadPoolExecutor(1)
    executor = OnceExecutor(pool, node)
    scheduler = BackgroundScheduler(executors={"default": executor}, timezone=timezone.utc)
    scheduler.add_listener(lambda event: emit("seen"), EVENT_JOB_REMOVED)
    scheduler.start()
    for line in sys.stdin:
        at = datetime.fromtimestamp(int(line), timezone.utc)
        # Real ticks are far apart. Until it has ended, the last claim counts as an instance.
        while pool._instances.get("job"):
            time.sleep(0.001)
        scheduler.add_job(emit, "date", run_date=at, args=[f"ran {line.strip()}"], id="job",
                          misfire_grace_time=None)
    scheduler.shutdown()
"""
"""Scheduler process with an in-memory job store. It reads one tick per line from stdin."""


class Worker:
    """A ``WORKER`` process whose output lines are forwarded to a queue."""

    def __init__(self, address: str, output: queue.Queue[str]) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-c", WORKER, address, str(LIMIT)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.reader = threading.Thread(target=self.read, args=[output])
        self.reader.start()

    def read(self, output: queue.Queue[str]) -> None:
        for line in self.process.stdout:
            output.put(line.strip())

    def send_tick(self, tick: int) -> None:
        self.process.stdin.write(f"{tick}\n")
        self.process.stdin.flush()

    def stop(self, kill: bool) -> None:
        if kill:
            self.process.send_signal(signal.SIGKILL)
        self.process.stdin.close()
        self.process.wait(LIMIT)
        self.reader.join(LIMIT)
        self.process.stdout.close()


@pytest.mark.suite("integration")
def test_apscheduler_runs_each_tick_once_while_processes_are_killed(tmp_path):
    pytest.importorskip("apscheduler", reason="APScheduler is not installed")
    ticks = [int(TICK.timestamp()) + 60 * n for n in range(TICKS)]
    output: queue.Queue[str] = queue.Queue()
    ran = []
    with Cluster(tmp_path, 1) as cluster:
        workers = [Worker(cluster.addresses[0], output) for _ in range(4)]
        try:
            for number, tick in enumerate(ticks, 1):
                for worker in workers:
                    worker.send_tick(tick)
                lines = [output.get(timeout=LIMIT) for _ in range(5)]
                assert sorted(lines) == [f"ran {tick}", *["seen"] * 4]
                ran.append(tick)
                if number % 10 == 0 and number < len(ticks):
                    workers.pop(0).stop(kill=True)
                    workers.append(Worker(cluster.addresses[0], output))
        finally:
            for worker in workers:
                worker.stop(kill=len(ran) < len(ticks))
    assert output.empty(), "a tick was run twice"


@pytest.fixture
def submit_job(node):
    """Yields a function that submits a job to a ``OnceExecutor`` and returns the started ticks."""
    pytest.importorskip("apscheduler", reason="APScheduler is not installed")
    from apscheduler.executors.base import BaseExecutor
    from apscheduler.schedulers.background import BackgroundScheduler

    from tenure.contrib.apscheduler import OnceExecutor

    class Inner(BaseExecutor):
        def _do_submit_job(self, job, run_times):
            started.extend(run_times)
            self._run_job_success(job.id, [])

    started: list[datetime] = []
    scheduler = BackgroundScheduler(timezone=timezone.utc)
    scheduler.start(paused=True)

    def submit(trigger, run_times, via_node=node, **options):
        started.clear()
        # Each executor stands for another process.
        executor = OnceExecutor(Inner(), via_node)
        executor.start(scheduler, "test")
        options = {"id": "job", "misfire_grace_time": None, **options}
        job = scheduler.add_job(print, trigger, replace_existing=True, **options)
        executor.submit_job(job, run_times)
        executor.shutdown()
        return list(started)

    yield submit
    scheduler.shutdown()


def test_apscheduler_starts_only_claimed_ticks(submit_job, caplog):
    hour = timedelta(hours=1)
    assert submit_job("cron", [TICK, TICK + hour], hour="*") == [TICK, TICK + hour]
    assert submit_job("cron", [TICK + hour, TICK + 2 * hour], hour="*") == [TICK + 2 * hour]
    # A misfired tick is not claimed. It is reported as missed.
    late = [TICK + 3 * hour]
    assert submit_job("cron", late, hour="*", misfire_grace_time=1) == []
    assert "missed the run of job" in caplog.text
    assert submit_job("cron", late, hour="*") == late
    # Without a start_date, each process starts its intervals at a different time.
    minute = timedelta(minutes=1)
    assert submit_job("interval", [TICK], hours=1, id="interval") == [TICK]
    assert submit_job("interval", [TICK + 20 * minute], hours=1, id="interval") == []
    assert submit_job("interval", [TICK + hour], hours=1, id="interval") == [TICK + hour]
    for wrong in ({"id": None}, {"jitter": 5}):
        with pytest.raises(ValueError, match="process"):
            submit_job("cron", [TICK], hour="*", **wrong)
    with tenure.connect(free_address(), request_timeout=0.1) as disconnected:
        assert submit_job("cron", [TICK + 9 * hour], disconnected, hour="*") == []
    assert "cannot start job for" in caplog.text


def test_apscheduler_refuses_triggers_that_differ_between_processes(submit_job):
    from apscheduler.triggers.calendarinterval import CalendarIntervalTrigger
    from apscheduler.triggers.combining import AndTrigger, OrTrigger
    from apscheduler.triggers.cron import CronTrigger
    from apscheduler.triggers.date import DateTrigger
    from apscheduler.triggers.interval import IntervalTrigger

    class Custom(CronTrigger):
        def get_next_fire_time(self, previous_fire_time, now):
            return now + timedelta(days=1)

    class Renamed(CronTrigger):
        pass

    hourly = CronTrigger(hour="*")
    for trigger in (
        OrTrigger([hourly, IntervalTrigger(hours=1)]),
        OrTrigger([hourly, AndTrigger([CalendarIntervalTrigger(weeks=2)])]),
        OrTrigger([hourly, CronTrigger(hour=3, jitter=5)]),
        OrTrigger([hourly], jitter=5),
        OrTrigger([hourly, Custom()]),
        CalendarIntervalTrigger(months=1, days=1),
        Custom(),
    ):
        with pytest.raises(ValueError, match=r"cannot run job once: .* each process"):
            submit_job(trigger, [TICK])
    fixed = OrTrigger([AndTrigger([hourly, Renamed(minute=0)]), DateTrigger(TICK)])
    assert [submit_job(fixed, [TICK]) for _ in range(2)] == [[TICK], []]


@pytest.mark.parametrize("length", [{"days": 1}, {"weeks": 1}, {"months": 2}, {"years": 1}])
def test_apscheduler_runs_a_calendar_interval_once_per_period(submit_job, length):
    """The default start is the day on which each process has started."""
    from apscheduler.triggers.calendarinterval import CalendarIntervalTrigger

    runs = []
    for start in ("2015-03-04", "2015-03-05"):
        trigger = CalendarIntervalTrigger(
            **length, hour=23, start_date=start, timezone="America/New_York"
        )
        at = None
        for _ in range(6):
            at = trigger.get_next_fire_time(at, TICK)
            runs.append((at, trigger))
    runs.sort(key=lambda run: run[0])
    started = [at for at, trigger in runs if submit_job(trigger, [at])]
    assert len(started) == len(set(started))
    assert len(started) in (6, 7)


async def test_apscheduler_refuses_a_node_whose_claims_must_be_awaited(submit_job):
    async with tenure.aio.Node() as node:
        with pytest.raises(TypeError, match=r"expected tenure\.connect"):
            submit_job("cron", [TICK], node, hour="*")


def test_apscheduler_starts_a_tick_whose_claim_outlasts_the_misfire_grace_time(monkeypatch):
    pytest.importorskip("apscheduler", reason="APScheduler is not installed")
    from apscheduler.executors import base, debug
    from apscheduler.schedulers.background import BackgroundScheduler

    from tenure.contrib.apscheduler import OnceExecutor

    class OneDayLater(datetime):
        @classmethod
        def now(cls, tz=None):
            return datetime.now(tz) + timedelta(days=1)

    class SlowNode:
        def once(self, *_):
            monkeypatch.setattr(base, "datetime", OneDayLater)
            return 1

    ran = []
    scheduler = BackgroundScheduler(timezone=timezone.utc)
    scheduler.start(paused=True)
    executor = OnceExecutor(debug.DebugExecutor(), SlowNode())
    executor.start(scheduler, "test")
    job = scheduler.add_job(lambda: ran.append(1), "cron", hour=3, id="j", misfire_grace_time=3600)
    executor.submit_job(job, [datetime.now(timezone.utc)])
    executor.shutdown()
    scheduler.shutdown()
    assert (ran, job.misfire_grace_time) == ([1], 3600)


@pytest.mark.suite("slow")
def test_celery_sends_every_interval_when_the_clocks_go_back(node, tmp_path):
    celery = pytest.importorskip("celery", reason="Celery is not installed")
    from tenure.contrib.celery import OnceScheduler

    app = celery.Celery(broker="memory://", set_as_current=False)
    app.conf.timezone = "Europe/Berlin"
    scheduler = OnceScheduler(app, schedule_filename=str(tmp_path / "beat"))
    sent = []
    scheduler.apply_async = lambda entry, **_: sent.append(entry.last_run_at)
    scheduler.node = node
    every, start = timedelta(minutes=20), datetime(2025, 10, 25, 23, tzinfo=timezone.utc)
    runs = [(start + n * every).astimezone(app.timezone) for n in range(12)]
    for last in runs:
        app.now = lambda last=last: (last.astimezone(timezone.utc) + every).astimezone(app.timezone)
        entry = scheduler.Entry(name="job", task="t", schedule=every, last_run_at=last, app=app)
        scheduler.apply_entry(entry)
    scheduler.close()
    assert sent == runs


@pytest.mark.suite("slow")
def test_celery_sends_only_claimed_ticks(node, tmp_path, caplog):
    celery = pytest.importorskip("celery", reason="Celery is not installed")
    from celery.schedules import crontab, schedule

    from tenure.contrib.celery import OnceScheduler

    app = celery.Celery(broker="memory://", set_as_current=False)
    sent = []

    def beat(number: int, via_node: tenure.Node) -> OnceScheduler:
        scheduler = OnceScheduler(app, schedule_filename=str(tmp_path / f"beat{number}"))
        scheduler.apply_async = lambda entry, **_: sent.append((number, entry.name))
        scheduler.node = via_node
        return scheduler

    def due(scheduler: OnceScheduler, entry_schedule: object, last: datetime, name: str) -> None:
        app.now = lambda: last + timedelta(hours=1)
        scheduler.apply_entry(
            scheduler.Entry(name=name, task="t", schedule=entry_schedule, last_run_at=last, app=app)
        )

    first, second = beat(1, node), beat(2, node)
    minute = timedelta(minutes=1)
    for hours in range(3):
        last = TICK + timedelta(hours=hours)
        # Each process last sent the task at a slightly different time.
        due(first, crontab(minute=0, app=app), last + minute / 60, "hourly")
        due(second, crontab(minute=0, app=app), last + minute / 30, "hourly")
        due(second, schedule(3600, app=app), last + 5 * minute, "interval")
        due(first, schedule(3600, app=app), last + 20 * minute, "interval")
    assert sent == [(1, "hourly"), (2, "interval")] * 3
    with tenure.connect(free_address(), request_timeout=0.1) as disconnected:
        third = beat(3, disconnected)
        due(third, crontab(minute=0, app=app), TICK + timedelta(days=1), "hourly")
        third.close()
    assert len(sent) == 6
    assert "cannot send hourly for" in caplog.text
    second.__dict__.pop("node")
    second.close()
    first.close()
    assert node.closed


@pytest.fixture
def apscheduler():
    """Yields a function that starts a scheduler on a node."""
    pytest.importorskip("apscheduler", reason="APScheduler is not installed")
    from apscheduler.executors.pool import ThreadPoolExecutor
    from apscheduler.schedulers.background import BackgroundScheduler

    from tenure.contrib.apscheduler import OnceExecutor

    started = []

    def start(node, **options):
        executor = OnceExecutor(ThreadPoolExecutor(), node, **options)
        defaults = {"misfire_grace_time": 3600}
        started.append(
            BackgroundScheduler(
                executors={"default": executor}, job_defaults=defaults, timezone="UTC"
            )
        )
        started[-1].start()
        return started[-1]

    yield start
    for scheduler in started:
        if scheduler.running:
            scheduler.shutdown()


@pytest.fixture
def cluster(tmp_path):
    with tenure.testing.Cluster(tmp_path / "cluster") as cluster:
        yield cluster


@pytest.fixture(params=["pause", "kill"])
def outage(request, cluster):
    """Two clients of a cluster that has lost its quorum, and the function that restores it."""
    nodes, leader = [cluster.connect() for _ in range(2)], cluster.leader()
    followers = [name for name in cluster.names if name != leader]
    getattr(cluster, request.param)(*followers)
    repair = cluster.resume if request.param == "pause" else cluster.restart
    return nodes, lambda: repair(*followers)


@pytest.mark.suite("integration")
def test_apscheduler_runs_a_tick_once_after_an_outage(apscheduler, outage, caplog):
    (nodes, repair), ran, now = outage, [], datetime.now(timezone.utc)
    schedulers = [apscheduler(node) for node in nodes]
    for scheduler in schedulers:
        scheduler.add_job(lambda: ran.append(1), "date", run_date=now, id="bill")
    wait_until(lambda: caplog.text.count("cannot start bill") == 2)
    repair()
    wait_until(lambda: ran)
    for scheduler in schedulers:
        scheduler.shutdown()
    assert ran == [1]


@pytest.mark.suite("slow")
def test_apscheduler_reports_a_missed_run_if_it_stops_in_an_outage(apscheduler, outage, caplog):
    scheduler = apscheduler(outage[0][0])
    scheduler.add_job(print, id="bill")
    wait_until(lambda: "cannot start bill" in caplog.text)
    scheduler.shutdown()
    assert "missed the run of bill" in caplog.text


def test_apscheduler_runs_a_job_now_and_keeps_namespaces_apart(apscheduler, node):
    for namespace in ("shop", "billing"):
        ran, now = queue.SimpleQueue(), datetime.now(timezone.utc)
        job = apscheduler(node, namespace=namespace).add_job(
            ran.put,
            "interval",
            [1],
            days=1,
            id="sync",
            next_run_time=now - timedelta(seconds=1),
            max_instances=2,
        )
        ran.get(timeout=LIMIT)
        job.modify(next_run_time=now)
        ran.get(timeout=LIMIT)


async def test_apscheduler_does_not_block_the_event_loop():
    pytest.importorskip("apscheduler", reason="APScheduler is not installed")
    from apscheduler.executors.asyncio import AsyncIOExecutor
    from apscheduler.schedulers.asyncio import AsyncIOScheduler

    from tenure.contrib.apscheduler import OnceExecutor

    class NodeThatNeedsTheLoop:
        def once(self, *_):
            return asyncio.run_coroutine_threadsafe(asyncio.sleep(0, 1), loop).result(LIMIT)

    async def job():
        ran.set()

    loop, ran = asyncio.get_running_loop(), asyncio.Event()
    executor = OnceExecutor(AsyncIOExecutor(), NodeThatNeedsTheLoop())
    scheduler = AsyncIOScheduler(executors={"default": executor}, timezone="UTC")
    scheduler.add_job(job, id="job", misfire_grace_time=None)
    scheduler.start()
    await asyncio.wait_for(ran.wait(), LIMIT / 2)
    scheduler.shutdown()


@pytest.mark.suite("slow")
@pytest.mark.parametrize("kind", ["interval", "hourly", "minutely"])
def test_celery_beats_with_old_files_send_one_catch_up_task(node, tmp_path, kind):
    celery = pytest.importorskip("celery", reason="Celery is not installed")
    from celery.schedules import crontab

    from tenure.contrib.celery import OnceScheduler

    app, sent = celery.Celery(broker="memory://", set_as_current=False), []
    app.now = lambda: TICK + timedelta(minutes=20, seconds=5)
    schedule = {
        "interval": 3600,
        "hourly": crontab(minute=0, app=app),
        "minutely": crontab(app=app),
    }
    for days in (400, 3, 0.1):
        scheduler = OnceScheduler(app, schedule_filename=str(tmp_path / f"beat{days}"))
        scheduler.node, scheduler.apply_async = node, lambda entry, **_: sent.append(entry)
        last = TICK - timedelta(days=days)
        scheduler.apply_entry(
            scheduler.Entry(
                name="job", task="t", schedule=schedule[kind], last_run_at=last, app=app
            )
        )
        del scheduler.node
        scheduler.close()
    assert len(sent) == 1


def start_beat(name, node, path, sent):
    """Returns a Celery scheduler that has just tried to send its task."""
    celery = pytest.importorskip("celery", reason="Celery is not installed")
    from tenure.contrib.celery import OnceScheduler

    app = celery.Celery(name, broker="memory://", set_as_current=False)
    app.conf.result_expires = None
    scheduler = OnceScheduler(app, schedule_filename=str(path))
    scheduler.node, scheduler.apply_async = node, lambda *_, **__: sent.append(name)
    scheduler.add(name="cleanup", task="t", schedule=3600, last_run_at=TICK)
    scheduler.tick()
    return scheduler


@pytest.mark.suite("slow")
def test_celery_refuses_only_the_schedules_that_have_no_fixed_times(node, tmp_path, caplog):
    celery = pytest.importorskip("celery", reason="Celery is not installed")
    from celery.schedules import BaseSchedule, crontab

    from tenure.contrib.celery import OnceScheduler

    class OnlyIsDue(BaseSchedule):
        pass

    class Relative(BaseSchedule):
        def remaining_estimate(self, last_run_at):
            return last_run_at + timedelta(minutes=7) - self.now()

    class Hourly(BaseSchedule):
        def remaining_estimate(self, last_run_at):
            return last_run_at.replace(minute=0, second=0) + timedelta(hours=1) - self.now()

    class Workdays(crontab):
        pass

    app = celery.Celery(broker="memory://", set_as_current=False)
    app.now = lambda: TICK
    scheduler, sent = OnceScheduler(app, schedule_filename=str(tmp_path / "beat")), []
    scheduler.node, scheduler.apply_async = node, lambda entry, **_: sent.append(entry.name)
    for schedule in (OnlyIsDue(), Relative(), Hourly(), Workdays(minute=0)) * 2:
        name, last = type(schedule).__name__, TICK - timedelta(hours=1)
        scheduler.apply_entry(
            scheduler.Entry(name=name, task="t", schedule=schedule, last_run_at=last, app=app)
        )
    scheduler.close()
    assert sent == ["Hourly", "Workdays"]
    assert "cannot send OnlyIsDue: its schedule" in caplog.text
    assert "cannot send Relative: its schedule" in caplog.text


@pytest.mark.suite("slow")
def test_celery_keeps_applications_apart(node, tmp_path):
    sent = []
    for beat in [start_beat(name, node, tmp_path / name, sent) for name in ("shop", "billing")]:
        beat.close()
    assert sent == ["shop", "billing"]


@pytest.mark.suite("slow")
def test_celery_sends_a_task_once_after_an_outage(outage, tmp_path):
    (nodes, repair), sent = outage, []
    beats = [start_beat("shop", node, tmp_path / node.node_id, sent) for node in nodes]
    assert sent == []
    repair()
    for beat in beats:
        wait_until(lambda beat=beat: beat.tick() > 1)
        beat.close()
    assert sent == ["shop"]


def test_apscheduler_reports_a_claimed_run_that_cannot_start(node):
    pytest.importorskip("apscheduler")
    from apscheduler.events import EVENT_JOB_MISSED
    from apscheduler.executors.pool import ThreadPoolExecutor
    from apscheduler.schedulers.background import BackgroundScheduler

    from tenure.contrib.apscheduler import OnceExecutor

    pool, missed = ThreadPoolExecutor(), queue.Queue()
    pool.shutdown()
    scheduler = BackgroundScheduler(executors={"default": OnceExecutor(pool, node)}, timezone="UTC")
    scheduler.add_listener(missed.put, EVENT_JOB_MISSED)
    scheduler.start()
    scheduler.add_job(print, id="job", misfire_grace_time=None)
    assert missed.get(timeout=LIMIT).job_id == "job"
    # APScheduler's thread raises an exception if a shutdown precedes its removal of the job.
    wait_until(lambda: not scheduler.get_jobs())
    scheduler.shutdown()
