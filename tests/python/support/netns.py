"""Network namespaces on one bridge, one per process.

Tests can isolate a namespace, block one direction and drop packets. This needs root on Linux.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
from collections.abc import Iterable


class Network:
    """Bridge with one namespace per added name.

    ``missing`` describes the privilege or tool that is unavailable, if any.
    """

    def __init__(self, kind: str = "tn") -> None:
        self.tag = f"{kind}{os.getpid() % 100000:x}"
        self.subnet = f"10.{100 + os.getpid() % 100}.{os.getpid() // 100 % 250}"
        self.names: list[str] = []
        self.missing: str | None = None
        if os.geteuid() != 0:
            self.missing = "network namespaces need root"
        elif not self._ip("link", "add", f"{self.tag}b", "type", "bridge"):
            self.missing = "network namespaces need iproute2 and a kernel with bridges"
        elif not (
            self._ip("addr", "add", f"{self.subnet}.254/24", "dev", f"{self.tag}b")
            and self._ip("link", "set", f"{self.tag}b", "up")
        ):
            self.missing = f"the bridge has no address in {self.subnet}.0/24"
        elif self._create("probe") is None:
            self.missing = "this kernel cannot create network namespaces with veth devices"

    @property
    def usable(self) -> bool:
        return self.missing is None

    @property
    def cannot_filter(self) -> str | None:
        """Reason why packet filters are unavailable, or ``None`` if they work."""
        if self.missing is not None:
            return self.missing
        works = self._nft(
            "probe",
            (
                "add table inet tenure; add chain inet tenure in { type filter hook input "
                "priority 0; }"
            ),
        )
        works = works and self._nft(
            "probe", "add rule inet tenure in numgen random mod 100 < 1 drop"
        )
        return (
            None
            if works
            else (
                "one-way partitions and packet loss need nft and a kernel with NF_TABLES and "
                "NFT_NUMGEN"
            )
        )

    @staticmethod
    def _run(*command: str) -> bool:
        with contextlib.suppress(OSError):
            return subprocess.run(command, capture_output=True, check=False).returncode == 0
        return False

    def _ip(self, *command: str) -> bool:
        return self._run("ip", *command)

    def _nft(self, name: str, rules: str) -> bool:
        return self._run(*self._inside(name), "nft", rules)

    def _namespace(self, name: str) -> str:
        return f"{self.tag}-{name}"

    def _inside(self, name: str) -> list[str]:
        # `ip netns exec` would copy all mounts, and so keep the failed disks of other tests in use.
        return ["nsenter", f"--net=/run/netns/{self._namespace(name)}"]

    def _outer(self, name: str) -> str:
        return f"{self.tag}o{self.names.index(name)}"

    def path(self, name: str) -> str:
        """Returns the file that refers to a namespace."""
        return f"/run/netns/{self._namespace(name)}"

    def address(self, name: str) -> str:
        return f"{self.subnet}.{self.names.index(name) + 1}"

    def prefix(self, name: str) -> list[str]:
        """Returns the command prefix that enters a namespace, or ``[]`` for an unknown name."""
        return self._inside(name) if name in self.names else []

    def _create(self, name: str) -> str | None:
        self.names.append(name)
        namespace, outer, inner = (
            self._namespace(name),
            self._outer(name),
            f"{self.tag}i{len(self.names) - 1}",
        )
        created = (
            self._ip("netns", "add", namespace)
            and self._ip("link", "add", outer, "type", "veth", "peer", "name", inner)
            and self._ip("link", "set", inner, "netns", namespace)
            and self._ip("link", "set", outer, "master", f"{self.tag}b")
            and self._ip("link", "set", outer, "up")
            and self._ip("-n", namespace, "addr", "add", f"{self.address(name)}/24", "dev", inner)
            and self._ip("-n", namespace, "link", "set", inner, "up")
            and self._ip("-n", namespace, "link", "set", "lo", "up")
        )
        return self.address(name) if created else None

    def add(self, name: str) -> tuple[str, list[str]]:
        """Adds a namespace and returns its address and command prefix.

        If namespaces are unavailable, returns the loopback address and an empty prefix.
        """
        if not self.usable:
            return "127.0.0.1", []
        address = self._create(name)
        if address is None:
            raise RuntimeError(f"cannot create the network namespace {name}")
        return address, self.prefix(name)

    def cut(self, name: str, cut: bool) -> None:
        """Disconnects a namespace from the bridge, or reconnects it."""
        self._ip("link", "set", self._outer(name), "down" if cut else "up")

    def filter(self, name: str, lost: dict[str, int]) -> None:
        """Drops this percentage of the packets that each source sends to ``name``.

        100 blocks the direction. An empty ``lost`` removes all filters.
        """
        rules = ["add table inet tenure; delete table inet tenure; add table inet tenure"]
        rules.append("add chain inet tenure in { type filter hook input priority 0; }")
        for source, percent in lost.items():
            chance = "" if percent == 100 else f"numgen random mod 100 < {percent} "
            rules.append(f"add rule inet tenure in ip saddr {self.address(source)} {chance}drop")
        if not self._nft(name, "; ".join(rules)):
            raise RuntimeError(f"nft rejected the rules: {rules}")

    def block(self, sources: Iterable[str], targets: Iterable[str], port: int | None) -> None:
        """Drops the packets in one direction until ``heal``: all, or those from and to a port."""
        addresses = ", ".join(self.address(source) for source in sources)
        matches = [""] if port is None else [f"tcp sport {port}", f"tcp dport {port}"]
        rules = [
            "add table inet tenure",
            "add chain inet tenure in { type filter hook input priority 0; }",
            *(f"add rule inet tenure in ip saddr {{ {addresses} }} {m} drop" for m in matches),
        ]
        for target in targets:
            if not self._nft(target, "; ".join(rules)):
                raise RuntimeError(f"nft rejected the rules: {rules}")

    def heal(self) -> None:
        """Reconnects all namespaces and removes all filters."""
        for name in self.names:
            self.cut(name, False)
            self._nft(name, "add table inet tenure; delete table inet tenure")

    def close(self) -> None:
        for name in self.names:
            self._ip("link", "del", self._outer(name))
            self._ip("netns", "del", self._namespace(name))
        self._ip("link", "del", f"{self.tag}b")
