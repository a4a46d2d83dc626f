"""Compares three members of Tenure with three servers of etcd and of ZooKeeper, from outside.

One driver loads each system in turn, so that all three see the same machine. The results go to
standard output, and the tables of the performance page to standard error.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import statistics
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from report import report
from systems import Etcd, System, Tenure, ZooKeeper

CALLERS = ("asynchronous", "blocking")
# Loops, and the connections that they share.
SHAPES = ((1, 1), (8, 8), (64, 8), (64, 64))
FAULTS = {"leader killed": signal.SIGKILL, "leader frozen": signal.SIGSTOP}
# The results of the driver's workload `spaced`.
LATENCIES = {
    "lock_p50_us": "lock, p50",
    "lock_p99_us": "lock, p99",
    "pair_p50_us": "lock pair, p50",
}
NATIVE_WARM_UP_S = 1
QUEUED_CLIENTS = 8


@dataclass(frozen=True)
class Table:
    title: str
    unit: str
    best: Callable[[Sequence[float]], float]


PAIRS = Table("lock pairs per second", "1/s", max)
HANDOFFS = Table("handoffs per second", "1/s", max)
SERVER_CPU = Table("server CPU per lock pair, µs", "us", min)
CLIENT_CPU = Table("client CPU per lock pair, µs", "us", min)
LATENCY = Table("latency with one lock every 10 ms, µs", "us", min)
FAILOVER = Table("time to the next grant, ms", "ms", min)


def rounded(value: float) -> str:
    """Formats a value with at most three significant digits."""
    return f"{float(f'{value:.3g}'):,.0f}"


class Results:
    """The samples of each table, row and system. Tenure is the first system."""

    def __init__(self, systems: Sequence[System]) -> None:
        self._systems = systems
        self._samples = defaultdict(lambda: defaultdict(lambda: defaultdict(list)))

    def add(self, table: Table, row: str, system: System, value: float) -> None:
        self._samples[table][row][system].append(value)

    def print(self, suite: str) -> None:
        ours, *peers = self._systems
        for table, rows in self._samples.items():
            header = [table.title, *(system.label for system in self._systems)]
            header += ["ratio to the best peer"] if peers else []
            lines = [f"| {' | '.join(header)} |", "|---" * len(header) + "|"]
            for row, samples in rows.items():
                name, count = f"{suite}: {table.title.partition(',')[0]}, {row}", len(samples[ours])
                mine, *theirs = (statistics.median(samples[system]) for system in self._systems)
                cells = [row, *map(rounded, [mine, *theirs])]
                for peer, value in zip(peers, theirs, strict=True):
                    report(name, table.unit, mine, peer.label, value, n=count)
                if peers:
                    ratio = mine / table.best(theirs)
                    digits = ".1f" if ratio >= 1 else ".2g"
                    cells.append(f"{ratio:{digits}} \N{MULTIPLICATION SIGN}")
                else:
                    report(name, table.unit, mine, n=count)
                lines.append(f"| {' | '.join(cells)} |")
            print("", *lines, sep="\n", file=sys.stderr, flush=True)


def pairs(systems: Sequence[System], options: argparse.Namespace) -> None:
    for system in systems:
        seconds = options.warm_up if isinstance(system, ZooKeeper) else NATIVE_WARM_UP_S
        system.load("asynchronous", 64, 8, seconds * 0.75)
        system.load("handoffs", QUEUED_CLIENTS, seconds * 0.25)
    results = Results(systems)
    for number in range(1, options.rounds + 1):
        print(f"round {number} of {options.rounds}", file=sys.stderr, flush=True)
        for callers in options.callers:
            for loops, connections in SHAPES:
                row = f"{loops} on {connections}, {callers}"
                for system in systems:
                    result = system.load(callers, loops, connections, options.seconds)
                    results.add(PAIRS, row, system, result["per_second"])
                    results.add(SERVER_CPU, row, system, result["server_us"])
                    results.add(CLIENT_CPU, row, system, result["client_us"])
        for system in systems:
            for key, value in system.load("spaced", options.seconds).items():
                results.add(LATENCY, LATENCIES[key], system, value)
        for system in systems:
            result = system.load("handoffs", QUEUED_CLIENTS, options.seconds)
            results.add(HANDOFFS, f"among {QUEUED_CLIENTS} clients", system, result["per_second"])
    results.print(options.name)


def failover(systems: Sequence[System], options: argparse.Namespace) -> None:
    results = Results(systems)
    for number in range(1, options.rounds + 1):
        for row, fault in FAULTS.items():
            for system in systems:
                ms = system.fail_over(fault)
                results.add(FAILOVER, row, system, ms)
                print(f"round {number}, {row}, {system.label}: {ms:.0f} ms", file=sys.stderr)
    results.print("failover")


def main() -> None:
    workloads = {"pairs": pairs, "failover": failover}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workload", choices=workloads)
    for name, meaning in {
        "driver": "the program in driver/",
        "command": "the program `tenure`",
        "peers": "the directory of peers.sh; without it, only Tenure is measured",
    }.items():
        default = os.environ.get(f"TENURE_BENCH_{name.upper()}")
        parser.add_argument(f"--{name}", type=Path, default=default, help=meaning)
    parser.add_argument("--data", type=Path, help="a directory on the disk to be measured")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=1.0, help="of each measurement")
    parser.add_argument("--warm-up", type=float, default=60, help="seconds, for the JVM")
    parser.add_argument("--callers", nargs="+", choices=CALLERS, default=CALLERS)
    parser.add_argument("--tls", action="store_true", help="use mutual TLS on every connection")
    parser.add_argument("--name", default="cluster", help="the prefix of the results of `pairs`")
    options = parser.parse_args()

    # The servers must also stop if this process is terminated.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.ExitStack() as stack:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.data)))
        systems: list[System] = [Tenure(data, options.driver, options.command)]
        if options.peers:
            systems += [peer(data, options.driver, options.peers) for peer in (Etcd, ZooKeeper)]
        for system in systems:
            if options.tls:
                system.enable_tls()
            stack.enter_context(system)
        workloads[options.workload](systems, options)


if __name__ == "__main__":
    main()
