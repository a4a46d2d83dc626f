"""Client workers run jobs under kills, pauses, partitions and changes of the Raft leader.

No attempt starts twice, and every tick starts.

``TENURE_SECONDS=300`` sets how long faults are injected. Each kind occurs at least once.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import random
import signal
import subprocess
import sys
import time
from collections import Counter

import pytest

from cluster import TIMING
from tenure.testing import Cluster
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("slow")

SECONDS = float(os.environ.get("TENURE_SECONDS", "0"))
EVERY_MS = 1000
SCHEDULES = ("s0", "s1", "s2", "s3")
SESSION_TTL = scaled(2.5)

WORKER = """
import json, os, sys, time, tenure
address, session_ttl, log = sys.argv[1:]
starts = os.open(log, os.O_WRONLY | os.O_APPEND)
orch = tenure.connect(address, session_ttl=float(session_ttl)).orchestrator()
@orch.task
def work(task):
    tick_ms = round(task.tick.timestamp() * 1000)
    line = json.dumps([task.schedule, tick_ms, task.attempt, task.token])
    os.write(starts, line.encode() + b"\\n")
    if task.wait_cancelled(0.3):
        raise RuntimeError(task.stop_reason)
time.sleep(1e6)
"""


class Deployment:
    def __init__(self, cluster, log):
        self.cluster, self.log, self.random = cluster, log, random.Random()
        log.touch()
        self.workers = [self.start_worker() for _ in range(3)]

    def start_worker(self):
        arguments = [self.cluster.address, str(SESSION_TTL), self.log]
        return subprocess.Popen([sys.executable, "-c", WORKER, *arguments])

    def close(self):
        for worker in self.workers:
            worker.kill()
            worker.wait()

    def starts(self):
        return [tuple(json.loads(line)) for line in self.log.read_text().split("\n")[:-1]]

    def linger(self):
        """Lets a fault last for less or more than a session."""
        time.sleep(self.random.uniform(0, 2 * SESSION_TTL))

    def kill_worker(self):
        worker = self.workers.pop(self.random.randrange(len(self.workers)))
        worker.kill()
        worker.wait()
        self.workers.append(self.start_worker())

    def pause_worker(self):
        worker = self.random.choice(self.workers)
        worker.send_signal(signal.SIGSTOP)
        self.linger()
        worker.send_signal(signal.SIGCONT)

    def kill_leader(self):
        self.cluster.kill(leader := self.cluster.leader(timeout=LIMIT))
        self.linger()
        self.cluster.restart(leader)

    def pause_member(self):
        self.cluster.pause(member := self.random.choice(self.cluster.names))
        self.linger()
        self.cluster.resume(member)

    def isolate_leader(self):
        self.cluster.partition(self.cluster.leader(timeout=LIMIT))
        self.linger()
        self.cluster.heal()

    def isolate_clients(self):
        self.cluster.partition(*self.cluster.names)
        self.linger()
        self.cluster.heal()

    def inject_faults(self):
        faults = [self.kill_worker, self.pause_worker, self.kill_leader, self.pause_member]
        faults += [self.isolate_leader, self.isolate_clients]
        end, counts = time.monotonic() + SECONDS, Counter()
        while not counts or time.monotonic() < end:
            for fault in self.random.sample(faults, len(faults)):
                fault()
                counts[fault.__name__] += 1
                before = len(self.starts())
                wait_until(lambda before=before: len(self.starts()) > before, "a handler starts")
        return counts


def test_every_tick_starts_once_under_faults(tmp_path):
    with (
        Cluster(tmp_path, **TIMING) as cluster,
        contextlib.closing(Deployment(cluster, tmp_path / "starts")) as deployment,
    ):
        orch = cluster.connect(request_timeout=LIMIT).orchestrator()
        # These policies neither skip a tick nor give up a run.
        policies = {"misfire": {"run_all": 100}, "overlap": {"buffer": 100}, "lost_retries": 100}
        for name in SCHEDULES:
            times = {"every": EVERY_MS / 1000, "lease": SESSION_TTL}
            orch.schedule(name, "work", scope="singleton", **times, **policies)
        first_ms = int(time.time() + 1) * 1000
        counts = deployment.inject_faults()

        ticks = range(first_ms, int(time.time()) * 1000, EVERY_MS)
        due = {(name, tick_ms) for name in SCHEDULES for tick_ms in ticks}
        wait_until(lambda: due <= {start[:2] for start in deployment.starts()}, "all ticks start")
        starts = sorted(deployment.starts())
    attempts = [start[:3] for start in starts]
    assert len(attempts) == len(set(attempts)), "an attempt has started twice"
    for earlier, later in itertools.pairwise(starts):
        assert earlier[:2] != later[:2] or earlier[3] < later[3], (earlier, later)
    print(f"{len(due)} ticks, {len(starts)} handler starts, {dict(counts)}")
