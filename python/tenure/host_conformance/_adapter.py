"""The interface between the conformance kit and the database under test."""

from __future__ import annotations

import abc
import os
import signal
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tenure.shards import key_slot


@dataclass(frozen=True)
class Server:
    """The configuration of one server. It stays the same across restarts."""

    name: str
    """Node ID under which the server must connect to Tenure."""
    cluster: str
    """Address of the Tenure cluster, for the setting ``connect``."""
    group: str
    """Name of the server's replica group. A shard host does not need this name."""
    mode: str
    """The group's mode: ``sync`` or ``async``."""
    host: str
    """IP address to listen on."""
    port: int
    """Port to listen on."""
    advertised: str
    """``HOST:PORT`` that the server must pass to Tenure as the option ``address``.

    A proxy at this address forwards to the server's port. The kit uses the proxy to delay
    replication and shard copies.
    """
    directory: Path
    """Existing directory for all persistent state. The kit may roll it back between starts."""
    log: Path
    """File for the server's output, outside ``directory``."""

    @property
    def failsafe_listen(self) -> str:
        """Value for the node setting ``failsafe_listen``: a free port on :attr:`host`."""
        return f"{self.host}:0"

    def spawn(self, *command: object) -> subprocess.Popen[bytes]:
        """Starts a command, with its output appended to :attr:`log`.

        ``TENURE_CONNECT`` is set to :attr:`cluster`. The arguments are converted with ``str``.
        """
        with self.log.open("ab") as log:
            return subprocess.Popen(  # noqa: S603
                [str(argument) for argument in command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={**os.environ, "TENURE_CONNECT": self.cluster},
            )


class Adapter(abc.ABC):
    """Starts the database's servers, and writes and reads keys.

    ``write`` and ``read`` may be called from any thread. They must talk only to the given server,
    without following redirects, and must time out after a few seconds. Keys and values are short
    ASCII strings without spaces.
    """

    modes: Sequence[str] = ("sync", "async")
    """The modes to test. The host must declare each of them."""
    shards: int = 0
    """Number of shards of a ``ShardHost``, at least 8; 0 for a ``ReplicaHost``."""

    @abc.abstractmethod
    def start(self, server: Server) -> subprocess.Popen[bytes]:
        """Starts a server in the foreground, usually with :meth:`Server.spawn`.

        Do not wait for the server to become ready: the Tenure cluster may be unreachable.
        """

    def stop(self, process: subprocess.Popen[bytes]) -> None:
        """Kills a server as in a crash. Override it if the server has child processes."""
        process.kill()

    def pause(self, process: subprocess.Popen[bytes]) -> None:
        """Suspends a server with SIGSTOP. Override it if the server has child processes."""
        process.send_signal(signal.SIGSTOP)

    def resume(self, process: subprocess.Popen[bytes]) -> None:
        """Resumes a server after :meth:`pause`."""
        process.send_signal(signal.SIGCONT)

    @abc.abstractmethod
    def write(self, server: Server, key: str, value: str) -> None:
        """Writes a key. Returns only if the server acknowledged the write; raises otherwise."""

    @abc.abstractmethod
    def read(self, server: Server, key: str) -> str | None:
        """Returns a key's value, or ``None`` if it does not exist. Raises on any error."""

    def shard(self, key: str) -> int:
        """Returns the shard of a key. The default is its Redis Cluster hash slot."""
        return key_slot(key)
