"""A Tenure cluster with default timeouts, and faults that affect only that cluster.

    with OutageCluster(directory) as cluster:
        node = tenure.connect(cluster.addresses)
        with cluster.killed():
            ...

All traffic to the members passes through proxies in this process, so no fault needs privileges.
Traffic between database servers does not pass through them.
"""

from __future__ import annotations

import contextlib
import itertools
import select
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from cluster import Cluster, Member, paused
from machine import injected
from tenure._proxy import Network
from waiting import LIMIT


class DelayedNetwork(Network):
    """Proxies that add latency without limiting the throughput."""

    round_trip = 0.0
    """Seconds that are added to each round trip."""

    def _forward(self, source, sink, is_connected: Callable[[], bool]) -> None:
        in_flight: deque[tuple[float, bytes]] = deque()
        readable = select.poll()
        readable.register(source, select.POLLIN)
        with contextlib.suppress(OSError):
            while not self._closed:
                wait_ms = 1000 * (in_flight[0][0] - time.monotonic()) if in_flight else None
                if wait_ms is not None and wait_ms <= 0:
                    _, data = in_flight.popleft()
                    self._wait_until(is_connected)
                    if not data:
                        break
                    sink.sendall(data)
                elif readable.poll(wait_ms):
                    data = source.recv(1 << 16)
                    in_flight.append((time.monotonic() + self.round_trip / 2, data))
                    if not data:
                        readable.unregister(source)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class OutageCluster(Cluster):
    """The members. A fault that is a context manager lasts until its block ends."""

    def __init__(self, root: Path, names: Sequence[str] = ("n0", "n1", "n2")) -> None:
        self.network = DelayedNetwork(names)
        super().__init__(root, len(names), timing={}, peers=self.network.public)
        self.names = list(names)
        self.addresses = list(self.network.public.values())

    def start_member(self, name: str, address: str, **settings: Any) -> Member:
        return super().start_member(name, self.network.private[name], **settings)

    def __exit__(self, *error: Any) -> None:
        super().__exit__(*error)
        self.network.close()

    @contextlib.contextmanager
    def killed(self) -> Iterator[None]:
        """Kills all members."""
        for member in self:
            member.kill()
        try:
            yield
        finally:
            self.restart_all()

    def frozen(self) -> contextlib.AbstractContextManager[None]:
        """Pauses all members."""
        return paused(*self)

    @contextlib.contextmanager
    def unreachable(self, pids: Mapping[str, int]) -> Iterator[None]:
        """Cuts these named processes off. The members keep their quorum, so sessions expire."""
        self.network.pids.update(pids)
        self.network.stall(itertools.product(pids, self.names))
        try:
            yield
        finally:
            self.network.stall([])

    @contextlib.contextmanager
    def slow_syncs(self, seconds: float) -> Iterator[None]:
        """Delays every sync of every member. It needs strace."""
        delay = f"delay_enter={round(seconds * 1e6)}"
        with contextlib.ExitStack() as stack:
            faults = [
                stack.enter_context(
                    injected(m.process.pid, "fsync,fdatasync", delay, m.log.with_suffix(".syncs"))
                )
                for m in self
            ]
            yield
        assert all(fault.count for fault in faults), "a member has not synced"

    @contextlib.contextmanager
    def round_trip(self, seconds: float) -> Iterator[None]:
        """Sets the round-trip time among the members, and between them and their clients."""
        self.network.round_trip = seconds
        try:
            yield
        finally:
            self.network.round_trip = 0.0

    @contextlib.contextmanager
    def leader_killed(self) -> Iterator[None]:
        """Kills the Raft leader."""
        leader = self.leader()
        self.kill(leader)
        try:
            yield
        finally:
            self.restart(leader)

    def rolling_restart(self) -> None:
        """Restarts the members gracefully, one at a time, beginning with the leader."""
        leader = self.leader()
        for index in [leader, *self.others(leader)]:
            self[index].shutdown()
            self.restart(index)


class StallDetector:
    """Measures the longest time for which this process could not run during a ``with`` block."""

    _INTERVAL = 0.02

    def __enter__(self) -> StallDetector:
        self.longest = 0.0
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join(LIMIT)

    def _run(self) -> None:
        previous = time.monotonic()
        while not self._stopped.is_set():
            self._stopped.wait(self._INTERVAL)
            now = time.monotonic()
            self.longest = max(self.longest, now - previous - self._INTERVAL)
            previous = now
