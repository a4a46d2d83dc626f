"""Diagnoses a stuck lock holder with psql.

Twelve workers take locks from a three-node Tenure cluster. Another client holds a lock and hangs.
Ten SQL queries identify it, and one statement force-releases the lock for the next waiter.

Exits with status 0 only if every query succeeded and the waiter acquired the lock.
"""

from __future__ import annotations

import contextlib
import random
import shutil
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

from ledger import Ledger
from output import Checks, echo
from pgviews import view_server

import tenure

WORKERS = 12
STUCK = "orders/rebuild"
QUERIES = [
    ("Are the members healthy?", "SELECT name, state, leader, behind FROM tenure.members"),
    ("Are there any alerts?", "SELECT level, id, title FROM tenure.alerts"),
    (
        "How many locks are held, and by how many sessions?",
        "SELECT count(*) AS locks, count(DISTINCT session) AS sessions FROM tenure.locks",
    ),
    (
        "Which locks have the most waiters?",
        "SELECT key, count(*) AS waiting FROM tenure.waiters GROUP BY key ORDER BY 2 DESC LIMIT 3",
    ),
    (
        "Who holds those locks?",
        "SELECT DISTINCT l.key, l.holder, l.held_ms / 1000 AS held_s FROM tenure.locks l"
        " JOIN tenure.waiters w USING (key)",
    ),
    (
        "Who has waited longest?",
        "SELECT name, key, waited_ms FROM tenure.waiters ORDER BY waited_ms DESC LIMIT 3",
    ),
    (
        "Which other locks does that client hold?",
        "SELECT key, token FROM tenure.locks WHERE holder = 'stuck' ORDER BY token",
    ),
    (
        "Is its session still alive?",
        "SELECT id, name, remaining_ms > 0 AS alive FROM tenure.sessions WHERE name = 'stuck'",
    ),
    ("Which gates are open?", "SELECT count(*) AS gates FROM tenure.gates WHERE state = 'open'"),
    (
        "Which jobs are scheduled?",
        "SELECT id, next_fire IS NOT NULL AS planned FROM tenure.schedules",
    ),
]
ACTION = f"SELECT tenure.execute('RELEASE LOCK {STUCK}')"


def work(addresses: list[str], number: int, stop: threading.Event) -> None:
    """Acquires and releases random locks until the demo stops."""
    rng = random.Random(number)
    with tenure.connect(addresses, node_id=f"worker-{number}") as node:
        while not stop.is_set():
            with (
                contextlib.suppress(tenure.Error),
                node.lock(f"row/{rng.randrange(8)}", timeout=5),
            ):
                stop.wait(0.02)


def run_queries(addresses: list[str]) -> subprocess.CompletedProcess[str]:
    """Runs the queries and the release in one psql session."""
    commands: list[str] = []
    for question, query in [*QUERIES, ("Force-release the lock.", ACTION)]:
        commands += [f"\\echo {question.replace(chr(39), '')}", query]
    with view_server() as server:
        server.install("--connect", ",".join(addresses))
        return server.psql(*commands)


def main() -> int:
    echo(" ".join(str(__doc__).split("\n\n")[1].split()))
    checks, directory = Checks(), Path(tempfile.mkdtemp(prefix="tenure-demo-"))
    stop = threading.Event()
    try:
        with Ledger(directory) as ledger, contextlib.ExitStack() as stack:
            at = ledger.addresses
            stuck = stack.enter_context(tenure.connect(at, node_id="stuck"))
            stuck.wait_ready(timeout=60)
            lost = stuck.acquire(STUCK, ttl=60)
            with stuck.orchestrator(drive=False) as orchestrator:
                orchestrator.schedule("backup", "backup", every=3600, scope="singleton")
            waiter = stack.enter_context(tenure.connect(at, node_id="next"))
            waiting = threading.Event()

            def wait() -> None:
                with waiter.lock(STUCK, timeout=120) as grant:
                    waiting.set()
                    echo(
                        f"    `next` acquired the lock with token {grant.token} (was {lost.token})"
                    )

            threads = [threading.Thread(target=wait)]
            threads += [threading.Thread(target=work, args=(at, i, stop)) for i in range(WORKERS)]
            for thread in threads:
                thread.start()
            stack.callback(lambda: [thread.join() for thread in threads])
            stack.callback(stop.set)
            result = run_queries(at)
            print(result.stdout + result.stderr)
            checks.expect(result.returncode == 0, "every query succeeded")
            checks.expect(waiting.wait(60), "the waiter acquired the lock")
            checks.expect(lost.lost.wait(60), "the stuck client was notified of the loss")
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    return checks.failed


if __name__ == "__main__":
    sys.exit(main())
