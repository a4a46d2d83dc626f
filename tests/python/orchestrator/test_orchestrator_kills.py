"""Kills the process that runs a task, or the cluster's leader, with SIGKILL.

The next attempt has a larger token. No tick is lost or started twice.

``TENURE_KILLS=50`` sets the number of kills of each kind. The longest takeover time is printed.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import textwrap
import threading
import time

import pytest

from cluster import TIMING, free_address
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")

KILLS = int(os.environ.get("TENURE_KILLS", "1"))
LEASE_S = scaled(3.0)
EVERY_S = 2
WORK_S = 1.0

WORKER = textwrap.dedent("""
    import json, os, sys, threading, time, tenure
    config = json.loads(sys.argv[1])
    node = tenure.Node(**config["settings"])
    node.wait_ready(timeout=config["limit"])
    orch = node.orchestrator()
    emit = lambda *values: os.write(1, json.dumps([*values, time.time()]).encode() + b"\\n")
    @orch.task("work")
    def work(task):
        emit("start", task.idempotency_key, task.attempt, task.token)
        task.wait_cancelled(config["work"])
    while True:
        try:
            fields = {"every": config["every"], "lease": config["lease"], "lost_retries": 5}
            orch.schedule("s", "work", scope="singleton", expected=0, **fields)
            break
        except tenure.errors.ExistsError:
            break
        except tenure.Error:
            time.sleep(0.2)
    emit("ready")
    for line in sys.stdin:
        try:
            if line.strip() == "leader":
                emit("leader", node.status()["cluster"]["leader"])
            elif line.strip() == "counts":
                entry = orch.get("s")
                ms = lambda instant: round(instant.timestamp() * 1000)
                marks = ms(entry["watermarks"][""]), ms(entry["created"])
                emit("counts", orch.status()["counts"], *marks, len(entry["runs"]))
            elif line.strip() == "pause":
                orch.pause("s")
                emit("paused")
        except tenure.Error as error:
            emit("error", str(error))
""")


class Process:
    def __init__(self, name, settings):
        self.name, self.settings, self.output = name, settings, []
        self.start()

    def start(self):
        times = {"every": EVERY_S, "lease": LEASE_S, "work": WORK_S, "limit": LIMIT}
        config = json.dumps({"settings": self.settings, **times})
        args = [sys.executable, "-c", WORKER, config]
        self.process = subprocess.Popen(
            args,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            env=os.environ.copy(),
        )
        self.output_start = len(self.output)
        self.reader = threading.Thread(target=self.read, args=(self.process,), daemon=True)
        self.reader.start()

    def read(self, process):
        for line in process.stdout:
            self.output.append(json.loads(line))

    def ready(self):
        return any(line[0] == "ready" for line in self.output[self.output_start :])

    def request(self, command, reply_kind):
        def attempt():
            before = len(self.output)
            self.process.stdin.write(f"{command}\n")
            self.process.stdin.flush()
            wait_until(
                lambda: any(line[0] in (reply_kind, "error") for line in self.output[before:]),
                f"{command}: a reply",
            )
            return [
                line
                for line in self.output[before:]
                if line[0] == reply_kind and line[1] is not None
            ]

        return wait_until(attempt, command)[0]

    def kill(self):
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()
        self.reader.join()
        self.process.stdin.close()
        self.process.stdout.close()


@pytest.mark.parametrize(
    "victim", ["runner", pytest.param("leader", marks=pytest.mark.suite("slow"))]
)
def test_killed_process_loses_no_tick(tmp_path, victim):
    addresses = {f"n{i}": free_address() for i in range(3)}
    peers = ",".join(f"{name}={address}" for name, address in addresses.items())
    # The session TTL is shorter than the run lease, so a new driver takes over before the lease
    # expires.
    timing = {
        **TIMING,
        "heartbeat": scaled(0.1),
        "election_min": scaled(0.3),
        "election_max": scaled(0.6),
        "session_ttl": scaled(2.5),
    }
    processes = {
        name: Process(
            name,
            {
                "node_id": name,
                "data_dir": str(tmp_path / name),
                "listen": address,
                "peers": peers,
                **timing,
            },
        )
        for name, address in addresses.items()
    }

    def starts():
        lines = [
            (*line[1:], name)
            for name, p in processes.items()
            for line in list(p.output)
            if line[0] == "start"
        ]
        return sorted(lines, key=lambda line: line[3])

    takeover_times = []
    try:
        wait_until(lambda: all(p.ready() for p in processes.values()), "all processes are ready")
        for _ in range(KILLS):
            before = len(starts())
            key, attempt, token, started_at, runner = wait_until(
                lambda before=before: starts()[before:], "a run starts"
            )[-1]
            killed = (
                runner if victim == "runner" else processes[runner].request("leader", "leader")[1]
            )
            processes[killed].kill()
            killed_at = time.time()
            if killed == runner:
                # If the run had just finished, the next tick runs instead. The killed process may
                # have started that tick too.
                next_start = wait_until(
                    lambda key=key, n=attempt, t=token, by=runner: [
                        s for s in starts() if s[4] != by and s[2] > t and (s[0] != key or s[1] > n)
                    ],
                    "the run is taken over, or the next tick runs",
                )[0]
                if killed_at - started_at < WORK_S:
                    assert next_start[0] == key, "the interrupted run was not retried"
                if next_start[0] == key:
                    takeover_times.append(next_start[3] - killed_at)
            else:
                wait_until(lambda t=token: [s for s in starts() if s[2] > t], "the next tick runs")
            processes[killed].start()
            wait_until(processes[killed].ready, "the process restarts")
        survivor = processes["n0"]
        survivor.request("pause", "paused")
        counts, mark_ms, created_ms, active = wait_until(
            lambda: consistent_counts(survivor), "stable counts"
        )
        started = starts()
        attempts = [(key, attempt) for key, attempt, *_ in started]
        assert len(attempts) == len(set(attempts)), "an attempt was started twice"
        # Later attempts of a tick have larger tokens.
        for key in {key for key, _ in attempts}:
            tokens = [token for k, _, token, *_ in sorted(started, key=lambda s: s[1]) if k == key]
            assert tokens == sorted(set(tokens)), tokens
        period = EVERY_S * 1000
        total = mark_ms // period - created_ms // period
        ran = active + counts["succeeded"] + counts["failed"] + counts["cancelled"]
        assert ran + counts["missed"] + counts["skipped"] == total, (counts, active, total)
        print(
            f"{victim}: {len(takeover_times)} takeovers, "
            f"at most {max(takeover_times, default=0):.1f} s after the kill"
        )
    finally:
        for process in processes.values():
            process.kill()


def consistent_counts(process):
    """Returns the counts if two samples agree, else ``None``. One sample is not atomic."""
    first = process.request("counts", "counts")[1:5]
    second = process.request("counts", "counts")[1:5]
    first[0]["renewals"] = second[0]["renewals"] = 0
    return second if first == second else None
