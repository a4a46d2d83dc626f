"""Runs redis-benchmark against one server, alternating its gate on and off. Prints medians."""

from __future__ import annotations

import csv
import io
import os
import statistics
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from kvgate import Granter, Server
from report import report

REQUESTS = int(os.environ.get("REQUESTS", "40000"))
# redis-benchmark arguments per workload. Random keys avoid contention between clients.
WORKLOADS = {
    "set, 50 clients": ["-c", "50", "-t", "set"],
    "set, 50 clients, pipelines of 16": ["-c", "50", "-P", "16", "-t", "set"],
}


@dataclass
class Sample:
    requests_per_second: float
    cpu_us: float  # Server CPU time per request.


def cpu_seconds(server: Server) -> float:
    assert server.process is not None
    tasks = Path(f"/proc/{server.process.pid}/task").glob("*/schedstat")
    return sum(int(task.read_text().split()[0]) for task in tasks) / 1e9


def pinned(cpu: int) -> list[str]:
    """Returns the command prefix that pins a process to one CPU.

    The server and the load generator use separate CPUs, so that they do not compete.
    """
    return ["taskset", "-c", str(cpu)] if (os.cpu_count() or 1) > 1 else []


def measure(server: Server, mode: str, arguments: list[str]) -> Sample:
    server.command("CONFIG", "SET", "master-lease-mode", mode)
    command = [
        *pinned(1),
        "redis-benchmark",
        "-p",
        str(server.port),
        "-n",
        str(REQUESTS),
        "-r",
        "100000",
        "--csv",
        *arguments,
    ]
    before = cpu_seconds(server)
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    used = cpu_seconds(server) - before
    rows = list(csv.DictReader(io.StringIO(output)))
    return Sample(float(rows[-1]["rps"]), 1e6 * used / REQUESTS)


def compare(name: str, unit: str, on: list[float], off: list[float]) -> None:
    report(
        f"server: {name}, gate on",
        unit,
        statistics.median(on),
        "gate disabled",
        statistics.median(off),
        # Pairing adjacent runs cancels out drift in machine speed.
        ratio=statistics.median(a / b for a, b in zip(on, off, strict=True)),
        n=len(on),
    )


def main() -> None:
    rounds = int(sys.argv[1])
    with tempfile.TemporaryDirectory(prefix="kvgate-bench-") as directory:
        # The server owns all slots, so no client is redirected.
        server = Server(Path(directory), "a", workers="1").start()
        try:
            assert server.process is not None
            if pinned(0):
                subprocess.run(
                    [*pinned(0)[:1], "-a", "-c", "-p", "0", str(server.process.pid)],
                    check=True,
                    stdout=subprocess.DEVNULL,
                )
            with Granter(server, 1, 5_000):
                for name, arguments in WORKLOADS.items():
                    on: list[Sample] = []
                    off: list[Sample] = []
                    for number in range(rounds + 1):
                        # Alternate which mode runs first. Round 0 is a warm-up.
                        for samples, mode in ((on, "block-write"), (off, "disabled"))[
                            :: 1 if number % 2 else -1
                        ]:
                            sample = measure(server, mode, arguments)
                            if number > 0:
                                samples.append(sample)
                    compare(
                        name,
                        "requests/s",
                        [s.requests_per_second for s in on],
                        [s.requests_per_second for s in off],
                    )
                    compare(
                        f"{name}, server CPU per request",
                        "us",
                        [s.cpu_us for s in on],
                        [s.cpu_us for s in off],
                    )
        finally:
            server.kill()


if __name__ == "__main__":
    main()
