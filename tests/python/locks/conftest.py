"""Fixtures that run one test against both APIs and several engines."""

from __future__ import annotations

import pytest

from bothapis import Api
from cluster import PATIENT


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
