"""Fixtures for real Redis servers with the module of ``integrations/redis``."""

from __future__ import annotations

import contextlib

import pytest
from redis_group import MODULE, Manager, RedisGroup

import native


@pytest.fixture(autouse=True)
def _module_is_built():
    native.built(MODULE, "redis-module")


@pytest.fixture
def start_group(tmp_path):
    """``start_group(*options)`` starts three servers, which are killed when the test ends."""
    with contextlib.ExitStack() as stack:
        yield lambda *options, manager=Manager.TENURE: stack.enter_context(
            RedisGroup(tmp_path, manager, *options)
        )
