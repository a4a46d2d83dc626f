"""``tenure gate switchover`` and ``tenure gate list``: planned transfer of a gate's lease."""

from __future__ import annotations

import signal
import threading
import time

import pytest

import tenure
from cluster import Cluster, state_of
from programs import Program, python
from shell import tenure_command, values
from waiting import LIMIT, scaled_ms, wait_until

pytestmark = pytest.mark.suite("integration")

LEASE_KEY = "orders/master"
LONG_LEASES = {"session_ttl": 600.0, "request_timeout": LIMIT}
"""Settings whose leases outlast every test."""
SERVER = """
import sys, time, tenure
node = tenure.connect(sys.argv[1], node_id="frozen", session_ttl=600.0, request_timeout=30.0)
gate = node.gate("slow", refresh_window=10.0)
gate.hold("slow/primary", ttl=600.0)
while not gate.check():
    time.sleep(0.01)
print("open")
for _ in sys.stdin:
    print(gate.status()["drains"])
"""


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
        self.events: list[tenure.Event] = []
        self.node.on_event(self.events.append)
        self.gate = self.node.gate(key.partition("/")[0], refresh_window=10.0)
        self.gate.hold(key, ttl=600.0)

    def drained(self) -> float | None:
        """Returns the drain duration from the first ``gate_drained`` event, if there is one."""
        return next((event.duration for event in self.events if event.kind == "gate_drained"), None)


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
            result = tenure_command(
                "gate", "switchover", "--json", "orders", "--to", "b", *connect_args
            )
            assert result.returncode == 0, result.stderr
            wait_until(second.gate.check, "b holds the lease")
            wait_until(
                lambda: all(writer.epochs[-1] > row["epoch"] for writer in writers),
                "every writer has written under the new epoch",
            )
        finally:
            for writer in writers:
                writer.stop.set()
                writer.join()
        (report,) = values(result.stdout)
        assert (report["holder"], report["lease_key"]) == ("b", LEASE_KEY)
        assert report["epoch"] == second.gate.require() > row["epoch"]
        # The reported downtime includes the drain.
        assert wait_until(first.drained, "a has drained") <= report["downtime"]
        for writer in writers:
            assert set(writer.epochs) == {row["epoch"], report["epoch"]}
            assert writer.epochs == sorted(writer.epochs)
            # No write is rejected before the switchover is requested, and the previous holder
            # rejects writes only because it is draining.
            assert all(requested_at < rejected_at for rejected_at in writer.rejected_at)
            assert {reason for name, reason in writer.reasons if name == "a"} <= {"draining"}
        wait_until(lambda: candidates(second.node) == ("a",), "a waits")


def candidates(node: tenure.Node) -> tuple[str, ...]:
    return next(row.candidates for row in node.admin.gate_leases() if row.key == LEASE_KEY)


def test_switchover_without_a_candidate_keeps_the_holder(cluster, connect_args):
    alone = Server(cluster[0].address, "alone", "lonely/primary")
    with alone.node:
        epoch = wait_until(lambda: alone.gate.check() and alone.gate.require(), "the gate opens")
        rejected = tenure_command("gate", "switchover", "lonely", *connect_args)
        assert (rejected.returncode, rejected.stdout) == (1, "")
        assert "it has no candidate; alone keeps the lease" in rejected.stderr
        unknown = tenure_command("gate", "switchover", "no-such-gate", *connect_args)
        assert unknown.returncode == 64
        assert "no-such-gate" in unknown.stderr
        assert alone.gate.require() == epoch
        assert alone.gate.status()["drains"] == 0


def test_resumed_holder_ignores_an_expired_switchover_command(cluster, connect_args):
    holder = Program(python(SERVER, cluster[0].address))
    try:
        holder.expect("open")
        other = Server(cluster[0].address, "other", "slow/primary")
        with other.node:
            wait_until(
                lambda: other.node.holder("slow/primary").waiters == 1, "the candidate is queued"
            )
            wrong = tenure_command("gate", "switchover", "slow", "--to", "nobody", *connect_args)
            assert wrong.returncode == 64
            assert "nobody is not a candidate for slow/primary; candidates: other" in wrong.stderr
            holder.signal(signal.SIGSTOP)
            wait_until(lambda: state_of(holder.process.pid) == "T", "the holder is stopped")
            late = tenure_command("gate", "switchover", "slow", "--timeout", "0.5", *connect_args)
            assert late.returncode == 1
            assert "the command has expired" in late.stderr
            holder.signal(signal.SIGCONT)
            # A new command is executed. A single drain shows that the expired one was not.
            result = other.node.admin.switchover("slow/primary", timeout=2 * LIMIT)
            assert result.holder == "other"
            holder.send("drains?")
            holder.expect("1")
    finally:
        holder.kill()
