"""Blocking nodes and sessions."""

from __future__ import annotations

import contextlib
import json
import logging
import os
import sys
import warnings
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, overload

from tenure import _core
from tenure._core import releasing
from tenure._election import LocksAndElections
from tenure._grant import BaseNode, LossTracker, keep_open, mark_closed
from tenure._help import GATE_SETTINGS, NODE_SETTINGS, SHARD_OPTIONS, with_options
from tenure._inbox import inbox
from tenure._log import say
from tenure._once import moment, tick_ms
from tenure._options import GateOptions, NodeOptions
from tenure._paging import PAGE_SIZE, Listing
from tenure._settings import members, milliseconds, settings
from tenure._typing import Self, Unpack
from tenure.enums import EventKind, GateMode
from tenure.errors import ClosedError, Error, ForkedError, LockTimeout, OperationTimeout
from tenure.gate import Gate
from tenure.granter import Granter, IssuedLease
from tenure.status import NodeStatus, _node_status
from tenure.types import (
    DEFAULT_TTL,
    Duration,
    Event,
    Holder,
    JobTick,
    Key,
    LockInfo,
    OpsResponse,
    Peer,
    PeerChange,
)
from tenure.watch import PeerWatch, Watch, peer_change

if TYPE_CHECKING:
    import tenure.admin
    import tenure.catalog
    import tenure.orchestrator
    import tenure.plug
    import tenure.shards
else:
    # The package loads these submodules on first access, also for `typing.get_type_hints`.
    tenure = sys.modules["tenure"]

__all__ = ["Node", "Session", "connect"]


class PeerCalls:
    """Calls a function of the host for each change of a peer, on the inbox's thread."""

    def __init__(self, core: _core.PeerWatch, call: Callable[[PeerChange], object]) -> None:
        self._core = core
        self._call = call
        core.ring(inbox().attach(self))

    def _ring(self) -> None:
        """Calls the function for all changes that have arrived."""
        with contextlib.suppress(ClosedError):
            while (fields := self._core.next(0)) is not None:
                try:
                    self._call(peer_change(fields))
                except BaseException as error:
                    say(logging.ERROR, "a callback of a peer failed", error=error)


class Session(LocksAndElections):
    """A further session of a node. Its locks are held in its own name and end with the session.

    A context manager that closes the session. Garbage collection closes a session only if it
    holds no locks.
    """

    _node: Node

    def __init__(self, node: Node, core: _core.Session) -> None:
        self._node = node
        self._core = core
        self._grants = {}
        self._closed = False

    @property
    def name(self) -> str:
        """Name of the session, as ``holder()`` shows it."""
        return self._core.name

    @property
    def id(self) -> int:
        """Number of the session in the ledger. 0 while the session is opened again after a loss."""
        return self._core.id

    @releasing
    def close(self) -> None:
        """Releases the session's locks and ends the session.

        Closing twice is no error, nor is closing a session after its node.
        """
        with contextlib.suppress(ClosedError):
            self._core.close()
        self._closed = True
        self._unpin_grants()
        mark_closed(self._node, self)

    def __enter__(self) -> Self:
        return self

    @releasing
    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        if (
            getattr(self, "_closed", True)
            or self._node.closed
            or self._node._process != os.getpid()
        ):
            return
        self._core.close_later()

    def __repr__(self) -> str:
        return f"<tenure.Session {self.name!r}>"


