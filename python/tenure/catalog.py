"""Replicated schema catalog for objects such as collections and indexes.

A *host* is a process that keeps its own copy of the schema and applies each change to it. The
host's *position* is an opaque value that records which changes it has applied. A transaction reads
definitions through a *catalog lease*. An object that the lease has read can change at most once
until the lease is released. A change has *converged* once all hosts have applied it and no
transaction uses an older version.

Changes are atomic, and a transaction is never more than one version behind::

    with node.catalog(position=store.position, kinds=["collection"], apply=store.apply) as catalog:
        with catalog.change() as change:
            change.create("collection", "orders", b"...")
        with catalog.lease() as lease:
            write(lease["collection", "orders"].payload)

See ``docs/guides/catalog.md`` for a guide.

Experimental: this API may change in any release.
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Callable, Iterable
from typing import Any, Literal

from tenure import _core
from tenure._arguments.items import read_items
from tenure._base.deferred import call
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure._core import CatalogLease, CatalogObject
from tenure._locks.grant import BaseNode, keep_open, mark_closed
from tenure._runtime.log import log
from tenure._runtime.runner import CallRunner
from tenure.errors import Error, InvalidArgumentError
from tenure.types import Duration

__all__ = [
    "Catalog",
    "CatalogBatch",
    "CatalogChange",
    "CatalogEffect",
    "CatalogLease",
    "CatalogObject",
    "CatalogStep",
    "CommittedChange",
]


@dataclasses.dataclass(frozen=True)
class CatalogEffect:
    """Effect of a :class:`CatalogBatch` on one object."""

    action: Literal["create", "alter", "drop"]
    id: int
    """Object ID. IDs are never reused."""
    kind: str
    name: str
    """Name of the object after the effect."""
    former_name: str | None
    """Previous name if the object was renamed, otherwise ``None``."""
    parent: int
    """ID of the parent of a created object. 0 if there is no parent, and for other actions."""
    version: int
    """Version of the object, starting at 1. 0 for a dropped object."""
    payload: bytes | None
    """Definition of the object. ``None`` if the definition is unchanged, or after a drop."""


@dataclasses.dataclass(frozen=True)
class CatalogBatch:
    """Effects that a host must persist in one transaction, together with ``position``."""

    position: bytes
    """Position of the host after the batch, 24 bytes."""
    reset: bool
    """``True`` if the batch is a full snapshot. The host must first drop all existing objects."""
    effects: tuple[CatalogEffect, ...]
    """The effects in order. Parents are created before their children, and dropped after them."""


@dataclasses.dataclass(frozen=True)
class CatalogStep:
    """One create, alter, rename or drop in a change, as passed to the ``check`` callback."""

    action: Literal["create", "alter", "rename", "drop"]
    kind: str
    name: str
    payload: bytes | None = None
    """New definition of the object, or ``None`` if the step does not set one."""
    parent: str | None = None
    """Name of the parent under which the object is created."""
    new_name: str | None = None
    """New name for a rename, otherwise ``None``."""


@dataclasses.dataclass(frozen=True)
class CommittedChange:
    """A committed catalog change."""

    position: bytes
    """The position that a host reaches by applying the change."""
    converged: bool
    """``True`` if all hosts have applied the change and no transaction uses an older version."""
    pending_hosts: tuple[str, ...]
    """Names of the hosts on which the change has not converged."""


def _bytes(payload: str | bytes) -> bytes:
    return payload.encode() if isinstance(payload, str) else payload


class CatalogChange(NonCopyable):
    """An atomic catalog change: ``with catalog.change() as change:``.

    Leaving the block commits the change. An exception in the block rolls it back.
    """

    result: CommittedChange | None = None
    """Result of the commit, or ``None`` until the change is committed."""

    def __init__(
        self,
        core: _core.CatalogChange,
        check: Callable[[tuple[CatalogStep, ...]], object] | None,
        wait: Duration,
    ) -> None:
        self._core = core
        self._check = check
        self._wait = wait
        self._steps: list[CatalogStep] = []

    def create(
        self,
        kind: str,
        name: str,
        payload: str | bytes = b"",
        *,
        on: str | tuple[str, str] | None = None,
        if_not_exists: bool = False,
    ) -> None:
        """Creates an object with a definition of up to 64 KiB.

        ``on`` identifies the parent, by name or as ``(kind, name)``. A parent and its children form
        a *family* that is versioned together: adding an index creates a new version of its
        collection.
        """
        data = _bytes(payload)
        parent = ("", on) if isinstance(on, str) else on
        self._core.create(kind, name, data, parent, if_not_exists)
        parent_name = None if parent is None else parent[1]
        self._steps.append(CatalogStep("create", kind, name, data, parent=parent_name))

    def alter(
        self,
        kind: str,
        name: str,
        payload: str | bytes,
        *,
        version: int | None = None,
        if_exists: bool = False,
    ) -> None:
        """Replaces an object's definition.

        With ``version``, the commit raises ``ConflictError`` if the object's version differs.
        """
        data = _bytes(payload)
        self._core.alter(kind, name, data, version, if_exists)
        self._steps.append(CatalogStep("alter", kind, name, data))

    def rename(
        self,
        kind: str,
        name: str,
        new_name: str,
        *,
        version: int | None = None,
        if_exists: bool = False,
    ) -> None:
        """Renames an object. ``version`` works as in :meth:`alter`."""
        self._core.rename(kind, name, new_name, version, if_exists)
        self._steps.append(CatalogStep("rename", kind, name, new_name=new_name))

    def drop(self, kind: str, name: str, *, cascade: bool = False, if_exists: bool = False) -> None:
        """Drops an object.

        Without ``cascade``, the commit raises ``UnsafeError`` if the object has children.
        """
        self._core.drop(kind, name, cascade, if_exists)
        self._steps.append(CatalogStep("drop", kind, name))

    def commit(self) -> CommittedChange:
        """Commits the change, and waits for it to converge; see :meth:`Catalog.change`.

        The call first waits for earlier changes to the same objects to converge. A normal
        return means that the change is committed, whether or not it has converged.

        After ``UnavailableError`` the outcome is unknown; call ``commit`` again, which is
        idempotent. The outcome is also unknown after ``ClosedError`` and ``PoisonedError``, which
        leave the node unusable.

        Any other exception means that nothing was changed: ``ExistsError``, ``NotFoundError``,
        ``ConflictError``, ``UnsafeError`` (a dropped object has children), ``NotConvergedError``
        (an earlier change is still waiting for hosts), ``UnsupportedError`` (a host does not
        support a kind), or an exception from the host's ``check``.
        """
        # Skip validation on a retry: the first attempt may have committed, and the host would then
        # reject the change as conflicting with itself.
        check = self._check
        if check is not None and not self._core.may_have_committed():
            call(check, tuple(self._steps))
        position, converged, pending_hosts = self._core.commit(self._wait, check is not None)
        self.result = CommittedChange(position, converged, tuple(pending_hosts))
        return self.result

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None and self.result is None:
            self.commit()


class ApplyRunner(CallRunner):
    """Thread that calls a host's ``apply`` callback."""

    def __init__(self, apply: Callable[[CatalogBatch], object]) -> None:
        self._apply = apply
        self.plug = _core.CatalogPlug()
        super().__init__(self.plug, "tenure-host")

    def _serve(self, number: int, position: bytes, reset: bool, effects: list[Any]) -> None:
        try:
            batch = CatalogBatch(position, reset, tuple(CatalogEffect(*e) for e in effects))
            call(self._apply, batch)
        except BaseException as error:
            # The batch is retried, so this thread must survive even sys.exit().
            log(logging.ERROR, "the catalog host failed to apply a batch", error=error)
            self.plug.failed(number, repr(error))
        else:
            self.plug.done(number)


