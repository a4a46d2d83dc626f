"""The decisions of a granter's renewal loop, which the blocking and asyncio APIs share."""

from __future__ import annotations

import time
from collections.abc import Callable

from tenure import _core
from tenure._arguments.settings import milliseconds
from tenure.errors import InvalidArgumentError, NotHolderError, TooEarlyError
from tenure.types import Duration, Key

# One lost heartbeat causes two failures, because the first on the new connection is rejected.
_MIN_FAILURES = 3


class HeartbeatLoop:
    """Says when to send a heartbeat to one holder. The caller does the sending and the waiting.

    The loop renews the lease in the epoch that ``start`` returns, if there is one. Once it has
    given the holder up, it waits for the lease to expire.
    """

    def __init__(
        self, granter: _core.Granter, key: Key, ttl: Duration, start: Callable[[], int | None]
    ) -> None:
        self.ttl = milliseconds("ttl", ttl) / 1000
        if not self.ttl:
            raise InvalidArgumentError("ttl: must be greater than 0")
        self.pause: float | None = 0.0
        """Seconds to wait before the next :meth:`record`, or ``None`` once the loop has ended."""
        self._granter, self._key, self._start = granter, key, start
        self._epoch: int | None = None
        self._alive_at = 0.0
        self._failures = 0
        self._is_given_up = False

    @staticmethod
    def promoting(granter: _core.Granter, key: Key, holder: str, ttl: Duration) -> HeartbeatLoop:
        """Returns a loop that first promotes ``holder``."""
        return HeartbeatLoop(granter, key, ttl, lambda: granter.promote(key, holder, None))

    @staticmethod
    def resuming(granter: _core.Granter, key: Key, ttl: Duration) -> HeartbeatLoop:
        """Returns a loop for the recorded holder."""
        return HeartbeatLoop(granter, key, ttl, lambda: _recorded(granter, key)[0])

    def record(self) -> tuple[str, int, float] | None:
        """Records a lease in the ledger. Returns the arguments for ``send``, if one is due."""
        try:
            if self._epoch is None:
                self._epoch = self._start()
                self._alive_at = time.monotonic()
            if self._epoch is not None and not self._is_given_up:
                epoch, _, _, holder, _ = self._granter.heartbeat(self._key, self.ttl, None)
                if epoch == self._epoch:
                    return holder, epoch - 1, self.ttl
        except TooEarlyError as error:
            self._wait(error.retry_after)
            return None
        except NotHolderError:
            # The holder has stepped down, or a forced recovery has ended its epoch.
            pass
        self._is_given_up = True
        recorded_epoch, remaining = _recorded(self._granter, self._key)
        if recorded_epoch == self._epoch and remaining > 0:
            self._wait(remaining)
        else:
            self.pause = None
        return None

    def report(self, is_alive: object) -> None:
        """Takes the result of ``send``."""
        if not isinstance(is_alive, bool):
            raise TypeError(f"send: expected it to return bool, not {type(is_alive).__name__}")
        if is_alive:
            self._alive_at, self._failures = time.monotonic(), 0
            self.pause = self.ttl / 5
            return
        # Time alone would blame the holder for a pause of the controller.
        self._failures += 1
        is_overdue = time.monotonic() - self._alive_at >= self.ttl / 2
        self._is_given_up = is_overdue and self._failures >= _MIN_FAILURES
        self.pause = self.ttl / 50

    def _wait(self, remaining: float) -> None:
        # The holder may step down before its lease expires.
        self.pause = min(remaining, self.ttl / 5)


def _recorded(granter: _core.Granter, key: Key) -> tuple[int | None, float]:
    """Returns the recorded epoch, and the seconds for which its holder may still write."""
    if (lease := granter.issued_lease(key)) is None:
        return None, 0.0
    _, epoch, _, remaining, _, _ = lease
    return epoch, remaining
