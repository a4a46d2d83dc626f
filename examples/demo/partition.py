"""Two servers and a controller, which loses contact with the primary and promotes the other."""

from __future__ import annotations

import contextlib
import time
from dataclasses import dataclass
from pathlib import Path

from history import Write
from kvgate import Granter, Server, wait_until
from load import Load

TTL_MS = 1_000
# The controller's safety margin for clock drift.
MARGIN_S = 0.02


@dataclass(frozen=True)
class Partition:
    """What the clients of both primaries saw. Times are monotonic."""

    started: float
    lease_expiry: float
    old: list[Write]
    new: list[Write]
    rejected: int


def partition(directory: Path, mode: str, writes: int = 1_000) -> Partition:
    """Runs the scenario in a lease mode. Each primary acknowledges at least ``writes`` writes."""
    with contextlib.ExitStack() as cleanup:
        a, b = (
            Server(directory / name, name, master_lease_mode=mode, workers="4") for name in "ab"
        )
        for server in (a, b):
            cleanup.callback(server.kill)
            server.start()
        with Granter(a, 1, TTL_MS) as heartbeats:
            on_a = cleanup.enter_context(Load(a, 1))
            wait_until(lambda: on_a.writes > writes, 60, "load on a")
        started = time.monotonic()
        wait_until(lambda: time.monotonic() > heartbeats.lease_expiry + MARGIN_S, 60, "the expiry")
        with Granter(b, 2, TTL_MS), Load(b, 2, first=on_a.writes) as on_b:
            wait_until(lambda: on_b.writes > writes, 60, "load on b")
    return Partition(
        started, heartbeats.lease_expiry, on_a.acknowledged, on_b.acknowledged, on_a.rejected
    )
