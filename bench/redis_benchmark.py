"""Compares the throughput of two server configurations with alternating redis-benchmark runs."""

from __future__ import annotations

import csv
import io
import os
import statistics
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from report import report

REQUESTS = int(os.environ.get("REQUESTS", "40000"))
# redis-benchmark arguments per workload. Random keys avoid contention between clients.
WORKLOADS = {
    "set, 50 clients": ["-c", "50", "-t", "set"],
    "set, 50 clients, pipelines of 16": ["-c", "50", "-P", "16", "-t", "set"],
}
# The server and the load generator use separate CPUs, so that they do not compete.
CAN_PIN = (os.cpu_count() or 1) > 1


@dataclass
class Sample:
    requests_per_second: float
    cpu_us: float  # Server CPU time per request.


# Runs one workload, given its redis-benchmark arguments.
Run = Callable[[list[str]], Sample]


def cpu_seconds(pid: int) -> float:
    tasks = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(task.read_text().split()[0]) for task in tasks) / 1e9


def pin_server(pid: int) -> None:
    if CAN_PIN:
        command = ["taskset", "-a", "-c", "-p", "0", str(pid)]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def measure(pid: int, port: int, arguments: list[str], requests: int = REQUESTS) -> Sample:
    command = ["taskset", "-c", "1"] if CAN_PIN else []
    command += ["redis-benchmark", "-p", str(port), "-n", str(requests), "-r", "100000", "--csv"]
    before = cpu_seconds(pid)
    output = subprocess.run(command + arguments, capture_output=True, text=True, check=True).stdout
    used = cpu_seconds(pid) - before
    rows = list(csv.DictReader(io.StringIO(output)))
    return Sample(float(rows[-1]["rps"]), 1e6 * used / requests)


def compare(name: str, ours: Run, reference: str, theirs: Run, rounds: int) -> None:
    """Reports throughput and CPU time for each workload. ``name`` has a ``{}`` for the workload."""
    for workload, arguments in WORKLOADS.items():
        samples: dict[Run, list[Sample]] = {ours: [], theirs: []}
        for number in range(rounds + 1):
            # Alternate which configuration runs first. Round 0 is a warm-up.
            for run in (ours, theirs) if number % 2 else (theirs, ours):
                sample = run(arguments)
                if number > 0:
                    samples[run].append(sample)
        for label, unit, field in (
            (workload, "requests/s", "requests_per_second"),
            (f"{workload}, server CPU per request", "us", "cpu_us"),
        ):
            a, b = ([getattr(sample, field) for sample in samples[run]] for run in (ours, theirs))
            # Pairing adjacent runs cancels out drift in machine speed.
            ratio = statistics.median(x / y for x, y in zip(a, b, strict=True))
            medians = statistics.median(a), statistics.median(b)
            report(
                name.format(label), unit, medians[0], reference, medians[1], ratio=ratio, n=rounds
            )
