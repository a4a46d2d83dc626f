"""The asyncio API. It mirrors the blocking API in :mod:`tenure`, except for shards and the catalog.

``async with tenure.aio.Node() as node: grant = await node.acquire("k")``

Methods that may block are coroutines. Those that never block, such as ``lost.is_set()`` and
``gate.write()``, are ordinary methods. A cancelled acquisition leaves no lock held, even if the
lock had already been granted. The same is true if the event loop closes before the grant arrives.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Generator, Iterable, Mapping
from datetime import datetime
from functools import partial
from typing import Any, overload

from tenure import node as _sync
from tenure._arguments.help import GATE_SETTINGS, NODE_SETTINGS, REPLICA_OPTIONS, with_options
from tenure._arguments.options import GateOptions, NodeOptions
from tenure._arguments.settings import client_settings
from tenure._base.noncopyable import NonCopyable
from tenure._base.paging import iterate_async
from tenure._base.typing import Self, Unpack
from tenure.aio._election import Candidate, Election, Leadership, LocksAndElections
from tenure.aio._gate import Gate, HeartbeatReceiver
from tenure.aio._grant import Grant, Grants, Lost, on_loop
from tenure.aio._granter import Granter
from tenure.aio._groups import Groups, GroupWatch, Servers
from tenure.aio._locks import Lock
from tenure.aio._orchestrator import Orchestrator, Task
from tenure.aio._replica import GroupPermit, Host, Replica
from tenure.aio._threads import current_task_owner, open_in_thread, to_thread
from tenure.aio._watch import LeaderWatch, PeerWatch, Watch
from tenure.enums import GateMode
from tenure.errors import MisuseError
from tenure.gate import Permit, Verdict
from tenure.granter import IssuedLease
from tenure.plug import LockService
from tenure.replica import ReplicaOptions
from tenure.statements import StatementResult
from tenure.statements import Statements as _SyncStatements
from tenure.status import NodeStatus
from tenure.types import (
    DEFAULT_TTL,
    ClientUsage,
    Duration,
    Event,
    GateLease,
    GossipKeyAction,
    JobTick,
    Key,
    LockInfo,
    Member,
    OpsResponse,
    Peer,
    PeerChange,
)

_MAX_CANCELLED_CLAIMS = 64
"""Maximum number of cancelled ``Node.once`` calls whose results are kept.

