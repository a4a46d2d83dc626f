"""A model group and three members, with a network namespace for each process. It needs root."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from model_group import ModelGroup, Server

from cluster import Member
from namespaced import NamespacedCluster
from netns import Network

DATA_PORT = 6379
RAFT_PORT = 7000
FAILSAFE_PORT = 7379
SPARE = "spare"
"""The machine on which a fourth member comes and goes."""


class Deployment(ModelGroup):
    """The members are ``embedded`` in the first three servers, or are processes of ``cluster``."""

    def __init__(
        self, root: Path, network: Network, names: str, *, embedded: bool, failsafe: bool
    ) -> None:
        cluster = NamespacedCluster(root, network, 0 if embedded else 3, timing={})
        super().__init__(root, names, cluster=cluster, failsafe=failsafe)
        self.network = network
        self.members = list(names[:3]) if embedded else cluster.names
        self.machines = [*cluster.names, *names, SPARE]
        self.spare: Member | None = None

    def _credentials(self, name: str) -> dict[str, Any]:
        return {"insecure": "true"}

    def _add_servers(self) -> None:
        self._cleanup.enter_context(self.cluster)
        self._cleanup.callback(self.kill_spare)
        for name in [*self.names, SPARE]:
            self.network.add(name)
        peers = {name: self.address(name, RAFT_PORT) for name in self.members}
        self._addresses = list(peers.values())
        for name in self.names:
            server = self.servers[name] = Server(self.root, name, self.name, self._addresses)
            server.address = self.address(name, DATA_PORT)
            server.prefix = self.network.prefix(name)
            server.settings["insecure"] = True
            if self.failsafe:
                server.settings["failsafe_listen"] = self.address(name, FAILSAFE_PORT)
            if name in self.members:
                del server.settings["connect"]
                data_dir = str(self.root / name / "tenure")
                server.settings.update(peers=peers, listen=peers[name], data_dir=data_dir)
        # Without the embedded members, the operator could not connect.
        self.start(self.names)

    def address(self, machine: str, port: int) -> str:
        return f"{self.network.address(machine)}:{port}"

    def start_spare(self, name: str, join_token: str) -> None:
        settings = {
            "node_id": name,
            "listen": self.address(SPARE, RAFT_PORT),
            "data_dir": str(self.root / name),
            "seeds": self._addresses,
            "join_token": join_token,
            "insecure": True,
        }
        self.spare = Member(settings, self.root / f"{name}.log", self.network.prefix(SPARE))

    def kill_spare(self) -> None:
        if self.spare is not None:
            self.spare.kill()
            self.spare = None
