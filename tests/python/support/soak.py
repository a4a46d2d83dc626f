"""Soak test: runs a cluster under sustained load.

Memory, file descriptors and threads must stay flat, and no lease may be lost. Run it with
``make test-all PARTS=soak MINUTES=10``. It prints its measurements and exits with status 1 if a
check fails.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import tenure
from cluster import Cluster, Member
from waiting import LIMIT, scaled, wait_until

TTL = scaled(15.0)
MUST_BE_ZERO = (("lost", "held"), ("closed", "gates"))
"""Counters that must be zero in a load report, each paired with its total."""
MIN_COUNTS = {
    "cycles": 50,
    "sessions": 5,
    "watches": 2,
    "writes": 2,
    "clients": 1,
    "schedules": 1,
    "runs": 1,
    "transfers": 1,
    "verified": 1,
}
"""Minimum counts for a valid run. A nearly idle run proves nothing."""
WARM_UP = 1 / 3
"""Fraction of the samples that is ignored at the start, while caches fill and pools grow."""
SNAPSHOT_BYTES = 1 << 16
"""Memory levels off only after the first snapshots. By default, they would outlast the warm-up."""
MIN_SAMPLES = 9
"""Minimum number of resource samples needed to detect growth after the warm-up."""


@dataclass
class Usage:
    """Periodic samples of a process's resource usage."""

    rss_mb: list[float] = field(default_factory=list)
    files: list[float] = field(default_factory=list)
    threads: list[float] = field(default_factory=list)

    def sample(self, pid: int) -> None:
        status = dict(
            line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines()
        )
        self.rss_mb.append(int(status["VmRSS"].split()[0]) / 1024)
        self.threads.append(int(status["Threads"]))
        self.files.append(len(os.listdir(f"/proc/{pid}/fd")))

    def grown(self, peers: Sequence[Usage] = ()) -> list[str]:
        """Describes each resource that has grown by more than noise.

        A resource has grown if the median of the later samples exceeds the maximum of the earlier
        ones. That maximum includes ``peers``, the processes of the same kind, because a leader has
        more connections and this process may have become the leader only recently.
        """
        failures = []
        for label, attribute, slack in (
            ("memory (MB)", "rss_mb", 4.0 + 0.03 * max(self.rss_mb)),
            ("files", "files", 3.0),
            ("threads", "threads", 3.0),
        ):
            before = max(max(halves(getattr(used, attribute))[0]) for used in (self, *peers))
            after = statistics.median(halves(getattr(self, attribute))[1])
            if after > before + slack:
                failures.append(f"{label}: {after:.0f} after at most {before:.0f}")
        return failures


