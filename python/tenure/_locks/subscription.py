"""Passes the states of a watch to a callback, on the inbox thread."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, TypeVar

from tenure import _core
from tenure._base.deferred import call, check_function
from tenure._locks.grant import BaseNode
from tenure._runtime.inbox import inbox
from tenure._runtime.log import log
from tenure.errors import ClosedError, ForbiddenError, RefusedError

State = TypeVar("State")


class Subscription:
    def __init__(
        self, core: _core.PeerWatch | _core.GroupWatch, deliver: Callable[[Any], object]
    ) -> None:
        self._core = core
        self._deliver = deliver
        core.notify_inbox(inbox().attach(self))

    def _on_ready(self) -> None:
        """Delivers all pending states."""
        while True:
            try:
                fields = self._core.next(0)
            except (ForbiddenError, RefusedError):
                # The core has logged this, and a group watch stays open.
                continue
            except ClosedError:
                return
            if fields is None:
                return
            try:
                self._deliver(fields)
            except BaseException as error:
                log(logging.ERROR, "the callback of a watch failed", error=error)


def subscribe(
    node: BaseNode,
    core: _core.PeerWatch | _core.GroupWatch,
    convert: Callable[[Any], State],
    callback: Callable[[State], object],
) -> Callable[[], None]:
    """Calls ``callback`` with each state of a watch. Returns a function that unsubscribes."""
    check_function("register", callback)
    subscription = Subscription(core, lambda fields: call(callback, convert(fields)))
    node._subscriptions.add(subscription)

    def stop() -> None:
        core.close()
        node._subscriptions.discard(subscription)

    return stop
