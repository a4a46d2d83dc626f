"""A cluster of three Tenure processes, whose ledger stores the routing table.

with Ledger(directory) as ledger:
    operator = tenure.connect(",".join(ledger.addresses))
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from kvgate import free_port, wait_until
from typing_extensions import Self

if TYPE_CHECKING:
    import tenure

NAMES = ("l1", "l2", "l3")


class Ledger:
    """The three nodes. They run the command ``tenure node``."""

    def __init__(
        self,
        directory: Path,
        command: Sequence[str] = (sys.executable, "-m", "tenure"),
        **settings: str,
    ) -> None:
        self.command = command
        self.directory = directory
        self.settings = settings
        self.at = {name: f"127.0.0.1:{free_port()}" for name in NAMES}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    @property
    def addresses(self) -> list[str]:
        return list(self.at.values())

    def start(self, name: str) -> None:
        peers = ",".join(f"{peer}={address}" for peer, address in self.at.items())
        command = [*self.command, "node", "--node-id", name]
        command += ["--data-dir", str(self.directory / name)]
        command += ["--listen", self.at[name], "--peers", peers]
        for key, value in self.settings.items():
            command += ["--set", f"{key}={value}"]
        self.directory.mkdir(parents=True, exist_ok=True)
        with (self.directory / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def leader(self, client: tenure.Node) -> str:
        """Waits for a Raft leader and returns its name."""

        def leading() -> str:
            found = [member.name for member in client.admin.members() if member.leader]
            return found[0] if found and found[0] in self.processes else ""

        return str(wait_until(leading, 60, "a Raft leader"))

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait(30)

    def __enter__(self) -> Self:
        for name in NAMES:
            self.start(name)
        return self

    def __exit__(self, *_: object) -> None:
        for name in list(self.processes):
            self.kill(name)
