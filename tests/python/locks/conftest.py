"""Fixtures that run one test against both APIs and several engines."""

from __future__ import annotations

import inspect
import time

import pytest

import tenure
from bothapis import Api
from cluster import PATIENT
from waiting import LIMIT


@pytest.fixture(params=["blocking", "asyncio"])
def api(request):
    return Api(request.param == "asyncio")


@pytest.fixture(
    params=["memory", "durable", pytest.param("client", marks=pytest.mark.suite("integration"))]
)
async def any_node(request, api, tmp_path):
    """A node for each combination of API and engine."""
    if request.param == "client":
        settings = {"connect": request.getfixturevalue("service").address, **PATIENT}
    else:
        settings = {"data_dir": tmp_path / "data"} if request.param == "durable" else {}
    node = await api.node(**settings)
    yield node
    await api(node.close())


@pytest.fixture
def answered():
    """``await answered(call)`` makes a lock request with a short timeout, in either API.

    Such a request fails as unavailable if a stall delays its response by a second. Only then is
    it repeated.
    """

    async def request(call):
        deadline = time.monotonic() + LIMIT
        while True:
            started = time.monotonic()
            try:
                result = call()
                return await result if inspect.isawaitable(result) else result
            except tenure.UnavailableError:
                if not started + 1 <= time.monotonic() < deadline:
                    raise

    return request
