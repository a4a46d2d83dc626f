"""Sharded key-value database in the memory of one process.

Each server is a client of the cluster, with its own node. Replication uses function calls::

    with two_groups(tmp_path) as db:
        db.put("key", 1)
        assert db.get("key") == 1

Replication logs are not stored: a replica keeps only its log position and its shards' data.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import itertools
import threading
from collections.abc import Iterator
from pathlib import Path
from types import TracebackType
from typing import Any

import tenure
from cluster import Cluster
from waiting import LIMIT, scaled, wait_until

PATIENT: dict[str, Any] = {"lease_ttl": scaled(10.0), "lag": scaled(5.0)}
"""Options under which a server keeps its leases through a stall of a second."""


HALF = 8191
"""Last slot of the first group."""


@dataclasses.dataclass
class Shard:
    """A shard's data, and the ID of the migration that copied it here."""

    values: dict[str, int] = dataclasses.field(default_factory=dict)
    origin: int = 0


@dataclasses.dataclass
class Replica:
    """One server's replica of a group."""

    epoch: int = 0
    """Highest epoch seen."""
    primary: str = ""
    """Server that this replica follows. Empty on the primary."""
    position: int = 0
    shards: dict[int, Shard] = dataclasses.field(default_factory=dict)

    def copy(self) -> dict[int, Shard]:
        return {n: Shard(dict(s.values), s.origin) for n, s in self.shards.items()}


class Server:
    """Database server with one node. Implements the shard host callbacks.

    ``replicas`` is the state recovered from its disk.
    """

    def __init__(
        self, db: Database, name: str, addresses: str, replicas: dict[str, Replica], **options: Any
    ) -> None:
        self.db, self.name, self.replicas = db, name, replicas
        self.unparked = threading.Condition()
        self.node = tenure.connect(
            addresses,
            node_id=name,
            gate_refresh_window=10.0,
            session_ttl=scaled(10.0),
            request_timeout=LIMIT,
        )
        self.node.wait_ready(timeout=LIMIT)
        options = {**PATIENT, "groups": list(replicas), **options}
        self.shards = self.node.shards(self, address=f"{name}:1", **options)

    def replica(self, group: str) -> Replica:
        return self.replicas.setdefault(group, Replica())

    # Shard host callbacks.

    def follow(self, group, primary, address, epoch):
        assert address == f"{primary}:1"
        with self.db.lock:
            local, source = self.replica(group), self.db.running(primary).replica(group)
            if epoch < local.epoch:
                raise tenure.FencedError("stale epoch", token=local.epoch)
            local.epoch, local.primary = epoch, primary
            local.position, local.shards = source.position, source.copy()

    def lead(self, group, epoch, timeout):
        with self.db.lock:
            local = self.replica(group)
            if epoch < local.epoch:
                raise tenure.FencedError("stale epoch", token=local.epoch)
            local.epoch, local.primary = epoch, ""
        if not self.confirmed(group, local.position):
            raise TimeoutError

    def position(self, group):
        return self.replica(group).position

    def acked(self, group, node):
        with self.db.lock:
            remote = self.db.running(node).replica(group)
            follows = remote.primary == self.name and remote.epoch == self.replica(group).epoch
            return remote.position if follows else 0

    def copy_begin(self, copy):
        self.send(copy)

    def copy_poll(self, copy):
        return tenure.shards.CopyProgress(done=1, total=1)

    def copy_finish(self, copy, position, timeout):
        assert position <= self.position(copy.source)
        self.send(copy)

    def copy_cancel(self, copy):
        pass

    def unpark(self, shards):
        with self.unparked:
            self.unparked.notify_all()

    def drop_shards(self, group, shards, upto):
        def drop(data: dict[int, Shard]) -> None:
            for number in [n for n in data if any(n in shard_range for shard_range in shards)]:
                if data[number].origin <= upto:
                    del data[number]

        with self.shards.enter_group(group) as permit:
            self.commit(group, permit, drop)

    def drop_group(self, group):
        with self.db.lock:
            self.replicas.pop(group, None)

    # Helpers for the callbacks and for clients.

    def commit(
        self, group: str, permit: tenure.Permit, change: Any, check: Any = lambda: None
    ) -> None:
        """Applies a change on the primary and its replicas, and waits for acknowledgements."""
        with self.db.lock:
            local, epoch = self.replica(group), permit.epoch
            if local.epoch != epoch or local.primary:
                raise tenure.FencedError("another server is the primary", token=local.epoch)
            check()
            change(local.shards)
            local.position += 1
            position = local.position
            for server in self.db.servers.values():
                remote = server.replicas.get(group)
                if remote and (remote.primary, remote.epoch) == (self.name, epoch):
                    change(remote.shards)
                    remote.position = position

        def acknowledged() -> bool:
            if not permit.precommit():
                raise tenure.UncertainError("this server is no longer the primary")
            return self.confirmed(group, position)

        wait_until(acknowledged, f"the replicas of {group} acknowledge")

    def confirmed(self, group: str, position: int) -> bool:
        """Returns whether all required replicas have acknowledged ``position``."""
        with contextlib.suppress(tenure.UnavailableError, ConnectionError):
            return all(self.acked(group, m) >= position for m in self.shards.acks(group))
        return False

    def send(self, copy: tenure.shards.ShardCopy) -> None:
        """Sends shards to the primary of the target group."""
        with self.db.lock:
            source = self.replica(copy.source).copy()
        data = {
            n: s for n, s in source.items() if any(n in shard_range for shard_range in copy.shards)
        }
        self.db.running(copy.target).receive(copy, data)

    def receive(self, copy: tenure.shards.ShardCopy, data: dict[int, Shard]) -> None:
        def install(local: dict[int, Shard]) -> None:
            for number in itertools.chain(*copy.shards):
                local.pop(number, None)
            local.update({n: Shard(dict(s.values), copy.id) for n, s in data.items()})

        with self.shards.enter_group(copy.to) as permit:
            # The check and the write must happen under the same lock.
            may_copy = functools.partial(self.shards.may_copy, copy.id, copy.epoch)
            self.commit(copy.to, permit, install, may_copy)

    def put(self, shard: int, key: str, value: int) -> None:
        """Writes a value. Returning without an exception acknowledges the write."""

        def write(data: dict[int, Shard]) -> None:
            data.setdefault(shard, Shard()).values[key] = value

        with self.shards.enter(shard) as permit:
            self.commit(self.shards.locate(shard).group, permit, write)

    def get(self, shard: int, key: str) -> int | None:
        """Reads a value as the owner of its shard."""
        before = self.shards.check(shard)
        with self.db.lock:
            found = self.replica(self.shards.locate(shard).group).shards.get(shard, Shard())
            value = found.values.get(key)
        if self.shards.check(shard) != before:
            raise tenure.DeniedError("the shard was handed over", reason="away")
        return value


