"""Lock acquisition that yields to other greenlets and can be aborted by a predicate.

A blocking call into the native extension would stall every greenlet of gevent or eventlet. This
module therefore submits the request asynchronously and waits for the result in Python. The result
is a *claim*, which holds the granted locks until they are assigned to grant objects or released.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from tenure import _core
from tenure._runtime.inbox import inbox
from tenure._runtime.threads import Flag, seconds
from tenure.errors import BusyError, Error, LockDelayError
from tenure.types import Duration

POLL_INTERVAL_S = 0.2
"""Interval at which a waiter checks whether to stop, in seconds."""


class _Result:
    """Result of a lock request. If it is abandoned, any granted locks are released."""

    def __init__(self) -> None:
        self.claim: _core.Claim | None = None
        self.abandoned = False
        self.error: Error | None = None
        self.arrived = Flag()

    def receive(self, claim: _core.Claim | None, error: Error | None) -> None:
        self.claim, self.error = claim, error
        if self.abandoned and claim is not None:
            claim.release()
        self.arrived.set()


def acquire(
    core: _core.Session,
    grants: Sequence[_core.GrantState],
    timeout: Duration | None,
    stopped: Callable[[], bool] = lambda: False,
) -> bool:
    """Acquires the locks for ``grants``, which have the same options, and sets their tokens.

    Returns ``False`` if ``stopped()`` becomes true first. Raises the same exceptions as
    ``Node.acquire_all``.
    """
    if seconds(timeout) == 0:
        core.ready()
    keys, first = [grant._key for grant in grants], grants[0]
    result = _Result()
    tag = inbox().expect(result.receive)
    op, is_assigned = None, False
    try:
        op = core.submit_acquire(
            tag, keys, first._ttl, timeout, first._options, first._owner_id, None
        )
        while not result.arrived.wait(POLL_INTERVAL_S):
            if stopped():
                return False
        if isinstance(result.error, (BusyError, LockDelayError)):
            raise core.timeout_error(keys) from None
        if result.error is not None:
            raise result.error
        if result.claim is not None:
            result.claim.assign(grants)
        is_assigned = True
    finally:
        if not is_assigned:
            # Signal handlers run at calls, and may raise again, so no call precedes the release.
            # Even if the submission has raised, the request may have been granted.
            result.abandoned = True
            if result.claim is not None:
                result.claim.release()
            if op is None:
                inbox().forget(tag)
            else:
                core.cancel(op)
    return True
