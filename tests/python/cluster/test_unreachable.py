"""Errors when a cluster cannot be reached or its address is wrong."""

from __future__ import annotations

import asyncio
import logging
import re

import pytest

import tenure
import tenure.aio
from cluster import (
    PATIENT,
    free_address,
)
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

CALLS = {
    "try_acquire": lambda node: node.try_acquire("k"),
    "acquire": lambda node: node.acquire("k"),
    "acquire_all": lambda node: node.acquire_all(["k", "l"]),
    "holder": lambda node: node.holder("k"),
    "locks": lambda node: node.locks(),
    "members": lambda node: node.admin.members(),
    "wait_ready": lambda node: node.wait_ready(timeout=0.2),
}


def error_mentions(node: tenure.Node, *expected: str) -> bool:
    """Returns whether the node's readiness error contains all of these strings."""
    with pytest.raises(tenure.OperationTimeout) as timed_out:
        node.wait_ready(timeout=0.01)
    return all(text in str(timed_out.value) for text in expected)


@pytest.mark.parametrize("call", CALLS)
def test_error_names_the_unreachable_address_and_the_cause(call):
    address = free_address()
    with tenure.connect(address, request_timeout=0.2) as client:
        wait_until(
            lambda: error_mentions(client, "Connection refused"), "an attempt to connect has failed"
        )
        with pytest.raises((tenure.UnavailableError, tenure.OperationTimeout)) as raised:
            CALLS[call](client)
    assert address in str(raised.value)
    assert "Connection refused" in str(raised.value)


def test_asyncio_error_names_the_unreachable_address_and_the_cause():

    async def main():
        address = free_address()
        async with tenure.aio.connect(address, request_timeout=0.2) as client:

            async def wait_for_connect_error():
                message = ""
                while "Connection refused" not in message:
                    with pytest.raises(tenure.OperationTimeout) as timed_out:
                        await client.wait_ready(timeout=0.01)
                    message = str(timed_out.value)

            await asyncio.wait_for(wait_for_connect_error(), LIMIT)
            for call in (client.try_acquire, client.acquire, client.holder):
                with pytest.raises(
                    tenure.UnavailableError, match=re.escape(address) + ".*Connection refused"
                ):
                    await call("k")

    asyncio.run(main())


def test_bootstrap_error_names_the_missing_members(tmp_path):
    """Only one of the three initial members is running."""
    peers = {name: free_address() for name in ("a", "b", "c")}
    with tenure.Node(
        node_id="a", data_dir=tmp_path / "a", listen=peers["a"], peers=peers, request_timeout=0.2
    ) as member:
        absent = [f"{name} at {peers[name]}" for name in ("b", "c")]
        wait_until(lambda: error_mentions(member, *absent), "both members were contacted")
        with pytest.raises(tenure.OperationTimeout) as timed_out:
            member.wait_ready(timeout=0.2)
        with pytest.raises(tenure.UnavailableError) as raised:
            member.try_acquire("k")
    for message in (str(timed_out.value), str(raised.value)):
        for name in absent:
            assert name in message
        assert f"a at {peers['a']}" not in message
        assert "a quorum of members is running" in message


def test_first_call_waits_for_the_connection(service):
    for take in (
        lambda c: c.acquire("k"),
        lambda c: c.acquire_all(["k"]),
        lambda c: c.lock("k").__enter__(),
    ):
        with tenure.connect(service.address, **PATIENT) as client:
            take(client).release()

    async def main():
        async with tenure.aio.connect(service.address, **PATIENT) as client:
            await (await client.acquire("k")).release()

    asyncio.run(main())


def test_campaigning_gate_logs_an_unreachable_cluster(caplog):
    address = free_address()
    caplog.set_level(logging.WARNING, "tenure")
    with tenure.connect(address, request_timeout=0.2) as client, client.gate("g") as gate:
        gate.hold("lease", ttl=1)
        wait_until(
            lambda: any(address in record.getMessage() for record in caplog.records),
            "the reason is in the log",
        )
