"""Three real Redis servers under the Tenure module or under stock Sentinel.

The demo, the tests and the benchmark share this rig. All traffic between servers passes through TCP
proxies, so partitions need no privileges. The rig's clients bypass the proxies and reach every
server. ``REDIS_SERVER`` selects another server program, such as ``valkey-server``.
"""

from __future__ import annotations

import contextlib
import enum
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import redis
from kvgate import TARGET
from typing_extensions import Self

import tenure
from tenure._proxy import Network

SERVER = os.environ.get("REDIS_SERVER", "redis-server")
MODULE = Path(os.environ.get("REDIS_MODULE", TARGET / "redis/debug/tenure_redis.so")).resolve()
NAMES = ("a", "b", "c")
GROUP = "cache"
# The lease TTL, and Sentinel's down-after-milliseconds.
FAILURE_TIMEOUT_MS = 3000
TIMEOUT_S = 90.0


class Manager(enum.Enum):
    """The failover manager."""

    SENTINEL = "Sentinel"
    SENTINEL_MIN_REPLICAS = "Sentinel with min-replicas-to-write"
    TENURE = "Tenure"


def wait_for(condition: Callable[[], Any], what: str) -> Any:
    """Polls until ``condition`` returns a true value. Connection and server errors are retried."""
    deadline, last = time.monotonic() + TIMEOUT_S, None
    while time.monotonic() < deadline:
        try:
            if last := condition():
                return last
        except (redis.RedisError, tenure.Error, OSError) as error:
            last = error
        time.sleep(0.05)
    raise TimeoutError(f"timed out after {TIMEOUT_S} s waiting for {what}; last result: {last!r}")


@contextlib.contextmanager
def connect(address: str, timeout: float = 30.0) -> Iterator[redis.Connection]:
    """Opens a plain connection. Unlike a ``redis.Redis``, it never repeats a command."""
    host, port = address.split(":")
    connection = redis.Connection(
        host=host, port=int(port), socket_timeout=timeout, decode_responses=True, protocol=2
    )
    try:
        yield connection
    finally:
        connection.disconnect()


def call(address: str, *command: object) -> Any:
    """Executes one command on a new connection."""
    with connect(address) as connection:
        connection.send_command(*command)
        return connection.read_response()


def parse_info(text: str) -> dict[str, str]:
    return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)


def server_command(address: str, directory: Path) -> list[str]:
    """Returns the command line of a server without persistence."""
    host, port = address.split(":")
    return [SERVER, "--bind", host, "--port", port, "--dir", str(directory), "--save", ""]


def module_options(address: str, **settings: object) -> list[str]:
    """Returns the server options that load the module."""
    settings = {"group": GROUP, "address": address, **settings}
    return ["--loadmodule", str(MODULE), *(str(word) for pair in settings.items() for word in pair)]


def create_group(operator: tenure.Node, names: Sequence[str]) -> None:
    """Creates the replica group, once its servers have registered."""
    lease_ttl = FAILURE_TIMEOUT_MS / 1_000
    wait_for(lambda: [operator.groups.create(GROUP, names, lease_ttl=lease_ttl)], "the group")


