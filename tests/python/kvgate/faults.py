"""Injects random faults into kvgate servers and checks all acknowledged writes.

Run it as a program for many seeds: ``python tests/python/kvgate/faults.py --minutes 20``.
"""

from __future__ import annotations

import contextlib
import os
import random
import socket
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import redis
from typing_extensions import Self

ROOT = Path(__file__).resolve().parents[3]
sys.path[:0] = [
    str(ROOT / "tests/python/rigs"),
    str(ROOT / "examples/kvgate"),
    str(ROOT / "tests/python/support"),
]

from controller import Controller, Peer  # noqa: E402
from history import Write, lost, split_brain  # noqa: E402
from kvgate import BLOCKED, UNCERTAIN, Server, free_port  # noqa: E402

from netns import Network  # noqa: E402
from sweep import sweep  # noqa: E402
from waiting import LIMIT, scaled, wait_until  # noqa: E402

NAMES = ("a", "b", "c")
FAULTS_PER_SEED = 10
WRITES_PER_FAULT = 50
CPU_CGROUP = Path("/sys/fs/cgroup/cpu")


class Verdict(NamedTuple):
    """The violations of a run."""

    split_brain: list[Write]
    lost: list[Write]


class Writer:
    """A client that writes unique keys, either to one server or to whichever accepts them."""

    def __init__(self, run: Run, name: str, server: Server | None) -> None:
        self.run = run
        self.name = name
        self.pinned = server
        self.history: list[Write] = []
        self.counts: Counter[str] = Counter()
        self.thread = threading.Thread(target=self._work, daemon=True)

    def _work(self) -> None:
        servers = [self.pinned] if self.pinned else list(self.run.servers.values())
        turn = 0
        while not self.run.stopping.is_set():
            server = servers[turn % len(servers)]
            turn += 1
            try:
                with server.client(socket_timeout=3 * self.run.ttl) as client:
                    self._write(server, client)
            except (redis.RedisError, OSError):
                self.counts["unreachable"] += 1
            self.run.stopping.wait(0.01)

    def _write(self, server: Server, client: redis.Redis) -> None:
        """Writes until a write is rejected. A pinned writer retries instead."""
        while not self.run.stopping.is_set():
            key = f"{self.name}:{self.counts['tried']}"
            self.counts["tried"] += 1
            sent = time.monotonic()
            try:
                client.set(key, server.name)
            except redis.ResponseError as error:
                text = str(error)
                self.counts[
                    "uncertain"
                    if UNCERTAIN in text
                    else "rejected"
                    if BLOCKED in text
                    else "redirected"
                ] += 1
                if self.pinned is None:
                    return
                self.run.stopping.wait(0.005)
                continue
            done = time.monotonic()
            epoch = self.run.epoch_of(server, client, done)
            self.history.append(Write(server.name, epoch, key, sent, done))
            self.run.stopping.wait(0.001)