@with_options(NODE_SETTINGS)
class Node(LocksAndElections, BaseNode):
    """A node of this process. A context manager that closes the node.

    Without arguments the node lives in memory, and its locks are private to this process. It
    warns if ``TENURE_CONNECT`` is set, because :func:`connect` was probably intended. With
    ``data_dir`` it is durable. With ``listen`` and either ``peers`` or ``seeds`` it is also a
    member of a cluster::

        Node(node_id="a", data_dir="/var/lib/db", listen="10.0.0.1:7000",
             peers={"a": "10.0.0.1:7000", "b": "10.0.0.2:7000", "c": "10.0.0.3:7000"})

    The constructor does not wait for the other members; ``wait_ready()`` does. Without a
    majority, calls raise ``UnavailableError`` within ``request_timeout``.

    Keyword arguments are the settings of ``docs/configuration.md``. A setting whose name ends in
    ``_ms`` may be given without the ending; it then takes seconds or a ``timedelta``.
    ``gate.mode`` is spelt ``gate_mode``.

    With ``lock_service`` (a :class:`tenure.plug.LockService`) the node works over a lock service
    that the host already runs, see ``docs/plug-ins.md``.

    Any thread may use the node. After a fork its methods raise ``ForkedError`` in the child,
    which can open nodes of its own. A node that is still open when the interpreter exits is
    closed, which frees its locks. Garbage collection closes a node only if it holds no locks and
    no object obtained from it is still in use.

    Raises ``UnknownOptionError`` or ``InvalidArgumentError`` naming the setting, or ``IoError``.
    For a data directory that cannot be used it raises ``DataLostError``, ``DataCorruptError``,
    ``DataForeignError``, ``DataLockedError`` or ``DataVersionError`` naming the file.
    """

    _node: Node

    def __init__(
        self, *, lock_service: tenure.plug.LockService | None = None, **options: Unpack[NodeOptions]
    ) -> None:
        self._closed = True
        self._process = os.getpid()
        wanted = settings(options)
        is_private = lock_service is None and not any(
            map(wanted.get, ("connect", "data_dir", "etcd"))
        )
        if is_private and os.environ.get("TENURE_CONNECT"):
            warnings.warn(
                "TENURE_CONNECT is set, but tenure.Node() is an in-memory node whose locks are "
                "private to this process; use tenure.connect() to share locks",
                RuntimeWarning,
                stacklevel=2,
            )
        self._runner = None if lock_service is None else tenure.plug.Runner(lock_service)
        _core.set_log_level(logging.getLogger("tenure").getEffectiveLevel())
        number = inbox().number()
        try:
            self._open = _core.Node(
                wanted, number, None if self._runner is None else self._runner.plug
            )
        except BaseException:
            if self._runner is not None:
                self._runner.close()
            raise
        self._waits = self._open.waits
        self._core = self._open.session()
        self._node = self
        self._losses = LossTracker()
        self._grants = {}
        self._services = set()
        self._listeners: list[Callable[[Event], object]] = []
        self._peer_calls: list[PeerCalls] = []
        self._closed = False
        inbox().start()
        inbox().know(number, self)
        self._open.watch()

    @property
    def node_id(self) -> str:
        """Name of the node, as ``holder()`` shows it."""
        return self._open.id

    @property
    def durable(self) -> bool:
        """``True`` if the node keeps its locks in a data directory."""
        return self._open.durable

    @property
    def closed(self) -> bool:
        """``True`` once ``close()`` was called."""
        return self._closed

    @property
    def admin(self) -> tenure.admin.Admin:
        """Administrative operations: membership, ACL, switchover and SQL statements."""
        return tenure.admin.Admin(self)

    def wait_ready(self, *, timeout: Duration = 30.0) -> None:
        """Waits until the node can be used. Only members and clients of a cluster have to wait.

        They need a majority of the cluster and an open session. Raises ``OperationTimeout`` if that
        took longer than ``timeout``, ``ForbiddenError`` for a client without rights, and
        ``PoisonedError`` if the cluster has refused this node; the message says why.
        """
        self._open.wait_ready(timeout)

    def peers(self) -> list[Peer]:
        """Returns the other processes of the cluster that take part in gossip.

        This is a hint, see ``docs/membership.md``. Nobody is asked. Raises ``MisuseError`` unless
        the node was opened with ``gossip_listen``.
        """
        rows = json.loads(self._open.peers())
        return [Peer(since=row.pop("since_ms") / 1000, **row) for row in rows]

    @overload
    def watch_peers(self) -> PeerWatch: ...

    @overload
    def watch_peers(self, on_change: Callable[[PeerChange], object]) -> Callable[[], None]: ...

    def watch_peers(
        self, on_change: Callable[[PeerChange], object] | None = None
    ) -> PeerWatch | Callable[[], None]:
        """Watches the peers: ``for change in node.watch_peers(): ...``.

        With ``on_change`` the changes go to that function, under the rules of ``on_event``, and
        the result is a function that ends this. Raises the exceptions of ``peers``.
        """
        core = self._open.watch_peers()
        if on_change is None:
            return PeerWatch(self, core)
        calls = PeerCalls(core, on_change)
        self._peer_calls.append(calls)

        def stop() -> None:
            core.close()
            with contextlib.suppress(ValueError):
                self._peer_calls.remove(calls)

        return stop

    def session(self, name: str, *, ttl: Duration = DEFAULT_TTL) -> Session:
        """Opens a further session. The node renews it like its own.

        ``name`` has 1 to 64 characters, like a node id. A client with a certificate can only use
        the name in it.
        """
        return Session(self, self._open.open_session(name, ttl))

    def locks(self, prefix: Key = b"") -> Listing[LockInfo]:
        """Returns an iterator over all locks whose keys start with ``prefix``, sorted by key.

        Locks are fetched in pages, so the listing is not a snapshot. It includes every lock that
        is held throughout the iteration, and no key appears twice.
        """
        return Listing(lambda last: self._locks_after(prefix, last))

    def _locks_after(self, prefix: Key, last: LockInfo | None) -> list[LockInfo]:
        rows = self._open.locks(prefix, None if last is None else last.key, PAGE_SIZE)
        return [LockInfo(key, tuple(Holder(*h) for h in holders)) for key, holders in rows]

    def granter(
        self, key: Key, *, ttl: Duration = 10.0, timeout: Duration | None = None
    ) -> Granter:
        """Makes this node the granter of offices: ``with node.granter("controller") as granter:``.

        The granter holds the lock ``key``. Waits for that lock at most ``timeout``; ``None`` waits
        without a limit. Raises ``LockTimeout``, or ``BusyError`` for a timeout of 0.
        """
        try:
            return Granter(self, self._open.granter(key, ttl, timeout))
        except OperationTimeout as error:
            raise LockTimeout._from(error, key) from None

    def issued_leases(self, prefix: Key = b"") -> list[IssuedLease]:
        """Returns all leases issued by granters whose keys start with ``prefix``, sorted by key."""
        return [IssuedLease(*row) for row in self._open.issued_leases(prefix)]

    def once(self, job: Key, tick: datetime | float) -> JobTick | None:
        """Claims a tick of a job: of all callers in the cluster one gets it, the others ``None``.

        ``if claimed := node.once("report", tenure.due(cron="0 3 * * *")): ...``. ``tick`` is the
        instant at which the job is due by its timetable, not the present time: a ``datetime`` with
        a time zone, or seconds since 1970. :func:`tenure.due` finds it. ``job`` is a name like that
        of a lock, but independent of locks.

        The tick is given to nobody else, even if this process ends before it has started the job.
        Raises ``UnavailableError`` without a majority; the same call, repeated on this node, then
        gets the tick if it was claimed after all. Raises ``InvalidArgumentError`` for a tick more
        than a day ahead of this node's clock, ``LimitError`` if the ledger has 16384 jobs.
        """
        at = tick_ms(tick)
        token = self._open.once(job, at)
        name = job.encode() if isinstance(job, str) else job
        return JobTick(name, moment(at), token, self.node_id) if token else None

    def job_ticks(self, prefix: Key = b"") -> list[JobTick]:
        """Returns the last claimed tick of each job whose name starts with ``prefix``.

        They are sorted by name.
        """
        return [
            JobTick(job, moment(at), token, node, age_ms / 1000)
            for job, at, token, node, age_ms in self._open.job_ticks(prefix)
        ]

    def watch_prefix(self, prefix: Key = b"") -> Watch:
        """Watches the holders of all locks whose names start with ``prefix``.

        The first states are the locks that are held now. After them comes every change.
        """
        return Watch(self, self._open.watch_locks(prefix, True))

    def take_over(
        self, name: str, secret: bytes, *, ttl: Duration = DEFAULT_TTL, keep: bool = True
    ) -> Session:
        """Opens a session that replaces another one, for example that of a crashed process.

        The old session ends, and its requests are refused. ``secret`` is the old session's
        secret. With ``keep`` the new session gets the old one's locks, each under a new and
        larger token: see ``session.inherited()``. Without ``keep`` the locks are lost and become
        free after their lock-delays.

        Raises ``ExpiredError`` if the old session has ended, ``LimitError`` if it holds more
        than 4096 locks.
        """
        session = Session(self, self._open.take_over(name, secret, ttl, keep))
        if keep:
            # It holds locks that have no grant objects yet.
            keep_open(self, session)
        return session

    @with_options(GATE_SETTINGS)
    def gate(
        self,
        name: str = "writes",
        mode: GateMode | str | None = None,
        **options: Unpack[GateOptions],
    ) -> Gate:
        """Opens a write gate: ``node.gate("writes", refresh_window=0.5)``.

        ``options`` are the ``gate.*`` settings without the prefix. Raises ``MisuseError`` if a
        gate of this name is open.
        """
        return Gate(self, self._open.gate(name, settings({"mode": mode, **options}, "gate.")))

    def orchestrator(
        self,
        labels: Mapping[str, str] | None = None,
        version: int = 0,
        capacity: int = 0,
        drive: bool = True,
        ramp_up: Duration = 30.0,
        lock_only: bool = False,
        wall_offset: Duration = 0.0,
    ) -> tenure.orchestrator.Orchestrator:
        """Creates the node's orchestrator, see :mod:`tenure.orchestrator`.

        - ``labels``, ``version``: properties of this node that schedules may require.
        - ``capacity``: most runs at once on this node. 0 means no limit.
        - ``drive``: whether this node may be the one that assigns runs to the workers.
        - ``ramp_up``: after this node has begun to assign runs, it starts at most ten runs a
          second and worker for this long.
        - ``lock_only``: the weaker mode of ThemisDB. Schedules are kept in this node's memory,
          and only a lock coordinates the nodes, so a tick can run on several of them.
        - ``wall_offset``: error added to this node's wall clock, to show the effect of clock
          skew. It may be negative.
        """
        seconds = wall_offset.total_seconds() if isinstance(wall_offset, timedelta) else wall_offset
        offset_ms = round(seconds * 1000)
        options = {
            "version": version,
            "capacity": capacity,
            "drive": drive,
            "lock_only": lock_only,
            "wall_offset_ms": offset_ms,
        }
        return tenure.orchestrator.make(
            self, labels, ramp_up_ms=milliseconds("ramp_up", ramp_up), **options
        )

    @with_options(SHARD_OPTIONS)
    def shards(
        self,
        host: tenure.shards.ShardHost | None = None,
        **options: Unpack[tenure.shards.ShardOptions],
    ) -> tenure.shards.Shards:
        """Opens the shards of this node, see :mod:`tenure.shards`.

        With a ``host`` the node can be a member of groups, and the library calls the host to
        replicate, to lead and to move shards. Without one it gives orders and asks questions.

        Raises ``MisuseError`` if the node has a host already, and over a lock service.
        """
        return tenure.shards.make(self, host, **options)

    def catalog(
        self,
        *,
        kinds: Iterable[str],
        apply: Callable[[tenure.catalog.CatalogBatch], object],
        position: bytes | None = None,
        check: Callable[[tuple[tenure.catalog.CatalogStep, ...]], object] | None = None,
    ) -> tenure.catalog.Catalog:
        """Makes this process a host of the cluster's catalog, see :mod:`tenure.catalog`.

        - ``kinds``: kinds of objects that the host knows, such as ``collection``: the letters a to
          z and ``_``. No others can be created while it runs.
        - ``apply``: makes a batch durable, together with its position, on a thread of its own. An
          exception does not refuse the batch: it comes again, in 0.1 s at first and up to 10 s
          later. Calls that wait raise ``WouldDeadlockError`` in it.
        - ``position``: the position that the host has stored. ``None`` for a host without data.
        - ``check``: gets the steps of a change before they are sent. An exception refuses them. One
          host checks each change, also those of clients and statements: that of the member which
          gets the change, else that of another member. Several threads may call it at once.

        Raises ``DataForeignError`` for a position of another catalog, ``UnsupportedError`` if there
        are objects of kinds that the host does not know, and ``MisuseError`` if the node has a
        catalog already.
        """
        return tenure.catalog.make(self, position, kinds, apply, check)

    def status(self) -> NodeStatus:
        """Returns the node's form, state, counts and gates, and the named weaker modes that are on.

        Works in every state of the node, also after it was closed.
        """
        return _node_status(json.loads(self._open.status()))

    def ops(
        self, target: str, method: str = "GET", headers: Mapping[str, str] | None = None
    ) -> OpsResponse:
        """Answers an HTTP request, for programs with an HTTP server of their own.

        ``target`` is a path of ``docs/probes.md`` with its query: ``node.ops("/health/ready")``.
        ``headers`` are those of the request. The program decides who may ask. A drain wants the
        token of ``ops_token_file`` in any case, and is the only request that waits.
        """
        lines = "\n".join(f"{name}: {value}" for name, value in (headers or {}).items())
        status, answered, body = self._open.ops(method, target, lines)
        return OpsResponse(status, dict(answered), body)

    def on_event(self, callback: Callable[[Event], object]) -> Callable[[], None]:
        """Calls ``callback(event)`` for every event from now on. Returns a function that ends this.

        Callbacks run one after the other on the thread "tenure-inbox". They may call any method.
        Exceptions that they raise are logged.
        """
        self._listeners.append(callback)

        def stop() -> None:
            with contextlib.suppress(ValueError):
                self._listeners.remove(callback)

        return stop

    def close(self, *, timeout: Duration = 5.0) -> None:
        """Closes the node: its orchestrator first, then its gates and its sessions.

        The node's locks are released and its threads end. Closing twice is no error. Waits at
        most ``timeout`` and raises ``OperationTimeout`` if the end of the sessions was not recorded
        by then; the sessions then expire by themselves. No callback runs after ``close()`` has
        returned.
        """
        if self._closed:
            return
        try:
            self._open.close(timeout)
        except ForkedError:
            # The node belongs to the parent process. There is nothing to close in a forked child.
            self._closed = True
            return
        finally:
            self._closed = True
            self._unpin_grants()
            for service in self._services.copy():
                mark_closed(self, service)
        if self._runner is not None:
            self._runner.close()
        if inbox().delivering():
            self._losses.close()
        else:
            inbox().post(self._losses.close)
            inbox().flush(1.0)
        self._listeners.clear()
        self._peer_calls.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _close_at_exit(self) -> None:
        try:
            self.close(timeout=1.0)
        except Error as error:
            say(logging.WARNING, "closing node %s at exit: %s", self.node_id, error)

    def __del__(self) -> None:
        if getattr(self, "_closed", True) or self._process != os.getpid():
            return
        self._closed = True
        self._open.close_dropped()
        warnings.warn(f"{self!r} was never closed", ResourceWarning, stacklevel=2, source=self)

    def __repr__(self) -> str:
        try:
            return f"<tenure.Node {self.node_id!r}{' closed' if self._closed else ''}>"
        except ForkedError:
            return "<tenure.Node of the parent process>"

    def _deliver(self, fields: dict[str, Any]) -> None:
        event = Event(**fields)
        if event.kind is EventKind.LOST and event.token is not None:
            self._losses.report(event.token, event.reason or "expired")
        for listener in self._listeners.copy():
            try:
                listener(event)
            except BaseException as error:
                say(logging.ERROR, "an event callback failed", error=error)


@with_options(NODE_SETTINGS)
def connect(addresses: str | Iterable[str] | None = None, **options: Unpack[NodeOptions]) -> Node:
    """Opens a client of a cluster: a node that is no member but has all methods of one.

    ``addresses`` is ``"host:port,..."`` or several such texts. One reachable member is enough,
    because the client learns the other addresses from it. Without ``addresses`` the environment
    variable ``TENURE_CONNECT`` names the members.

    ``options`` are settings as for :class:`Node`. A client keeps nothing on disk. This function
    does not wait for a member. The first call that needs one waits at most ``request_timeout``
    and then raises ``UnavailableError``; ``wait_ready()`` can wait longer.
    """
    options["connect"] = members(addresses)
    return Node(**options)