def halves(values: list[float]) -> tuple[list[float], list[float]]:
    """Returns the two halves of the values after the warm-up."""
    warm = values[int(len(values) * WARM_UP) :]
    assert len(warm) >= 6, f"too few samples: {len(values)}"
    return warm[: len(warm) // 2], warm[len(warm) // 2 :]


@dataclass
class SoakResult:
    usage: dict[str, Usage]
    counts: Counter[str]
    seconds: float
    failures: list[str]

    def describe(self) -> str:
        lines = [
            f"{self.seconds:.0f} s, "
            + ", ".join(f"{n} {label}" for label, n in sorted(self.counts.items()))
        ]
        for name, usage in self.usage.items():
            parts = []
            for label, values in (
                ("MB", usage.rss_mb),
                ("files", usage.files),
                ("threads", usage.threads),
            ):
                before, after = halves(values)
                parts.append(f"{max(before):.0f} then {statistics.median(after):.0f} {label}")
            lines.append(f"{name}: {', '.join(parts)}")
        return "\n".join([*lines, *(f"FAILED {label}" for label in self.failures)])


def soak(
    root: Path,
    seconds: float,
    sessions: int,
    clients: int = 2,
    gates: int = 10,
    threads: int = 4,
    leak: str = "",
) -> SoakResult:
    """Runs three members and divides ``sessions`` among the clients.

    Leadership is transferred periodically.
    """
    usage: dict[str, Usage] = {}
    counts: Counter[str] = Counter()
    failures: list[str] = []
    with (
        Cluster(
            root, 3, request_timeout=scaled(20.0), session_ttl=TTL, snapshot_bytes=SNAPSHOT_BYTES
        ) as cluster,
        contextlib.ExitStack() as stack,
    ):
        for member in cluster:
            member.load_worker()
        loads = []
        for i in range(clients):
            settings = {
                "node_id": f"load{i}",
                "connect": ",".join(cluster.addresses),
                "request_timeout": scaled(20.0),
                "session_ttl": TTL,
                # A busy machine delays the background thread.
                "gate_refresh_window": 10.0,
            }
            loads.append(Member(settings, root / f"load{i}.log"))
            stack.callback(loads[-1].kill)
        for load in loads:
            load.opened.result(LIMIT)
            load.wait_ready(timeout=LIMIT)
        starting = [
            load.start(
                "load",
                load.name,
                sessions // clients,
                gates,
                threads,
                TTL,
                cluster.addresses,
                leak if load is loads[0] else "",
            )
            for load in loads
        ]
        for future in starting:
            future.result(LIMIT + sessions / 10)
        wait_until(
            lambda: all(load.load_report()["closed"] == 0 for load in loads), "the gates are open"
        )
        start = time.monotonic()
        last_transfer = start
        samples = 0
        interval = max(0.2, min(seconds / 60, 10.0))

        def idle() -> bool:
            """Returns whether a minimum count is still unmet. Holders are verified later."""
            counts["runs"] = sum(member.load_runs() for member in cluster)
            done = sum((Counter(load.load_report()) for load in loads), Counter(counts))
            return any(done[label] < n for label, n in MIN_COUNTS.items() if label != "verified")

        # A busy machine needs more time for the same work.
        while (
            (now := time.monotonic()) < start + seconds
            or samples < MIN_SAMPLES
            or (not leak and now < start + seconds + 2 * LIMIT and idle())
        ):
            for process in [*cluster, *loads]:
                usage.setdefault(process.name, Usage()).sample(process.process.pid)
            if time.monotonic() > last_transfer + max(seconds / 10, 3.0):
                last_transfer = time.monotonic()
                with contextlib.suppress(tenure.UnavailableError):
                    cluster[cluster.leader()].admin.transfer_leader()
                    counts["transfers"] += 1
            samples += 1
            time.sleep(interval)
        elapsed = time.monotonic() - start
        counts["runs"] = sum(member.load_runs() for member in cluster)
        reports = [load.load_report() for load in loads]
        for load, report in zip(loads, reports, strict=True):
            counts.update(report)
            failures += [
                f"{load.name} has {report[label]} {label} of {report[total]} {total}"
                for label, total in MUST_BE_ZERO
                if report[label]
            ]
            load.load_stop()
        # The cluster must agree with each holder's local view.
        for key, token in [pair for load in loads for pair in load.load_tokens().items()]:
            holder = cluster[0].holder(key)
            counts["verified"] += 1
            if holder is None or holder["token"] != token:
                failures.append(
                    f"{key} should be held with token {token}, but the holder is {holder}"
                )
    for names in ([member.name for member in cluster], [load.name for load in loads]):
        peers = [usage[name] for name in names]
        failures += [f"{name}, {label}" for name in names for label in usage[name].grown(peers)]
    failures += [
        f"too little activity: {counts[label]} {label}"
        for label, n in MIN_COUNTS.items()
        if counts[label] < n
    ]
    failures += (
        [f"the run of {elapsed:.0f} s was shorter than the lease TTL"] if elapsed < TTL else []
    )
    return SoakResult(usage, counts, elapsed, failures)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument("--sessions", type=int, default=10_000)
    parser.add_argument("--clients", type=int, default=4)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="tenure-soak-") as root:
        result = soak(Path(root), options.minutes * 60, options.sessions, options.clients)
    print(result.describe())
    peak_mb = max(max(result.usage[name].rss_mb) for name in result.usage if "load" not in name)
    print(
        f"RESULT {'failed' if result.failures else 'passed'} soak.py: {result.seconds / 60:.0f} "
        f"minutes, {result.counts['held']:,} held locks, {result.counts['sessions']:,} short "
        f"sessions, {result.counts['runs']:,} runs; at most {peak_mb:.0f} MB per member"
    )
    return 1 if result.failures else 0


if __name__ == "__main__":
    sys.exit(main())
