"""A cluster whose members can be partitioned by the kernel. It needs root."""

from __future__ import annotations

from contextlib import AbstractContextManager
from pathlib import Path

import tenure
from cluster import Cluster, connected
from netns import Network
from waiting import scaled


class NamespacedCluster(Cluster):
    """Cluster with a network namespace for each member. Its clients are on the bridge.

    The members communicate outside loopback without TLS, which needs the option ``insecure``.
    """

    def __init__(self, root: Path, network: Network, count: int = 3, **settings: object) -> None:
        addresses = {f"n{i}": f"{network.add(f'n{i}')[0]}:7000" for i in range(count)}
        super().__init__(root, count, **{"peers": addresses, "insecure": True, **settings})
        self.addresses = list(addresses.values())
        self.network = network

    def prefix(self, name: str) -> list[str]:
        return self.network.prefix(name)

    def client(self) -> AbstractContextManager[tenure.Node]:
        return connected(self, insecure=True, request_timeout=scaled(20.0))
