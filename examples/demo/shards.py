"""Scales a sharded cluster and fails its primaries while clients write.

Three groups of two RocksDB servers own the 16,384 Redis Cluster slots, and three Tenure nodes store
the routing table. Standard Redis clients increment counters throughout. A fourth group takes over
slots, primaries are killed during migrations, one server is evacuated and one is decommissioned.

Exits with status 0 only if slots were migrated, a primary was killed while writes were paused, and
no acknowledged increment was lost or duplicated.
"""

from __future__ import annotations

import logging
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from elastic import SLOTS, Counters, ElasticCluster
from kvgate import BINARY
from ledger import Ledger
from output import Checks, conclude, echo

GROUPS = {"g1": ["a", "b"], "g2": ["c", "d"], "g3": ["e", "f"]}
GROUP_SETTINGS = {"lease_ttl": 3.0}
SETTINGS = {
    "replica_ack_timeout_ms": "6000",
    "shards_wait_ms": "30000",
}
CLIENTS = 4
# Slots, initially owned by g2, that migrate back and forth while primaries are killed.
MIGRATED = "6000-6500"


def percentile(values: list[float], quantile: float) -> float:
    return sorted(values)[int(quantile * (len(values) - 1))]


class Demo:
    """Runs the scenarios. Their docstrings are printed as headings."""

    def __init__(self, cluster: ElasticCluster, ledger: Ledger) -> None:
        self.cluster = cluster
        self.ledger = ledger
        self.checks = Checks()
        self.counters = Counters(cluster, "counter", keys=1_000, clients=CLIENTS)
        self.killed_in: list[str] = []

    def run(self) -> None:
        scenarios: list[Callable[[], None]] = [
            self.add_group,
            self.kill_source_during_copy,
            self.kill_source_during_fence,
            self.kill_target_during_fence,
            self.kill_raft_leader,
            self.evacuate,
            self.decommission,
        ]
        with self.counters:
            for number, scenario in enumerate(scenarios, 1):
                echo()
                echo(f"  {number}. {' '.join(str(scenario.__doc__).split())}")
                scenario()
        self.verify()

    def latencies(self, since: float) -> list[float]:
        """Returns the latencies, in ms, of the increments that started after ``since``."""
        return [1e3 * took for ended, took in self.counters.times if ended - took > since]

    def add_group(self) -> None:
        """Scale out: a fourth group joins and takes over a quarter of the slots."""
        shards = self.cluster.shards
        before = time.monotonic()
        self.counters.work(1_000)
        baseline = self.latencies(before)
        self.cluster.add_group("g4", ["g", "h"])
        errors = len(self.counters.errors)
        started = time.monotonic()
        share = SLOTS // 12
        firsts = [r["first"] for r in shards.ranges()]
        migrations = [
            self.cluster.migrate(f"{first}-{first + share - 1}", "g4") for first in firsts
        ]
        rows = [self.cluster.finish(migration) for migration in migrations]
        took = time.monotonic() - started
        during = self.latencies(started)
        pauses = ", ".join(f"{row['pause_us'] / 1000:.0f}" for row in rows)
        echo(
            f"    {self.cluster.group('g4')['shards']} slots migrated in {took:.1f} s, during "
            f"{len(during)} increments. Writes to those slots were paused for {pauses} ms."
        )
        echo(
            f"    p99 latency was {percentile(baseline, 0.99):.0f} ms before the migrations and "
            f"{percentile(during, 0.99):.0f} ms during them."
        )
        self.checks.expect(len(self.counters.errors) == errors, "no client saw an error")
        replies = [self.redis_cli("INCR", f"shell:{number}") for number in range(8)]
        self.checks.expect(
            replies == ["1"] * 8, "redis-cli -c follows redirects to the slot owners"
        )

    def redis_cli(self, *words: str) -> str:
        command = ["redis-cli", "-c", "-p", str(self.cluster.servers["a"].port), *words]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
        return done.stdout.strip()

    def kill_source_during_copy(self) -> None:
        """The source's primary is killed (SIGKILL) while a migration copies slots."""
        self.kill_in("copy", "from")

    def kill_source_during_fence(self) -> None:
        """The source's primary is killed in the fence step, while writes are paused."""
        self.kill_in("fence", "from")

    def kill_target_during_fence(self) -> None:
        """The target's primary is killed in the fence step."""
        self.kill_in("fence", "to")

    def kill_in(self, step: str, side: str) -> None:
        """Kills the primary on one side ("from" or "to") of a migration, in the given step."""
        for _ in range(5):
            with self.cluster.held_in(step, MIGRATED) as migration:
                group = self.cluster.row(migration)[side]
                killed = self.cluster.wait_primary(group)
                killed.kill()
                died = time.monotonic()
                hit = self.cluster.step(migration) == step
            successor = self.cluster.wait_primary(group, other_than=killed.name)
            gap = time.monotonic() - died
            # A migration waits until all replicas of its groups are running.
            killed.start()
            end = self.cluster.finish(migration)["end"]
            self.cluster.wait_in_sync(group)
            if hit:
                break
        else:
            self.checks.expect(False, f"a primary was killed in step {step}")
            return
        self.killed_in.append(step)
        echo(
            f"    {killed.name}, the primary of {group}, was killed. {successor.name} took over "
            f"after {gap:.1f} s, and the migration finished as {end!r}. {killed.name} restarted "
            "and caught up."
        )

    def kill_raft_leader(self) -> None:
        """The Raft leader of the Tenure cluster is killed in the fence step."""
        with self.cluster.held_in("fence", MIGRATED) as migration:
            killed = self.ledger.leader(self.cluster.operator)
            self.ledger.kill(killed)
        end = self.cluster.finish(migration)["end"]
        successor = self.ledger.leader(self.cluster.operator)
        echo(
            f"    {killed} was killed, {successor} is the new leader, and the migration finished "
            f"as {end!r}."
        )

    def evacuate(self) -> None:
        """A server is evacuated, as for an upgrade, and then restored."""
        errors = len(self.counters.errors)
        evacuated = self.cluster.wait_primary("g1").name
        self.cluster.evacuate(evacuated, timeout=60)
        successor = self.cluster.wait_primary("g1", other_than=evacuated).name
        self.counters.work(1_000)
        echo(f"    The primary of g1 switched from {evacuated} to {successor}.")
        self.checks.expect(len(self.counters.errors) == errors, "no client saw an error")
        self.cluster.operator.servers.restore(evacuated)

    def decommission(self) -> None:
        """A server is decommissioned, and a spare replaces it."""
        removed = self.cluster.wait_primary("g1").name
        self.cluster.start("spare")
        self.cluster.decommission(removed, timeout=60)
        replicas = " and ".join(m["node"] for m in self.cluster.group("g1")["replicas"])
        echo(f"    {removed} can be shut down. The replicas of g1 are {replicas}.")
        self.checks.expect(removed not in replicas.split(), f"nothing depends on {removed}")

    def verify(self) -> None:
        echo()
        self.counters.check()
        done = [row for row in self.cluster.shards.migrations()["ended"] if row["end"] == "done"]
        echo(
            f"  {len(self.counters.times)} increments were acknowledged and {len(done)} migrations "
            f"completed. All {len(self.counters.keys)} counters were read back."
        )
        self.checks.expect(
            not self.counters.lost,
            "no acknowledged increment was lost or duplicated",
        )
        self.checks.expect(bool(done), "slots were migrated")
        self.checks.expect(
            "fence" in self.killed_in, "a primary was killed while writes were paused"
        )


