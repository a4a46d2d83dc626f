"""Blocking nodes and sessions."""

from __future__ import annotations

import contextlib
import json
import logging
import os
import warnings
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, overload

from tenure import _core
from tenure._core import releasing
from tenure._election import LocksAndElections
from tenure._grant import BaseNode, LossTracker
from tenure._inbox import inbox
from tenure._log import say
from tenure._once import JobTick, moment, tick_ms
from tenure._settings import members, milliseconds, settings
from tenure._types import (
    DEFAULT_TTL,
    ClientUsage,
    Duration,
    Event,
    GateMode,
    GateOffice,
    GossipKeyChange,
    Key,
    LockInfo,
    Member,
    OpsResponse,
    Peer,
    PeerChange,
    Switchover,
    lock_info,
)
from tenure._watch import PeerWatch, Watch, peer_change
from tenure.catalog import Catalog, CatalogBatch, CatalogStep
from tenure.catalog import make as open_catalog
from tenure.errors import ClosedError, Error, ForkedError, MisuseError
from tenure.gate import Gate
from tenure.granter import Granter, Promise
from tenure.orchestrator import Orchestrator, make
from tenure.plug import LockService, Runner
from tenure.shards import ShardHost, Shards
from tenure.shards import make as open_shards
from tenure.statements import StatementResult, Statements

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

    from tenure._options import GateOptions, NodeOptions
    from tenure.shards import ShardOptions


class PeerCalls:
    """Calls a function of the host for each change of a peer, on the inbox's thread."""

    def __init__(self, core: _core.PeerWatch, call: Callable[[PeerChange], object]) -> None:
        self._core = core
        self._call = call
        core.ring(inbox().attach(self))

    def ring(self) -> None:
        """Calls the function for all changes that have arrived."""
        with contextlib.suppress(ClosedError):
            while (fields := self._core.next(0)) is not None:
                try:
                    self._call(peer_change(fields))
                except BaseException as error:
                    say(logging.ERROR, "a callback of a peer failed", error=error)


class Session(LocksAndElections):
    """A further session of a node. Its locks are held in its own name and end with the session.

    A context manager that closes the session. A session that is collected as garbage is closed
    too; its grants keep it alive.
    """

    _node: Node

    def __init__(self, node: Node, core: _core.Session) -> None:
        self._node = node
        self._core = core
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


