"""Measures the write downtime that a client sees in switchovers and failovers.

Each mode uses a replica group of three servers with embedded cluster members and default settings.
``ROUNDS`` sets the number of switchovers. There are a quarter as many failovers.
"""

from __future__ import annotations

import statistics
import sys
import tempfile
import time
from pathlib import Path

from elected import GROUP, LEASE_TTL_MS, NAMES, Trio
from kvgate import wait_until
from report import report
from writer import Writer

SWITCHOVER_TARGET_MS = 20.0
FAILOVER_TARGET_MS = LEASE_TTL_MS + 500.0
# Duration of the undisturbed load before each sample.
SETTLE_S = 0.3


def settle(trio: Trio) -> str:
    """Waits until all replicas are in sync and follow the primary. Returns the primary."""
    trio.wait_in_sync()
    primary = trio.wait_primary(NAMES)
    end = trio.servers[primary].position()
    wait_until(lambda: all(s.position() >= end for s in trio.servers.values()), 60, "replication")
    time.sleep(SETTLE_S)
    return primary


def switch_over(trio: Trio, writer: Writer) -> float:
    """Switches over to the next server. Returns the write pause, in milliseconds."""
    successor = NAMES[(NAMES.index(settle(trio)) + 1) % len(NAMES)]
    started = time.monotonic()
    trio.operator.groups.switchover(GROUP, to=successor, timeout=60)
    wait_until(lambda: writer.port == trio.servers[successor].port, 60, "the next write")
    return writer.longest_gap(started, time.monotonic())


def fail_over(trio: Trio, writer: Writer) -> float:
    """Kills the primary. Returns the time to the next acknowledged write, in milliseconds."""
    primary = trio.servers[settle(trio)]
    killed = time.monotonic()
    primary.kill()
    wait_until(lambda: writer.port != primary.port, 60, "the next write")
    downtime = writer.longest_gap(killed, time.monotonic())
    primary.start()
    return downtime


def measure(directory: Path, mode: str, rounds: int) -> None:
    with Trio(directory, mode=mode) as trio, Writer(trio.servers.values(), "counter") as writer:
        pauses = [switch_over(trio, writer) for _ in range(rounds)]
        name = f"shards: write pause of a switchover, {mode}, p50"
        report(name, "ms", statistics.median(pauses), "target", SWITCHOVER_TARGET_MS, n=rounds)
        downtimes = [fail_over(trio, writer) for _ in range(max(1, rounds // 4))]
        for label, value in (("p50", statistics.median(downtimes)), ("max", max(downtimes))):
            name = f"shards: write downtime after a primary crash, {mode}, {label}"
            report(name, "ms", value, "lease TTL + 0.5 s", FAILOVER_TARGET_MS, n=len(downtimes))


def main() -> None:
    for mode in ("sync", "async"):
        with tempfile.TemporaryDirectory(prefix="kvgate-bench-") as directory:
            measure(Path(directory), mode, int(sys.argv[1]))


if __name__ == "__main__":
    main()
