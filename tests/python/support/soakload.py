"""Load from one soak test process: many long-lived objects and a few short-lived ones."""

from __future__ import annotations

import os
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import tenure
from waiting import LIMIT, scaled

SHARED = 8
"""Number of locks that the threads of all processes contend for."""


class Worker:
    """Executes the runs of the load on a member, and counts them."""

    def __init__(self, node: tenure.Node) -> None:
        self.runs = 0
        self._orchestrator = node.orchestrator()
        self._orchestrator.task("count")(self._count)

    def _count(self, _: tenure.orchestrator.Task) -> None:
        self.runs += 1


class Load:
    """Load on a cluster.

    Long-lived sessions, locks and gates are held and renewed throughout. Worker threads open
    sessions, acquire locks, write, release and close, and create, run and remove schedules. Each
    short-lived object has a new name, so that a table that never forgets a name shows as growth. To
    test leak detection, ``leak`` names a resource to leak in each iteration: ``memory``, ``files``
    or ``threads``.
    """

    def __init__(
        self,
        node: tenure.Node,
        name: str,
        sessions: int,
        gates: int,
        threads: int,
        ttl: float,
        addresses: list[str],
        leak: str = "",
    ) -> None:
        self.node = node
        self.name = name
        self.ttl = ttl
        self.addresses = addresses
        self.leak = leak
        self.done: Counter[str] = Counter()
        self._leaked: list[object] = []
        self._stop = threading.Event()
        with ThreadPoolExecutor(32) as pool:
            held = list(pool.map(self._open_and_hold, range(sessions)))
        self.sessions = [session for session, _ in held]
        self.grants = [grant for _, grant in held]
        self.gates = [node.gate(f"gate-{i}") for i in range(gates)]
        for i, gate in enumerate(self.gates):
            gate.hold(f"lease-{name}-{i}", ttl=ttl)
        self.orchestrator = node.orchestrator()
        self.orchestrator.schedule(f"ticks-{name}", "count", every=1, scope="singleton")
        self._threads = [
            threading.Thread(target=self._run, args=(i,), daemon=True) for i in range(threads)
        ]
        for thread in self._threads:
            thread.start()

    def _open_and_hold(self, i: int) -> tuple[tenure.Session, tenure.Grant]:
        session = self.node.session(f"{self.name}-{i}", ttl=self.ttl)
        return session, session.acquire(f"held-{self.name}-{i}", ttl=self.ttl, timeout=LIMIT)

    def _run(self, number: int) -> None:
        iteration = number
        while not self._stop.is_set():
            iteration += 1
            try:
                self._iterate(number, iteration)
            except (tenure.LockTimeout, tenure.UnavailableError):
                # Leadership changes periodically, which can leave the outcome unknown. The next
                # iteration tries again.
                self.done["unavailable"] += 1
            self._leak_resource()

    def _iterate(self, number: int, iteration: int) -> None:
        with self.node.acquire(f"shared-{iteration % SHARED}", ttl=self.ttl, timeout=scaled(10.0)):
            self.done["cycles"] += 1
        name = f"{self.name}-{number}-{iteration}"
        if iteration % 5 == 0:
            with self.node.session(name, ttl=self.ttl) as session:
                session.acquire(name, ttl=self.ttl, timeout=scaled(10.0)).release()
            self.done["sessions"] += 1
        if iteration % 10 == 0:
            with self.node.watch(f"shared-{iteration % SHARED}"):
                self.done["watches"] += 1
            self._run_new_schedule(name)
        if iteration % 20 == 0:
            with self.node.gate(name) as gate:
                gate.hold(f"lease-{name}", ttl=self.ttl)
                self._write_once(gate)
                gate.resign()
        if iteration % 50 == 0:
            with tenure.connect(self.addresses, request_timeout=scaled(20.0)) as client:
                client.acquire(f"visit-{name}", timeout=scaled(20.0)).release()
            self.done["clients"] += 1

    def _run_new_schedule(self, name: str) -> None:
        """Creates a schedule, and removes it once it has run, or after about 10 s."""
        self.orchestrator.schedule(name, "count", scope="singleton")
        self.orchestrator.run_now(name)
        for _ in range(200):
            if self._stop.wait(0.05) or self.orchestrator.history(name):
                break
        self.orchestrator.remove(name)
        self.done["schedules"] += 1

    def _write_once(self, gate: tenure.Gate) -> None:
        """Performs one write once the gate opens, or gives up after about 10 s."""
        for _ in range(1000):
            if gate.check():
                with gate.write():
                    self.done["writes"] += 1
                return
            self._stop.wait(0.01)

    def _leak_resource(self) -> None:
        match self.leak:
            case "memory":
                self._leaked.append(bytearray(1 << 20))
            case "files":
                self._leaked.append(os.open(os.devnull, os.O_RDONLY))
            case "threads":
                threading.Thread(target=threading.Event().wait, daemon=True).start()

    def report(self) -> dict[str, int]:
        """Returns operation counts and the local view of lost grants and closed gates."""
        lost = sum(not grant.held for grant in self.grants)
        closed = sum(not gate.check() for gate in self.gates)
        return {
            **self.done,
            "held": len(self.grants),
            "lost": lost,
            "gates": len(self.gates),
            "closed": closed,
        }

    def tokens(self) -> dict[str, int]:
        """Returns every tenth held lock, at least one, with its token."""
        return {str(grant.key): grant.token for grant in self.grants[::10]}

    def stop(self) -> None:
        """Stops the worker threads. The long-lived locks and gates stay held."""
        self._stop.set()
        for thread in self._threads:
            thread.join(LIMIT)
        assert not any(thread.is_alive() for thread in self._threads), "a worker thread is stuck"
