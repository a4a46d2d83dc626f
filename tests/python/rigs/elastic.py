"""A sharded cluster: groups of kvgate servers whose slots are assigned by a Tenure ledger.

with ElasticCluster(directory, ["127.0.0.1:7001"]) as cluster:
    cluster.add_group("g1", ["a", "b"], "0-8191")
    cluster.add_group("g2", ["c", "d"], "8192-16383")
    cluster.finish(cluster.migrate("0-99", to="g2"))
"""

from __future__ import annotations

import contextlib
import itertools
import random
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import redis
from kvgate import Server, start_all, wait_until
from redis.cluster import ClusterNode
from typing_extensions import Self

import tenure
from tenure.replica import GroupStatus
from tenure.shards import MigrationStatus

SLOTS = 16_384
HOLD_LIMIT = 300.0
"""Seconds for which a migration can be held in one step. No test may run longer."""


class ElasticCluster:
    """The servers, and an operator's connection to the ledger.

    ``group_settings`` apply to every group. ``settings`` are kvgate's.
    """

    def __init__(
        self,
        directory: Path,
        ledger: Sequence[str],
        tenure_settings: Sequence[str] = (),
        group_settings: Mapping[str, Any] | None = None,
        **settings: str,
    ) -> None:
        self.directory = directory
        self.ledger = ",".join(ledger)
        self.tenure_settings = tenure_settings
        self.group_settings = {"min_in_sync": 1, **(group_settings or {})}
        self.settings = {
            "cluster_enabled": "no",
            "master_lease_mode": "disabled",
            "shards": "yes",
            "sync_writes": "yes",
            "workers": "4",
            **settings,
        }
        self.servers: dict[str, Server] = {}
        # Use a long timeout: the outcome of a command that times out is unknown.
        self.operator = tenure.connect(self.ledger, request_timeout=30.0)
        self.shards = self.operator.shards()
        self._owners: dict[str, str] = {}

    def __enter__(self) -> Self:
        self.operator.wait_ready(timeout=60)
        return self

    def __exit__(self, *_: object) -> None:
        for server in self.servers.values():
            server.kill()
        with contextlib.suppress(tenure.Error):
            self.operator.close()

    def start(self, *names: str) -> None:
        """Starts servers. Returns once they are registered with the ledger."""
        for name in names:
            options = [f"node_id={name}", f"connect={self.ledger}", *self.tenure_settings]
            self.servers[name] = Server(self.directory / name, name, options, **self.settings)
        start_all(self.servers[name] for name in names)

        def registered() -> set[str]:
            return {node["name"] for node in self.operator.servers.list() if node["alive"]}

        wait_until(lambda: set(names) <= registered(), 60, f"{names} to be registered")

    def running(self) -> list[Server]:
        return [server for server in self.servers.values() if server.process is not None]

    def add_group(
        self, name: str, replicas: Sequence[str], slots: str | None = None, mode: str = "sync"
    ) -> None:
        """Starts the servers of a new group and waits until it has a primary.

        The group that has the last slot completes the declaration of the owners.
        """
        self.start(*replicas)
        self.operator.groups.create(name, replicas, mode=mode, **self.group_settings)
        if slots:
            self._owners[name] = slots
            if slots.endswith(f"-{SLOTS - 1}"):
                self.shards.define(SLOTS, self._owners)
        self.wait_primary(name)

    def group(self, name: str) -> GroupStatus:
        return self.operator.groups.status(name)

    def wait_primary(self, group: str, other_than: str = "") -> Server:
        """Waits until the group has a primary that serves writes, and returns it."""

        def serving() -> Server | None:
            name = self.group(group)["primary"]
            # A killed server remains listed as the primary until its lease expires.
            found = self.servers.get(name or "")
            if found is None or name == other_than:
                return None
            with contextlib.suppress(redis.RedisError, OSError):
                return found if found.info("shards")["is_primary"] else None
            return None

        server: Server = wait_until(serving, 120, f"a primary of {group}")
        return server

    def replicas(self, group: str, other_than: str = "") -> list[Server]:
        """Returns the servers of a group."""
        names = [replica["node"] for replica in self.group(group)["replicas"]]
        return [self.servers[name] for name in names if name != other_than]

    def in_sync(self, group: str) -> set[str]:
        """Returns the in-sync replicas, except those that are unproven after a restart."""
        replicas = self.group(group)["replicas"]
        return {replica["node"] for replica in replicas if replica["in_sync"] and replica["proven"]}

    def wait_in_sync(self, group: str) -> None:
        """Waits until all replicas of a group are in sync."""
        wait_until(
            lambda: len(self.in_sync(group)) == len(self.group(group)["replicas"]),
            120,
            f"{group} to be in sync",
        )

    def evacuate(self, name: str, timeout: float) -> None:
        """Evacuates a server, and waits until it is no longer a primary."""
        self.operator.servers.evacuate(name)
        self.operator.servers.wait(name, timeout=timeout)

    def decommission(self, name: str, timeout: float) -> None:
        """Decommissions a server, and waits until it has been replaced."""
        self.operator.servers.decommission(name)
        self.operator.servers.wait(name, timeout=timeout)

    def recover(self) -> None:
        """Restarts killed servers, restores evacuated ones, and waits for healthy groups."""
        for node in self.operator.servers.list():
            if node["state"] == "evacuating":
                self.operator.servers.restore(node["name"])
        groups = [group["name"] for group in self.operator.groups.list()]
        for server in [server for group in groups for server in self.replicas(group)]:
            if server.process is None:
                server.start()
        wait_until(lambda: not self.shards.migrations()["open"], 120, "all migrations to finish")
        for group in groups:
            self.wait_in_sync(group)
            self.wait_primary(group)

    def assign(self, group: str, first: int, last: int) -> None:
        """Migrates the slots in the range that the group does not already own."""
        others = [
            f"{max(first, r['first'])}-{min(last, r['last'])}"
            for r in self.shards.ranges()
            if r["group"] != group and r["first"] <= last and first <= r["last"]
        ]
        if others:
            self.finish(self.migrate(",".join(others), group))

    def owner(self, slot: int) -> str:
        """Returns the group that owns a slot."""
        ranges = self.shards.ranges()
        return str(next(r["group"] for r in ranges if r["first"] <= slot <= r["last"]))

    def migrate(self, slots: str, to: str, **options: Any) -> int:
        """Starts a slot migration and returns its ID."""
        number = self.shards.migrate(slots, to, **options)
        assert number is not None, f"{to} already owns the slots {slots}"
        return number

    def row(self, number: int) -> MigrationStatus:
        """Returns the migration's record, whose ``end`` is ``None`` until it has finished."""
        migrations = self.shards.migrations()
        return next(row for row in migrations["open"] + migrations["ended"] if row["id"] == number)

    def step(self, number: int) -> str:
        """Returns the migration's current step (copy, fence or cleanup), or its outcome."""
        row = self.row(number)
        return str(row["end"] or row["step"])

    def finish(self, number: int) -> MigrationStatus:
        """Waits for a migration to finish and returns its record."""
        wait_until(lambda: self.row(number)["end"], 120, f"migration {number} to finish")
        return self.row(number)

    @contextlib.contextmanager
    def held_in(self, step: str, slots: str) -> Iterator[int]:
        """Migrates slots to another group, and holds the migration in ``step`` during the block.

        It does so by stalling the writes of the target's primary or, for the cleanup step, the
        source's primary. To hold the fence step, it also increments a counter in the first slot,
        so that something remains to be copied.
        """
        if step == "cleanup":
            with contextlib.ExitStack() as stalls:
                with self.held_in("fence", slots) as migration:
                    source_primary = self.wait_primary(self.row(migration)["from"])
                    # The cutover waits for any stalled writes, so this stall must time out.
                    stalls.enter_context(stalled(source_primary, 20.0))
                wait_until(lambda: self.step(migration) != "fence", 120, "the cutover")
                yield migration
            return
        first = int(slots.partition("-")[0])
        key = next(f"{{{n}}}" for n in itertools.count() if tenure.shards.key_slot(f"{n}") == first)
        source = self.owner(first)
        target = next(g["name"] for g in self.operator.groups.list() if g["name"] != source)
        sender, receiver = self.wait_primary(source), self.wait_primary(target)
        with contextlib.ExitStack() as stack, contextlib.ExitStack() as target_stall:
            target_stall.enter_context(stalled(receiver))
            migration = self.migrate(slots, target, max_pause=HOLD_LIMIT)
            if step == "fence":
                wait_until(lambda: sender.info("shards")["copies_out"], 120, "the copy")
                # The fence waits for this write, until the target has been stalled again.
                with stalled(sender):
                    stack.enter_context(send_nowait(sender, "INCR", key))
                    wait_until(lambda: sender.info("stats")["stalled_writes"], 120, "the write")
                    target_stall.close()
                    wait_until(lambda: self.step(migration) == "fence", 120, "the fence")
                    target_stall.enter_context(stalled(receiver))
                wait_until(lambda: not sender.info("stats")["stalled_writes"], 120, "the write")
            yield migration

    def client(self, **options: Any) -> redis.RedisCluster:
        """Returns a standard redis-py cluster client."""
        nodes = [ClusterNode(server.host, server.port) for server in self.running()]
        return redis.RedisCluster(startup_nodes=nodes, socket_timeout=HOLD_LIMIT, **options)


