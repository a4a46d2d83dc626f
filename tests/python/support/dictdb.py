"""Replicated key-value database in the memory of one process.

Each server is a client of the cluster, with its own node. Replication uses function calls::

    with two_groups(tmp_path) as db:
        db.put("key", 1)
        assert db.get("key") == 1

A server's *disk* holds one log per group. Like a real database, a server that follows a primary
discards the records that the primary does not have, so a wrong election destroys data.
"""

from __future__ import annotations

import contextlib
import dataclasses
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import tenure
from cluster import Cluster
from tenure.replica import EMPTY, UNKNOWN, Position, ReplicaStatus, Upstream
from tenure.shards import CopyProgress, ShardCopy, key_slot
from waiting import LIMIT, scaled, wait_until

NODE_SETTINGS: dict[str, Any] = {
    "gate_refresh_window": 10.0,
    "session_ttl": scaled(10.0),
    "request_timeout": LIMIT,
}
"""Settings of a node whose group is ``PATIENT``. A lease's TTL cannot exceed its session's."""

PATIENT: dict[str, Any] = {"lease_ttl": NODE_SETTINGS["session_ttl"], "lag_limit": scaled(5.0)}
"""Group settings under which a server keeps its leases through a stall of a second."""

HALF = 8191
"""Last slot of the first group."""


def is_in(key: str, shards: tuple[range, ...]) -> bool:
    return any(key_slot(key) in shard_range for shard_range in shards)


@dataclasses.dataclass(frozen=True, eq=False)
class Record:
    """Deletes the keys in the shards ``cleared``, and then stores ``values``."""

    epoch: int
    values: dict[str, int] = dataclasses.field(default_factory=dict)
    cleared: tuple[range, ...] = ()


class Log:
    """A group's records, and the values that result from them. The first record has offset 0."""

    def __init__(self, *records: Record) -> None:
        self.records: list[Record] = []
        self.values: dict[str, int] = {}
        for record in records:
            self.append(record)

    def append(self, record: Record) -> int:
        """Applies a record and returns its offset."""
        if record.cleared:
            self.values = {k: v for k, v in self.values.items() if not is_in(k, record.cleared)}
        self.values.update(record.values)
        self.records.append(record)
        return len(self.records) - 1

    def end(self) -> Position:
        return Position(self.records[-1].epoch, len(self.records) - 1)

    def caught_up(self, source: Log) -> Log:
        """Returns this log extended to the end of ``source``, or a new one if they diverge."""
        count = len(self.records)
        if self.records[-1:] != source.records[max(count - 1, 0) : count]:
            return Log(*source.records)
        for record in source.records[count:]:
            self.append(record)
        return self


Disk = dict[str, Log]


