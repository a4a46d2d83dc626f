"""Conformance test suite for lock services.

Run it with ``python -m tenure.conformance module:factory``. ``factory(node_id)`` must return a
:class:`tenure.plug.LockService` for the node with that ID, and all returned services must share one
set of locks. Tenure runs the same suite against its in-memory, durable and clustered nodes.

The exit status is 0 if the service passes every check that applies to it, and 1 otherwise.
"""

from __future__ import annotations

import argparse
import contextlib
import importlib
import os
import secrets
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from tenure.errors import Error, InvalidArgumentError, LockTimeout, NotHolderError
from tenure.node import Node, Session
from tenure.plug import Capabilities, LockService
from tenure.types import Event, Key

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from tenure._arguments.options import NodeOptions

__all__ = ["BEHAVIOURS", "Behaviour", "Failure", "Parties", "main", "run", "skip_reason"]

TIMEOUT_S = 60.0
"""Timeout for an expected event, in seconds. It is generous, to tolerate slow machines."""


class Failure(AssertionError):
    """Raised if the service does not behave as required."""


@dataclass
class Parties:
    """Three sessions or nodes that compete for one set of locks."""

    a: Node | Session
    b: Node | Session
    c: Node | Session
    capabilities: Capabilities = field(
        default_factory=lambda: Capabilities(fencing=True, renew=True, linearizable_reads=True)
    )
    ttl: float = 1.0
    """TTL of grants that are meant to expire, in seconds. It must meet the service's minimum."""

    @property
    def all(self) -> tuple[Node | Session, ...]:
        """The three contenders."""
        return (self.a, self.b, self.c)

    def name(self, party: Node | Session) -> str:
        """Returns the name that ``holder()`` reports for a contender."""
        return party.name if isinstance(party, Session) else party._node.node_id


@dataclass(frozen=True)
class Behaviour:
    """A behaviour that the suite checks."""

    name: str
    needs: tuple[str, ...]
    """Capabilities that the behaviour requires."""
    check: Callable[[Parties, str], None]
    """The check. It is called with an unused key and raises :class:`Failure` if it fails."""


BEHAVIOURS: list[Behaviour] = []


def _behaviour(
    *needs: str,
) -> Callable[[Callable[[Parties, str], None]], Callable[[Parties, str], None]]:
    def add(check: Callable[[Parties, str], None]) -> Callable[[Parties, str], None]:
        BEHAVIOURS.append(Behaviour(check.__name__, needs, check))
        return check

    return add


def _expect(condition: object, what: str) -> None:
    if not condition:
        raise Failure(what)


def _wait_until(condition: Callable[[], object], what: str) -> None:
    end = time.monotonic() + TIMEOUT_S
    while not condition():
        _expect(time.monotonic() < end, f"timed out after {TIMEOUT_S} s waiting for {what}")
        time.sleep(0.01)


@contextlib.contextmanager
def _expect_error(kind: type[Error], what: str) -> Iterator[None]:
    try:
        yield
    except kind:
        return
    raise Failure(f"{what} did not raise {kind.__name__}")


@_behaviour()
def free_lock_is_acquired_and_released(p: Parties, key: str) -> None:
    """The first caller gets a free lock. A release frees it for the next caller."""
    for party in (p.a, p.b, p.a):
        grant = party.try_acquire(key)
        _expect(grant is not None, "a free lock could not be acquired")
        if grant is not None:
            _expect(grant.held and grant.remaining > 0, "a new grant is already lost")
            grant.release()
            _expect(not grant.held, "a grant is still held after its release")


@_behaviour()
def held_lock_is_exclusive(p: Parties, key: str) -> None:
    """A held lock cannot be acquired, by another session or by its holder."""
    with p.a.lock(key):
        _expect(p.b.try_acquire(key) is None, "another session acquired a held lock")
        _expect(p.a.try_acquire(key) is None, "the holder acquired its lock twice")
    _expect((again := p.b.try_acquire(key)) is not None, "a released lock is not free")
    if again is not None:
        again.release()


@_behaviour()
def keys_are_independent(p: Parties, key: str) -> None:
    """Keys are independent, including long and binary keys."""
    names: list[Key] = [key, f"{key}/2", (key.encode() + b"\x00\xff\xfe").ljust(1024, b"\x80")]
    grants = [p.a.acquire(name, timeout=TIMEOUT_S) for name in names]
    for name in names:
        _expect(p.b.try_acquire(name) is None, f"a second session acquired the held lock {name!r}")
    for grant in grants:
        grant.release()


