"""Stops the work that runs under locks before their session closes.

The native extension leaves a lock that is still held to expire. This module first gives the
``with`` blocks and the leaders time to end, and thereby to release their locks.
"""

from __future__ import annotations

import time

from tenure._locks.grant import BaseGrant, BaseNode, GrantOwner
from tenure._runtime.threads import now
from tenure.enums import LossReason

CLOSE_TIMEOUT_S = 5.0
"""Default time for which a shutdown waits, in seconds."""

_POLL_INTERVAL_S = 0.005


def stop_work(owner: GrantOwner, timeout: float, caller: int) -> None:
    """Signals the ``with`` blocks and leaders of a node or session to stop, and waits for them.

    ``caller`` is the thread or task that is closing ``owner``.
    """
    owner._closing = True
    deadline = now() + timeout
    blocks: list[BaseGrant] = []
    while True:
        # Repeated, because a waiter can enter its block when another block ends.
        for grant in (owner._open if isinstance(owner, BaseNode) else owner._core).grants():
            is_held = not grant._released and not grant._is_lost
            if is_held and grant._in_block and grant._user != caller:
                grant._lose(LossReason.CLOSED)
                blocks.append(grant)
        if now() >= deadline or not any(grant._pinned for grant in blocks):
            break
        time.sleep(_POLL_INTERVAL_S)
