"""Starts and controls kvgate servers, for the demo and for the server's tests."""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import redis
from typing_extensions import Self

ROOT = Path(__file__).resolve().parents[3]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
BINARY = Path(os.environ.get("KVGATE", TARGET / "kvgate" / "kvgate"))
BLOCKED = "master lease expired"
UNCERTAIN = "UNCERTAIN"
READY = re.compile(r"ready on port (\d+)\n")
_ports = itertools.count(10_000 + os.getpid() % 220 * 100)


def node_id(name: str) -> str:
    """Returns a server's Redis Cluster node ID: 40 hex digits hashed (FNV-1a) from its name."""
    digits = ""
    for part in "123":
        value = 0xCBF29CE484222325
        for byte in (part + name).encode():
            value = (value ^ byte) * 0x100000001B3 % 2**64
        digits += f"{value:016x}"
    return digits[:40]


def free_port() -> int:
    """Returns an unused port.

    The port is below the ephemeral range and is reserved against other callers of this function,
    so it is still free when a server restarts.
    """
    while True:
        port = next(_ports)
        with (
            socket.socket() as probe,
            socket.socket(socket.AF_UNIX) as reservation,
            contextlib.suppress(OSError),
        ):
            reservation.bind(f"\0kvgate-port-{port}")
            probe.bind(("127.0.0.1", port))
            reservation.detach()  # the abstract socket stays bound until this process exits
            return port


def start_all(servers: Iterable[Server]) -> None:
    """Starts servers concurrently, because an embedded cluster member may wait for its peers."""
    with ThreadPoolExecutor() as pool:
        list(pool.map(Server.start, servers))


def wait_until(condition: Callable[[], Any], seconds: float = 60.0, what: str = "") -> Any:
    """Polls until ``condition`` returns a true value. Returns that value."""
    deadline = time.monotonic() + seconds
    while True:
        value = condition()
        if value:
            return value
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out after {seconds} s waiting for {what or condition}")
        time.sleep(0.005)


class Position(NamedTuple):
    """The end of a server's log. The offset is a RocksDB sequence number."""

    epoch: int
    offset: int

    def __str__(self) -> str:
        return f"{self.epoch}:{self.offset}"


class HeartbeatReply(NamedTuple):
    """An ``OK`` or ``DENIED`` reply to a heartbeat that carried a nonce."""

    accepted: bool
    next_nonce: int
    reason: str


