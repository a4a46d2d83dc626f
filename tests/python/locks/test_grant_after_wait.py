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

pytestmark = pytest.mark.suite("variants")

# Sessions are renewed only every 20 s. A grant with this TTL would expire on arrival unless the
# renewal schedule accounted for pending requests.
SESSION_TTL, TTL = scaled(60.0), scaled(2.0)


@contextlib.contextmanager
def open_node(kind: str, directory: Path) -> Iterator[tenure.Node]:
    if kind == "memory":
        with tenure.Node(session_ttl=SESSION_TTL) as node:
            yield node
    elif kind == "durable":
        with tenure.Node(
            data_dir=str(directory / "data"), session_ttl=SESSION_TTL, request_timeout=LIMIT
        ) as node:
            yield node
    else:
        address = free_address()
        with tenure.Node(
            node_id="a",
            data_dir=str(directory / "a"),
            listen=address,
            peers={"a": address},
            session_ttl=SESSION_TTL,
            request_timeout=LIMIT,
        ) as member:
            member.wait_ready(timeout=LIMIT)
            if kind == "member":
                yield member
                return
            with tenure.connect(address, session_ttl=SESSION_TTL, request_timeout=LIMIT) as client:
                client.wait_ready(timeout=LIMIT)
                yield client


def was_held(future: Future[bool]) -> bool:
    """Returns the future's result, or ``False`` if the lock expired before its block exited."""
    try:
        return future.result(LIMIT)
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
def test_grant_is_valid_after_a_wait_longer_than_its_ttl(tmp_path: Path, kind: str) -> None:
    with open_node(kind, tmp_path) as node:
        other = node.session("other", ttl=SESSION_TTL)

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

        requests: dict[str, Callable[[], bool]] = {
            "one": one,
            "x": several,
            "block": block,
            "led": elected,
        }
        with node.gate("g") as gate, ThreadPoolExecutor(len(requests)) as threads:
            # Retry, because a round fails if the machine stalls for a whole TTL.
            for _ in range(5):
                grants = [other.acquire(key, ttl=SESSION_TTL) for key in [*requests, "primary"]]
                gate.hold("primary", ttl=TTL)
                results = {key: threads.submit(request) for key, request in requests.items()}
                for grant in grants:
                    wait_until(
                        lambda grant=grant: other.contenders(grant.key).waiters,
                        f"{grant.key!r} has a waiter",
                    )
                # Make every request wait for longer than its TTL.
                time.sleep(TTL + 0.2)
                for grant in grants:
                    grant.release()
                wait_until(gate.check, "the gate opens")
                held = {key: was_held(future) for key, future in results.items()}
                gate.reset()
                if all(held.values()):
                    return
        pytest.fail(f"a grant had expired on arrival in each of five rounds: {held}")


def test_aio_grant_is_valid_after_a_wait_longer_than_its_ttl(tmp_path: Path) -> None:

    async def held_in_any_round() -> bool:
        async with tenure.aio.Node(session_ttl=SESSION_TTL) as node:
            other = await node.session("other", ttl=SESSION_TTL)
            for _ in range(5):
                grant = await other.acquire("k", ttl=SESSION_TTL)
                waiting = asyncio.create_task(node.acquire("k", ttl=TTL))
                await asyncio.sleep(TTL + 0.2)
                await grant.release()
                # Retry, because a round fails if the machine stalls for a whole TTL.
                with contextlib.suppress(tenure.NotHolderError):
                    async with await waiting as granted:
                        if granted.held and not granted.lost.is_set():
                            return True
        return False

    assert asyncio.run(held_in_any_round())


RESTARTED_HOLDER = """
import os, signal, sys, tenure
from cluster import free_address
data, kind = sys.argv[1:]
member = {"node_id": "a", "listen": free_address()} if kind == "member" else {"node_id": "a"}
if kind == "member":
    member |= {"peers": {"a": member["listen"]}, "request_timeout": 60.0}
with tenure.Node(data_dir=data, take_over="keep", session_ttl=60.0, **member) as node:
    node.wait_ready(timeout=60)
    gate = node.gate("g", refresh_window=10)
    gate.hold("primary", ttl=60.0)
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
def test_restarted_process_reacquires_its_locks(start, tmp_path: Path, kind: str) -> None:
    """With ``take_over="keep"``, it gets its locks and gate leases back with higher tokens."""
    env = {"PYTHONPATH": os.pathsep.join(sys.path)}

    def run_until_killed() -> list[int]:
        process = start(RESTARTED_HOLDER, str(tmp_path / "a"), kind, env=env)
        tokens = [int(token) for token in process.line().split()]
        # The data directory stays locked until the process has exited.
        process.wait()
        return tokens

    runs = [run_until_killed() for _ in range(2)]
    assert all(later > max(runs[0]) for later in runs[1]), runs


def test_manually_renewed_grant_stays_held_while_the_cluster_is_unreachable(service) -> None:
    with tenure.connect(service.address, session_ttl=300.0, request_timeout=LIMIT) as client:
        client.wait_ready(timeout=LIMIT)
        grant = client.acquire("k", ttl=300, renew="manual")
        assert grant.renew(ttl=200) > 100
        member = service.cluster[0]
        member.signal(signal.SIGSTOP)
        try:
            wait_until(lambda: state_of(member.process.pid) == "T", "the member is stopped")
            assert grant.held
            assert not grant.lost.is_set()
            assert 100 < grant.remaining < 200
        finally:
            member.signal(signal.SIGCONT)


def test_lock_loss_is_logged_and_a_clean_start_logs_no_warning(
    service, tmp_path: Path, caplog
) -> None:
    caplog.set_level(logging.INFO, "tenure")

    def logged(text: str) -> list[str]:
        return [r.getMessage() for r in caplog.records if text in r.getMessage()]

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
        gate.hold("primary")
        member.wait_ready(timeout=LIMIT)
        wait_until(gate.check, "the gate opens")
        warnings = [r.getMessage() for r in caplog.records if r.levelno >= logging.WARNING]
        # A member also warns if the machine has stalled one of its steps for 0.1 s.
        assert [warning for warning in warnings if "a slow step" not in warning] == []
        assert logged("not closed cleanly") == []
        grant = client.acquire("precious", ttl=60)
        client.force_release("precious")
        wait_until(lambda: logged("precious"), "the loss is logged")
        (line,) = logged("precious")
        assert str(grant.token) in line
        assert "forced" in line


def test_standby_gate_reports_the_lease_holder_and_its_metadata(service) -> None:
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
        expected = tenure.Leader("one", first.require(), b"10.0.0.1:6379")
        wait_until(lambda: second.leader() == expected, "the standby sees the holder")
        wait_until(lambda: first.leader() == expected, "the holder sees itself")
        assert (first.leader().is_self, second.leader().is_self) == (True, False)
        assert (second.status()["holder_hint"], first.status()["holder_hint"]) == ("one", None)
        first.resign(timeout=LIMIT)
        wait_until(second.check, "two is master")
        wait_until(
            lambda: first.leader() == tenure.Leader("two", second.require(), b"10.0.0.2:6379"),
            "the previous holder sees its successor",
        )
