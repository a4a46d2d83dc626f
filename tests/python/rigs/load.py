"""Clients that record their acknowledged writes."""

from __future__ import annotations

import threading
import time

import redis
from history import Write
from kvgate import BLOCKED, UNCERTAIN, Server
from typing_extensions import Self


class Load:
    """Synchronous writers to one server, each with its own connection."""

    def __init__(self, server: Server, epoch: int, writers: int = 4, first: int = 0) -> None:
        self.server = server
        self.epoch = epoch
        self.acknowledged: list[Write] = []
        self.rejected = 0
        self.uncertain = 0
        self.broken = 0
        self._first = first
        self._stop = threading.Event()
        self._lock = threading.Lock()
        self._threads = [
            threading.Thread(target=self._run, args=(writer, writers), daemon=True)
            for writer in range(writers)
        ]

    def start(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def stop(self) -> Self:
        self._stop.set()
        for thread in self._threads:
            thread.join(30)
        return self

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def writes(self) -> int:
        return len(self.acknowledged)

    def _run(self, writer: int, step: int) -> None:
        number = self._first + writer
        with self.server.client() as client:
            while not self._stop.is_set():
                key = f"order:{number}"
                sent = time.monotonic()
                try:
                    client.set(key, f"{self.server.name}/{self.epoch}")
                except redis.ResponseError as error:
                    self._count(str(error))
                    self._stop.wait(0.002)
                    continue
                except (redis.RedisError, OSError):
                    with self._lock:
                        self.broken += 1
                    return
                done = time.monotonic()
                self.acknowledged.append(Write(self.server.name, self.epoch, key, sent, done))
                number += step

    def _count(self, error: str) -> None:
        with self._lock:
            if BLOCKED in error:
                self.rejected += 1
            elif UNCERTAIN in error:
                self.uncertain += 1
            else:
                raise RuntimeError(error)
