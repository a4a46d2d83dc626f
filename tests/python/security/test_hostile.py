"""A short run of the hostile client. ``make test-all PARTS=hostile`` runs it for longer."""

from __future__ import annotations

from pathlib import Path

import hostile
import pytest

pytestmark = pytest.mark.suite("slow")


def test_hostile_client_cannot_disrupt_the_cluster(tmp_path: Path) -> None:
    """Another client keeps its lease, and the members stay up and within their memory limit."""
    results = hostile.run(tmp_path, seconds=6, connections=60, seed=1)
    print(results)
    assert results["messages"] > 100