class CheckRunner(CallRunner):
    """Thread pool that calls a host's ``check`` callback for changes submitted elsewhere."""

    def __init__(self, check: Callable[[tuple[CatalogStep, ...]], object]) -> None:
        self._check = check
        self.plug = _core.CheckPlug()
        super().__init__(self.plug, "tenure-host")

    def _serve(self, number: int, steps: list[Any]) -> None:
        try:
            call(self._check, tuple(CatalogStep(*step) for step in steps))
        except Error as error:
            self.plug.failed(number, error.code or InvalidArgumentError.code, str(error))
        except BaseException as error:
            # This thread serves other calls too, so it must survive even sys.exit().
            self.plug.failed(number, InvalidArgumentError.code, str(error) or repr(error))
        else:
            self.plug.done(number)


class Catalog(NonCopyable):
    """A node's catalog, from ``node.catalog()``. It is thread-safe.

    Leaving a ``with`` block closes the catalog.
    """

    def __init__(
        self,
        node: BaseNode,
        core: _core.Catalog,
        runners: list[CallRunner],
        check: Callable[[tuple[CatalogStep, ...]], object] | None,
    ) -> None:
        self._core = core
        self._node = node
        self._runners = runners
        keep_open(node, self)
        self._check = check

    @property
    def position(self) -> bytes | None:
        """Position of this host, or ``None`` if it has not applied anything yet."""
        return self._core.position

    def change(self, wait: Duration = 10.0) -> CatalogChange:
        """Starts a change: ``with catalog.change() as change: change.create(...)``.

        ``wait`` limits how long the commit waits for other hosts and their transactions.
        """
        return CatalogChange(self._core.change(), self._check, wait)

    def lease(self) -> CatalogLease:
        """Acquires a catalog lease for one transaction: ``with catalog.lease() as lease:``.

        The call sends no request. It blocks only while this host is catching up, as at startup.
        Raises ``UnavailableError`` if the host is still behind after ``request_timeout``.
        """
        return self._core.lease()

    def close(self, *, timeout: Duration = 5.0) -> None:
        """Closes the catalog.

        Catalog leases that are still open stop delaying changes, and finishing such a lease fails.
        The call waits up to ``timeout`` for a running host callback.
        """
        self._core.close(timeout)
        mark_closed(self._node, self)
        for runner in self._runners:
            runner.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def open_catalog(
    node: BaseNode,
    position: bytes | None,
    kinds: Iterable[str],
    apply: Callable[[CatalogBatch], object],
    check: Callable[[tuple[CatalogStep, ...]], object] | None,
) -> Catalog:
    """Implements ``Node.catalog``."""
    if isinstance(kinds, str):
        raise TypeError("kinds: expected an iterable of kinds, not a single string")
    batches = ApplyRunner(apply)
    checks = None if check is None else CheckRunner(check)
    runners: list[CallRunner] = [batches] if checks is None else [batches, checks]
    try:
        plugs = (batches.plug, None if checks is None else checks.plug)
        core = node._open.catalog(*plugs, position or b"", read_items("kinds", kinds))
    except BaseException:
        for runner in runners:
            runner.close()
        raise
    return Catalog(node, core, runners, check)
