"""The blocking lock API: nodes, sessions, grants and argument validation."""

from __future__ import annotations

import contextlib
import functools
import gc
import inspect
import threading
import time
import weakref
from collections.abc import Callable
from datetime import timedelta

import pytest

import tenure
from waiting import LIMIT, wait_until


def test_lock_is_exclusive_and_tokens_increase(node):
    first = node.try_acquire("k", ttl=30)
    assert first is not None
    assert (first.key, first.held, first.lost.is_set()) == ("k", True, False)
    assert 0 < first.remaining <= 30
    assert node.try_acquire(b"k") is None, "str and bytes name the same lock"
    first.release()
    assert (first.held, first.remaining, first.lost.is_set()) == (False, 0.0, False)
    second = node.acquire("k", timeout=0)
    assert second.token > first.token
    with pytest.raises(tenure.NotHolderError) as raised:
        first.release()
    assert (raised.value.key, raised.value.token) == ("k", first.token)
    assert node.holder("k").token == second.token
    second.release()
    assert node.holder("k") is None


def test_former_holder_cannot_release_the_next_grant(node):
    first = node.acquire("k")
    assert node.force_release("k")
    second = node.acquire("k")
    with pytest.raises(tenure.NotHolderError):
        first.release()
    assert node.holder("k").token == second.token
    second.release()


def test_holder_query_reports_the_grant(node):
    with node.lock("k", ttl=timedelta(seconds=30), metadata="who: me") as grant:
        holder = node.holder("k")
        assert (holder.node, holder.token, holder.mode, holder.metadata) == (
            "n1",
            grant.token,
            "exclusive",
            b"who: me",
        )
        assert 0 < holder.remaining <= 30
        [info] = node.locks("k")
        assert (info.key, info.holders[0].token) == (b"k", grant.token)
        assert list(node.locks("other")) == []


def test_lock_block_raises_if_the_lock_is_not_acquired(node):
    entered = []
    with node.lock("k"):
        started = time.monotonic()
        with (
            pytest.raises(tenure.LockTimeout),
            node.session("other") as other,
            other.lock("k", timeout=0.2),
        ):
            entered.append("the block ran without the lock")
        assert time.monotonic() - started > 0.19, "the ledger clock counts whole milliseconds"
        with pytest.raises(TimeoutError):
            node.acquire("k", timeout=timedelta(0))
    assert entered == []


def test_timeout_error_names_the_holder_and_a_remedy(member):
    """Covers members and clients, one key and several, and zero and nonzero timeouts."""
    node, address = member
    held = node.acquire("k")
    with (
        node.session("other") as other,
        tenure.connect(address, node_id="c", request_timeout=LIMIT) as client,
    ):

        def names_the_holder(call: Callable[[], object]) -> bool:
            with pytest.raises(
                tenure.LockTimeout, match=r"^timed out waiting for lock"
            ) as timed_out:
                call()
            # A client waits at most 0.1 s for the holder's name, so the caller retries.
            text = f"a holds it with token {held.token}; increase the timeout, or request"
            return text in str(timed_out.value) and timed_out.value.token == held.token

        for session in (other, client):
            for timeout in (0, 0.05):
                for call in (
                    functools.partial(session.acquire, "k", timeout=timeout),
                    functools.partial(session.acquire_all, ["l", "k"], timeout=timeout),
                ):
                    wait_until(functools.partial(names_the_holder, call), "the holder is named")
        with pytest.raises(tenure.LockTimeout, match="this session already holds it"):
            node.acquire("k", timeout=0)


def test_block_exit_raises_if_the_lock_was_lost(node):
    with pytest.raises(tenure.NotHolderError), node.lock("k"):
        assert node.force_release("k")
    with pytest.raises(KeyError, match="the block's own"), node.lock("k"):
        assert node.force_release("k")
        raise KeyError("the block's own")
    assert list(node.locks()) == []


def test_lock_object_is_reusable_but_not_reentrant(node):
    context = node.lock("k", timeout=0)
    for _ in range(2):
        with context as grant:
            assert grant.held
            with pytest.raises(tenure.LockTimeout), context:
                pytest.fail("entered twice")
            assert grant.held


