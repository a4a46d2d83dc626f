"""Builds :class:`tenure.Holder` objects, which name the process behind a session."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, ClassVar

from tenure.enums import LockMode
from tenure.types import Holder, LockInfo

if TYPE_CHECKING:
    from tenure._core import Node, _HolderFields

_KEPT_S = 10.0
"""How long an answer is used, so that a loop of reads costs no second request for each."""


class Holders:
    """Remembers which process each session belongs to. Thread-safe."""

    # The extension builds the objects of a listing itself, from these and from `processes`.
    lock_class = LockInfo
    holder_class = Holder
    modes: ClassVar[Mapping[str, LockMode]] = {mode.value: mode for mode in LockMode}

    def __init__(self, node: Node) -> None:
        self._node = node
        self._processes: dict[int, str | None] = {}
        self._expires = 0.0

    def processes(self, sessions: set[int]) -> Mapping[int, str | None]:
        """Returns the processes of at least these sessions. Asks the cluster at most once."""
        if time.monotonic() > self._expires:
            self._processes, self._expires = {}, time.monotonic() + _KEPT_S
        processes = self._processes
        unknown = [session for session in sessions if session not in processes]
        if unknown:
            processes.update(zip(unknown, self._node.session_processes(unknown), strict=True))
        return processes

    def build(self, rows: Sequence[_HolderFields]) -> list[Holder]:
        """Returns a holder for each row."""
        processes = self.processes({row[1] for row in rows})
        return [Holder(*row, processes[row[1]]) for row in rows]
