"""Runs one node and calls its methods on behalf of ``cluster.py``.

Each line of standard input is a JSON request, such as

    {"n": 1, "call": "try_acquire", "args": ["k"], "kwargs": {"ttl": 5}}

Every request runs on its own thread, so responses are written in completion order:

    {"n": 1, "value": ...}
    {"n": 1, "error": "UnavailableError", "message": "..."}
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import logging
import os
import signal
import sys
import threading
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import tenure

# Other support modules are imported on first use, because they nearly double the start-up time.
if TYPE_CHECKING:
    from workload import Work

_stdout_lock = threading.Lock()


def respond(response: dict[str, Any]) -> None:
    with _stdout_lock:
        sys.stdout.write(json.dumps(response) + "\n")
        sys.stdout.flush()


class Calls:
    """Methods that requests can call in addition to those of the node.

    Objects that cannot be serialized, such as grants, are kept here between requests.
    """

    def __init__(self, node: tenure.Node) -> None:
        self.node = node
        self.grants: dict[int, tenure.Grant] = {}
        self.events: list[dict[str, Any]] = []
        self.workers: list[Work] = []
        node.on_event(lambda event: self.events.append(to_json(event)))

    def keep(self, grant: tenure.Grant | None) -> int | None:
        if grant is None:
            return None
        self.grants[grant.token] = grant
        return grant.token

    def try_acquire(self, *args: Any, **kwargs: Any) -> int | None:
        return self.keep(self.node.try_acquire(*args, **kwargs))

    def acquire(self, *args: Any, **kwargs: Any) -> int | None:
        return self.keep(self.node.acquire(*args, **kwargs))

    def release(self, token: int) -> None:
        self.grants.pop(token).release()

    def remaining(self, token: int) -> float:
        return self.grants[token].remaining

    def campaign(self, key: str, ttl: float) -> None:
        # The maximum refresh window keeps the gate open if a busy machine stalls the process.
        self.gate = self.node.gate("gate", refresh_window=10.0)
        self.gate.hold(key, ttl=ttl)

    def epoch(self) -> int | None:
        """Returns the gate's epoch if the gate would admit a write."""
        return self.gate.require() if self.gate.check() else None

    def resign_to(self, node: str) -> None:
        from waiting import LIMIT

        self.gate.resign_to(node, timeout=LIMIT)

    def become_granter(self, key: str, ttl: float) -> int:
        """Makes the node the granter. Raises BusyError if another node already is."""
        self.granter = self.node.granter(key, ttl=ttl, timeout=0)
        return self.granter.term

    def promote(self, key: str, holder: str) -> int:
        return self.granter.promote(key, holder)

    def granter_heartbeat(self, key: str, ttl: float, nonce: int) -> Any:
        return self.granter.heartbeat(key, ttl=ttl, nonce=nonce)

    def start_replica(self, group: str) -> None:
        from idlehost import IdleHost

        self.node.replica(group, IdleHost(), address=f"{self.node.node_id}:1").start()

    def group(self, method: str, *args: Any, **kwargs: Any) -> Any:
        """Calls a method of ``node.groups``."""
        return getattr(self.node.groups, method)(*args, **kwargs)

    def received_events(self) -> list[dict[str, Any]]:
        return list(self.events)

    def work(self, *args: Any, **kwargs: Any) -> None:
        from workload import Work

        self.workers.append(Work(self.node, *args, **kwargs))

    def work_done(self) -> int:
        return sum(worker.done for worker in self.workers)

    def work_stop(self) -> None:
        while self.workers:
            self.workers.pop().stop()

    def fork(self) -> int:
        """Forks an idle child, as a server does for a background save. Returns its PID."""
        child = os.fork()
        if child == 0:
            os.closerange(0, 3)  # Otherwise the test would not see EOF when the parent exits.
            signal.alarm(600)
            while True:
                signal.pause()
        return child

    def job(self, database: str) -> None:
        from jobs import Jobs

        self.jobs = Jobs(self.node, database)

    def job_schedule(self, schedule_id: str, **fields: Any) -> int:
        return self.jobs.orch.schedule(schedule_id, "work", **fields)

    def job_run(self, schedule_id: str, **options: Any) -> int:
        return self.jobs.orch.run_now(schedule_id, **options)

    def job_status(self, run: int) -> dict[str, Any]:
        return {
            name: value
            for name, value in self.jobs.orch.run(run).items()
            if name in ("state", "attempt", "token", "node")
        }

    def job_counts(self) -> dict[str, int]:
        counts: dict[str, int] = self.jobs.orch.status()["counts"]
        return counts

    def job_attempts(self) -> list[dict[str, Any]]:
        return list(self.jobs.attempts)

    def job_is_driver(self) -> bool:
        """Returns whether this node assigns runs, or ``False`` without a quorum."""
        with contextlib.suppress(tenure.UnavailableError):
            return bool(self.jobs.orch.status()["is_driver"])
        return False

    def job_finish(self) -> None:
        self.jobs.finish.set()

    def load(self, *args: Any) -> None:
        from soakload import Load

        self.soak_load = Load(self.node, *args)

    def load_worker(self) -> None:
        from soakload import Worker

        self.soak_worker = Worker(self.node)

    def load_runs(self) -> int:
        return self.soak_worker.runs

    def load_report(self) -> dict[str, int]:
        return self.soak_load.report()

    def load_tokens(self) -> dict[str, int]:
        return self.soak_load.tokens()

    def load_stop(self) -> None:
        self.soak_load.stop()


def to_json(value: Any) -> Any:
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {f.name: to_json(getattr(value, f.name)) for f in dataclasses.fields(value)}
    if isinstance(value, bytes):
        return value.decode("latin-1")
    if isinstance(value, (list, tuple, Iterator)):
        return [to_json(v) for v in value]
    if value is None or isinstance(value, (str, int, float, bool, dict)):
        return value
    return repr(value)


def handle(calls: Calls, request: dict[str, Any]) -> None:
    try:
        name = request["call"]
        call = getattr(
            next(o for o in (calls, calls.node, calls.node.admin) if hasattr(o, name)), name
        )
        value = call(*request["args"], **request["kwargs"]) if callable(call) else call
        respond({"n": request["n"], "value": to_json(value)})
    except Exception as error:
        respond({"n": request["n"], "error": type(error).__name__, "message": str(error)})


def main() -> None:
    logging.basicConfig(
        stream=sys.stderr, level=logging.INFO, format="%(relativeCreated)d %(message)s"
    )
    try:
        node = tenure.Node(**json.loads(sys.argv[1]))
    except tenure.Error as error:
        respond({"n": 0, "error": type(error).__name__, "message": str(error)})
        return
    calls = Calls(node)
    respond({"n": 0, "value": node.node_id})
    for line in sys.stdin:
        threading.Thread(target=handle, args=(calls, json.loads(line)), daemon=True).start()
    with contextlib.suppress(tenure.OperationTimeout):
        node.close()


if __name__ == "__main__":
    main()
