"""Blocking nodes and sessions.

A *node* is an instance of Tenure in this process. A *session* is the identity under which locks are
held; each node has one of its own and can open more. Sessions and locks are recorded in the
*ledger*, the state machine that a cluster replicates. ``docs/concepts/index.md`` defines the other
terms.

The *inbox thread* is the Python thread that delivers completions and events from the native
extension.
"""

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
from tenure._arguments.help import (
    GATE_SETTINGS,
    NODE_SETTINGS,
    REPLICA_OPTIONS,
    SHARD_OPTIONS,
    with_options,
)
from tenure._arguments.options import GateOptions, NodeOptions
from tenure._arguments.settings import client_settings, milliseconds, settings
from tenure._base.deferred import call, check_function
from tenure._base.paging import PAGE_SIZE, Listing
from tenure._base.typing import Self, Unpack
from tenure._core import current_owner, releasing
from tenure._locks.election import LocksAndElections
from tenure._locks.grant import BaseNode, end_grants, keep_open, mark_closed
from tenure._locks.holders import Holders
from tenure._locks.once import tick_ms, to_datetime
from tenure._locks.shutdown import CLOSE_TIMEOUT_S, stop_work
from tenure._locks.subscription import subscribe
from tenure._runtime.inbox import inbox
from tenure._runtime.log import log
from tenure._runtime.threads import now
from tenure.enums import EventKind, GateMode
from tenure.errors import ClosedError, Error, ForkedError, LockTimeout, OperationTimeout
from tenure.gate import Gate
from tenure.granter import Granter, IssuedLease
from tenure.status import NodeStatus, _node_status
from tenure.types import (
    DEFAULT_TTL,
    Duration,
    Event,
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
    import tenure.groups
    import tenure.orchestrator
    import tenure.plug
    import tenure.replica
    import tenure.shards
else:
    # The package loads these submodules on first access, also for `typing.get_type_hints`.
    tenure = sys.modules["tenure"]

__all__ = ["Node", "Session", "connect"]


def _stop_runs(services: Iterable[object], timeout: float) -> OperationTimeout | None:
    """Closes the orchestrators among a node's services. Returns the error if a handler remains."""
    deadline, unfinished = now() + timeout, None
    for service in services:
        if stop_runs := getattr(service, "_stop_runs", None):
            unfinished = stop_runs(max(deadline - now(), 0.0)) or unfinished
    return unfinished


class Session(LocksAndElections):
    """An additional session on a node. It holds locks under its own name until it is closed.

    Create it with :meth:`Node.session`. Leaving a ``with`` block closes the session. Garbage
    collection closes a session only if the session holds no locks.
    """

    _node: Node

    def __init__(self, node: Node, core: _core.Session) -> None:
        self._node = node
        self._core = core
        self._init_grants()
        self._closed = False

    @property
    def name(self) -> str:
        """Name of the session, as reported by ``holder()``."""
        return self._core.name

    @property
    def id(self) -> int:
        """Session ID, or 0 while a lost session is being reopened."""
        return self._core.id

    @releasing
    def close(self) -> None:
        """Closes the session. Its locks are released or expire, as in :meth:`Node.close`.

        Does nothing if the session or its node is already closed.
        """
        self._close(current_owner())

    def _release_later(self) -> None:
        """Called by ``releasing`` if a signal handler interrupts :meth:`close`."""
        if not self._closed:
            stop_work(self, 0, current_owner())
            self._core.close_later()
            self._closed = True

    def _close(self, caller: int) -> None:
        stop_work(self, CLOSE_TIMEOUT_S, caller)
        with contextlib.suppress(ClosedError):
            self._core.close()
        self._closed = True
        end_grants(self._core.grants())
        mark_closed(self._node, self)

    def __enter__(self) -> Self:
        return self

    @releasing
    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        if getattr(self, "_closed", True) or self._node.closed or self._node._pid != os.getpid():
            return
        self._core.close_later()

    def __repr__(self) -> str:
        return f"<tenure.Session {self.name!r}>"


@with_options(NODE_SETTINGS)
class Node(LocksAndElections, BaseNode):
    """A Tenure node embedded in this process. Leaving a ``with`` block closes the node.

    By default the node is in-memory, and its locks are private to this process. Creating such a
    node warns if ``TENURE_CONNECT`` or ``TENURE_CONFIG`` is set, because :func:`connect` was
    probably intended. With ``data_dir`` the node is durable. With ``listen`` and either ``peers``
    or ``seeds`` it is also a cluster member::

        Node(node_id="a", data_dir="/var/lib/db", listen="10.0.0.1:7000",
             peers={"a": "10.0.0.1:7000", "b": "10.0.0.2:7000", "c": "10.0.0.3:7000"})

    The constructor does not wait for the other members; :meth:`wait_ready` does. Without a quorum,
    calls raise ``UnavailableError`` within ``request_timeout``.

    Keyword arguments are the settings in ``docs/reference/configuration.md``. The suffix ``_ms``
    may be omitted; the value is then in seconds, or a ``timedelta``. Dots become underscores, so
    ``gate.mode`` is ``gate_mode``.

    With ``lock_service``, a :class:`tenure.plug.LockService`, the node uses an existing lock
    service as its backend; see ``docs/guides/plug-ins.md``.

    A node is thread-safe. In a forked child its methods raise ``ForkedError``; the child can open
    its own nodes. A node that is still open at interpreter exit is closed with
    :meth:`close`. Garbage collection does not close a node that holds locks, or whose sessions,
    gates or other objects are still in use.

    Raises ``UnknownOptionError`` or ``InvalidArgumentError`` for a bad setting, and ``IoError`` for
    an I/O failure. An unusable data directory raises ``DataLostError``, ``DataCorruptError``,
    ``DataForeignError``, ``DataLockedError`` or ``DataVersionError``. The message names the setting
    or file.
    """

    @property
    def _node(self) -> Node:  # type: ignore[override]
        # An attribute would form a cycle, which keeps the descriptors of a closed node open.
        return self

    def __init__(
        self, *, lock_service: tenure.plug.LockService | None = None, **options: Unpack[NodeOptions]
    ) -> None:
        self._closed = True
        self._pid = os.getpid()
        config = settings(options)
        is_private = lock_service is None and not any(
            map(config.get, ("connect", "data_dir", "etcd"))
        )
        variables = [name for name in ("TENURE_CONNECT", "TENURE_CONFIG") if os.environ.get(name)]
        if is_private and variables:
            warnings.warn(
                f"{variables[0]} is set, but tenure.Node() is an in-memory node whose locks are "
                "private to this process; use tenure.connect() to share locks",
                RuntimeWarning,
                stacklevel=2,
            )
        self._runner = None if lock_service is None else tenure.plug.Runner(lock_service)
        _core.set_log_level(logging.getLogger("tenure").getEffectiveLevel())
        inbox_id = inbox().next_id()
        try:
            self._open = _core.Node(
                config, inbox_id, None if self._runner is None else self._runner.plug
            )
        except BaseException:
            if self._runner is not None:
                self._runner.close()
            raise
        self._may_block = self._open.may_block
        self._core = self._open.session()
        self._init_grants()
        self._holders = Holders(self._open)
        self._services = set()
        self._listeners: list[Callable[[Event], object]] = []
        self._subscriptions = set()
        self._closed = False
        inbox().start()
        inbox().register(inbox_id, self)
        self._open.watch()

    @property
    def node_id(self) -> str:
        """Name of the node, as reported by ``holder()``."""
        return self._open.id

    @property
    def durable(self) -> bool:
        """``True`` if the node persists its locks in a data directory."""
        return self._open.durable

    @property
    def closed(self) -> bool:
        """``True`` once :meth:`close` has been called."""
        return self._closed

    @property
    def admin(self) -> tenure.admin.Admin:
        """Administrative operations: membership, ACL and SQL statements."""
        return tenure.admin.Admin(self)

    @property
    def groups(self) -> tenure.groups.Groups:
        """Administration of replica groups; see :mod:`tenure.groups`."""
        return tenure.groups.Groups(self)

    @property
    def servers(self) -> tenure.groups.Servers:
        """Administration of the servers that store replicas; see :mod:`tenure.groups`."""
        return tenure.groups.Servers(self)

    def wait_ready(self, *, timeout: Duration = 30.0) -> None:
        """Waits until the node is ready for requests.

        Only cluster members and clients need to wait. They are ready once the cluster has a quorum
        and their session is open. Raises ``OperationTimeout`` after ``timeout``, ``ForbiddenError``
        if the client has no permissions, and ``RefusedError`` (on a client) or ``PoisonedError``
        (on a member), with the reason, if the cluster rejected this node.
        """
        self._open.wait_ready(timeout)

    def peers(self) -> list[Peer]:
        """Returns the other processes that participate in gossip.

        The result is this node's local view and only a hint; see ``docs/operations/membership.md``.
        Raises ``MisuseError`` unless the node was opened with ``gossip_listen``.

        Experimental: this API may change in any release.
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
        """Watches peer state changes: ``for change in node.watch_peers(): ...``.

        With ``on_change``, calls it for each change, as :meth:`on_event` does, and returns a
        function that unsubscribes. Raises the same exceptions as :meth:`peers`.

        Experimental: this API may change in any release.
        """
        core = self._open.watch_peers()
        if on_change is None:
            return PeerWatch(self, core)
        return subscribe(self, core, peer_change, on_change)

    def session(self, name: str, *, ttl: Duration = DEFAULT_TTL) -> Session:
        """Opens an additional session, which the node renews automatically.

        ``name`` has 1 to 64 characters, like a node ID. A client with a certificate must use the
        name in that certificate.
        """
        return Session(self, self._open.open_session(name, ttl))

    def locks(self, prefix: Key = b"") -> Listing[LockInfo]:
        """Returns an iterator over all locks whose keys start with ``prefix``, sorted by key.

        Locks are fetched in pages, so the listing is not a snapshot. It includes every lock that
        is held throughout the iteration, and no key appears twice.
        """
        return Listing(lambda last: self._locks_after(prefix, last))

    def _locks_after(self, prefix: Key, last: LockInfo | None) -> list[LockInfo]:
        after = None if last is None else last.key
        return self._open.locks(prefix, after, PAGE_SIZE, self._holders)

    def granter(
        self, key: Key, *, ttl: Duration = 10.0, timeout: Duration | None = None
    ) -> Granter:
        """Becomes the lease granter: ``with node.granter("controller") as granter:``.

        The granter holds the lock ``key``. The call waits up to ``timeout`` for that lock, or
        indefinitely if ``timeout`` is ``None``. Raises ``LockTimeout`` if the wait times out, and
        ``BusyError`` if the lock is held and ``timeout`` is 0.
        """
        try:
            return Granter(self, self._open.granter(key, ttl, timeout))
        except OperationTimeout as error:
            raise LockTimeout._from(error, key) from None

    def issued_leases(self, prefix: Key = b"") -> list[IssuedLease]:
        """Returns the granter-issued leases whose keys start with ``prefix``, sorted by key."""
        return [IssuedLease(*row) for row in self._open.issued_leases(prefix)]

    def once(self, job: Key, tick: datetime | float) -> JobTick | None:
        """Claims a tick of a job. One caller in the cluster gets it; the others get ``None``.

        Typical use is ``if node.once("report", tenure.due(cron="0 3 * * *")): ...``. ``tick`` is
        the job's scheduled time, not the current time: a timezone-aware ``datetime`` or a Unix
        timestamp in seconds, usually from :func:`tenure.due`. ``job`` follows the rules for lock
        keys, in a separate namespace.

        A tick is claimed at most once. If the process that claimed it exits before starting the
        job, no other process runs that tick.

        Raises ``UnavailableError`` without a quorum. The claim may have been committed despite that
        error; in that case a retry on this node returns the tick. Raises ``InvalidArgumentError``
        if ``tick`` is more than a day ahead of this node's clock, or if both are over five minutes
        ahead of the cluster's clock. Raises ``LimitError`` if the ledger already has 16384 jobs.
        """
        due_ms = tick_ms(tick)
        token = self._open.once(job, due_ms)
        name = job.encode() if isinstance(job, str) else job
        return JobTick(name, to_datetime(due_ms), token, self.node_id) if token else None

    def job_ticks(self, prefix: Key = b"") -> list[JobTick]:
        """Returns the last claimed tick of each job whose name starts with ``prefix``.

        The result is sorted by job name.
        """
        return [
            JobTick(job, to_datetime(due_ms), token, node, age_ms / 1000)
            for job, due_ms, token, node, age_ms in self._open.job_ticks(prefix)
        ]

    def watch_prefix(self, prefix: Key = b"") -> Watch:
        """Watches the holders of all locks whose keys start with ``prefix``.

        The watch first reports the locks that are currently held, then their changes.
        """
        return Watch(self, self._open.watch_locks(prefix, True))

    def take_over(
        self, name: str, secret: bytes, *, ttl: Duration = DEFAULT_TTL, keep: bool = True
    ) -> Session:
        """Opens a session that replaces an existing one, such as that of a crashed process.

        ``secret`` is the :attr:`secret` of the old session, and proves ownership of it. The old
        session is closed, and its further requests are rejected. With ``keep``, the new session
        inherits the locks, each with a new, higher token; see ``session.inherited()``. Otherwise
        the locks are lost and become available after their lock-delays.

        Raises ``ExpiredError`` if the old session no longer exists, and ``LimitError`` if it holds
        more than 2048 locks.

        Experimental: this API may change in any release.
        """
        session = Session(self, self._open.take_over(name, secret, ttl, keep))
        if keep:
            # The inherited locks have no grant objects yet, so nothing else refers to the session.
            # If the session were garbage-collected, the locks would be released.
            keep_open(self, session)
        return session

    @with_options(GATE_SETTINGS)
    def gate(
        self,
        name: str = "writes",
        mode: GateMode | str | None = None,
        **options: Unpack[GateOptions],
    ) -> Gate:
        """Creates a write gate: ``node.gate("writes", refresh_window=0.5)``.

        ``options`` are the ``gate.*`` settings without the prefix. Raises ``MisuseError`` if the
        node already has a gate with this name.
        """
        return Gate(self, self._open.gate(name, settings({"mode": mode, **options}, "gate.")))

    def orchestrator(
        self,
        labels: Mapping[str, str] | None = None,
        version: int = 0,
        capacity: int = 256,
        drive: bool = True,
        lock_only: bool = False,
        wall_offset: Duration = 0.0,
    ) -> tenure.orchestrator.Orchestrator:
        """Creates the node's orchestrator; see :mod:`tenure.orchestrator`.

        - ``labels``, ``version``: properties of this node that schedules can require.
        - ``capacity``: maximum concurrent runs on this node. 0 means the limit of 1,024.
        - ``drive``: whether this node is eligible to assign runs to workers.
        - ``lock_only``: an unsafe option that reproduces the scheduler of the ThemisDB database.
          Schedules are kept in this node's memory and only a lock coordinates the nodes, so a tick
          can run on several nodes.
        - ``wall_offset``: only for tests. It is added to this node's wall clock to simulate clock
          skew, and may be negative.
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
        return tenure.orchestrator.create_orchestrator(self, labels, **options)

    @with_options(REPLICA_OPTIONS)
    def replica(
        self,
        group: str,
        host: tenure.replica.ReplicaHost,
        **options: Unpack[tenure.replica.ReplicaOptions],
    ) -> tenure.replica.Replica:
        """Opens this node's replica of ``group``; see :mod:`tenure.replica`.

        Nothing happens until ``start()`` is called or the replica's ``with`` block is entered. The
        node then registers under its node ID, and an operator can create the group or add the node.

        A node can have replicas of up to 256 groups, which share its session and its threads. Each
        has its own host, address, priority and health, and is started and closed on its own.

        Raises ``ExistsError`` if the node already has a replica of ``group``.
        Raises ``MisuseError`` if the node has a shard host, and ``UnsupportedError`` if
        it uses a lock service. Raises ``InvalidArgumentError`` if ``labels``, ``callback_timeout``
        or ``unreachable`` differs from that of the node's other replicas.
        """
        return tenure.replica.open_replica(self, group, host, **options)

    @with_options(SHARD_OPTIONS)
    def shards(
        self,
        host: tenure.shards.ShardHost | None = None,
        **options: Unpack[tenure.shards.ShardOptions],
    ) -> tenure.shards.Shards:
        """Opens the sharding service on this node; see :mod:`tenure.shards`.

        With a ``host``, the node stores replicas once ``start()`` is called or the service's
        ``with`` block is entered. Without a host, the node can only administer and locate shards.

        Raises ``MisuseError`` if the node already has a replica host or a shard host, and
        ``UnsupportedError`` if it uses a lock service.

        Experimental: this API may change in any release.
        """
        return tenure.shards.open_shards(self, host, **options)

    def catalog(
        self,
        *,
        kinds: Iterable[str],
        apply: Callable[[tenure.catalog.CatalogBatch], object],
        position: bytes | None = None,
        check: Callable[[tuple[tenure.catalog.CatalogStep, ...]], object] | None = None,
    ) -> tenure.catalog.Catalog:
        """Registers this process as a host of the cluster's catalog; see :mod:`tenure.catalog`.

        - ``kinds``: object kinds that the host supports, such as ``collection``. Names consist of
          ``a`` to ``z`` and ``_``. No other kinds can be created while the host is running.
        - ``apply``: called on a dedicated thread to persist a batch together with its position. A
          *batch* is a set of committed changes, and a *position* records which changes the host has
          applied. If ``apply`` raises, the batch is retried with a backoff of 0.1 s to 10 s.
          Blocking Tenure calls raise ``WouldDeadlockError`` inside ``apply``.
        - ``position``: the position that the host has stored, or ``None`` if it has no data.
        - ``check``: validates the steps of a change before they are submitted, and raises to reject
          them. Each change is validated by one host, even if it comes from a client or an SQL
          statement. If the member that receives the change has a host with a ``check``, that host
          validates the change. Otherwise a host on another member validates it.
          ``check`` may be called from several threads at once.

        Raises ``DataForeignError`` if ``position`` belongs to another catalog, ``UnsupportedError``
        if the catalog contains objects of unsupported kinds, and ``MisuseError`` if the node
        already has a catalog.

        Experimental: this API may change in any release.
        """
        return tenure.catalog.open_catalog(self, position, kinds, apply, check)

    def status(self) -> NodeStatus:
        """Returns the node's kind, state, counters, gates and unsafe options.

        It works in every state, including after :meth:`close`.
        """
        return _node_status(json.loads(self._open.status()))

    def ops(
        self, target: str, method: str = "GET", headers: Mapping[str, str] | None = None
    ) -> OpsResponse:
        """Handles a health or monitoring request, for applications with their own HTTP server.

        ``target`` is a path from ``docs/operations/monitoring.md`` with its query string, as in
        ``node.ops("/health/ready")``. ``headers`` are the request headers. The application is
        responsible for access control, with one exception: a request to drain the gates always
        requires the token from ``ops_token_file``. That request is also the only one that blocks.

        Experimental: this API may change in any release.
        """
        lines = "\n".join(f"{name}: {value}" for name, value in (headers or {}).items())
        status, response_headers, body = self._open.ops(method, target, lines)
        return OpsResponse(status, dict(response_headers), body)

    def on_event(self, callback: Callable[[Event], object]) -> Callable[[], None]:
        """Calls ``callback(event)`` for each future event. Returns a function that unsubscribes.

        Callbacks run one at a time on the "tenure-inbox" thread and may call any method. Their
        exceptions are logged.
        """
        check_function("register", callback)
        self._listeners.append(callback)

        def stop() -> None:
            with contextlib.suppress(ValueError):
                self._listeners.remove(callback)

        return stop

    def drain(self, *, timeout: Duration = 30.0) -> None:
        """Lets the node's work finish, so that closing it interrupts nothing. Call it on SIGTERM.

        The node starts no further job, and waits for those that are running, so choose a
        ``timeout`` above your longest job. Its gates finish their writes and give up their leases,
        and its primaries switch over. A Raft leader transfers its leadership. Your locks and
        elections are not affected. It is the drain of ``POST /health/drain``.

        Raises ``OperationTimeout`` if work remains, and names it. The node stays drained, so you
        can call this method again, or close the node. Raises ``WouldDeadlockError`` in a handler.
        """
        for service in self._services.copy():
            if begin_drain := getattr(service, "_begin_drain", None):
                begin_drain()
        self._open.drain(timeout)

    def close(self, *, timeout: Duration = 5.0) -> None:
        """Closes the node: first its orchestrator, then its gates and sessions.

        Running jobs are signaled to stop, and get all of ``timeout`` but 5 s, or all but 40 s if
        the node stores replicas, and at least half of it. To let them finish, :meth:`drain` first.

        Leaders and ``with`` blocks on other threads see their grants as lost, and get up to
        ``timeout`` to finish and release them. A lock that is still held afterwards is left to
        expire, as after a crash, so release other grants first. No callback runs after this
        method returns. Closing a closed node does nothing.

        Raises ``OperationTimeout`` if the ledger does not confirm within ``timeout`` that the
        sessions are closed. The sessions then expire on their own. The same error is raised if a
        task handler remains, if a callback of a replica host or a shard host is still running after
        a further ``timeout``, or if the node was the primary of an ``async`` group and its last
        writes may be lost. The node is closed all the same.
        """
        self._close(timeout, current_owner())

    def _close(self, timeout: Duration, caller: int) -> None:
        if self._closed:
            return
        limit = milliseconds("timeout", timeout) / 1000
        services = self._services.copy()
        try:
            # Task handlers stop first, because they may need their locks to finish.
            start, jobs_timeout = now(), self._open.jobs_timeout(limit)
            unfinished = _stop_runs(services, jobs_timeout)
            remaining = limit - min(now() - start, jobs_timeout)
            stop_work(self, remaining, caller)
            self._close_core(remaining)
        except ForkedError:
            # The node belongs to the parent process. There is nothing to close in a forked child.
            self._closed = True
            return
        except OperationTimeout:
            # The core is closed despite the timeout, and a second `close` does nothing.
            self._stop_callbacks(services, timeout)
            raise
        self._stop_callbacks(services, timeout)
        if unfinished is not None:
            raise unfinished

    def _close_core(self, timeout: float) -> None:
        try:
            self._open.close(timeout)
        finally:
            self._closed = True
            end_grants(self._open.grants())
            for service in self._services.copy():
                mark_closed(self, service)

    def _stop_callbacks(self, services: Iterable[object], timeout: Duration) -> None:
        if self._runner is not None:
            self._runner.close()
        inbox().flush(1.0)
        self._listeners.clear()
        self._subscriptions.clear()
        # The stack stops every host, even if another one times out.
        with contextlib.ExitStack() as stack:
            for service in services:
                if join := getattr(service, "_join_callbacks", None):
                    stack.callback(join, timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _close_at_exit(self) -> None:
        try:
            self.close(timeout=1.0)
        except Error as error:
            log(logging.WARNING, "cannot close node %s at exit: %s", self.node_id, error)

    def __del__(self) -> None:
        if getattr(self, "_closed", True) or self._pid != os.getpid():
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
            for grant in self._open.grants(event.token):
                grant._lose(event.reason or "expired")
        for listener in self._listeners.copy():
            try:
                call(listener, event)
            except BaseException as error:
                log(logging.ERROR, "an event callback failed", error=error)


@with_options(NODE_SETTINGS)
def connect(
    addresses: str | Iterable[str] | None = None,
    *,
    config: str | os.PathLike[str] | None = None,
    **options: Unpack[NodeOptions],
) -> Node:
    """Connects to a cluster and returns a client: a :class:`Node` that is not a member.

    ``addresses`` is ``"host:port,..."`` or an iterable of addresses, and defaults to the
    environment variable ``TENURE_CONNECT``. One reachable member is enough, because the client
    discovers the others. ``options`` are the same as for :class:`Node`. A client stores nothing on
    disk.

    ``config`` is a settings file, such as one from ``tenure cert init``, and defaults to the
    environment variable ``TENURE_CONFIG``. The other arguments and ``TENURE_CONNECT`` override it.
    As in the ``tenure`` command, a member's settings and ``failsafe_listen`` in the file are
    ignored. Raises ``IoError`` if the file cannot be read, and ``InvalidArgumentError``, naming the
    line, for a mistake in it.

    This function does not wait for a connection. The first call that needs one waits up to
    its own timeout, or else ``request_timeout``, and then raises ``UnavailableError``. Use
    ``wait_ready()`` to wait longer.
    """
    return Node(**client_settings(addresses, config, options))
