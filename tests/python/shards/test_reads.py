"""Replica reads, checked against the client's clock."""

from __future__ import annotations

import dataclasses
import threading
import time

import pytest

import tenure
from dictdb import HALF, Database, leaders, two_groups
from waiting import scaled, wait_until

pytestmark = pytest.mark.suite("integration")

BOUND = scaled(0.5)
"""Maximum staleness of a read, in seconds."""


@dataclasses.dataclass
class View:
    """A replica's applied state, which lags behind what it has received."""

    position: int = 0
    value: int = 0


class LateMember:
    """A member that applies what it receives only now and then."""

    def __init__(self, db: Database, key: str) -> None:
        self.db, self.key, self.shard = db, key, tenure.shards.key_slot(key)
        leader = leaders(db["s1"].shards)["g1"]
        (name,) = {"s1", "s2"} - {leader}
        self.server, self.leader = db[name], leader
        self.view = View()

    def apply(self) -> None:
        with self.db.lock:
            replica = self.server.replica("g1")
            value = replica.shards[self.shard].values[self.key]
            self.view = View(replica.position, value)

    def ask(self) -> None:
        shards = self.server.shards
        question = shards.ask_reads(self.leader)
        shards.hear_reads(self.db[self.leader].shards.answer_reads(question))

    def read(self, level: str) -> tuple[str, int]:
        """Reads once, and returns the read decision's action and the value."""
        read, view = self.server.shards.begin_read(level), self.view
        decision = self.server.shards.may_read(read, self.shard, view.position)
        return decision.action, view.value


def test_bounded_read_keeps_its_bound(tmp_path):
    """No read misses a value that was acknowledged longer ago than the bound."""
    with two_groups(tmp_path) as db:
        key = next(key for key in "abcdefgh" if tenure.shards.key_slot(key) <= HALF)
        db.put(key, 1)
        member = LateMember(db, key)
        member.apply()
        acknowledged = [(time.monotonic(), 1)]
        over = threading.Event()

        def write():
            value = 1
            while not over.wait(0.002):
                value += 1
                db.put(key, value)
                acknowledged.append((time.monotonic(), value))

        def latest(before):
            """Returns the last value acknowledged at or before the given time."""
            return max((value for at, value in list(acknowledged) if at <= before), default=0)

        writer = threading.Thread(target=write)
        writer.start()
        seen = {"stale": 0, "refused": 0}

        def go_on():
            began = time.monotonic()
            action, value = member.read(f"bounded_staleness:{BOUND}")
            if action == "serve":
                assert value >= latest(began - BOUND), "older than the bound"
                seen["stale"] += value < latest(began)
            else:
                seen["refused"] += 1
                # What it asks for now is behind what it applies then.
                member.ask()
                member.apply()
            # The bound must elapse before each rejection, so there are few of them.
            return seen["stale"] >= 20 and seen["refused"] >= 4

        try:
            wait_until(go_on, "reads of all kinds")
            # A strong read sees all that was acknowledged before it began.
            for _ in range(20):
                before = latest(time.monotonic())
                read = member.server.shards.begin_read("strong")

                def is_served(read=read):
                    member.ask()
                    member.apply()
                    applied = member.view.position
                    return member.server.shards.may_read(read, member.shard, applied)[0] == "serve"

                wait_until(is_served, "a strong read")
                assert member.view.value >= before
        finally:
            over.set()
            writer.join()
