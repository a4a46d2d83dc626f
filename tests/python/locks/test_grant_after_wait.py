"""A lock that is granted after a long wait still has time left on its TTL."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest

import tenure
import tenure.aio
from cluster import free_address, state_of
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")

# The sessions are renewed only every 20 s. That is too rarely for this ttl unless the wait is
# counted.
SESSION, TTL = scaled(60.0), scaled(2.0)


@contextlib.contextmanager
def opened(kind: str, where: Path) -> Iterator[tenure.Node]:
    if kind == "memory":
        with tenure.Node(session_ttl=SESSION) as node:
            yield node
    elif kind == "durable":
        with tenure.Node(
            data_dir=str(where / "data"), session_ttl=SESSION, request_timeout=LIMIT
        ) as node:
            yield node
    else:
        address = free_address()
        with tenure.Node(
            node_id="a",
            data_dir=str(where / "a"),
            listen=address,
            peers={"a": address},
            session_ttl=SESSION,
            request_timeout=LIMIT,
        ) as member:
            member.wait_ready(timeout=LIMIT)
            if kind == "member":
                yield member
                return
            with tenure.connect(address, session_ttl=SESSION, request_timeout=LIMIT) as client:
                client.wait_ready(timeout=LIMIT)
                yield client


def was_held(answer: Future[bool]) -> bool:
    """Returns the answer. A lock that ran out before the end of its block was not held."""
    try:
        return answer.result(LIMIT)
    except tenure.NotHolderError:
        return False


@pytest.mark.parametrize(
    "kind",
    [
        "memory",
        pytest.param("durable", marks=pytest.mark.suite("slow")),
        pytest.param("member", marks=pytest.mark.suite("slow")),
        "client",
    ],
)
def test_a_lock_is_held_when_it_arrives(tmp_path: Path, kind: str) -> None:
    """A grant still has time left when its caller gets it, after a wait longer than the ttl."""
    with opened(kind, tmp_path) as node:
        other = node.session("other", ttl=SESSION)

        def one() -> bool:
            with node.acquire("one", ttl=TTL) as grant:
                return grant.held

        def several() -> bool:
            with node.acquire_all(["x", "y"], ttl=TTL) as grants:
                return all(grant.held for grant in grants)

        def block() -> bool:
            with node.lock("block", ttl=TTL) as grant:
                return not grant.lost.is_set()

        def elected() -> bool:
            with node.election("led", ttl=TTL).campaign(b"me") as leadership:
                return not leadership.grant.lost.is_set()

        asks: dict[str, Callable[[], bool]] = {
            "one": one,
            "x": several,
            "block": block,
            "led": elected,
        }
        with node.gate("g") as gate, ThreadPoolExecutor(len(asks)) as threads:
            # A round may fail if the machine stands still for a whole ttl.
            for _ in range(5):
                grants = [other.acquire(key, ttl=SESSION) for key in [*asks, "office"]]
                gate.hold("office", ttl=TTL)
                answers = {key: threads.submit(ask) for key, ask in asks.items()}
                for grant in grants:
                    wait_until(
                        lambda grant=grant: other.contenders(grant.key).waiters,
                        f"{grant.key!r} is waited for",
                    )
                # Make every request wait for longer than its TTL.
                time.sleep(TTL + 0.2)
                for grant in grants:
                    grant.release()
                wait_until(gate.check, "the gate opens")
                held = {key: was_held(answer) for key, answer in answers.items()}
                gate.reset()
                if all(held.values()):
                    return
        pytest.fail(f"of no use when they arrived, five times: {held}")


def test_a_coroutine_gets_it_held(tmp_path: Path) -> None:
    """The same holds with asyncio."""

    async def turns() -> bool:
        async with tenure.aio.Node(session_ttl=SESSION) as node:
            other = await node.session("other", ttl=SESSION)
            for _ in range(5):
                grant = await other.acquire("k", ttl=SESSION)
                waiting = asyncio.create_task(node.acquire("k", ttl=TTL))
                await asyncio.sleep(TTL + 0.2)
                await grant.release()
                # Retry, because a round fails if the machine stalls for a whole TTL.
                with contextlib.suppress(tenure.NotHolderError):
                    async with await waiting as mine:
                        if mine.held and not mine.lost.is_set():
                            return True
        return False

    assert asyncio.run(turns())


HEIR = """
import os, signal, sys, tenure
from cluster import free_address
data, kind = sys.argv[1:]
member = {"node_id": "a", "listen": free_address()} if kind == "member" else {"node_id": "a"}
if kind == "member":
    member |= {"peers": {"a": member["listen"]}, "request_timeout": 60.0}
