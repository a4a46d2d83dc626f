"""``resign_to`` and ``tenure gate list``: planned transfer of a gate's lease."""

from __future__ import annotations

import threading
import time

import pytest

import tenure
from cluster import Cluster
from shell import tenure_command, values
from waiting import LIMIT, scaled_ms, wait_until

pytestmark = pytest.mark.suite("integration")

LEASE_KEY = "orders/master"
LONG_LEASES = {"session_ttl": 600.0, "request_timeout": LIMIT}
"""Settings whose leases outlast every test."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), 1) as cluster:
        yield cluster


@pytest.fixture
def connect_args(cluster):
    return ["--connect", cluster[0].address, "--set", f"request_timeout_ms={scaled_ms(30_000)}"]


class Server:
    """Node with a gate that campaigns for a lease."""

    def __init__(self, address: str, name: str, key: str = LEASE_KEY) -> None:
        self.node = tenure.connect(address, node_id=name, **LONG_LEASES)
        self.gate = self.node.gate(key.partition("/")[0], refresh_window=10.0)
        self.gate.hold(key, ttl=600.0)


class Writer(threading.Thread):
    """Client that writes to whichever server's gate is open."""

    def __init__(self, servers: list[Server]) -> None:
        super().__init__()
        self.servers = servers
        self.epochs: list[int] = []
        self.rejected_at: list[float] = []
        self.reasons: set[tuple[str, str | None]] = set()
        self.stop = threading.Event()

    def run(self) -> None:
        while not self.stop.wait(0.0005):
            for server in self.servers:
                try:
                    with server.gate.write() as permit:
                        epoch = permit.epoch
                except tenure.DeniedError as denied:
                    self.reasons.add((server.node.node_id, denied.reason))
                else:
                    self.epochs.append(epoch)
                    break
            else:
                self.rejected_at.append(time.monotonic())


def test_switchover_under_load_rejects_writes_only_during_the_drain(cluster, connect_args):
    first = Server(cluster[0].address, "a")
    wait_until(first.gate.check, "a holds the lease")
    second = Server(cluster[0].address, "b")
    writers = [Writer([first, second]) for _ in range(3)]
    with first.node, second.node:

        def listed():
            rows = values(tenure_command("gate", "list", "--json", *connect_args).stdout)
            return [
                row for row in rows if row["lease_key"] == LEASE_KEY and row["candidates"] == ["b"]
            ]

        (row,) = wait_until(listed, "b waits")
        assert (row["gate"], row["holder"], row["state"]) == ("orders", "a", "held")
        for writer in writers:
            writer.start()
        try:
            wait_until(lambda: all(writer.epochs for writer in writers), "every writer has written")
            requested_at = time.monotonic()
            first.gate.resign_to("b", timeout=LIMIT)
            wait_until(second.gate.check, "b holds the lease")
            wait_until(
                lambda: all(writer.epochs[-1] > row["epoch"] for writer in writers),
                "every writer has written under the new epoch",
            )
        finally:
            for writer in writers:
                writer.stop.set()
                writer.join()
        epoch = second.gate.require()
        assert epoch > row["epoch"]
        for writer in writers:
            assert set(writer.epochs) == {row["epoch"], epoch}
            assert writer.epochs == sorted(writer.epochs)
            # No write is rejected before the switchover is requested, and the previous holder
            # rejects writes only because it is draining.
            assert all(requested_at < rejected_at for rejected_at in writer.rejected_at)
            assert {reason for name, reason in writer.reasons if name == "a"} <= {"draining"}
