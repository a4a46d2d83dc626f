"""Disk usage of a durable node that only has a gate, and the epoch of unprotected writes."""

from __future__ import annotations

from pathlib import Path

import pytest

import tenure
from waiting import wait_until


def test_gate_only_node_uses_at_most_10_mib_of_disk(tmp_path: Path) -> None:
    data_dir = tmp_path / "n"
    with tenure.Node(data_dir=data_dir) as node, node.gate("writes") as gate:
        gate.hold("primary", ttl=10)
        wait_until(gate.check)
        # Measure after the ballast file and the next WAL segment have been preallocated.
        wait_until(
            lambda: (data_dir / "ballast").exists() and len(list(data_dir.glob("wal-*"))) == 2
        )
        sizes = {path.name: path.stat().st_blocks * 512 for path in data_dir.iterdir()}
    assert sum(sizes.values()) <= 10 << 20, sizes


@pytest.mark.parametrize("mode", ["log-only", "disabled"])
def test_write_admitted_without_a_lease_has_epoch_zero(mode: tenure.GateMode) -> None:
    """If the write carried the last known epoch, replicas would reject it."""
    with tenure.Node() as node, node.gate("writes", refresh_window=10) as gate:
        gate.heartbeat(7, ttl=60, nonce=gate.next_nonce())
        with gate.write() as permit:
            assert permit.epoch == 7
        gate.reset()
        gate.mode = mode
        with gate.write() as permit:
            assert permit.epoch == 0
        assert gate.require() == 0
