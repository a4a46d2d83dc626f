"""Measures fleets of many `sync` groups with default timeouts, on processes of scale_host.cpp.

Usage: scale.py replicas | shards | servers | scrape | live SIZE,...

A group's *downtime* is its longest time without an acknowledged write. The groups of a disturbed
server write every 20 ms, and the others every 250 ms. CPU omits the hosts' client threads.
"""

from __future__ import annotations

import contextlib
import ctypes
import enum
import logging
import mmap
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from deployment import DEFAULT_TTL_MS, ZONES, DedicatedCluster
from report import report

import tenure

# Time for the extra position reports of a new group to subside.
SETTLE_S = 3.0
TICK_NS = 20_000_000
BUSY_NS = 250_000_000
SAMPLE_S = 5.0
WAIT_S = 120.0
# The number of replica hosts that a node can have.
NODE_HOSTS_MAX = 256
INERT_GROUPS = 10_000
WAVE_GROUPS = 1_000
DAY_MS = 86_400_000

# The servers of one process, or of one group.
Servers = tuple[int, ...]


class ServerState(enum.IntEnum):
    STARTING = 0
    RUNNING = 1
    FROZEN = 2
    DEAD = 3


class Log(ctypes.Structure):
    _fields_ = tuple((name, ctypes.c_uint64) for name in ("server", "end", "followed_epoch", "id"))


class Group(ctypes.Structure):
    _fields_ = (
        ("write_period_ns", ctypes.c_uint64),
        ("acknowledged_ns", ctypes.c_uint64),
        ("gap_ns", ctypes.c_uint64),
        ("promotions", ctypes.c_uint64),
        ("lost", ctypes.c_uint64),
        ("acknowledged_offset", ctypes.c_uint64),
        ("primary", ctypes.c_uint64),
        ("first_epoch", ctypes.c_uint64),
        ("logs", Log * len(ZONES)),
    )


class File(ctypes.Structure):
    _fields_ = (
        ("group_count", ctypes.c_uint64),
        ("disturbed_ns", ctypes.c_uint64),
        ("tick_ms", ctypes.c_uint64),
        ("servers", ctypes.c_uint64 * 1024),
    )


class Members(DedicatedCluster):
    """Linux shares the CPU between sessions, so a process with its own is more like a machine."""

    def prefix(self, name: str) -> Sequence[str]:
        return ("setsid", *super().prefix(name))

    def cpu_seconds(self) -> list[float]:
        return [cpu_seconds(member.process.pid) for member in self]


def cpu_seconds(pid: int) -> float:
    # The ID of another process's CPU clock, as clock_getcpuclockid(3) computes it.
    return time.clock_gettime(~pid << 3 | 2)


def library_cpu_seconds(pid: int) -> float:
    main_thread_ns = int(Path(f"/proc/{pid}/schedstat").read_text().split()[0])
    return cpu_seconds(pid) - main_thread_ns / 1e9


