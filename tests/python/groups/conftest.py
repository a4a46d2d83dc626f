"""Fixtures for the administration of replica groups."""

from __future__ import annotations

import pytest

from bothapis import Api
from dictdb import NODE_SETTINGS, Database, wait_registered


@pytest.fixture(params=["blocking", "asyncio"])
def api(request):
    return Api(request.param == "asyncio")


@pytest.fixture
def admin(member):
    """A blocking node without a host."""
    return member[0]


@pytest.fixture
async def client(api, member):
    """A client without a host, in each API."""
    node = await api.node(connect=member[1], **NODE_SETTINGS)
    yield node
    await api(node.close())


@pytest.fixture
def db(member, admin):
    """The empty servers a, b and c, which form no group yet."""
    with Database([member[1]], ["a", "b", "c"]) as db:
        db["a"].shards.define()
        wait_registered(admin, *db.servers)
        yield db
