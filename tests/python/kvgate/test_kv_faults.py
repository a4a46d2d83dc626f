"""Random split-brain faults on real servers. ``make test-all PARTS=faults`` runs many more."""

from __future__ import annotations

from pathlib import Path

import pytest
from faults import WRITES_PER_FAULT, Run

from sweep import SEED

BASIC_FAULTS = ["cut_from_controller", "stopped_with_heartbeat_queued", "killed"]


@pytest.mark.usefixtures("binary")
@pytest.mark.parametrize(
    ("seed", "privileged"),
    [
        pytest.param(SEED, False, marks=pytest.mark.suite("integration")),
        pytest.param(SEED, True, marks=pytest.mark.suite("faults")),
        pytest.param(SEED + 1, True, marks=pytest.mark.suite("faults")),
    ],
)
def test_no_split_brain_and_no_lost_writes(tmp_path: Path, seed: int, privileged: bool) -> None:
    with Run(seed, tmp_path, gated=True, privileged=privileged) as run:
        faults = run.plan(5) if privileged else BASIC_FAULTS
        verdict = run.execute(faults)
        report = run.describe(verdict)
    assert not verdict.split_brain, report
    assert not verdict.lost, report
    # A run without faults and writes proves nothing.
    assert sum(run.injected.values()) == len(faults), report
    assert len(run.history) >= WRITES_PER_FAULT * len(faults), report
    assert len({write.epoch for write in run.history}) >= 2, report


@pytest.mark.suite("slow")
@pytest.mark.usefixtures("binary")
def test_without_the_gate_the_checker_finds_violations(tmp_path: Path) -> None:
    with Run(SEED, tmp_path, gated=False, privileged=False) as run:
        verdict = run.execute(["cut_from_controller", "stopped", "killed"])
        report = run.describe(verdict)
    assert verdict.split_brain, report
