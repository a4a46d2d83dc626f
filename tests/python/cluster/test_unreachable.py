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


def says(node: tenure.Node, *wanted: str) -> bool:
    """Returns whether the node knows all this about the members that it does not reach."""
    with pytest.raises(tenure.OperationTimeout) as missing:
        node.wait_ready(timeout=0.01)
    return all(text in str(missing.value) for text in wanted)


@pytest.mark.parametrize("call", CALLS)
def test_a_call_says_who_does_not_answer_and_why(call):
    """Each call names the address that does not answer, and the reason."""
    address = free_address()
    with tenure.connect(address, request_timeout=0.2) as client:
        wait_until(lambda: says(client, "Connection refused"), "an attempt to connect has failed")
        with pytest.raises((tenure.UnavailableError, tenure.OperationTimeout)) as refused:
            CALLS[call](client)
    assert address in str(refused.value)
    assert "Connection refused" in str(refused.value)


def test_the_same_for_tasks():
    """The same holds for awaited calls."""

    async def main():
        address = free_address()
        async with tenure.aio.connect(address, request_timeout=0.2) as client:

            async def tried():
                said = ""
                while "Connection refused" not in said:
                    with pytest.raises(tenure.OperationTimeout) as missing:
                        await client.wait_ready(timeout=0.01)
                    said = str(missing.value)

            await asyncio.wait_for(tried(), LIMIT)
            for call in (client.try_acquire, client.acquire, client.holder):
                with pytest.raises(
                    tenure.UnavailableError, match=re.escape(address) + ".*Connection refused"
                ):
                    await call("k")

    asyncio.run(main())


def test_founding_names_who_is_missing(tmp_path):
    """Errors name the missing members if only one of three founders was started."""
    peers = {name: free_address() for name in ("a", "b", "c")}
    with tenure.Node(
        node_id="a", data_dir=tmp_path / "a", listen=peers["a"], peers=peers, request_timeout=0.2
    ) as member:
        absent = [f"{name} at {peers[name]}" for name in ("b", "c")]
        wait_until(lambda: says(member, *absent), "both were asked")
        with pytest.raises(tenure.OperationTimeout) as missing:
            member.wait_ready(timeout=0.2)
        with pytest.raises(tenure.UnavailableError) as refused:
            member.try_acquire("k")
    for said in (str(missing.value), str(refused.value)):
        for name in absent:
            assert name in said
        assert f"a at {peers['a']}" not in said
        assert "a quorum of members is running" in said


def test_the_first_call_waits_for_the_connection(service):
    """The first call of a new client waits for the connection."""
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


def test_a_gate_that_reaches_no_cluster_says_so_in_the_log(caplog):
    """The log has the reason if a campaigning gate does not reach the cluster."""
    address = free_address()
    caplog.set_level(logging.WARNING, "tenure")
    with tenure.connect(address, request_timeout=0.2) as client, client.gate("g") as gate:
        gate.hold("office", ttl=1)
        wait_until(
            lambda: any(address in record.getMessage() for record in caplog.records),
            "the reason is in the log",
        )
