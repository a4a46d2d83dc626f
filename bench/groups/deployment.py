"""Replica groups on processes of host.cpp, with one replica in each of three zones."""

from __future__ import annotations

import contextlib
import ctypes
import enum
import logging
import mmap
import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import tenure
from cluster import Cluster, Member, free_address

ZONES = range(3)
MODES = ("sync", "async")
DEFAULT_TTL_MS = 2_000
# Size of `Group` in host.cpp.
GROUP_BYTES = 256
START_TIMEOUT_S = 90.0
RECOVERY_TIMEOUT_S = 40.0


class Counters(ctypes.Structure):
    """What the hosts record about a group. Times are from the monotonic clock."""

    _fields_ = (
        ("primary_zone", ctypes.c_uint64),
        ("promotions", ctypes.c_uint64),
        ("rejected", ctypes.c_uint64),
        ("lost", ctypes.c_uint64),
        # The latest rejected write or killed server.
        ("disturbed_ns", ctypes.c_uint64),
        # The first acknowledgement of a write that began after that.
        ("resumed_ns", ctypes.c_uint64),
        # Stands for the end of the replication streams.
        ("has_primary_exited", ctypes.c_uint64),
        ("faulty_zone", ctypes.c_uint64),
        ("fault", ctypes.c_uint64),
    )


class Fault(enum.IntEnum):
    """A permanent fault of a server whose process keeps running."""

    HUNG_DISK = 1
    UNREACHABLE_PORT = 2


class Proof(enum.Enum):
    """Who proves a server's exit."""

    NOBODY = enum.auto()
    NEXT_PROCESS = enum.auto()
    MEMBER = enum.auto()


@dataclass(frozen=True)
class Machine:
    """How a server runs. By default, a kill stands for the loss of its machine."""

    proof: Proof = Proof.NOBODY
    is_container: bool = False
    ballast_mb: int | None = None


@dataclass(frozen=True)
class Server:
    """One process with one node."""

    zone: int
    number: int
    failsafe: bool
    machine: Machine

    @property
    def name(self) -> str:
        return f"z{self.zone}-{self.number}"


@dataclass(frozen=True)
class Group:
    """A group's settings. Its `number` is its index in the deployment."""

    number: int
    mode: str
    failsafe: bool = True
    ttl_ms: int = DEFAULT_TTL_MS
    lag_ms: int = 0
    machine: Machine = Machine()

    @property
    def name(self) -> str:
        return f"g{self.number}"

    @property
    def servers(self) -> list[Server]:
        return [Server(zone, self.number, self.failsafe, self.machine) for zone in ZONES]


