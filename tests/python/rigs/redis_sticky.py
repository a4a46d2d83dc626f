"""A Sentinel client that asks for the primary only when its connection closes, as Lettuce does."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Mapping, Sequence

import redis
from redis_group import GROUP, connect, wait_for
from typing_extensions import Self

KEY = "sticky"


class StickyClient(threading.Thread):
    """Adds numbers to the set ``KEY`` until the block ends.

    It asks the first of ``sentinels`` that answers PING. ``routes`` translates the answer.
    """

    def __init__(self, sentinels: Sequence[str], routes: Mapping[str, str]) -> None:
        super().__init__(daemon=True)
        self._sentinels, self._routes = sentinels, routes
        self._stopped = threading.Event()
        self._numbers = map(str, itertools.count())
        self.acknowledged: list[tuple[str, str]] = []
        """The server's address, and the number."""

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()

    def _ask(self) -> str:
        for address in self._sentinels:
            with connect(address, 1) as sentinel:
                try:
                    sentinel.send_command("PING")
                    sentinel.read_response()
                except redis.RedisError:
                    continue
                sentinel.send_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", GROUP)
                if primary := sentinel.read_response():
                    return self._routes.get(":".join(primary), ":".join(primary))
                break
        raise redis.ConnectionError("no primary")

    def run(self) -> None:
        while not self._stopped.wait(0.01):
            with contextlib.suppress(redis.RedisError):
                self._write_to(self._ask())

    def _write_to(self, address: str) -> None:
        with connect(address, 3600) as server:
            while not self._stopped.wait(0.01):
                number = next(self._numbers)
                server.send_command("SADD", KEY, number)
                with contextlib.suppress(redis.ResponseError):
                    server.read_response()
                    self.acknowledged.append((address, number))

    def wait_for_writes(self, *addresses: str) -> None:
        """Waits until one of these servers, or any server, acknowledges another write."""
        start = len(self.acknowledged)
        wait_for(
            lambda: any(not addresses or a in addresses for a, _ in self.acknowledged[start:]),
            "the client to write",
        )
