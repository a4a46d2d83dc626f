"""Measures the orchestrator on three member processes, and over a year of virtual time."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from report import report

import tenure

SCHEDULES = int(os.environ.get("SCHEDULES", "10000"))
SECONDS_EACH = float(os.environ.get("SECONDS_EACH", "20"))
DAYS = int(os.environ.get("DAYS", "365"))
BURST = 2_000
START = "2026-01-01T00:00:00+00:00"


class Member:
    def __init__(self, settings: dict[str, Any]) -> None:
        program = [sys.executable, str(Path(__file__).with_name("member.py")), json.dumps(settings)]
        self.process = subprocess.Popen(
            program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.lock = threading.Lock()

    def call(self, *request: Any) -> Any:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        with self.lock:
            self.process.stdin.write(json.dumps(request) + "\n")
            self.process.stdin.flush()
            line = self.process.stdout.readline()
        if not line:
            raise RuntimeError("a member exited")
        return json.loads(line)


def call_all(members: list[Member], method: str, items: list[Any]) -> None:
    """Splits the items among the members and calls them concurrently."""
    threads = [
        threading.Thread(target=m.call, args=(method, items[i :: len(members)]))
        for i, m in enumerate(members)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def schedule(number: int, **fields: Any) -> dict[str, Any]:
    return {
        "schedule_id": f"s{number}",
        "tasks": "nothing",
        "scope": "singleton",
        "lease": 60,
        **fields,
    }


def counts(member: Member) -> dict[str, int]:
    return member.call("status")["counts"]


def claims(members: list[Member]) -> None:
    """Measures claims per second when many schedules are due at once."""
    call_all(members, "put", [schedule(i, every=10) for i in range(BURST)])
    best = 0.0
    for _ in range(3):
        # Read the counter just before a tick, when the previous burst has finished.
        while time.time() % 10 < 9:
            time.sleep(0.01)
        tick = (time.time() // 10 + 1) * 10
        before = counts(members[0])["claimed"]
        while counts(members[0])["claimed"] < before + BURST and time.time() < tick + 9:
            time.sleep(0.005)
        best = max(best, BURST / (time.time() - tick))
    report("orchestrator.claims", "1/s", best, "target", 2_000, n=BURST)
    call_all(members, "remove", [f"s{i}" for i in range(BURST)])


def lag(members: list[Member]) -> None:
    """Measures start lag when a run is due every few milliseconds."""
    anchor = int(time.time())
    call_all(
        members,
        "put",
        [
            schedule(i, every=60, anchor_ms=anchor * 1000 + i * 60_000 // SCHEDULES)
            for i in range(SCHEDULES)
        ],
    )
    before = [m.call("status")["metrics"]["started"] for m in members]
    time.sleep(SECONDS_EACH)
    status = [m.call("status") for m in members]
    started = sum(s["metrics"]["started"] for s in status) - sum(before)
    p99 = max(s["start_lag_p99_ms"] for s in status)
    report("orchestrator.start_lag_p99", "ms", p99, "target", 50, n=started)
    call_all(members, "remove", [f"s{i}" for i in range(SCHEDULES)])


def cpu_usage(members: list[Member]) -> list[float]:
    """Returns each member's CPU usage, as a percentage of one core."""
    before, start = [m.call("cpu") for m in members], time.monotonic()
    time.sleep(SECONDS_EACH)
    elapsed = time.monotonic() - start
    return [(m.call("cpu") - b) / elapsed * 100 for m, b in zip(members, before, strict=True)]


def idle(members: list[Member], baseline: list[float]) -> None:
    call_all(members, "put", [schedule(i, cron="0 3 1 1 *") for i in range(SCHEDULES)])
    time.sleep(2)
    usage = cpu_usage(members)
    report("orchestrator.idle_cpu", "% of a core", max(usage), "target", 0.5)
    report("orchestrator.idle_cpu_baseline", "% of a core", max(baseline))
    # Average over all members: the leader uses more CPU, and leadership may have changed.
    added = (sum(usage) - sum(baseline)) / len(usage)
    report("orchestrator.idle_cpu_overhead", "% of a core", added, "target", 0.5)
    members[0].call("put", [schedule(-1, cron="*/7 * * * *")])
    mean = min(members[0].call("next", "s-1", 100_000) for _ in range(3))
    report("orchestrator.next_fire", "us", mean * 1e6, "target", 2)
    call_all(members, "remove", [f"s{i}" for i in range(SCHEDULES)])