with tenure.Node(data_dir=data, take_over="keep", session_ttl=60.0, **member) as node:
    node.wait_ready(timeout=60)
    gate = node.gate("g", refresh_window=10)
    gate.hold("office", ttl=60.0)
    grants = [*node.acquire_all(["x", "y"], ttl=60, timeout=60)]
    grants += [node.acquire("k", ttl=60, timeout=60), node.try_acquire("t", ttl=60)]
    grants += [node.election("e", ttl=60.0).campaign(b"", timeout=60).grant]
    while not gate.check():
        pass
    assert all(g.held and node.holder(g.key).token == g.token for g in grants)
    print(*[g.token for g in grants], gate.require(), flush=True)
    os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.mark.parametrize("kind", ["durable", "member"])
def test_a_process_that_comes_back_gets_what_it_had(start, tmp_path: Path, kind: str) -> None:
    """With ``take_over="keep"`` a restarted process gets its former locks and offices."""
    env = {"PYTHONPATH": os.pathsep.join(sys.path)}

    def live() -> list[int]:
        process = start(HEIR, str(tmp_path / "a"), kind, env=env)
        tokens = [int(token) for token in process.line().split()]
        # The directory is free once the process is gone.
        process.end()
        return tokens

    lives = [live() for _ in range(2)]
    assert all(later > max(lives[0]) for later in lives[1]), lives


def test_a_lock_that_its_caller_renews_is_held_while_nobody_leads(service) -> None:
    """A grant with ``renew="manual"`` counts as held while no member answers, until its ttl is
    over.
    """
    with tenure.connect(service.address, session_ttl=300.0, request_timeout=LIMIT) as client:
        client.wait_ready(timeout=LIMIT)
        grant = client.acquire("k", ttl=300, renew="manual")
        assert grant.renew(ttl=200) > 100
        member = service.cluster[0]
        member.signal(signal.SIGSTOP)
        try:
            wait_until(lambda: state_of(member.process.pid) == "T", "it is stopped")
            assert grant.held
            assert not grant.lost.is_set()
            assert 100 < grant.remaining < 200
        finally:
            member.signal(signal.SIGCONT)


def test_losses_are_in_the_log_and_a_good_start_is_not(service, tmp_path: Path, caplog) -> None:
    """The log reports losses, and has no warnings after a normal start."""
    caplog.set_level(logging.INFO, "tenure")

    def said(what: str) -> list[str]:
        return [r.getMessage() for r in caplog.records if what in r.getMessage()]

    address = free_address()
    with (
        tenure.Node(
            node_id="a",
            data_dir=str(tmp_path / "a"),
            listen=address,
            peers={"a": address},
            request_timeout=LIMIT,
        ) as member,
        tenure.connect(service.address, request_timeout=LIMIT) as client,
        client.gate("g", refresh_window=10) as gate,
    ):
        # The gate campaigns before the client has a connection.
        gate.hold("office")
        member.wait_ready(timeout=LIMIT)
        wait_until(gate.check, "the gate opens")
        warnings = [r.getMessage() for r in caplog.records if r.levelno >= logging.WARNING]
        assert warnings == []
        assert said("good order") == []
        grant = client.acquire("precious", ttl=60)
        client.force_release("precious")
        wait_until(lambda: said("precious"), "the loss is in the log")
        (line,) = said("precious")
        assert str(grant.token) in line
        assert "forced" in line


def test_a_standby_knows_where_the_master_is(service) -> None:
    """A standby's gate knows the holder of the office and its metadata."""
    with (
        tenure.connect(service.address, node_id="one", request_timeout=LIMIT) as one,
        tenure.connect(service.address, node_id="two", request_timeout=LIMIT) as two,
        one.gate("g", refresh_window=10) as first,
        two.gate("g", refresh_window=10) as second,
    ):
        assert second.leader() is None
        first.hold("master", metadata=b"10.0.0.1:6379")
        wait_until(first.check, "one is master")
        second.hold("master", metadata=b"10.0.0.2:6379")
        told = tenure.Leader("one", first.require(), b"10.0.0.1:6379")
        wait_until(lambda: second.leader() == told, "the standby knows")
        assert first.leader() == told
        assert (second.status()["holder_hint"], first.status()["holder_hint"]) == ("one", None)
        first.resign(timeout=LIMIT)
        wait_until(second.check, "two is master")
        wait_until(
            lambda: first.leader() == tenure.Leader("two", second.require(), b"10.0.0.2:6379"),
            "the one that has resigned knows",
        )