A cancelled call may still claim its tick. The result is kept so that a retry can run the job.
"""

__all__ = [
    "Admin",
    "Candidate",
    "Election",
    "Gate",
    "Grant",
    "Granter",
    "Grants",
    "GroupPermit",
    "GroupWatch",
    "Groups",
    "HeartbeatReceiver",
    "LeaderWatch",
    "Leadership",
    "Lock",
    "Lost",
    "Node",
    "Orchestrator",
    "PeerWatch",
    "Permit",
    "Replica",
    "Servers",
    "Session",
    "Statements",
    "Task",
    "Verdict",
    "Watch",
    "connect",
]


class Session(LocksAndElections):
    """An additional session on a node. Leaving an ``async with`` block closes the session.

    See :class:`tenure.Session`.
    """

    def __init__(self, session: _sync.Session) -> None:
        self._sync: _sync.Session = session
        self._may_block = session._node._may_block

    @property
    def name(self) -> str:
        """Name of the session, as reported by ``holder()``."""
        return self._sync.name

    @property
    def id(self) -> int:
        """Session ID, or 0 while a lost session is being reopened."""
        return self._sync.id

    async def close(self) -> None:
        """Closes the session. See :meth:`tenure.Session.close`."""
        await to_thread(self._sync._close, current_task_owner())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


@with_options(NODE_SETTINGS)
class Node(LocksAndElections):
    """A Tenure node embedded in this process. Leaving an ``async with`` block closes the node.

    Open it with ``async with Node(...)`` or ``await Node(...)``. Opening can be slow, so it runs on
    a worker thread. See :class:`tenure.Node`.
    """

    def __init__(
        self, *, lock_service: LockService | None = None, **options: Unpack[NodeOptions]
    ) -> None:
        self._service = lock_service
        self._options = options
        self._opened: _sync.Node | None = None
        self._opening = asyncio.Lock()
        self._cancelled: dict[Any, asyncio.Future[JobTick | None]] = {}

    @property
    def _sync(self) -> _sync.Node:  # type: ignore[override]
        if self._opened is None:
            raise MisuseError(
                "cannot use the node: it is not open; use `async with Node(...)` or `await` it"
            )
        return self._opened

    @property
    def _may_block(self) -> bool:  # type: ignore[override]
        return self._sync._may_block

    async def _open(self) -> Self:
        # Without the lock, concurrent tasks would each open a node of their own.
        async with self._opening:
            if self._opened is None:
                self._opened = await to_thread(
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
        """Name of the node, as reported by ``holder()``."""
        return self._sync.node_id

    @property
    def durable(self) -> bool:
        """``True`` if the node persists its locks in a data directory."""
        return self._sync.durable

    @property
    def admin(self) -> Admin:
        """Administrative operations: membership, ACL, switchover and SQL statements."""
        return Admin(self)

    @property
    def groups(self) -> Groups:
        """Administration of replica groups; see :mod:`tenure.groups`."""
        return Groups(self._sync.groups)

    @property
    def servers(self) -> Servers:
        """Administration of the servers that store replicas; see :mod:`tenure.groups`."""
        return Servers(self._sync.servers)

    @property
    def closed(self) -> bool:
        """``True`` before the node has been opened, and after it has been closed."""
        return self._opened is None or self._opened.closed

    async def wait_ready(self, *, timeout: Duration = 30.0) -> None:
        """Waits until the node is ready for requests.

        See :meth:`tenure.Node.wait_ready`.
        """
        await to_thread(self._sync.wait_ready, timeout=timeout)

    def peers(self) -> list[Peer]:
        """Returns the other processes that participate in gossip.

        See :meth:`tenure.Node.peers`.

        Experimental: this API may change in any release.
        """
        return self._sync.peers()

    @overload
    def watch_peers(self) -> PeerWatch: ...

    @overload
    def watch_peers(self, on_change: Callable[[PeerChange], object]) -> Callable[[], None]: ...

    def watch_peers(
        self, on_change: Callable[[PeerChange], object] | None = None
    ) -> PeerWatch | Callable[[], None]:
        """Watches the peers: ``async for change in node.watch_peers(): ...``.

        ``on_change`` is called on the running loop. See :meth:`tenure.Node.watch_peers`.

        Experimental: this API may change in any release.
        """
        if on_change is None:
            return PeerWatch(self._sync, self._sync._open.watch_peers())
        return self._sync.watch_peers(on_loop(asyncio.get_running_loop(), on_change))

    async def session(self, name: str, *, ttl: Duration = DEFAULT_TTL) -> Session:
        """Opens an additional session. See :meth:`tenure.Node.session`."""
        return Session(await self._run(self._sync.session, name, ttl=ttl))

    def locks(self, prefix: Key = b"") -> AsyncIterator[LockInfo]:
        """Iterates over all locks whose keys start with ``prefix``: ``async for lock in ...``.

        See :meth:`tenure.Node.locks`.
        """
        return iterate_async(lambda last: self._run(self._sync._locks_after, prefix, last))

    async def granter(
        self, key: Key, *, ttl: Duration = 10.0, timeout: Duration | None = None
    ) -> Granter:
        """Becomes the lease granter: ``async with await node.granter("controller"):``.

        If the call is cancelled, the wait for the lock continues in the background, and the lock is
        released as soon as it is acquired. See :meth:`tenure.Node.granter`.
        """
        open_ = partial(self._sync.granter, key, ttl=ttl, timeout=timeout)
        return Granter(await open_in_thread(open_, lambda granter: granter.resign()))

    async def issued_leases(self, prefix: Key = b"") -> list[IssuedLease]:
        """Returns the granter-issued leases whose keys start with ``prefix``, sorted by key."""
        return await self._run(self._sync.issued_leases, prefix)

    async def once(self, job: Key, tick: datetime | float) -> JobTick | None:
        """Claims a tick of a job. One caller in the cluster gets it; the others get ``None``.

        A cancelled call may still claim the tick. The next call on this loop for the same job and
        tick therefore receives the cancelled call's result. See :meth:`tenure.Node.once`.
        """
        cache_key = (asyncio.get_running_loop(), job, tick)
        call = self._cancelled.pop(cache_key, None) or asyncio.ensure_future(
            self._run(self._sync.once, job, tick)
        )
        try:
            return await asyncio.shield(call)
        except asyncio.CancelledError:
            # Retrieve the exception, so that asyncio does not log it if there is no retry.
            call.add_done_callback(lambda done: done.cancelled() or done.exception())
            self._cancelled[cache_key] = call
            if len(self._cancelled) > _MAX_CANCELLED_CLAIMS:
                del self._cancelled[next(iter(self._cancelled))]
            raise

    async def job_ticks(self, prefix: Key = b"") -> list[JobTick]:
        """Returns the last claimed tick of each job whose name starts with ``prefix``.

        See :meth:`tenure.Node.job_ticks`.
        """
        return await self._run(self._sync.job_ticks, prefix)

    def watch_prefix(self, prefix: Key = b"") -> Watch:
        """Watches the holders of all locks whose keys start with ``prefix``.

        See :meth:`tenure.Node.watch_prefix`.
        """
        return Watch(self._sync, self._sync._open.watch_locks(prefix, True))

    async def take_over(
        self, name: str, secret: bytes, *, ttl: Duration = DEFAULT_TTL, keep: bool = True
    ) -> Session:
        """Opens a session that replaces an existing one, such as that of a crashed process.

        See :meth:`tenure.Node.take_over`.

        Experimental: this API may change in any release.
        """
        open_ = partial(self._sync.take_over, name, secret, ttl=ttl, keep=keep)
        return Session(await open_in_thread(open_, _sync.Session.close))

    @with_options(GATE_SETTINGS)
    async def gate(
        self,
        name: str = "writes",
        mode: GateMode | str | None = None,
        **options: Unpack[GateOptions],
    ) -> Gate:
        """Creates a write gate. See :meth:`tenure.Node.gate`."""
        open_ = partial(self._sync.gate, name, mode, **options)
        return Gate(await open_in_thread(open_, lambda gate: gate.close()), self._may_block)

    async def orchestrator(
        self,
        labels: Mapping[str, str] | None = None,
        version: int = 0,
        capacity: int = 256,
        drive: bool = True,
        lock_only: bool = False,
        wall_offset: Duration = 0.0,
    ) -> Orchestrator:
        """Creates the node's orchestrator. See :meth:`tenure.Node.orchestrator`."""
        orchestrator = await self._run(
            self._sync.orchestrator,
            labels,
            version,
            capacity,
            drive,
            lock_only,
            wall_offset,
        )
        return Orchestrator(orchestrator, self._may_block)

    @with_options(REPLICA_OPTIONS)
    async def replica(self, group: str, host: object, **options: Unpack[ReplicaOptions]) -> Replica:
        """Opens this node's replica of ``group``. See :meth:`tenure.Node.replica`.

        The host's methods may be coroutine functions.
        """
        adapter: Any = Host(host)
        open_ = partial(self._sync.replica, group, adapter, **options)
        return Replica(await open_in_thread(open_, lambda replica: replica.close()))

    async def status(self) -> NodeStatus:
        """Returns the node's kind, state, counters, gates and unsafe options.

        See :meth:`tenure.Node.status`.
        """
        return await self._run(self._sync.status)

    async def ops(
        self, target: str, method: str = "GET", headers: Mapping[str, str] | None = None
    ) -> OpsResponse:
        """Handles a health or monitoring request. See :meth:`tenure.Node.ops`.

        Experimental: this API may change in any release.
        """
        return await to_thread(self._sync.ops, target, method, headers)

    def on_event(self, callback: Callable[[Event], object]) -> Callable[[], None]:
        """Calls ``callback(event)`` on the running loop for each future event.

        A coroutine function runs as a task. Returns a function that unsubscribes.
        """
        return self._sync.on_event(on_loop(asyncio.get_running_loop(), callback))

    async def drain(self, *, timeout: Duration = 30.0) -> None:
        """Lets the node's work finish, so that closing it interrupts nothing. Call it on SIGTERM.

        If the call is cancelled, the drain continues in the background until ``timeout``. See
        :meth:`tenure.Node.drain`.
        """
        await to_thread(self._sync.drain, timeout=timeout)

    async def close(self, *, timeout: Duration = 5.0) -> None:
        """Closes the node: first its orchestrator, then its gates and sessions.

        See :meth:`tenure.Node.close`.
        """
        if self._opened is not None:
            await to_thread(self._opened._close, timeout, current_task_owner())


