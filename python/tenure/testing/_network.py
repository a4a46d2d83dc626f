"""Network partitions for :class:`tenure.testing.Cluster`, without privileges.

Each member advertises the address of a TCP proxy that forwards to its real port. To simulate a
partition, the proxy must know which member is calling, but all callers connect to the same address.
The network therefore searches ``/proc`` for the process that owns the connection's socket.
Partitions are thus available only on Linux.
"""

from __future__ import annotations

import _socket
import contextlib
import functools
import itertools
import os
import sys
from collections.abc import Iterable
from pathlib import Path

from tenure.errors import UnsupportedError
from tenure.testing._proxy import Filter, Proxy, loopback_host

# Below the ephemeral ports, so that a listener on port 0 cannot take the port of a stopped server.
_PRIVATE_PORTS = range(20_000, 30_000)
_port_counter = itertools.count(100 * os.getpid())


def _require_linux() -> None:
    if sys.platform != "linux":
        raise UnsupportedError(
            "cannot partition the cluster: partitions require Linux; use pause() or kill()"
        )


def private_port(host: str) -> int:
    """Returns a free port that no listener on port 0 can take."""
    for _ in _PRIVATE_PORTS:
        port = _PRIVATE_PORTS[next(_port_counter) % len(_PRIVATE_PORTS)]
        with contextlib.closing(_socket.socket()) as probe, contextlib.suppress(OSError):
            probe.bind((host, port))
            return port
    raise OSError(f"cannot find a free port on {host}")


def _socket_links(source_port: int, target_port: int) -> set[str]:
    """Identifies the caller's socket of a local connection, as ``socket:[INODE]`` strings.

    The links in ``/proc/PID/fd`` point to strings of that form.
    """
    # On a busy machine, splitting every line would delay the connection until its caller gives up.
    lines = Path("/proc/net/tcp").read_text().splitlines()
    source = f":{source_port:04X}"
    rows = (line.split() for line in lines if source in line)
    return {
        f"socket:[{row[9]}]"
        for row in rows
        if row[1].endswith(source) and row[2].endswith(f":{target_port:04X}")
    }


def _open_files(pid: int) -> set[str]:
    links = set()
    # The process may exit, or close a file, at any time.
    with contextlib.suppress(OSError):
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            with contextlib.suppress(OSError):
                links.add(os.readlink(descriptor))
    return links


class Network:
    """The network of a test cluster, which runs one proxy per member."""

    def __init__(self, names: Iterable[str]) -> None:
        host = loopback_host()
        self.pids: dict[str, int] = {}
        self.isolated: frozenset[str] = frozenset()
        self._stalled: frozenset[tuple[str, str]] = frozenset()
        self.private = {name: f"{host}:{private_port(host)}" for name in names}
        self.proxies = {
            name: Proxy(address, functools.partial(self._filter, name))
            for name, address in self.private.items()
        }
        self.public = {name: proxy.address for name, proxy in self.proxies.items()}

    def isolate(self, names: frozenset[str]) -> None:
        """Stalls all traffic between these members and everyone else."""
        if names:
            _require_linux()
        self.isolated = names
        self._notify()

    def stall(self, links: Iterable[tuple[str, str]]) -> None:
        """Stalls the connections of these (caller, callee) pairs.

        The pairs of an earlier call are no longer stalled.
        """
        _require_linux()
        self._stalled = frozenset(links)
        self._notify()

    def close(self) -> None:
        """Closes all listeners and connections."""
        for proxy in self.proxies.values():
            proxy.close()

    def _notify(self) -> None:
        for proxy in self.proxies.values():
            proxy.notify()

    def _filter(self, name: str, source_port: int, target_port: int) -> Filter:
        # Computed only once there is a partition, because reading /proc is slow.
        @functools.cache
        def calling_member() -> str | None:
            links = _socket_links(source_port, target_port)
            return next(
                (n for n, pid in self.pids.copy().items() if links & _open_files(pid)), None
            )

        def is_connected() -> bool:
            isolated = self.isolated
            stalled = {source for source, target in self._stalled if target == name}
            if not (isolated or stalled):
                return True
            peer = calling_member()
            return (name in isolated) == (peer in isolated) and peer not in stalled

        return lambda _size: is_connected
