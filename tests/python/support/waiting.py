"""Polling and time scaling for tests that run in real time."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import os
import time
from collections.abc import Callable
from typing import Any, TypeVar

import tenure

T = TypeVar("T")

TIME_SCALE = float(os.environ.get("TENURE_TEST_TIME_SCALE", "1"))
"""Factor for every TTL and timeout of the tests. Raise it on slow machines or under sanitizers."""


def scaled(seconds: float) -> float:
    """Scales a TTL or timeout that a stalled process must not exceed by accident."""
    return seconds * TIME_SCALE


def scaled_ms(milliseconds: int) -> int:
    """Like ``scaled``, for settings in milliseconds."""
    return round(milliseconds * TIME_SCALE)


LIMIT = scaled(60.0)
"""Upper bound, in seconds, on any wait for something that must eventually happen."""


class _Poll:
    """Backoff and deadline of one wait."""

    def __init__(self, condition: Callable[[], Any], what: str, timeout: float) -> None:
        self._condition, self._what, self._timeout = condition, what, timeout
        self._start = time.monotonic()
        self._last: object = None

    def attempt(self) -> Any:
        try:
            self._last = self._condition()
        except tenure.UnavailableError as error:
            self._last = error
            return None
        return self._last

    def pause(self) -> float:
        """Returns the delay before the next attempt, or fails if the deadline has passed."""
        elapsed = time.monotonic() - self._start
        if elapsed > self._timeout:
            raise AssertionError(
                f"timed out after {self._timeout} s waiting for: {self._description()}; "
                f"last result: {self._last!r}"
            )
        # Short waits stay responsive; long ones leave the CPU to the processes under test.
        return min(max(elapsed / 10, 0.002), 0.05)

    def _description(self) -> str:
        if not self._what:
            with contextlib.suppress(OSError, TypeError):
                return inspect.getsource(self._condition).strip()
        return self._what or repr(self._condition)


def wait_until(condition: Callable[[], T | None], what: str = "", timeout: float = LIMIT) -> T:
    """Polls ``condition`` until it returns a true value, and returns that value.

    ``UnavailableError`` counts as false, because an election may be in progress. Fails the test
    after ``timeout`` seconds.
    """
    poll = _Poll(condition, what, timeout)
    while not (result := poll.attempt()):
        time.sleep(poll.pause())
    return result


async def wait_until_async(condition: Callable[[], T | None], what: str = "") -> T:
    """Like ``wait_until``, but yields to the event loop between attempts."""
    poll = _Poll(condition, what, LIMIT)
    while not (result := poll.attempt()):  # noqa: ASYNC110
        await asyncio.sleep(poll.pause())
    return result


def wait_for_refusal(client: tenure.Node) -> tenure.Error:
    """Returns the error of a client that the members reject, once their rejection has arrived."""

    def attempt() -> tenure.Error:
        try:
            client.acquire("refused", timeout=1)
        except tenure.errors.RefusedError as error:
            return error
        raise AssertionError("the client was admitted")

    return wait_until(attempt)