def gaps(members: list[Member], count: int, name: str) -> None:
    """Measures the time from the end of one run to the start of the next."""
    spans: list[list[float]] = []
    deadline = time.monotonic() + 60
    while len(spans) < count and time.monotonic() < deadline:
        time.sleep(0.2)
        spans = sorted(span for m in members for span in m.call("run_spans"))
    delays = sorted(b[0] - a[1] for a, b in itertools.pairwise(spans))
    p50, p99 = (delays[len(delays) * percent // 100] * 1e3 for percent in (50, 99))
    report(f"orchestrator.{name}_p50", "ms", p50, n=len(spans))
    report(f"orchestrator.{name}_p99", "ms", p99, "target", 100, n=len(spans))


def wake(members: list[Member]) -> None:
    """Measures the wake-up latency of runs queued on one schedule, and on a shared budget."""
    members[0].call(
        "put", [{"schedule_id": "one", "tasks": "timed", "scope": "singleton", "lease": 60}]
    )
    members[0].call("trigger", "one", 200, time.time())
    gaps(members, 200, "wake_up")
    for member in members:
        member.call("clear_spans")
    members[0].call("budget", "disk", 1)
    many = [
        {
            "schedule_id": f"b{i}",
            "tasks": "timed",
            "scope": "singleton",
            "lease": 60,
            "budgets": {"disk": 1},
        }
        for i in range(200)
    ]
    call_all(members, "put", many)
    members[0].call("trigger", "b{}", 200, time.time())
    gaps(members, 200, "budget_wake_up")


def year() -> None:
    start = time.monotonic()
    with tenure.orchestrator.Simulation(START, seed=1) as sim:
        orch, count = sim.orchestrator(), 0

        @orch.task("work")
        def work(_task: tenure.orchestrator.Task) -> None:
            nonlocal count
            count += 1

        orch.schedule("minutely", "work", cron="* * * * *", scope="singleton")
        sim.run(days=DAYS)
        digest = orch.status()["history_digest"]
        report("orchestrator.virtual_year", "s", time.monotonic() - start, "target", 60, n=count)
    golden = Path(__file__).parents[2] / "tests/golden/journal-year.txt"
    if DAYS == 365 and digest != golden.read_text().strip():
        raise SystemExit(f"the digest differs from the golden file: {golden.read_text().strip()}")


@contextlib.contextmanager
def cluster() -> Iterator[tuple[list[Member], str]]:
    """Starts three members. Yields them, and an address for clients."""
    ports = []
    for _ in range(3):
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            ports.append(probe.getsockname()[1])
    peers = ",".join(f"n{i}=127.0.0.1:{port}" for i, port in enumerate(ports))
    base = os.environ.get("BENCH_DIR")
    with tempfile.TemporaryDirectory(dir=base) as directory:
        members = [
            Member(
                {
                    "node_id": f"n{i}",
                    "data_dir": f"{directory}/n{i}",
                    "listen": f"127.0.0.1:{port}",
                    "peers": peers,
                }
            )
            for i, port in enumerate(ports)
        ]
        try:
            for member in members:
                member.call("cpu")
            yield members, f"127.0.0.1:{ports[0]}"
        finally:
            for member in members:
                member.process.kill()
                member.process.wait()


def main() -> None:
    year()
    with cluster() as (members, _):
        time.sleep(2)
        baseline = cpu_usage(members)
        for member in members:
            member.call("open")
        # Measure lag first, because its percentiles are cumulative.
        lag(members)
        idle(members, baseline)
        wake(members)
        claims(members)


if __name__ == "__main__":
    main()
