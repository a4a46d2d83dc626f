"""Moves slots between real servers, and prints what clients notice of it.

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

import redis
from elastic import ElasticCluster
from kvgate import wait_until
from ledger import Ledger
from report import report
from typing_extensions import Self

import tenure

KEYS = int(os.environ.get("KEYS", "20000"))
SECONDS = 4  # length of a run under load, as far as it can be foreseen
SIZE = 512
# Slots that are moved. The load for the other results goes to other slots.
FIRST, LAST = 4_000, 4_999
KILLS = 3
# A copy leaves most of the disk to clients.
SETTINGS = {"shards_wait_ms": "60000", "copy_mb_s": "2"}


class Writer:
    """Client that writes one slot all the time, and follows it wherever it goes."""

    def __init__(self, cluster: ElasticCluster, key: str) -> None:
        self.key = key
        self.clients = {server.port: server.client() for server in cluster.running()}
        self.acknowledged: list[float] = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def _run(self) -> None:
        port = next(iter(self.clients))
        while not self._stop.is_set():
            try:
                self.clients[port].incr(self.key)
            except redis.exceptions.MovedError as moved:
                port = moved.port
                continue
            self.acknowledged.append(time.monotonic())

    def longest_gap(self, begin: float, end: float) -> float:
        """Returns the longest time without an acknowledged write, in milliseconds."""
        times = [begin, *(t for t in self.acknowledged if begin < t < end), end]
        return 1e3 * max(after - before for before, after in itertools.pairwise(times))

    def __enter__(self) -> Self:
        self._thread.start()
        wait_until(lambda: self.acknowledged, 60, "the first write")
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join(60)
        for client in self.clients.values():
            client.close()


def key_in(slot: int) -> str:
    """Returns a hash tag of a slot."""
    return next(f"{{{n}}}" for n in itertools.count() if tenure.shards.key_slot(str(n)) == slot)


def fill(cluster: ElasticCluster) -> None:
    """Writes the data that are moved."""
    tags = [key_in(slot) for slot in range(FIRST, LAST, 100)]
    value = "x" * SIZE
    with cluster.wait_leader(cluster.owner(FIRST)).client() as client:
        for first in range(0, KEYS, 1_000):
            pipeline = client.pipeline(transaction=False)
            for number in range(first, min(KEYS, first + 1_000)):
                pipeline.set(f"{tags[number % len(tags)]}{number}", value)
            pipeline.execute()


def move(cluster: ElasticCluster) -> float:
    """Moves the slots to the other group. Returns for how long writes were held back, in ms."""
    to = "g2" if cluster.owner(FIRST) == "g1" else "g1"
    row = cluster.finish(cluster.move(f"{FIRST}-{LAST}", to))
    if row["end"] != "done":
        raise RuntimeError(f"a move ended as {row['end']}: {row['note']}")
    return float(row["pause_us"]) / 1_000


@contextlib.contextmanager
def moving(cluster: ElasticCluster) -> Iterator[None]:
    """Moves the slots to and fro during the block."""
    stop = threading.Event()

    def run() -> None:
        while not stop.is_set():
            move(cluster)

    thread = threading.Thread(target=run)
    thread.start()
    yield
    stop.set()
    thread.join(120)


def load(cluster: ElasticCluster, requests: int) -> tuple[float, float]:
    """Writes other slots. Returns the requests a second, and the 99th percentile in ms."""
    command = ["redis-benchmark", "--cluster", "-p", str(cluster.running()[0].port), "--csv"]
    command += ["-t", "set", "-c", "16", "-n", str(requests)]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    table = output[output.index('"test"') :].splitlines()
    row = next(row for row in csv.DictReader(table) if row["test"] == "SET")
    return float(row["rps"]), float(row["p99_latency_ms"])


def percentile(values: list[float], share: float) -> float:
    return sorted(values)[round(share * (len(values) - 1))]


def report_pauses(cluster: ElasticCluster, rounds: int) -> None:
    pauses, gaps, calm, writes = [], [], [], []
    with Writer(cluster, key_in(FIRST)) as writer:
        for _ in range(rounds):
            began = time.monotonic()
            pauses.append(move(cluster))
            ended = time.monotonic()
            gaps.append(writer.longest_gap(began, ended))
            later = 2 * ended - began
            wait_until(lambda end=later: time.monotonic() > end, 120, "as much time")
            calm.append(writer.longest_gap(ended, later))
            times = [t for t in writer.acknowledged if ended < t < later]
            writes += [1e3 * (after - before) for before, after in itertools.pairwise(times)]
    for name, share in (("p50", 0.5), ("p99", 0.99)):
        ours, ref = percentile(pauses, share), percentile(writes, share)
        report(f"shards: writes held back by a move, {name}", "ms", ours, "a write", ref, n=rounds)
        ours, ref = percentile(gaps, share), percentile(calm, share)
        label = f"shards: longest gap between writes of a slot that moves, {name}"
        report(label, "ms", ours, "as much time without a move", ref, n=rounds)


def report_load(cluster: ElasticCluster, rounds: int) -> None:
    calm, busy = [], []
    requests = int(SECONDS * load(cluster, 500)[0]) + 1
    for _ in range(rounds):
        calm.append(load(cluster, requests))
        with moving(cluster):
            busy.append(load(cluster, requests))
    results = (("writes of other slots", "requests/s"), ("writes of other slots, p99", "ms"))
    for place, (label, unit) in enumerate(results):
        ours, ref = (statistics.median(sample[place] for sample in s) for s in (busy, calm))
        report(f"shards: {label} while slots move", unit, ours, "before the move", ref, n=rounds)


def writes(client: redis.Redis) -> bool:
    """Returns whether a server has taken a write. It waits while the group has no leader."""
    with contextlib.suppress(
        redis.exceptions.MovedError
    ):  # to the dead leader, until that is known
        client.incr(key_in(0))
        return True
    return False


def report_kills(cluster: ElasticCluster) -> None:
    gaps = []
    for _ in range(KILLS):
        leader = cluster.wait_leader("g1")
        (heir,) = cluster.members("g1", other_than=leader.name)
        with heir.client() as client:
            leader.kill()
            died = time.monotonic()
            wait_until(lambda c=client: writes(c), 60, "the next leader")
            gaps.append(1e3 * (time.monotonic() - died))
        cluster.recover()
    label = "shards: from the death of a leader to the next write"
    report(label, "ms", statistics.median(gaps), "lease TTL", 2_000.0, n=KILLS)


def main() -> None:
    rounds = int(sys.argv[1])
    with tempfile.TemporaryDirectory(prefix="kvgate-bench-") as name:
        directory = Path(name)
        with (
            Ledger(directory / "ledger") as ledger,
            ElasticCluster(directory, ledger.addresses, **SETTINGS) as cluster,
        ):
            cluster.add_group("g1", ["a", "b"], "0-8191")
            cluster.add_group("g2", ["c", "d"], "8192-16383")
            cluster.recover()
            fill(cluster)
            report_pauses(cluster, rounds)
            report_load(cluster, max(1, rounds // 3))
            report_kills(cluster)


if __name__ == "__main__":
    main()
