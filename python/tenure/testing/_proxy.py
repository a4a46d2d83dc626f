"""A TCP proxy that stalls or delays traffic, for network faults that need no privileges.

The proxy uses native threads and sockets, which gevent and eventlet do not patch. A greenlet could
not forward anything while the test waits for a response in the native extension.
"""

from __future__ import annotations

import _socket
import contextlib
import dataclasses
import os
import select
import socket
import sys
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from tenure._runtime.threads import native, now, start

_BUFFER_SIZE = 1 << 17


def loopback_host() -> str:
    """Returns a loopback address: one derived from the PID on Linux, and 127.0.0.1 elsewhere.

    A member's port is unbound while the member is not running. Other test processes use other
    addresses on Linux, so they cannot take that port in the meantime.
    """
    high, middle, low = os.getpid().to_bytes(3, "big")
    return f"127.{128 + high}.{middle}.{low}" if sys.platform == "linux" else "127.0.0.1"


def _locked() -> Any:
    lock = native("allocate_lock")()
    lock.acquire()
    return lock


def _shut_down(*sockets: _socket.socket) -> None:
    for each in sockets:
        with contextlib.suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)


Filter = Callable[[int], Callable[[], bool]]
"""Called with the size of each piece of data. Returns the condition for its delivery."""


@dataclasses.dataclass
class Forwarded:
    """A connection as the upstream server sees it."""

    address: str
    name: str | None = None
    """The caller's name, for a filter that finds it out."""


class Proxy:
    """Forwards connections from ``address`` to ``upstream`` until it is closed.

    ``filter_of`` is called with the caller's port and the proxy's port of each connection. Call
    :meth:`notify` when the result of a condition may have changed.
    """

    def __init__(
        self, upstream: str, filter_of: Callable[[int, int], Filter] | None = None
    ) -> None:
        host, _, port = upstream.rpartition(":")
        self._upstream = (host, int(port))
        self._filter_of = filter_of
        self.request_delay = 0.0
        """Seconds by which data from the callers is delayed, without limiting the throughput."""
        self.response_delay = 0.0
        """The same for data from the upstream server."""
        self.delay_of: Callable[[int], float] = lambda _port: 0
        """Returns a further delay, in each direction, for the caller with this port."""
        self.forwarded: dict[int, Forwarded] = {}
        """The open connections, by the caller's port."""
        self.response_bytes = 0
        """Number of bytes received from the upstream server."""
        self._is_stalled = False
        self._is_closed = False
        # Released, and replaced, by `notify`.
        self._changed = _locked()
        self._connections: set[_socket.socket] = set()
        self._listen(0)
        host, self._port = self._listener.getsockname()
        self.address = f"{host}:{self._port}"

    def _listen(self, port: int) -> None:
        self._listener = _socket.socket()
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self._listener.bind((loopback_host(), port))
        self._listener.listen()
        start(self._accept, "tenure-proxy", self._listener)

    @property
    def is_stalled(self) -> bool:
        """While this is true, no data is delivered and connections stay open."""
        return self._is_stalled

    @is_stalled.setter
    def is_stalled(self, value: bool) -> None:
        self._is_stalled = value
        self.notify()

    def notify(self) -> None:
        """Makes the connections that hold data back check their conditions again."""
        previous = self._changed
        self._changed = _locked()
        previous.release()

    def disconnect(self) -> None:
        """Closes the current connections, and drops the data that they hold back."""
        _shut_down(*self._connections.copy())

    @contextlib.contextmanager
    def refusing(self) -> Iterator[None]:
        """Closes the current connections, and refuses new ones for the duration of the block."""
        _shut_down(self._listener)
        self.disconnect()
        yield
        self._listen(self._port)

    def close(self) -> None:
        """Closes the listener and all connections."""
        _shut_down(self._listener)
        self.disconnect()
        self._is_closed = True
        self.notify()

    def _accept(self, listener: _socket.socket) -> None:
        with contextlib.closing(listener), contextlib.suppress(OSError):
            while True:
                descriptor, (_, port) = listener._accept()  # type: ignore[attr-defined]
                start(self._serve, "tenure-proxy", _socket.socket(fileno=descriptor), port)

    def _serve(self, caller: _socket.socket, port: int) -> None:
        admit = self._filter_of(port, self._port) if self._filter_of else None
        server, responses_done = _socket.socket(), _locked()

        def forward_responses() -> None:
            self._forward(server, caller, port, admit, is_response=True)
            responses_done.release()

        with contextlib.closing(caller), contextlib.closing(server), contextlib.suppress(OSError):
            server.connect(self._upstream)
            ends = {caller, server}
            for end in ends:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                # The kernel could otherwise grow these buffers until a sender never blocks.
                end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_SIZE)
                end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _BUFFER_SIZE)
            self._connections |= ends
            self.forwarded[port] = Forwarded("{}:{}".format(*server.getsockname()))
            start(forward_responses, "tenure-proxy")
            self._forward(caller, server, port, admit, is_response=False)
            responses_done.acquire()
            self._connections -= ends
            self.forwarded.pop(port, None)

    def _forward(
        self,
        source: _socket.socket,
        sink: _socket.socket,
        port: int,
        admit: Filter | None,
        *,
        is_response: bool,
    ) -> None:
        # Each piece of data, and the time at which it is due. An empty piece ends the connection.
        in_flight: deque[tuple[bytes, float]] = deque()
        with contextlib.suppress(OSError):
            while not self._is_closed:
                if not in_flight or self._is_readable_before(source, in_flight):
                    data = source.recv(_BUFFER_SIZE)
                    if is_response:
                        self.response_bytes += len(data)
                    delay = self.response_delay if is_response else self.request_delay
                    in_flight.append((data, now() + delay + self.delay_of(port)))
                    continue
                data, _ = in_flight.popleft()
                self._wait_until(admit(len(data)) if admit else lambda: True)
                if not data:
                    break
                sink.sendall(data)
        _shut_down(sink)

    @staticmethod
    def _is_readable_before(source: _socket.socket, in_flight: deque[tuple[bytes, float]]) -> bool:
        """Waits until the first piece is due. Returns true if more data arrives before that."""
        remaining = in_flight[0][1] - now()
        if remaining <= 0:
            return False
        readable = select.poll()
        if in_flight[-1][0]:
            readable.register(source, select.POLLIN)
        return bool(readable.poll(1000 * remaining))

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        # Read the lock first, so that a change during the check is not missed.
        while (changed := self._changed) and not self._is_closed:
            if not self._is_stalled and condition():
                return
            changed.acquire()
            changed.release()
