"""Demonstrates split brain on real servers, with and without the write gate.

The first two parts use two RocksDB servers and a controller that grants the primary's lease by
heartbeats. The next two use a replica group of three servers, whose primary Tenure elects by log
position: first with synchronous replication, then with asynchronous replication. In the last part,
Tenure itself is down.

Exits with status 0 only if the gate prevented split brain, split brain did occur without it, each
replica group lost no more than its mode allows, and writes continued without Tenure until the
primary was isolated.
"""

from __future__ import annotations

import argparse
import logging
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import redis
from asynchronous import AsynchronousGroup
from kvgate import BINARY, BLOCKED, Granter, Server, parse_heartbeat_reply, wait_until
from load import Load, Write, overlap
from outage import Outage
from output import Checks, conclude, echo
from three import ThreeServers

TTL_MS = 1_000
# The controller's safety margin for clock drift.
MARGIN_S = 0.02


@dataclass
class Totals(Checks):
    """Write counts over all scenarios."""

    acknowledged: int = 0
    late: int = 0
    conflicts: int = 0

    def add(self, old: list[Write], new: list[Write]) -> int:
        late, conflicts = overlap(old, new)
        self.acknowledged += len(old) + len(new)
        self.late += len(late)
        self.conflicts += len(conflicts)
        return len(late)


@dataclass(frozen=True)
class Partition:
    """What the clients of both primaries saw in the partition scenario. Times are monotonic."""

    started: float
    lease_expiry: float
    old: list[Write]
    new: list[Write]


def connection_of(client: redis.Redis) -> Any:
    """Returns the client's raw connection, for sending requests without awaiting replies."""
    client.ping()
    return client.connection