@_behaviour()
def second_release_has_no_effect(p: Parties, key: str) -> None:
    """A second release is rejected, and the next holder keeps the lock."""
    grant = p.a.acquire(key, timeout=TIMEOUT_S)
    grant.release()
    with p.b.lock(key, timeout=TIMEOUT_S) as next_grant:
        with _expect_error(NotHolderError, "a second release"):
            grant.release()
        _expect(
            next_grant.held and p.c.try_acquire(key) is None,
            "a second release freed the next grant",
        )


@_behaviour()
def holder_reports_the_node(p: Parties, key: str) -> None:
    """On every node, ``holder`` returns the holder's name, and ``None`` after the release."""
    _wait_until(lambda: p.b.holder(key) is None, "an unused lock to be reported as free")
    with p.a.lock(key, timeout=TIMEOUT_S):
        for party in p.all:
            _wait_until(
                lambda party=party: (  # type: ignore[misc]
                    (h := party.holder(key)) is not None and h.node == p.name(p.a)
                ),
                "holder() to report the holder",
            )
    _wait_until(lambda: p.b.holder(key) is None, "a released lock to be reported as free")


@_behaviour("fencing")
def holder_reports_the_token(p: Parties, key: str) -> None:
    """``holder`` returns the token of the holder's grant."""
    with p.a.lock(key, timeout=TIMEOUT_S) as grant:
        for party in p.all:
            _wait_until(
                lambda party=party: (  # type: ignore[misc]
                    (h := party.holder(key)) is not None and h.token == grant.token
                ),
                "holder() to report the token",
            )


@_behaviour("linearizable_reads")
def holder_is_linearizable(p: Parties, key: str) -> None:
    """``holder`` reflects every completed acquisition and release."""
    for _ in range(10):
        for party, other in ((p.a, p.b), (p.b, p.c), (p.c, p.a)):
            with party.lock(key, timeout=TIMEOUT_S):
                holder = other.holder(key)
                _expect(
                    holder is not None and holder.node == p.name(party),
                    f"stale read: holder() returned {holder} instead of the current holder",
                )
            _expect(other.holder(key) is None, "stale read: a released lock still has a holder")


@_behaviour("fencing")
def tokens_increase(p: Parties, key: str) -> None:
    """Tokens strictly increase across holders, releases and expirations."""
    last = 0
    for party in p.all * 5:
        with party.lock(key, timeout=TIMEOUT_S) as grant:
            _expect(grant.token > last, f"token {grant.token} does not exceed earlier token {last}")
            last = grant.token
    expired = p.a.acquire(key, ttl=p.ttl, timeout=TIMEOUT_S, renew="manual")
    with p.b.lock(key, timeout=TIMEOUT_S) as grant:
        _expect(
            grant.token > expired.token > last,
            f"tokens did not increase across an expiry: {last}, {expired.token}, {grant.token}",
        )


@_behaviour()
def grant_expires(p: Parties, key: str) -> None:
    """A grant expires, but not before its TTL.

    The old holder sees the loss before another session acquires the lock. A late release by the old
    holder has no effect.
    """
    before = time.monotonic()
    grant = p.a.acquire(key, ttl=p.ttl, timeout=TIMEOUT_S, renew="manual")
    next_grant = p.b.acquire(key, timeout=TIMEOUT_S)
    _expect(not grant.held, "another session acquired the lock before the old grant expired")
    _expect(time.monotonic() - before >= p.ttl * 0.9, "the grant expired early")
    with _expect_error(NotHolderError, "releasing an expired grant"):
        grant.release()
    _expect(next_grant.held and p.c.try_acquire(key) is None, "a late release freed the next grant")
    next_grant.release()


@_behaviour("renew")
def grant_is_renewed_automatically(p: Parties, key: str) -> None:
    """Automatic renewal keeps a grant alive beyond its TTL."""
    # The TTL must outlast a scheduling stall on a busy machine.
    ttl = max(5.0, p.ttl)
    with p.a.lock(key, ttl=ttl, timeout=TIMEOUT_S) as grant:
        end = time.monotonic() + 1.2 * ttl
        while time.monotonic() < end:
            _expect(grant.held, "an automatically renewed grant was lost")
            _expect(p.b.try_acquire(key) is None, "another session acquired a renewed lock")
            time.sleep(0.05)


@_behaviour("renew")
def grant_is_renewed_manually(p: Parties, key: str) -> None:
    """``renew`` extends a ``renew="manual"`` grant, but fails after the release."""
    ttl = max(4.0, p.ttl)
    grant = p.a.acquire(key, ttl=ttl, timeout=TIMEOUT_S, renew="manual")
    _expect(grant.renew(ttl=3 * ttl) > ttl, "a renewal did not extend the grant")
    _expect(grant.remaining > ttl, "the holder does not see its renewal")
    grant.release()
    with _expect_error(NotHolderError, "a renewal after the release"):
        grant.renew()


