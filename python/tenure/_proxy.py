"""Network partitions for :class:`tenure.testing.Cluster`, without privileges.

Each member advertises the address of a TCP proxy that forwards to its real port. To simulate a
partition, the proxy must know which member is calling, but all callers connect to the same address.
The proxy therefore searches ``/proc`` for the process that owns the connection's socket.
Partitions are thus available only on Linux.
"""

from __future__ import annotations

import contextlib
import functools
import os
import socket
import sys
import threading
from collections.abc import Callable, Iterable
from pathlib import Path

from tenure.errors import UnsupportedError


def _loopback_host() -> str:
    """Returns a loopback address: one derived from the PID on Linux, and 127.0.0.1 elsewhere.

    A member's port is unbound while the member is not running. Other test processes use other
    addresses on Linux, so they cannot take that port in the meantime.
    """
    high, middle, low = os.getpid().to_bytes(3, "big")
    return f"127.{128 + high}.{middle}.{low}" if sys.platform == "linux" else "127.0.0.1"


def _require_linux() -> None:
    if sys.platform != "linux":
        raise UnsupportedError(
            "cannot partition the cluster: partitions require Linux; use pause() or kill()"
        )


def _free_port(host: str) -> socket.socket:
    return socket.create_server((host, 0))


def _spawn(target: Callable[..., None], *args: object) -> None:
    threading.Thread(target=target, args=args, name="tenure-proxy", daemon=True).start()


def _socket_links(source_port: int, target_port: int) -> set[str]:
    """Identifies the caller's socket of a local connection, as ``socket:[INODE]`` strings.

    The links in ``/proc/PID/fd`` point to strings of that form.
    """
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
    return {
        f"socket:[{row[9]}]"
        for row in rows
        if row[1].endswith(f":{source_port:04X}") and row[2].endswith(f":{target_port:04X}")
    }


def _open_files(pid: int) -> set[str]:
    links = set()
    # The process may exit, or close a file, at any time.
    with contextlib.suppress(OSError):
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            with contextlib.suppress(OSError):
                links.add(os.readlink(descriptor))
    return links


class Network:
    """The network of a test cluster, which runs one proxy per member."""

    def __init__(self, names: Iterable[str]) -> None:
        host = _loopback_host()
        self.public: dict[str, str] = {}
        self.private: dict[str, str] = {}
        self.pids: dict[str, int] = {}
        self.isolated: frozenset[str] = frozenset()
        self._stalled: frozenset[tuple[str, str]] = frozenset()
        self._changed = threading.Condition()
        self._closed = False
        self._sockets: set[socket.socket] = set()
        with contextlib.ExitStack() as reserved:
            for name in names:
                upstream = reserved.enter_context(_free_port(host)).getsockname()
                listener = _free_port(host)
                self._sockets.add(listener)
                self.private[name] = f"{host}:{upstream[1]}"
                self.public[name] = f"{host}:{listener.getsockname()[1]}"
                _spawn(self._accept, name, listener, upstream)

    def isolate(self, names: frozenset[str]) -> None:
        """Stalls all traffic between these members and everyone else."""
        if names:
            _require_linux()
        with self._changed:
            self.isolated = names
            self._changed.notify_all()

    def stall(self, links: Iterable[tuple[str, str]]) -> None:
        """Stalls the connections of these (caller, callee) pairs.

        The pairs of an earlier call are no longer stalled.
        """
        _require_linux()
        with self._changed:
            self._stalled = frozenset(links)
            self._changed.notify_all()

    def close(self) -> None:
        """Closes all listeners and connections."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()
        for open_socket in self._sockets.copy():
            with contextlib.suppress(OSError):
                open_socket.shutdown(socket.SHUT_RDWR)

    def _accept(self, name: str, listener: socket.socket, upstream: tuple[str, int]) -> None:
        with listener, contextlib.suppress(OSError):
            while True:
                _spawn(self._serve, name, upstream, *listener.accept())

    def _serve(
        self, name: str, upstream: tuple[str, int], caller: socket.socket, source: tuple[str, int]
    ) -> None:
        target_port = caller.getsockname()[1]

        # Computed only once there is a partition, because reading /proc is slow.
        @functools.cache
        def calling_member() -> str | None:
            links = _socket_links(source[1], target_port)
            return next(
                (n for n, pid in self.pids.copy().items() if links & _open_files(pid)), None
            )

        def is_connected() -> bool:
            isolated = self.isolated
            stalled = {source for source, target in self._stalled if target == name}
            if self._closed or not (isolated or stalled):
                return True
            peer = calling_member()
            return (name in isolated) == (peer in isolated) and peer not in stalled

        with caller, contextlib.suppress(OSError), socket.create_connection(upstream) as member:
            ends = {caller, member}
            for end in ends:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._sockets |= ends
            responses = threading.Thread(
                target=self._forward, args=(member, caller, is_connected), daemon=True
            )
            responses.start()
            self._forward(caller, member, is_connected)
            responses.join()
            self._sockets -= ends

    def _forward(
        self, source: socket.socket, sink: socket.socket, is_connected: Callable[[], bool]
    ) -> None:
        with contextlib.suppress(OSError):
            while not self._closed:
                data = source.recv(1 << 16)
                # Call `is_connected` outside the lock first. Its first call may read /proc, and
                # doing that under the lock would stall every connection.
                if not is_connected():
                    with self._changed:
                        self._changed.wait_for(is_connected)
                if not data:
                    break
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
