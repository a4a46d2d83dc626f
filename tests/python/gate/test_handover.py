"""Campaigns in which the host accepts or declines each grant, on a cluster and on etcd."""

from __future__ import annotations

import contextlib

import pytest

import tenure
import tenure.aio
from etcdserver import etcd
from waiting import LIMIT, wait_until

KEY = "orders/primary"
ETCD = pytest.param("etcd", marks=pytest.mark.suite("etcd"))
CLUSTER = pytest.param("cluster", marks=pytest.mark.suite("integration"))


@pytest.fixture(params=[CLUSTER, ETCD])
def candidate(request, tmp_path):
    """``candidate(name)`` returns the campaigning gate of a new node."""
    with contextlib.ExitStack() as stack:
        if request.param == "etcd":
            settings = {"etcd": stack.enter_context(etcd(tmp_path))}
        else:
            settings = {"connect": request.getfixturevalue("service").address}

        def start(name: str) -> tenure.Gate:
            node = stack.enter_context(tenure.Node(node_id=name, **settings))
            node.wait_ready(timeout=LIMIT)
            gate = node.gate(refresh_window=10)
            gate.campaign(KEY)
            return gate

        yield start


def open_gate(gate: tenure.Gate, record: bytes) -> int:
    grant = gate.wait_for_grant(timeout=LIMIT)
    gate.accept(grant.epoch, record)
    assert gate.wait(timeout=LIMIT)
    return grant.epoch


def test_planned_handover_carries_the_final_position(candidate):
    old = candidate("old")
    assert old.wait_for_grant(timeout=LIMIT).record == b""
    assert not old.check()
    epoch = open_gate(old, b"timeline 1")
    new = candidate("new")
    assert new.wait_for_grant(timeout=0.05) is None
    assert new.record() == b"timeline 1"
    old.drain(timeout=LIMIT)
    old.set_record(epoch, b"timeline 1 ends at 42")
    old.resign(timeout=LIMIT)
    grant = new.wait_for_grant(timeout=LIMIT)
    assert (grant.epoch > epoch, grant.record) == (True, b"timeline 1 ends at 42")
    assert not new.check()
    assert new.wait_for_grant(timeout=0) == grant
    open_gate(new, b"timeline 2")


def test_record_is_readable_without_a_campaign(candidate):
    open_gate(candidate("primary"), b"timeline 1")
    replica = candidate("replica")
    replica.reset()
    assert (replica.record_of(KEY), replica.record_of("other")) == (b"timeline 1", b"")


def test_lease_with_a_record_rejects_hold(candidate):
    open_gate(candidate("current"), b"timeline 1")
    plain = candidate("plain")
    plain.reset()
    with pytest.raises(tenure.MisuseError, match="handover record"):
        plain.hold(KEY)
        plain.wait(timeout=LIMIT)


def test_record_stored_after_hold_keeps_the_gate_closed(candidate):
    current = candidate("current")
    current.wait_for_grant(timeout=LIMIT)
    plain = candidate("plain")
    plain.reset()
    plain.hold(KEY)
    assert not plain.wait(timeout=0.2)
    open_gate(current, b"timeline 1")
    current.resign(timeout=LIMIT)
    with pytest.raises(tenure.MisuseError, match="handover record"):
        plain.wait(timeout=LIMIT)
    assert plain.status()["grants"] == 0

    # The rejected gate has released the lease, and may hold it once the record is deleted.
    current.campaign(KEY)
    open_gate(current, b"")
    current.resign(timeout=LIMIT)
    plain.hold(KEY)
    assert plain.wait(timeout=LIMIT)


def test_declined_grant_leaves_the_record_and_frees_the_lease(candidate):
    current = candidate("current")
    open_gate(current, b"timeline 2")
    current.resign(timeout=LIMIT)
    stale = candidate("stale")
    declined = stale.wait_for_grant(timeout=LIMIT)
    current.campaign(KEY)
    stale.decline(declined.epoch)
    with pytest.raises(tenure.NotHolderError):
        stale.accept(declined.epoch, b"timeline 1")
    stale.reset()
    assert current.wait_for_grant(timeout=LIMIT).record == b"timeline 2"
    assert stale.status()["grants"] == 0


def test_preempted_holder_closes_before_its_successor_opens(candidate):
    old = candidate("old")
    epoch = open_gate(old, b"timeline 1")
    old.preempt(b"timeline 1")
    new = candidate("new")
    new.preempt(b"an outdated record")
    renewals = old.status()["renewals"]
    wait_until(lambda: old.status()["renewals"] > renewals + 1)
    permit = old.enter()
    assert permit.epoch == epoch
    new.preempt(new.record())

    def next_grant():
        # The old holder may be ahead in the queue.
        if again := old.wait_for_grant(timeout=0):
            old.decline(again.epoch)
        return new.wait_for_grant(timeout=0.05)

    wait_until(lambda: not permit.precommit())
    permit.leave()
    assert wait_until(next_grant).record == b"timeline 1"
    assert not old.check()
    with pytest.raises(tenure.NotHolderError):
        old.set_record(epoch, b"too late")


def test_record_survives_a_restart_until_it_is_deleted(tmp_path):
    for expected, record in [(b"", b"\0\xff" * 128), (b"\0\xff" * 128, b""), (b"", b"")]:
        with tenure.Node(data_dir=tmp_path / "data") as node:
            gate = node.gate()
            gate.campaign(KEY)
            assert gate.wait_for_grant(timeout=LIMIT).record == expected
            open_gate(gate, record)


def test_misuse_changes_nothing(node):
    gate = node.gate()
    gate.hold("other")
    for call in gate.wait_for_grant, gate.record, lambda: gate.decline(1):
        with pytest.raises(tenure.MisuseError, match="call `campaign` first"):
            call()
    gate.reset()
    gate.campaign(KEY)
    grant = gate.wait_for_grant(timeout=LIMIT)
    with pytest.raises(tenure.InvalidArgumentError, match=r"^record: 257 bytes"):
        gate.accept(grant.epoch, b"x" * 257)
    with pytest.raises(tenure.NotHolderError):
        gate.accept(grant.epoch + 1, b"x")
    assert (gate.check(), gate.record()) == (False, b"")
    gate.accept(grant.epoch, b"x")
    for call in gate.decline, lambda epoch: gate.accept(epoch, b"again"):
        with pytest.raises(tenure.MisuseError, match="it was accepted"):
            call(grant.epoch)
    assert (gate.check(), gate.record()) == (True, b"x")


def test_gate_that_cannot_open_stores_no_record(node):
    gate = node.gate()
    gate.campaign(KEY)
    grant = gate.wait_for_grant(timeout=LIMIT)
    gate.observe(grant.epoch + 1, "other")
    with pytest.raises(tenure.FencedError):
        gate.accept(grant.epoch, b"x")
    assert gate.record() == b""


async def test_asyncio_gate_has_the_same_calls():
    async with tenure.aio.Node() as node:
        gate = await node.gate()
        await gate.campaign(KEY)
        grant = await gate.wait_for_grant()
        await gate.preempt(b"")
        await gate.set_record(grant.epoch, b"a")
        assert await gate.record() == await gate.record_of(KEY) == b"a"
        await gate.decline(grant.epoch)
        assert await gate.wait_for_grant(timeout=0) is None
        grant = await gate.wait_for_grant(timeout=LIMIT)
        await gate.accept(grant.epoch, b"b")
        assert await gate.wait(timeout=LIMIT)