class ReplicaServer:
    """Database server that stores one group, ``g1``. Implements the replica host callbacks."""

    modes = ("sync", "async")

    def __init__(self, db: Database, name: str, disk: Disk, **options: Any) -> None:
        self.db, self.name, self.disk = db, name, disk
        self.upstreams: dict[str, tuple[Upstream, int]] = {}
        self.promoted: dict[str, int] = {}
        self.roles: list[str] = []
        """Every primary that it has followed or become, in order."""
        self.faults: dict[str, Exception] = {}
        """Exceptions to raise, by callback."""
        self.has_crashed = False
        self.node = tenure.connect(db.addresses, node_id=name, **NODE_SETTINGS)
        self.node.wait_ready(timeout=LIMIT)
        self.service = self.open(address=f"{name}:1", **{"callback_timeout": LIMIT, **options})

    def open(self, **options: Any) -> Any:
        self.replica = self.node.replica("g1", self, **options)
        return self.replica

    def snapshot(self) -> Disk:
        """Returns a copy of the disk."""
        with self.db.lock:
            return {group: Log(*log.records) for group, log in self.disk.items()}

    def was_promoted(self) -> bool:
        return self.name in self.roles

    def values(self, group: str = "g1") -> dict[str, int]:
        with self.db.lock:
            return dict(self.disk.get(group, Log()).values)

    @contextlib.contextmanager
    def running(self, operation: str) -> Iterator[None]:
        """Locks the database for an operation, unless that is to fail."""
        with self.db.lock:
            if self.has_crashed:
                raise ConnectionError(f"{self.name} has crashed")
            if operation in self.faults:
                raise self.faults[operation]
            yield

    # Replica host callbacks.

    def position(self, group):
        with self.running("position"):
            if not group:
                return UNKNOWN if self.disk else EMPTY
            return self.disk[group].end() if group in self.disk else EMPTY

    def follow(self, group, primary, epoch):
        with self.running("follow"):
            self.promoted.pop(group, None)
            self.upstreams.pop(group, None)
            if primary is not None:
                assert primary.address == f"{primary.node}:1"
                self.upstreams[group] = (primary, epoch)
                self.roles.append(primary.node)
                self.pull(group)

    def promote(self, group, epoch):
        with self.running("promote"):
            self.upstreams.pop(group, None)
            self.promoted[group] = epoch
            self.roles.append(self.name)
            self.disk.setdefault(group, Log()).append(Record(epoch))

    # Replication. The caller holds the database's lock.

    def pull(self, group: str) -> None:
        """Copies the primary's log and confirms it, if this server is connected to its primary."""
        if group not in self.upstreams or self.name in self.db.lagging or self.has_crashed:
            return
        upstream, epoch = self.upstreams[group]
        primary = self.db.servers.get(upstream.node)
        if primary is not None and primary.promoted.get(group) == epoch:
            log = self.disk[group] = self.disk.get(group, Log()).caught_up(primary.disk[group])
            primary.confirmed(group, upstream.replica_id, log.end())

    def confirmed(self, group: str, replica_id: int, position: Position) -> None:
        self.replica.confirmed(replica_id, position)

    def append(self, group: str, record: Record) -> int:
        """Writes a record on the primary and sends it to the replicas. Returns its offset."""
        with self.running("append"):
            if self.promoted.get(group) != record.epoch:
                raise tenure.FencedError(f"{self.name} is no longer the primary")
            offset = self.disk[group].append(record)
            for server in self.db.servers.values():
                server.pull(group)
            return offset

    # Client requests.

    def locate(self, key: str) -> str | None:
        primary = self.replica.primary()
        return primary and primary.node

    def put(self, key: str, value: int, timeout: float = LIMIT) -> None:
        """Writes a value. Returning without an exception acknowledges the write."""
        with self.replica.write() as permit:
            permit.finish_at(self.append("g1", Record(permit.epoch, {key: value})), timeout=timeout)

    def get(self, key: str) -> int | None:
        """Reads a value as the primary."""
        with self.replica.write() as permit:
            value = self.values().get(key)
            if not permit.precommit():
                raise tenure.UncertainError("the lease was lost during the read")
            permit.leave()
        return value


