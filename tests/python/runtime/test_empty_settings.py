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
def test_a_client_of_nobody_is_refused(connect, addresses):
    """A client without addresses is refused. It must not become a node of its own."""
    with pytest.raises(tenure.InvalidArgumentError, match="addresses: names no address"):
        connect(addresses)


@pytest.mark.parametrize(
    "setting",
    ["data_dir", "connect", "listen", "peers", "seeds", "etcd", "tls_ca", "join_token", "node_id"],
)
def test_an_empty_setting_is_refused_by_name(setting):
    """Each empty setting is refused by name.

    Without its directory a node would not be durable, without its certificate it would talk in
    plain text.
    """
    with pytest.raises(tenure.InvalidArgumentError, match=f"^{setting}: "):
        tenure.Node(**{setting: ""})

    async def opened():
        await tenure.aio.Node(**{setting: ""})

    with pytest.raises(tenure.InvalidArgumentError, match=f"^{setting}: "):
        asyncio.run(opened())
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
    ("given", "meant"),
    [
        ({"datadir": "/x"}, "data_dir"),
        ({"nodeid": "a"}, "node_id"),
        ({"sesion_ttl": 5}, "session_ttl"),
        ({"gate_refersh_window": 1}, "gate_refresh_window"),
    ],
)
def test_a_misspelt_setting_names_the_right_one(given, meant):
    """A misspelt setting is refused with the most similar name."""
    with pytest.raises(tenure.errors.UnknownOptionError, match=f"did you mean '{meant}'"):
        tenure.Node(**given)


def test_a_misspelt_setting_of_a_gate(node):
    """A misspelt setting of a gate is refused with the most similar name."""
    with pytest.raises(tenure.errors.UnknownOptionError, match="did you mean 'refresh_window'"):
        node.gate("w", refresh_windwo=1)
