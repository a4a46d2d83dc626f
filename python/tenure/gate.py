"""Write gate: tells whether this process may acknowledge a write now."""

from __future__ import annotations

import json

from tenure import _core
from tenure._bound import Bound
from tenure._core import Permit, Verdict
from tenure._grant import BaseNode, keep_open, mark_closed
from tenure._typing import Self
from tenure.enums import GateMode, WriteClass
from tenure.status import GateStatus, _gate_status
from tenure.types import Duration, HeartbeatReply, Key, Leader

__all__ = ["Gate", "Permit", "Verdict"]


class Gate(Bound):
    """Write gate. A context manager that closes the gate for good.

    The gate denies writes until it gets a lease, by :meth:`heartbeat` or :meth:`hold`. Any
    thread may use it. :meth:`write` and :meth:`check` never wait.
    """

    def __init__(self, node: BaseNode, core: _core.Gate) -> None:
        self._node = node
        self._core = core
        keep_open(node, self)

    @property
    def name(self) -> str:
        """Name of the gate within its node."""
        return self._core.name

    @property
    def mode(self) -> GateMode:
        """Effect of a closed gate on writes. It may be changed while the gate is in use.

        ``block-write`` refuses them. ``log-only`` and ``disabled`` are named weaker modes that
        let them pass.
        """
        return GateMode(self._core.mode)

    @mode.setter
    def mode(self, mode: GateMode | str) -> None:
        self._core.set_mode(mode)

    def write(self, write_class: WriteClass | str = WriteClass.CLIENT) -> Permit:
        """Lets a write in: ``with gate.write() as permit:``.

        Acknowledge it after the block, never inside.

        Store ``permit.epoch`` with the write. The call raises ``DeniedError`` if the gate is
        closed; its ``reason`` says why. It raises ``ClosedError``, ``ForkedError`` or
        ``PoisonedError`` if the gate cannot open again.

        The end of the block raises ``UncertainError`` if the lease was not provably valid until
        then. The write may have taken effect but must not be acknowledged.
        """
        return self._core.enter(write_class)

    def enter(self, write_class: WriteClass | str = WriteClass.CLIENT) -> Permit:
        """Returns a permit like :meth:`write`, for code that calls ``permit.finish()`` itself."""
        return self._core.enter(write_class)

    def check(self) -> bool:
        """Returns whether a write would be let in now.

        No permit is counted, so a drain does not wait for what follows.
        """
        return self._core.is_open()

    def require(self) -> int:
        """Returns the epoch under which a write would be let in now.

        Raises the exceptions of :meth:`write` if the gate is closed. No permit is counted, so a
        drain does not wait for what follows.
        """
        return self._core.check()

    def check_epoch(self, epoch: int) -> None:
        """Raises ``FencedError`` if this gate has seen a higher epoch than ``epoch``.

        Meant for receivers of records that another node has written.
        """
        self._core.check_epoch(epoch)

    def heartbeat(self, epoch: int, *, ttl: Duration, nonce: int | None = None) -> HeartbeatReply:
        """Takes a controller's heartbeat, which grants or renews the lease in ``epoch``.

        The lease lasts until ``ttl`` after ``nonce`` was issued. A heartbeat without a nonce
        counts only under the named weaker mode ``trust_receipt``. If a valid heartbeat does not
        renew the lease, the reply has the reason.

        Raises ``FencedError`` if a higher epoch was seen, ``InvalidArgumentError`` for the ttl
        or for a step of the epoch that is too large.
        """
        return HeartbeatReply(*self._core.heartbeat(epoch, ttl, nonce))

    def next_nonce(self) -> int:
        """Returns a nonce for the next heartbeat. Its lease will count from this call."""
        return self._core.next_nonce()

    def ping_watchdog(self) -> None:
        """Reports that the host is alive, for the setting ``watchdog_timeout_ms``.

        Call it from code that stops when the host hangs, such as its main loop.
        """
        self._core.ping_watchdog()

    def observe(self, epoch: int, holder: str) -> None:
        """Tells the gate that the node ``holder`` holds the office in ``epoch``.

        A higher epoch that belongs to another node closes the gate at once.
        """
        self._core.observe(epoch, holder)

    def reset(self) -> None:
        """Drops the lease and gives the office back, for a server that becomes a replica.

        The office is free once no write is in flight. The epochs seen so far stay known.
        """
        self._core.reset()

    def hold(self, key: Key, *, ttl: Duration | None = None, metadata: Key = b"") -> None:
        """Campaigns for the office ``key``: a lock of the node's own session.

        The gate is open while the node holds that lock. Its epoch is the lock's token. Returns
        at once; an event reports the opening, and :meth:`wait` blocks until then.

        ``ttl`` must not exceed the session's TTL. The default is 10 s, or the session's TTL if
        that is shorter.

        ``metadata`` (at most 1024 bytes) is shown by :meth:`leader` on the other nodes while
        this node holds the office, for example the service's address.
        """
        self._core.hold(key, ttl, metadata)

    def leader(self) -> Leader | None:
        """Returns the holder of the office of :meth:`hold`: this node or another.

        The ``value`` of the result is the metadata that the holder gave to :meth:`hold`. The
        answer is this node's view, which may be old: use it for redirects, not for decisions.
        ``None`` while the office is free or its holder is not known, and over a lock service.
        """
        fields = self._core.leader()
        return None if fields is None else Leader(*fields)

    def drain(self, *, timeout: Duration = 10.0) -> None:
        """Refuses new writes and waits until no write is in flight.

        Raises ``OperationTimeout`` if writes are still in flight after ``timeout``. The gate then
        goes on draining: call ``drain`` again or :meth:`cancel_drain`. The same holds after
        Ctrl-C.
        """
        self._core.drain(timeout)

    def cancel_drain(self) -> None:
        """Cancels a drain that has timed out. Writes are let in again while the lease holds.

        Raises ``MisuseError`` if no drain is under way.
        """
        self._core.cancel_drain()

    def wait(self, *, timeout: Duration | None = None) -> bool:
        """Blocks until the gate admits writes. Returns ``False`` if ``timeout`` expires first.

        Raises ``ClosedError`` if the gate or its node is closed.
        """
        return self._core.wait(timeout)

    def grace(self, *, timeout: Duration = 10.0) -> None:
        """Waits until every write that is in flight now has ended, while new writes are let in.

        Call it after a change that new writes take notice of, such as a key range that is closed
        to them: then no write that overlooked the change is left. Writes of the classes
        ``replication`` and ``bootstrap`` are not waited for.

        Raises ``OperationTimeout`` if such a write is still in flight after ``timeout``, and
        ``UnsafeError`` in the modes ``disabled`` and ``log-only``, which do not count their writes.
        """
        self._core.grace(timeout)

    def resign(self, *, timeout: Duration = 10.0) -> None:
        """Drains the gate, then gives the office of :meth:`hold` back.

        Raises ``OperationTimeout`` if writes are still in flight after ``timeout``. The office is
        kept then.
        """
        self._core.resign(timeout)

    def resign_to(self, node: str, *, timeout: Duration = 10.0) -> None:
        """Resigns like :meth:`resign`, but hands the office to ``node``.

        The node must campaign for the same office. Raises ``UnavailableError`` if no candidate
        has that name; nothing was drained then. It raises the same if that candidate has left
        during the drain; the office was given back then.
        """
        self._core.resign_to(node, timeout)

    def status(self) -> GateStatus:
        """Returns the gate's status.

        It has the phase, epoch, time left, reason, counts of refusals and named weaker modes.
        """
        return _gate_status(json.loads(self._core.status()))

    def close(self) -> None:
        """Closes the gate for good. A new gate may use its name."""
        self._core.close()
        mark_closed(self._node, self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<tenure.Gate {self.name!r}>"