class Fleet:
    """Groups with one replica in each zone. Server `3 * N + Z` is number N in zone Z."""

    def __init__(self, members: Members, kind: str, size: int, servers: int, prefix: str) -> None:
        self.members, self.kind, self.prefix = members, kind, prefix
        per_zone = servers // len(ZONES)
        # Each server shares groups with as many others as possible.
        self.placement = [
            tuple(3 * ((g + zone * (g // per_zone)) % per_zone) + zone for zone in ZONES)
            for g in range(size)
        ]
        self.path = members.root / f"{prefix}fleet"
        with self.path.open("w+b") as file:
            file.truncate(ctypes.sizeof(File) + size * ctypes.sizeof(Group))
            memory = mmap.mmap(file.fileno(), 0)
        self.file = File.from_buffer(memory)
        self.file.group_count, self.file.tick_ms = size, TICK_NS // 1_000_000
        self.groups = list((Group * size).from_buffer(memory, ctypes.sizeof(File)))
        for group, placed in zip(self.groups, self.placement, strict=True):
            for log, server in zip(group.logs, placed, strict=True):
                log.server = server
        self.processes: dict[Servers, subprocess.Popen[bytes]] = {}
        self.operator = tenure.connect(members.addresses, request_timeout=15.0)

    def close(self) -> None:
        for servers in list(self.processes):
            self.kill(servers)
        # An overloaded cluster may not answer.
        with contextlib.suppress(tenure.Error):
            self.operator.close(timeout=1)

    def start(self, servers: Servers, *settings: str) -> None:
        self.set_state(servers, ServerState.STARTING)
        text = "\n".join([f"connect={','.join(self.members.addresses)}", *settings])
        program = os.environ["TENURE_BENCH_SCALE_HOST"]
        command = [program, self.path, self.prefix, self.kind, text, *map(str, servers)]
        with (self.members.root / "hosts.log").open("ab") as log:
            self.processes[servers] = subprocess.Popen(
                command, stdin=subprocess.PIPE, stderr=log, start_new_session=True
            )

    def kill(self, servers: Servers) -> None:
        process = self.processes.pop(servers)
        process.kill()
        self.set_state(servers, ServerState.DEAD)
        process.communicate()
        # Makes the replicas look at their links again.
        self.file.disturbed_ns += 1

    def freeze(self, servers: Servers) -> None:
        self.processes[servers].send_signal(signal.SIGSTOP)
        self.set_state(servers, ServerState.FROZEN)

    def thaw(self, servers: Servers) -> None:
        self.processes[servers].send_signal(signal.SIGCONT)
        self.set_state(servers, ServerState.RUNNING)

    def set_state(self, servers: Servers, state: ServerState) -> None:
        for server in servers:
            self.file.servers[server] = state

    def names(self, servers: Servers) -> list[str]:
        return [f"{self.prefix}s{server}" for server in servers]

    def write_every(self, period_ns: int) -> None:
        for group in self.groups:
            group.write_period_ns = period_ns

    def create_groups(self, **settings: int) -> None:
        servers = [server for servers in self.processes for server in servers]
        self.wait("servers", lambda: all(self.file.servers[server] for server in servers))
        registered = {name for servers in self.processes for name in self.names(servers)}
        self.wait(
            "servers", lambda: registered <= {s["name"] for s in self.operator.servers.list()}
        )
        # The first groups give a primary to each server that is disturbed.
        zones = [*ZONES, *random.Random(1).choices(ZONES, k=len(self.groups))]

        def create(g: int) -> None:
            name, names = f"{self.prefix}g{g}", self.names(self.placement[g])
            groups = self.operator.groups
            self.wait(
                name, lambda: not groups.create(name, names, primary=names[zones[g]], **settings)
            )

        with ThreadPoolExecutor(64) as pool:
            list(pool.map(create, range(len(self.groups))))
        self.wait("primaries", lambda: all(group.promotions for group in self.groups))

    def wait_healthy(self) -> None:
        def is_healthy() -> bool:
            return all(
                status["failsafe"] == "armed"
                and all(replica["in_sync"] and replica["proven"] for replica in status["replicas"])
                for status in self.operator.groups.list()
            )

        self.write_every(BUSY_NS)
        self.wait("healthy groups", is_healthy, 0.3 + len(self.groups) / 2_000)
        self.wait_writing()

    def wait_writing(self) -> None:
        since_ns = time.monotonic_ns()
        self.wait("writes", lambda: all(group.acknowledged_ns > since_ns for group in self.groups))

    def wait(self, what: str, condition: Callable[[], bool], interval: float = 0.05) -> None:
        deadline = time.monotonic() + WAIT_S
        while time.monotonic() < deadline:
            if any(process.poll() is not None for process in self.processes.values()):
                raise RuntimeError((self.members.root / "hosts.log").read_text()[-2_000:])
            with contextlib.suppress(tenure.UnavailableError, tenure.OperationTimeout):
                if condition():
                    return
            time.sleep(interval)
        raise TimeoutError(f"timed out waiting for {what}")

    def disturb(self, victim: Servers, action: Callable[[], object]) -> tuple[float, float, int]:
        """Runs `action`, and waits until `victim` is the primary of no group.

        Returns the seconds that this took, the longest downtime, and the number of groups moved.
        """
        placed = zip(self.groups, self.placement, strict=True)
        near = [group for group, servers in placed if not set(servers).isdisjoint(victim)]
        led = [group for group in near if group.primary in victim]
        if not led:
            raise RuntimeError(f"{self.names(victim)} is the primary of no group")
        for group in near:
            group.write_period_ns = TICK_NS
        time.sleep(2 * BUSY_NS / 1e9)
        started_ns = self.file.disturbed_ns = time.monotonic_ns()
        for group in near:
            group.gap_ns = 0
        action()
        self.wait("new primaries", lambda: all(g.primary not in victim for g in led), 0.02)
        seconds = (time.monotonic_ns() - started_ns) / 1e9
        self.wait_writing()
        if lost := sum(group.lost for group in self.groups):
            raise RuntimeError(f"{lost} acknowledged writes were lost")
        return seconds, max(group.gap_ns for group in near) / 1e9, len(led)


class LiveFleet:
    """A healthy fleet with failsafe. Each measurement disturbs a process of its own."""

    def __init__(self, fleet: Fleet, layout: list[Servers], name: str) -> None:
        self.fleet, self.name = fleet, f"fleet: {name}"
        # They are in different zones and, if groups have servers of their own, in different groups.
        self.evacuated, self.killed, self.frozen = (layout[4 * z % len(layout)] for z in ZONES)
        for servers in layout:
            self.start(servers)
        started = time.monotonic()
        fleet.create_groups()
        fleet.wait_healthy()
        report(f"{self.name}, creation, duration", "s", time.monotonic() - started)
        failovers = sum(group.promotions - 1 for group in fleet.groups)
        report(f"{self.name}, creation, failovers", "count", failovers, "aim", 0)

    def start(self, servers: Servers) -> None:
        # A member polls every server whose exit it could prove.
        proof = [] if servers == self.killed else ["exit_dir=off"]
        self.fleet.start(servers, "failsafe_listen=127.0.0.1:0", *proof)

    def measure_usage(self, load: str, period_ns: int, aim: float | None = None) -> None:
        members, pids = self.fleet.members, [p.pid for p in self.fleet.processes.values()]
        self.fleet.write_every(period_ns)
        time.sleep(SETTLE_S)
        hosts_before, members_before = sum(map(library_cpu_seconds, pids)), members.cpu_seconds()
        started = time.monotonic()
        time.sleep(SAMPLE_S)
        hosts = sum(map(library_cpu_seconds, pids)) - hosts_before
        member = max(map(float.__sub__, members.cpu_seconds(), members_before))
        elapsed = time.monotonic() - started
        name = f"{self.name}, {load}"
        report(f"{name}, CPU of all hosts", "cores", hosts / elapsed, aim and "aim", aim)
        report(f"{name}, CPU of the busiest member", "cores", member / elapsed)
        report(f"{name}, memory of all hosts", "MB", sum(map(memory_mb, pids)))
        report(f"{name}, memory of the largest member", "MB", largest_member_mb(members))
        self.fleet.write_every(BUSY_NS)

    def measure_kill(self, aim: float) -> None:
        _, downtime, count = self.fleet.disturb(self.killed, lambda: self.fleet.kill(self.killed))
        report(f"{self.name}, a server is killed, downtime", "s", downtime, "aim", aim, n=count)
        self.start(self.killed)
        self.fleet.wait_healthy()

    def measure_freeze(self, aim: float) -> None:
        _, downtime, count = self.fleet.disturb(self.frozen, lambda: self.fleet.freeze(self.frozen))
        report(f"{self.name}, a server is frozen, downtime", "s", downtime, "aim", aim, n=count)
        self.fleet.thaw(self.frozen)
        self.fleet.wait_healthy()

    def measure_evacuation(self, pause_aim: float | None, duration_aim: float | None) -> None:
        names, servers = self.fleet.names(self.evacuated), self.fleet.operator.servers
        seconds, pause, count = self.fleet.disturb(
            self.evacuated, lambda: list(map(servers.evacuate, names))
        )
        name = f"{self.name}, an evacuation"
        report(f"{name}, longest pause", "s", pause, pause_aim and "aim", pause_aim, n=count)
        report(f"{name}, duration", "s", seconds, duration_aim and "aim", duration_aim, n=count)


def memory_mb(pid: int) -> float:
    kibibytes = re.search(r"\nRssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]
    return int(kibibytes) * 1024 / 1e6


def largest_member_mb(members: Members) -> float:
    return max(memory_mb(member.process.pid) for member in members)


@contextlib.contextmanager
def running_members() -> Iterator[Members]:
    # Suppress the operator's expected warnings about the faults.
    logging.getLogger("tenure").setLevel(logging.ERROR)
    with (
        tempfile.TemporaryDirectory(prefix="tenure-bench-", dir="/dev/shm") as directory,
        Members(Path(directory)) as members,
    ):
        yield members


@contextlib.contextmanager
def live_fleet(kind: str, size: int, layout: list[Servers], name: str) -> Iterator[LiveFleet]:
    servers = sum(map(len, layout))
    with (
        running_members() as members,
        contextlib.closing(Fleet(members, kind, size, servers, "")) as fleet,
    ):
        yield LiveFleet(fleet, layout, name)


def one_per_process(servers: int) -> list[Servers]:
    return [(server,) for server in range(servers)]


def measure_replicas() -> None:
    size = int(os.environ.get("FLEET_GROUPS", "1000"))
    with live_fleet("replica", size, one_per_process(12), f"{size:,} groups on 12 servers") as live:
        live.measure_usage("idle", 0, aim=0.2)
        live.measure_usage("busy", BUSY_NS, aim=0.3)
        live.measure_kill(aim=0.6)
        live.measure_freeze(aim=DEFAULT_TTL_MS / 1000 + 1.0)
        live.measure_evacuation(pause_aim=0.3, duration_aim=None)


def measure_shards() -> None:
    size = int(os.environ.get("FLEET_GROUPS", "1024"))
    with live_fleet("shard", size, one_per_process(6), f"{size:,} groups on 6 shard hosts") as live:
        live.measure_usage("idle", 0)
        live.measure_kill(aim=1.0)
        live.measure_freeze(aim=3.0)
        live.measure_evacuation(pause_aim=None, duration_aim=5.0)


def measure_servers() -> None:
    # Only the servers that are disturbed need processes of their own.
    layout = one_per_process(9) + [tuple(range(9 + first, 300, 6)) for first in range(6)]
    with live_fleet("replica", 100, layout, "100 groups on 300 servers") as live:
        live.measure_usage("idle", 0)
        live.measure_kill(aim=0.04)
        live.measure_freeze(aim=1.9)


def measure_live(sizes: list[int]) -> None:
    largest = 0
    for size in sizes:
        servers = len(ZONES) * max(3, -(-size // NODE_HOSTS_MAX))
        name = f"{size:,} groups on {servers} servers"
        try:
            with live_fleet("replica", size, one_per_process(servers), name) as live:
                live.measure_usage("idle", 0)
                live.measure_usage("busy", BUSY_NS)
                live.measure_kill(aim=1.0)
        except (TimeoutError, tenure.UnavailableError) as error:
            print(f"fleet: {name} did not run on this machine: {error}", file=sys.stderr)
            break
        largest = size
    report("fleet: most live groups that ran", "groups", largest, "requested", sizes[-1])


def add_inert_groups(fleet: Fleet) -> None:
    """Creates healthy groups that cost only the members. The frozen zone 0 can still be lost."""
    zones = [tuple(range(zone, 12, len(ZONES))) for zone in ZONES]
    fleet.file.tick_ms = 200
    for servers in zones:
        proof = [] if servers == zones[0] else ["exit_dir=off"]
        fleet.start(servers, f"session_ttl_ms={DAY_MS}", "request_timeout_ms=60000", *proof)
    fleet.create_groups(lease_ttl_ms=DAY_MS, lag_limit_ms=DAY_MS, failure_timeout_ms=DAY_MS)

    def is_in_sync(g: int) -> bool:
        replicas = fleet.operator.groups.status(f"{fleet.prefix}g{g}")["replicas"]
        return all(replica["in_sync"] for replica in replicas)

    pending = list(range(WAVE_GROUPS))

    def are_in_sync() -> bool:
        while pending and is_in_sync(pending[-1]):
            pending.pop()
        return not pending

    fleet.wait("replicas in sync", are_in_sync, 0.5)
    fleet.freeze(zones[0])
    for servers in zones[1:]:
        fleet.kill(servers)


def measure_scrape(members: Members, condition: str) -> None:
    leader = members[members.leader()]
    url = f"http://{leader.settings['ops_listen']}/metrics"
    costs = []
    for _ in range(5):
        # The status is cached for a moment.
        time.sleep(1)
        before = cpu_seconds(leader.process.pid)
        with urllib.request.urlopen(url, timeout=30) as response:
            text = response.read().decode()
        costs.append(cpu_seconds(leader.process.pid) - before)
    name = f"fleet: {INERT_GROUPS:,} {condition} groups"
    report(f"{name}, CPU of a scrape", "s", sorted(costs)[2], "aim", 0.2, n=len(costs))
    series = len(re.findall(r"(?m)^[^#]", text))
    report(f"{name}, series of a scrape", "count", series, "aim", 15_000)
    degraded = float(re.search(r"\ntenure_groups_under_replicated (\S+)", text)[1])
    report(f"{name}, under-replicated groups", "count", degraded)
    report(f"{name}, memory of the largest member", "MB", largest_member_mb(members))


def measure_scrapes() -> None:
    with running_members() as members, contextlib.ExitStack() as stack:
        waves = []
        for wave in range(INERT_GROUPS // WAVE_GROUPS):
            waves.append(Fleet(members, "replica", WAVE_GROUPS, 12, f"w{wave}-"))
            stack.callback(waves[-1].close)
            add_inert_groups(waves[-1])
        measure_scrape(members, "healthy")
        stack.close()
        time.sleep(SETTLE_S)
        measure_scrape(members, "degraded")


if __name__ == "__main__":
    if sys.argv[1] == "live":
        measure_live(sorted(map(int, sys.argv[2].split(","))))
    else:
        {
            "replicas": measure_replicas,
            "shards": measure_shards,
            "servers": measure_servers,
            "scrape": measure_scrapes,
        }[sys.argv[1]]()
