"""Stops the work that runs under locks before their session closes.

The native extension leaves a lock that is still held to expire. This module releases as many locks
as it safely can before that: those whose work it has seen end.
"""

from __future__ import annotations

import signal
import sys
import threading
import time
import traceback

from tenure._grant import BaseGrant, GrantOwner, _roots
from tenure._threads import greenlets, now
from tenure.enums import LossReason

CLOSE_TIMEOUT_S = 5.0
"""Default time for which a shutdown waits, in seconds."""

_POLL_INTERVAL_S = 0.005

_HELPER_THREADS = {f"tenure-{name}" for name in ("aio", "expiry", "inbox", "log", "plug", "proxy")}
"""Threads of the library that exist whether or not the application has any work."""


def is_alone() -> bool:
    """Returns whether the application has no other thread or task, and no interrupted code."""
    if greenlets() or _has_other_tasks() or _in_signal_handler():
        return False
    caller = threading.current_thread()
    ignored = {caller, threading.main_thread()} if caller.name == "tenure-exit" else {caller}
    return all(t in ignored or t.name in _HELPER_THREADS for t in threading.enumerate())


def _has_other_tasks() -> bool:
    asyncio = sys.modules.get("asyncio")
    try:
        return asyncio is not None and bool(asyncio.all_tasks() - {asyncio.current_task()})
    except RuntimeError:
        # No event loop is running.
        return False


def _in_signal_handler() -> bool:
    handlers = {getattr(signal.getsignal(number), "__code__", None) for number in signal.Signals}
    return any(frame.f_code in handlers for frame, _ in traceback.walk_stack(sys._getframe()))


def stop_work(owner: GrantOwner, timeout: float, caller: int, alone: bool) -> None:
    """Signals the ``with`` blocks and leaders of a node or session to stop, and waits for them.

    ``caller`` is the thread or task that is closing ``owner``. If it is ``alone`` in the
    application, the work under the grants outside blocks has ended too, so they are released.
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
        if now() >= deadline or not any(grant._ref in _roots for grant in blocks):
            break
        time.sleep(_POLL_INTERVAL_S)
    # Nested re-entrant grants share a token.
    grants = _held_grants(owner)
    in_use = {grant._token for grant in grants + blocks if grant._in_block}
    for grant in grants:
        if alone and grant._token not in in_use:
            grant._owner._core.release_later(grant._key, grant._token)
            grant._lost_event()._set_locally(LossReason.CLOSED)


def _held_grants(owner: GrantOwner) -> list[BaseGrant]:
    """Returns the grants of a session, or those of a node and all its sessions."""
    sessions = {
        session
        for session in _roots.copy().values()
        if isinstance(session, GrantOwner) and owner in (session, session._node)
    }
    grants = [grant for session in sessions for grant in session._unreleased()]
    return [grant for grant in grants if grant._loss_reason() is None]
