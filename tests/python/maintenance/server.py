"""A database server for ``operations.py``: a cluster member that also runs jobs and holds a lock.

The argument is the configuration. A line on standard input stops the server. What its handlers and
its lock experience goes to the shared file of events.
"""

from __future__ import annotations

import json
import logging
import socket
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1] / "rigs"))

from model_host import ModelHost, endpoint, in_background

import tenure
from tenure.errors import DeniedError, UncertainError

WRITE_TIMEOUT = 60.0


class Database(ModelHost):
    def on_transaction(self, value: int, seconds: float) -> str:
        try:
            permit = self.replica.write()
        except DeniedError:
            return "denied"
        try:
            with permit:
                time.sleep(seconds)
                permit.finish_at(self.append(permit.epoch, value), timeout=WRITE_TIMEOUT)
        except (UncertainError, OSError) as error:
            return f"failed: {error}"
        return "ok"


def main() -> None:
    config = json.loads(sys.argv[1])
    logging.basicConfig(
        filename=config["output"], level=logging.INFO, format="%(asctime)s %(message)s"
    )
    node = tenure.Node(**config["settings"])

    def note(*event: object) -> None:
        with open(config["events"], "a") as events:
            events.write(json.dumps([node.node_id, *event]) + "\n")

    database = Database(node, config)
    in_background(database.listen, socket.create_server(endpoint(config["address"])))
    database.replica.set_persistence("fsync")
    database.replica.start()

    @node.orchestrator().task("job")
    def job(task: tenure.orchestrator.Task) -> None:
        note("started", task.idempotency_key)
        is_stopped = task.wait_cancelled(task.params["seconds"])
        note("stopped" if is_stopped else "finished", task.idempotency_key)

    node.wait_ready(timeout=WRITE_TIMEOUT)
    grant = node.acquire(f"held/{node.node_id}", timeout=WRITE_TIMEOUT)
    print("started")
    input()
    if not grant.remaining:
        note("lost its lock")
    grant.release()
    node.close(timeout=WRITE_TIMEOUT)


if __name__ == "__main__":
    main()
