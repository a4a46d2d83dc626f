"""A replica group of three kvgate servers, which are clients of a separate Tenure cluster."""

from __future__ import annotations

import contextlib
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import redis
from kvgate import TARGET, Server, start_all, wait_until
from ledger import Ledger

COMMAND = [str(TARGET / "debug/tenure")]
GROUP = "kv"
NAMES = ("a", "b", "c")
# Tenure's default for a primary's lease.
LEASE_TTL_S = 2


def write(client: redis.Redis, key: str = "probe") -> bool:
    """Returns whether the server acknowledges a write."""
    try:
        client.set(key, 1)
    except redis.ResponseError:
        return False
    return True


class ReplicaGroup:
    """The servers and the cluster. ``mode`` is ``sync`` or ``async``."""

    def __init__(self, directory: Path, mode: str, *, failsafe: bool = True) -> None:
        self.mode = mode
        self.failsafe = failsafe
        self.ledger = Ledger(directory / "tenure", COMMAND)
        self.addresses = ",".join(self.ledger.addresses)
        settings = [f"connect={self.addresses}"]
        if failsafe:
            settings.append("failsafe_listen=127.0.0.1:0")
        self.servers = [
            Server(
                directory / name,
                name,
                [f"node_id={name}", *settings],
                replica_group=GROUP,
                # By default a write waits for a closed gate, which would hide a short closure.
                shards_wait_ms="0",
            )
            for name in NAMES
        ]

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Starts the cluster and the servers, and creates the group."""
        with self.ledger, contextlib.ExitStack() as cleanup:
            for server in self.servers:
                cleanup.callback(server.kill)
            start_all(self.servers)
            replicas = f"--replicas={','.join(NAMES)}"
            self.tenure("group", "create", GROUP, replicas, f"--mode={self.mode}", "--wait")
            self.wait_until_healthy()
            yield

    def tenure(self, *arguments: str) -> str:
        """Runs the ``tenure`` command, and returns its output."""
        options = [f"--connect={self.addresses}", "--set=request_timeout_ms=30000"]
        result = subprocess.run(
            [*COMMAND, *options, *arguments], capture_output=True, text=True, check=False
        )
        if result.returncode != 0:
            raise RuntimeError(f"{' '.join(arguments)} failed: {result.stdout}{result.stderr}")
        return result.stdout

    def wait_until_healthy(self) -> None:
        def is_healthy() -> bool:
            status = json.loads(self.tenure("group", "status", GROUP, "--wait", "--json"))
            return (
                status["failsafe"] == ("armed" if self.failsafe else "off")
                and not status["problems"]
                and all(replica["in_sync"] and replica["proven"] for replica in status["replicas"])
            )

        wait_until(is_healthy, 60, "a healthy group")

    def primary(self) -> Server:
        """Waits until a running server acknowledges a write, and returns that server."""

        def writable() -> Server | None:
            for server in self.servers:
                if server.process is not None:
                    with server.client() as client:
                        if write(client):
                            return server
            return None

        return wait_until(writable, 60, "a primary")
