"""``tenure switchover`` and ``tenure gates``: planned transfer of a gate's lease."""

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

OFFICE = "orders/master"
PATIENT = {"session_ttl": 600.0, "request_timeout": LIMIT}
"""Settings with leases so long that no test can wait for their end."""
SERVER = """
import sys, time, tenure
node = tenure.connect(sys.argv[1], node_id="frozen", session_ttl=600.0, request_timeout=30.0)
gate = node.gate("slow", refresh_window=10.0)
gate.hold("slow/office", ttl=600.0)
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
def at(cluster):
    return ["--connect", cluster[0].address, "--set", f"request_timeout_ms={scaled_ms(30_000)}"]


class Server:
    """Node with a gate that campaigns for a lease."""

    def __init__(self, address: str, name: str, office: str = OFFICE) -> None:
        self.node = tenure.connect(address, node_id=name, **PATIENT)
        self.told: list[tenure.Event] = []
        self.node.on_event(self.told.append)
        self.gate = self.node.gate(office.partition("/")[0], refresh_window=10.0)
        self.gate.hold(office, ttl=600.0)

    def drained(self) -> float | None:
        """Returns the duration of the gate's last drain, as the gate reports it."""
        return next((event.took for event in self.told if event.kind == "gate_drained"), None)


class Writer(threading.Thread):
    """Client that writes to whichever server's gate is open."""

    def __init__(self, servers: list[Server]) -> None:
        super().__init__()
        self.servers = servers
        self.epochs: list[int] = []
        self.refused: list[float] = []
        self.reasons: set[tuple[str, str | None]] = set()
        self.over = threading.Event()

    def run(self) -> None:
        while not self.over.wait(0.0005):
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
                self.refused.append(time.monotonic())


def test_switchover_under_load_rejects_writes_only_during_the_drain(cluster, at):
    first = Server(cluster[0].address, "a")
    wait_until(first.gate.check, "a is in office")
    second = Server(cluster[0].address, "b")
    writers = [Writer([first, second]) for _ in range(3)]
    with first.node, second.node:

        def listed():
            rows = values(tenure_command("gates", "--json", *at).stdout)
            return [row for row in rows if row["office"] == OFFICE and row["candidates"] == ["b"]]

        (row,) = wait_until(listed, "b waits")
        assert (row["gate"], row["holder"], row["state"]) == ("orders", "a", "held")
        for writer in writers:
            writer.start()
        try:
            wait_until(lambda: all(writer.epochs for writer in writers), "all write")
            begun = time.monotonic()
            done = tenure_command("switchover", "--json", "orders", "--to", "b", *at)
            assert done.returncode == 0, done.stderr
            wait_until(second.gate.check, "b is in office")
            wait_until(
                lambda: all(writer.epochs[-1] > row["epoch"] for writer in writers),
                "every writer has written under the new epoch",
            )
        finally:
            for writer in writers:
                writer.over.set()
                writer.join()
        (told,) = values(done.stdout)
        assert (told["holder"], told["office"]) == ("b", OFFICE)
        assert told["epoch"] == second.gate.require() > row["epoch"]
        # The gate's own report of its drain is a part of what the command tells.
        assert wait_until(first.drained, "a has drained") <= told["downtime"]
        for writer in writers:
            assert set(writer.epochs) == {row["epoch"], told["epoch"]}
            assert writer.epochs == sorted(writer.epochs)
            # No write is refused before the order, and the former holder refuses for no other
            # reason than the drain.
            assert all(begun < refused for refused in writer.refused)
            assert {reason for name, reason in writer.reasons if name == "a"} <= {"draining"}
        wait_until(lambda: candidates(second.node) == ("a",), "a waits")


def candidates(node: tenure.Node) -> tuple[str, ...]:
    return next(row.candidates for row in node.admin.gate_leases() if row.key == OFFICE)


def test_switchover_without_a_candidate_keeps_the_holder(cluster, at):
    alone = Server(cluster[0].address, "alone", "lonely/office")
    with alone.node:
        epoch = wait_until(lambda: alone.gate.check() and alone.gate.require(), "it is in office")
        refused = tenure_command("switchover", "lonely", *at)
        assert (refused.returncode, refused.stdout) == (1, "")
        assert "it has no candidate; alone keeps the lease" in refused.stderr
        unknown = tenure_command("switchover", "no-such-gate", *at)
        assert unknown.returncode == 64
        assert "no-such-gate" in unknown.stderr
        assert alone.gate.require() == epoch
        assert alone.gate.status()["drains"] == 0


def test_resumed_holder_ignores_an_expired_switchover_command(cluster, at):
    holder = Program(python(SERVER, cluster[0].address))
    try:
        holder.expect("open")
        other = Server(cluster[0].address, "other", "slow/office")
        with other.node:
            wait_until(lambda: other.node.holder("slow/office").waiters == 1, "it waits")
            wrong = tenure_command("switchover", "slow", "--to", "nobody", *at)
            assert wrong.returncode == 64
            assert "nobody is not a candidate for slow/office; candidates: other" in wrong.stderr
            holder.signal(signal.SIGSTOP)
            wait_until(lambda: state_of(holder.process.pid) == "T", "it is stopped")
            late = tenure_command("switchover", "slow", "--timeout", "0.5", *at)
            assert late.returncode == 1
            assert "the command has expired" in late.stderr
            holder.signal(signal.SIGCONT)
            # The next order is carried out, and is the only one.
            done = other.node.admin.switchover("slow/office", timeout=2 * LIMIT)
            assert done.holder == "other"
            holder.say("drains?")
            holder.expect("1")
    finally:
        holder.kill()
