"""One client's wrong clock does not affect the cluster's schedules."""

from __future__ import annotations

from datetime import datetime, timedelta
from pathlib import Path

import pytest

import tenure
from cluster import (
    PATIENT,
    free_address,
)
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

DAY = 86_400.0


def test_client_clock_skew_does_not_shift_schedules(tmp_path: Path) -> None:
    """Schedules keep firing after a client whose clock is a day ahead has requested a run."""
    address, ran = free_address(), list[datetime]()
    with (
        tenure.Node(
            node_id="a", data_dir=tmp_path, listen=address, peers={"a": address}, **PATIENT
        ) as member,
        tenure.connect(address, **PATIENT) as client,
        member.orchestrator() as worker,
        client.orchestrator(wall_offset=DAY) as skewed,
    ):
        client.wait_ready(timeout=LIMIT)
        worker.task("t")(lambda task: ran.append(task.tick))
        wait_until(lambda: worker.status()["clocks"], "the member has reported its clock")
        skewed.schedule("s", "t", every=1.0, scope="singleton")
        skewed.run_now("s", force=True)
        wait_until(lambda: len(ran) >= 4, "the schedule keeps firing")
        assert max(ran) - min(ran) < timedelta(hours=12)
