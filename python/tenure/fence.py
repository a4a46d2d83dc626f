"""Fences at the resource that is written.

They refuse a write under an epoch lower than one seen before.
"""

from __future__ import annotations

import os
from typing import NamedTuple

from tenure import _core
from tenure._bound import Bound
from tenure._core import EpochPass
from tenure._typing import Self
from tenure.types import Duration

__all__ = ["EpochAdmission", "EpochFence", "EpochPass", "admit_epoch", "read_epoch"]


class EpochAdmission(NamedTuple):
    """Admission of a write."""

    record: bytes
    """Record to store in the same transaction as the write."""
    raised: bool
    """``True`` if the record has to be stored, because its epoch is higher than the stored one."""


def admit_epoch(stored: bytes | None, epoch: int) -> EpochAdmission:
    """Checks whether a write under ``epoch`` may be done, for a resource with transactions.

    ``stored`` is the resource's stored record, ``None`` or ``b""`` if none was ever stored. Read
    it in the write's own transaction. Raises ``FencedError`` with the higher epoch as ``token``
    if the write must not be done, ``DataCorruptError`` if ``stored`` is not a valid record.
    """
    return EpochAdmission(*_core.admit_epoch(stored or b"", epoch))


def read_epoch(stored: bytes | None) -> int:
    """Returns the epoch in a stored record, or 0 if there is none."""
    return _core.read_epoch(stored or b"")


class EpochFence(Bound):
    """File with the highest epochs of resources that have no transactions.

    A context manager that closes the file. One process at a time can have the file open; any
    thread may use it. Raises ``DataLostError`` if there is no file. It is never created here,
    because a new file knows no epoch and would admit writes under old ones. :meth:`create`
    creates it.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._core = _core.EpochFence(os.fspath(path))

    @staticmethod
    def create(path: str | os.PathLike[str]) -> None:
        """Creates the file of a fence. Do this once, when the resource itself is created.

        Raises ``MisuseError`` if the file exists.
        """
        _core.EpochFence.create(os.fspath(path))

    def enter(self, epoch: int, resource: str = "", *, timeout: Duration = 10.0) -> EpochPass:
        """Lets a write begin, which ends with the block: ``with fence.enter(epoch):``.

        Raises ``FencedError`` with the higher epoch as ``token`` if the write must not be done.
        A new epoch is stored durably before this returns. The first write under it waits at most
        ``timeout`` for writes under lower epochs. Then it raises ``OperationTimeout``; no new write
        under a lower epoch can begin, so try again.
        """
        return self._core.enter(epoch, resource, timeout)

    def highest(self, resource: str = "") -> int:
        """Returns the highest epoch that was admitted. 0 if there was none."""
        return self._core.highest(resource)

    def close(self) -> None:
        """Closes the file. Another process can open it once all writes under way have ended."""
        self._core.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
