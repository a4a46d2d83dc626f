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
from tell import Claims, say

GROUPS = {"g1": ["a", "b"], "g2": ["c", "d"], "g3": ["e", "f"]}
SETTINGS = {
    "shards_options": '{"lease_ttl_ms":3000}',
    "replica_ack_timeout_ms": "6000",
    "shards_wait_ms": "30000",
}
CLIENTS = 4
# Slots that are moved back and forth while leaders are killed: some of the second group's.
MOVED = "6000-6500"


def percentile(values: list[float], share: float) -> float:
    return sorted(values)[int(share * (len(values) - 1))]


class Story:
    """Scenes of the demo. Their docstrings are printed."""

    def __init__(self, cluster: ElasticCluster, ledger: Ledger) -> None:
        self.cluster = cluster
        self.ledger = ledger
        self.claims = Claims()
        self.counters = Counters(cluster, "counter", keys=1_000, clients=CLIENTS)
        self.killed_in: list[str] = []

    def tell(self) -> None:
        scenes: list[Callable[[], None]] = [
            self.a_group_is_added,
            self.the_giver_is_killed_early,
            self.the_giver_is_killed_late,
            self.the_taker_is_killed,
            self.the_table_loses_its_leader,
            self.a_server_is_drained,
            self.a_server_leaves,
        ]
        with self.counters:
            for number, scene in enumerate(scenes, 1):
                say()
                say(f"  {number}. {' '.join(str(scene.__doc__).split())}")
                scene()
        self.count()

    def latencies(self, since: float) -> list[float]:
        """Returns the latencies, in ms, of the increments that started after ``since``."""
        return [1e3 * took for ended, took in self.counters.times if ended - took > since]

    def a_group_is_added(self) -> None:
        """A fourth group of two servers joins, and gets a quarter of the slots from the others."""
        shards = self.cluster.shards
        before = time.monotonic()
        self.counters.work(1_000)
        calm = self.latencies(before)
        self.cluster.add_group("g4", ["g", "h"])
        errors = len(self.counters.errors)
        began = time.monotonic()
        share = SLOTS // 12
        firsts = [r["first"] for r in shards.ranges()]
        moves = [self.cluster.move(f"{first}-{first + share - 1}", "g4") for first in firsts]
        rows = [self.cluster.finish(move) for move in moves]
        took = time.monotonic() - began
        moving = self.latencies(began)
        pauses = ", ".join(f"{row['pause_us'] / 1000:.0f}" for row in rows)
        say(
            f"    {self.cluster.group('g4')['shards']} slots moved in {took:.1f} s, beside "
            f"{len(moving)} increments. Writes to them were held back for {pauses} ms."
        )
        say(
            f"    99 of 100 increments took at most {percentile(calm, 0.99):.0f} ms before, and "
            f"{percentile(moving, 0.99):.0f} ms meanwhile."
        )
        self.claims.expect(len(self.counters.errors) == errors, "no client was told of an error")
        said = [self.ask_by_shell("INCR", f"shell:{number}") for number in range(8)]
        self.claims.expect(said == ["1"] * 8, "redis-cli -c finds every slot from any server")

    def ask_by_shell(self, *words: str) -> str:
        command = ["redis-cli", "-c", "-p", str(self.cluster.servers["a"].port), *words]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
        return done.stdout.strip()

    def the_giver_is_killed_early(self) -> None:
        """Slots move, and the server that gives them is killed (kill -9) while it copies them."""
        self.kill_in("copy", "from")

    def the_giver_is_killed_late(self) -> None:
        """The same at the worst moment: new writes wait, and the last ones are on their way."""
        self.kill_in("fence", "from")

    def the_taker_is_killed(self) -> None:
        """At the same moment the server that gets the slots is killed."""
        self.kill_in("fence", "to")

    def kill_in(self, step: str, part: str) -> None:
        """Kills a leader that takes part in a move, in a step of the move."""
        for _ in range(5):
            with self.cluster.held_in(step, MOVED) as move:
                group = self.cluster.row(move)[part]
                killed = self.cluster.wait_leader(group)
                killed.kill()
                died = time.monotonic()
                hit = self.cluster.step(move) == step
            successor = self.cluster.wait_leader(group, other_than=killed.name)
            gap = time.monotonic() - died
            end = self.cluster.finish(move)["end"]
            killed.start()
            self.cluster.wait_in_sync(group)
            if hit:
                break
        else:
            self.claims.expect(False, f"a leader was killed in the step {step}")
            return
        self.killed_in.append(step)
        say(
            f"    {killed.name}, leader of {group}, is killed. After {gap:.1f} s {successor.name} "
            f"leads; the move ends as {end!r}. {killed.name} comes back and catches up."
        )

    def the_table_loses_its_leader(self) -> None:
        """The Tenure node that leads the other two is killed, while writes are held back."""
        with self.cluster.held_in("fence", MOVED) as move:
            killed = self.ledger.leader(self.cluster.operator)
            self.ledger.kill(killed)
        end = self.cluster.finish(move)["end"]
        successor = self.ledger.leader(self.cluster.operator)
        say(f"    {killed} is killed, {successor} leads, and the move ends as {end!r}.")

    def a_server_is_drained(self) -> None:
        """A server is drained, as before an upgrade, and taken back."""
        errors = len(self.counters.errors)
        drained = self.cluster.wait_leader("g1").name
        self.cluster.shards.evacuate(drained, timeout=60)
        successor = self.cluster.wait_leader("g1", other_than=drained).name
        self.counters.work(1_000)
        say(f"    {drained} has handed g1 over to {successor}.")
        self.claims.expect(len(self.counters.errors) == errors, "no client was told of an error")
        self.cluster.shards.restore(drained)

    def a_server_leaves(self) -> None:
        """A server leaves for good, and a spare one takes its place."""
        gone = self.cluster.wait_leader("g1").name
        self.cluster.start("spare")
        self.cluster.shards.decommission(gone, timeout=60)
        members = " and ".join(m["node"] for m in self.cluster.group("g1")["replicas"])
        say(f"    {gone} can be switched off. g1 consists of {members}.")
        self.claims.expect(gone not in members.split(), f"nothing depends on {gone}")

    def count(self) -> None:
        say()
        self.counters.check()
        done = [row for row in self.cluster.shards.migrations()["ended"] if row["end"] == "done"]
        say(
            f"  {len(self.counters.times)} increments were acknowledged, and {len(done)} moves "
            f"done. All {len(self.counters.keys)} counters were read back."
        )
        self.claims.expect(
            not self.counters.lost,
            "no acknowledged increment is lost, and no number was given by two servers",
        )
        self.claims.expect(bool(done), "slots moved")
        self.claims.expect("fence" in self.killed_in, "a leader was killed while writes waited")


