"""Clusters on a failing machine: clock faults, CPU starvation, power loss and disk failures.

Each test verifies with a counter that its fault occurred. The tests need root and certain kernel
features, and are otherwise skipped with the reason. `make test-all PARTS=faults` runs them.
"""

from __future__ import annotations

import contextlib
import time
from concurrent.futures import Future
from pathlib import Path

import pytest

import tenure
from cluster import (
    LONG_TTL,
    PATIENT,
    Cluster,
    Member,
    acquired,
    client_process,
    connected,
    paused,
    read_holder,
    transfer_leadership,
)
from faultload import WORKLOAD_TTL, FencedWorkload, hold_locks
from machine import (
    PowerLossDisk,
    btrfs_disk,
    clock_ahead,
    clock_offset,
    injected,
    small_disk,
    starved,
)
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("faults")

DAY = 86_400


class CustomCluster(Cluster):
    """Cluster with a custom data directory and command prefix for each member."""

    def __init__(
        self,
        root: Path,
        data_roots: list[Path],
        prefixes: list[list[str]] | None = None,
        **settings: object,
    ) -> None:
        super().__init__(root, len(data_roots), **settings)
        self.data_roots = dict(zip(self.names, data_roots, strict=True))
        self.prefixes = dict(zip(self.names, prefixes or [[]] * len(data_roots), strict=True))

    def start_member(self, name: str, address: str, **settings: object) -> Member:
        return super().start_member(
            name, address, data_dir=str(self.data_roots[name] / name), **settings
        )

    def prefix(self, name: str) -> list[str]:
        return self.prefixes.get(name, [])


def token_of(future: Future[int]) -> int | None:
    """Returns the token if the call has completed successfully."""
    if future.done() and future.exception() is None:
        return future.result()
    return None


def test_grants_survive_power_loss_on_all_members(tmp_path: Path) -> None:
    """Acknowledged grants survive, and the Raft term never decreases."""
    power = PowerLossDisk(tmp_path / "disk", tmp_path / "mounted", 256)
    try:
        with CustomCluster(
            tmp_path, [power.mount_point] * 3, wal_segment_bytes=1 << 20, **PATIENT
        ) as cluster:
            grants: dict[str, int] = {}
            for turn in range(3):
                term = cluster[cluster.leader()].view()["term"]
                requests = {
                    f"k{turn}-{i}": cluster[i % 3].start(
                        "try_acquire", f"k{turn}-{i}", ttl=LONG_TTL
                    )
                    for i in range(300)
                }
                # Cut the power with requests in flight. Every acknowledged grant must survive.
                wait_until(
                    lambda requests=requests: (
                        sum(future.done() for future in requests.values()) >= 20
                    ),
                    "some requests have completed",
                )
                power.cut()
                for member in cluster:
                    member.kill()
                tokens = {key: token_of(future) for key, future in requests.items()}
                grants |= {key: token for key, token in tokens.items() if token}
                power.restore()
                for i in range(3):
                    cluster.restart(i, wait=False)
                for member in cluster:
                    member.wait_ready(timeout=LIMIT)
                later = acquired(cluster[0], f"after-{turn}", ttl=LONG_TTL)
                assert later > max(grants.values())
                assert cluster[cluster.leader()].view()["term"] > term
                for key, token in grants.items():
                    assert read_holder(cluster[turn], key)["token"] == token, key
                grants[f"after-{turn}"] = later
            print(f"{power.cuts} power cuts, {len(grants)} grants kept")
            assert power.cuts == 3
    finally:
        power.remove()


def test_cluster_continues_while_the_leaders_disk_is_full(tmp_path: Path) -> None:
    """Once space is freed, the member catches up and nothing is lost."""
    with contextlib.ExitStack() as stack:
        disks = [stack.enter_context(small_disk(tmp_path / f"disk{i}", 8)) for i in range(3)]
        data_roots = [disk.mount_point for disk in disks]
        cluster = stack.enter_context(
            CustomCluster(
                tmp_path,
                data_roots,
                wal_segment_bytes=1 << 16,
                snapshot_bytes=1 << 20,
                session_ttl=LONG_TTL,
            )
        )
        client = stack.enter_context(connected(cluster))
        assert_held = hold_locks(cluster, client)
        victim = cluster.leader()
        disks[victim].fill()
        full = disks[victim].filled
        assert full > 0
        # This exceeds the capacity of the preallocated segments.
        for i in range(1000):
            client.acquire(f"{i}-{'x' * 200}", ttl=LONG_TTL, timeout=LIMIT).release()
        others = cluster.others(victim)
        assert acquired(cluster[others[0]], "k", ttl=LONG_TTL)
        role = cluster[victim].alive and cluster[victim].view()["role"]
        print(f"{full} filler bytes, 1000 cycles; role of the former leader n{victim}: {role}")
        disks[victim].free()
        cluster.converged()
        assert_held()


