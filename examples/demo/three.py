"""Failover in a synchronous replica group: a crash of the Raft leader, and a paused primary."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import redis
from elected import LEASE_TTL_MS, NAMES, Client, Trio
from history import Write, check
from kvgate import wait_until
from output import Checks, echo

# Failover time limit: lease expiry, Raft election and log comparison, plus slack for a slow
# machine.
BOUND_S = 6.0


@dataclass
class Result(Checks):
    """Result of the demo."""

    acknowledged: int = 0
    split_brain: int = 0
    lost: int = 0


class ThreeServers:
    """Runs the failover scenarios, without a controller."""

    def __init__(self, directory: Path) -> None:
        self.trio = Trio(directory)
        self.clients = [Client(self.trio, number) for number in range(3)]
        self.result = Result()

    def run(self) -> Result:
        with self.trio:
            primary = self.trio.wait_primary(NAMES)
            self.trio.wait_in_sync()
            for client in self.clients:
                client.thread.start()
            self.work()
            leader = self.trio.wait_leader(NAMES)
            echo(f"    {primary} holds the lease and is the primary. {leader} is the Raft leader.")
            try:
                echo()
                echo(f"  1. Crash: the Raft leader, {leader}, is killed (SIGKILL).")
                self.kill_leader(leader)
                echo()
                echo(
                    "  2. Process pause: the primary is stopped (SIGSTOP) with writes queued, and "
                    "resumes after the failover."
                )
                self.pause_primary()
            finally:
                for client in self.clients:
                    client.stopped.set()
            for client in self.clients:
                client.thread.join(60)
            self.verify()
        return self.result

    def work(self, writes: int = 500) -> None:
        """Waits until ``writes`` more writes are acknowledged."""
        goal = len(self.history()) + writes
        wait_until(lambda: len(self.history()) >= goal, 120, "acknowledged writes")

    def history(self) -> list[Write]:
        return [write for client in self.clients for write in client.acknowledged]

    def gap_after(self, moment: float, epoch: int = 0) -> float:
        """Returns the seconds from ``moment`` to the next write acknowledged above ``epoch``."""
        wait_until(
            lambda: any(w.sent > moment and w.epoch > epoch for w in self.history()),
            120,
            "a new primary's writes",
        )
        return (
            min(w.acknowledged for w in self.history() if w.sent > moment and w.epoch > epoch)
            - moment
        )

    def kill_leader(self, leader: str) -> None:
        rest = [name for name in NAMES if name != leader]
        was_primary = self.trio.wait_primary(NAMES) == leader
        epoch = max(w.epoch for w in self.history())
        killed = time.monotonic()
        self.trio.servers[leader].kill()
        gap = self.gap_after(killed, epoch if was_primary else 0)
        successor = self.trio.wait_leader(rest)
        primary = self.trio.wait_primary(rest)
        echo(
            f"    {successor} is the new Raft leader. {leader} was "
            f"{'the' if was_primary else 'not the'} primary; {primary} acknowledged a write "
            f"{gap * 1000:.0f} ms after the crash."
        )
        self.result.expect(
            gap < BOUND_S,
            f"writes resumed within {BOUND_S:.0f} s (lease TTL {LEASE_TTL_MS / 1000:.0f} s)",
        )
        self.work()
        self.trio.servers[leader].start()
        self.wait_for_rejoin(leader, rest)
        info = self.trio.servers[leader].replication()
        echo(f"    {leader} restarted as a replica of {primary} and caught up.")
        self.result.expect(info["role"] == "slave", "the killed server rejoined as a replica")

    def wait_for_rejoin(self, name: str, others: Sequence[str]) -> None:
        """Waits until a server has caught up with the primary and is in the in-sync set."""
        end = self.trio.servers[self.trio.wait_primary(others)].position()
        wait_until(lambda: self.trio.servers[name].position() >= end, 120, f"{name} to catch up")
        self.trio.wait_in_sync()

    def pause_primary(self) -> None:
        old = self.trio.wait_primary(NAMES)
        rest = [name for name in NAMES if name != old]
        server = self.trio.servers[old]
        waiting = [server.client() for _ in range(20)]
        for client in waiting:
            client.ping()
        epoch = max(w.epoch for w in self.history())
        stopped = time.monotonic()
        server.freeze()
        for number, client in enumerate(waiting):
            client.connection.send_command("SET", f"queued:{number}", old)
        gap = self.gap_after(stopped, epoch)
        primary = self.trio.wait_primary(rest)
        self.work()
        thawed = time.monotonic()
        server.thaw()
        accepted = 0
        for client in waiting:
            with contextlib.suppress(redis.ResponseError):
                client.connection.read_response()
                accepted += 1
            client.close()
        self.wait_for_rejoin(old, rest)
        event = self.trio.event("failover")
        after = [w for w in self.history() if w.server == old and w.sent > thawed]
        echo(
            f"    {primary} acknowledged a write {gap * 1000:.0f} ms after {old} was paused. {old} "
            f"resumed with 20 writes in its sockets: {accepted} acknowledged, "
            f"{20 - accepted} rejected or redirected to the new primary."
        )
        echo(f"    Event: {event['text']}")
        self.result.expect(
            gap < BOUND_S,
            f"writes resumed within {BOUND_S:.0f} s (lease TTL {LEASE_TTL_MS / 1000:.0f} s)",
        )
        self.result.expect(
            accepted == 0 and not after, f"{old} acknowledged no writes after the failover"
        )

    def verify(self) -> None:
        history = self.history()
        primary = self.trio.wait_primary(NAMES)
        survived = self.trio.keys_on(primary, history)
        verdict = check(history, survived)
        self.result.acknowledged = len(history)
        self.result.split_brain, self.result.lost = len(verdict.split_brain), len(verdict.lost)
        epochs = len({w.epoch for w in history})
        echo()
        echo(
            f"    {len(history)} writes were acknowledged in {epochs} epochs; {primary} has "
            f"{len(survived)} of them."
        )
        self.result.expect(not verdict.lost, "no acknowledged write was lost")
        self.result.expect(not verdict.split_brain, "no deposed primary acknowledged a write")
