"""Runs a background job in exactly one gunicorn worker, across all hosts.

    TENURE_CONNECT=db1:7001,db2:7001,db3:7001 gunicorn --workers 4 app:application

This works with sync, gthread and uvicorn workers, with or without ``--preload``.
"""

import os
import signal
import sys
from typing import Any

import tenure


def clean_up(token: int) -> None:
    """The job. Send ``token`` with each write, so that storage can reject a stale leader."""
    print(f"cleaning in process {os.getpid()} with token {token}", flush=True)


def lead(leadership: tenure.Leadership) -> None:
    """Runs while this worker is the leader. If it raises, another worker takes over."""
    while not leadership.stop.wait(1):
        clean_up(leadership.token)


def post_worker_init(worker: Any) -> None:
    """Joins the election. A node cannot be used across a fork, so each worker opens its own."""
    # After a graceful shutdown, uvicorn raises SIGTERM again. The default action would kill the
    # worker before worker_exit, and there would be no leader until the lease expires.
    if signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    worker.node = tenure.connect()
    worker.candidate = worker.node.election("cleaner").start(lead)


def worker_exit(_server: Any, worker: Any) -> None:
    """Resigns, so that the next worker takes over at once."""
    # gunicorn also calls this hook in the master, and for a worker that failed to boot.
    if hasattr(worker, "candidate"):
        worker.candidate.stop()
        worker.node.close()
