"""Measures what faults in the Tenure cluster, and failures of primaries, cost a database.

Usage: availability.py outages | crashes ROUNDS | exits ROUNDS | faults ROUNDS

Groups of both modes, with and without failsafe, run side by side and see the same faults.
"""

from __future__ import annotations

import itertools
import statistics
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from deployment import (
    DEFAULT_TTL_MS,
    MODES,
    Counters,
    DedicatedCluster,
    Deployment,
    Fault,
    Group,
    Machine,
    Proof,
    deployed,
)
from outages import OutageCluster
from report import report

TICK_MS = 20
GROUPS_PER_KIND = 2
# Replicas that did not lag would have every write, so a needless failover could lose none.
LAG_MS = {"sync": 0, "async": 500}
# Time for a fault's late effects to show, and for nodes to measure a new round-trip time.
SETTLE_S = 4.0
REFERENCE = "without failsafe"


def no_quorum(cluster: OutageCluster, seconds: float) -> None:
    with cluster.killed():
        time.sleep(seconds)


def slow_syncs(cluster: OutageCluster) -> None:
    with cluster.slow_syncs(1.2):
        time.sleep(15)


def kill_leader(cluster: OutageCluster, round_trip: float) -> None:
    with cluster.round_trip(round_trip):
        time.sleep(SETTLE_S)
        with cluster.leader_killed():
            cluster.leader()
            time.sleep(SETTLE_S)


def rolling_restart(cluster: OutageCluster) -> None:
    with cluster.round_trip(0.15):
        time.sleep(SETTLE_S)
        cluster.rolling_restart()


FAULTS = {
    "no quorum for 3 s": partial(no_quorum, seconds=3),
    "no quorum for 30 s": partial(no_quorum, seconds=30),
    "1.2 s syncs for 15 s": slow_syncs,
    "leader killed, 80 ms round trips": partial(kill_leader, round_trip=0.08),
    "leader killed, 400 ms round trips": partial(kill_leader, round_trip=0.4),
    "rolling restart, 150 ms round trips": rolling_restart,
}


def measure_fault(
    deployment: Deployment, name: str, inject: Callable[[OutageCluster], None]
) -> None:
    before = {group: Counters.from_buffer_copy(c) for group, c in deployment.counters.items()}
    inject(deployment.cluster)
    time.sleep(SETTLE_S)
    deployment.wait_healthy()

    totals = defaultdict(Counter)
    for group, new in deployment.counters.items():
        old, total = before[group], totals[group.mode, group.failsafe]
        total["rejected writes"] += new.rejected - old.rejected
        total["lost writes"] += new.lost - old.lost
        total["elections"] += new.promotions - old.promotions
        total["moved primaries"] += int(new.primary_zone != old.primary_zone)
    for mode in MODES:
        for what, ours in totals[mode, True].items():
            label = f"availability: {name}, {mode}, {what}"
            report(label, "count", ours, REFERENCE, totals[mode, False][what], n=GROUPS_PER_KIND)


def measure_outages() -> None:
    kinds = list(itertools.product(MODES, (True, False))) * GROUPS_PER_KIND
    groups = [
        Group(number, mode, failsafe, lag_ms=LAG_MS[mode])
        for number, (mode, failsafe) in enumerate(kinds)
    ]
    with deployed(OutageCluster, groups, TICK_MS) as deployment:
        for name, inject in FAULTS.items():
            measure_fault(deployment, name, inject)


