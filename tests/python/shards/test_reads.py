"""Replica reads, checked against the client's clock."""

from __future__ import annotations

import dataclasses
import threading
import time

import pytest

import tenure
from dictdb import HALF, Database, primaries, two_groups
from tenure.replica import Position
from waiting import scaled, wait_until

pytestmark = pytest.mark.suite("integration")

BOUND = scaled(0.5)
"""Maximum staleness of a read, in seconds."""


@dataclasses.dataclass
class View:
    """A replica's applied state, which lags behind what it has received."""

    position: Position
    value: int


class LaggingReplica:
    """A replica that applies received writes only when ``apply`` is called."""

    def __init__(self, db: Database, key: str) -> None:
        self.db, self.key, self.shard = db, key, tenure.shards.key_slot(key)
        primary = primaries(db["s1"].node)["g1"]
        (name,) = {"s1", "s2"} - {primary}
        self.server, self.primary = db[name], primary
        self.apply()

    def apply(self) -> None:
        with self.db.lock:
            self.view = View(self.server.position("g1"), self.server.values()[self.key])

    def refresh_read_index(self) -> None:
        shards = self.server.shards
        request = shards.read_index_request(self.primary)
        shards.read_index_receive(self.db[self.primary].shards.read_index_respond(request))

    def read(self, level: str) -> tuple[str, int]:
        """Reads once, and returns the read decision's action and the value."""
        read, view = self.server.shards.begin_read(level), self.view
        decision = self.server.shards.may_read(read, self.shard, view.position)
        return decision.action, view.value


def test_bounded_staleness_read_respects_its_bound(tmp_path):
    """No read misses a write that was acknowledged more than ``BOUND`` seconds earlier."""
    with two_groups(tmp_path) as db:
        key = next(key for key in "abcdefgh" if tenure.shards.key_slot(key) <= HALF)
        db.put(key, 1)
        replica = LaggingReplica(db, key)
        acknowledged = [(time.monotonic(), 1)]
        stop = threading.Event()

        def write():
            value = 1
            while not stop.wait(0.002):
                value += 1
                db.put(key, value)
                acknowledged.append((time.monotonic(), value))

        def latest(before):
            """Returns the last value acknowledged at or before the given time."""
            return max((value for at, value in list(acknowledged) if at <= before), default=0)

        writer = threading.Thread(target=write)
        writer.start()
        seen = {"stale": 0, "rejected": 0}

        def read_once():
            started = time.monotonic()
            action, value = replica.read(f"bounded_staleness:{BOUND}")
            if action == "serve":
                assert value >= latest(started - BOUND), "older than the bound"
                seen["stale"] += value < latest(started)
            else:
                seen["rejected"] += 1
                # Fetch the read index first, so that the state applied next covers it.
                replica.refresh_read_index()
                replica.apply()
            # The bound must elapse before each rejection, so there are few of them.
            return seen["stale"] >= 20 and seen["rejected"] >= 4

        try:
            wait_until(read_once, "enough stale and rejected reads")
            # A strong read sees every write that was acknowledged before it started.
            for _ in range(20):
                before = latest(time.monotonic())
                read = replica.server.shards.begin_read("strong")

                def is_served(read=read):
                    replica.refresh_read_index()
                    replica.apply()
                    applied = replica.view.position
                    return (
                        replica.server.shards.may_read(read, replica.shard, applied)[0] == "serve"
                    )

                wait_until(is_served, "a strong read")
                assert replica.view.value >= before
        finally:
            stop.set()
            writer.join()


def test_primary_serves_reads_of_its_own_shards_at_every_level(tmp_path):
    with two_groups(tmp_path) as db:
        server = db[primaries(db["s1"].node)["g1"]]

        def action(level, shard):
            read = server.shards.begin_read(level)
            return server.shards.may_read(read, shard, server.position("g1")).action

        for level in ("strong", "bounded_staleness:1", "eventual"):
            wait_until(lambda level=level: action(level, 0) == "serve")
            assert action(level, HALF + 1) == "forward"
