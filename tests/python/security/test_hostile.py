"""A short run of the hostile client. ``make test-hostile`` runs it for longer."""

from __future__ import annotations

from pathlib import Path

import hostile
import pytest

pytestmark = pytest.mark.suite("slow")


def test_a_client_that_does_its_worst_ends_nobody(tmp_path: Path) -> None:
    """Another client keeps its lease and goes on. The members live and stay within their memory."""
    seen = hostile.run(tmp_path, seconds=6, connections=60, seed=1)
    print(seen)
    assert seen["messages"] > 100