def test_waiter_is_granted_the_lock_on_release(node):
    held = node.acquire("k")
    waiter = threading.Thread(
        target=lambda: grants.append(node.session("w").acquire("k", timeout=LIMIT))
    )
    grants: list[tenure.Grant] = []
    waiter.start()
    wait_until(lambda: node.holder("k").waiters)
    held.release()
    waiter.join(LIMIT)
    assert grants[0].token > held.token
    assert node.holder("k").node == "w"
    grants[0].release()


def test_shared_and_semaphore(node):
    readers = [node.try_acquire("r", mode="shared") for _ in range(3)]
    assert all(readers)
    assert node.session("w").try_acquire("r") is None
    for reader in readers:
        reader.release()
    two = node.acquire("s", mode="semaphore", units=2, limit=3)
    one = node.session("b").try_acquire("s", mode="semaphore", limit=3)
    assert one is not None
    assert node.session("c").try_acquire("s", mode="semaphore", limit=3) is None
    assert {(h.units, h.limit) for h in next(node.locks("s")).holders} == {(2, 3), (1, 3)}
    two.release()
    one.release()


def test_acquire_all_is_atomic(node):
    with node.acquire_all(["a", "b", "c"]) as grants:
        assert [g.key for g in grants] == ["a", "b", "c"]
        assert [node.holder(g.key).token for g in grants] == [g.token for g in grants]
        other = node.session("other")
        with pytest.raises(tenure.LockTimeout):
            other.acquire_all(["z", "b"], timeout=0.05)
        with pytest.raises(tenure.LockTimeout):
            other.acquire_all(["z", "b"], timeout=0)
        assert node.holder("z") is None, "a failed request acquires no key"
    assert list(node.locks()) == []


def test_session_is_a_separate_holder_whose_locks_expire_after_close(node):
    with node.session("worker-7", ttl=30) as session:
        assert session.name == "worker-7"
        grant = session.acquire("k")
        assert node.holder("k").node == "worker-7"
        assert session.release_all() == 1
        with pytest.raises(tenure.NotHolderError):
            grant.release()
        kept = session.acquire("k")
    assert node.holder("k").node == "worker-7"
    assert not kept.held
    with pytest.raises(tenure.ClosedError):
        session.try_acquire("k")


def test_only_a_single_exclusive_lock_can_be_reentrant(node):
    with pytest.raises(tenure.InvalidArgumentError, match=r"^reentrant: "):
        node.acquire("k", reentrant=True, mode="shared")
    with pytest.raises(tenure.InvalidArgumentError, match=r"^reentrant: "):
        node.lock("k", reentrant=True, mode="semaphore", limit=2)
    with pytest.raises(tenure.InvalidArgumentError, match=r"^reentrant: "):
        node.acquire_all(["k", "l"], reentrant=True)


def test_reentrant_lock_is_held_until_its_last_release(node):
    first = node.acquire("k", reentrant=True)
    second = node.try_acquire("k", reentrant=True)
    assert second is not None
    first.release()
    assert node.session("other").try_acquire("k") is None
    second.release()


def test_manually_renewed_grant_expires_without_renewal(node):
    # A grant's remaining time is capped by the TTL of its session.
    grant = node.session("s", ttl=3600).acquire("k", ttl=600, renew="manual")
    for _ in range(4):
        assert grant.renew(ttl=3600) > 600
    assert grant.held
    # The shortened lease may expire before the call returns.
    with contextlib.suppress(tenure.NotHolderError, tenure.ExpiredError):
        grant.renew(ttl=0.1)
    assert grant.lost.wait(LIMIT)
    assert not grant.held
    with pytest.raises(tenure.Error):
        grant.renew()
    wait_until(lambda: node.holder("k") is None)


