"""A member or client process for the scheduler benchmark.

The argument is its settings, as JSON. It executes one JSON call per input line and prints the
result.
"""

from __future__ import annotations

import json
import resource
import sys
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import tenure


class Calls:
    """The methods that the benchmark can call."""

    def __init__(self, node: tenure.Node) -> None:
        self.node = node
        self.starts: list[tuple[str, float]] = []
        self.ticks: deque[tuple[str, float, float]] = deque()
        self.clients: list[tenure.Node] = []

    def late(self, task: tenure.orchestrator.Task) -> None:
        self.starts.append((task.schedule, time.time() - task.tick.timestamp()))

    def start_count(self) -> int:
        return len(self.starts)

    def take_starts(self) -> list[tuple[str, float]]:
        starts, self.starts = self.starts, []
        return starts

    def cpu(self) -> float:
        usage = resource.getrusage(resource.RUSAGE_SELF)
        return usage.ru_utime + usage.ru_stime

    def open(self) -> None:
        self.orch = self.node.orchestrator()
        self.orch.task("late")(self.late)

    def open_idle(self) -> None:
        self.orch = self.node.orchestrator()
        self.orch.task("unused")(lambda _task: None)

    def start_workers(self, address: str, count: int) -> None:
        def record(task: tenure.orchestrator.Task) -> None:
            tick = task.tick.timestamp()
            self.ticks.append((task.schedule, tick, time.time() - tick))

        for _ in range(count):
            self.clients.append(client := tenure.connect(address))
            client.wait_ready(timeout=60)
            client.orchestrator().task("late")(record)

    def take_ticks(self) -> list[tuple[str, float, float]]:
        return [self.ticks.popleft() for _ in range(len(self.ticks))]

    def put(self, schedules: list[dict[str, Any]]) -> None:
        with ThreadPoolExecutor(16) as pool:
            list(pool.map(lambda fields: self.orch.schedule(**fields), schedules))

    def status(self) -> dict[str, Any]:
        return self.orch.status()


def main() -> None:
    node = tenure.Node(**json.loads(sys.argv[1]))
    node.wait_ready(timeout=60)
    calls = Calls(node)
    for line in sys.stdin:
        method, *args = json.loads(line)
        print(json.dumps(getattr(calls, method)(*args)), flush=True)


if __name__ == "__main__":
    main()
