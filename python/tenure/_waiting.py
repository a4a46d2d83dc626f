"""Lock acquisition that yields to other greenlets and can be aborted by a predicate."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from tenure._inbox import inbox
from tenure._threads import Flag
from tenure.errors import BusyError, Error, LockDelayError
from tenure.types import Duration

if TYPE_CHECKING:
    from tenure import _core
    from tenure._grant import BaseGrant
    from tenure.types import LockOptions

LOOK_S = 0.2
"""Interval between two checks whether to stop waiting, in seconds."""


class _Answer:
    """Answer to a request for locks. If nobody takes it, the granted locks are given back."""

    def __init__(self) -> None:
        self._claim: _core.Claim | None = None
        self._given_up = False
        self.error: Error | None = None
        self.arrived = Flag()

    def receive(self, claim: _core.Claim | None, error: Error | None) -> None:
        self._claim, self.error = claim, error
        if self._given_up:
            self.give_up()
        self.arrived.set()

    def give(self, grants: Sequence[BaseGrant]) -> None:
        if self._claim is not None:
            self._claim.give(grants)

    def give_up(self) -> None:
        self._given_up = True
        if self._claim is not None:
            self._claim.give_back()


def acquire(
    core: _core.Session,
    grants: Sequence[BaseGrant],
    ttl: Duration,
    timeout: Duration | None,
    options: LockOptions,
    owner_id: int,
    stopped: Callable[[], bool] = lambda: False,
) -> bool:
    """Acquires the locks for ``grants`` and sets their tokens.

    Returns ``False`` if ``stopped()`` becomes true first. Raises the same exceptions as
    ``Node.acquire_all``.
    """
    core.ready()
    keys = [grant.key for grant in grants]
    answer = _Answer()
    tag = inbox().expect(answer.receive)
    try:
        op = core.submit_acquire(tag, keys, ttl, timeout, options, owner_id)
    except BaseException:
        inbox().forget(tag)
        raise
    try:
        while not answer.arrived.wait(LOOK_S):
            if stopped():
                core.cancel(op)
                answer.give_up()
                return False
        if isinstance(answer.error, (BusyError, LockDelayError)):
            raise core.not_free(keys) from None
        if answer.error is not None:
            raise answer.error
        answer.give(grants)
    except BaseException:
        core.cancel(op)
        answer.give_up()
        raise
    return True