def test_loss_is_reported_once_with_its_reason(node):
    reasons, events = [], []
    stop = node.on_event(events.append)
    grant = node.acquire("k")
    grant.lost.add_callback(lambda lost: reasons.append(lost.reason))
    assert not grant.lost.wait(0.01)
    node.force_release("k")
    assert grant.lost.wait(LIMIT)
    wait_until(lambda: reasons and events)
    assert (reasons, grant.lost.reason) == (["forced"], "forced")
    [event] = [e for e in events if e.kind == "lost"]
    assert (event.key, event.token, event.reason) == (b"k", grant.token, "forced")
    late: list[str | None] = []
    grant.lost.add_callback(lambda lost: late.append(lost.reason))
    assert late == ["forced"], "a callback added after the loss runs immediately"
    stop()
    released = node.acquire("k")
    released.lost.add_callback(lambda lost: reasons.append("wrong"))
    released.release()
    other = node.acquire("k")
    other.lost.add_callback(lambda lost: reasons.append("last"))
    node.force_release("k")
    wait_until(lambda: reasons[-1] == "last")
    assert reasons == ["forced", "last"]
    assert len(events) == 1


def test_failing_callback_does_not_affect_other_callbacks(node, caplog):
    seen = []

    def bad(_):
        raise SystemExit(3)

    node.on_event(bad)
    node.on_event(seen.append)
    grant = node.acquire("k")
    node.force_release("k")
    wait_until(lambda: seen)
    assert grant.lost.is_set()
    wait_until(lambda: "an event callback failed" in caplog.text)


def test_garbage_collected_session_is_closed(node):
    session = node.session("s")
    grant = session.acquire("k")
    before = node.status()["sessions"]
    del session
    gc.collect()
    assert node.holder("k").token == grant.token, "a grant keeps its session alive"
    grant.release()
    del grant
    gc.collect()
    wait_until(lambda: node.status()["sessions"] == before - 1)


def test_loss_callback_added_in_a_callback_runs_when_its_node_closes(node):
    other = tenure.Node()
    grant = other.acquire("k", renew="manual")
    reasons: list[str | None] = []

    def close(_event):
        grant.lost.add_callback(lambda lost: reasons.append(lost.reason))
        other.close()

    node.on_event(close)
    forced = node.acquire("forced")
    node.force_release("forced")
    wait_until(lambda: reasons)
    assert (reasons, forced.lost.wait(LIMIT)) == (["closed"], True)


@pytest.mark.parametrize(("timeout", "error"), [(None, TypeError), (-1, ValueError)])
def test_close_with_an_invalid_timeout_leaves_the_node_open(timeout, error):
    with tenure.Node() as node:
        grant = node.acquire("k")
        with pytest.raises(error, match="timeout"):
            node.close(timeout=timeout)
        assert (node.closed, grant.held) == (False, True)
    assert (node.closed, grant.held) == (True, False)


def test_closing_a_node_loses_its_locks_and_cancels_its_waiters():
    node = tenure.Node()
    grant = node.acquire("k")
    reasons: list[str | None] = []
    grant.lost.add_callback(lambda lost: reasons.append(lost.reason))
    errors: list[BaseException] = []

    def wait():
        try:
            node.acquire("k")
        except tenure.Error as error:
            errors.append(error)

    waiter = threading.Thread(target=wait)
    waiter.start()
    wait_until(lambda: node.holder("k").waiters == 1)
    node.close()
    waiter.join(LIMIT)
    wait_until(lambda: reasons)
    assert isinstance(errors[0], (tenure.ClosedError, tenure.CancelledError))
    assert (grant.held, grant.lost.is_set(), reasons) == (False, True, ["closed"])
    assert node.closed
    node.close()
    with pytest.raises(tenure.ClosedError):
        node.try_acquire("k")
    assert node.status()["state"] == "closed"


