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
        epochs.enter(1) as passed,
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
            "pass": passed,
            "aio node": tenure.aio.Node(),
            "aio grant": tenure.aio.Grant(node, "k", grant.token, 10.0),
        }


@pytest.mark.parametrize("how", COPIES)
def test_a_copy_is_refused(held, how):
    """No such object can be copied: a dropped copy would release or close the original."""
    for name, thing in held.items():
        with pytest.raises(TypeError):
            pytest.fail(f"{name}: {COPIES[how](thing)!r}")
    with pytest.raises(TypeError, match=r"a tenure\.Grant cannot be copied or pickled"):
        COPIES[how](held["grant"])
    with pytest.raises(TypeError, match=r"a tenure\.aio\.Grant cannot be copied or pickled"):
        COPIES[how](held["aio grant"])
    assert held["grant"].held
    held["aio grant"]._released = True


def test_what_only_tells_may_be_copied(node):
    """Plain answers and exceptions can be copied, for example to send them between processes."""
    with node.lock("k", metadata="m"):
        holder = node.holder("k")
        with pytest.raises(tenure.LockTimeout) as refused:
            node.acquire("k", timeout=0)
    for told in (holder, copy.copy(holder), pickle.loads(pickle.dumps(holder))):
        assert told == holder
    for error in (copy.copy(refused.value), pickle.loads(pickle.dumps(refused.value))):
        assert (type(error), str(error), error.token, error.code) == (
            tenure.LockTimeout,
            str(refused.value),
            refused.value.token,
            refused.value.code,
        )
