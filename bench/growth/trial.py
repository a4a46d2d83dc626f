"""One feature at one size: its node, its servers, and the CPU time of each of its phases."""

from __future__ import annotations

import contextlib
import os
import resource
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import tenure

TIMEOUT_S = 120
LONG_TTL_S = 3_000
WAITERS_MAX = 12_288


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return "{}:{}".format(*probe.getsockname())


def wait_until(condition: Callable[[], object], pause: float = 0.05) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"{condition} is still false after {TIMEOUT_S} s")
        time.sleep(pause)


def is_listening(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


class Trial(contextlib.ExitStack):
    """`engine` is "memory", "durable", "etcd" or "cluster", which is a client of one member."""

    def __init__(self, directory: Path, engine: str, size: int) -> None:
        super().__init__()
        self.directory, self.engine, self.size = directory, engine, size
        self.phases: dict[str, tuple[float, bool]] = {}
        """The CPU seconds of each phase, and whether its number of calls is fixed."""
        self.address, self._ops_address = free_address(), free_address()
        self._servers: list[subprocess.Popen[bytes]] = []
        self._program = os.environ["TENURE_BENCH_COMMAND"]

    def open(self) -> None:
        self.settings: dict[str, object] = {"max_waiters_per_key": WAITERS_MAX}
        if self.engine == "cluster":
            self._start_member()
            self.settings = {"connect": self.address}
        elif self.engine == "durable":
            self.settings = {"data_dir": self.directory / "node"}
        elif self.engine == "etcd":
            url, data = f"http://{self.address}", self.directory / "etcd"
            options = [f"--{kind}-client-urls={url}" for kind in ("listen", "advertise")]
            options += [f"--listen-peer-urls=http://{self._ops_address}", f"--data-dir={data}"]
            self.serve(self.address, "etcd", *options)
            self.settings = {"etcd": url}
        self.node = self.enter_context(tenure.Node(**self.settings))
        self.node.wait_ready()

    def _start_member(self) -> None:
        options = ["--node-id=a", f"--data-dir={self.directory}/a", f"--listen={self.address}"]
        options += [f"--peers=a={self.address}", f"--set=ops_listen={self._ops_address}"]
        options += ["--set=exit_dir=off", f"--set=max_waiters_per_key={WAITERS_MAX}"]
        self.serve(self.address, self._program, "node", *options)

    def serve(self, address: str, *command: object) -> None:
        """Starts a server, whose CPU time then counts, and waits until it listens."""
        server = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self._servers.append(self.enter_context(server))
        self.callback(server.kill)
        wait_until(lambda: is_listening(address))

    def _cpu(self) -> float:
        ended = resource.getrusage(resource.RUSAGE_CHILDREN)
        # The ID of a process's CPU clock, as `clock_getcpuclockid` computes it on Linux.
        clocks = (~server.pid << 3 | 2 for server in self._servers if server.returncode is None)
        servers = sum(map(time.clock_gettime, clocks))
        return time.process_time() + ended.ru_utime + ended.ru_stime + servers

    @contextlib.contextmanager
    def phase(self, name: str, *, fixed: bool = False) -> Iterator[None]:
        """Measures a block. `fixed` means that its calls and results do not grow with the size."""
        before = self._cpu()
        yield
        self.phases[name] = (self._cpu() - before, fixed)

    def run(self, *words: object) -> None:
        subprocess.run([self._program, *words], stdout=subprocess.DEVNULL, check=True)

    def command(self, name: str, *words: object, fixed: bool = False) -> None:
        """Measures the `tenure` command, if there is a member to connect to."""
        if self.engine == "cluster":
            with self.phase(f"command_{name}", fixed=fixed):
                self.run(f"--connect={self.address}", *words)

    def http(self, target: str) -> None:
        if self.engine == "cluster":
            direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            direct.open(f"http://{self._ops_address}{target}", timeout=TIMEOUT_S).read()
        elif self.node.ops(target).status != 200:
            raise RuntimeError(f"{target} failed")

    def observe(self, *, fixed: bool) -> None:
        """Measures the idle node, and what operators read."""
        with self.phase("idle", fixed=fixed):
            time.sleep(1)
        with self.phase("status", fixed=fixed):
            self.node.status()
        with self.phase("metrics", fixed=fixed):
            self.http("/metrics")
        self.command("status", "status", fixed=fixed)

    def back_up(self) -> None:
        """Measures a snapshot, its restoration, and a restart of the member."""
        if self.engine != "cluster":
            return
        snapshot, restored = self.directory / "snapshot", self.directory / "restored"
        self.command("save", "snapshot", "save", snapshot)
        # The restoration is refused while the old cluster runs.
        self._servers[0].kill()
        self._servers[0].wait()
        with self.phase("restore"):
            self.run("snapshot", "restore", snapshot, "--node-id=a", f"--data-dir={restored}")
        with self.phase("restart"):
            self._start_member()
            self.node.wait_ready()

    def fill(self) -> list[tenure.Grant]:
        """Acquires `size` locks."""
        keys = [f"k/{number:07}" for number in range(self.size)]
        batches = (keys[start : start + 250] for start in range(0, self.size, 250))
        self.callback(self.node.release_all)
        grants = [grant for batch in batches for grant in self.node.acquire_all(batch)]
        # The grants must outlive the callback above.
        self._grants = grants
        return grants
