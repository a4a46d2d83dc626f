"""Nodes, sessions and grants for asyncio.

``async with tenure.aio.Node() as node: grant = await node.acquire("k")``

Methods that may wait are awaitable. Those that never wait (``remaining``, ``lost.is_set()``,
``gate.write()``) are plain. A cancelled acquisition leaves nothing held, even if the grant was
already on its way. The same holds if the event loop is closed before the grant arrives.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Iterable, Mapping
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from tenure import node as _sync
from tenure._aio_catalog import Catalog, CatalogChange, plain
from tenure._aio_election import Election, Leadership, LocksAndElections
from tenure._aio_gate import Gate
from tenure._aio_grant import Grant, Grants, Lost, on_loop
from tenure._aio_granter import Granter, open_granter
from tenure._aio_orchestrator import Orchestrator, Task
from tenure._aio_shards import Host, Shards
from tenure._aio_watch import Leaders, PeerWatch, Watch
from tenure._once import JobTick
from tenure._settings import members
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
    Switchover,
)
from tenure.errors import MisuseError
from tenure.gate import Permit, Verdict
from tenure.granter import Order, Promise
from tenure.statements import StatementResult
from tenure.statements import Statements as _SyncStatements

if TYPE_CHECKING:
    from typing_extensions import ParamSpec, Self, Unpack

    from tenure._options import GateOptions, NodeOptions
    from tenure.catalog import CatalogBatch, CatalogStep
    from tenure.plug import LockService
    from tenure.shards import ShardOptions

    P = ParamSpec("P")

T = TypeVar("T")

_CANCELLED_MAX = 64
"""Most cancelled calls of ``Node.once`` whose answers are kept."""

__all__ = [
    "Catalog",
    "CatalogChange",
    "Election",
    "Gate",
    "Grant",
    "Granter",
    "Grants",
    "Leaders",
    "Leadership",
    "Lost",
    "Node",
    "Orchestrator",
    "Order",
    "PeerWatch",
    "Permit",
    "Promise",
    "Session",
    "Shards",
    "StatementResult",
    "Statements",
    "Task",
    "Verdict",
    "Watch",
    "connect",
]


class Session(LocksAndElections):
    """A further session of a node. An async context manager that closes the session.

    See :class:`tenure.Session`.
    """

    def __init__(self, session: _sync.Session) -> None:
        self._sync: _sync.Session = session
        self._waits = session._node._waits

    @property
    def name(self) -> str:
        """Name of the session, as ``holder()`` shows it."""
        return self._sync.name

    @property
    def id(self) -> int:
        """Number of the session in the ledger. 0 while the session is opened again after a loss."""
        return self._sync.id

    async def close(self) -> None:
        """Releases the session's locks and ends the session."""
        await self._run(self._sync.close)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Node(LocksAndElections):
    """A node of this process. An async context manager that closes the node.

    ``async with Node(...)`` and ``await Node(...)`` open the node on another thread, because
    that may take long. See :class:`tenure.Node`.
    """

    def __init__(
        self, *, lock_service: LockService | None = None, **options: Unpack[NodeOptions]
    ) -> None:
        self._service = lock_service
        self._options = options
        self._opened: _sync.Node | None = None
        self._cancelled: dict[Any, asyncio.Future[JobTick | None]] = {}

    @property
    def _sync(self) -> _sync.Node:  # type: ignore[override]
        if self._opened is None:
            raise MisuseError("the node is not open: use `async with` or `await Node(...)`")
        return self._opened

    @property
    def _waits(self) -> bool:  # type: ignore[override]
        return self._sync._waits

    async def _open(self) -> Self:
        if self._opened is None:
            self._opened = await asyncio.to_thread(
                lambda: _sync.Node(lock_service=self._service, **self._options)
            )
        return self

    def __await__(self) -> Generator[Any, None, Self]:
        return self._open().__await__()

    async def __aenter__(self) -> Self:
        return await self._open()

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @property
    def node_id(self) -> str:
        """Name of the node, as ``holder()`` shows it."""
        return self._sync.node_id

    @property
    def closed(self) -> bool:
        """``True`` unless the node is open."""
        return self._opened is None or self._opened.closed

    async def wait_ready(self, timeout: Duration = 30.0) -> None:
        """Waits until the node can be used. Only members and clients of a cluster have to wait.

        See :meth:`tenure.Node.wait_ready`.
        """
        await asyncio.to_thread(self._sync.wait_ready, timeout)

    async def members(self) -> list[Member]:
        """Returns the members of the cluster as this node knows them.

        See :meth:`tenure.Node.members`.
        """
        return await self._run(self._sync.members)

    async def transfer_leader(self, to: str | None = None) -> None:
        """Hands the cluster's leadership to the member ``to`` and waits until that is done.

        See :meth:`tenure.Node.transfer_leader`.
        """
        await self._run(self._sync.transfer_leader, to)

    async def gates(self) -> list[GateOffice]:
        """Returns the offices for which gates of any node campaign, sorted by name.

        See :meth:`tenure.Node.gates`.
        """
        return await self._run(self._sync.gates)

    async def switchover(
        self, gate: Key, to: str | None = None, timeout: Duration = 30.0
    ) -> Switchover:
        """Has the holder of a gate's office hand it over, and waits until that is done.

        If the call is cancelled, the order stays. See :meth:`tenure.Node.switchover`.
        """
        return await asyncio.to_thread(self._sync.switchover, gate, to, timeout)

    async def remove_member(self, name: str) -> None:
        """Removes a member from the cluster for good. Its data directory is refused from then on.

        See :meth:`tenure.Node.remove_member`.
        """
        await self._run(self._sync.remove_member, name)

    async def join_token_create(self, node_id: str, ttl: Duration = 3600.0) -> str:
        """Creates a token that lets the node ``node_id`` join the cluster once, within ``ttl``.

        See :meth:`tenure.Node.join_token_create`.
        """
        return await self._run(self._sync.join_token_create, node_id, ttl)

    async def rights(self) -> str:
        """Returns the rights and shares of the cluster's clients.

        See :meth:`tenure.Node.rights`.
        """
        return await self._run(self._sync.rights)

    async def set_rights(self, text: str) -> None:
        """Replaces the rights and shares of the cluster's clients.

        See :meth:`tenure.Node.set_rights`.
        """
        await self._run(self._sync.set_rights, text)

    async def client_usage(self) -> list[ClientUsage]:
        """Returns the numbers of sessions and locks of each client, sorted by name.

        See :meth:`tenure.Node.client_usage`.
        """
        return await self._run(self._sync.client_usage)

    def peers(self) -> list[Peer]:
        """Returns the other processes of the cluster that take part in gossip.

        See :meth:`tenure.Node.peers`.
        """
        return self._sync.peers()

    def watch_peers(self) -> PeerWatch:
        """Watches the peers: ``async for change in node.watch_peers(): ...``.

        See :meth:`tenure.Node.watch_peers`.
        """
        return PeerWatch(self._sync._open.watch_peers())

    async def gossip_key(self, what: GossipKeyChange, key: int = 0) -> int:
        """Changes the keys of gossip. See :meth:`tenure.Node.gossip_key`."""
        return await self._run(self._sync.gossip_key, what, key)

    async def session(self, name: str, ttl: Duration = DEFAULT_TTL) -> Session:
        """Opens a further session. See :meth:`tenure.Node.session`."""
        return Session(await self._run(self._sync.session, name, ttl))

    async def locks(self, prefix: Key = b"", limit: int = 1000) -> list[LockInfo]:
        """Returns the locks whose names start with ``prefix``, sorted by name, at most ``limit``.

        See :meth:`tenure.Node.locks`.
        """
        return await self._run(self._sync.locks, prefix, limit)

    async def granter(
        self, lock: Key, ttl: Duration = 10.0, timeout: Duration | None = None
    ) -> Granter:
        """Makes this node the granter of offices: ``async with await node.granter("controller"):``.

        Cancelling the call leaves nothing held in the end. See :meth:`tenure.Node.granter`.
        """
        return await open_granter(lambda: self._sync.granter(lock, ttl, timeout))

    async def promises(self, prefix: Key = b"", limit: int = 1000) -> list[Promise]:
        """Returns what granters have promised about the offices whose names start with ``prefix``.

        See :meth:`tenure.Node.promises`.
        """
        return await self._run(self._sync.promises, prefix, limit)

    async def once(self, job: Key, tick: datetime | float) -> JobTick | None:
        """Claims a tick of a job: of all callers in the cluster one gets it, the others ``None``.

        If the call is cancelled, the next one on this loop for the same tick gets its answer. See
        :meth:`tenure.Node.once`.
        """
        asked = (asyncio.get_running_loop(), job, tick)
        call = self._cancelled.pop(asked, None) or asyncio.ensure_future(
            self._run(self._sync.once, job, tick)
        )
        try:
            return await asyncio.shield(call)
        except asyncio.CancelledError:
            # Marks an error as seen, in case nobody asks again.
            call.add_done_callback(lambda done: done.cancelled() or done.exception())
            self._cancelled[asked] = call
            if len(self._cancelled) > _CANCELLED_MAX:
                del self._cancelled[next(iter(self._cancelled))]
            raise

    async def job_ticks(self, prefix: Key = b"", limit: int = 1000) -> list[JobTick]:
        """Returns the last claimed tick of each job whose name starts with ``prefix``.

        See :meth:`tenure.Node.job_ticks`.
        """
        return await self._run(self._sync.job_ticks, prefix, limit)

    def watch_prefix(self, prefix: Key = b"") -> Watch:
        """Watches the holders of all locks whose names start with ``prefix``.

        See :meth:`tenure.Node.watch_prefix`.
        """
        return Watch(self._sync._open.watch_locks(prefix, True))

    async def take_over(
        self, name: str, secret: bytes, ttl: Duration = DEFAULT_TTL, keep: bool = True
    ) -> Session:
        """Opens a session that replaces another one, for example that of a crashed process.

        See :meth:`tenure.Node.take_over`.
        """
        return Session(await self._run(self._sync.take_over, name, secret, ttl, keep))

    async def gate(
        self, name: str = "writes", mode: GateMode | None = None, **options: Unpack[GateOptions]
    ) -> Gate:
        """Opens a write gate. See :meth:`tenure.Node.gate`."""
        return Gate(await self._run(lambda: self._sync.gate(name, mode, **options)), self._waits)

    async def orchestrator(
        self,
        labels: Mapping[str, str] | None = None,
        version: int = 0,
        capacity: int = 0,
        drive: bool = True,
        ramp_up: Duration = 30.0,
        lock_only: bool = False,
        wall_offset: Duration = 0.0,
    ) -> Orchestrator:
        """Creates the node's orchestrator. See :meth:`tenure.Node.orchestrator`."""
        made = await self._run(
            self._sync.orchestrator,
            labels,
            version,
            capacity,
            drive,
            ramp_up,
            lock_only,
            wall_offset,
        )
        return Orchestrator(made, self._waits)

    async def shards(self, host: object | None = None, **options: Unpack[ShardOptions]) -> Shards:
        """Opens the shards of this node. See :meth:`tenure.Node.shards`.

        The methods of the host may be coroutine functions.
        """
        called: Any = None if host is None else Host(host)
        return Shards(await asyncio.to_thread(lambda: self._sync.shards(called, **options)))

    def catalog(
        self,
        *,
        kinds: Iterable[str],
        apply: Callable[[CatalogBatch], object],
        position: bytes | None = None,
        check: Callable[[tuple[CatalogStep, ...]], object] | None = None,
    ) -> Catalog:
        """Makes this process a host of the cluster's catalog: ``async with node.catalog(...)``.

        ``apply`` and ``check`` may be coroutine functions. See :meth:`tenure.Node.catalog`.
        """
        return Catalog(
            partial(
                self._sync.catalog,
                kinds=kinds,
                apply=plain(apply),
                position=position,
                check=None if check is None else plain(check),
            )
        )

    async def status(self) -> dict[str, Any]:
        """Returns the node's form, state, counts and gates, and the named weaker modes that are on.

        See :meth:`tenure.Node.status`.
        """
        return await self._run(self._sync.status)

    async def ops(
        self, target: str, method: str = "GET", headers: Mapping[str, str] | None = None
    ) -> OpsResponse:
        """Answers an HTTP request. See :meth:`tenure.Node.ops`."""
        return await asyncio.to_thread(self._sync.ops, target, method, headers)

    async def execute(self, statement: str) -> StatementResult:
        """Executes a statement for operators. See :meth:`tenure.Node.execute`."""
        return await asyncio.to_thread(self._sync.execute, statement)

    def statements(self) -> Statements:
        """Returns an object that executes statements and keeps what ``SET`` has changed."""
        return Statements(self._sync.statements())

    def on_event(self, callback: Callable[[Event], object]) -> Callable[[], None]:
        """Calls ``callback(event)`` on the running loop for every event from now on.

        Returns a function that ends this.
        """
        return self._sync.on_event(on_loop(asyncio.get_running_loop(), callback))

    async def close(self, timeout: Duration = 5.0) -> None:
        """Closes the node: its orchestrator first, then its gates and its sessions.

        See :meth:`tenure.Node.close`.
        """
        if self._opened is not None:
            await asyncio.to_thread(self._opened.close, timeout)


class Statements:
    """Executes statements for operators. See :class:`tenure.Statements`."""

    def __init__(self, statements: _SyncStatements) -> None:
        self._sync = statements

    async def execute(self, statement: str) -> StatementResult:
        """Executes one statement. See :meth:`tenure.Statements.execute`."""
        return await asyncio.to_thread(self._sync.execute, statement)


def connect(addresses: str | Iterable[str] | None = None, **options: Unpack[NodeOptions]) -> Node:
    """Creates a client of a cluster, which is opened like a :class:`Node`.

    The arguments are those of :func:`tenure.connect`.
    """
    options["connect"] = members(addresses)
    return Node(**options)
