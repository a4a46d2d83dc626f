"""Measures what replica groups cost, and how quickly a fleet survives the loss of a zone.

Usage: fleet.py costs | zones SIZE,...
"""

from __future__ import annotations

import contextlib
import http.client
import os
import re
import subprocess
import sys
import time
from pathlib import Path

from deployment import DEFAULT_TTL_MS, MODES, ZONES, DedicatedCluster, Deployment, Group, deployed
from report import report

import tenure
from cluster import Member

TICK_MS = 50
SERVERS_PER_ZONE = 10
# Time for the extra position reports of a new group to subside.
SETTLE_S = 3.0
SAMPLE_S = 8.0
BUSY_GROUPS = 10
SWITCHOVERS = 20
OPERATIONS_TARGET = 5.0
RECOVERY_TARGET_MS = DEFAULT_TTL_MS + 3_000.0


def cpu_seconds(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def process_status(pid: int, field: str) -> int:
    return int(re.search(rf"\n{field}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1])


def received_bytes(pid: int) -> int:
    """Returns the bytes that have arrived on the open TCP connections of a process."""
    command = ["ss", "--tcp", "--info", "--numeric", "--processes", "--oneline"]
    sockets = subprocess.check_output(command, text=True)
    counts = re.findall(rf"pid={pid},.* bytes_received:(\d+)", sockets)
    if not counts:
        raise RuntimeError(f"ss shows no connection of process {pid}")
    return sum(map(int, counts))


def raft_operations(leader: Member) -> float:
    connection = http.client.HTTPConnection(leader.settings["ops_listen"], timeout=30)
    with contextlib.closing(connection):
        connection.request("GET", "/metrics")
        metrics = connection.getresponse().read().decode()
    return float(re.search(r"\ntenure_raft_proposals_total\S* (\S+)", metrics)[1])


def measure_operations(deployment: Deployment, mode: str) -> None:
    leader = deployment.cluster[deployment.cluster.leader()]
    before, started = raft_operations(leader), time.monotonic()
    time.sleep(SAMPLE_S)
    rate = (raft_operations(leader) - before) / (time.monotonic() - started)
    name = f"fleet: Raft operations per busy group, {mode}"
    report(name, "1/s", rate / BUSY_GROUPS, "target", OPERATIONS_TARGET, n=BUSY_GROUPS)


def measure_switchover_traffic(deployment: Deployment, mode: str) -> None:
    """Compares a server's traffic during another group's switchovers with a quiet period's."""
    group, unrelated = deployment.groups[:2]
    pid = deployment.processes[deployment.primary(unrelated)].pid
    first, started = received_bytes(pid), time.monotonic()
    for _ in range(SWITCHOVERS):
        deployment.operator.groups.switchover(group.name)
        # Lets the replicas catch up, and keeps two switchovers from sharing a notification.
        time.sleep(4 * TICK_MS / 1000)
    duration = time.monotonic() - started
    second = received_bytes(pid)
    time.sleep(duration)
    extra = (second - first) - (received_bytes(pid) - second)
    name = f"fleet: traffic of a switchover to an unrelated server, {mode}"
    report(name, "B", extra / SWITCHOVERS, "target", 0, n=SWITCHOVERS)


def measure_costs() -> None:
    for mode in MODES:
        groups = [Group(number, mode) for number in range(BUSY_GROUPS)]
        with deployed(DedicatedCluster, groups, TICK_MS) as deployment:
            time.sleep(SETTLE_S)
            measure_operations(deployment, mode)
            measure_switchover_traffic(deployment, mode)


def placement(number: int) -> tuple[int, ...]:
    """Spreads groups evenly, and so that each server shares groups with many others."""
    stride = number // SERVERS_PER_ZONE
    return tuple((number + zone * stride) % SERVERS_PER_ZONE for zone in ZONES)


def measure_usage(deployment: Deployment, name: str) -> None:
    members = [member.process.pid for member in deployment.cluster]
    before, started = {pid: cpu_seconds(pid) for pid in members}, time.monotonic()
    time.sleep(SAMPLE_S)
    elapsed = time.monotonic() - started
    cpu = [100 * (cpu_seconds(pid) - before[pid]) / elapsed for pid in members]
    report(f"{name}, CPU of the busiest member", "% of a core", max(cpu))
    report(f"{name}, CPU of all members", "% of a core", sum(cpu))
    kibibytes = max(process_status(pid, "VmRSS") for pid in members)
    report(f"{name}, memory of the largest member", "MB", kibibytes * 1024 / 1e6)
    threads = [process_status(process.pid, "Threads") for process in deployment.processes.values()]
    # The main thread belongs to the database.
    report(f"{name}, threads per node, max", "count", max(threads) - 1, n=len(threads))


def measure_zone_loss(size: int) -> None:
    name = f"fleet: {size} groups"
    groups = [Group(n, MODES[n % len(MODES)], placement=placement(n)) for n in range(size)]
    with deployed(DedicatedCluster, groups, TICK_MS) as deployment:
        time.sleep(SETTLE_S)
        measure_usage(deployment, name)
        zone = [server for server in deployment.processes if server.zone == 0]
        downtime = max(deployment.downtimes_after_killing(zone).values())
    name += ", loss of a zone until every group writes"
    report(name, "ms", downtime, "lease TTL + 3 s", RECOVERY_TARGET_MS)


def measure_zones(sizes: list[int]) -> None:
    completed = []
    for size in sizes:
        try:
            measure_zone_loss(size)
        except (TimeoutError, tenure.UnavailableError) as error:
            # A failure at the smallest size is no evidence of an overloaded machine.
            if not completed:
                raise
            print(f"fleet: {size} groups did not run on this machine: {error}", file=sys.stderr)
            break
        completed.append(size)
    report("fleet: largest size that ran", "groups", completed[-1], "requested", sizes[-1])


if __name__ == "__main__":
    if sys.argv[1] == "costs":
        measure_costs()
    else:
        measure_zones(sorted(map(int, sys.argv[2].split(","))))