@contextlib.contextmanager
def send_nowait(server: Server, *arguments: object) -> Iterator[None]:
    """Sends a request without reading the reply, and disconnects after the block."""
    with server.client() as client:
        client.ping()
        client.connection.send_command(*arguments)
        yield


@contextlib.contextmanager
def stalled(server: Server, seconds: float = 3_600.0) -> Iterator[None]:
    """Stalls the server's write-ahead log during the block, for at most ``seconds``."""
    with send_nowait(server, "DEBUG", "STALL", int(1_000 * seconds)):
        wait_until(lambda: server.info("stats")["write_stalled"], 120, "the stall")
        yield


class Counters:
    """Clients that increment counters in many slots and verify each reply.

    A counter must never repeat a value or decrease, because a slot has one owner at a time and
    acknowledged writes are durable. The client library retries commands, so a counter may exceed
    its number of acknowledged increments.
    """

    def __init__(
        self, cluster: ElasticCluster, name: str = "c", keys: int = 200, clients: int = 1
    ) -> None:
        self.cluster = cluster
        self.keys = [f"{name}:{number}" for number in range(keys)]
        self.last = dict.fromkeys(self.keys, 0)
        self.lost: list[str] = []
        self.errors: list[Exception] = []
        # Completion time and latency of each increment, in seconds.
        self.times: list[tuple[float, float]] = []
        self._returned: dict[str, set[int]] = {key: set() for key in self.keys}
        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=(seed,), daemon=True) for seed in range(clients)
        ]

    def _run(self, seed: int) -> None:
        rng = random.Random(seed)
        with self.cluster.client() as client:
            while not self._stop.is_set():
                key = rng.choice(self.keys)
                floor = self.last[key]
                started = time.monotonic()
                try:
                    value = int(client.incr(key))
                # The second is not a RedisError. It means that no server has answered.
                except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
                    self.errors.append(error)
                    self._stop.wait(0.05)
                    continue
                ended = time.monotonic()
                self.times.append((ended, ended - started))
                self._record(key, floor, value)

    def _record(self, key: str, floor: int, value: int) -> None:
        """Records a reply. The counter had reached ``floor`` before the request was sent."""
        with self._lock:
            if value <= floor or value in self._returned[key]:
                self.lost.append(f"{key}: {value} after {floor}")
            self._returned[key].add(value)
            self.last[key] = max(self.last[key], value)

    def work(self, count: int = 200) -> None:
        """Waits until there are ``count`` more increments."""
        goal = len(self.times) + count
        wait_until(lambda: len(self.times) >= goal, 120, "increments")

    def check(self) -> None:
        """Verifies the final value of every counter. Call it after the clients have stopped."""
        with self.cluster.client() as client:
            for key in self.keys:
                value = int(client.get(key) or 0)
                if value < self.last[key]:
                    self.lost.append(f"{key}: {value} at the end, after {self.last[key]}")

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        self.work(1)
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join(120)