def tell(directory: Path) -> Claims:
    with (
        Ledger(directory / "ledger") as ledger,
        ElasticCluster(directory, ledger.addresses, **SETTINGS) as cluster,
    ):
        for number, (group, members) in enumerate(GROUPS.items()):
            first, end = (SLOTS * n // len(GROUPS) for n in (number, number + 1))
            cluster.add_group(group, members, f"{first}-{end - 1}")
        for group in GROUPS:
            cluster.wait_in_sync(group)
        story = Story(cluster, ledger)
        story.tell()
        return story.claims


def main() -> int:
    if not BINARY.exists():
        say(f"{BINARY} is missing: `make demo-shards` builds it")
        return 2
    # Suppress the expected warnings about the processes that the demo kills.
    logging.getLogger("tenure").setLevel(logging.ERROR)
    started = time.monotonic()
    directory = Path(tempfile.mkdtemp(prefix="tenure-demo-"))
    say(
        "Three groups of two servers on RocksDB have a third of the slots of Redis Cluster each. "
        f"Three Tenure nodes know who has what. {CLIENTS} clients (redis-py) increment counters "
        "all the time, and check each answer."
    )
    try:
        claims = tell(directory)
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    say()
    say(f"In {time.monotonic() - started:.0f} s.")
    say("All of it was shown." if claims.wrong == 0 else "NOT all of it was shown.")
    return 0 if claims.wrong == 0 else 1


if __name__ == "__main__":
    sys.exit(main())
