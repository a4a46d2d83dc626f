"""One node of the orchestrator demo: a cluster member that compacts its local database.

Its only argument is a JSON configuration. It prints one JSON line per event: ``[name, kind,
idempotency_key, attempt, token, unix_time]``.
"""

from __future__ import annotations

import json
import sys
import threading
import time
from typing import Any

import redis

import tenure

_stdout_lock = threading.Lock()


def emit(*fields: Any) -> None:
    with _stdout_lock:
        print(json.dumps([*fields, time.time()]), flush=True)


def main() -> None:
    config = json.loads(sys.argv[1])
    name = config["name"]
    node = tenure.Node(
        node_id=name,
        data_dir=config["directory"],
        listen=config["listen"],
        peers=config["peers"],
        session_ttl=2,
    )
    node.wait_ready(timeout=60)
    orch = node.orchestrator(lock_only=config["lock_only"], wall_offset=config["offset"])
    database = redis.Redis("127.0.0.1", config["database"])

    @orch.task("compaction")
    def compact(task: tenure.orchestrator.Task) -> None:
        emit(name, "start", task.idempotency_key, task.attempt, task.token)
        database.execute_command("COMPACT")
        emit(name, "compacted", task.idempotency_key, task.attempt, task.token)

    @orch.task("slow")
    def slow(task: tenure.orchestrator.Task) -> None:
        emit(name, "start", task.idempotency_key, task.attempt, task.token)
        first = int(task.checkpoint or b"0")
        for piece in range(first, 8):
            database.execute_command("COMPACT")
            time.sleep(0.3)
            try:
                # Check that this attempt still owns the run before checkpointing.
                task.check()
                task.save_checkpoint(str(piece + 1).encode())
            except tenure.Error as error:
                emit(name, "rejected", task.idempotency_key, task.attempt, task.token)
                raise error from None
        emit(name, "done", task.idempotency_key, task.attempt, task.token)

    def put(schedule_id: str, kind: str, **fields: Any) -> None:
        while True:
            try:
                orch.schedule(schedule_id, kind, scope="singleton", **fields)
                return
            except tenure.Error:
                time.sleep(0.1)

    if config["every"]:
        put("compaction", "compaction", every=config["every"])
    emit(name, "ready", "", 0, 0)
    for line in sys.stdin:
        if line.strip() == "slow":
            put("slow", "slow", lease=1.5, lost_retries=3)
            orch.run_now("slow")
        elif line.strip() == "stop":
            break
    orch.close(timeout=1)


if __name__ == "__main__":
    main()
