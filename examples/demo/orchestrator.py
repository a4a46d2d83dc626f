"""Runs one compaction schedule on three nodes with skewed clocks.

The demo counts how often each tick runs, and shows what happens to a run when its node fails. Each
node is a process that embeds a cluster member and compacts its own RocksDB server.

Exits with status 0 only if every tick ran once with claims, some ran more often with only a lock,
and an interrupted run was taken over with a higher token while the old attempt was rejected.
"""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from kvgate import BINARY, Server, free_port, wait_until
from output import Checks, conclude, echo
from typing_extensions import Self

NAMES = ("n1", "n2", "n3")
OFFSETS_S = (-0.05, 0.0, 0.05)
EVERY_S = 2
TICKS = 6


class Nodes:
    """The three node processes of one scenario, and the events that they report."""

    def __init__(
        self, directory: Path, servers: Sequence[Server], *, lock_only: bool, every: int
    ) -> None:
        ports = [free_port() for _ in NAMES]
        peers = ",".join(
            f"{name}=127.0.0.1:{port}" for name, port in zip(NAMES, ports, strict=True)
        )
        self.events: list[list[Any]] = []
        self.processes: dict[str, subprocess.Popen[str]] = {}
        for i, name in enumerate(NAMES):
            config = {
                "name": name,
                "directory": str(directory / name),
                "listen": f"127.0.0.1:{ports[i]}",
                "peers": peers,
                "lock_only": lock_only,
                "offset": OFFSETS_S[i],
                "database": servers[i].port,
                "every": every,
            }
            program = [
                sys.executable,
                str(Path(__file__).with_name("compactor.py")),
                json.dumps(config),
            ]
            with (directory / f"{name}.log").open("w") as log:
                process = subprocess.Popen(
                    program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True
                )
            self.processes[name] = process
            threading.Thread(target=self._read, args=(process,), daemon=True).start()

    def _read(self, process: subprocess.Popen[str]) -> None:
        assert process.stdout is not None
        for line in process.stdout:
            self.events.append(json.loads(line))

    def events_of(self, kind: str) -> list[list[Any]]:
        return [line for line in list(self.events) if line[1] == kind]

    def send(self, name: str, kind: str) -> None:
        pipe = self.processes[name].stdin
        assert pipe is not None
        pipe.write(f"{kind}\n")
        pipe.flush()

    def __enter__(self) -> Self:
        wait_until(lambda: len(self.events_of("ready")) == len(NAMES), 60, "three nodes")
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.processes.values():
            process.send_signal(signal.SIGCONT)
            process.kill()
        for process in self.processes.values():
            process.wait(30)


def ticks_of(nodes: Nodes) -> Counter[str]:
    """Returns the number of runs of each tick, excluding the first and last ticks."""
    wait_until(
        lambda: len({line[2] for line in nodes.events_of("start")}) >= TICKS + 2, 120, "ticks"
    )
    starts = [line[2] for line in nodes.events_of("start")]
    whole = sorted(set(starts))[1:-1]
    return Counter(key for key in starts if key in whole)


def count(directory: Path, servers: Sequence[Server], checks: Checks, lock_only: bool) -> float:
    """Returns the average number of runs of a tick."""
    directory.mkdir()
    with Nodes(directory, servers, lock_only=lock_only, every=EVERY_S) as nodes:
        runs = ticks_of(nodes)
        done = {line[2] for line in nodes.events_of("compacted")}
    average = sum(runs.values()) / len(runs)
    echo(
        f"    {len(runs)} ticks, {sum(runs.values())} compactions: {average:.1f} per tick "
        f"({' '.join(str(n) for n in runs.values())})"
    )
    checks.expect(set(runs) <= done | {max(runs)}, "every tick compacted a database")
    if lock_only:
        checks.expect(
            average > 1,
            "a lock prevents concurrent runs, but not duplicate runs of a tick",
        )
    else:
        checks.expect(max(runs.values()) == 1, "each tick ran exactly once, despite the clock skew")
    return average