@pytest.mark.parametrize("kind", ["tmpfs", "btrfs"])
def test_single_member_with_a_full_disk_renews_but_rejects_new_locks(
    tmp_path: Path, kind: str
) -> None:
    """New locks are accepted again once space is freed."""
    with contextlib.ExitStack() as stack:
        path = tmp_path / "disk"
        disk = stack.enter_context(
            btrfs_disk(path, 120) if kind == "btrfs" else small_disk(path, 8)
        )
        cluster = stack.enter_context(
            CustomCluster(
                tmp_path,
                [disk.mount_point],
                wal_segment_bytes=1 << 16,
                snapshot_bytes=1 << 20,
                session_ttl=LONG_TTL,
            )
        )
        client = stack.enter_context(connected(cluster))
        held = client.acquire("held", ttl=LONG_TTL)
        released = client.acquire("released", ttl=LONG_TTL)
        disk.fill()

        def is_rejected() -> bool:
            try:
                client.acquire(f"new-{'x' * 200}", ttl=LONG_TTL, timeout=LIMIT).release()
            except tenure.errors.LimitError as error:
                return "existing ones are not affected" in str(error)
            return False

        wait_until(is_rejected, "new locks are rejected")

        def alerts() -> list[str]:
            return [item["id"] for item in client.admin.execute("SHOW ALERTS").dicts()]

        wait_until(lambda: "disk_full" in alerts(), "the alert is raised")
        released.release()
        # This is more than the log can hold unless it reuses its own space.
        for _ in range(1500):
            held.renew()
        assert cluster[0].alive
        disk.free()
        wait_until(lambda: not is_rejected(), "new locks are accepted again")
        wait_until(lambda: "disk_full" not in alerts(), "the alert is cleared")
        assert client.holder("held").token == held.token


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_member_stops_serving_after_a_failed_sync(tmp_path: Path, role: str) -> None:
    """The member stops responding, and the other members continue without it."""
    with Cluster(tmp_path) as cluster, connected(cluster) as client:
        assert_held = hold_locks(cluster, client)
        leader = cluster.leader()
        victim = leader if role == "leader" else cluster.others(leader)[0]
        others = cluster.others(victim)
        with injected(
            cluster[victim].process.pid, "fdatasync,fsync", "error=EIO", tmp_path / "strace"
        ) as fault:
            wait_until(
                lambda: client.acquire("k", timeout=LIMIT).release() or fault.count,
                "a sync fails under load",
            )
            wait_until(lambda: is_poisoned(cluster[victim]), "the member is poisoned")
            count = fault.count
        assert count >= 1
        leader = cluster.leader(others)
        client.acquire("k", timeout=LIMIT).release()
        # The disk works again, but the failed member must stay out of the quorum, so pausing
        # another member makes the cluster unavailable.
        with (
            paused(cluster[next(i for i in others if i != leader)]),
            pytest.raises(tenure.UnavailableError),
        ):
            cluster[leader].start("try_acquire", "no-quorum").result(LIMIT)
        print(f"{count} syncs failed; the leader is n{leader}")
        cluster.kill(victim)
        cluster.restart(victim)
        cluster.converged()
        assert_held()


def is_poisoned(member: Member) -> bool:
    try:
        member.try_acquire("probe")
    except tenure.errors.PoisonedError:
        return True
    except tenure.UnavailableError:
        return False
    return False


def test_clock_offsets_neither_shorten_nor_extend_leases(tmp_path: Path) -> None:
    """The members' clocks are days apart, and they change when a member restarts."""
    ttl = scaled(6.0)
    prefixes = [clock_ahead(DAY), clock_ahead(10 * DAY), []]
    with (
        CustomCluster(tmp_path, [tmp_path] * 3, prefixes, **PATIENT) as cluster,
        connected(cluster) as client,
        client_process(cluster, "holder") as holder,
        client_process(cluster, "waiter") as waiter,
    ):
        assert [clock_offset(member.process.pid) for member in cluster] == [DAY, 10 * DAY, 0]
        assert_held = hold_locks(cluster, client, count=10)
        requested = time.monotonic()
        token = acquired(holder, "k", ttl=ttl, renew="manual")
        holder.kill()
        regranted: list[float] = []
        wait = waiter.start("acquire", "k", timeout=3 * LIMIT)
        wait.add_done_callback(lambda _: regranted.append(time.monotonic()))
        for i in range(3):
            # The next leader's clocks are days away from this one's, and the old leader restarts
            # with clocks that have jumped backward or forward.
            old = cluster.leader()
            cluster.kill(old)
            cluster[old].prefix = clock_ahead((20 + i) * DAY) if old == 2 else []
            cluster.restart(old)
        transfer_leadership(cluster)
        assert wait.result(LIMIT) > token
        assert wait_until(lambda: regranted)[0] - requested >= 0.98 * ttl
        assert_held()


@pytest.mark.parametrize("who", ["leader", "worker"])
def test_cpu_starvation_loses_nothing(tmp_path: Path, who: str) -> None:
    """A process is limited to 0.5% of one CPU.

    A starved leader is replaced. A starved holder's lease expires locally first.
    """
    with Cluster(tmp_path) as cluster, FencedWorkload(cluster, clients=2) as workload:
        workload.progress("before")
        victim = cluster[cluster.leader()] if who == "leader" else workload.workers[0]
        with starved(victim.process.pid, 0.5) as fault:
            # The quota period is one second, so this outlasts several lease TTLs.
            wait_until(lambda: fault.count >= 4 * WORKLOAD_TTL, f"{victim.name} is throttled")
            workload.progress(f"while {victim.name} is starved")
        workload.progress("with all")
        workload.verify()