def run(directory: Path) -> Checks:
    with (
        Ledger(directory / "ledger") as ledger,
        ElasticCluster(
            directory, ledger.addresses, group_settings=GROUP_SETTINGS, **SETTINGS
        ) as cluster,
    ):
        for number, (group, replicas) in enumerate(GROUPS.items()):
            first, end = (SLOTS * n // len(GROUPS) for n in (number, number + 1))
            cluster.add_group(group, replicas, f"{first}-{end - 1}")
        for group in GROUPS:
            cluster.wait_in_sync(group)
        demo = Demo(cluster, ledger)
        demo.run()
        return demo.checks


def main() -> int:
    if not BINARY.exists():
        echo(f"{BINARY} is missing: `make demo DEMO=shards` builds it")
        return 2
    # Suppress the expected warnings about the processes that the demo kills.
    logging.getLogger("tenure").setLevel(logging.ERROR)
    started = time.monotonic()
    directory = Path(tempfile.mkdtemp(prefix="tenure-demo-"))
    echo(
        "Three groups of two RocksDB servers each own a third of the Redis Cluster slots. Three "
        f"Tenure nodes store the routing table. {CLIENTS} redis-py clients increment counters "
        "continuously and verify each reply."
    )
    try:
        checks = run(directory)
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    echo()
    echo(f"Finished in {time.monotonic() - started:.0f} s.")
    return conclude(checks.failed == 0)


if __name__ == "__main__":
    sys.exit(main())
