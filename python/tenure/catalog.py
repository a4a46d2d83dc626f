"""Definitions of a database that all its nodes share, such as collections and indexes.

They change all or nothing, and no transaction works by a definition that is two versions old::

    with node.catalog(position=store.position, kinds=["collection"], apply=store.apply) as catalog:
        with catalog.change() as change:
            change.create("collection", "orders", b"...")
        with catalog.lease() as lease:
            write(lease["collection", "orders"].payload)

``docs/catalog.md`` is the guide.
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Callable, Iterable
from typing import Any, Literal

from tenure import _core
from tenure._bound import Bound
from tenure._core import CatalogLease, CatalogObject
from tenure._grant import BaseNode, keep_open, mark_closed
from tenure._log import say
from tenure._runner import CallRunner
from tenure._typing import Self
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
    """Effect of a batch on one object."""

    action: Literal["create", "alter", "drop"]
    id: int
    """Number of the object, never used again."""
    kind: str
    name: str
    """Name of the object, after the effect."""
    former_name: str | None
    """Name before the effect. ``None`` unless it has changed."""
    parent: int
    """Number of the parent of a created object. 0 for none, and for other effects."""
    version: int
    """Version of the object, from 1. 0 for a dropped one."""
    payload: bytes | None
    """Definition of the object. ``None`` if it has not changed, and for a dropped one."""


@dataclasses.dataclass(frozen=True)
class CatalogBatch:
    """Effects that a host applies together, in one transaction with ``position``."""

    position: bytes
    """Position of the host after the batch, 24 bytes."""
    reset: bool
    """``True`` if the batch creates all objects that there are.

    The host drops what it has before.
    """
    effects: tuple[CatalogEffect, ...]
    """The effects in order. Parents are created before their children, and dropped after them."""


@dataclasses.dataclass(frozen=True)
class CatalogStep:
    """Step of a change, as the host's ``check`` gets it."""

    action: Literal["create", "alter", "rename", "drop"]
    kind: str
    name: str
    payload: bytes | None = None
    """Definition that the object gets. ``None`` if the step gives it none."""
    parent: str | None = None
    """Name of the parent under which the object is created."""
    new_name: str | None = None
    """Name that the object gets. ``None`` unless it is renamed."""


@dataclasses.dataclass(frozen=True)
class CommittedChange:
    """A change that has happened."""

    position: bytes
    """Position of a host that has applied the change."""
    converged: bool
    """``True`` once all hosts have applied it, and no transaction uses a version before it."""
    pending_hosts: tuple[str, ...]
    """Names of the hosts for which it has not settled."""


