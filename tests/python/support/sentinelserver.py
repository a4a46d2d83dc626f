"""Runs a member that serves Sentinel discovery, and connects to it."""

from __future__ import annotations

import contextlib
import json
import socket
from collections.abc import Sequence
from typing import Any

import redis
from typing_extensions import Self

from cluster import free_address
from programs import Program
from shell import COMMAND
from waiting import LIMIT, wait_until


class SentinelServer:
    """A ``tenure node``. The end of the block kills it, and closes its connections.

    Without the setting ``peers``, it is the only member. ``prefix`` is a command that runs it.
    """

    def __init__(self, prefix: Sequence[str] = (), **settings: object) -> None:
        defaults = {
            "listen": free_address(),
            "sentinel_listen": free_address(),
            "ops_listen": "off",
        }
        settings = defaults | settings
        self.member, self.address = str(settings["listen"]), str(settings["sentinel_listen"])
        host, port = self.address.split(":")
        self.host, self.port = host, int(port)
        self.command = [*prefix, *COMMAND, "node", "--json"]
        self.command += [] if "peers" in settings else ["--dev"]
        self.command += [f"--set={name}={value}" for name, value in settings.items()]
        self._cleanup = contextlib.ExitStack()

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as cleanup:
            self.program = Program(self.command)
            cleanup.callback(self.program.kill)
            assert json.loads(self.program.line())["event"] == "started"
            wait_until(self.is_listening)
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def is_listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((self.host, self.port)) == 0

    def restart(self) -> None:
        self.__exit__()
        self.__enter__()

    def client(self, **options: Any) -> redis.Redis:
        """Returns a redis-py client that never repeats a command."""
        options = {"retry": None, "socket_timeout": LIMIT, "decode_responses": True, **options}
        client = redis.Redis(self.host, self.port, socket_connect_timeout=LIMIT, **options)
        return self._cleanup.enter_context(client)

    def wait_usable(self, **options: Any) -> redis.Redis:
        """Returns a client, once the member answers PING."""
        client = self.client(**options)

        def ping() -> bool:
            with contextlib.suppress(redis.BusyLoadingError):
                return bool(client.ping())
            return False

        wait_until(ping)
        return client

    def open(self, source: str = "127.0.0.1") -> socket.socket:
        """Opens a TCP connection from the IP address ``source``."""
        connection = socket.create_connection((self.host, self.port), LIMIT, (source, 0))
        return self._cleanup.enter_context(connection)

    def exchange(self, request: bytes) -> bytes:
        """Sends bytes, and returns everything that the server sends until it disconnects."""
        with self.open() as connection, connection.makefile("rb") as replies:
            connection.sendall(request)
            return replies.read()
