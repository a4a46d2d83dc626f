"""A client that measures the gaps between its acknowledged writes."""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Iterable

import redis
from kvgate import Server, wait_until
from typing_extensions import Self

# Backoff after a write that was rejected without a redirect. It adds to the measured gaps.
RETRY_S = 0.001


class Writer:
    """Writes to one key continuously. Follows redirects, and tries the next server on an error."""

    def __init__(self, servers: Iterable[Server], key: str) -> None:
        self.key = key
        self.clients = {server.port: server.client() for server in servers}
        self.acknowledged: list[float] = []
        # Port of the server that acknowledged the last write.
        self.port = 0
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def _run(self) -> None:
        ports = itertools.cycle(self.clients)
        port = next(ports)
        while not self._stop.is_set():
            try:
                self.clients[port].incr(self.key)
            except redis.exceptions.MovedError as moved:
                port = moved.port
            except redis.RedisError:
                port = next(ports)
                self._stop.wait(RETRY_S)
            else:
                self.acknowledged.append(time.monotonic())
                self.port = port

    def longest_gap(self, start: float, end: float) -> float:
        """Returns the longest time without an acknowledged write, in milliseconds."""
        times = [start, *(t for t in self.acknowledged if start < t < end), end]
        return 1e3 * max(after - before for before, after in itertools.pairwise(times))

    def __enter__(self) -> Self:
        self._thread.start()
        wait_until(lambda: self.acknowledged, 60, "the first write")
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join(60)
        for client in self.clients.values():
            client.close()
