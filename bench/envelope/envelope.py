"""Compares Tenure and etcd, with default settings, under slow disks, high latency and outages.

The arguments select scenarios; the default is all of them. Needs root.
"""

from __future__ import annotations

import contextlib
import json
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from report import report
from rig import Rig, address

MEMBERS, JOINER, CALLER, HOLDER = "abc", "d", "x", "y"
CLIENT_PORT, PEER_PORT = 28001, 28002
DEFAULT_TTL = 10.0
UNIT = 0.08
"""Injected round-trip or sync time, in seconds. Latencies are reported as multiples of it."""


class Agent:
    """Calls the methods of an agent process; see agent.py."""

    def __init__(self, rig: Rig, host: str, kind: str, **settings: Any) -> None:
        command = (sys.executable, str(Path(__file__).with_name("agent.py")), kind)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._process = rig.start(host, *command, json.dumps(settings), **pipes)
        self._log = rig.directory / f"{host}.log"

    def __call__(self, method: str, *arguments: Any) -> Any:
        print(json.dumps([method, arguments]), file=self._process.stdin, flush=True)
        if line := self._process.stdout.readline():
            return json.loads(line)
        raise SystemExit(f"{method} failed:\n{self._log.read_text()[-2000:]}")


def endpoint(host: str) -> str:
    return f"{address(host)}:{CLIENT_PORT}"


class Cluster:
    """Three members, each with an agent on its host."""

    rig: Rig
    members: dict[str, Agent]

    def term(self) -> int:
        return max(agent("status")[0] for agent in self.members.values())

    def leader(self) -> str:
        while True:
            for host, agent in self.members.items():
                if agent("status")[1]:
                    return host
            time.sleep(0.1)


class Tenure(Cluster):
    def __init__(self, rig: Rig) -> None:
        self.rig = rig
        peers = {host: endpoint(host) for host in MEMBERS}
        self.members = {
            host: Agent(
                rig,
                host,
                "tenure",
                node_id=host,
                data_dir=str(rig.directory / host),
                listen=peers[host],
                peers=peers,
                join_tokens="off",
            )
            for host in MEMBERS
        }
        for agent in self.members.values():
            agent("wait_ready")
        self.caller = self.client(CALLER)

    def client(self, host: str, **settings: Any) -> Agent:
        agent = Agent(self.rig, host, "tenure", connect=endpoint(self.leader()), **settings)
        agent("wait_ready")
        return agent

    def acquire(self, callers: int, seconds: float) -> list[float | None]:
        return self.caller("acquire", callers, seconds)

    def keep_lease(self, ttl: float) -> Callable[[], bool]:
        """Keeps a lease alive from ``HOLDER``. Returns a function that checks for its loss."""
        holder = self.client(HOLDER, session_ttl=ttl)
        holder("campaign", 1, ttl)
        holder("wait_for_gates")
        holder("monitor_gate")
        return lambda: holder("has_closed")


class Etcd(Cluster):
    def __init__(self, rig: Rig) -> None:
        self.rig = rig
        peers = {host: f"http://{address(host)}:{PEER_PORT}" for host in MEMBERS}
        for host in MEMBERS:
            rig.start(
                host,
                "etcd",
                f"--name={host}",
                f"--data-dir={rig.directory / host}",
                "--pre-vote",  # The default since etcd 3.5.
                f"--listen-peer-urls={peers[host]}",
                f"--initial-advertise-peer-urls={peers[host]}",
                f"--listen-client-urls=http://{endpoint(host)}",
                f"--advertise-client-urls=http://{endpoint(host)}",
                f"--initial-cluster={','.join(f'{name}={url}' for name, url in peers.items())}",
            )
        self.members = {host: Agent(rig, host, "etcd", endpoint=endpoint(host)) for host in MEMBERS}
        self.caller = Agent(rig, CALLER, "etcd", endpoint=endpoint(self.leader()))
        self.lease = self.caller("grant_lease", 3600)

    def acquire(self, callers: int, seconds: float) -> list[float | None]:
        return self.caller("acquire", callers, seconds, self.lease)

    def keep_lease(self, ttl: float) -> Callable[[], bool]:
        """Keeps a lease alive with etcdctl, which exits when the lease is lost."""
        endpoints = f"--endpoints={','.join(map(endpoint, MEMBERS))}"
        command = (
            "etcdctl",
            endpoints,
            "lease",
            "keep-alive",
            f"{self.caller('grant_lease', ttl):x}",
        )
        process = self.rig.start(HOLDER, *command, stdout=subprocess.DEVNULL)
        return lambda: process.poll() is not None


Results = dict[tuple[str, str], float]
"""Values by name and unit."""


def steady(cluster: Tenure | Etcd, condition: str, apply: Callable[[], object]) -> Results:
    is_lost, term = cluster.keep_lease(DEFAULT_TTL), cluster.term()
    apply()
    latencies = cluster.acquire(1, 25.0)
    return {
        (f"{condition}: failed acquisitions", "count"): latencies.count(None),
        (f"{condition}: lost leases", "count"): int(is_lost()),
        (f"{condition}: elections", "count"): cluster.term() - term,
    }