def measure_crashes(rounds: int) -> None:
    ttls_ms = (DEFAULT_TTL_MS, 500)
    kinds = itertools.product(MODES, (True, False), ttls_ms)
    groups = [Group(number, *kind) for number, kind in enumerate(kinds)]
    samples = defaultdict(list)
    with deployed(DedicatedCluster, groups, TICK_MS) as deployment:
        for number in range(rounds):
            # A restarted server does not report in an election for one TTL. The rest of the wait
            # spreads the crashes over the interval between renewals.
            time.sleep(DEFAULT_TTL_MS / 1000 * (1 + number / rounds / 3))
            primaries = [deployment.primary(group) for group in groups]
            for group, downtime in deployment.downtimes_after_killing(primaries).items():
                samples[group.mode, group.failsafe, group.ttl_ms].append(downtime)
            deployment.start(primaries)
            deployment.wait_healthy()

    for ttl_ms, mode in itertools.product(ttls_ms, MODES):
        name = f"availability: primary's crash to next write, {ttl_ms} ms lease, {mode}"
        ours, reference = samples[mode, True, ttl_ms], samples[mode, False, ttl_ms]
        for label, summary in (("p50", statistics.median), ("max", max)):
            report(f"{name}, {label}", "ms", summary(ours), REFERENCE, summary(reference), n=rounds)


@dataclass(frozen=True)
class Exit:
    """A kill of a group's primary, or of all of its servers."""

    machine: Machine
    ttl_ms: int = DEFAULT_TTL_MS
    restarts: bool = False
    kills_all: bool = False


EXITS = {
    "primary killed beside a member": Exit(Machine(Proof.MEMBER)),
    "the same with a 10 s lease": Exit(Machine(Proof.MEMBER), ttl_ms=10_000),
    "the same with 2 GB of memory": Exit(Machine(Proof.MEMBER, ballast_mb=2048)),
    "primary restarts without a member": Exit(Machine(Proof.NEXT_PROCESS), restarts=True),
    "all servers restart": Exit(Machine(Proof.NEXT_PROCESS), restarts=True, kills_all=True),
    "all containers restart": Exit(
        Machine(Proof.NEXT_PROCESS, is_container=True), restarts=True, kills_all=True
    ),
}


def measure_exit(name: str, case: Exit, mode: str, rounds: int) -> None:
    group, samples = Group(0, mode, ttl_ms=case.ttl_ms, machine=case.machine), []
    with deployed(DedicatedCluster, [group], TICK_MS) as deployment:
        for _ in range(rounds):
            # An exit within one TTL of a failover would make the election back off.
            time.sleep(case.ttl_ms / 1000)
            servers = group.servers if case.kills_all else [deployment.primary(group)]
            samples.append(deployment.downtime_after_killing(group, servers, case.restarts))
            if not case.restarts:
                deployment.start(servers)
            deployment.wait_healthy()
    for label, summary in (("p50", statistics.median), ("max", max)):
        report(f"availability: {name}, {mode}, {label}", "ms", summary(samples), n=rounds)


SILENT_FAULTS = {
    "primary's disk hangs": partial(Deployment.downtimes_after_fault, fault=Fault.HUNG_DISK),
    "primary's port is unreachable": partial(
        Deployment.downtimes_after_fault, fault=Fault.UNREACHABLE_PORT
    ),
    "all machines lose power": Deployment.downtimes_after_power_failure,
}


def measure_silent_fault(name: str, rounds: int) -> None:
    groups = [Group(number, mode) for number, mode in enumerate(MODES)]
    samples = defaultdict(list)
    for number in range(rounds):
        # A second replacement in the same group would wait for the backoff.
        with deployed(DedicatedCluster, groups, TICK_MS) as deployment:
            # This spreads the faults over the interval between renewals.
            time.sleep(DEFAULT_TTL_MS / 1000 * (1 + number / rounds))
            for group, downtime in SILENT_FAULTS[name](deployment).items():
                samples[group.mode].append(downtime)
    for mode in MODES:
        for label, summary in (("p50", statistics.median), ("max", max)):
            report(f"availability: {name}, {mode}, {label}", "ms", summary(samples[mode]), n=rounds)


if __name__ == "__main__":
    if sys.argv[1] == "outages":
        measure_outages()
    elif sys.argv[1] == "exits":
        for (name, case), mode in itertools.product(EXITS.items(), MODES):
            measure_exit(name, case, mode, int(sys.argv[2]))
    elif sys.argv[1] == "faults":
        for name in SILENT_FAULTS:
            measure_silent_fault(name, int(sys.argv[2]))
    else:
        measure_crashes(int(sys.argv[2]))
