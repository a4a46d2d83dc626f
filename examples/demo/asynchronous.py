"""An asynchronous replica group: a switchover to a lagging replica, and a primary's old disk."""

from __future__ import annotations

import contextlib
import itertools
import shutil
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from elected import GROUP, NAMES, Client, Trio
from history import Write, check
from kvgate import Position, wait_until
from output import Checks, echo

# Replication delay of the successor in the switchover, and of the two replicas in the failover.
DELAY_MS = 300
FAILOVER_DELAYS_MS = (400, 100)
CLIENTS = 3


@dataclass
class Result(Checks):
    """Write counts of both scenarios."""

    acknowledged: int = 0
    lost_in_switchover: int = 0
    lost_in_failover: int = 0


class AsynchronousGroup:
    """Runs the scenarios. The backup for the second is taken before the first."""

    def __init__(self, directory: Path) -> None:
        self.trio = Trio(directory, mode="async")
        self.backup = directory / "backup"
        self.clients: list[Client] = []
        self.result = Result()
        self._numbers = itertools.count()

    def run(self) -> Result:
        with self.trio:
            first = self.trio.wait_primary(NAMES)
            second = next(name for name in NAMES if name != first)
            with self.load():
                self.work()
            self.wait_for_replication(first)
            backed_up, writes = self.back_up(second), len(self.history())
            echo(
                f"    {first} is the primary and has acknowledged {writes} writes. "
                f"The database of replica {second} is backed up at position {backed_up} "
                "(epoch:offset)."
            )
            echo()
            echo(f"  1. Switchover under load to {second}, which lags by {DELAY_MS} ms.")
            self.switch_over(first, second)
            echo()
            echo(
                f"  2. Old disk: the primary, {second}, is killed (SIGKILL) under load while both "
                "replicas lag. It restarts at once from the backup."
            )
            self.return_with_old_disk(second, backed_up, writes)
        self.result.acknowledged = len(self.history())
        return self.result

    @contextlib.contextmanager
    def load(self) -> Iterator[None]:
        """Runs new clients for the duration of the block."""
        with contextlib.ExitStack() as running:
            for number in itertools.islice(self._numbers, CLIENTS):
                self.clients.append(running.enter_context(Client(self.trio, number)))
            yield

    def history(self) -> list[Write]:
        return [write for client in self.clients for write in client.acknowledged]

    def work(self, writes: int = 500) -> None:
        """Waits until ``writes`` more writes are acknowledged."""
        goal = len(self.history()) + writes
        wait_until(lambda: len(self.history()) >= goal, 120, "acknowledged writes")

    def wait_for_replication(self, primary: str) -> None:
        """Waits until every replica has the idle primary's whole log, and is in sync."""
        servers = self.trio.servers
        end = servers[primary].position()
        wait_until(lambda: all(s.position() == end for s in servers.values()), 120, "replication")
        self.trio.wait_in_sync()

    def back_up(self, name: str) -> Position:
        """Copies an idle server's database, as a disk snapshot would. Returns its position."""
        server = self.trio.servers[name]
        position = server.position()
        server.freeze()
        shutil.copytree(server.database, self.backup)
        server.thaw()
        return position

    def delay(self, name: str, delay_ms: int) -> None:
        """Makes a replica apply each record this long after it has arrived."""
        self.trio.servers[name].command("DEBUG", "REPLICATION-DELAY", delay_ms)

    def switch_over(self, old: str, new: str) -> None:
        primary, successor = self.trio.servers[old], self.trio.servers[new]
        self.delay(new, DELAY_MS)
        with self.load():
            self.work()
            # Read the primary first, so that the lag is not overstated.
            ahead, behind = primary.position(), successor.position()
            self.trio.operator.groups.switchover(GROUP, to=new, timeout=60)
            self.work()
        event = self.trio.event("handed_over")
        history = self.history()
        verdict = check(history, self.trio.keys_on(new, history))
        self.result.lost_in_switchover = len(verdict.lost)
        lag = ahead.offset - behind.offset
        echo(
            f"    At the request, {old} was at {ahead} and {new} at {behind}, {lag} records "
            f"behind. {old} drained its gate and kept the lease until {new} had its last record."
        )
        echo(f"    Event: {event['text']}")
        echo(f"    {len(history)} writes were acknowledged so far, and {len(verdict.lost)} lost.")
        self.result.expect(lag > 0, f"{new} was behind when the switchover was requested")
        self.result.expect(not verdict.lost, "the switchover lost no acknowledged write")
        self.result.expect(not verdict.split_brain, f"{old} acknowledged no writes afterwards")
        self.delay(new, 0)
        self.wait_for_replication(new)

    def return_with_old_disk(self, old: str, backed_up: Position, backed_up_writes: int) -> None:
        server = self.trio.servers[old]
        replicas = [name for name in NAMES if name != old]
        with self.load():
            self.work()
            for name, delay_ms in zip(replicas, FAILOVER_DELAYS_MS, strict=True):
                self.delay(name, delay_ms)
            time.sleep(max(FAILOVER_DELAYS_MS) / 1000)
            server.kill()
            killed = time.monotonic()
            missing = len(self.history()) - backed_up_writes
            positions = {name: self.final_position(name) for name in replicas}
            for name in replicas:
                self.delay(name, 0)
            shutil.rmtree(server.database)
            shutil.copytree(self.backup, server.database)
            server.start()
            self.work()
        event = self.trio.event("failover")
        new, bound_ms = event["successor"], event["max_loss_ms"]
        self.wait_for_replication(new)
        history = self.history()
        survived = self.trio.keys_on(new, history)
        lost = check(history, survived).lost
        self.result.lost_in_failover = len(lost)
        window_ms = 1000 * max((killed - write.sent for write in lost), default=0.0)
        others = " and ".join(f"{name} at {position}" for name, position in positions.items())
        echo(
            f"    {old} came back at {backed_up}, missing {missing} acknowledged writes. "
            f"Its lease expired, and the other replicas detached: {others}. {new} was elected."
        )
        echo(f"    Event: {event['text']}")
        recent = f", all from the last {window_ms:.0f} ms before the crash" if lost else ""
        echo(f"    {len(history)} writes were acknowledged so far, and {len(lost)} lost{recent}.")
        self.result.expect(
            positions.get(new) == max(positions.values()),
            "the furthest replica was elected, not the old primary",
        )
        self.result.expect(
            bound_ms is not None and window_ms <= bound_ms, "the loss is within the reported bound"
        )
        self.result.expect(
            all(self.trio.keys_on(name, history) == survived for name in NAMES),
            f"{old} caught up from {new}; all three servers have the {len(survived)} writes",
        )

    def final_position(self, name: str) -> Position:
        """Returns a replica's position once it has lost the connection to its dead primary."""
        server = self.trio.servers[name]
        wait_until(lambda: server.replication()["master_link_status"] == "down", 60, "a disconnect")
        return server.position()
