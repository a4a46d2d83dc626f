"""Short run of ``soak.py``. The part ``soak`` runs it for longer, with 10,000 sessions."""

from __future__ import annotations

from pathlib import Path

import pytest

from soak import TTL, Usage, soak


@pytest.mark.suite("slow")
def test_short_soak_leaks_nothing_and_loses_no_lease(tmp_path: Path) -> None:
    """Short-lived sessions, locks and clients leak nothing in real processes."""
    result = soak(tmp_path, TTL + 3, sessions=100)
    print(result.describe())
    assert not result.failures


@pytest.mark.suite("slow")
@pytest.mark.parametrize("leak", ["memory", "files", "threads"])
def test_soak_detects_leaks(tmp_path: Path, leak: str) -> None:
    # A busy machine completes fewer iterations, and so leaks less, in the same time.
    for seconds in (6.0, 20.0, 60.0):
        result = soak(tmp_path / f"{seconds:.0f}", seconds, sessions=4, gates=1, leak=leak)
        print(result.describe())
        if any(failure.startswith(f"load0, {leak}") for failure in result.failures):
            return
    pytest.fail(f"the {leak} leak was not detected")


@pytest.mark.parametrize(
    ("values", "grown"),
    [
        ([50.0] * 30, False),
        ([50.0] * 10 + [51.0, 49.0] * 10, False),
        (list(range(30)), True),
        ([50.0] * 20 + [60.0] * 10, True),
    ],
)
def test_noise_is_not_reported_as_growth(values: list[float], grown: bool) -> None:
    assert bool(Usage(values, [1.0] * 30, [1.0] * 30).grown()) is grown
    assert bool(Usage([1.0] * 30, values, [1.0] * 30).grown()) is grown
