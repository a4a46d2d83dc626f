"""Fault injection for application tests: lose a lease, or disturb a cluster and its clients.

Nothing here needs root or pytest. :mod:`tenure.pytest_plugin` provides the fixtures
``tenure_node``, ``tenure_aio_node``, ``tenure_cluster`` and ``tenure_tls_cluster``::

    def test_export_stops_when_the_lock_is_lost(tenure_node):
        with pytest.raises(tenure.NotHolderError), tenure_node.lock("export") as grant:
            tenure.testing.lose_lease(grant)
            assert export(grant) == "aborted"
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import posix
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote

from tenure import _core, aio, node
from tenure._arguments.help import NODE_SETTINGS, with_options
from tenure._arguments.options import NodeOptions
from tenure._arguments.settings import milliseconds, settings
from tenure._base.typing import Self, Unpack
from tenure._locks.election import Leadership
from tenure._locks.grant import BaseGrant, GrantOwner, _roots
from tenure._locks.lock import BaseLock
from tenure._runtime.inbox import inbox
from tenure._runtime.threads import now
from tenure.enums import EventKind
from tenure.errors import Error, InvalidArgumentError, MisuseError, NotHolderError, OperationTimeout
from tenure.gate import Gate
from tenure.granter import Granter
from tenure.status import ClusterStatus
from tenure.testing._certificates import Certificates
from tenure.testing._peers import ClusterNetwork
from tenure.testing._process import start_node
from tenure.types import Duration, Event, Key

__all__ = ["Cluster", "lose_lease", "lose_lock"]

T = TypeVar("T")

_TIMEOUT_S = 60.0
_POLL_INTERVAL_S = 0.02
# Run by its path, a member starts without importing this package and asyncio.
_MEMBER = str(Path(__file__).with_name("_member.py"))


def lose_lease(
    holder: BaseGrant | BaseLock[Any] | Leadership | aio.Leadership | Gate | aio.Gate,
) -> None:
    """Makes a grant, lock object, leadership or gate lose its lease. Blocks until the loss.

    A lock is forcibly released, for all of its holders. On return, the grant's ``lost`` event is
    set with the reason ``FORCED``, and the event's callbacks have run. Callbacks of the asyncio API
    run at the next ``await``.

    A gate is notified of a higher epoch, which simulates a failover. The gate then rejects new
    writes, and writes in flight become uncertain. The gate stays closed until the next ``hold()``
    or a heartbeat with a higher epoch.

    Raises ``NotHolderError`` if there is no lease to lose.
    """
    if isinstance(holder, (Gate, aio.Gate)):
        _supersede(holder if isinstance(holder, Gate) else holder._sync)
        return
    grant = holder if isinstance(holder, BaseGrant) else holder.grant
    if grant is None or not grant.held:
        raise NotHolderError(f"cannot make {holder!r} lose its lease: it holds none")
    _force_release(grant._owner, grant.key, [grant])


def lose_lock(holder: node.Node | node.Session | aio.Node | aio.Session, key: Key) -> None:
    """Makes whoever holds ``key`` lose it, for tests that cannot access the grant.

    ``holder`` is the node or session that holds the lock, or any other of the same cluster. On
    return, every holder in this process knows of the loss, as after :func:`lose_lease`. A lock's
    holder in another process is notified, but may not know yet. A gate in any process has closed,
    and campaigns again.

    Raises ``NotHolderError`` if the lock is not held.
    """
    owner = holder if isinstance(holder, (node.Node, node.Session)) else holder._sync
    tokens = {each.token for each in owner.contenders(key).holders}
    if not tokens:
        raise NotHolderError(f"cannot make anyone lose lock {key!r}: it is not held", key=key)
    grants = [
        grant
        for reference in inbox()._listeners.copy().values()
        if isinstance(other := reference(), node.Node)
        for grant in other._open.grants()
        if grant.token in tokens and not grant._released and _share_ledger(other, owner._node)
    ]
    services = {
        root: token
        for root in _roots.copy()
        if isinstance(root, (Gate, Granter))
        and (token := _token_of(root)) in tokens
        # The epoch of a gate that has never campaigned is not a token.
        and (isinstance(root, Granter) or root.leader() is not None)
        and _share_ledger(root._node, owner._node)
    }
    _force_release(owner, key, grants)
    # A gate of another process stays in the ledger until it has closed and its writes have ended.
    remote = tokens.difference(services.values())
    _poll(
        lambda: (
            all(_token_of(service) != token for service, token in services.items())
            and remote.isdisjoint(each.token for each in owner.contenders(key).holders)
        ),
        f"the loss of lock {key!r}",
    )


def _token_of(service: Gate | Granter) -> int | None:
    """Returns the token or epoch under which a granter or a gate believes it may act."""
    with contextlib.suppress(Error):
        if isinstance(service, Granter):
            return service.term if service.is_leader else None
        status = service.status()
        return status["epoch"] if status["remaining_ms"] else None
    return None


def _share_ledger(one: object, other: object) -> bool:
    """Tokens are unique only within a ledger, and a test may use several."""

    def members(each: object) -> set[str]:
        assert isinstance(each, node.Node)  # noqa: S101  # Narrows the type.
        cluster = each.status().get("cluster")
        return {member["address"] for member in cluster["members"]} if cluster else set()

    return one is other or bool(members(one) & members(other))


def _force_release(owner: GrantOwner, key: Key, grants: list[BaseGrant]) -> None:
    events = [grant._lost_event() for grant in grants]
    owner._core.force_release(key, owner._core.eviction_bound(key), 0)
    _poll(
        lambda: all(lost.reason is not None or lost._released for lost in events),
        f"the loss of lock {key!r}",
    )
    inbox().flush(_TIMEOUT_S)


def _supersede(gate: Gate) -> None:
    status = gate.status()
    if not status["remaining_ms"]:
        raise NotHolderError(f"cannot make {gate!r} lose its lease: it holds none")
    events: list[Event] = []
    assert isinstance(gate._node, node.Node)  # noqa: S101  # Narrows the type.
    unsubscribe = gate._node.on_event(events.append)
    try:
        gate.observe(status["epoch_seen"] + 1, "tenure-testing")
        _poll(
            lambda: any((e.kind, e.gate) == (EventKind.GATE_LOST, gate.name) for e in events),
            f"the loss of the lease of gate {gate.name!r}",
        )
    finally:
        unsubscribe()
    # Without the reset, a gate that campaigns with `hold()` would win the lease again at once.
    gate.reset()


def _poll(condition: Callable[[], T | None], what: str, timeout: Duration = _TIMEOUT_S) -> T:
    deadline = now() + milliseconds("timeout", timeout) / 1000
    while not (result := condition()):
        if now() > deadline:
            raise OperationTimeout(f"timed out waiting for {what}")
        time.sleep(_POLL_INTERVAL_S)
    return result


@with_options(NODE_SETTINGS)
class Cluster:
    """A local cluster with one process per member. Leaving a ``with`` block kills the members.

    The members are named ``n1``, ``n2`` and so on. They use free loopback ports, keep their data
    and logs in ``directory``, and get ``options`` as their settings. The constructor waits until
    there is a leader. Use the object from one thread at a time.

    With ``tls``, the members require certificates, and the default quotas apply to each client, as
    in production. :meth:`connect` and :meth:`client_config` issue the certificates.
    """

    def __init__(
        self,
        directory: str | os.PathLike[str],
        size: int = 3,
        *,
        tls: bool = False,
        **options: Unpack[NodeOptions],
    ) -> None:
        if size < 1:
            raise InvalidArgumentError(f"size: expected at least 1, not {size}")
        self.names = tuple(f"n{number}" for number in range(1, size + 1))
        """Names of the members."""
        self._directory = Path(directory).absolute()
        self._directory.mkdir(parents=True, exist_ok=True)
        self._settings = settings(options)
        self._processes: dict[str, subprocess.Popen[str]] = {}
        self._paused: set[str] = set()
        self._clients: list[node.Node] = []
        self._client_names = (f"client-{number}" for number in itertools.count(1))
        self._seen_peers: set[str] = set()
        self._operator: node.Node | None = None
        self._certificates = (
            Certificates(self._directory / "certs", self._settings.get("cluster_id"), self.names)
            if tls
            else None
        )
        self._network = ClusterNetwork(self.names)
        self.address = ",".join(self._network.public.values())
        """The members' addresses, for ``tenure.connect()`` or ``TENURE_CONNECT``."""
        try:
            for name in self.names:
                self.restart(name)
            self.leader()
        except BaseException:
            self.close()
            raise

    @with_options(NODE_SETTINGS)
    def connect(self, **options: Unpack[NodeOptions]) -> node.Node:
        """Returns a new client, ready for use. It is closed with the cluster."""
        config: str | Path = os.devnull
        if self._certificates is not None:
            config = self.client_config(options.get("node_id") or next(self._client_names))
        client = node.connect(self.address, config=config, **options)
        self._clients.append(client)
        client.wait_ready(timeout=_TIMEOUT_S)
        return client

    def client_config(self, name: str) -> Path:
        """Returns a settings file for a client named ``name``, such as a program under test.

        The file sets ``node_id``, and with ``tls`` also the client's certificate. It does not
        contain :attr:`address`.
        """
        if name in self.names:
            raise InvalidArgumentError(f"name: {name} is a member; choose another name")
        if self._certificates is not None:
            return self._certificates.config(name)
        path = self._directory / f"{quote(name, safe='')}.conf"
        if not path.exists():
            path.write_text(f"node_id = {name}\n")
        return path

    def lose_lock(self, key: Key) -> None:
        """Makes whoever holds ``key`` lose it. See :func:`lose_lock`."""
        if self._operator is None:
            self._operator = self.connect(request_timeout=_TIMEOUT_S)
        lose_lock(self._operator, key)

    def leader(self, *, timeout: Duration = _TIMEOUT_S) -> str:
        """Returns the leader's name, once a quorum of connected, running members follows it.

        Raises ``OperationTimeout`` after ``timeout``, and ``tenure.Error`` if a member has crashed.
        """
        return _poll(self._current_leader, "a leader", timeout)

    def kill(self, *names: str) -> None:
        """Kills members with SIGKILL. Their data is kept for :meth:`restart`."""
        for name in names:
            process = self._running(name)
            process.kill()
            process.communicate()
            del self._processes[name]
            self._paused.discard(name)

    def restart(self, *names: str) -> None:
        """Starts killed members again. Does not wait for them to rejoin."""
        for name in names:
            if self._checked(name) in self._processes:
                raise MisuseError(f"cannot restart member {name}: it is running; kill it first")
            certificates = self._certificates
            member = {
                **(_core.client_settings(str(certificates.config(name))) if certificates else {}),
                **self._settings,
                "node_id": name,
                "data_dir": str(self._directory / name),
                "listen": self._network.private[name],
                "peers": self._network.public,
            }
            program = [_MEMBER, *map(str, self._network.registries[name])]
            process = self._processes[name] = start_node(program, member, self._log(name))
            self._network.pids[name] = process.pid

    def pause(self, *names: str) -> None:
        """Freezes members with SIGSTOP, like a long stall. Their connections stay open."""
        for name in names:
            process = self._running(name)
            if name not in self._paused:
                process.send_signal(signal.SIGSTOP)
                # gevent replaces `os.waitpid` with a function that ignores `WUNTRACED`.
                posix.waitpid(process.pid, os.WUNTRACED)
                self._paused.add(name)

    def resume(self, *names: str) -> None:
        """Lets paused members continue."""
        for name in names:
            self._running(name).send_signal(signal.SIGCONT)
            self._paused.discard(name)

    def partition(self, *names: str) -> None:
        """Cuts these members and clients off from all others.

        A client's name is its ``node_id``. It may be in any process, and must have connected. The
        named members and clients can still reach each other. Name every member to isolate all
        clients. Traffic stalls without an error, as if packets were dropped. This replaces any
        previous partition.

        Raises ``UnsupportedError`` on macOS.
        """
        isolated = frozenset(map(self._checked_peer, names))
        self._network.isolated_clients = isolated.difference(self.names)
        self._network.isolate(isolated)

    def delay(self, name: str, round_trip: Duration) -> None:
        """Adds ``round_trip`` to each round trip of a client or member, named as in a partition.

        This replaces any previous delay of ``name``. Data that is in flight keeps its delay.
        """
        seconds = milliseconds("round_trip", round_trip) / 1000
        self._network.delays = {**self._network.delays, self._checked_peer(name): seconds}

    def heal(self) -> None:
        """Removes the partition and all delays."""
        self._network.delays = {}
        self.partition()

    def close(self) -> None:
        """Closes the clients from :meth:`connect` and kills the members. Idempotent."""
        self.heal()
        self.resume(*self._paused)
        while self._clients:
            # Without a quorum, closing the session times out.
            with contextlib.suppress(Error):
                self._clients.pop().close(timeout=1)
        self.kill(*self._processes)
        self._network.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _checked(self, name: str) -> str:
        if name not in self.names:
            raise InvalidArgumentError(
                f"name: expected one of {', '.join(self.names)}, not {name!r}"
            )
        return name

    def _checked_peer(self, name: str) -> str:
        if name not in self.names and name not in self._seen_peers:
            # A client that is cut off keeps reconnecting, so it may have no connection later.
            for member in self._processes.keys() - self._paused:
                self._seen_peers.update(self._network.peers_of(member).values())
            if name not in self._seen_peers:
                known = ", ".join(sorted({*self.names, *self._seen_peers}))
                raise InvalidArgumentError(
                    f"name: expected a member or a connected client ({known}), not {name!r}"
                )
        return name

    def _running(self, name: str) -> subprocess.Popen[str]:
        if self._checked(name) not in self._processes:
            raise MisuseError(f"member {name} is not running; restart it first")
        return self._processes[name]

    def _log(self, name: str) -> Path:
        return self._directory / f"{name}.log"

    def _view(self, name: str) -> ClusterStatus:
        process = self._processes[name]
        assert process.stdin and process.stdout  # noqa: S101, PT018  # Narrows the types.
        with contextlib.suppress(BrokenPipeError):
            os.write(process.stdin.fileno(), b"\n")
        if not (line := process.stdout.readline()):
            raise Error(f"member {name} has exited:\n{self._log(name).read_text()}")
        view: ClusterStatus = json.loads(line)
        return view

    def _current_leader(self) -> str | None:
        views = {name: self._view(name) for name in self._processes.keys() - self._paused}
        isolated = self._network.isolated
        for leader, own in views.items():
            votes = sum(
                (view["leader"], view["term"]) == (leader, own["term"])
                for name, view in views.items()
                if (name in isolated) == (leader in isolated)
            )
            if own["role"] == "leader" and 2 * votes > len(self.names):
                return leader
        return None