class Run:
    """One seeded run: the servers, controller, writers, faults and final check.

    A ``privileged`` run also uses network namespaces and CPU quotas, if it runs as root.
    """

    def __init__(self, seed: int, directory: Path, *, gated: bool, privileged: bool) -> None:
        self.seed = seed
        self.gated = gated
        self.ttl = scaled(1.0)
        self.random = random.Random(seed)
        self.network = Network("kv") if privileged else None
        self.injected: Counter[str] = Counter()
        self.stopping = threading.Event()
        self.cut_off: set[str] = set()
        self.margins: list[int] = []
        """Minimum margins between an acknowledgement and the gate's deadline, in microseconds."""
        mode, replicas = ("block-write", "1") if gated else ("disabled", "0")
        self.servers: dict[str, Server] = {}
        for name in NAMES:
            host, prefix = self.network.add(name) if self.network else ("127.0.0.1", [])
            server = Server(
                directory / name,
                name,
                master_lease_mode=mode,
                min_replicas_ack=replicas,
                workers="8",
                bind=host,
            )
            server.host, server.prefix, server.port = host, prefix, free_port()
            server.has_controller = True
            server.id = Peer(name, host, server.port).id
            self.servers[name] = server
        self.controller = Controller(
            {name: (server.host, server.port) for name, server in self.servers.items()},
            self.ttl,
            replicas_ack=int(replicas),
            reachable=lambda name: name not in self.cut_off,
        )
        pinned = [Writer(self, f"to-{name}", server) for name, server in self.servers.items()]
        self.writers = [*pinned, *(Writer(self, f"roaming-{i}", None) for i in range(2))]

    def __enter__(self) -> Self:
        for server in self.servers.values():
            server.start()
        self.controller.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopping.set()
        self.controller.stop()
        for server in self.servers.values():
            server.kill()
        if self.network:
            self.network.close()

    def epoch_of(self, server: Server, client: redis.Redis, acknowledged: float) -> int:
        """Returns the epoch of an acknowledged write.

        A gated server reports it. Without a gate, it is the epoch of the server's last promotion.
        """
        if self.gated:
            return int(client.execute_command("LASTEPOCH"))
        epochs = [
            version + 1
            for at, name, version in list(self.controller.promotions)
            if name == server.name and at <= acknowledged
        ]
        return max(epochs, default=0)

    # -- Faults, injected into the current primary -----------------------------------------------

    def kinds(self) -> list[str]:
        kinds = [
            "cut_from_controller",
            "stopped",
            "stopped_with_heartbeat_queued",
            "killed",
            "stalled",
        ]
        if self.network is None:
            return kinds
        kinds += ["partitioned"] if self.network.usable else []
        kinds += (
            ["starved"]
            if os.access(CPU_CGROUP / "cpu.cfs_quota_us", os.W_OK)
            or (CPU_CGROUP.is_dir() and os.geteuid() == 0)
            else []
        )
        return kinds

    def inject(self, kind: str) -> None:
        length = self.random.uniform(1.5, 3.5) * self.ttl
        name = self.wait_primary()
        with getattr(self, kind)(name, self.servers[name], length):
            time.sleep(length)  # the duration of the fault
        self.injected[kind] += 1

    @contextlib.contextmanager
    def cut_from_controller(self, name: str, _server: Server, _length: float) -> Iterator[None]:
        self.cut_off.add(name)
        yield
        if not self.gated:
            wait_until(self.two_primaries, "acknowledgements by two primaries")
        self.cut_off.discard(name)

    def two_primaries(self) -> bool:
        """Returns whether a primary acknowledges writes after its successor has done so."""
        last = [writer.history[-1] for writer in self.writers if writer.history]
        return any(
            old.epoch < new.epoch and new.acknowledged < old.sent for old in last for new in last
        )

    @contextlib.contextmanager
    def partitioned(self, name: str, _server: Server, _length: float) -> Iterator[None]:
        assert self.network is not None
        self.network.cut(name, True)
        yield
        self.network.cut(name, False)

    @contextlib.contextmanager
    def stopped(self, _name: str, server: Server, _length: float) -> Iterator[None]:
        server.freeze()
        yield
        server.thaw()

    @contextlib.contextmanager
    def stopped_with_heartbeat_queued(
        self, _name: str, server: Server, _length: float
    ) -> Iterator[None]:
        """Queues a heartbeat in the socket of a paused server.

        Its TTL must not count from the time of receipt. The pause outlasts that TTL, so the
        controller need not know of this heartbeat.
        """
        version = int(server.command("CLUSTERX", "VERSION"))
        nonce = 0
        # After a failover in this very moment, the version is stale and there is no nonce.
        with contextlib.suppress(redis.ResponseError):
            nonce = server.nonce(version + 1)
        server.freeze()
        request = "CLUSTERX", "HEARTBEAT", server.id, int(self.ttl * 1000), version, "NONCE", nonce
        words = [str(word).encode() for word in request]
        with socket.create_connection((server.host, server.port), LIMIT) as queued:
            queued.sendall(
                b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in words)
            )
            yield
            server.thaw()
            queued.settimeout(LIMIT)
            queued.recv(4096)

    @contextlib.contextmanager
    def killed(self, _name: str, server: Server, _length: float) -> Iterator[None]:
        server.kill()
        yield
        server.start()

    @contextlib.contextmanager
    def stalled(self, _name: str, server: Server, length: float) -> Iterator[None]:
        stall = threading.Thread(target=self._stall, args=(server, int(length * 1000)))
        stall.start()
        yield
        stall.join(LIMIT)

    @staticmethod
    def _stall(server: Server, milliseconds: int) -> None:
        with contextlib.suppress(redis.RedisError, OSError):
            server.command("DEBUG", "STALL", milliseconds)

    @contextlib.contextmanager
    def starved(self, _name: str, server: Server, _length: float) -> Iterator[None]:
        """Limits the server to 3 % of a processor."""
        assert server.process is not None
        group = CPU_CGROUP / f"kvgate-{os.getpid()}"
        group.mkdir(exist_ok=True)
        (group / "cpu.cfs_period_us").write_text("100000")
        (group / "cpu.cfs_quota_us").write_text("3000")
        (group / "cgroup.procs").write_text(str(server.process.pid))
        yield
        (CPU_CGROUP / "cgroup.procs").write_text(str(server.process.pid))
        wait_until(lambda: not (group / "cgroup.procs").read_text(), "the group to be empty")
        group.rmdir()

    # -- The whole run ---------------------------------------------------------------------------

    def wait_primary(self) -> str:
        """Waits for a primary that acknowledges writes, and returns its name."""

        def acknowledges() -> str:
            if (topology := self.controller.topology) is None:
                return ""
            primary = topology.primary
            try:
                with self.servers[primary.name].client(socket_timeout=2 * self.ttl) as client:
                    client.set("probe", "1")
                return primary.name
            except (redis.RedisError, OSError):
                return ""

        return str(wait_until(acknowledges, "a primary that acknowledges"))

    def wait_writes(self, count: int) -> None:
        """Waits until ``count`` more writes are acknowledged."""
        goal = len(self.history) + count
        wait_until(lambda: len(self.history) >= goal, "acknowledged writes")

    def execute(self, faults: list[str]) -> Verdict:
        self.wait_primary()
        for writer in self.writers:
            writer.thread.start()
        for kind in faults:
            self.wait_writes(WRITES_PER_FAULT)
            self.collect_margins()
            self.inject(kind)
        self.wait_writes(1)
        self.collect_margins()
        self.stopping.set()
        for writer in self.writers:
            writer.thread.join(LIMIT)
        return Verdict(split_brain(self.history), lost(self.history, self.survived()))

    def collect_margins(self) -> None:
        """Collects each server's minimum margin, which is lost when the server is killed."""
        for server in self.servers.values():
            with (
                contextlib.suppress(redis.RedisError, OSError),
                server.client(socket_timeout=self.ttl) as client,
            ):
                margin = client.info("lease").get("lease_min_margin_us")
                self.margins += [margin] if isinstance(margin, int) else []

    def survived(self) -> set[str]:
        """Returns the acknowledged keys that the primary has.

        On a busy machine the primary may change during the read, which then starts again.
        """
        for _ in range(20):
            try:
                with self.servers[self.wait_primary()].client() as client:
                    return {
                        write.key for write in self.history if client.get(write.key) is not None
                    }
            except (redis.RedisError, OSError) as error:
                print(f"reading again: {error}", file=sys.stderr)
        raise AssertionError("cannot read the keys back: the primary keeps changing")

    @property
    def history(self) -> list[Write]:
        return [write for writer in self.writers for write in writer.history]

    def plan(self, count: int) -> list[str]:
        """Returns ``count`` faults: all kinds in random order, repeated as needed."""
        kinds: list[str] = []
        while len(kinds) < count:
            more = self.kinds()
            self.random.shuffle(more)
            kinds += more
        return kinds[:count]

    def describe(self, verdict: Verdict) -> str:
        counts: Counter[str] = sum((writer.counts for writer in self.writers), Counter())
        words = ", ".join(f"{kind} {count}" for kind, count in sorted(self.injected.items()))
        margin = f"; minimum margin {min(self.margins) / 1000} ms" if self.margins else ""
        return (
            f"seed {self.seed}, gate {'on' if self.gated else 'off'}: {len(self.history)} writes "
            f"acknowledged under {len({w.epoch for w in self.history})} epochs, "
            f"{counts['rejected']} rejected, {counts['uncertain']} uncertain; "
            f"{len(verdict.split_brain)} by a deposed primary, {len(verdict.lost)} lost{margin}; "
            f"faults: {words}"
        )


def main() -> int:
    found: list[Write] = []

    def run_seed(seed: int, root: Path) -> None:
        for gated in (True, False):
            directory = root / ("gated" if gated else "ungated")
            directory.mkdir()
            with Run(seed, directory, gated=gated, privileged=True) as run:
                verdict = run.execute(run.plan(FAULTS_PER_SEED))
                print(run.describe(verdict), flush=True)
            if gated:
                assert not verdict.split_brain
                assert not verdict.lost
            else:
                found.extend(verdict.split_brain)

    status = sweep(run_seed, __doc__)
    # Otherwise the faults are too weak to show that the gate works.
    print(f"RESULT {'passed' if found else 'failed'} ungated: {len(found):,} deposed writes")
    return status if found else 1


if __name__ == "__main__":
    sys.exit(main())
