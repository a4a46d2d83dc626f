"""A replica group of three kvgate servers, each of which embeds a Tenure cluster member.

with Trio(directory, mode="async") as trio:
    trio.servers[trio.wait_primary(NAMES)].kill()
"""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import redis
from history import Write
from kvgate import Server, free_port, start_all, wait_until
from typing_extensions import Self

import tenure
from tenure.replica import GroupStatus

NAMES = ("n1", "n2", "n3")
GROUP = "kv"
# Tenure's default for a primary's lease.
LEASE_TTL_MS = 2_000


class Trio:
    """The servers n1, n2 and n3, and an operator's connection to their cluster.

    ``mode`` is the group's replication mode, ``sync`` or ``async``. ``settings`` are kvgate's.
    """

    def __init__(
        self,
        directory: Path,
        ttl_ms: int = LEASE_TTL_MS,
        mode: str = "sync",
        names: Sequence[str] = NAMES,
        tenure_settings: Sequence[str] = (),
        **settings: str,
    ) -> None:
        self.ttl_ms = ttl_ms
        self.mode = mode
        self.addresses = {name: f"127.0.0.1:{free_port()}" for name in names}
        peers = ",".join(f"{name}={address}" for name, address in self.addresses.items())
        settings = {
            "replica_group": GROUP,
            "workers": "4",
            **settings,
        }
        self.servers = {}
        for name, address in self.addresses.items():
            member = [f"node_id={name}", f"listen={address}", f"peers={peers}", *tenure_settings]
            self.servers[name] = Server(directory / name, name, member, **settings)
        self._cleanup = contextlib.ExitStack()

    def __enter__(self) -> Self:
        """Starts the servers and creates their group."""
        with contextlib.ExitStack() as cleanup:
            for server in self.servers.values():
                cleanup.callback(server.kill)
            start_all(self.servers.values())
            # Use a long timeout: the outcome of a command that times out is unknown.
            self.operator = tenure.connect(list(self.addresses.values()), request_timeout=30.0)
            cleanup.callback(self._disconnect)
            self.operator.wait_ready(timeout=60)
            wait_until(self._registered, 60, "the servers to register")
            self.operator.groups.create(
                GROUP, list(self.servers), mode=self.mode, lease_ttl=self.ttl_ms / 1_000
            )
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def _disconnect(self) -> None:
        # The cluster may have lost its quorum.
        with contextlib.suppress(tenure.Error):
            self.operator.close(timeout=1)

    def _registered(self) -> bool:
        return set(self.servers) <= {
            node["name"] for node in self.operator.servers.list() if node["alive"]
        }

    def group(self) -> GroupStatus:
        """Returns the group's status, with each replica's position and lag."""
        return self.operator.groups.status(GROUP)

    def in_sync(self) -> set[str]:
        """Returns the in-sync replicas, except those that are unproven after a restart."""
        return {r["node"] for r in self.group()["replicas"] if r["in_sync"] and r["proven"]}

    def wait_in_sync(self) -> None:
        """Waits until all replicas are in sync."""
        wait_until(lambda: self.in_sync() == set(self.servers), 120, "all replicas to be in sync")

    def event(self, kind: str) -> dict[str, Any]:
        """Returns the latest event of a kind, such as ``failover``, from ``tenure events``."""
        command = [sys.executable, "-m", "tenure", "events", "--json", "--limit", "1000"]
        command += ["--connect", ",".join(self.addresses.values())]
        output = subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=60).stdout
        return [
            event for event in map(json.loads, output.splitlines()) if event.get("kind") == kind
        ][-1]

    def keys_on(self, name: str, writes: Sequence[Write]) -> set[str]:
        """Returns the keys of ``writes`` that a server has."""
        with self.servers[name].client() as client:
            pipeline = client.pipeline(transaction=False)
            pipeline.readonly()
            for write in writes:
                pipeline.get(write.key)
            _, *values = pipeline.execute()
        return {write.key for write, value in zip(writes, values, strict=True) if value is not None}

    def member(self, name: str) -> dict[str, Any]:
        with self.servers[name].client(socket_timeout=2) as client:
            return dict(client.info("member"))

    def leader(self, among: Sequence[str]) -> str:
        """Returns the server whose embedded member is the Raft leader, or an empty string."""
        for name in among:
            try:
                if self.member(name).get("node_cluster_role") == "leader":
                    return name
            except (redis.RedisError, OSError):
                continue
        return ""

    def primary(self, among: Sequence[str]) -> str:
        """Returns the server that acknowledges writes, or an empty name."""
        for name in among:
            try:
                with self.servers[name].client(socket_timeout=2) as client:
                    client.set("{probe}", name)
                    return name
            except (redis.RedisError, OSError):
                continue
        return ""

    def wait_primary(self, among: Sequence[str], seconds: float = 60.0) -> str:
        return str(wait_until(lambda: self.primary(among), seconds, "a primary"))

    def wait_leader(self, among: Sequence[str], seconds: float = 60.0) -> str:
        return str(wait_until(lambda: self.leader(among), seconds, "a leader"))


class Client:
    """A client that writes to the current primary.

    It writes each key once, and records each acknowledgement with its epoch.
    """

    def __init__(self, trio: Trio, number: int) -> None:
        self.trio = trio
        self.number = number
        # Other threads read this list while the client appends to it.
        self.acknowledged: list[Write] = []
        self.rejected = 0
        self.uncertain = 0
        self.unreachable = 0
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self._run, daemon=True)

    def _run(self) -> None:
        names = list(self.trio.servers)
        at = self.number % len(names)
        written = 0
        while not self.stopped.is_set():
            server = self.trio.servers[names[at]]
            try:
                with server.client(socket_timeout=1, socket_connect_timeout=1) as client:
                    while not self.stopped.is_set():
                        key = f"w{self.number}:{written}"
                        written += 1
                        sent = time.monotonic()
                        client.set(key, server.name)
                        done = time.monotonic()
                        epoch = int(client.execute_command("LASTEPOCH"))
                        self.acknowledged.append(Write(server.name, epoch, key, sent, done))
            except redis.ResponseError as error:
                if str(error).startswith("UNCERTAIN"):
                    self.uncertain += 1
                else:
                    self.rejected += 1
            except (TimeoutError, redis.RedisError, OSError):
                self.unreachable += 1
            at = (at + 1) % len(names)
            self.stopped.wait(0.01)

    def __enter__(self) -> Self:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.thread.join(60)