def slow_disks(cluster: Tenure | Etcd) -> Results:
    return steady(cluster, "1.2 s syncs", lambda: setattr(cluster.rig, "sync_time", 1.2))


def long_links(cluster: Tenure | Etcd) -> Results:
    return steady(cluster, "400 ms round trip", lambda: cluster.rig.set_round_trip(MEMBERS, 0.4))


def outage(cluster: Tenure | Etcd) -> Results:
    is_lost = cluster.keep_lease(60.0)
    # The worst case: just before the first renewal.
    time.sleep(19)
    cluster.rig.isolated.add(HOLDER)
    time.sleep(32)
    cluster.rig.isolated.clear()
    time.sleep(12)
    return {("32 s outage, 60 s TTL: lost leases", "count"): int(is_lost())}


def latency(cluster: Tenure | Etcd) -> Results:
    def median() -> float:
        return statistics.median(seconds for seconds in cluster.acquire(8, 4.0) if seconds)

    base = median()
    cluster.rig.set_round_trip(MEMBERS, UNIT)
    round_trips = (median() - base) / UNIT
    cluster.rig.set_round_trip(MEMBERS, 0.0)
    cluster.rig.sync_time = UNIT
    return {
        ("acquire with 8 callers", "round trips"): round_trips,
        ("acquire with 8 callers", "syncs"): (median() - base) / UNIT,
    }


def many_gates(cluster: Tenure) -> Results:
    """Closes a client that holds 1,000 leases, so the leader's gates acquire them all at once."""
    holder, leader = cluster.client(HOLDER), cluster.members[cluster.leader()]
    holder("hold_locks", 1_000)
    leader("campaign", 1_000, DEFAULT_TTL)
    time.sleep(3)
    cluster.rig.sync_time, term = 0.01, cluster.term()
    start = holder("close")
    return {
        ("1,000 gates, 10 ms syncs: time to open", "s"): leader("wait_for_gates") - start,
        ("1,000 gates, 10 ms syncs: elections", "count"): cluster.term() - term,
    }


def idle(cluster: Tenure) -> Results:
    cluster.caller("open_sessions", 500, DEFAULT_TTL / 3)
    leader, seconds = cluster.leader(), DEFAULT_TTL
    before = cluster.rig.syncs[leader]
    time.sleep(seconds)
    return {("500 idle sessions", "syncs/s"): (cluster.rig.syncs[leader] - before) / seconds}


def million_locks(cluster: Tenure) -> Results:
    """A stall is the time that a local read on the leader is blocked by the state machine."""
    holder, leader_host = cluster.client(HOLDER), cluster.leader()
    leader, term = cluster.members[leader_host], cluster.term()
    leader("monitor_stalls")
    holder("hold_locks", 1_000_000)
    results = {("1 million locks: longest stall while acquiring", "ms"): leader("take_stall")}
    holder("release_first")
    cluster.acquire(1, 5.0)
    results["1 million locks: longest stall while holding", "ms"] = leader("take_stall")

    cluster.rig.set_round_trip(MEMBERS + JOINER, 0.03)
    applied, start = leader("applied"), time.monotonic()
    joiner = Agent(
        cluster.rig,
        JOINER,
        "tenure",
        node_id=JOINER,
        data_dir=str(cluster.rig.directory / JOINER),
        listen=endpoint(JOINER),
        seeds=[endpoint(leader_host)],
    )
    joiner("wait_ready")
    while joiner("applied") < applied:
        time.sleep(0.05)
    results["1 million locks, 30 ms round trip: catch-up", "s"] = time.monotonic() - start
    results["1 million locks: longest stall during catch-up", "ms"] = leader("take_stall")

    holder("close")
    cluster.acquire(1, 5.0)
    results["1 million locks: longest stall during session close", "ms"] = leader("take_stall")
    results["1 million locks: elections", "count"] = cluster.term() - term
    return results


COMPARED = (slow_disks, long_links, outage, latency)
TENURE_ONLY = (many_gates, idle, million_locks)


@contextlib.contextmanager
def started(system: type[Tenure | Etcd]) -> Iterator[Any]:
    with contextlib.closing(Rig(MEMBERS + JOINER + CALLER + HOLDER)) as rig:
        yield system(rig)


def main() -> None:
    for scenario in (*COMPARED, *TENURE_ONLY):
        if sys.argv[1:] and scenario.__name__ not in sys.argv[1:]:
            continue
        with started(Tenure) as cluster:
            ours = scenario(cluster)
        theirs: Results = {}
        if scenario in COMPARED:
            with started(Etcd) as cluster:
                theirs = scenario(cluster)
        for (name, unit), value in ours.items():
            report(name, unit, value, "etcd" if theirs else None, theirs.get((name, unit)))


if __name__ == "__main__":
    main()
