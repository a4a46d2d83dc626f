"""Jobs for the tests of the orchestrator.

``Jobs`` runs in the member processes of ``cluster.py``. It writes to a database that checks fencing
tokens, and records the results.
"""

from __future__ import annotations

import contextlib
import sqlite3
import threading
from collections.abc import Callable
from typing import Any

import tenure
from waiting import LIMIT


class Database:
    """SQLite database that rejects writes whose token is lower than the highest one seen."""

    def __init__(self, path: str) -> None:
        self.path = path
        with self.open() as db:
            db.execute("CREATE TABLE IF NOT EXISTS fence (one INTEGER PRIMARY KEY, record BLOB)")
            db.execute(
                "CREATE TABLE IF NOT EXISTS writes (number INTEGER PRIMARY KEY, token INTEGER)"
            )

    @contextlib.contextmanager
    def open(self) -> Any:
        db = sqlite3.connect(self.path, timeout=LIMIT, isolation_level=None)
        try:
            db.execute("BEGIN IMMEDIATE")
            with db:
                yield db
        finally:
            db.close()

    def write(self, token: int) -> None:
        with self.open() as db:
            stored = db.execute("SELECT record FROM fence").fetchone()
            admitted = tenure.admit_epoch(stored[0] if stored else None, token)
            db.execute("INSERT OR REPLACE INTO fence VALUES (1, ?)", (admitted.record,))
            db.execute("INSERT INTO writes (token) VALUES (?)", (token,))

    def tokens(self) -> list[int]:
        """Returns the tokens of all writes, in commit order."""
        with self.open() as db:
            return [token for (token,) in db.execute("SELECT token FROM writes ORDER BY number")]


class Jobs:
    """Orchestrator with a handler for the task kind ``work``.

    The handler writes once, then waits until ``finish`` is set or the task is cancelled.
    """

    def __init__(self, node: tenure.Node, database: str) -> None:
        self.database = Database(database)
        self.finish = threading.Event()
        self.attempts: list[dict[str, Any]] = []
        self.orch = node.orchestrator()
        self.orch.task("work")(self.work)

    def work(self, task: tenure.orchestrator.Task) -> None:
        self.database.write(task.token)
        attempt: dict[str, Any] = {
            "key": task.idempotency_key,
            "run": task.run,
            "attempt": task.attempt,
            "token": task.token,
        }
        self.attempts.append(attempt)
        while not self.finish.is_set() and not task.wait_cancelled(0.05):
            pass
        # Even after cancellation, try every operation that fencing must reject.
        attempt["stop"] = task.stop_reason
        attempt["check"] = error_name(task.check)
        attempt["write"] = error_name(lambda: self.database.write(task.token))
        attempt["checkpoint"] = error_name(lambda: task.save_checkpoint(b"mine"))
        attempt["ended"] = True


def error_name(call: Callable[[], object]) -> str:
    """Returns the name of the exception that ``call`` raises, or an empty string."""
    try:
        call()
    except tenure.Error as error:
        return type(error).__name__
    return ""


def work(node: tenure.Node, started: Any, **options: Any) -> tenure.orchestrator.Orchestrator:
    """Makes a client a worker whose handler reports its task, and waits ``params`` seconds."""
    orch = node.orchestrator(**options)

    @orch.task
    def wait(task: tenure.orchestrator.Task) -> None:
        started.put((node.node_id, task))
        task.wait_cancelled(task.params or 0)

    return orch


def workers(orch: tenure.orchestrator.Orchestrator) -> set[str]:
    return {worker["node"] for worker in orch.status()["workers"]}
