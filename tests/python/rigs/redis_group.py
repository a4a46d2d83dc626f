"""Three real Redis servers under the Tenure module or under stock Sentinel.

The demo, the tests and the benchmark share this rig. All traffic between servers passes through TCP
proxies, so partitions need no privileges. The rig's clients bypass the proxies and reach every
server. ``REDIS_SERVER`` selects another server program, such as ``valkey-server``.
"""

from __future__ import annotations

import contextlib
import enum
import http.client
import json
import os
import re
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
from tenure.testing._network import Network

SERVER = os.environ.get("REDIS_SERVER", "redis-server")
MODULE = Path(os.environ.get("REDIS_MODULE", TARGET / "redis/debug/tenure_redis.so")).resolve()
NAMES = ("a", "b", "c")
MANAGERS = tuple(f"{name}-manager" for name in NAMES)
GROUP = "cache"
# The lease TTL, and Sentinel's down-after-milliseconds.
FAILURE_TIMEOUT_MS = 3000
TIMEOUT_S = 90.0
APPEND_ONLY = ("--appendonly", "yes", "--appendfsync", "always")
# Redis's default.
SNAPSHOTS = ("--save", "3600", "1", "300", "100", "60", "10000")
# Redis and Valkey log this whenever they start.
START_BANNER = "oO0OoO0OoO0Oo"
# What Redis, its module and Tenure's core write to the log when they fail.
CRASH_REPORT = re.compile("(BUG REPORT START|cannot control the server|panicked at).*", re.DOTALL)


class Manager(enum.Enum):
    """The failover manager."""

    SENTINEL = "Sentinel"
    SENTINEL_MIN_REPLICAS = "Sentinel with min-replicas-to-write"
    TENURE = "Tenure"


class Layout(enum.Enum):
    """Where the Tenure cluster runs. There is always one Sentinel beside each server."""

    ONE_MEMBER = enum.auto()
    BESIDE_EACH_SERVER = enum.auto()
    INSIDE_EACH_SERVER = enum.auto()


def wait_for(condition: Callable[[], Any], what: str, interval: float = 0.05) -> Any:
    """Polls until ``condition`` returns a true value. Connection and server errors are retried."""
    deadline, last = time.monotonic() + TIMEOUT_S, None
    while time.monotonic() < deadline:
        try:
            if last := condition():
                return last
        except (redis.RedisError, tenure.Error, OSError) as error:
            last = error
        time.sleep(interval)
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


def server_command(address: str, directory: Path, program: str = SERVER) -> list[str]:
    """Returns the command line of a server without persistence."""
    host, port = address.split(":")
    return [program, "--bind", host, "--port", port, "--dir", str(directory), "--save", ""]


def module_options(address: str, **settings: object) -> list[str]:
    """Returns the server options that load the module."""
    settings = {"group": GROUP, "address": address, **settings}
    return ["--loadmodule", str(MODULE), *(str(word) for pair in settings.items() for word in pair)]


def create_group(operator: tenure.Node, names: Sequence[str], **options: Any) -> None:
    """Creates the replica group, once its servers have registered."""
    lease_ttl = FAILURE_TIMEOUT_MS / 1_000
    wait_for(
        lambda: [operator.groups.create(GROUP, names, lease_ttl=lease_ttl, **options)],
        "the group",
    )


