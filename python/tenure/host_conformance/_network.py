"""The network between the servers of a conformance check."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence

from tenure.testing._network import Network
from tenure.testing._proxy import Filter


class ServerNetwork(Network):
    """The proxies at the servers' advertised addresses.

    The kit's own requests bypass the proxies, which carry only replication and copy traffic.
    """

    def __init__(self, names: Sequence[str]) -> None:
        self.received = 0
        """Number of bytes that the proxies have received."""
        self._limit: int | None = None
        self._stranded: list[range] = []
        self._counting = threading.Lock()
        super().__init__(names)

    def hold(self, after: int | None = None) -> None:
        """Holds back the traffic beyond the first ``after`` bytes; by default, all future bytes."""
        with self._counting:
            self._limit = self.received if after is None else after
        self._notify()

    def strand(self) -> None:
        """Keeps the held-back traffic until :meth:`release`, but lets other connections proceed."""
        with self._counting:
            if self._limit is not None:
                self._stranded.append(range(self._limit + 1, self.received + 1))
            self._limit = None
        self._notify()

    def release(self) -> None:
        """Delivers the traffic that was held back, and all later traffic."""
        self._limit, self._stranded = None, []
        self._notify()

    def discard(self) -> None:
        """Drops the held-back traffic by closing all connections. Later traffic is delivered."""
        for proxy in self.proxies.values():
            proxy.disconnect()
        self.release()

    def _may_deliver(self, end: int) -> bool:
        limit = self._limit
        return (limit is None or end <= limit) and not any(end in r for r in self._stranded)

    def _filter(self, name: str, source_port: int, target_port: int) -> Filter:
        partition = super()._filter(name, source_port, target_port)

        def admit(size: int) -> Callable[[], bool]:
            if not size:
                return lambda: True
            with self._counting:
                end = self.received = self.received + size
            is_connected = partition(size)
            return lambda: self._may_deliver(end) and is_connected()

        return admit