class Demo:
    """Runs the scenarios with or without the gate. Their docstrings are printed as headings."""

    def __init__(self, directory: Path, mode: str) -> None:
        self.gated = mode == "block-write"
        self.totals = Totals()
        settings = {"master_lease_mode": mode, "workers": "4"}
        self.a = Server(directory / "a", "A", **settings)
        self.b = Server(directory / "b", "B", **settings)

    def run(self) -> Totals:
        scenarios: list[Callable[[], object]] = [
            self.heartbeats_stop,
            self.stopped_process,
            self.higher_epoch_elsewhere,
            self.restart,
            self.drain,
        ]
        try:
            self.a.start()
            self.b.start()
            for number, scenario in enumerate(scenarios, 1):
                echo()
                echo(f"  {number}. {scenario.__doc__}")
                scenario()
        finally:
            self.a.kill()
            self.b.kill()
        return self.totals

    def promote(self, server: Server, epoch: int, ttl_ms: int = TTL_MS) -> Granter:
        return Granter(server, epoch, ttl_ms).start()

    def wait_for_expiry(self, granter: Granter) -> None:
        """Waits for the old lease to expire, as a controller must before a promotion."""
        until = granter.lease_expiry + MARGIN_S
        wait_until(lambda: time.monotonic() > until, 60, "the old lease to expire")

    def report_overlap(self, old: list[Write], new: list[Write], old_name: str) -> None:
        late = self.totals.add(old, new)
        if self.gated:
            self.totals.expect(
                late == 0,
                f"{old_name} acknowledged no writes after the new primary took over",
            )
        else:
            self.totals.expect(
                late > 0, f"split brain: {old_name} acknowledged {late} writes after the takeover"
            )

    def heartbeats_stop(self, writes: int = 1_000) -> Partition:
        """Partition: the controller cannot reach primary A, but clients can."""
        granter = self.promote(self.a, 1)
        with Load(self.a, 1) as on_a:
            wait_until(lambda: on_a.writes > writes, 60, "load on A")
            granter.stop()
            started, lease_expiry = time.monotonic(), granter.lease_expiry
            before = on_a.writes
            echo(f"    A is the primary in epoch 1 and has acknowledged {before} writes.")
            self.wait_for_expiry(granter)
            echo(
                "    Heartbeats stop. The controller waits for A's lease to expire and promotes B."
            )
            successor = self.promote(self.b, 2)
            with Load(self.b, 2, first=on_a.writes) as on_b:
                wait_until(lambda: on_b.writes > writes, 60, "load on B")
        successor.stop()
        last = max(write.acknowledged for write in on_a.acknowledged)
        left_ms = (lease_expiry - last) * 1000
        echo(
            f"    A acknowledged {on_a.writes} writes ({on_a.writes - before} after its last "
            f"heartbeat) and rejected {on_a.rejected}. B acknowledged {on_b.writes} in epoch 2."
        )
        if self.gated:
            self.totals.expect(
                left_ms > 0,
                f"A acknowledged its last write {left_ms:.0f} ms before its lease expired",
            )
        self.report_overlap(on_a.acknowledged, on_b.acknowledged, "A")
        return Partition(started, lease_expiry, on_a.acknowledged, on_b.acknowledged)

    def stopped_process(self) -> None:
        """Process pause: primary B is stopped (SIGSTOP) with writes and a heartbeat queued."""
        granter = self.promote(self.b, 3)
        with Load(self.b, 3) as on_b:
            wait_until(lambda: on_b.writes > 500, 60, "load on B")
        granter.stop()
        nonce = self.b.nonce()
        clients = [self.b.client() for _ in range(21)]  # the last one is the controller's
        connections = [connection_of(client) for client in clients]
        self.b.freeze()
        for number, connection in enumerate(connections[:-1]):
            connection.send_command("SET", f"order:{number}", "B/3")
        connections[-1].send_command("CLUSTERX", "HEARTBEAT", self.b.id, TTL_MS, 3, "NONCE", nonce)
        # The server may still read this heartbeat, so the controller must wait a full TTL from now.
        granter.lease_expiry = max(granter.lease_expiry, time.monotonic() + TTL_MS / 1000)
        self.wait_for_expiry(granter)
        successor = self.promote(self.a, 4)
        with Load(self.a, 4) as on_a:
            wait_until(lambda: on_a.writes > 500, 60, "load on A")
            thawed = time.monotonic()
            self.b.thaw()
            queued: list[Write] = []
            rejected = 0
            for number, connection in enumerate(connections[:-1]):
                try:
                    connection.read_response()
                except redis.ResponseError as error:
                    rejected += BLOCKED in str(error)
                else:
                    key, done = f"order:{number}", time.monotonic()
                    queued.append(Write("B", 3, key, thawed, done))
            reply = parse_heartbeat_reply(connections[-1].read_response())
        successor.stop()
        for client in clients:
            client.close()
        echo(
            "    While B was paused, A became the primary in epoch 4 and acknowledged "
            f"{on_a.writes} writes. B resumed with 20 writes and an epoch 3 heartbeat in its "
            "sockets."
        )
        verdict = "accepted" if reply.accepted else f"rejected ({reply.reason})"
        echo(
            f"    The heartbeat was {verdict}. B acknowledged {len(queued)} writes and rejected "
            f"{rejected}."
        )
        if self.gated:
            self.totals.expect(
                not reply.accepted and rejected == 20, "a queued heartbeat does not reopen the gate"
            )
        self.report_overlap([*on_b.acknowledged, *queued], on_a.acknowledged, "B")

    def higher_epoch_elsewhere(self) -> None:
        """Higher epoch: A holds a 30 s lease when it learns that B has epoch 6."""
        granter = self.promote(self.a, 5, ttl_ms=30_000)
        granter.stop()
        with Load(self.a, 5) as on_a:
            wait_until(lambda: on_a.writes > 500, 60, "load on A")
            self.a.command("CLUSTERX", "HEARTBEAT", self.b.id, TTL_MS, 6)
            notified_at = time.monotonic()
            successor = self.promote(self.b, 6)
            with Load(self.b, 6, first=on_a.writes) as on_b:
                wait_until(lambda: on_b.writes > 500, 60, "load on B")
        successor.stop()
        after = [write for write in on_a.acknowledged if write.not_before > notified_at]
        echo(
            f"    A acknowledged {on_a.writes} writes ({len(after)} sent after the notification) "
            f"and rejected {on_a.rejected}. B acknowledged {on_b.writes}."
        )
        if self.gated:
            self.totals.expect(not after, "A closed its gate immediately, despite its 30 s lease")
        self.report_overlap(on_a.acknowledged, on_b.acknowledged, "A")

    def restart(self) -> None:
        """Crash: primary B is killed (SIGKILL) and restarts after A has taken over."""
        granter = self.promote(self.b, 7)
        with Load(self.b, 7) as on_b:
            wait_until(lambda: on_b.writes > 500, 60, "load on B")
            granter.stop()
            self.b.kill()
        self.wait_for_expiry(granter)
        successor = self.promote(self.a, 8)
        with Load(self.a, 8) as on_a:
            wait_until(lambda: on_a.writes > 500, 60, "load on A")
            self.b.start()
            with Load(self.b, 7) as restarted:
                wait_until(lambda: restarted.writes + restarted.rejected > 200, 60, "load on B")
        successor.stop()
        remembered = self.b.lease()["lease_epoch_seen"]
        echo(
            f"    B acknowledged {on_b.writes} writes before the crash. After the restart it "
            f"acknowledged {restarted.writes} and rejected {restarted.rejected}. Its persisted "
            f"epoch is {remembered}."
        )
        if self.gated:
            self.totals.expect(
                restarted.writes == 0 and remembered == 7,
                "a restarted primary starts with a closed gate and keeps its epoch",
            )
        self.report_overlap([*on_b.acknowledged, *restarted.acknowledged], on_a.acknowledged, "B")

    def drain(self) -> None:
        """Planned switchover: A drains its gate, and B is promoted immediately."""
        granter = self.promote(self.a, 9)
        if self.gated:
            wait_until(lambda: self.a.replication()["log_epoch"] == 9, 60, "the epoch record")
        before = self.a.sequence()
        with Load(self.a, 9) as on_a:
            wait_until(lambda: on_a.writes > 1_000, 60, "load on A")
            granter.stop()
            started = time.monotonic()
            self.a.command("CLUSTERX", "DRAIN", 10_000)
            drained = time.monotonic()
            stored = self.a.sequence() - before
            successor = self.promote(self.b, 10)
            with Load(self.b, 10, first=on_a.writes) as on_b:
                wait_until(lambda: on_b.writes > 500, 60, "load on B")
        successor.stop()
        stored_later = self.a.sequence() - before - stored
        first = min(write.acknowledged for write in on_b.acknowledged)
        echo(
            f"    The drain took {(drained - started) * 1000:.1f} ms. A acknowledged {on_a.writes} "
            f"writes; {stored} were stored when the drain returned and {stored_later} afterwards. "
            f"B acknowledged its first write {(first - started) * 1000:.0f} ms after the drain "
            "started, without waiting for A's lease to expire."
        )
        if self.gated:
            exact = stored == on_a.writes and stored_later == 0 and on_a.uncertain == 0
            self.totals.expect(exact, "no write of the old epoch was in flight after the drain")
        self.report_overlap(on_a.acknowledged, on_b.acknowledged, "A")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keep", action="store_true", help="keep the data directories")
    keep = parser.parse_args().keep
    if not BINARY.exists():
        echo(f"{BINARY} is missing: `make demo` builds it")
        return 2
    # Suppress the expected warnings about the processes that the demo kills.
    logging.getLogger("tenure").setLevel(logging.ERROR)
    started = time.monotonic()
    directory = Path(tempfile.mkdtemp(prefix="tenure-demo-"))
    echo(
        "Two RocksDB servers, A and B, receive writes from Redis clients. A controller makes one "
        f"of them the primary by sending heartbeats that grant a {TTL_MS} ms lease. Each scenario "
        "checks whether the old primary still acknowledges writes after a failover (split brain)."
    )
    try:
        echo()
        echo("Part 1: with the gate (master-lease-mode block-write)")
        gated = Demo(directory / "gated", "block-write").run()
        echo()
        echo("Part 2: the same scenarios without the gate (master-lease-mode disabled)")
        open_ = Demo(directory / "open", "disabled").run()
        echo()
        echo(
            "Part 3: a synchronous replica group of three servers, with embedded Raft members and "
            "no controller. A write is acknowledged once all in-sync replicas have it."
        )
        three = ThreeServers(directory / "sync").run()
        echo()
        echo(
            "Part 4: an asynchronous replica group. A write is acknowledged at once, so a failover "
            "may lose the latest writes. A switchover must lose none."
        )
        lagging = AsynchronousGroup(directory / "async").run()
        echo()
        echo(
            "Part 5: failsafe. An asynchronous replica group uses a separate Tenure cluster. While "
            "that cluster is down, the replicas extend their primary's lease."
        )
        outage = Outage(directory / "outage").run()
    finally:
        if keep:
            echo()
            echo(f"The data directories are in {directory}")
        else:
            shutil.rmtree(directory, ignore_errors=True)
    echo()
    echo(f"Summary ({time.monotonic() - started:.0f} s):")
    for name, totals in (("with the gate", gated), ("without the gate", open_)):
        echo(
            f"  {name}: {totals.acknowledged} writes acknowledged, {totals.late} by a deposed "
            f"primary, {totals.conflicts} conflicting keys"
        )
    echo(
        f"  synchronous group: {three.acknowledged} writes acknowledged, {three.split_brain} by a "
        f"deposed primary, {three.lost} lost"
    )
    echo(
        f"  asynchronous group: {lagging.acknowledged} writes acknowledged, "
        f"{lagging.lost_in_switchover} lost in the switchover, {lagging.lost_in_failover} in the "
        "failover"
    )
    echo(
        f"  outage of Tenure: {outage.acknowledged} writes acknowledged, {outage.rejected} rejected"
    )
    failed = gated.failed + open_.failed + three.failed + lagging.failed + outage.failed
    return conclude(failed == 0 and gated.late == 0 and open_.conflicts > 0)


if __name__ == "__main__":
    sys.exit(main())