class RedisGroup:
    """The servers a, b and c, and their managers: Sentinels or members of a Tenure cluster.

    ``options`` are additional options of every server. Promises bypass the proxies, so only a group
    without ``failsafe`` can be partitioned completely. ``timeout_ms`` sets Sentinel's
    ``down-after-milliseconds`` and the group's ``failure_timeout``. Without ``proves_exits``, a
    kill is like the loss of a machine.
    """

    def __init__(
        self,
        directory: Path,
        manager: Manager = Manager.TENURE,
        *options: str,
        program: str = SERVER,
        layout: Layout = Layout.BESIDE_EACH_SERVER,
        failsafe: bool = True,
        proves_exits: bool = True,
        timeout_ms: int | None = None,
    ) -> None:
        self.program, self._layout, self._timeout_ms = program, layout, timeout_ms
        self.directory, self.manager, self.options = directory, manager, options
        self._has_failsafe, self._proves_exits = failsafe, proves_exits
        self.unreachable: set[str] = set()
        """The servers that clients must not use."""
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._cleanup = contextlib.ExitStack()

    def __enter__(self) -> Self:
        """Starts the servers, and waits until they replicate."""
        with self._cleanup as cleanup:
            listeners = [f"{name}-{kind}" for name in NAMES for kind in ("ops", "discovery")]
            self.network = Network([*NAMES, *MANAGERS, *listeners])
            self._member_names = MANAGERS[:1] if self._layout is Layout.ONE_MEMBER else MANAGERS
            self.members = ",".join(self.network.public[name] for name in self._member_names)
            cleanup.callback(self.network.close)
            cleanup.callback(self._assert_no_crash)
            cleanup.callback(lambda: self.kill(*self.processes))
            for name in NAMES:
                self.start(name)
            if self.manager is Manager.TENURE:
                self.start_tenure()
                timeout = self._timeout_ms and self._timeout_ms / 1_000
                create_group(self.operator, NAMES, failure_timeout=timeout)
            else:
                self.start_sentinels()
            self.wait_converged()
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *error: Any) -> None:
        self._cleanup.__exit__(*error)

    def _assert_no_crash(self) -> None:
        # Otherwise a crash could pass unnoticed, because the group fails over.
        for log in self.directory.glob("*.log"):
            for run in log.read_text(errors="replace").split(START_BANNER):
                crash = CRASH_REPORT.search(run)
                # Redis aborts on purpose when a write reaches a replica whose disk has failed.
                if crash and "Replica was unable to write command to disk" not in crash[0]:
                    raise AssertionError(f"{log.stem} has crashed: {crash[0][:4000]}")

    def start_tenure(self) -> None:
        """Starts the Tenure cluster. From now on, servers start with the module."""
        self.manager = Manager.TENURE
        self.start_managers()
        self.operator = tenure.connect(self.members, request_timeout=TIMEOUT_S / 3)
        self._cleanup.callback(self._disconnect, self.operator)

    @staticmethod
    def _disconnect(operator: tenure.Node) -> None:
        # The cluster may have lost its quorum.
        with contextlib.suppress(tenure.Error):
            operator.close(timeout=1)

    @staticmethod
    def _manager_of(name: str) -> str:
        return f"{name}-manager"

    @property
    def _is_embedded(self) -> bool:
        return self._layout is Layout.INSIDE_EACH_SERVER

    @property
    def managers(self) -> Sequence[str]:
        return self._member_names if self.manager is Manager.TENURE else MANAGERS

    @property
    def sentinels(self) -> list[str]:
        """The addresses at which clients ask for the primary."""
        if self.manager is not Manager.TENURE:
            return self.members.split(",")
        return [self.address(f"{name}-discovery") for name in NAMES[: len(self.managers)]]

    # Processes

    def _spawn(self, name: str, command: Sequence[str]) -> None:
        with (self.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.processes[name] = process
        self.network.pids[name] = process.pid

    def start(self, name: str, *options: str) -> None:
        """Starts a server with its current configuration. Does not wait for it."""
        (data := self.directory / name).mkdir(parents=True, exist_ok=True)
        public = self.network.public
        host, port = public[name].split(":")
        command = server_command(self.address(name), data, self.program)
        command += ["--replica-announce-ip", host, "--replica-announce-port", port]
        if self.manager is not Manager.TENURE:
            # The module sets this itself, and the comparison must be fair.
            command += ["--repl-diskless-sync-delay", "0"]
        if self.manager is Manager.TENURE:
            command += self.module_options(name)
        if self.manager is Manager.SENTINEL_MIN_REPLICAS:
            command += ["--min-replicas-to-write", "1", "--min-replicas-max-lag", "2"]
        # Sentinel stores each server's role in its configuration file.
        config = self.directory / f"{name}.conf"
        if not config.exists():
            is_replica = self.manager is not Manager.TENURE and name != NAMES[0]
            primary = public[NAMES[0]].replace(":", " ")
            config.write_text(f"replicaof {primary}\n" if is_replica else "")
        command.insert(1, str(config))
        self._spawn(name, [*command, *self.options, *options])

    def module_options(self, name: str) -> list[str]:
        settings = self._member_settings(name) if self._is_embedded else {"connect": self.members}
        settings |= {"node_id": name, "ops_listen": self.address(f"{name}-ops")}
        if not self._has_failsafe:
            settings["failsafe_listen"] = "off"
        if not self._proves_exits:
            settings["exit_dir"] = "off"
        return module_options(self.network.public[name], **settings)

    def _member_settings(self, name: str) -> dict[str, object]:
        ids = NAMES if self._is_embedded else self._member_names
        peers = zip(ids, self.members.split(","), strict=True)
        return {
            "data_dir": self.directory / self._manager_of(name),
            "listen": self.address(self._manager_of(name)),
            "peers": ",".join(map("=".join, peers)),
        }

    def start_managers(self) -> None:
        for server, name in zip(NAMES, self.managers, strict=False):
            if name in self.processes:
                continue
            if self.manager is not Manager.TENURE:
                self._spawn(name, [self.program, f"{self.directory / name}.conf", "--sentinel"])
            elif not self._is_embedded:
                settings = {"node_id": name, "ops_listen": "off", **self._member_settings(server)}
                settings["sentinel_listen"] = self.address(f"{server}-discovery")
                settings["sentinel_peers"] = ",".join(self.sentinels)
                options = [f"--set={key}={value}" for key, value in settings.items()]
                self._spawn(name, [sys.executable, "-m", "tenure", "node", *options])

    def start_sentinels(self) -> None:
        # A Sentinel queries the primary for its replicas only every 10 s.
        primary = self.network.public[self.wait_converged()].replace(":", " ")
        down_after_ms = self._timeout_ms or FAILURE_TIMEOUT_MS
        for name in MANAGERS:
            host, port = self.address(name).split(":")
            (self.directory / f"{name}.conf").write_text(
                f"bind {host}\nport {port}\n"
                f"sentinel announce-ip {host}\n"
                f"sentinel announce-port {self.network.public[name].split(':')[1]}\n"
                f"sentinel monitor {GROUP} {primary} 2\n"
                f"sentinel down-after-milliseconds {GROUP} {down_after_ms}\n"
                f"sentinel failover-timeout {GROUP} 5000\n"
            )
        self.start_managers()
        wait_for(
            lambda: all(
                len(self.call(name, "SENTINEL", kind, GROUP)) == len(NAMES) - 1
                for name in MANAGERS
                for kind in ("SENTINELS", "REPLICAS")
            ),
            "the Sentinels to discover each other",
        )

    def kill(self, *names: str) -> None:
        for name in names:
            self.processes[name].kill()
        for name in names:
            self.processes.pop(name).wait()

    def stop(self, *names: str) -> None:
        """Shuts processes down cleanly, one after another."""
        for name in names:
            self.processes[name].terminate()
            assert self.processes[name].wait(TIMEOUT_S) == 0
            del self.processes[name]

    def wipe(self, name: str) -> None:
        """Deletes a stopped server's Redis files. Its Tenure data directory is kept."""
        shutil.rmtree(self.directory / name)

    # Faults

    @contextlib.contextmanager
    def managers_down(self) -> Iterator[None]:
        if self.manager is Manager.TENURE:
            wait_for(lambda: self.status()["failsafe"] == "armed", "failsafe")
        self.kill(*self.managers)
        yield
        self.start_managers()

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
        beside = [self._manager_of(name)] if self.managers == MANAGERS else []
        self.network.isolate(frozenset({name, *beside}))
        try:
            yield
        finally:
            self.network.isolate(frozenset())

    @contextlib.contextmanager
    def lagging(self, replicas: Sequence[str], primary: str) -> Iterator[None]:
        """Stalls only the connections of ``replicas`` to ``primary``."""
        self.network.stall((replica, primary) for replica in replicas)
        try:
            yield
        finally:
            self.network.stall(())

    @contextlib.contextmanager
    def port_blocked(self, name: str) -> Iterator[None]:
        """Blocks a server's Redis port for replicas, Sentinels and clients."""
        self.unreachable.add(name)
        with self.lagging([*self.others(name), *MANAGERS], name):
            yield
        self.unreachable.remove(name)

    def fail_disk(self, name: str) -> None:
        """Makes a server that saves snapshots reject writes, until it restarts."""
        self.wipe(name)
        self.save(name, "BGSAVE")

    def save(self, name: str, command: str = "SAVE") -> None:
        """Sends a command that saves the data, once the server accepts it.

        A server rejects it while a child is still saving, as for a replica's first sync.
        """
        wait_for(lambda: self.call(name, command), command)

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

    def probe(self, name: str, path: str = f"/health/primary/{GROUP}") -> int:
        """Returns the HTTP status of a health check."""
        connection = http.client.HTTPConnection(self.address(f"{name}-ops"), timeout=TIMEOUT_S)
        with contextlib.closing(connection):
            connection.request("GET", path)
            return connection.getresponse().status

    def status(self) -> Any:
        return wait_for(lambda: self.operator.groups.status(GROUP), "the group's status")

    def replica_status(self, name: str) -> Any:
        return next(replica for replica in self.status()["replicas"] if replica["node"] == name)

    def others(self, name: str) -> list[str]:
        return [other for other in NAMES if other != name]

    def failovers(self) -> int:
        """Returns the number of failovers in ``tenure events``."""
        command = [sys.executable, "-m", "tenure", "events", "--json", "--limit", "1000"]
        command += ["--connect", self.members]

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
                replica["in_sync"] and replica["proven"] and not replica["unhealthy"]
                for replica in group["replicas"]
                if replica["node"] in self.processes
            )
        return primaries[0] if is_converged else None

    def wait_converged(self) -> str:
        """Waits until all running servers replicate from one primary, and returns its name."""
        return wait_for(self._converged_primary, "one primary with in-sync replicas")

    def write(self, *command: object) -> str:
        """Executes a command on the primary. Returns the primary once all replicas have it."""
        replicas = sum(name in self.processes for name in NAMES) - 1

        def attempt() -> str | None:
            primary = self.wait_converged()
            with connect(self.address(primary)) as client:
                client.send_command(*command)
                client.read_response()
                client.send_command("WAIT", replicas, 5000)
                return primary if client.read_response() >= replicas else None

        return wait_for(attempt, f"{command} to be replicated")

    def read(self, key: str) -> str | None:
        return wait_for(lambda: [self.call(self.wait_converged(), "GET", key)], "a read")[0]
