"""Measures client workers on three members that run no orchestrator."""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from members import SCHEDULES, Member, cluster
from report import report

import tenure

WORKERS = int(os.environ.get("WORKERS", "200"))
PROCESSES = 4
PERIOD = 60
"""Seconds between the ticks of a schedule, and the length of the measurement."""
FEW_SCHEDULES = 100


def traffic(process: Member) -> int:
    """Returns the bytes that a process has sent and received on its open TCP connections."""
    command = ["ss", "--tcp", "--info", "--numeric", "--processes", "--oneline"]
    sockets = subprocess.check_output(command, text=True).splitlines()
    own = " ".join(line for line in sockets if f"pid={process.process.pid}," in line)
    return sum(map(int, re.findall(r"bytes_(?:sent|received):(\d+)", own)))


def resident_mb(member: Member) -> float:
    pages = int(Path(f"/proc/{member.process.pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") / 1e6


def define(orch: tenure.orchestrator.Orchestrator, numbers: range) -> None:
    """Defines schedules whose ticks are spread evenly over the period."""

    def put(number: int) -> None:
        anchor_ms = number * 7919 % (PERIOD * 1000)
        orch.schedule(f"s{number}", "late", scope="singleton", every=PERIOD, anchor_ms=anchor_ms)

    with ThreadPoolExecutor(16) as pool:
        list(pool.map(put, numbers))


def measure(schedules: int, members: list[Member], hosts: list[Member], idle: Member) -> float:
    """Reports one period. Returns the traffic of the idle worker, in bytes per second."""
    name = f"orchestrator.clients.{schedules}_schedules"
    begin = time.time()
    cpu, sent = [member.call("cpu") for member in members], traffic(idle)
    time.sleep(PERIOD)
    rate = (traffic(idle) - sent) / PERIOD
    cpu = [member.call("cpu") - before for member, before in zip(members, cpu, strict=True)]
    delays: dict[str, float] = {}
    while len(delays) < schedules:
        if time.time() > begin + 5 * PERIOD:
            raise RuntimeError(f"{len(delays)} handlers started for {schedules} schedules")
        time.sleep(1)
        for schedule, tick, delay in (start for host in hosts for start in host.call("take_ticks")):
            if begin <= tick < begin + PERIOD:
                if schedule in delays:
                    raise RuntimeError(f"a tick of {schedule} has started twice")
                delays[schedule] = delay
    ordered = sorted(delays.values())
    for label, share in (("p50", 0.5), ("p99", 0.99), ("max", 1)):
        delay = ordered[int(share * (schedules - 1))]
        report(f"{name}.start_delay_{label}", "ms", 1000 * delay, n=schedules)
    report(f"{name}.busiest_member_cpu", "%", 100 * max(cpu) / PERIOD, n=WORKERS)
    report(f"{name}.all_members_cpu", "%", 100 * sum(cpu) / PERIOD, n=WORKERS)
    report(f"{name}.largest_member_memory", "MB", max(map(resident_mb, members)), n=WORKERS)
    return rate


def main() -> None:
    with cluster() as (members, address), contextlib.ExitStack() as stack:
        orch = stack.enter_context(tenure.connect(address)).orchestrator()
        idle, *hosts = (Member({"connect": address}) for _ in range(1 + PROCESSES))
        for process in (idle, *hosts):
            stack.callback(process.process.kill)
        for host in hosts:
            host.call("start_workers", address, WORKERS // PROCESSES)
        # One of the others is the driver by now. No schedule has a task for this worker.
        idle.call("open_idle")
        define(orch, range(FEW_SCHEDULES))
        few = measure(FEW_SCHEDULES, members, hosts, idle)
        define(orch, range(FEW_SCHEDULES, SCHEDULES))
        many = measure(SCHEDULES, members, hosts, idle)
        reference = f"with {FEW_SCHEDULES} schedules"
        report("orchestrator.clients.idle_worker_traffic", "B/s", many, reference, few)


if __name__ == "__main__":
    main()