@_behaviour()
def waiter_acquires_after_release(p: Parties, key: str) -> None:
    """A waiter gets the lock when it is released, and not before."""
    grant = p.a.acquire(key, timeout=TIMEOUT_S)
    got: list[float] = []

    def wait() -> None:
        with p.b.lock(key, timeout=TIMEOUT_S) as next_grant:
            got.append(next_grant.remaining)

    waiter = threading.Thread(target=wait)
    waiter.start()
    waiter.join(0.2)
    _expect(waiter.is_alive() and not got, "a waiter got a lock that is held")
    grant.release()
    waiter.join(TIMEOUT_S)
    _expect(
        not waiter.is_alive() and got and got[0] > 0, "a released lock did not reach its waiter"
    )


@_behaviour()
def waiter_times_out(p: Parties, key: str) -> None:
    """An acquisition that times out neither holds the lock nor stays queued."""
    with p.a.lock(key, timeout=TIMEOUT_S):
        with _expect_error(LockTimeout, "waiting for a held lock"):
            p.b.acquire(key, timeout=0.3)
        with _expect_error(LockTimeout, "acquiring a held lock with timeout=0"):
            p.b.acquire(key, timeout=0)
    p.c.acquire(key, timeout=TIMEOUT_S).release()
    _wait_until(lambda: p.a.holder(key) is None, "the lock to be free after a timeout")


@_behaviour()
def loss_is_reported_once(p: Parties, key: str) -> None:
    """A loss is reported once, with the token and reason. A release is not reported as a loss."""
    events: list[Event] = []
    stop = p.a._node.on_event(
        lambda e: events.append(e) if e.kind == "lost" and e.key == key.encode() else None
    )
    p.a.acquire(key, timeout=TIMEOUT_S).release()
    grant = p.a.acquire(key, ttl=p.ttl, timeout=TIMEOUT_S, renew="manual")
    _expect(grant.lost.wait(TIMEOUT_S), "the loss was not reported")
    p.b.acquire(key, timeout=TIMEOUT_S).release()
    _wait_until(lambda: events, "the loss event")
    stop()
    _expect(
        [(e.token, e.reason) for e in events] == [(grant.token, "expired")],
        f"expected exactly one loss event, for the expired grant, but got {events}",
    )


@_behaviour()
def closing_a_session_frees_its_locks(p: Parties, key: str) -> None:
    """A closed session no longer renews its locks, so they become free."""
    session = p.a._node.session(f"ends-{secrets.token_hex(4)}")
    with session.acquire(key, ttl=600.0, timeout=TIMEOUT_S):
        _expect(p.b.try_acquire(key) is None, "another session acquired a held lock")
    grant = session.acquire(key, ttl=p.ttl, timeout=TIMEOUT_S)
    session.close()
    _expect(not grant.held, "a session still holds its lock after close()")
    p.b.acquire(key, timeout=TIMEOUT_S).release()


@_behaviour()
def mutual_exclusion_under_contention(p: Parties, key: str) -> None:
    """Under contention there is one holder at a time, and every waiter gets its turn."""
    inside, entered, violations = [0], [0], [0]
    tokens: list[int] = []

    def work(party: Node | Session) -> None:
        for _ in range(8):
            with party.lock(key, timeout=TIMEOUT_S) as grant:
                inside[0] += 1
                violations[0] += inside[0] != 1
                tokens.append(grant.token)
                seen = entered[0]
                time.sleep(0.001)
                entered[0] = seen + 1
                inside[0] -= 1

    threads = [threading.Thread(target=work, args=(party,)) for party in p.all * 2]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(2 * TIMEOUT_S)
    _expect(violations[0] == 0, f"mutual exclusion was violated {violations[0]} times")
    _expect(entered[0] == 48, f"only {entered[0]} of 48 updates were applied")
    if p.capabilities.fencing:
        _expect(tokens == sorted(set(tokens)), f"tokens out of order: {tokens}")


