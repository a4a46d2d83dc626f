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
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from cluster import Cluster, Member, paused
from machine import injected
from tenure.testing._network import Network
from waiting import LIMIT


class OutageCluster(Cluster):
    """The members. A fault that is a context manager lasts until its block ends."""

    def __init__(self, root: Path, names: Sequence[str] = ("n0", "n1", "n2")) -> None:
        self.network = Network(names)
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
        for proxy in self.network.proxies.values():
            proxy.request_delay = proxy.response_delay = seconds / 2
        try:
            yield
        finally:
            for proxy in self.network.proxies.values():
                proxy.request_delay = proxy.response_delay = 0.0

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
