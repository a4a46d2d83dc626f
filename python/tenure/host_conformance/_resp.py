"""A minimal client for the Redis protocol (RESP2), which never retries and follows no redirect."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Sequence
from dataclasses import dataclass

from tenure.host_conformance._adapter import Server

_TIMEOUT_S = 30.0


@dataclass(frozen=True)
class ErrorReply:
    """An error reply, without its leading minus sign."""

    text: str


class Connection(contextlib.AbstractContextManager["Connection"]):
    """One connection to a server. Leaving a ``with`` block closes it."""

    def __init__(self, server: Server) -> None:
        self._socket = socket.create_connection((server.host, server.port), _TIMEOUT_S)
        self._input = self._socket.makefile("rb")

    def __exit__(self, *_: object) -> None:
        self._input.close()
        self._socket.close()

    def call(self, command: Sequence[object]) -> object:
        """Sends a command, and returns a string, a number, a list, ``None`` or an ``ErrorReply``.

        Raises ``ConnectionError`` if the server closes the connection.
        """
        words = [str(word).encode() for word in command]
        body = b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
        self._socket.sendall(b"*%d\r\n%b" % (len(words), body))
        return self._receive()

    def _receive(self) -> object:
        line = _text(self._input.readline())
        kind, rest = line[:1], line[1:]
        if kind == "+":
            return rest
        if kind == "-":
            return ErrorReply(rest)
        if kind not in (":", "$", "*") or not rest.removeprefix("-").isdecimal():
            raise OSError(f"the reply {line!r} is not in the Redis protocol")
        number = int(rest)
        if kind == ":":
            return number
        if number < 0:
            return None
        if kind == "*":
            return [self._receive() for _ in range(number)]
        return _text(self._input.read(number + 2))


def _text(data: bytes) -> str:
    if not data.endswith(b"\r\n"):
        raise ConnectionResetError("the server closed the connection")
    return data[:-2].decode(errors="replace")
