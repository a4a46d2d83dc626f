"""Granters: issued leases, heartbeats and promotion of a successor."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

import tenure
import tenure.aio
from waiting import LIMIT, wait_until


def test_promotion_is_rejected_while_the_issued_lease_is_valid(node):
    with node.granter("controller") as granter, node.gate("master") as gate:
        assert granter.is_leader
        assert granter.promote("shard", "a") == 1
        grant = granter.heartbeat("shard", ttl=60.0, nonce=gate.next_nonce())
        assert (grant.epoch, grant.holder, grant.ttl) == (1, "a", 60.0)
        assert grant.reserved > 60.6
        gate.heartbeat(grant.epoch, ttl=grant.ttl, nonce=grant.nonce)
        with pytest.raises(tenure.errors.TooEarlyError) as early:
            granter.promote("shard", "b")
        assert early.value.token == 1
        assert 0 < early.value.retry_after <= grant.reserved


def test_successor_waits_for_the_previous_holders_lease_to_expire():
    with tenure.Node() as controller, tenure.Node() as server, server.gate("master") as gate:
        with controller.granter("controller") as granter:
            assert granter.promote("shard", "a") == 1

            def grant_lease():
                grant = granter.heartbeat("shard", ttl=0.2, nonce=gate.next_nonce())
                with contextlib.suppress(tenure.DeniedError):
                    return gate.heartbeat(grant.epoch, ttl=grant.ttl, nonce=grant.nonce)

            def promote():
                with contextlib.suppress(tenure.errors.TooEarlyError):
                    return granter.promote("shard", "b")

            wait_until(grant_lease)
            assert wait_until(promote) == 2
            assert not gate.check()
            issued = granter.issued_lease("shard")
            assert issued is not None
            assert (issued.key, issued.holder, issued.epoch, issued.acknowledged) == (
                b"shard",
                "b",
                2,
                False,
            )
        with pytest.raises(tenure.FencedError):
            granter.heartbeat("shard", ttl=1.0, nonce=1)
        assert [lease.holder for lease in controller.issued_leases("sh")] == ["b"]


def test_acknowledged_step_down_allows_immediate_promotion():
    with tenure.Node() as controller, tenure.Node() as server, server.gate("master") as gate:
        granter = controller.granter("controller", timeout=0)
        with pytest.raises(tenure.BusyError):
            controller.granter("controller", timeout=0)
        with pytest.raises(tenure.LockTimeout):
            controller.granter("controller", timeout=0.02)
        granter.promote("shard", "a", epoch=7)
        grant = granter.heartbeat("shard", ttl=60.0, nonce=gate.next_nonce())
        gate.heartbeat(grant.epoch, ttl=grant.ttl, nonce=grant.nonce)
        gate.drain()
        granter.acknowledge("shard", 7)
        with pytest.raises(tenure.NotHolderError):
            granter.heartbeat("shard", ttl=60.0, nonce=gate.next_nonce())
        assert granter.promote("shard", "b") == 8


def test_lease_without_a_nonce_needs_one_that_the_holder_kept(node):
    with tenure.Node() as controller, node.gate("master") as gate:
        granter = controller.granter("controller")
        granter.promote("shard", "a")
        kept = gate.next_nonce()
        grant = granter.heartbeat("shard", ttl=60.0, nonce=None)
        with pytest.raises(tenure.DeniedError, match="no nonce"):
            gate.heartbeat(grant.epoch, ttl=grant.ttl, nonce=grant.nonce)
        gate.heartbeat(grant.epoch, ttl=grant.ttl, nonce=kept)
        assert gate.check()
        with pytest.raises(tenure.errors.TooEarlyError):
            granter.promote("shard", "b")


def test_asyncio_granter():
    async def main() -> None:
        async with tenure.aio.Node() as node:
            granter = await node.granter("controller")
            waiter = asyncio.ensure_future(node.granter("controller"))
            await asyncio.sleep(0)
            waiter.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiter
            async with granter:
                assert await granter.promote("shard", "a") == 1
                assert (await granter.heartbeat("shard", ttl=60.0, nonce=5)).epoch == 1
                with pytest.raises(tenure.errors.TooEarlyError):
                    await granter.promote("shard", "b")
                await granter.acknowledge("shard", 1)
                assert (await granter.issued_lease("shard")).acknowledged
            assert (await node.issued_leases())[0].holder == "a"
            # If the cancelled caller was granted the lock, it must have been released.
            async with await node.granter("controller", timeout=LIMIT) as successor:
                assert successor.term > granter.term

    asyncio.run(main())