def fail_node(
    nodes: Nodes, checks: Checks, inject: Callable[[subprocess.Popen[str]], None]
) -> tuple[list[Any], list[Any]]:
    """Fails a node in the middle of a run. Returns the interrupted attempt and its retry."""
    before = len(nodes.events_of("start"))
    alive = [name for name, process in nodes.processes.items() if process.poll() is None]
    nodes.send(alive[0], "slow")
    old = wait_until(lambda: nodes.events_of("start")[before:], 60, "the run")[0]
    time.sleep(0.8)
    lost_at = time.time()
    inject(nodes.processes[old[0]])
    new = wait_until(
        lambda: [s for s in nodes.events_of("start") if s[2] == old[2] and s[3] > old[3]],
        60,
        "the takeover",
    )[0]
    echo(
        f"    {old[0]} owned the run with token {old[4]}. {new[0]} took it over "
        f"{new[5] - lost_at:.1f} s later as attempt {new[3]} with token {new[4]}."
    )
    checks.expect(
        new[0] != old[0] and new[4] > old[4], "another node took over, with a higher token"
    )
    wait_until(
        lambda: [d for d in nodes.events_of("done") if d[2] == old[2]], 60, "the run to finish"
    )
    return old, new


def main() -> int:
    if not BINARY.exists():
        echo(f"{BINARY} is missing: `make demo DEMO=orchestrator` builds it")
        return 2
    started = time.monotonic()
    directory = Path(tempfile.mkdtemp(prefix="tenure-demo-"))
    checks = Checks()
    servers = [
        Server(directory / f"db-{name}", name, cluster_enabled="no", master_lease_mode="disabled")
        for name in NAMES
    ]
    echo(
        "Three cluster members each manage a RocksDB database. One schedule requests a compaction "
        f"every {EVERY_S} s. The nodes' clocks are skewed by -50 ms, 0 and +50 ms."
    )
    try:
        for server in servers:
            server.start()
            with server.client() as client:
                client.mset({f"key:{i}": "x" * 100 for i in range(2_000)})
        echo()
        echo("  1. Default: each tick is claimed in the Raft log before its handler runs.")
        with_claims = count(directory / "claims", servers, checks, False)
        echo()
        echo("  2. The same schedule with only a lock (lock_only): acquire, run, release.")
        with_lock = count(directory / "lock", servers, checks, True)
        echo()
        (directory / "loss").mkdir()
        with Nodes(directory / "loss", servers, lock_only=False, every=0) as nodes:
            echo("  3. A node is killed (SIGKILL) in the middle of a run.")
            old, _ = fail_node(nodes, checks, lambda process: process.kill())
            nodes.processes[old[0]].wait(30)
        echo()
        echo(
            "  4. A node is paused (SIGSTOP) in the middle of a run, and resumes after another "
            "node has taken over."
        )
        (directory / "freeze").mkdir()
        with Nodes(directory / "freeze", servers, lock_only=False, every=0) as nodes:
            old, _ = fail_node(nodes, checks, lambda process: process.send_signal(signal.SIGSTOP))
            nodes.processes[old[0]].send_signal(signal.SIGCONT)
            rejected = wait_until(
                lambda: [r for r in nodes.events_of("rejected") if r[4] == old[4]],
                60,
                "the rejection",
            )[0]
            echo(f"    {old[0]} resumed with stale token {rejected[4]} and was rejected.")
            checks.expect(
                not [d for d in nodes.events_of("done") if d[4] == old[4]],
                "the stale attempt was not recorded as complete",
            )
    finally:
        for server in servers:
            server.kill()
        shutil.rmtree(directory, ignore_errors=True)
    echo()
    echo(
        f"Summary ({time.monotonic() - started:.0f} s): {with_claims:.1f} runs per tick with "
        f"claims, {with_lock:.1f} with only a lock."
    )
    return conclude(checks.failed == 0)


if __name__ == "__main__":
    sys.exit(main())