class Database:
    """The servers, and a client that routes each key to the server that owns it."""

    server = Server

    def __init__(self, addresses: list[str], names: list[str], **options: Any) -> None:
        self.addresses, self.options = addresses, options
        self.lock = threading.RLock()
        # Copy-on-write, because writers iterate over it while servers start and stop.
        self.servers: dict[str, Server] = {}
        for name in names:
            self.start(name)

    def running(self, name: str) -> Server:
        server = self.servers.get(name)
        if server is None:
            raise ConnectionError(f"{name} is not running")
        return server

    def start(self, name: str, disk: dict[str, Replica] | None = None) -> None:
        """Starts a server, with an empty disk or the state that :meth:`stop` returned."""
        server = self.server(self, name, ",".join(self.addresses), disk or {}, **self.options)
        self.servers = {**self.servers, name: server}

    def stop(self, name: str) -> dict[str, Replica]:
        """Stops a server and returns its disk state."""
        server = self.servers[name]
        self.servers = {other: s for other, s in self.servers.items() if other != name}
        server.node.close(timeout=LIMIT)
        return server.replicas

    def __getitem__(self, name: str) -> Server:
        return self.servers[name]

    def __enter__(self) -> Database:
        return self

    def __exit__(
        self, _kind: type[BaseException] | None, _error: object, _trace: TracebackType | None
    ) -> None:
        for name in list(self.servers):
            self.stop(name)

    def put(self, key: str, value: int) -> None:
        """Writes a value, retrying until it is acknowledged."""
        self._route(key, lambda server, shard: server.put(shard, key, value))

    def get(self, key: str) -> int | None:
        found: int | None = self._route(key, lambda server, shard: server.get(shard, key))
        return found

    def _route(self, key: str, call: Any) -> Any:
        shard = tenure.shards.key_slot(key)

        def attempt() -> list[Any]:
            server = next(iter(self.servers.values()))
            try:
                server = self.running(server.shards.locate(shard).node)
                return [call(server, shard)]
            except tenure.DeniedError as error:
                if error.reason == "frozen":
                    with server.unparked:
                        server.unparked.wait(0.05)
            except (tenure.Error, ConnectionError):
                pass
            return []

        return wait_until(attempt, f"a server to accept the request for {key}")[0]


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


def primaries(shards: tenure.shards.Shards) -> dict[str, str | None]:
    """Returns each group's primary, by group name."""
    return {group["name"]: group["primary"] for group in shards.groups()}


def in_sync(shards: tenure.shards.Shards, group: str) -> set[str]:
    """Returns the in-sync replicas of a group."""
    (found,) = [g for g in shards.groups() if g["name"] == group]
    return {m["node"] for m in found["replicas"] if m["in_sync"]}


@contextlib.contextmanager
def two_groups(root: Path) -> Iterator[Database]:
    """Starts four servers in two groups, g1 and g2, each of which has half of the slots."""
    with (
        Cluster(root / "ledger", 1) as cluster,
        Database(cluster.addresses, ["s1", "s2", "s3", "s4"]) as db,
    ):
        shards = db["s1"].shards
        shards.define()
        wait_until(lambda: len(shards.nodes()) == 4, "all servers are registered")
        for group, replicas, slots in (
            ("g1", ["s1", "s2"], f"0-{HALF}"),
            ("g2", ["s3", "s4"], f"{HALF + 1}-16383"),
        ):
            shards.execute(group=group, replicas=replicas, size=2, min_in_sync=1, shards=slots)
        # Each server has its own copy of the routing table.
        for server in db.servers.values():
            wait_until(lambda s=server.shards: both_have_primaries(s), "both groups have a primary")
            wait_until(lambda s=server.shards: in_sync(s, "g1") == {"s1", "s2"}, "g1 is in sync")
            wait_until(lambda s=server.shards: in_sync(s, "g2") == {"s3", "s4"}, "g2 is in sync")
        yield db


def both_have_primaries(shards: tenure.shards.Shards) -> bool:
    """Returns whether both groups have a primary."""
    found = primaries(shards)
    return len(found) == 2 and all(found.values())
