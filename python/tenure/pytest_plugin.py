"""pytest fixtures. pytest loads them automatically when Tenure is installed.

:mod:`tenure.testing` has the helpers that make a lock or gate lose its lease.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterator

import pytest

import tenure


@pytest.fixture
def tenure_node() -> Iterator[tenure.Node]:
    """An in-memory node, closed after the test."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "TENURE_(CONNECT|CONFIG) is set")
        node = tenure.Node()
    with node:
        yield node


@pytest.fixture
def tenure_aio_node(tenure_node: tenure.Node) -> tenure.aio.Node:
    """``tenure_node`` with the asyncio API. It is already open, and works on any event loop."""
    node = tenure.aio.Node()
    node._opened = tenure_node
    return node


@pytest.fixture
def tenure_cluster(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> Iterator[tenure.testing.Cluster]:
    """A three-member :class:`tenure.testing.Cluster`, killed after the test.

    ``TENURE_CONNECT`` points to the cluster and ``TENURE_CONFIG`` is unset, so ``tenure.connect()``
    works in the code under test and in its subprocesses.
    """
    with tenure.testing.Cluster(tmp_path_factory.mktemp("tenure")) as cluster:
        monkeypatch.setenv("TENURE_CONNECT", cluster.address)
        monkeypatch.delenv("TENURE_CONFIG", raising=False)
        yield cluster


@pytest.fixture
def tenure_tls_cluster(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> Iterator[tenure.testing.Cluster]:
    """Like ``tenure_cluster``, with TLS and the quotas of production.

    ``TENURE_CONFIG`` names the settings of a client called ``app``.
    """
    with tenure.testing.Cluster(tmp_path_factory.mktemp("tenure"), tls=True) as cluster:
        monkeypatch.setenv("TENURE_CONNECT", cluster.address)
        monkeypatch.setenv("TENURE_CONFIG", str(cluster.client_config("app")))
        yield cluster
