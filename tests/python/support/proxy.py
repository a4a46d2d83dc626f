"""TCP proxy that delays or withholds traffic, for network faults that need no privileges."""

from __future__ import annotations

import contextlib
import socket
import threading

from cluster import host


class Proxy:
    """Forwards connections to ``upstream`` until it is closed."""

    def __init__(self, upstream: str) -> None:
        name, _, port = upstream.rpartition(":")
        self._upstream = (name, int(port))
        self._listener = socket.create_server((host(), 0))
        self._sockets: list[socket.socket] = []
        self._closed = threading.Event()
        self.address = f"{host()}:{self._listener.getsockname()[1]}"
        self.response_delay = 0.0
        """Seconds by which data from the upstream server is delayed."""
        self.response_bytes = 0
        """Number of bytes received from the upstream server."""
        self.partitioned = False
        """While this is true, all data is discarded and connections stay open."""
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        """Closes the listener and all connections."""
        self._closed.set()
        self._sockets.append(self._listener)
        self.disconnect()

    def disconnect(self) -> None:
        """Closes the current connections, as a restart of the proxy would."""
        closing, self._sockets = self._sockets, []
        for connection in closing:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
            connection.close()

    def _accept(self) -> None:
        while not self._closed.is_set():
            with contextlib.suppress(OSError):
                client, _ = self._listener.accept()
                self._sockets.append(client)
                server = socket.create_connection(self._upstream)
                self._sockets.append(server)
                for direction in ((client, server, False), (server, client, True)):
                    threading.Thread(target=self._copy, args=direction, daemon=True).start()

    def _copy(self, source: socket.socket, sink: socket.socket, is_response: bool) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if is_response:
                    self.response_bytes += len(data)
                    self._closed.wait(self.response_delay)
                if not self.partitioned:
                    sink.sendall(data)
            if not self.partitioned:
                sink.shutdown(socket.SHUT_WR)