def test_lock_excludes_eight_threads(node):
    inside, max_inside, tokens = [0], [0], []

    def work():
        for _ in range(50):
            with node.lock("k", ttl=30) as grant:
                inside[0] += 1
                max_inside[0] = max(max_inside[0], inside[0])
                tokens.append(grant.token)
                inside[0] -= 1

    threads = [threading.Thread(target=work) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(LIMIT)
    assert (max_inside[0], len(tokens)) == (1, 400)
    assert tokens == sorted(set(tokens))


BAD_ARGUMENTS = [
    ({"key": ""}, tenure.InvalidArgumentError, "key"),
    ({"key": b""}, tenure.InvalidArgumentError, "key"),
    ({"key": "x" * 1025}, tenure.InvalidArgumentError, "key"),
    ({"key": "\udc80"}, tenure.InvalidArgumentError, "key"),
    ({"key": 7}, TypeError, "key"),
    ({"key": None}, TypeError, "key"),
    ({"ttl": 0}, tenure.InvalidArgumentError, "ttl"),
    ({"ttl": 0.05}, tenure.InvalidArgumentError, "ttl"),
    ({"ttl": -1}, tenure.InvalidArgumentError, "ttl"),
    ({"ttl": timedelta(seconds=-1)}, tenure.InvalidArgumentError, "ttl"),
    ({"ttl": float("nan")}, tenure.InvalidArgumentError, "ttl"),
    ({"ttl": float("inf")}, tenure.InvalidArgumentError, "ttl"),
    ({"ttl": float("-inf")}, tenure.InvalidArgumentError, "ttl"),
    ({"ttl": 2**64 - 1}, tenure.InvalidArgumentError, "ttl"),
    ({"ttl": 10**400}, tenure.InvalidArgumentError, "ttl"),
    ({"ttl": 48 * 3600 + 1}, tenure.InvalidArgumentError, "ttl"),
    ({"ttl": "5"}, TypeError, "ttl"),
    ({"ttl": True}, TypeError, "ttl"),
    ({"mode": "exclusiv"}, tenure.InvalidArgumentError, "mode"),
    ({"mode": "semaphore"}, tenure.InvalidArgumentError, "limit"),
    ({"mode": "semaphore", "limit": 0}, tenure.InvalidArgumentError, "units"),
    ({"mode": "semaphore", "limit": 2, "units": 3}, tenure.InvalidArgumentError, "units"),
    ({"mode": "semaphore", "limit": 2, "units": 0}, tenure.InvalidArgumentError, "units"),
    ({"mode": "semaphore", "limit": -1}, tenure.InvalidArgumentError, "limit"),
    ({"mode": "semaphore", "limit": 2**32}, tenure.InvalidArgumentError, "limit"),
    ({"limit": 3}, tenure.InvalidArgumentError, "mode"),
    ({"lock_delay": 3601}, tenure.InvalidArgumentError, "lock_delay"),
    ({"lock_delay": -1}, tenure.InvalidArgumentError, "lock_delay"),
    ({"metadata": b"x" * 1025}, tenure.InvalidArgumentError, "metadata"),
    ({"metadata": 5}, TypeError, "metadata"),
    ({"renew": "sometimes"}, tenure.InvalidArgumentError, "renew"),
    ({"tll": 5}, TypeError, "tll"),
]


@pytest.mark.parametrize(("bad", "error", "named"), BAD_ARGUMENTS, ids=lambda v: repr(v)[:60])
def test_bad_arguments_are_rejected_by_name_and_have_no_effect(node, bad, error, named):
    with node.lock("other") as grant:
        before = list(node.locks()), node.status()
        for method in (node.try_acquire, node.acquire):
            with pytest.raises(error) as raised:
                method(**{"key": "k", **bad})
            assert named in str(raised.value)
        if "key" not in bad:
            with pytest.raises(error):
                node.acquire_all(["k", "l"], **bad)
        after = list(node.locks()), node.status()
        assert [i.holders[0].token for i in after[0]] == [grant.token]
        assert [i.key for i in after[0]] == [i.key for i in before[0]]
        assert after[1]["last_token"] == before[1]["last_token"]


@pytest.mark.parametrize(
    ("timeout", "error"),
    [
        (-1, tenure.InvalidArgumentError),
        (float("nan"), tenure.InvalidArgumentError),
        ("1", TypeError),
    ],
)
def test_bad_timeouts(node, timeout, error):
    with pytest.raises(error, match="timeout"):
        node.acquire("k", timeout=timeout)
    assert list(node.locks()) == []


def test_acquire_all_rejects_bad_keys(node):
    for keys, error in (
        ("ab", TypeError),
        ([], tenure.InvalidArgumentError),
        ([""], tenure.InvalidArgumentError),
    ):
        with pytest.raises(error):
            node.acquire_all(keys)
    with pytest.raises(tenure.Error):
        node.acquire_all(["a", "a"])
    assert list(node.locks()) == []


def test_bad_tokens_release_nothing(node):
    with node.lock("k") as grant:
        for token in (0, grant.token + 1, 2**64 - 1):
            forged = tenure.Grant(node, "k", 10, {})
            forged._token = token
            with pytest.raises(tenure.NotHolderError):
                forged.release()
        assert node.holder("k").token == grant.token


@pytest.mark.parametrize(
    ("options", "error", "named"),
    [
        ({"sesion_ttl": 5}, tenure.errors.UnknownOptionError, "sesion_ttl"),
        ({"gate_mood": "x"}, tenure.errors.UnknownOptionError, "gate_mood"),
        ({"session_ttl": 0}, tenure.InvalidArgumentError, "session_ttl_ms"),
        ({"session_ttl": -5}, tenure.InvalidArgumentError, "session_ttl"),
        ({"session_ttl": float("nan")}, tenure.InvalidArgumentError, "session_ttl"),
        ({"session_ttl": 2**64 - 1}, tenure.InvalidArgumentError, "session_ttl_ms"),
        ({"session_ttl": "5"}, TypeError, "session_ttl"),
        ({"session_ttl": 5, "session_ttl_ms": 5000}, tenure.InvalidArgumentError, "session_ttl"),
        ({"session_ttl_ms": 2**64}, tenure.InvalidArgumentError, "session_ttl_ms"),
        ({"gate_mode": "blok"}, tenure.InvalidArgumentError, "gate.mode"),
        ({"node_id": "\udcff"}, tenure.InvalidArgumentError, "node_id"),
        ({"node_id": "x" * 65}, tenure.InvalidArgumentError, "node_id"),
        ({"data_dir": 5.5}, TypeError, "data_dir"),
        ({"data_dir": "a\0b"}, tenure.InvalidArgumentError, "data_dir"),
        ({"delivery": "fd"}, tenure.InvalidArgumentError, "delivery"),
    ],
)
def test_bad_settings_are_rejected_by_name(options, error, named):
    with pytest.raises(error, match=named.replace(".", r"\.")):
        tenure.Node(**options)


def test_duration_settings_accept_seconds_milliseconds_and_timedelta():
    for options in (
        {"session_ttl": 2.5},
        {"session_ttl_ms": 2500},
        {"session_ttl": timedelta(seconds=2.5)},
        {"session_ttl": None},
    ):
        with tenure.Node(node_id="a1", **options) as node:
            assert node.node_id == "a1"


def test_dropped_node_is_closed_with_a_warning():
    node = tenure.Node()
    with pytest.warns(ResourceWarning, match="never closed"):
        del node
        gc.collect()


def test_native_release_methods_behave_like_python_methods(node):
    """They support introspection, ``WeakMethod`` and ``ExitStack``."""
    grant = node.acquire("k")
    assert (grant.release.__name__, grant.release.__doc__) == (
        "release",
        tenure.Grant.release.__doc__,
    )
    assert not inspect.signature(grant.release).parameters
    assert weakref.WeakMethod(grant.release)() == grant.release
    with contextlib.ExitStack() as stack:
        stack.enter_context(grant)
    assert node.holder("k") is None


@pytest.mark.suite("integration")
def test_lock_object_shared_by_threads_stays_held_for_each_block(node):
    shared, other = node.lock("k"), node.session("other")
    not_held = []

    def enter() -> None:
        for _ in range(200):
            with shared as grant:
                time.sleep(0)
                if not grant.held:
                    not_held.append(grant)

    threads = [threading.Thread(target=enter) for _ in range(3)]
    for thread in threads:
        thread.start()
    while any(thread.is_alive() for thread in threads):
        if (rival_grant := other.try_acquire("k")) is not None:
            rival_grant.release()
    assert not not_held
