"""Empty and misspelt settings are rejected.

An empty value, for example from an unset variable, must not silently disable a guarantee.
"""

from __future__ import annotations

import asyncio

import pytest

import tenure
import tenure.aio
from waiting import LIMIT


@pytest.mark.parametrize("addresses", ["", [], {}.values(), iter(())])
@pytest.mark.parametrize("connect", [tenure.connect, tenure.aio.connect])
def test_client_without_addresses_is_rejected(connect, addresses):
    """It must not fall back to a standalone node."""
    with pytest.raises(tenure.InvalidArgumentError, match="addresses: is empty"):
        connect(addresses)


@pytest.mark.parametrize(
    "setting",
    ["data_dir", "connect", "listen", "peers", "seeds", "etcd", "tls_ca", "join_token", "node_id"],
)
def test_empty_setting_is_rejected_by_name(setting):
    """An ignored ``data_dir`` would disable durability, and an ignored ``tls_ca`` encryption."""
    with pytest.raises(tenure.InvalidArgumentError, match=f"^{setting}: "):
        tenure.Node(**{setting: ""})

    async def open_aio_node():
        await tenure.aio.Node(**{setting: ""})

    with pytest.raises(tenure.InvalidArgumentError, match=f"^{setting}: "):
        asyncio.run(open_aio_node())
    with tenure.Node(**{setting: None}) as node:
        assert not node.durable


def test_connect_reads_the_environment(service, monkeypatch):
    """``connect()`` reads TENURE_CONNECT, as the CLI does."""
    monkeypatch.delenv("TENURE_CONNECT", raising=False)
    with pytest.raises(tenure.InvalidArgumentError, match="TENURE_CONNECT"):
        tenure.connect()
    monkeypatch.setenv("TENURE_CONNECT", service.address)
    with tenure.connect() as client:
        client.wait_ready(timeout=LIMIT)
        assert client.status()["engine"] == "client"


@pytest.mark.parametrize(
    ("settings", "suggestion"),
    [
        ({"datadir": "/x"}, "data_dir"),
        ({"nodeid": "a"}, "node_id"),
        ({"sesion_ttl": 5}, "session_ttl"),
        ({"gate_refersh_window": 1}, "gate_refresh_window"),
    ],
)
def test_misspelt_setting_suggests_the_closest_name(settings, suggestion):
    with pytest.raises(tenure.errors.UnknownOptionError, match=f"did you mean '{suggestion}'"):
        tenure.Node(**settings)


def test_misspelt_gate_setting_suggests_the_closest_name(node):
    with pytest.raises(tenure.errors.UnknownOptionError, match="did you mean 'refresh_window'"):
        node.gate("w", refresh_windwo=1)
