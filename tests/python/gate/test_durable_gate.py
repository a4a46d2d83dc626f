"""Disk usage of a durable node that only has a gate, and the epoch of unprotected writes."""

from __future__ import annotations

from pathlib import Path

import pytest

import tenure
from waiting import wait_until


def test_remembering_an_epoch_takes_little_disk(
    tmp_path: Path,
) -> None:
    """A node that only has a gate takes at most 10 MiB on disk."""
    place = tmp_path / "n"
    with tenure.Node(data_dir=place) as node, node.gate("writes") as gate:
        gate.hold("office", ttl=10)
        wait_until(gate.check)
        # The reserve for a full disk and the next log file exist.
        wait_until(lambda: (place / "ballast").exists() and len(list(place.glob("wal-*"))) == 2)
        kept = {path.name: path.stat().st_blocks * 512 for path in place.iterdir()}
    assert sum(kept.values()) <= 10 << 20, kept


@pytest.mark.parametrize("mode", ["log-only", "disabled"])
def test_what_a_weaker_mode_lets_pass_has_no_epoch(mode: tenure.GateMode) -> None:
    """A write that only a weaker mode lets pass has epoch 0.

    With the last known epoch replicas would refuse it.
    """
    with tenure.Node() as node, node.gate("writes", refresh_window=10) as gate:
        assert gate.heartbeat(7, ttl=60, nonce=gate.next_nonce()).accepted
        with gate.write() as permit:
            assert permit.epoch == 7
        gate.reset()
        gate.mode = mode
        with gate.write() as permit:
            assert permit.epoch == 0
        assert gate.require() == 0
