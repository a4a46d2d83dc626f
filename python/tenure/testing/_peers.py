"""Network faults that affect one client of :class:`tenure.testing.Cluster`.

Several clients can share a process, and TLS hides their names from the proxies. The member at the
other end knows whose connection it has accepted, so the proxy asks that member. A connection has no
name until its handshake is complete. Handshakes therefore pass, and only requests are held back.
"""

from __future__ import annotations

import _socket
import contextlib
import functools
import json
from collections.abc import Iterable

from tenure.testing._network import Network, private_port
from tenure.testing._proxy import Filter, loopback_host


class ClusterNetwork(Network):
    """A network whose faults can name clients as well as members."""

    def __init__(self, names: Iterable[str]) -> None:
        self.isolated_clients: frozenset[str] = frozenset()
        """The part of ``isolated`` that names clients. Set it before calling ``isolate``."""
        self.delays: dict[str, float] = {}
        """Seconds that are added to each round trip of a member or client."""
        super().__init__(names)
        host = loopback_host()
        self.registries = {name: (host, private_port(host)) for name in self.private}
        """Where each member reports the names of its peers, by their addresses."""
        for name, proxy in self.proxies.items():
            proxy.delay_of = functools.partial(self._delay, name)

    def peers_of(self, member: str) -> dict[str, str]:
        """Asks a member for its peers. Blocks while the member is paused."""
        peers: dict[str, str] = {}
        with (
            contextlib.closing(_socket.socket()) as registry,
            contextlib.suppress(OSError, ValueError),
        ):
            registry.connect(self.registries[member])
            peers = json.loads(b"".join(iter(lambda: registry.recv(1 << 16), b"")))
        return peers

    def _peer(self, member: str, source_port: int) -> str | None:
        """Returns the name of the caller whose connection has this port, once it has a name."""
        connection = self.proxies[member].forwarded.get(source_port)
        if connection is None:
            return None
        if connection.name is None:
            connection.name = self.peers_of(member).get(connection.address)
        return connection.name

    def _delay(self, member: str, source_port: int) -> float:
        delays = self.delays
        if not delays:
            return 0
        return (delays.get(member, 0) + delays.get(self._peer(member, source_port) or "", 0)) / 2

    def _filter(self, name: str, source_port: int, target_port: int) -> Filter:
        between_members = super()._filter(name, source_port, target_port)

        def is_connected(size: int) -> bool:
            if not self.isolated_clients:
                return between_members(size)()
            peer = self._peer(name, source_port)
            return peer is None or (name in self.isolated) == (peer in self.isolated)

        return lambda size: functools.partial(is_connected, size)
