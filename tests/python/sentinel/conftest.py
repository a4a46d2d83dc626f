"""Fixtures for Sentinel discovery."""

from __future__ import annotations

import contextlib

import pytest

from sentinelserver import SentinelServer


@pytest.fixture
def serve(tmp_path):
    """``serve(**settings)`` starts a member, which is killed when the test ends."""
    with contextlib.ExitStack() as stack:

        def start(**settings):
            settings.setdefault("data_dir", tmp_path / settings.get("node_id", "dev"))
            return stack.enter_context(SentinelServer(**settings))

        yield start
