"""Fixtures for elections among real processes."""

from __future__ import annotations

import pytest
from model_group import ModelGroup


@pytest.fixture
def group(tmp_path):
    """The servers a, b and c, not yet started. Their history is checked when the test ends."""
    with ModelGroup(tmp_path) as group:
        yield group
        print(group.describe())  # pytest shows it if the test has failed.
        group.check()


@pytest.fixture(params=["sync", "async"])
def mode(request):
    return request.param
