"""Writes the schedules that a worker has declared, on a thread of its own.

The core holds each of those schedules back on this node until its write has been answered.
"""

from __future__ import annotations

import logging
import os

from tenure import _core
from tenure._runtime.log import log
from tenure._runtime.threads import Flag, native, start
from tenure.errors import Error, LimitError, OperationTimeout, RefusedError, UnavailableError

_RETRY_S = 1.0
_OUTAGES = (UnavailableError, OperationTimeout)
_PASSING_REFUSALS = (LimitError, RefusedError)
"""A full queue and a refused connection can pass."""


class _Declaration:
    def __init__(self, text: str) -> None:
        self.text = text
        self.logged_level = logging.NOTSET
        """The highest level at which a failure has been logged."""


class Declarations:
    """The definitions that the ledger does not have yet. Thread-safe."""

    def __init__(self, core: _core.Orchestrator) -> None:
        self._core = core
        self._pid = os.getpid()
        self._closing = Flag()
        # Re-entrant, because a signal handler may interrupt a call and make another.
        self._lock = native("RLock")()
        self._pending: dict[str, _Declaration] = {}
        self._writing: tuple[str, Flag] | None = None
        """The schedule that is being written, and a flag for the end of that write."""
        self._thread_end: Flag | None = None
        """``None`` unless the thread is running."""
        self._is_cluster_down = False
        """Whether the latest write got no answer."""

    def add(self, schedule_id: str, text: str) -> None:
        """Queues a definition. It replaces an earlier one for that ID."""
        declaration, end = _Declaration(text), Flag()
        with self._lock:
            self._core.declare(text)
            self._pending[schedule_id] = declaration
            if self._thread_end is None:
                start(self._run, "tenure-declare", end)
                self._thread_end = end

    def withdraw(self, schedule_id: str) -> None:
        """Keeps a declaration from undoing the write that the caller is about to make."""
        if self._pid != os.getpid():
            return
        with self._lock:
            if self._pending.pop(schedule_id, None) is not None:
                self._core.withdraw(schedule_id)
            writing = self._writing
        if writing is not None and writing[0] == schedule_id:
            writing[1].wait()

    def finish(self, timeout: float) -> None:
        """Stops retrying, and waits for the last tries unless the cluster is down."""
        self._closing.set()
        end = self._thread_end
        if end is not None and not self._is_cluster_down and self._pid == os.getpid():
            end.wait(timeout)

    def _run(self, end: Flag) -> None:
        while self._has_work():
            is_last_round = self._is_stopping()
            if self._write_each():
                continue
            if not is_last_round:
                self._closing.wait(_RETRY_S)
            if is_last_round or (self._is_stopping() and self._is_cluster_down):
                self._give_up()
        end.set()

    def _is_stopping(self) -> bool:
        """Returns whether the successor of this process may have newer definitions by now."""
        return self._closing.is_set() or self._core.is_draining()

    def _has_work(self) -> bool:
        with self._lock:
            if not self._pending:
                self._thread_end = None
            return bool(self._pending)

    def _write_each(self) -> bool:
        """Tries each definition, unless the cluster is down. Returns whether none is to repeat."""
        is_complete = True
        for schedule_id in self._pending.copy():
            if not self._write(schedule_id):
                is_complete = False
                if self._is_cluster_down:
                    break
        return is_complete

    def _write(self, schedule_id: str) -> bool:
        """Writes a definition. Returns false if that must be repeated."""
        written, is_settled = Flag(), True
        with self._lock:
            declaration = self._pending.get(schedule_id)
            if declaration is None:
                return True
            self._writing = schedule_id, written
        try:
            self._core.write_declared(declaration.text)
            self._is_cluster_down = False
        except Error as error:
            self._is_cluster_down = isinstance(error, _OUTAGES)
            is_settled = not isinstance(error, _OUTAGES + _PASSING_REFUSALS)
            level = logging.WARNING if self._is_cluster_down else logging.ERROR
            if is_settled or level > declaration.logged_level:
                declaration.logged_level = level
                suffix = "" if is_settled else "; retrying"
                log(level, "cannot write schedule %s: %s%s", schedule_id, error, suffix)
        with self._lock:
            self._writing = None
            if is_settled and self._pending.get(schedule_id) is declaration:
                del self._pending[schedule_id]
        written.set()
        return is_settled

    def _give_up(self) -> None:
        with self._lock:
            abandoned, self._pending = self._pending, {}
            for schedule_id in abandoned:
                self._core.withdraw(schedule_id)
        for schedule_id in abandoned:
            log(logging.WARNING, "schedule %s was not written: the node is stopping", schedule_id)
