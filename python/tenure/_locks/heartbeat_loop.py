"""The decisions of ``Granter.promote_and_renew``, which the blocking and asyncio APIs share."""

from __future__ import annotations

import time

from tenure import _core
from tenure._arguments.settings import milliseconds
from tenure.errors import InvalidArgumentError, NotHolderError, TooEarlyError
from tenure.types import Duration, Key

# One lost heartbeat causes two failures, because the first on the new connection is rejected.
_MIN_FAILURES = 3


class HeartbeatLoop:
    """Says when to send a heartbeat to one holder. The caller does the sending and the waiting."""

    def __init__(self, granter: _core.Granter, key: Key, holder: str, ttl: Duration) -> None:
        self.ttl = milliseconds("ttl", ttl) / 1000
        if not self.ttl:
            raise InvalidArgumentError("ttl: must be greater than 0")
        self.pause: float | None = 0.0
        """Seconds to wait before the next :meth:`record`, or ``None`` once the loop has ended."""
        self._granter, self._key, self._holder = granter, key, holder
        self._epoch: int | None = None
        self._renewed_at = 0.0
        self._failures = 0

    def record(self) -> int | None:
        """Records a lease in the ledger. Returns the version to send, if there is one."""
        try:
            if self._epoch is None:
                self._epoch = self._granter.promote(self._key, self._holder, None)
                self._renewed_at = time.monotonic()
            if self._granter.heartbeat(self._key, self.ttl, None)[0] == self._epoch:
                return self._epoch - 1
        except TooEarlyError as error:
            # The previous holder may step down before its lease expires.
            self.pause = min(error.retry_after, self.ttl / 5)
            return None
        except NotHolderError:
            pass
        # Another thread has recorded a step-down, or promoted another holder.
        self.pause = None
        return None

    def report(self, is_renewed: object) -> None:
        """Takes the result of ``send``."""
        if not isinstance(is_renewed, bool):
            raise TypeError(f"send: expected it to return bool, not {type(is_renewed).__name__}")
        if is_renewed:
            self._renewed_at, self._failures = time.monotonic(), 0
            self.pause = self.ttl / 5
            return
        # Time alone would blame the holder for a pause of the controller.
        self._failures += 1
        is_overdue = time.monotonic() - self._renewed_at >= self.ttl / 2
        self.pause = None if is_overdue and self._failures >= _MIN_FAILURES else self.ttl / 50
