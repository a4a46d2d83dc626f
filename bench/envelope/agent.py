"""Runs on a simulated host. Executes one JSON call per input line and prints the result."""

from __future__ import annotations

import base64
import http.client
import itertools
import json
import random
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import tenure

KEYS = (f"lock-{number}" for number in itertools.count())
KEYS_LOCK = threading.Lock()


def time_acquisitions(acquire: Callable[[str], object], seconds: float) -> list[float | None]:
    """Acquires new locks at random intervals. Returns latencies in seconds; None for a failure."""
    latencies: list[float | None] = []
    # Keep the grants, because dropping one releases its lock.
    held = []
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        time.sleep(random.uniform(0, 0.1))
        with KEYS_LOCK:
            key = next(KEYS)
        start = time.monotonic()
        try:
            held.append(acquire(key))
            latencies.append(time.monotonic() - start)
        except (tenure.Error, OSError):
            latencies.append(None)
    return latencies


def run_callers(acquire: Callable[[str], object], callers: int, seconds: float) -> list[Any]:
    with ThreadPoolExecutor(callers) as pool:
        runs = [pool.submit(time_acquisitions, acquire, seconds) for _ in range(callers)]
    return [latency for run in runs for latency in run.result()]


class TenureAgent:
    """A member or a client."""

    def __init__(self, **settings: Any) -> None:
        self._node = tenure.Node(insecure=True, **settings)
        self._handles: list[Any] = []
        self._gates: list[tenure.Gate] = []
        self._has_closed = False
        self._stall = 0.0

    def wait_ready(self) -> None:
        self._node.wait_ready(timeout=60)

    def status(self) -> tuple[int, bool]:
        """Returns the term, and whether this member is the leader."""
        cluster = self._node.status()["cluster"]
        return cluster["term"], cluster["leader"] == self._node.node_id

    def acquire(self, callers: int, seconds: float) -> list[float | None]:
        return run_callers(self._node.acquire, callers, seconds)

    def hold_locks(self, count: int) -> None:
        for start in range(0, count, 100):
            names = [f"lease-{number}" for number in range(start, start + 100)]
            self._handles.append(self._node.acquire_all(names))

    def release_first(self) -> None:
        self._handles[0][0].release()

    def applied(self) -> int:
        """Returns the index of the last log entry that this member has applied."""
        return self._node.holder_local("probe").applied

    def monitor_stalls(self) -> None:
        def poll() -> None:
            while True:
                start = time.monotonic()
                self.applied()
                self._stall = max(self._stall, time.monotonic() - start)
                time.sleep(0.001)

        threading.Thread(target=poll, daemon=True).start()

    def take_stall(self) -> float:
        """Returns the longest local read since the previous call, in milliseconds."""
        stall, self._stall = self._stall, 0.0
        return stall * 1e3

    def open_sessions(self, count: int, within: float) -> None:
        """Opens sessions at even intervals, so that their renewals do not coincide."""
        for number in range(count):
            self._handles.append(self._node.session(f"idle-{number}"))
            time.sleep(within / count)

    def campaign(self, count: int, ttl: float) -> None:
        for number in range(count):
            self._gates.append(self._node.gate(f"gate-{number}"))
            self._gates[-1].hold(f"lease-{number}", ttl=ttl)

    def wait_for_gates(self) -> float:
        """Returns the monotonic time at which all gates were open."""
        for gate in self._gates:
            while not gate.check():
                time.sleep(0.002)
        return time.monotonic()

    def monitor_gate(self) -> None:
        def poll() -> None:
            while self._gates[0].check():
                time.sleep(0.02)
            self._has_closed = True

        threading.Thread(target=poll, daemon=True).start()

    def has_closed(self) -> bool:
        return self._has_closed

    def close(self) -> float:
        """Closes the node. Returns the monotonic time just before closing."""
        start = time.monotonic()
        self._node.close()
        return start


class EtcdAgent:
    """A client of etcd's JSON gateway. A lock is one transaction under an existing lease."""

    def __init__(self, endpoint: str) -> None:
        self._endpoint = endpoint
        self._local = threading.local()

    def _call(self, path: str, **body: Any) -> dict[str, Any]:
        connection = getattr(self._local, "connection", None)
        connection = connection or http.client.HTTPConnection(self._endpoint, timeout=15)
        self._local.connection = None
        connection.request("POST", f"/v3/{path}", json.dumps(body))
        response = json.loads(connection.getresponse().read())
        self._local.connection = connection
        if "error" in response:
            raise OSError(response["error"])
        return response

    def status(self) -> tuple[int, bool]:
        try:
            status = self._call("maintenance/status")
        except OSError:
            return 0, False
        return int(status["raftTerm"]), status.get("leader") == status["header"]["member_id"]

    def grant_lease(self, ttl: float) -> int:
        return int(self._call("lease/grant", TTL=int(ttl))["ID"])

    def acquire(self, callers: int, seconds: float, lease: int) -> list[float | None]:
        def create(key: str) -> object:
            name = base64.b64encode(key.encode()).decode()
            absent = {"key": name, "target": "CREATE", "create_revision": 0}
            put = {"request_put": {"key": name, "lease": lease}}
            return self._call("kv/txn", compare=[absent], success=[put])

        return run_callers(create, callers, seconds)


def main() -> None:
    kind, settings = sys.argv[1], json.loads(sys.argv[2])
    agent = {"tenure": TenureAgent, "etcd": EtcdAgent}[kind](**settings)
    for line in sys.stdin:
        method, arguments = json.loads(line)
        print(json.dumps(getattr(agent, method)(*arguments)), flush=True)


if __name__ == "__main__":
    main()