class Server(ReplicaServer):
    """Database server that stores shards of any number of groups."""

    def open(self, **options: Any) -> Any:
        self.sent: dict[int, dict[str, int]] = {}
        """The values that the target has confirmed, by migration."""
        self.outcomes: list[tuple[int, str]] = []
        """The ID and outcome of each copy that has ended."""
        self.shards = self.node.shards(self, **{"max_groups": None, **options})
        return self.shards

    def confirmed(self, group: str, replica_id: int, position: Position) -> None:
        self.shards.confirmed(group, replica_id, position)

    # Shard host callbacks.

    def copy_begin(self, copy):
        self.sent.pop(copy.id, None)

    def copy_poll(self, copy):
        return CopyProgress(copied=1, total=1, offset=self.send(copy))

    def copy_finish(self, copy, offset):
        assert self.send(copy) >= offset

    def copy_end(self, copy, outcome):
        self.sent.pop(copy.id, None)
        self.outcomes.append((copy.id, outcome))

    def drop_shards(self, group, shards):
        with self.shards.enter_group(group) as permit:
            with self.running("drop_shards"):
                offset = self.append(group, Record(permit.epoch, cleared=shards))
            permit.finish_at(offset, timeout=LIMIT)

    def drop_group(self, group):
        with self.running("drop_group"):
            self.disk.pop(group, None)

    def send(self, copy: ShardCopy) -> int:
        """Sends the shards to the target's primary. Returns the offset that this covers."""
        with self.running("send"):
            log = self.disk[copy.source]
            values = {key: value for key, value in log.values.items() if is_in(key, copy.shards)}
            offset = log.end().offset
        if self.sent.get(copy.id) != values:
            self.db.running(copy.target).receive(copy, values)
            self.sent[copy.id] = values
        return offset

    def receive(self, copy: ShardCopy, values: dict[str, int]) -> None:
        with self.shards.enter_copy(copy.id, copy.epoch, timeout=LIMIT) as permit:
            offset = self.append(permit.group, Record(permit.epoch, values, copy.shards))
            permit.finish_at(offset, timeout=LIMIT)

    # Client requests.

    def locate(self, key: str) -> str | None:
        return self.shards.locate(key).node

    def put(self, key: str, value: int, timeout: float = LIMIT) -> None:
        with self.shards.enter(key_slot(key)) as permit:
            offset = self.append(self.shards.locate(key).group, Record(permit.epoch, {key: value}))
            permit.finish_at(offset, timeout=timeout)

    def get(self, key: str) -> int | None:
        """Reads a value as the owner of its shard."""
        before = self.shards.check(key_slot(key))
        value = self.values(self.shards.locate(key).group).get(key)
        if self.shards.check(key_slot(key)) != before:
            raise tenure.DeniedError("the shard was handed over", reason="away")
        return value


class Database:
    """The servers, and a client that routes each key to the server that owns it."""

    server: type[ReplicaServer] = Server

    def __init__(self, addresses: list[str], names: list[str], **options: Any) -> None:
        self.addresses, self.options = addresses, options
        self.lock = threading.RLock()
        # Copy-on-write, because writers iterate over it while servers start and stop.
        self.servers: dict[str, Any] = {}
        self.lagging: set[str] = set()
        """Servers that receive no records until :meth:`catch_up`."""
        for name in names:
            self.start(name)

    def running(self, name: str | None) -> Any:
        if name not in self.servers:
            raise ConnectionError(f"{name} is not running")
        return self.servers[name]

    def start(self, name: str, disk: Disk | None = None, alias: str = "") -> None:
        """Starts a server. A clone of a running server needs an ``alias`` to be looked up by."""
        server = self.server(self, name, disk or {}, **self.options)
        self.servers = {**self.servers, alias or name: server}
        server.service.start()

    def stop(self, name: str) -> Disk:
        """Stops a server gracefully and returns its disk."""
        self[name].node.close(timeout=LIMIT)
        return self._remove(name).disk

    def crash(self, *names: str) -> list[Disk]:
        """Stops servers at the same instant, without a switchover. Returns their disks.

        Unlike after a real crash, their leases and sessions end at once, which saves waiting.
        """
        with self.lock:
            servers = [self._remove(name) for name in names]
        for server in servers:
            # A callback that is still running can no longer change anything.
            with contextlib.suppress(tenure.OperationTimeout):
                server.service.close(timeout=0)
        for server in servers:
            server.node.close(timeout=LIMIT)
        return [server.disk for server in servers]

    def _remove(self, name: str) -> ReplicaServer:
        with self.lock:
            server: ReplicaServer = self[name]
            server.has_crashed = True
            self.servers = {other: s for other, s in self.servers.items() if other != name}
            return server

    def catch_up(self, name: str) -> None:
        """Ends a server's lag."""
        with self.lock:
            self.lagging.discard(name)
            for group in self[name].upstreams:
                self[name].pull(group)

    def __getitem__(self, name: str) -> Any:
        return self.servers[name]

    def __enter__(self) -> Database:
        return self

    def __exit__(self, *_: object) -> None:
        self.crash(*self.servers)

    def put(self, key: str, value: int) -> None:
        """Writes a value, retrying until it is acknowledged."""
        self._route(key, lambda server: server.put(key, value))

    def get(self, key: str) -> int | None:
        found: int | None = self._route(key, lambda server: server.get(key))
        return found

    def _route(self, key: str, call: Callable[[Any], Any]) -> Any:
        def attempt() -> list[Any]:
            with contextlib.suppress(tenure.Error, ConnectionError):
                return [call(self.running(next(iter(self.servers.values())).locate(key)))]
            return []

        return wait_until(attempt, f"a server to accept the request for {key}")[0]


