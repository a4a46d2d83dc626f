"""Objects that hold a resource cannot be copied."""

from __future__ import annotations

import copy
import pickle

import pytest

import tenure
import tenure.aio

COPIES = {"copy": copy.copy, "deepcopy": copy.deepcopy, "pickle": pickle.dumps}


@pytest.fixture(scope="module")
def held(tmp_path_factory):
    """One object of each type that holds a process-local resource."""
    fence = str(tmp_path_factory.mktemp("fence") / "epochs")
    tenure.EpochFence.create(fence)
    with (
        tenure.Node() as node,
        node.session("s") as session,
        node.lock("k") as grant,
        node.gate("w", start_open=True, refresh_window=10) as gate,
        gate.enter() as permit,
        node.watch("k") as watch,
        node.election("e") as leadership,
        node.granter("g") as granter,
        node.orchestrator() as orchestrator,
        tenure.EpochFence(fence) as epochs,
        epochs.enter(1) as fence_entry,
    ):
        yield {
            "node": node,
            "session": session,
            "grant": grant,
            "lost": grant.lost,
            "lock": node.lock("l"),
            "gate": gate,
            "permit": permit,
            "watch": watch,
            "leadership": leadership,
            "election": node.election("f"),
            "granter": granter,
            "orchestrator": orchestrator,
            "fence": epochs,
            "pass": fence_entry,
            "aio node": tenure.aio.Node(),
            "aio grant": tenure.aio.Grant(node, "k", 10.0, {}),
        }


@pytest.mark.parametrize("operation", COPIES)
def test_copying_is_rejected(held, operation):
    """Dropping a copy would release or close the original's resource."""
    for name, resource in held.items():
        with pytest.raises(TypeError):
            pytest.fail(f"{name}: {COPIES[operation](resource)!r}")
    with pytest.raises(TypeError, match=r"cannot copy or pickle a tenure\.Grant"):
        COPIES[operation](held["grant"])
    with pytest.raises(TypeError, match=r"cannot copy or pickle a tenure\.aio\.Grant"):
        COPIES[operation](held["aio grant"])
    assert held["grant"].held


def test_results_and_exceptions_can_be_copied(node):
    """Applications pickle them to send them between processes."""
    with node.lock("k", metadata="m"):
        holder = node.holder("k")
        with pytest.raises(tenure.LockTimeout) as raised:
            node.acquire("k", timeout=0)
    for duplicate in (holder, copy.copy(holder), pickle.loads(pickle.dumps(holder))):
        assert duplicate == holder
    for error in (copy.copy(raised.value), pickle.loads(pickle.dumps(raised.value))):
        assert (type(error), str(error), error.token, error.code) == (
            tenure.LockTimeout,
            str(raised.value),
            raised.value.token,
            raised.value.code,
        )
