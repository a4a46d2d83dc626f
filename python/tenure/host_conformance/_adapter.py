"""The interface between the conformance kit and the database under test."""

from __future__ import annotations

import abc
import contextlib
import os
import resource
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from tenure.errors import UnsupportedError
from tenure.shards import key_slot


@dataclass(frozen=True)
class Server:
    """The configuration of one server. It stays the same across restarts.

    The checks of a heartbeat lease have no Tenure cluster and no proxy. In them, ``cluster``,
    ``group`` and ``mode`` are empty, and ``advertised`` is the server's own address.
    """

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

        ``TENURE_CONNECT`` is set to :attr:`cluster`, and ``TENURE_CONFIG`` is empty. The arguments
        are converted with ``str``.
        The process ignores SIGXFSZ, so that :meth:`Adapter.failed_disk` does not kill it.
        """
        with self.log.open("ab") as log:
            return subprocess.Popen(  # noqa: S603
                ["/bin/sh", "-c", 'trap "" XFSZ; exec "$@"', "sh", *map(str, command)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={**os.environ, "TENURE_CONNECT": self.cluster, "TENURE_CONFIG": ""},
            )


class BaseAdapter(abc.ABC):
    """Controls a server's process. It is the base class of all adapters."""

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


class Adapter(BaseAdapter):
    """Starts the database's servers, and writes and reads keys.

    ``write`` and ``read`` may be called from any thread. They must talk only to the given server,
    without following redirects, and must time out after a few seconds. Keys and values are ASCII
    strings without spaces.
    """

    modes: Sequence[str] = ("sync", "async")
    """The modes to test. The host must declare each of them."""
    shards: int = 0
    """Number of shards of a ``ShardHost``, at least 8; 0 for a ``ReplicaHost``."""
    max_value_size: int = 8000
    """Length of the values with which the kit fills socket buffers. Other values are short."""
    has_disk: bool = True
    """Whether writes depend on a disk. If not, the check ``failed_disk`` does not apply."""
    patience: float = 40.0
    """Seconds for which a server may make no progress although the rest of the system does.

    It must exceed the server's own delays, such as its sleeps between attempts to reconnect.
    """

    def shut_down(self, process: subprocess.Popen[bytes]) -> None:
        """Starts a graceful shutdown, as SIGTERM does. Optional: it enables one check."""
        raise NotImplementedError

    @contextlib.contextmanager
    def failed_disk(self, server: Server, process: subprocess.Popen[bytes]) -> Iterator[None]:  # noqa: ARG002
        """Makes a server's writes to its disk fail. The kit kills the server before the block ends.

        The default sets the process's file size limit to 0. Override it if the server writes from
        other processes or through ``mmap``.
        """
        if sys.platform == "linux":
            resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (0, 0))
        else:
            raise UnsupportedError("cannot fail a disk: that requires Linux; override failed_disk")
        yield

    @abc.abstractmethod
    def write(self, server: Server, key: str, value: str) -> None:
        """Writes a key. Returns only if the server acknowledged the write; raises otherwise."""

    @abc.abstractmethod
    def read(self, server: Server, key: str) -> str | None:
        """Returns a key's value, or ``None`` if it does not exist. Raises on any error."""

    def delete(self, server: Server, key: str) -> None:
        """Deletes a key. Optional: a host that overrides it gets stricter checks."""
        raise NotImplementedError

    def delete_all(self, server: Server) -> None:
        """Deletes all that a client can, like ``FLUSHALL``. Optional: it enables one check."""
        raise NotImplementedError

    def rewind(self, server: Server) -> None:
        """Makes a running replica load a copy of its data that lacks the last write.

        The replica must take the path of a full resynchronization, and have finished when this
        returns. Optional: it enables one check.
        """
        raise NotImplementedError

    def long_request(self, server: Server, seconds: float) -> None:
        """Sends a request that keeps its permit for some time, but blocks no other request.

        Optional: together with :meth:`invalid_request`, it enables one check.
        """
        raise NotImplementedError

    def invalid_request(self, server: Server) -> None:
        """Sends a write that the server rejects as late as it can, such as one of a wrong type.

        It may raise. Optional: together with :meth:`long_request`, it enables one check.
        """
        raise NotImplementedError

    def hung_disk(self, server: Server) -> contextlib.AbstractContextManager[None]:
        """Blocks a server's writes to its disk during a block. Optional: it enables one check."""
        raise NotImplementedError

    def shard(self, key: str) -> int:
        """Returns the shard of a key. The default is its Redis Cluster hash slot."""
        return key_slot(key)


def implements(adapter: BaseAdapter, method: str, interface: type = Adapter) -> bool:
    """Returns whether an adapter overrides an optional method of its interface."""
    return getattr(type(adapter), method) is not getattr(interface, method)
