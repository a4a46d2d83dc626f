"""Resource-side fencing: rejects writes whose epoch is lower than the highest seen.

A *resource* is whatever receives the writes, such as a storage engine or a file. An *epoch* is the
fencing token of the writer's lease, so a lower epoch identifies a deposed primary. A resource that
has transactions stores the highest epoch itself and uses :func:`admit_epoch`. Any other resource
uses an :class:`EpochFence`.
"""

from __future__ import annotations

import os
from typing import NamedTuple

from tenure import _core
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure._core import EpochPass
from tenure.types import Duration

__all__ = ["EpochAdmission", "EpochFence", "EpochPass", "admit_epoch", "read_epoch"]


class EpochAdmission(NamedTuple):
    """Result of :func:`admit_epoch`."""

    record: bytes
    """The resource's epoch record, to store in the same transaction as the write."""
    raised: bool
    """``True`` if the epoch increased, in which case ``record`` must be stored."""


def admit_epoch(stored: bytes | None, epoch: int) -> EpochAdmission:
    """Checks whether a transactional resource may accept a write in ``epoch``.

    ``stored`` is the resource's epoch record, or ``None`` or ``b""`` if no record was ever stored.
    Read the record in the same transaction as the write. No other writer may change the record
    before that transaction commits, so lock it, for example with ``SELECT ... FOR UPDATE``.

    Raises ``FencedError``, with the higher epoch as ``token``, if the write must be rejected.
    Raises ``DataCorruptError`` if ``stored`` is invalid.
    """
    return EpochAdmission(*_core.admit_epoch(stored or b"", epoch))


def read_epoch(stored: bytes | None) -> int:
    """Returns the epoch in a stored record, or 0 if there is none."""
    return _core.read_epoch(stored or b"")


class EpochFence(NonCopyable):
    """File that records the highest epoch of each non-transactional resource.

    The object is thread-safe, and leaving a ``with`` block closes the file. Only one process at a
    time can open the file.

    Raises ``DataLostError`` if the file does not exist. The file is never created implicitly,
    because an empty file would admit writes from old epochs; use :meth:`create`.

    Experimental: this API may change in any release.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._core = _core.EpochFence(os.fspath(path))

    @staticmethod
    def create(path: str | os.PathLike[str]) -> None:
        """Creates the fence file. Call it once, when the resource itself is created.

        Raises ``ExistsError`` if the file exists.
        """
        _core.EpochFence.create(os.fspath(path))

    def enter(self, epoch: int, resource: str = "", *, timeout: Duration = 10.0) -> EpochPass:
        """Admits a write for the duration of the block: ``with fence.enter(epoch):``.

        Raises ``FencedError``, with the higher epoch as ``token``, if the write must be rejected. A
        new epoch is persisted before the call returns.

        The first write in a new epoch waits up to ``timeout`` for writes from lower epochs to
        finish. If they do not, the call raises ``OperationTimeout``. Retry in that case: the fence
        already rejects new writes from lower epochs, so only those in flight remain.
        """
        return self._core.enter(epoch, resource, timeout)

    def highest(self, resource: str = "") -> int:
        """Returns the highest admitted epoch, or 0 if there is none."""
        return self._core.highest(resource)

    def close(self) -> None:
        """Closes the file. Another process can open it once all writes in flight have finished."""
        self._core.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
