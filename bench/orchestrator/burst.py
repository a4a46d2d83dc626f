"""Measures a burst of runs that are due in the same second, beside a gate with a short lease."""

from __future__ import annotations

import contextlib
import subprocess
import sys
import threading
import time
from collections.abc import Iterator

from members import SCHEDULES, Member, call_all, cluster
from report import report

import tenure

BUSY_PROCESSES = 8
GATE_TTL = 2.0
DEFINITION_TIME = 10 + SCHEDULES / 400
"""Seconds from the first definition to the tick."""
TIMEOUT = 600


@contextlib.contextmanager
def busy_cpus(count: int) -> Iterator[None]:
    processes = [subprocess.Popen([sys.executable, "-c", "while True: pass"]) for _ in range(count)]
    try:
        yield
    finally:
        for process in processes:
            process.kill()
            process.wait()


def operations(members: list[Member]) -> int:
    """Returns the number of claims, renewals and results that were sent, even if in vain."""
    statuses = [member.call("status") for member in members]
    claims = sum(sum(status["metrics"]["proposals"].values()) for status in statuses)
    counts = statuses[0]["counts"]
    return claims + counts["renewals"] + counts["succeeded"] + counts["stale_tokens"]


def burst(name: str, members: list[Member], gate: tenure.Gate, busy_processes: int) -> None:
    due = int(time.time() + DEFINITION_TIME)
    fields = {"tasks": "late", "scope": "singleton", "every": 86_400, "anchor_ms": due * 1000}
    call_all(members, "put", [{"schedule_id": f"s{i}", **fields} for i in range(SCHEDULES)])
    if time.time() > due - 2:
        raise RuntimeError("the schedules were not defined in time; lower SCHEDULES")
    before = operations(members)
    time.sleep(due - 1 - time.time())
    checks: list[bool] = []
    done = threading.Event()

    def check_gate() -> None:
        while not done.wait(0.01):
            checks.append(gate.check())

    with busy_cpus(busy_processes):
        checker = threading.Thread(target=check_gate)
        checker.start()
        while time.time() < due + TIMEOUT:
            time.sleep(0.5)
            if sum(member.call("start_count") for member in members) >= SCHEDULES:
                break
        time.sleep(2)
        done.set()
        checker.join()
    starts = [start for member in members for start in member.call("take_starts")]
    if not len(starts) == len({schedule for schedule, _ in starts}) == SCHEDULES:
        raise RuntimeError(f"{len(starts)} handlers started for {SCHEDULES} schedules")
    delays = sorted(delay for _, delay in starts)
    for label, share in (("p50", 0.5), ("p99", 0.99), ("max", 1)):
        report(
            f"{name}.start_delay_{label}", "s", delays[int(share * (SCHEDULES - 1))], n=SCHEDULES
        )
    per_run = (operations(members) - before) / SCHEDULES
    report(f"{name}.operations_per_run", "1", per_run, "minimum", 3, n=SCHEDULES)
    report(f"{name}.gate_closed", "checks", checks.count(False), n=len(checks))


def main() -> None:
    with cluster() as (members, address), tenure.connect(address) as client:
        for member in members:
            member.call("open")
        gate = client.gate("writes")
        gate.hold("primary", ttl=GATE_TTL)
        gate.wait(timeout=TIMEOUT)
        burst("orchestrator.burst.idle", members, gate, 0)
        burst("orchestrator.burst.busy", members, gate, BUSY_PROCESSES)


if __name__ == "__main__":
    main()
