"""Migrates slots between real servers and measures the impact on clients.

Two groups of two servers sync each write to disk, and copy at most 2 MB/s. ``ROUNDS`` sets the
number of samples.
"""

from __future__ import annotations

import contextlib
import csv
import itertools
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from elastic import ElasticCluster
from kvgate import wait_until
from report import report
from writer import Writer

import tenure
from cluster import Cluster

KEYS = int(os.environ.get("KEYS", "20000"))
SECONDS = 4  # Approximate duration of one load run.
SIZE = 512
# The migrated slot range. The background load writes to other slots.
FIRST, LAST = 4_000, 4_999
# Throttle copying, to leave most of the disk bandwidth to clients.
SETTINGS = {"shards_wait_ms": "60000", "copy_mb_s": "2"}


def key_in(slot: int) -> str:
    """Returns a hash tag that maps to the slot."""
    return next(f"{{{n}}}" for n in itertools.count() if tenure.shards.key_slot(str(n)) == slot)


def fill(cluster: ElasticCluster) -> None:
    """Writes the data to migrate."""
    tags = [key_in(slot) for slot in range(FIRST, LAST, 100)]
    value = "x" * SIZE
    with cluster.wait_primary(cluster.owner(FIRST)).client() as client:
        for first in range(0, KEYS, 1_000):
            pipeline = client.pipeline(transaction=False)
            for number in range(first, min(KEYS, first + 1_000)):
                pipeline.set(f"{tags[number % len(tags)]}{number}", value)
            pipeline.execute()


def migrate(cluster: ElasticCluster) -> float:
    """Migrates the slots to the other group. Returns the write pause, in milliseconds."""
    to = "g2" if cluster.owner(FIRST) == "g1" else "g1"
    row = cluster.finish(cluster.migrate(f"{FIRST}-{LAST}", to))
    if row["end"] != "done":
        raise RuntimeError(f"migration failed ({row['end']}): {row['note']}")
    return float(row["pause_us"]) / 1_000


@contextlib.contextmanager
def migrating(cluster: ElasticCluster) -> Iterator[None]:
    """Migrates the slots back and forth for the duration of the block."""
    stop = threading.Event()

    def run() -> None:
        while not stop.is_set():
            migrate(cluster)

    thread = threading.Thread(target=run)
    thread.start()
    yield
    stop.set()
    thread.join(120)


def load(cluster: ElasticCluster, requests: int) -> tuple[float, float]:
    """Writes to other slots. Returns requests per second and p99 latency in milliseconds."""
    command = ["redis-benchmark", "--cluster", "-p", str(cluster.running()[0].port), "--csv"]
    command += ["-t", "set", "-c", "16", "-n", str(requests)]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    table = output[output.index('"test"') :].splitlines()
    row = next(row for row in csv.DictReader(table) if row["test"] == "SET")
    return float(row["rps"]), float(row["p99_latency_ms"])


def percentile(values: list[float], quantile: float) -> float:
    return sorted(values)[round(quantile * (len(values) - 1))]


def report_pauses(cluster: ElasticCluster, rounds: int) -> None:
    pauses, gaps, baseline, writes = [], [], [], []
    with Writer(cluster.running(), key_in(FIRST)) as writer:
        for _ in range(rounds):
            start = time.monotonic()
            pauses.append(migrate(cluster))
            end = time.monotonic()
            gaps.append(writer.longest_gap(start, end))
            baseline_end = 2 * end - start
            wait_until(lambda t=baseline_end: time.monotonic() > t, 120, "the baseline period")
            baseline.append(writer.longest_gap(end, baseline_end))
            times = [t for t in writer.acknowledged if end < t < baseline_end]
            writes += [1e3 * (after - before) for before, after in itertools.pairwise(times)]
    for name, quantile in (("p50", 0.5), ("p99", 0.99)):
        ours, ref = percentile(pauses, quantile), percentile(writes, quantile)
        report(f"shards: migration write pause, {name}", "ms", ours, "write latency", ref, n=rounds)
        ours, ref = percentile(gaps, quantile), percentile(baseline, quantile)
        label = f"shards: longest write gap on a migrating slot, {name}"
        report(label, "ms", ours, "no migration", ref, n=rounds)


def report_load(cluster: ElasticCluster, rounds: int) -> None:
    baseline, loaded = [], []
    requests = int(SECONDS * load(cluster, 500)[0]) + 1
    for _ in range(rounds):
        baseline.append(load(cluster, requests))
        with migrating(cluster):
            loaded.append(load(cluster, requests))
    results = (("throughput", "requests/s"), ("p99 latency", "ms"))
    for index, (label, unit) in enumerate(results):
        ours, ref = (statistics.median(sample[index] for sample in s) for s in (loaded, baseline))
        name = f"shards: write {label} of other slots during a migration"
        report(name, unit, ours, "no migration", ref, n=rounds)


def main() -> None:
    rounds = int(sys.argv[1])
    with tempfile.TemporaryDirectory(prefix="kvgate-bench-") as name:
        directory = Path(name)
        with (
            Cluster(directory / "ledger", timing={}) as ledger,
            ElasticCluster(directory, ledger.addresses, **SETTINGS) as cluster,
        ):
            cluster.add_group("g1", ["a", "b"], "0-8191")
            cluster.add_group("g2", ["c", "d"], "8192-16383")
            cluster.recover()
            fill(cluster)
            report_pauses(cluster, rounds)
            report_load(cluster, max(1, rounds // 3))


if __name__ == "__main__":
    main()
