"""Runs ``tenure sentinel serve``, and connects to it."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Sequence
from typing import Any

import redis
from typing_extensions import Self

from cluster import free_address
from programs import Program
from shell import COMMAND
from waiting import LIMIT


class SentinelServer:
    """A ``tenure sentinel serve``. The end of the block kills it, and closes its connections.

    ``prefix`` is a command that runs the server.
    """

    def __init__(
        self, members: str, *options: str, listen: str | None = None, prefix: Sequence[str] = ()
    ) -> None:
        self.address = listen or free_address()
        host, port = self.address.split(":")
        self.host, self.port = host, int(port)
        self._command = [*prefix, *COMMAND, "sentinel", "serve", *options]
        self._command += [f"--connect={members}", f"--listen={self.address}"]
        self._cleanup = contextlib.ExitStack()

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as cleanup:
            self.program = Program(self._command)
            cleanup.callback(self.program.kill)
            assert self.program.line().startswith(f"listening on {self.address}")
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def restart(self) -> None:
        self.__exit__()
        self.__enter__()

    def client(self, **options: Any) -> redis.Redis:
        """Returns a redis-py client that never repeats a command."""
        options = {"retry": None, "socket_timeout": LIMIT, "decode_responses": True, **options}
        client = redis.Redis(self.host, self.port, socket_connect_timeout=LIMIT, **options)
        return self._cleanup.enter_context(client)

    def open(self, source: str = "127.0.0.1") -> socket.socket:
        """Opens a TCP connection from the IP address ``source``."""
        connection = socket.create_connection((self.host, self.port), LIMIT, (source, 0))
        return self._cleanup.enter_context(connection)

    def exchange(self, request: bytes) -> bytes:
        """Sends bytes, and returns everything that the server sends until it disconnects."""
        with self.open() as connection, connection.makefile("rb") as replies:
            connection.sendall(request)
            return replies.read()
