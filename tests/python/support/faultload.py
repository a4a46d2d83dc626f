"""Workloads that run during fault injection and check afterwards that nothing was lost."""

from __future__ import annotations

import signal
from collections.abc import Callable

import tenure
from cluster import LONG_TTL, Cluster, Member, read_holder
from waiting import LIMIT, scaled, wait_until
from workload import Resource, check, check_linearizability, history

WORKLOAD_TTL = scaled(1.5)
"""TTL of the workload's locks. It is short, so that locks expire during faults."""

_KEYS = ["a", "b", "c"]
_CLIENT = {"request_timeout": scaled(5.0), "session_ttl": scaled(3.0)}


class FencedWorkload:
    """Processes that write to a fenced resource under the cluster's locks.

    The workload runs on every member and on ``clients`` additional client processes.
    """

    def __init__(self, cluster: Cluster, clients: int = 2, **settings: object) -> None:
        self.cluster = cluster
        self.resource = Resource()
        self.settings = settings
        self.root = cluster.root
        self.clients = clients
        self.workers: list[Member] = []
        self._number = 0

    def __enter__(self) -> FencedWorkload:
        self.resource.__enter__()
        for i in range(self.clients):
            settings = {
                "node_id": f"w{i}",
                "connect": ",".join(self.cluster.addresses),
                **_CLIENT,
                **self.settings,
            }
            self.workers.append(
                Member(settings, self.root / f"w{i}.log", self.cluster.prefix(f"w{i}"))
            )
        for worker in self.workers:
            worker.opened.result(LIMIT)
            self.start_on(worker)
        for member in self.cluster:
            self.start_on(member)
        return self

    def __exit__(self, *_: object) -> None:
        for worker in self.workers:
            if worker.alive:
                worker.signal(signal.SIGKILL)
            worker.reap()
        self.resource.__exit__()

    def start_on(self, process: Member) -> None:
        self._number += 1
        record = self.root / f"{process.name}-{self._number}.history"
        process.work(self._number, self.resource.path, str(record), _KEYS, WORKLOAD_TTL)

    def progress(self, phase: str, by: int = 10) -> None:
        """Waits until the workload has appended ``by`` more elements."""
        before = self.additions()
        wait_until(lambda: self.additions() >= before + by, f"{by} additions {phase}")

    def additions(self) -> int:
        return sum(len(value) for value in self.resource.values.copy().values())

    def verify(self) -> dict[str, int]:
        """Stops the workload and checks the recorded history."""
        for process in [*self.workers, *self.cluster]:
            if process.alive:
                process.work_stop()
        lines = history(self.root)
        counts = check(lines, self.resource.values)
        print(counts, check_linearizability(lines, self.root))
        assert counts["added"] >= 20
        return counts


def hold_locks(cluster: Cluster, client: tenure.Node, count: int = 20) -> Callable[[], None]:
    """Acquires locks that must survive the test.

    Returns a function that asserts that every running member still reports these grants.
    """
    keys = [f"kept-{i}" for i in range(count)]
    grants = {key: client.acquire(key, ttl=LONG_TTL, timeout=LIMIT) for key in keys}

    def assert_held() -> None:
        for key, grant in grants.items():
            assert not grant.lost, key
            for member in cluster:
                if member.alive:
                    holder = read_holder(member, key)
                    assert holder is not None, (key, member.name)
                    assert holder["token"] == grant.token, (key, member.name)

    return assert_held
