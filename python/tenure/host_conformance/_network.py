"""The network between the servers of a conformance check."""

from __future__ import annotations

import _socket
import contextlib
import functools
import socket
import threading
from collections.abc import Callable, Sequence

from tenure._proxy import Network

_BUFFER_SIZE = 1 << 17


class ServerNetwork(Network):
    """The proxies at the servers' advertised addresses.

    The kit's own requests bypass the proxies, which carry only replication and copy traffic.
    """

    def __init__(self, names: Sequence[str]) -> None:
        self.received = 0
        """Number of bytes that the proxies have received."""
        self._limit: int | None = None
        self._stranded: list[range] = []
        self._counting = threading.Lock()
        super().__init__(names)
        self._listeners = frozenset(self._sockets)

    def hold(self, after: int | None = None) -> None:
        """Holds back the traffic beyond the first ``after`` bytes; by default, all future bytes."""
        with self._counting:
            self._limit = self.received if after is None else after
        self._notify()

    def strand(self) -> None:
        """Keeps the held-back traffic until :meth:`release`, but lets other connections proceed."""
        with self._counting:
            if self._limit is not None:
                self._stranded.append(range(self._limit + 1, self.received + 1))
            self._limit = None
        self._notify()

    def release(self) -> None:
        """Delivers the traffic that was held back, and all later traffic."""
        self._limit, self._stranded = None, []
        self._notify()

    def discard(self) -> None:
        """Drops the held-back traffic by closing all connections. Later traffic is delivered."""
        for connection in self._sockets.copy() - self._listeners:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
        self.release()

    def _may_deliver(self, end: int) -> bool:
        limit = self._limit
        is_held = (limit is not None and end > limit) or any(end in r for r in self._stranded)
        return self._closed or not is_held

    def _forward(
        self, source: _socket.socket, sink: _socket.socket, is_connected: Callable[[], bool]
    ) -> None:
        with contextlib.suppress(OSError):
            # The kernel could otherwise grow these buffers until a sender never blocks.
            source.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_SIZE)
            sink.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _BUFFER_SIZE)
            while data := source.recv(_BUFFER_SIZE):
                with self._counting:
                    end = self.received = self.received + len(data)
                self._wait_until(functools.partial(self._may_deliver, end))
                self._wait_until(is_connected)
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
