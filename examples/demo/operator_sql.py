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
from tell import Claims, say

import tenure

WORKERS = 12
STUCK = "orders/rebuild"
QUESTIONS = [
    ("Who leads, and who answers?", "SELECT name, state, leader, behind FROM tenure.members"),
    ("What needs somebody?", "SELECT level, id, title FROM tenure.alerts"),
    (
        "How many locks are held, and by how many sessions?",
        "SELECT count(*) AS locks, count(DISTINCT session) AS sessions FROM tenure.locks",
    ),
    (
        "Which locks do most requests wait for?",
        "SELECT key, count(*) AS waiting FROM tenure.waiters GROUP BY key ORDER BY 2 DESC LIMIT 3",
    ),
    (
        "Who has them?",
        "SELECT DISTINCT l.key, l.holder, l.held_ms / 1000 AS held_s FROM tenure.locks l"
        " JOIN tenure.waiters w USING (key)",
    ),
    (
        "Who has waited longest?",
        "SELECT name, key, waited_ms FROM tenure.waiters ORDER BY waited_ms DESC LIMIT 3",
    ),
    (
        "What else does that holder have?",
        "SELECT key, token FROM tenure.locks WHERE holder = 'stuck' ORDER BY token",
    ),
    (
        "Does its session still live?",
        "SELECT id, name, remaining_ms > 0 AS lives FROM tenure.sessions WHERE name = 'stuck'",
    ),
    ("Which gates are open?", "SELECT count(*) AS gates FROM tenure.gates WHERE state = 'open'"),
    ("What is planned?", "SELECT id, next_fire IS NOT NULL AS planned FROM tenure.schedules"),
]
ACTION = f"SELECT tenure.execute('RELEASE LOCK {STUCK}')"


def work(addresses: list[str], number: int, stop: threading.Event) -> None:
    """Takes locks and gives them back until the demo ends."""
    dice = random.Random(number)
    with tenure.connect(addresses, node_id=f"worker-{number}") as node:
        while not stop.is_set():
            with (
                contextlib.suppress(tenure.Error),
                node.lock(f"row/{dice.randrange(8)}", timeout=5),
            ):
                stop.wait(0.02)


def ask(addresses: list[str]) -> subprocess.CompletedProcess[str]:
    """Asks the questions and acts, in one connection of psql."""
    words: list[str] = []
    for question, query in [*QUESTIONS, ("Take the lock away from it.", ACTION)]:
        words += ["-c", f"\\echo {question.replace(chr(39), '')}", "-c", query]
    command = [sys.executable, "-m", "tenure", "sql", "--connect", ",".join(addresses), *words]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)


def main() -> int:
    say(" ".join(str(__doc__).split("\n\n")[1].split()))
    claims, directory = Claims(), Path(tempfile.mkdtemp(prefix="tenure-demo-"))
    stop = threading.Event()
    try:
        with Ledger(directory) as ledger, contextlib.ExitStack() as ending:
            at = ledger.addresses
            stuck = ending.enter_context(tenure.connect(at, node_id="stuck"))
            stuck.wait_ready(timeout=60)
            lost = stuck.acquire(STUCK, ttl=60)
            with stuck.orchestrator(drive=False) as orchestrator:
                orchestrator.schedule("backup", "backup", every=3600, scope="singleton")
            next_one = ending.enter_context(tenure.connect(at, node_id="next"))
            waiting = threading.Event()

            def wait() -> None:
                with next_one.lock(STUCK, timeout=120) as grant:
                    waiting.set()
                    say(f"    `next` has the lock with token {grant.token}, after {lost.token}")

            threads = [threading.Thread(target=wait)]
            threads += [threading.Thread(target=work, args=(at, i, stop)) for i in range(WORKERS)]
            for thread in threads:
                thread.start()
            ending.callback(lambda: [thread.join() for thread in threads])
            ending.callback(stop.set)
            asked = ask(at)
            print(asked.stdout)
            claims.expect(asked.returncode == 0, "every question had an answer")
            claims.expect(waiting.wait(60), "the worker that waited got the lock")
            claims.expect(lost.lost.wait(60), "the one that hung was told that it lost it")
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    return claims.wrong


if __name__ == "__main__":
    sys.exit(main())