class ReplicaDatabase(Database):
    """A database without shards, whose servers form the group ``g1``."""

    server = ReplicaServer


class Writers:
    """Threads that each write increasing numbers to their own key.

    ``written`` holds the last acknowledged number for each key.
    """

    def __init__(self, db: Database, names: list[str]) -> None:
        self.db = db
        self.written = dict.fromkeys(names, 0)
        self._stopped = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=[name]) for name in names]

    def _write(self, name: str) -> None:
        # Without pacing the writers would starve the servers' callbacks of the GIL.
        while not self._stopped.wait(0.002):
            self.db.put(name, self.written[name] + 1)
            self.written[name] += 1

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        for thread in self._threads:
            thread.join(2 * LIMIT)

    def wait_for_progress(self) -> None:
        """Waits until every thread has completed another write."""
        before = dict(self.written)
        wait_until(
            lambda: all(self.written[name] > n for name, n in before.items()),
            "each thread has written",
        )


def primaries(node: tenure.Node) -> dict[str, str | None]:
    """Returns each group's primary, by group name."""
    return {group["name"]: group["primary"] for group in node.groups.list()}


def replica_status(node: tenure.Node, name: str, group: str = "g1") -> ReplicaStatus:
    return next(r for r in node.groups.status(group)["replicas"] if r["node"] == name)


def in_sync(node: tenure.Node, group: str) -> set[str]:
    """Returns the replicas of a group that are in sync and proven."""
    replicas = node.groups.status(group)["replicas"]
    return {replica["node"] for replica in replicas if replica["in_sync"] and replica["proven"]}


def wait_healthy(node: tenure.Node, group: str = "g1") -> str:
    """Waits until a group has no problems, and returns its primary."""

    def primary() -> str | None:
        status = node.groups.status(group)
        return None if status["problems"] else status["primary"]

    return wait_until(primary, f"{group} is healthy")


def wait_registered(node: tenure.Node, *names: str) -> None:
    wait_until(lambda: {n["name"] for n in node.servers.list() if n["alive"]} >= set(names))


@contextlib.contextmanager
def two_groups(root: Path, mode: str = "sync") -> Iterator[Database]:
    """Starts four servers in two groups, g1 and g2, each of which has half of the slots."""
    with (
        Cluster(root / "ledger", 1) as cluster,
        Database(cluster.addresses, ["s1", "s2", "s3", "s4"]) as db,
    ):
        node = db["s1"].node
        wait_registered(node, *db.servers)
        node.groups.create("g1", ["s1", "s2"], mode=mode, **PATIENT)
        node.groups.create("g2", ["s3", "s4"], mode=mode, **PATIENT)
        db["s1"].shards.define(owners={"g1": f"0-{HALF}", "g2": f"{HALF + 1}-16383"})
        # Each server has its own copy of the routing table.
        for server in db.servers.values():
            wait_until(lambda s=server.shards: both_are_healthy(s), "both groups are healthy")
        for group, primary in primaries(node).items():
            wait_until(lambda g=group, s=db[primary].shards: is_open(s, g), "the gate is open")
        yield db


def is_open(shards: tenure.shards.Shards, group: str) -> bool:
    """Returns whether this server admits writes to a group."""
    with contextlib.suppress(tenure.DeniedError):
        shards.enter_group(group).leave()
        return True
    return False


def both_are_healthy(shards: tenure.shards.Shards) -> bool:
    """Returns whether this server sees two groups with shards, a primary and in-sync replicas."""
    routing = shards.routing()
    # The elections may end before the shards are defined.
    return len(routing.groups) == len(routing.ranges) == 2 and all(
        g.primary and all(r.in_sync for r in g.replicas) for g in routing.groups
    )


def both_have_primaries(node: tenure.Node) -> bool:
    """Returns whether both groups have a primary."""
    found = primaries(node)
    return len(found) == 2 and all(found.values())
