"""The catalog for asyncio.

It wraps :mod:`tenure.catalog`, which defines the terms host, position, change and catalog lease.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Generator
from typing import Any

from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure.aio._orchestrator import on_loop
from tenure.aio._threads import open_in_thread, to_thread
from tenure.catalog import Catalog as _SyncCatalog
from tenure.catalog import CatalogLease, ChangeSteps, CommittedChange
from tenure.errors import MisuseError
from tenure.types import Duration


def as_blocking(function: Callable[..., Any]) -> Callable[..., Any]:
    """Makes a coroutine function callable from other threads. Returns other functions as is."""
    return on_loop(function) if inspect.iscoroutinefunction(function) else function


class CatalogChange(ChangeSteps):
    """An atomic catalog change: ``async with catalog.change() as change:``.

    Leaving the block commits the change. An exception in the block rolls it back.
    """

    async def commit(self) -> CommittedChange:
        """Commits the change. See :meth:`tenure.catalog.CatalogChange.commit`.

        If the call is cancelled, the change may still be committed.
        """
        return await to_thread(self._commit)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None and self.result is None:
            await self.commit()


class Catalog(NonCopyable):
    """A node's catalog. Leaving an ``async with`` block closes the catalog.

    ``async with node.catalog(...)`` and ``await node.catalog(...)`` open the catalog on a worker
    thread. See :class:`tenure.catalog.Catalog`.
    """

    def __init__(self, open_: Callable[[], _SyncCatalog]) -> None:
        self._open_sync = open_
        self._opened: _SyncCatalog | None = None

    @property
    def _sync(self) -> _SyncCatalog:
        if self._opened is None:
            raise MisuseError(
                "cannot use the catalog: it is not open; "
                "use `async with node.catalog(...)` or `await` it"
            )
        return self._opened

    async def _open(self) -> Self:
        if self._opened is None:
            self._opened = await open_in_thread(self._open_sync, _SyncCatalog.close)
        return self

    def __await__(self) -> Generator[Any, None, Self]:
        return self._open().__await__()

    @property
    def position(self) -> bytes | None:
        """How far this host has applied the changes, or ``None`` if it has applied none yet."""
        return self._sync.position

    def change(self, wait: Duration = 10.0) -> CatalogChange:
        """Starts a change: ``async with catalog.change() as change: change.create(...)``.

        See :meth:`tenure.catalog.Catalog.change`.
        """
        return CatalogChange(self._sync._core.change(), self._sync._check, wait)

    async def lease(self) -> CatalogLease:
        """Acquires a catalog lease for one transaction: ``with await catalog.lease() as lease:``.

        The block may contain ``await``. See :meth:`tenure.catalog.Catalog.lease`.
        """
        lease = self._sync._core.try_lease()
        return await to_thread(self._sync.lease) if lease is None else lease

    async def close(self, *, timeout: Duration = 5.0) -> None:
        """Closes the catalog. See :meth:`tenure.catalog.Catalog.close`."""
        await to_thread(self._sync.close, timeout=timeout)

    async def __aenter__(self) -> Self:
        return await self._open()

    async def __aexit__(self, *_: object) -> None:
        await self.close()
