"""Lease renewal, expiry and session takeover with real processes.

The Rust tests check the time bounds of leases, in virtual time.
"""

from __future__ import annotations

import contextlib
import ctypes
import shlex
import sys
import threading
from pathlib import Path

import pytest

import tenure
from cluster import (
    FAIL_FAST,
    LONG_TTL,
    PATIENT,
    Cluster,
    acquired,
    client_process,
    connected,
    paused,
    read_holder,
    wait_for_lease_expiry,
)
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")

RENEWED_TTL = scaled(4.0)
"""TTL of leases that must stay alive. Renewal at a third of it tolerates a stall of the rest."""

ACQUIRE_CANARY = """
import sys, tenure
limit = float(sys.argv[2])
with tenure.connect(sys.argv[1], request_timeout=limit) as client:
    client.acquire("canary", timeout=limit).release()
    client.close(timeout=limit)
"""


def test_lease_is_renewed_while_the_gil_is_held(tmp_path: Path) -> None:
    with (
        Cluster(tmp_path, 1, **PATIENT) as cluster,
        connected(cluster, session_ttl=RENEWED_TTL) as client,
        client.lock("k", ttl=RENEWED_TTL) as grant,
    ):
        acquired(cluster[0], "canary", ttl=1.2 * RENEWED_TTL, renew="manual")
        # PyDLL does not release the GIL. The child exits once the longer, unrenewed lease expires.
        command = [sys.executable, "-c", ACQUIRE_CANARY, cluster.addresses[0], str(LIMIT)]
        assert ctypes.PyDLL(None).system(shlex.join(command).encode()) == 0
        assert not grant.lost
        assert cluster[0].holder("k")["token"] == grant.token


@pytest.mark.suite("variants")
def test_leases_are_renewed_while_a_callback_blocks(tmp_path: Path) -> None:
    blocked, unblock = threading.Event(), threading.Event()

    def block(_: object) -> None:
        blocked.set()
        unblock.wait()

    with Cluster(tmp_path, 1, **PATIENT) as cluster, connected(cluster) as client:
        revoked = client.acquire("revoked", timeout=LIMIT)
        grants = {key: client.acquire(key, ttl=RENEWED_TTL, timeout=LIMIT) for key in "abcd"}
        revoked.lost.add_callback(block)
        try:
            cluster[0].force_release("revoked")
            assert blocked.wait(LIMIT)
            wait_for_lease_expiry(cluster[0], 1.2 * RENEWED_TTL)
            for key, grant in grants.items():
                assert grant.held
                assert cluster[0].holder(key)["token"] == grant.token
        finally:
            unblock.set()


@pytest.mark.suite("unit")
def test_contender_with_a_shorter_ttl_does_not_shorten_the_lease(node: tenure.Node) -> None:
    with (
        node.acquire("k", ttl=LONG_TTL, renew="manual") as grant,
        node.session("contender", ttl=LONG_TTL) as contender,
    ):
        assert contender.try_acquire("k", ttl=0.1) is None
        with pytest.raises(tenure.LockTimeout):
            contender.acquire("k", ttl=0.1, timeout=0.25)
        assert grant.held
        assert node.holder("k").token == grant.token


@pytest.mark.suite("variants")
def test_holder_detects_lease_loss_while_all_members_are_paused(tmp_path: Path) -> None:
    ttl = scaled(3.0)
    with (
        Cluster(tmp_path, **PATIENT) as cluster,
        connected(cluster, **{**FAIL_FAST, "session_ttl": ttl}) as holder,
        connected(cluster) as successor,
    ):
        old = wait_until(lambda: holder.acquire("k", ttl=ttl, timeout=LIMIT))
        losses: list[object] = []
        old.lost.add_callback(losses.append)
        block = contextlib.ExitStack()
        work = wait_until(lambda: block.enter_context(holder.lock("work", ttl=ttl)))
        with paused(*cluster):
            with pytest.raises(tenure.NotHolderError), block:
                assert work.lost.wait(LIMIT)
            assert old.lost.wait(LIMIT)
        new = successor.acquire("k", ttl=LONG_TTL, timeout=LIMIT)
        assert new.token > old.token
        assert wait_until(lambda: [holder.try_acquire("k")]) == [None]
        with contextlib.suppress(tenure.Error):
            old.release()
        assert len(wait_until(lambda: losses)) == 1
        assert old.lost.reason in {"expired", "session_expired", "node_lost"}
        assert {read_holder(member, "k")["token"] for member in cluster} == {new.token}
        new.release()


def test_lock_is_regranted_after_holder_and_leader_are_killed(tmp_path: Path) -> None:
    with Cluster(tmp_path, **PATIENT) as cluster, client_process(cluster, "holder") as holder:
        leader = cluster.leader()
        survivor = cluster[cluster.others(leader)[0]]
        token = acquired(holder, "k", ttl=scaled(2.0))
        waiter = survivor.start("acquire", "k", timeout=LIMIT)
        # A stalled holder may lose the lock before it is killed.
        wait_until(lambda: waiter.done() or (survivor.holder("k") or {}).get("waiters") == 1)
        holder.kill()
        cluster.kill(leader)
        assert waiter.result(LIMIT) > token


@pytest.mark.parametrize("mode", ["release", "keep"])
def test_restarted_member_takes_over_its_session(tmp_path: Path, mode: str) -> None:
    with Cluster(tmp_path, take_over=mode, **PATIENT) as cluster:
        token = acquired(cluster[1], "k", ttl=LONG_TTL)
        cluster.kill(1)
        cluster.restart(1)
        if mode == "release":
            assert cluster[2].acquire("k", timeout=LIMIT) > token
        else:
            assert cluster[2].try_acquire("k") is None
            assert cluster[2].holder("k")["node"] == "n1"