class RedisGroup:
    """The servers a, b and c. Beside each runs a Sentinel or an embedded Tenure cluster member.

    ``options`` are additional options of every server.
    """

    def __init__(self, directory: Path, manager: Manager = Manager.TENURE, *options: str) -> None:
        self.directory, self.manager, self.options = directory, manager, options
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._cleanup = contextlib.ExitStack()

    def __enter__(self) -> Self:
        """Starts the servers, and waits until they replicate."""
        with contextlib.ExitStack() as cleanup:
            self.network = Network([*NAMES, *map(self._manager_of, NAMES)])
            cleanup.callback(self.network.close)
            cleanup.callback(lambda: self.kill(*self.processes))
            for name in NAMES:
                self.start(name)
            if self.manager is Manager.TENURE:
                self._members = ",".join(self.network.public[self._manager_of(n)] for n in NAMES)
                self.operator = tenure.connect(self._members)
                cleanup.callback(self._disconnect, self.operator)
                create_group(self.operator, NAMES)
            else:
                self._start_sentinels()
            self.wait_converged()
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    @staticmethod
    def _disconnect(operator: tenure.Node) -> None:
        # The cluster may have lost its quorum.
        with contextlib.suppress(tenure.Error):
            operator.close(timeout=1)

    @staticmethod
    def _manager_of(name: str) -> str:
        return f"{name}-manager"

    # Processes

    def _spawn(self, name: str, command: Sequence[str]) -> None:
        with (self.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.processes[name] = process
        self.network.pids[name] = process.pid

    def start(self, name: str, *options: str) -> None:
        """Starts a server with its original configuration. Does not wait for it."""
        (data := self.directory / name).mkdir(parents=True, exist_ok=True)
        public = self.network.public
        host, port = public[name].split(":")
        command = server_command(self.address(name), data)
        command += ["--replica-announce-ip", host, "--replica-announce-port", port]
        command += [*self.options, *options]
        if self.manager is not Manager.TENURE:
            # The module sets this itself, and the comparison must be fair.
            command += ["--repl-diskless-sync-delay", "0"]
        if self.manager is Manager.TENURE:
            command += module_options(
                public[name],
                node_id=name,
                data_dir=self.directory / self._manager_of(name),
                listen=self.address(self._manager_of(name)),
                peers=",".join(f"{peer}={public[self._manager_of(peer)]}" for peer in NAMES),
            )
        elif name != NAMES[0]:
            command += ["--replicaof", *public[NAMES[0]].split(":")]
        if self.manager is Manager.SENTINEL_MIN_REPLICAS:
            command += ["--min-replicas-to-write", "1", "--min-replicas-max-lag", "2"]
        self._spawn(name, command)

    def _start_sentinels(self) -> None:
        # A Sentinel queries the primary for its replicas only every 10 s.
        wait_for(self._converged_primary, "replication")
        sentinels = [self._manager_of(name) for name in NAMES]
        for name in sentinels:
            host, port = self.address(name).split(":")
            primary = self.network.public[NAMES[0]].replace(":", " ")
            (config := self.directory / f"{name}.conf").write_text(
                f"bind {host}\nport {port}\n"
                f"sentinel announce-ip {host}\n"
                f"sentinel announce-port {self.network.public[name].split(':')[1]}\n"
                f"sentinel monitor {GROUP} {primary} 2\n"
                f"sentinel down-after-milliseconds {GROUP} {FAILURE_TIMEOUT_MS}\n"
                f"sentinel failover-timeout {GROUP} 5000\n"
            )
            self._spawn(name, [SERVER, str(config), "--sentinel"])
        wait_for(
            lambda: all(
                len(self.call(name, "SENTINEL", kind, GROUP)) == len(NAMES) - 1
                for name in sentinels
                for kind in ("SENTINELS", "REPLICAS")
            ),
            "the Sentinels to discover each other",
        )

    def kill(self, *names: str) -> None:
        for name in names:
            process = self.processes.pop(name)
            process.kill()
            process.wait()

    def wipe(self, name: str) -> None:
        """Deletes a stopped server's Redis files. Its Tenure data directory is kept."""
        shutil.rmtree(self.directory / name)

    # Faults

    @contextlib.contextmanager
    def paused(self, name: str) -> Iterator[None]:
        self.processes[name].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.processes[name].send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def partitioned(self, name: str) -> Iterator[None]:
        """Cuts a server and its Sentinel or cluster member off from the others."""
        self.network.isolate(frozenset({name, self._manager_of(name)}))
        try:
            yield
        finally:
            self.network.isolate(frozenset())

    @contextlib.contextmanager
    def lagging(self, replicas: Sequence[str], primary: str) -> Iterator[None]:
        """Stalls only the replication from ``primary`` to ``replicas``."""
        self.network.stall((replica, primary) for replica in replicas)
        try:
            yield
        finally:
            self.network.stall(())

    def switch_over(self, to: str) -> None:
        """Requests a switchover, and repeats a rejected request. Sentinel ignores ``to``."""

        def request() -> object:
            if self.manager is Manager.TENURE:
                return self.operator.groups.switchover(GROUP, to=to)
            return self.call(self._manager_of(to), "SENTINEL", "FAILOVER", GROUP)

        wait_for(request, "a switchover")

    # State

    def address(self, name: str) -> str:
        return self.network.private[name]

    def call(self, name: str, *command: object) -> Any:
        return call(self.address(name), *command)

    def info(self, name: str, section: str = "replication") -> dict[str, str]:
        return parse_info(self.call(name, "INFO", section))

    def others(self, name: str) -> list[str]:
        return [other for other in NAMES if other != name]

    def failovers(self) -> int:
        """Returns the number of failovers in ``tenure events``."""
        command = [sys.executable, "-m", "tenure", "events", "--json", "--limit", "1000"]
        command += ["--connect", self._members]

        def read() -> subprocess.CompletedProcess[bytes] | None:
            result = subprocess.run(command, capture_output=True, check=False)
            return result if result.returncode == 0 else None

        events = map(json.loads, wait_for(read, "the events").stdout.splitlines())
        return sum(event.get("kind") == "failover" for event in events)

    def _converged_primary(self) -> str | None:
        infos = {name: self.info(name) for name in NAMES if name in self.processes}
        primaries = [name for name, info in infos.items() if info["role"] == "master"]
        if len(primaries) != 1:
            return None
        primary = infos.pop(primaries[0])
        is_converged = all(
            info["master_link_status"] == "up" and info["master_replid"] == primary["master_replid"]
            for info in infos.values()
        )
        if is_converged and self.manager is Manager.TENURE:
            group = self.operator.groups.status(GROUP)
            is_converged = group["primary"] == primaries[0] and all(
                replica["in_sync"] and replica["proven"]
                for replica in group["replicas"]
                if replica["node"] in self.processes
            )
        return primaries[0] if is_converged else None

    def wait_converged(self) -> str:
        """Waits until all running servers replicate from one primary, and returns its name."""
        return wait_for(self._converged_primary, "one primary with in-sync replicas")
