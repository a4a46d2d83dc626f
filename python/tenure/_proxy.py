"""Network partitions for :class:`tenure.testing.Cluster`, without privileges.

Each member advertises the address of a TCP proxy that forwards to its real port. To simulate a
partition, the proxy must know which member is calling, but all callers connect to the same address.
The proxy therefore searches ``/proc`` for the process that owns the connection's socket.
Partitions are thus available only on Linux.

The proxies use native threads and sockets, which gevent and eventlet do not patch. A greenlet could
not forward anything while the test waits for a response in the native extension.
"""

from __future__ import annotations

import _socket
import contextlib
import functools
import itertools
import os
import socket
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from tenure._threads import native, start
from tenure.errors import UnsupportedError

# Below the ephemeral ports, so that a listener on port 0 cannot take the port of a stopped server.
_PRIVATE_PORTS = range(20_000, 30_000)
_port_counter = itertools.count(100 * os.getpid())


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


def _free_port(host: str) -> _socket.socket:
    listener = _socket.socket()
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.bind((host, 0))
    listener.listen()
    return listener


def _private_port(host: str) -> int:
    for _ in _PRIVATE_PORTS:
        port = _PRIVATE_PORTS[next(_port_counter) % len(_PRIVATE_PORTS)]
        with contextlib.closing(_socket.socket()) as probe, contextlib.suppress(OSError):
            probe.bind((host, port))
            return port
    raise OSError(f"cannot find a free port on {host}")


def _locked() -> Any:
    lock = native("allocate_lock")()
    lock.acquire()
    return lock


def _spawn(target: Callable[..., None], *args: object) -> None:
    start(target, "tenure-proxy", *args)


def _socket_links(source_port: int, target_port: int) -> set[str]:
    """Identifies the caller's socket of a local connection, as ``socket:[INODE]`` strings.

    The links in ``/proc/PID/fd`` point to strings of that form.
    """
    # On a busy machine, splitting every line would delay the connection until its caller gives up.
    lines = Path("/proc/net/tcp").read_text().splitlines()
    source = f":{source_port:04X}"
    rows = (line.split() for line in lines if source in line)
    return {
        f"socket:[{row[9]}]"
        for row in rows
        if row[1].endswith(source) and row[2].endswith(f":{target_port:04X}")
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
        # Released, and replaced, at each change of the partition.
        self._changed = _locked()
        self._closed = False
        self._sockets: set[_socket.socket] = set()
        for name in names:
            port, listener = _private_port(host), _free_port(host)
            self._sockets.add(listener)
            self.private[name] = f"{host}:{port}"
            self.public[name] = f"{host}:{listener.getsockname()[1]}"
            _spawn(self._accept, name, listener, (host, port))

    def isolate(self, names: frozenset[str]) -> None:
        """Stalls all traffic between these members and everyone else."""
        if names:
            _require_linux()
        self.isolated = names
        self._notify()

    def stall(self, links: Iterable[tuple[str, str]]) -> None:
        """Stalls the connections of these (caller, callee) pairs.

        The pairs of an earlier call are no longer stalled.
        """
        _require_linux()
        self._stalled = frozenset(links)
        self._notify()

    def close(self) -> None:
        """Closes all listeners and connections."""
        self._closed = True
        self._notify()
        for open_socket in self._sockets.copy():
            with contextlib.suppress(OSError):
                open_socket.shutdown(socket.SHUT_RDWR)

    def _notify(self) -> None:
        previous = self._changed
        self._changed = _locked()
        previous.release()

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        # Read the lock first, so that a change during the check is not missed.
        while (changed := self._changed) and not condition():
            changed.acquire()
            changed.release()

    def _accept(self, name: str, listener: _socket.socket, upstream: tuple[str, int]) -> None:
        with contextlib.closing(listener), contextlib.suppress(OSError):
            while True:
                descriptor, source = listener._accept()  # type: ignore[attr-defined]
                _spawn(self._serve, name, upstream, _socket.socket(fileno=descriptor), source)

    def _serve(
        self, name: str, upstream: tuple[str, int], caller: _socket.socket, source: tuple[str, int]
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

        member, responses_done = _socket.socket(), _locked()

        def forward_responses() -> None:
            self._forward(member, caller, is_connected)
            responses_done.release()

        with contextlib.closing(caller), contextlib.closing(member), contextlib.suppress(OSError):
            member.connect(upstream)
            ends = {caller, member}
            for end in ends:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._sockets |= ends
            _spawn(forward_responses)
            self._forward(caller, member, is_connected)
            responses_done.acquire()
            self._sockets -= ends

    def _forward(
        self, source: _socket.socket, sink: _socket.socket, is_connected: Callable[[], bool]
    ) -> None:
        with contextlib.suppress(OSError):
            while not self._closed:
                data = source.recv(1 << 16)
                self._wait_until(is_connected)
                if not data:
                    break
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
