"""Stops the work that runs under locks before their session closes.

The native extension leaves a lock that is still held to expire. This module first gives the
``with`` blocks and the leaders time to end, and thereby to release their locks.
"""

from __future__ import annotations

import time

from tenure._locks.grant import BaseGrant, BaseNode, GrantOwner, grant_owners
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
        for grant in _held_grants(owner):
            if grant._in_block and grant._user != caller:
                grant._lost_event()._set_locally(LossReason.CLOSED)
                blocks.append(grant)
        if now() >= deadline or not any(grant._pinned for grant in blocks):
            break
        time.sleep(_POLL_INTERVAL_S)


def _held_grants(owner: GrantOwner) -> list[BaseGrant]:
    """Returns the grants of a session, or those of a node and all its sessions."""
    sessions = [owner]
    if isinstance(owner, BaseNode):
        sessions = [session for session in grant_owners() if session._node is owner]
    grants = [grant for session in sessions for grant in session._unreleased()]
    return [grant for grant in grants if grant._loss_reason() is None]
