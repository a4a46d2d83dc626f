"""Lets all gunicorn workers of one host write under one lease.

    TENURE_CONNECT=db1:7001 gunicorn -c python:shared_gate --workers 4 shared_gate:application

gunicorn executes a configuration *file* again on SIGHUP. A shared gate in that file would be
replaced by a new one that has no owner. A module is imported only once, so its gate stays.
"""

import os
from typing import Any

import tenure
from tenure.gate import SharedGate

# During a reload, the old and the new workers each need a slot.
shared = SharedGate(slots=256)
slot = 0


def on_starting(server: Any) -> None:
    """Makes the master the gate's owner. gunicorn does not call this hook again on SIGHUP."""
    server.node = tenure.connect()
    gate = server.node.gate("writes")
    gate.share(shared)
    gate.hold("indexer/leader")


def pre_fork(server: Any, worker: Any) -> None:
    """Chooses the slot that the new worker inherits."""
    global slot  # noqa: PLW0603
    used = {other.slot for other in server.WORKERS.copy().values()}
    slot = worker.slot = min(set(range(shared.slots)) - used)


def child_exit(_server: Any, worker: Any) -> None:
    """Discards the permits of a worker that died during a write."""
    shared.reap(worker.slot)


def on_exit(server: Any) -> None:
    """Passes the lease to another host."""
    server.node.close()


def application(_environ: Any, start_response: Any) -> list[bytes]:
    """Handles a write."""
    try:
        with shared.write(slot) as permit:
            status, body = "200 OK", f"process {os.getpid()} wrote in epoch {permit.epoch}"
    except tenure.DeniedError:
        status, body = "503 Service Unavailable", "this host does not hold the lease"
    except tenure.UncertainError:
        status, body = "500 Internal Server Error", "outcome unknown"
    start_response(status, [])
    return [body.encode()]