class Node(LocksAndElections, BaseNode):
    """A node of this process. A context manager that closes the node.

    Without arguments the node lives in memory. With ``data_dir`` it is durable. With ``listen``
    and either ``peers`` or ``seeds`` it is also a member of a cluster::

        Node(node_id="a", data_dir="/var/lib/db", listen="10.0.0.1:7000",
             peers={"a": "10.0.0.1:7000", "b": "10.0.0.2:7000", "c": "10.0.0.3:7000"})

    The constructor does not wait for the other members; ``wait_ready()`` does. Without a
    majority, calls raise ``UnavailableError`` within ``request_timeout``.

    Keyword arguments are the settings of ``docs/configuration.md``. A setting whose name ends in
    ``_ms`` may be given without the ending; it then takes seconds or a ``timedelta``.
    ``gate.mode`` is spelt ``gate_mode``.

    With ``lock_service`` (a :class:`tenure.LockService`) the node works over a lock service that
    the host already runs, see ``docs/plug-ins.md``.

    Any thread may use the node. After a fork its methods raise ``ForkedError`` in the child,
    which can open nodes of its own. A node that is still open when the interpreter exits is
    closed, which frees its locks.

    Raises ``UnknownOptionError`` or ``InvalidArgumentError`` naming the setting, or ``IoError``.
    For a data directory that cannot be used it raises ``DataLostError``, ``DataCorruptError``,
    ``DataForeignError``, ``DataLockedError`` or ``DataVersionError`` naming the file.
    """

    _node: Node

    def __init__(
        self, *, lock_service: LockService | None = None, **options: Unpack[NodeOptions]
    ) -> None:
        self._closed = True
        self._process = os.getpid()
        wanted = settings(options)
        self._runner = None if lock_service is None else Runner(lock_service)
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

    def wait_ready(self, timeout: Duration = 30.0) -> None:
        """Waits until the node can be used. Only members and clients of a cluster have to wait.

        They need a majority of the cluster and an open session. Raises ``LockTimeout`` if that
        took longer than ``timeout``, ``ForbiddenError`` for a client without rights, and
        ``PoisonedError`` if the cluster has refused this node; the message says why.
        """
        self._open.wait_ready(timeout)

    def members(self) -> list[Member]:
        """Returns the members of the cluster as this node knows them.

        Raises ``MisuseError`` if the node does not belong to a cluster.
        """
        return [Member(**row) for row in json.loads(self._open.members())]

    def transfer_leader(self, to: str | None = None) -> None:
        """Hands the cluster's leadership to the member ``to`` and waits until that is done.

        Without ``to`` the new leader is the member whose log is most complete. Raises
        ``InvalidArgumentError`` if there is no such voter, ``UnavailableError`` if no leader
        could be asked in time.
        """
        self._open.transfer_leader(to)

    def gates(self) -> list[GateOffice]:
        """Returns the offices for which gates of any node campaign, sorted by name.

        Raises ``MisuseError`` over a lock service.
        """
        rows = json.loads(self._open.gates())
        return [
            GateOffice(
                remaining=row.pop("remaining_ms") / 1000,
                candidates=tuple(row.pop("candidates")),
                **row,
            )
            for row in rows
        ]

    def switchover(self, gate: Key, to: str | None = None, timeout: Duration = 30.0) -> Switchover:
        """Has the holder of a gate's office hand it over, and waits until that is done.

        ``gate`` is the name of the office, or of its gate. The office goes to the node ``to``, or
        to the next candidate. The holder drains its gate first, so that nobody waits for the end
        of a lease, and is a candidate again afterwards. It has ``timeout`` for all of it; an order
        that it has not begun by then is void.

        Nothing was done after ``InvalidArgumentError`` (no gate holds such an office, or ``to``
        does not wait for it), ``UnsafeError`` (nobody waits for it), ``BusyError`` (another order
        is under way), ``MisuseError`` (the office of a group of shards) and ``ForbiddenError`` (a
        client that may not ``operate``). ``CancelledError`` has the reason for which the holder
        kept the office, and ``LockTimeout`` means that the holder has not answered.
        """
        office, holder, epoch, refused = self._open.switchover(gate, to, timeout)
        return Switchover(office.decode(errors="replace"), holder, epoch, refused)

    def remove_member(self, name: str) -> None:
        """Removes a member from the cluster for good. Its data directory is refused from then on.

        To replace a member, remove it and let a node with an empty data directory join. Raises
        the exceptions of ``transfer_leader``.
        """
        self._open.remove_member(name)

    def join_token_create(self, node_id: str, ttl: Duration = 3600.0) -> str:
        """Creates a token that lets the node ``node_id`` join the cluster once, within ``ttl``.

        The new node gets the token as its setting ``join_token``. ``ttl`` is 1 s to 7 days.
        """
        return self._open.join_token_create(node_id, ttl)

    def rights(self) -> str:
        """Returns the rights and shares of the cluster's clients as ``set_rights`` has set them.

        The text is empty while none are set. Raises ``ForbiddenError`` for a client that may
        neither ``read`` all names nor ``operate``.
        """
        return self._open.rights()

    def set_rights(self, text: str) -> None:
        """Replaces the rights of the cluster's clients and their shares of its limits.

        Each line is ``CLIENT NAMES VERB...`` or ``CLIENT share PERCENT%``, see
        ``docs/security.md``. An empty text removes all rights and shares. Raises
        ``InvalidArgumentError`` naming the line at fault, or if a client would take ``operate``
        from itself, and ``ForbiddenError`` for a client that may not ``operate``.
        """
        self._open.set_rights(text)

    def client_usage(self) -> list[ClientUsage]:
        """Returns the numbers of sessions and locks of each client, sorted by name.

        Members' own sessions are listed under the members' names. Raises the exceptions of
        ``rights``.
        """
        return [ClientUsage(**row) for row in json.loads(self._open.client_usage())]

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
            return PeerWatch(core)
        calls = PeerCalls(core, on_change)
        self._peer_calls.append(calls)

        def stop() -> None:
            core.close()
            with contextlib.suppress(ValueError):
                self._peer_calls.remove(calls)

        return stop

    def gossip_key(self, what: GossipKeyChange, key: int = 0) -> int:
        """Changes the keys that seal the datagrams of gossip. Returns the number of the key.

        The cluster makes and rotates its keys by itself: this is for a key that may have become
        known. ``install`` adds a new key, ``use`` seals with ``key`` from now on, ``remove``
        removes it, and ``rotate`` does all of this for a new one, within a day.

        Raises ``InvalidArgumentError`` if there is no such key, ``UnsafeError`` if the key to
        remove is in use, ``LimitError`` if there are 4 already, and ``ForbiddenError`` for a
        client that may not ``operate``.
        """
        return self._open.gossip_key(what, key)

    def session(self, name: str, ttl: Duration = DEFAULT_TTL) -> Session:
        """Opens a further session. The node renews it like its own.

        ``name`` has 1 to 64 characters, like a node id. A client with a certificate can only use
        the name in it.
        """
        return Session(self, self._open.open_session(name, ttl))

    def locks(self, prefix: Key = b"", limit: int = 1000) -> list[LockInfo]:
        """Returns the locks whose names start with ``prefix``.

        They are sorted by name, at most ``limit``.
        """
        return [lock_info(row) for row in self._open.locks(prefix, limit)]

    def granter(self, lock: Key, ttl: Duration = 10.0, timeout: Duration | None = None) -> Granter:
        """Makes this node the granter of offices: ``with node.granter("controller") as granter:``.

        The granter holds ``lock``. Waits for that lock at most ``timeout``; ``None`` waits
        without a limit. Raises ``LockTimeout``, or ``BusyError`` for a timeout of 0.
        """
        return Granter(self._open.granter(lock, ttl, timeout))

    def promises(self, prefix: Key = b"", limit: int = 1000) -> list[Promise]:
        """Returns what granters have promised about the offices whose names start with ``prefix``.

        The promises are sorted by name, at most ``limit``.
        """
        return [Promise(*row) for row in self._open.promises(prefix, limit)]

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

    def job_ticks(self, prefix: Key = b"", limit: int = 1000) -> list[JobTick]:
        """Returns the last claimed tick of each job whose name starts with ``prefix``.

        They are sorted by name, at most ``limit``.
        """
        return [
            JobTick(job, moment(at), token, node, age_ms / 1000)
            for job, at, token, node, age_ms in self._open.job_ticks(prefix, limit)
        ]

    def watch_prefix(self, prefix: Key = b"") -> Watch:
        """Watches the holders of all locks whose names start with ``prefix``.

        The first states are the locks that are held now. After them comes every change.
        """
        return Watch(self._open.watch_locks(prefix, True))

    def take_over(
        self, name: str, secret: bytes, ttl: Duration = DEFAULT_TTL, keep: bool = True
    ) -> Session:
        """Opens a session that replaces another one, for example that of a crashed process.

        The old session ends, and its requests are refused. ``secret`` is the old session's
        secret. With ``keep`` the new session gets the old one's locks, each under a new and
        larger token: see ``session.inherited()``. Without ``keep`` the locks are lost and become
        free after their lock-delays.

        Raises ``ExpiredError`` if the old session has ended, ``LimitError`` if it holds more
        than 4096 locks.
        """
        return Session(self, self._open.take_over(name, secret, ttl, keep))

    def gate(
        self, name: str = "writes", mode: GateMode | None = None, **options: Unpack[GateOptions]
    ) -> Gate:
        """Opens a write gate: ``node.gate("writes", leash=0.5)``.

        ``options`` are the ``gate.*`` settings without the prefix. Raises ``MisuseError`` if a
        gate of this name is open.
        """
        return Gate(self._open.gate(name, settings({"mode": mode, **options}, "gate.")))

    def orchestrator(
        self,
        labels: Mapping[str, str] | None = None,
        version: int = 0,
        capacity: int = 0,
        drive: bool = True,
        ramp_up: Duration = 30.0,
        lock_only: bool = False,
        wall_offset: Duration = 0.0,
    ) -> Orchestrator:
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
        return make(self, labels, ramp_up_ms=milliseconds("ramp_up", ramp_up), **options)

    def shards(self, host: ShardHost | None = None, **options: Unpack[ShardOptions]) -> Shards:
        """Opens the shards of this node, see :mod:`tenure.shards`.

        With a ``host`` the node can be a member of groups, and the library calls the host to
        replicate, to lead and to move shards. Without one it gives orders and asks questions.
        ``options`` are those of :class:`tenure.shards.ShardOptions`.

        Raises ``MisuseError`` if the node has a host already, and over a lock service.
        """
        return open_shards(self, host, **options)

    def catalog(
        self,
        *,
        kinds: Iterable[str],
        apply: Callable[[CatalogBatch], object],
        position: bytes | None = None,
        check: Callable[[tuple[CatalogStep, ...]], object] | None = None,
    ) -> Catalog:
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
        return open_catalog(self, position, kinds, apply, check)

    def status(self) -> dict[str, Any]:
        """Returns the node's form, state, counts and gates, and the named weaker modes that are on.

        Works in every state of the node, also after it was closed.
        """
        answer: dict[str, Any] = json.loads(self._open.status())
        return answer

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

    def execute(self, statement: str) -> StatementResult:
        """Executes a statement for operators, such as ``SHOW LOCKS``. See ``docs/statements.md``.

        Each call stands for itself: a block needs :meth:`statements`, and ``BEGIN`` raises
        :class:`~tenure.MisuseError` here. Raises as :meth:`tenure.statements.Statements.execute`.
        """
        result = self.statements().execute(statement)
        if result.tag == "BEGIN":
            raise MisuseError("a block needs node.statements(), which keeps it until COMMIT")
        return result

    def statements(self) -> Statements:
        """Returns an object that executes statements and keeps what ``SET`` has changed."""
        return Statements(self._open.statements())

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

    def close(self, timeout: Duration = 5.0) -> None:
        """Closes the node: its orchestrator first, then its gates and its sessions.

        The node's locks are released and its threads end. Closing twice is no error. Waits at
        most ``timeout`` and raises ``LockTimeout`` if the end of the sessions was not recorded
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
        if event.kind == "lost" and event.token is not None:
            self._losses.report(event.token, event.reason or "expired")
        for listener in self._listeners.copy():
            try:
                listener(event)
            except BaseException as error:
                say(logging.ERROR, "an event callback failed", error=error)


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