class Server:
    """One kvgate process with its own data directory."""

    def __init__(
        self, directory: Path, name: str = "a", tenure: Sequence[str] = (), **settings: str
    ) -> None:
        self.directory = directory
        self.database = directory / "data/db"
        self.name = name
        self.id = node_id(name)
        self.settings = {"cluster-enabled": "yes", "master-lease-mode": "block-write"}
        self.settings.update({key.replace("_", "-"): value for key, value in settings.items()})
        self.host = "127.0.0.1"
        self.has_controller = False  # if not, the server starts as the primary of version 0
        self.prefix: list[str] = []  # prefix of the command line
        self.tenure = tenure  # "name=value" settings of the library
        self.process: subprocess.Popen[bytes] | None = None
        self.port = 0
        self.starts = 0

    def start(self) -> Self:
        self.directory.mkdir(parents=True, exist_ok=True)
        self.starts += 1
        self.port = self.port or free_port()
        self.log = self.directory / f"log.{self.starts}"
        arguments = [
            *self.prefix,
            str(BINARY),
            "--port",
            str(self.port),
            "--dir",
            str(self.directory / "data"),
        ]
        arguments += ["--logfile", str(self.log)]
        for key, value in self.settings.items():
            arguments += [f"--{key}", value]
        for pair in self.tenure:
            arguments += ["--tenure", pair]
        self.process = subprocess.Popen(arguments, stdin=subprocess.DEVNULL)
        self.port = int(wait_until(self._ready_port, 60, f"{self.name} ready").group(1))
        if (
            self.settings["cluster-enabled"] == "yes"
            and self.starts == 1
            and not self.has_controller
            and "replica-group" not in self.settings
        ):
            self.command("CLUSTERX", "SETNODEID", self.id)
            self.set_nodes(0, (self, "master"))
        return self

    def _ready_port(self) -> re.Match[str] | None:
        if self.process is not None and self.process.poll() not in (None, 0):
            raise RuntimeError(f"kvgate exited with {self.process.returncode}: {self.log_text()}")
        return READY.search(self.log_text())

    def log_text(self) -> str:
        return self.log.read_text() if self.log.exists() else ""

    def client(self, **options: Any) -> redis.Redis:
        """Returns a single-connection client that never retries a command."""
        options.setdefault("socket_timeout", 60)
        retry = redis.retry.Retry(redis.backoff.NoBackoff(), 0)
        return redis.Redis(
            self.host, self.port, single_connection_client=True, retry=retry, **options
        )

    def command(self, *arguments: Any) -> Any:
        with self.client() as client:
            return client.execute_command(*arguments)

    def set_nodes(self, version: int, *nodes: tuple[Server, str]) -> None:
        """Sends the server a topology. The first node is the primary and owns all slots."""
        primary = nodes[0][0]
        lines = []
        for server, role in nodes:
            primary_id = "-" if role == "master" else primary.id
            slots = " 0-16383" if role == "master" else ""
            lines.append(f"{server.id} {server.host} {server.port} {role} {primary_id}{slots}")
        self.command("CLUSTERX", "SETNODES", "\n".join(lines), version)

    def info(self, section: str) -> dict[str, Any]:
        with self.client() as client:
            return dict(client.info(section))

    def lease(self) -> dict[str, Any]:
        return self.info("lease")

    def sequence(self) -> int:
        return int(self.info("keyspace")["sequence"])

    def position(self) -> Position:
        return Position(*map(int, self.command("LOGPOSITION")))

    def nonce(self, epoch: int) -> int:
        """Returns a new nonce, from the reply to a heartbeat that grants nothing."""
        return self.heartbeat(epoch, 1_000, nonce=0).next_nonce

    def heartbeat(self, epoch: int, ttl_ms: int, nonce: int | None = None) -> HeartbeatReply:
        """Grants or renews the lease until ``ttl_ms`` after the nonce was issued.

        The heartbeat's version is the epoch minus 1. Raises any error reply but ``DENIED``.
        """
        if nonce is None:
            nonce = self.nonce(epoch)
        try:
            reply = self.command(
                "CLUSTERX", "HEARTBEAT", self.id, ttl_ms, epoch - 1, "NONCE", nonce
            ).decode()
        except redis.ResponseError as error:
            reply = str(error)
            if not reply.startswith("DENIED "):
                raise
        kind, next_nonce, *reason = reply.split(" ")
        return HeartbeatReply(kind == "OK", int(next_nonce), " ".join(reason))

    def replication(self) -> dict[str, Any]:
        return self.info("replication")

    def grant_lease(self, epoch: int, ttl_ms: int = 60_000) -> None:
        """Grants the lease and waits until the epoch record is in the database.

        After that, only clients write to the database.
        """
        reply = self.heartbeat(epoch, ttl_ms)
        if not reply.accepted:
            raise RuntimeError(f"cannot grant the lease to {self.name}: {reply.reason}")
        wait_until(lambda: self.replication()["log_epoch"] == epoch, 60, "the epoch record")

    def stop(self) -> int:
        """Shuts the server down gracefully and returns its exit status."""
        if self.process is None:
            return 0
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGCONT)
            self.process.terminate()
        status = self.process.wait(60)
        self.process = None
        return status

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait(30)
            self.process = None

    def freeze(self) -> None:
        """Stops the process (SIGSTOP) and waits until it is stopped."""
        assert self.process is not None
        self.process.send_signal(signal.SIGSTOP)
        stat = Path(f"/proc/{self.process.pid}/stat")
        wait_until(lambda: stat.read_text().rsplit(")", 1)[1].split()[0] == "T", what="stopped")

    def thaw(self) -> None:
        assert self.process is not None
        self.process.send_signal(signal.SIGCONT)


class Granter:
    """A controller's heartbeat loop for one server. Renews the lease until stopped."""

    def __init__(self, server: Server, epoch: int, ttl_ms: int) -> None:
        self.server = server
        self.epoch = epoch
        self.ttl_ms = ttl_ms
        # Upper bound on the lease's expiry, on this process's clock. The TTL counts from the nonce,
        # which the server issued before the heartbeat was sent.
        self.lease_expiry = 0.0
        self._nonce = 0
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> Self:
        """Starts the loop. Returns once the lease is granted."""
        wait_until(self._renew, what=f"the lease of {self.server.name}")
        self._thread.start()
        return self

    def _renew(self) -> bool:
        self.lease_expiry = time.monotonic() + self.ttl_ms / 1000
        reply = self.server.heartbeat(self.epoch, self.ttl_ms, self._nonce)
        self._nonce = reply.next_nonce
        return reply.accepted

    def _run(self) -> None:
        # The heartbeats stop once the server is unreachable.
        with contextlib.suppress(redis.RedisError, OSError):
            while not self._stop.wait(self.ttl_ms / 5000):
                self._renew()

    def stop(self) -> None:
        self._stop.set()
        if self._thread.is_alive():
            self._thread.join(30)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()