class Admin(NonCopyable):
    """Administrative operations of a node. See :class:`tenure.admin.Admin`.

    Experimental: except for :meth:`finish_upgrade`, this API may change in any release.
    """

    def __init__(self, node: Node) -> None:
        self._node = node

    async def members(self) -> list[Member]:
        """Returns the cluster's members, as seen by this node.

        See :meth:`tenure.admin.Admin.members`.
        """
        return await self._node._run(self._node._sync.admin.members)

    async def transfer_leader(self, to: str | None = None) -> None:
        """Transfers Raft leadership to the member ``to``, and waits for completion.

        See :meth:`tenure.admin.Admin.transfer_leader`.
        """
        await self._node._run(self._node._sync.admin.transfer_leader, to)

    async def finish_upgrade(self) -> None:
        """Finishes a rolling upgrade, so that the rules of the members' release apply.

        See :meth:`tenure.admin.Admin.finish_upgrade`.
        """
        await self._node._run(self._node._sync.admin.finish_upgrade)

    async def raise_limit(self, setting: str, value: int) -> None:
        """Raises ``max_locks``, ``max_sessions`` or ``max_waiters_per_key``, on all members.

        See :meth:`tenure.admin.Admin.raise_limit`.
        """
        await self._node._run(self._node._sync.admin.raise_limit, setting, value)

    async def gate_leases(self) -> list[GateLease]:
        """Returns the leases that gates on any node hold or campaign for, sorted by name.

        See :meth:`tenure.admin.Admin.gate_leases`.
        """
        return await self._node._run(self._node._sync.admin.gate_leases)

    async def remove_member(self, name: str, *, force: bool = False) -> None:
        """Removes a member from the cluster permanently. Its data directory can never rejoin.

        See :meth:`tenure.admin.Admin.remove_member`.
        """
        await self._node._run(self._node._sync.admin.remove_member, name, force=force)

    async def join_token_create(self, node_id: str, *, ttl: Duration = 3600.0) -> str:
        """Creates a single-use token that lets the node ``node_id`` join within ``ttl``.

        See :meth:`tenure.admin.Admin.join_token_create`.
        """
        return await self._node._run(self._node._sync.admin.join_token_create, node_id, ttl=ttl)

    async def acl(self) -> str:
        """Returns the ACL. See :meth:`tenure.admin.Admin.acl`."""
        return await self._node._run(self._node._sync.admin.acl)

    async def set_acl(self, text: str) -> None:
        """Replaces the ACL. See :meth:`tenure.admin.Admin.set_acl`."""
        await self._node._run(self._node._sync.admin.set_acl, text)

    async def client_usage(self) -> list[ClientUsage]:
        """Returns the number of sessions and locks per client, sorted by name.

        See :meth:`tenure.admin.Admin.client_usage`.
        """
        return await self._node._run(self._node._sync.admin.client_usage)

    async def gossip_key(self, action: GossipKeyAction, key: int = 0) -> int:
        """Manages the gossip keys. See :meth:`tenure.admin.Admin.gossip_key`."""
        return await self._node._run(self._node._sync.admin.gossip_key, action, key)

    async def execute(self, statement: str) -> StatementResult:
        """Executes an administrative statement. See :meth:`tenure.admin.Admin.execute`."""
        return await to_thread(self._node._sync.admin.execute, statement)

    def statements(self) -> Statements:
        """Returns a statement session. It keeps ``SET`` values and transactions between calls."""
        return Statements(self._node._sync.admin.statements())


class Statements:
    """A statement session. See :class:`tenure.statements.Statements`.

    Experimental: this API may change in any release.
    """

    def __init__(self, statements: _SyncStatements) -> None:
        self._sync = statements

    async def execute(self, statement: str) -> StatementResult:
        """Executes one statement. See :meth:`tenure.statements.Statements.execute`."""
        return await to_thread(self._sync.execute, statement)


@with_options(NODE_SETTINGS)
def connect(
    addresses: str | Iterable[str] | None = None,
    *,
    config: str | os.PathLike[str] | None = None,
    **options: Unpack[NodeOptions],
) -> Node:
    """Creates a cluster client. Open it with ``async with`` or ``await``, like a :class:`Node`.

    The arguments are the same as for :func:`tenure.connect`.
    """
    return Node(**client_settings(addresses, config, options))
