"""Fixtures for ``tenure sentinel serve``."""

from __future__ import annotations

import contextlib

import pytest

from sentinelserver import SentinelServer


@pytest.fixture
def serve():
    """``serve(members, *options)`` starts a server, which is killed when the test ends."""
    with contextlib.ExitStack() as stack:
        yield lambda *args, **kwargs: stack.enter_context(SentinelServer(*args, **kwargs))