@_behaviour()
def one_concurrent_attempt_succeeds(p: Parties, key: str) -> None:
    """Exactly one of several simultaneous attempts gets a free lock."""
    for turn in range(10):
        name, start, won = f"{key}/{turn}", threading.Barrier(6), list[object]()

        def attempt(
            party: Node | Session,
            name: str = name,
            start: threading.Barrier = start,
            won: list[object] = won,
        ) -> None:
            start.wait(TIMEOUT_S)
            grant = party.try_acquire(name)
            if grant is not None:
                won.append(grant)

        threads = [threading.Thread(target=attempt, args=(party,)) for party in p.all * 2]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(TIMEOUT_S)
        _expect(len(won) == 1, f"{len(won)} of 6 attempts acquired a free lock; expected 1")
        for grant in won:
            grant.release()  # type: ignore[attr-defined]


@_behaviour()
def invalid_ttl_is_rejected(p: Parties, key: str) -> None:
    """An out-of-range TTL is rejected, and the lock stays free."""
    for ttl in (0.01, 49 * 3600.0):
        with _expect_error(InvalidArgumentError, f"acquiring with a TTL of {ttl} s"):
            p.a.try_acquire(key, ttl=ttl)
    p.b.acquire(key, timeout=TIMEOUT_S).release()


@_behaviour("fencing")
def gate_epoch_is_the_lock_token(p: Parties, key: str) -> None:
    """A gate uses its lock's token as its epoch, and resigning frees the lock."""
    # The maximum refresh window keeps the gate open if a busy machine stalls this process.
    gate = p.a._node.gate(f"conformance-{secrets.token_hex(4)}", refresh_window=10.0)
    try:
        _expect(not gate.check(), "the gate opened before it had a lease")
        gate.hold(key)
        _wait_until(gate.check, "the gate to open")
        holder = p.b.holder(key)
        _expect(
            holder is not None and holder.token == gate.require(),
            "the epoch is not the lock's token",
        )
        _expect(p.b.try_acquire(key) is None, "another session acquired the gate's lock")
        gate.resign(timeout=TIMEOUT_S)
        _expect(not gate.check(), "the gate is still open after resign()")
        with p.b.lock(key, timeout=TIMEOUT_S) as grant:
            _expect(
                holder is not None and grant.token > holder.token,
                "the successor's epoch is not higher",
            )
    finally:
        gate.close()


def skip_reason(behaviour: Behaviour, parties: Parties) -> str:
    """Returns the reason to skip a behaviour, or an empty string if it applies.

    A behaviour is skipped if it requires a capability that the service does not claim.
    """
    missing = [need for need in behaviour.needs if not getattr(parties.capabilities, need)]
    return f"needs {', '.join(missing)}" if missing else ""


def run(parties: Parties, behaviour: Behaviour) -> None:
    """Checks one behaviour. Raises :class:`Failure` or the service's own exception."""
    behaviour.check(parties, f"conformance/{behaviour.name}/{secrets.token_hex(8)}")


@contextlib.contextmanager
def plugged(
    factory: Callable[[str], LockService], **settings: Unpack[NodeOptions]
) -> Iterator[Parties]:
    """Opens three nodes, each with its own service from ``factory``."""
    suffix = secrets.token_hex(4)
    services = [factory(f"{name}-{suffix}") for name in ("a", "b", "c")]
    caps: Capabilities = getattr(services[0], "capabilities", None) or Capabilities()
    with contextlib.ExitStack() as stack:
        a, b, c = (
            stack.enter_context(Node(lock_service=service, **settings)) for service in services
        )
        shortest = (
            caps.ttl_min.total_seconds()
            if not isinstance(caps.ttl_min, (int, float))
            else caps.ttl_min
        )
        yield Parties(a, b, c, caps, max(1.0, shortest))


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the command and returns its exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m tenure.conformance", description="Tests a lock service for conformance."
    )
    parser.add_argument(
        "factory",
        metavar="module:factory",
        help="function that takes a node ID and returns a tenure.plug.LockService",
    )
    parser.add_argument(
        "--only", default="", help="run only the checks whose names contain this string"
    )
    options = parser.parse_args(arguments)
    module, _, name = options.factory.partition(":")
    sys.path.insert(0, os.getcwd())
    factory = getattr(importlib.import_module(module), name or "factory")
    failed = 0
    with plugged(factory) as parties:
        for behaviour in (b for b in BEHAVIOURS if options.only in b.name):
            reason = skip_reason(behaviour, parties)
            line = f"skip  {behaviour.name}: {reason}" if reason else f"ok    {behaviour.name}"
            if not reason:
                try:
                    run(parties, behaviour)
                except (Failure, Error) as error:
                    failed += 1
                    line = f"FAIL  {behaviour.name}: {type(error).__name__}: {error}"
            sys.stdout.write(line + "\n")
            sys.stdout.flush()
    sys.stdout.write(f"{failed} failed\n" if failed else "all checks passed\n")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