class Deployment:
    """The servers and an operator's connection. A wait that fails raises `TimeoutError`."""

    def __init__(self, cluster: Cluster, groups: Sequence[Group], tick_ms: int) -> None:
        self.cluster = cluster
        self.groups = groups
        self.tick_ms = tick_ms
        self.processes: dict[Server, subprocess.Popen[bytes]] = {}
        self.file = cluster.root / "groups"
        with self.file.open("w+b") as file:
            file.truncate(len(groups) * GROUP_BYTES)
            memory = mmap.mmap(file.fileno(), 0)
        self.counters = {g: Counters.from_buffer(memory, g.number * GROUP_BYTES) for g in groups}
        self.operator = tenure.connect(cluster.addresses, request_timeout=15.0)

    def create(self) -> None:
        """Starts the servers and creates the groups, with their primaries spread over the zones."""
        deadline = time.monotonic() + START_TIMEOUT_S
        servers = {server for group in self.groups for server in group.servers}
        self.start(servers)
        self._wait(lambda: len(self.operator.servers.list()) == len(servers), "servers", deadline)
        for group in self.groups:
            if time.monotonic() > deadline:
                raise TimeoutError(f"timed out after creating {group.number} groups")
            names = [server.name for server in group.servers]
            primary = names[group.number % len(names)]
            self.operator.groups.create(
                group.name, names, primary=primary, mode=group.mode, lease_ttl_ms=group.ttl_ms
            )
        self._wait(self._is_healthy, "healthy groups", deadline)

    def close(self) -> None:
        self.kill(list(self.processes))
        # An overloaded cluster may not answer.
        with contextlib.suppress(tenure.Error):
            self.operator.close(timeout=1)

    def start(self, servers: Collection[Server]) -> None:
        for server in servers:
            settings = [f"node_id={server.name}", f"connect={','.join(self.cluster.addresses)}"]
            if server.failsafe:
                settings.append("failsafe_listen=127.0.0.1:0")
            machine, command = server.machine, []
            if machine.proof is not Proof.MEMBER:
                exit_dir = "off" if machine.proof is Proof.NOBODY else self.cluster.root
                settings.append(f"exit_dir={exit_dir}")
            if machine.is_container:
                command += ["unshare", "--map-root-user", "--pid", "--kill-child"]
            if machine.ballast_mb:
                command += ["env", f"BALLAST_MB={machine.ballast_mb}"]
            command += [os.environ["TENURE_BENCH_GROUP_HOST"], str(self.file), str(server.zone)]
            command += [str(self.tick_ms), "\n".join(settings)]
            command += [
                f"{g.number}:{g.mode}:{g.lag_ms}" for g in self.groups if server in g.servers
            ]
            with self._log(server).open("ab") as log:
                self.processes[server] = subprocess.Popen(
                    command, stdin=subprocess.PIPE, stderr=log
                )

    def kill(self, servers: Collection[Server]) -> None:
        for server in servers:
            self.processes[server].kill()
        for server in servers:
            self.processes.pop(server).communicate()
        for group, counters in self.counters.items():
            if self.primary(group) in servers:
                counters.has_primary_exited = True

    def primary(self, group: Group) -> Server:
        return group.servers[self.counters[group].primary_zone]

    def downtimes_after_killing(self, servers: Collection[Server]) -> dict[Group, float]:
        """Kills servers. Returns the milliseconds until each group acknowledged writes again."""
        killed_ns = time.monotonic_ns()
        self.kill(servers)
        return self._downtimes_since(killed_ns)

    def downtimes_after_fault(self, fault: Fault) -> dict[Group, float]:
        """Like `downtimes_after_killing`, for a fault of every primary."""
        failed_ns = time.monotonic_ns()
        for counters in self.counters.values():
            counters.faulty_zone = counters.primary_zone
            counters.fault = fault
        return self._downtimes_since(failed_ns)

    def downtimes_after_power_failure(self) -> dict[Group, float]:
        """Like `downtimes_after_killing`, if all servers and members are killed and restart."""
        servers, killed_ns = list(self.processes), time.monotonic_ns()
        self.kill(servers)
        self.cluster.restart_all()
        self.start(servers)
        return self._downtimes_since(killed_ns)

    def _downtimes_since(self, start_ns: int) -> dict[Group, float]:
        for counters in self.counters.values():
            counters.disturbed_ns = time.monotonic_ns()
        self._wait(self._is_writing, "writes", time.monotonic() + RECOVERY_TIMEOUT_S)
        return {group: (c.resumed_ns - start_ns) / 1e6 for group, c in self.counters.items()}

    def downtime_after_killing(
        self, group: Group, servers: Collection[Server], restart: bool
    ) -> float:
        """Like `downtimes_after_killing`, for one group whose servers may restart at once."""
        counters, killed_ns = self.counters[group], time.monotonic_ns()
        self.kill(servers)
        counters.disturbed_ns = time.monotonic_ns()
        if restart:
            self.start(servers)
        self._wait(self._is_writing, "writes", time.monotonic() + RECOVERY_TIMEOUT_S)
        return (counters.resumed_ns - killed_ns) / 1e6

    def wait_healthy(self) -> None:
        """Waits until all groups write, with all replicas in sync and failsafe armed if on."""
        self._wait(self._is_healthy, "healthy groups", time.monotonic() + RECOVERY_TIMEOUT_S)

    def _is_writing(self) -> bool:
        return all(c.resumed_ns > c.disturbed_ns for c in self.counters.values())

    def _is_healthy(self) -> bool:
        return self._is_writing() and all(
            status["failsafe"] in ("armed", "off")
            and not status["problems"]
            and all(replica["in_sync"] and replica["proven"] for replica in status["replicas"])
            for status in self.operator.groups.list()
        )

    def _log(self, server: Server) -> Path:
        return self.cluster.root / f"{server.name}.log"

    def _wait(self, condition: Callable[[], bool], what: str, deadline: float) -> None:
        while time.monotonic() < deadline:
            for server, process in self.processes.items():
                if process.poll() is not None:
                    raise RuntimeError(f"{server.name} exited:\n{self._log(server).read_text()}")
            with contextlib.suppress(tenure.UnavailableError):
                if condition():
                    return
            time.sleep(0.25)
        raise TimeoutError(f"timed out waiting for {what}")


@contextlib.contextmanager
def deployed(
    new_cluster: Callable[[Path], Cluster], groups: Sequence[Group], tick_ms: int
) -> Iterator[Deployment]:
    """Runs a cluster and healthy groups, each of which attempts a write every `tick_ms`."""
    # Suppress the operator's expected warnings about the faults.
    logging.getLogger("tenure").setLevel(logging.ERROR)
    # In memory, the members do not wait for each other's syncs.
    with (
        tempfile.TemporaryDirectory(prefix="tenure-bench-", dir="/dev/shm") as directory,
        new_cluster(Path(directory)) as cluster,
        contextlib.closing(Deployment(cluster, groups, tick_ms)) as deployment,
    ):
        deployment.create()
        yield deployment


class DedicatedCluster(Cluster):
    """Three members with default settings, and simulated disks whose syncs take 1 ms."""

    def __init__(self, root: Path) -> None:
        super().__init__(root, timing={})

    def start_member(self, name: str, address: str, **settings: object) -> Member:
        return super().start_member(name, address, ops_listen=free_address(), **settings)

    def prefix(self, _name: str) -> Sequence[str]:
        return ("env", f"LD_PRELOAD={os.environ['TENURE_BENCH_OWN_DISK']}", "SYNC_NS=1000000")