class ChangeSteps(Bound):
    """Steps of a change, for programs with threads and for asyncio."""

    result: CommittedChange | None = None
    """Result of the commit. ``None`` before it."""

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
        """Creates an object, with a definition of at most 64 KiB.

        ``on`` is the name of the object under which it is created, or that object's kind and name.
        Both are one *family* then: a new index is a new version of its collection.
        """
        data = _bytes(payload)
        parent = ("", on) if isinstance(on, str) else on
        self._core.create(kind, name, data, parent, if_not_exists)
        named = None if parent is None else parent[1]
        self._steps.append(CatalogStep("create", kind, name, data, parent=named))

    def alter(
        self,
        kind: str,
        name: str,
        payload: str | bytes,
        *,
        version: int | None = None,
        if_exists: bool = False,
    ) -> None:
        """Gives an object another definition.

        With ``version`` the commit raises ``ConflictError`` if the object has another version.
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
        """Gives an object another name. ``version`` is as in :meth:`alter`."""
        self._core.rename(kind, name, new_name, version, if_exists)
        self._steps.append(CatalogStep("rename", kind, name, new_name=new_name))

    def drop(self, kind: str, name: str, *, cascade: bool = False, if_exists: bool = False) -> None:
        """Drops an object.

        Without ``cascade`` the commit raises ``UnsafeError`` if it has children.
        """
        self._core.drop(kind, name, cascade, if_exists)
        self._steps.append(CatalogStep("drop", kind, name))

    def _commit(self) -> CommittedChange:
        # The host may object to what the first attempt has done.
        check = self._check
        if check is not None and not self._core.may_have_happened():
            check(tuple(self._steps))
        position, converged, pending_hosts = self._core.commit(self._wait, check is not None)
        self.result = CommittedChange(position, converged, tuple(pending_hosts))
        return self.result


def _bytes(payload: str | bytes) -> bytes:
    return payload.encode() if isinstance(payload, str) else payload


class CatalogChange(ChangeSteps):
    """Steps that happen together or not at all: ``with catalog.change() as change:``.

    The end of the block commits them. An exception in the block rolls them back.
    """

    def commit(self) -> CommittedChange:
        """Commits the steps, and waits until they have settled, at most the ``wait`` of the change.

        Before that, it waits for earlier changes of the same objects. Returns once the change has
        happened, settled or not.

        After ``UnavailableError`` the change may have happened: call this again, which has no
        second effect. It may have happened too after ``ClosedError`` and ``PoisonedError``, which
        end the node. After any other exception nothing has happened: ``ExistsError``,
        ``NotFoundError``, ``ConflictError``, ``UnsafeError`` with the children of a dropped object,
        ``NotConvergedError`` with the hosts that an earlier change waits for, ``UnsupportedError``
        with a host that does not know a kind, and exceptions of the host's ``check``.
        """
        return self._commit()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None and self.result is None:
            self.commit()


class ApplyRunner(CallRunner):
    """Thread that calls ``apply`` of one host."""

    def __init__(self, apply: Callable[[CatalogBatch], object]) -> None:
        self._apply = apply
        self.plug = _core.CatalogPlug()
        super().__init__(self.plug, "tenure-host")

    def _serve(self, number: int, position: bytes, reset: bool, effects: list[Any]) -> None:
        try:
            batch = CatalogBatch(position, reset, tuple(CatalogEffect(*e) for e in effects))
            self._apply(batch)
        except BaseException as error:
            # Even a sys.exit() in the host must not end this thread: the batch comes again.
            say(logging.ERROR, "the host of the catalog has not applied a batch", error=error)
            self.plug.failed(number, repr(error))
        else:
            self.plug.done(number)


class CheckRunner(CallRunner):
    """Threads that call ``check`` of one host, for changes that others have begun."""

    def __init__(self, check: Callable[[tuple[CatalogStep, ...]], object]) -> None:
        self._check = check
        self.plug = _core.CheckPlug()
        super().__init__(self.plug, "tenure-host")

    def _serve(self, number: int, steps: list[Any]) -> None:
        try:
            self._check(tuple(CatalogStep(*step) for step in steps))
        except Error as error:
            self.plug.failed(number, error.code or InvalidArgumentError.code, str(error))
        except BaseException as error:
            # Even a sys.exit() in the host must not end this thread, which serves other calls too.
            self.plug.failed(number, InvalidArgumentError.code, str(error) or repr(error))
        else:
            self.plug.done(number)


class Catalog(Bound):
    """Catalog of a node, made by ``node.catalog()``. A context manager that closes it.

    Any thread may use it.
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
        """Position of this host. ``None`` before it has applied anything."""
        return self._core.position

    def change(self, wait: Duration = 10.0) -> CatalogChange:
        """Begins a change: ``with catalog.change() as change: change.create(...)``.

        ``wait`` is how long the commit waits for other hosts and their transactions.
        """
        return CatalogChange(self._core.change(), self._check, wait)

    def lease(self) -> CatalogLease:
        """Opens the lease of a transaction: ``with catalog.lease() as lease:``.

        It sends nothing, and waits only while this host is behind, such as after its start. Raises
        ``UnavailableError`` if it still is after the setting ``request_timeout``.
        """
        return self._core.lease()

    def close(self, *, timeout: Duration = 5.0) -> None:
        """Closes the catalog: nobody waits for its leases any more, which fail when they finish.

        Waits for a call of the host at most ``timeout``.
        """
        self._core.close(timeout)
        mark_closed(self._node, self)
        for runner in self._runners:
            runner.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def make(
    node: BaseNode,
    position: bytes | None,
    kinds: Iterable[str],
    apply: Callable[[CatalogBatch], object],
    check: Callable[[tuple[CatalogStep, ...]], object] | None,
) -> Catalog:
    """Opens the catalog of a node, for ``Node.catalog``."""
    if isinstance(kinds, str):
        raise TypeError("kinds: expected several kinds, not one")
    batches = ApplyRunner(apply)
    checks = None if check is None else CheckRunner(check)
    runners: list[CallRunner] = [batches] if checks is None else [batches, checks]
    try:
        plugs = (batches.plug, None if checks is None else checks.plug)
        core = node._open.catalog(*plugs, position or b"", list(kinds))
    except BaseException:
        for runner in runners:
            runner.close()
        raise
    return Catalog(node, core, runners, check)
