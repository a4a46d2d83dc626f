"""No message can crash a member, and members can read back everything that they store."""

from __future__ import annotations

from pathlib import Path

import pytest
import rawwire as wire

import tenure
from cluster import (
    PATIENT,
    Cluster,
    Member,
    acquired,
    free_address,
)
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")


def join_token_request(node: str) -> bytes:
    """Returns a client's request for a join token for a node of this name."""
    return wire.number(5) + wire.number(2) + bytes(32) + wire.text(node) + wire.number(60_000)


def numbers(*values: int) -> bytes:
    return b"".join(map(wire.number, values))


def snapshot_header(claimed: int) -> bytes:
    """Returns a ledger snapshot header that claims this many sessions, keys and records."""
    params = numbers(2_000, 4_096, 128, 1 << 24, 1 << 16, 1_024, 1_024, 256, 100, 86_400_000)
    applied, clock, counters = numbers(1, 1), numbers(0, 0, 0, 0, 0), numbers(0, 0, 0, 0)
    return wire.seal(2, params + applied + clock + counters + numbers(claimed, claimed, claimed))


def snapshot_messages(transfer: int, chunk: bytes) -> list[bytes]:
    """Returns the messages with which a leader sends a snapshot that consists of this chunk."""
    position, members, roster = numbers(1, 1, 1), numbers(0, 0, 0), numbers(0, 0, 0, 0, 0)
    begin = (
        wire.number(3)
        + wire.number(transfer)
        + wire.text(wire.seal(5, position + members + roster))
    )
    return [
        begin,
        wire.number(4) + numbers(transfer, 0) + wire.text(chunk),
        wire.number(5) + numbers(transfer, 1, 1, 1) + b"\1",
    ]


def peak_resident_mb(member: Member) -> int:
    """Returns the peak resident memory of a member in MB."""
    status = Path(f"/proc/{member.process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) >> 10


def test_join_token_for_an_oversized_name_is_rejected(tmp_path):
    """The request must be rejected before it reaches the log.

    Otherwise no member could apply the entry, and all of them would fail permanently.
    """
    with Cluster(tmp_path, **PATIENT) as cluster:
        held = cluster[0].try_acquire("k", ttl=600)
        for address in cluster.addresses:
            with wire.RawConnection(address, "mallory") as client:
                with pytest.raises(
                    wire.Rejected, match="node_id: length 70000 is not in the range 1 to 64 bytes"
                ):
                    client.call(join_token_request("n" * 70_000))
                client.call(join_token_request("n" * 64))
        assert acquired(cluster[1], "after") > held
        cluster.restart_all()
        assert cluster[2].holder("k")["token"] == held
        assert all(member.status()["skipped_entries"] == 0 for member in cluster)


@pytest.mark.suite("slow")
def test_snapshot_holds_many_schedules_of_maximum_size(tmp_path):
    """Snapshots can hold many schedules of the largest size, and can be read back."""
    tasks = [{"name": f"t{n}", "kind": "work", "params": "p" * 15_000} for n in range(63)]
    settings = {**PATIENT, "request_timeout": LIMIT}
    with (
        Cluster(tmp_path, 1, snapshot_bytes=1 << 20, **settings) as cluster,
        tenure.connect(cluster.addresses, **settings) as client,
    ):
        orch = client.orchestrator()
        for n in range(36):
            orch.schedule(f"s{n}", tasks, scope="singleton", enabled=False)
        # Replaying the log triggers another full snapshot.
        cluster.restart_all()
        wait_until(
            lambda: (tmp_path / "n0" / "state.redb").stat().st_size > 36 * 954_000,
            "the snapshot contains all schedules",
        )
        cluster.restart_all()
        schedule = wait_until(lambda: orch.get("s35"), "the schedule is readable")
        assert schedule["definition"]["tasks"][62]["name"] == "t62"
        with pytest.raises(tenure.InvalidArgumentError, match="limit of 1000000"):
            orch.schedule(
                "more", [{**task, "params": "p" * 16_000} for task in tasks], scope="singleton"
            )
        orch.close()


def test_snapshot_header_cannot_force_a_large_allocation(tmp_path):
    """A node does not preallocate memory for the counts in a snapshot header."""
    seed = free_address()
    # Only a node that has not joined a cluster yet accepts a snapshot from an unknown sender.
    with Cluster(tmp_path, 1, wait=False, peers=None, seeds=[seed]) as cluster:
        before = peak_resident_mb(cluster[0])
        with wire.RawConnection(cluster.addresses[0], "x", node=7, lane=wire.SNAPSHOT) as node:
            for transfer in range(20):
                begin, part, end = snapshot_messages(transfer, snapshot_header(1 << 24))
                node.call_as_node(begin)
                node.call_as_node(part)
                # This error shows that the node has decoded the header and created its ledger.
                with pytest.raises(wire.Rejected, match="incomplete data"):
                    node.call_as_node(end)
        assert peak_resident_mb(cluster[0]) < before + 100
        cluster.members.append(cluster.start_member("seed", seed, seeds=[seed]))
        cluster[0].wait_ready(timeout=LIMIT)
        assert acquired(cluster[0], "k")
