"""Fixtures for real Redis servers with the module of ``integrations/redis``."""

from __future__ import annotations

import contextlib
import shutil

import pytest
from kvgate import TARGET
from redis_group import MODULE, SERVER, Layout, Manager, RedisGroup

import native


@pytest.fixture(autouse=True)
def _module_is_built():
    native.built(MODULE, "redis-module")


PROGRAMS = {
    "system": SERVER,
    "redis": str(TARGET / "tools/redis/bin/redis-server"),
    "valkey": str(TARGET / "tools/valkey/bin/valkey-server"),
}


def pytest_generate_tests(metafunc):
    if metafunc.definition.get_closest_marker("all_servers"):
        metafunc.parametrize("program", PROGRAMS, indirect=True)


@pytest.fixture
def program(request):
    """The server program. A test that is marked ``all_servers`` runs with each of them."""
    path = PROGRAMS[getattr(request, "param", "system")]
    if not shutil.which(path):
        pytest.fail(f"{path} is missing; `make test-all PARTS=redis` installs it")
    return path


@pytest.fixture
def start_group(tmp_path, program):
    """``start_group(*options)`` starts three servers, which are killed when the test ends."""
    with contextlib.ExitStack() as stack:

        def start(*options, manager=Manager.TENURE, layout=Layout.ONE_MEMBER, **settings):
            settings |= {"program": program, "layout": layout}
            return stack.enter_context(RedisGroup(tmp_path, manager, *options, **settings))

        yield start
