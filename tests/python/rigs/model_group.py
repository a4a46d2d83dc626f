"""A replica group of ``model_host.py`` processes, with a Tenure cluster and a light write load.

    with ModelGroup(directory) as group:
        group.form("async")
        group.kill("a")
        group.wait_for_writes(on="bc")
        group.check()

All settings have their defaults. A server's name is one letter, so a string names several servers.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import model_host
from history import Write, check_gates, check_promotion, lost
from model_host import GROUP, Connection, Record, in_background, read_log, write_log

import tenure
from certs import TlsCluster
from cluster import Cluster, Member, free_address, host
from programs import Program
from shell import LONG_TIMEOUTS, tenure_command, values
from tenure.replica import GroupStatus, ReplicaStatus
from tenure.testing._proxy import Proxy
from waiting import LIMIT, scaled, wait_until

POLL_INTERVAL = 0.2
WRITE_INTERVAL = 0.1
WRITE_TIMEOUT = 3.0
CLOSE_TIMEOUT = scaled(5.0)


def poll(condition: Callable[[], Any], what: str) -> Any:
    """Like ``wait_until``, for long waits whose condition costs the servers CPU time."""

    def attempt() -> Any:
        result = condition()
        if not result:
            time.sleep(POLL_INTERVAL)
        return result

    return wait_until(attempt, what)


def keys_of(log: list[Record]) -> set[int]:
    return {record.value for record in log}


class ProxiedCluster(Cluster):
    """Cluster that advertises unused addresses, so that clients cannot bypass their proxies."""

    def start_member(self, name: str, address: str, **settings: Any) -> Member:
        clients = {"listen_clients": free_address(), "advertise_clients": free_address()}
        return super().start_member(name, address, **clients, **settings)


class Server:
    """A server's disk and address, and its current process."""

    def __init__(self, root: Path, name: str, group: str, connect: list[str]) -> None:
        self.name = name
        self.group = group
        self.is_sharded = False
        self.settings: dict[str, Any] = {"node_id": name, "connect": connect}
        """Settings of the node for the next start."""
        self.address = free_address()
        self.prefix: list[str] = []
        """The beginning of the command line."""
        self.path = root / name / "log"
        self.output = root / f"{name}.log"
        self.options: dict[str, Any] = {}
        """Arguments of ``node.replica`` for the next start."""
        self.close_timeout = CLOSE_TIMEOUT
        """How long ``close`` may take, from the next start."""
        self.program: Program | None = None
        self.path.parent.mkdir()
        self.path.touch()
        self.output.touch()

    @property
    def alive(self) -> bool:
        return self.program is not None and self.program.process.poll() is None

    def run(self, program: Program, switches: dict[str, Any]) -> None:
        """Kills the current process, if any, and has ``program`` take its place."""
        if self.program is not None:
            self.program.kill()
        self.program = program
        config = {
            "group": self.group,
            "address": self.address,
            "settings": self.settings,
            "is_sharded": self.is_sharded,
            "log": str(self.path),
            "output": str(self.output),
            "options": self.options,
            "switches": switches,
            "close_timeout": self.close_timeout,
        }
        program.send(json.dumps(config))

    def call(self, *request: Any, timeout: float = LIMIT) -> Any:
        with contextlib.closing(Connection(self.address, timeout)) as connection:
            return connection.call(*request)

    def close(self, handle: str = "replica") -> bool:
        """Closes the ``replica`` or the ``node``, and exits. Returns false if that timed out."""
        self.program.send(handle)
        outcome = self.program.line()
        assert self.program.wait().code == 0
        return outcome == "closed"

    def log(self) -> list[Record]:
        return read_log(self.path)

    def truncate(self, length: int) -> None:
        assert not self.alive
        write_log(self.path, self.log()[:length])


class ModelGroup:
    """The servers, the cluster and the clients.

    Groups with different servers can share a running ``cluster``. A ``ProxiedCluster`` enables
    ``proxies``.
    """

    def __init__(
        self,
        root: Path,
        names: str = "abc",
        *,
        name: str = GROUP,
        members: int = 1,
        failsafe: bool = False,
        cluster: Cluster | None = None,
    ) -> None:
        self.root = root
        self.names = names
        self.name = name
        self.failsafe = failsafe
        self._owns_cluster = cluster is None
        self.cluster = Cluster(root, members, timing={}) if cluster is None else cluster
        self.servers: dict[str, Server] = {}
        self.proxies: dict[str, list[Proxy]] = {}
        """Each server's links to the members."""
        self.admitted: list[Write] = []
        self.unacknowledged: Counter[str] = Counter()
        """For each server, how many writes of the load were rejected, uncertain or unanswered."""
        self._values = itertools.count()
        self._promotions: dict[int, dict[str, Any]] = {}
        self._writers: list[threading.Thread] = []
        self._stop_writing = threading.Event()

    def __enter__(self) -> ModelGroup:
        with contextlib.ExitStack() as stack:
            if self._owns_cluster:
                stack.enter_context(self.cluster)
            self._cleanup = stack
            self._add_servers()
            self._connect()
            stack.callback(self._disconnect)
            stack.callback(self.stop_writes)
            self._cleanup = stack.pop_all()
        return self

    def __exit__(self, *error: Any) -> None:
        self._cleanup.__exit__(*error)

    def __getitem__(self, name: str) -> Server:
        return self.servers[name]

    def _add_servers(self) -> None:
        self._addresses = [
            member.settings.get("listen_clients", address)
            for member, address in zip(self.cluster, self.cluster.addresses, strict=True)
        ]
        for name in self.names:
            connect = self._addresses
            if isinstance(self.cluster, ProxiedCluster):
                self.proxies[name] = [
                    self._cleanup.enter_context(contextlib.closing(Proxy(address)))
                    for address in self._addresses
                ]
                connect = [proxy.address for proxy in self.proxies[name]]
            self.servers[name] = Server(self.root, name, self.name, connect)
            self[name].settings.update(self._credentials(name))
            if self.failsafe:
                self[name].settings["failsafe_listen"] = f"{host()}:0"

    def _credentials(self, name: str) -> dict[str, Any]:
        if not isinstance(self.cluster, TlsCluster):
            return {}
        return {"node_id": name, **self.cluster.ca.client(name)}

    def _connect(self) -> None:
        self._admin = self._credentials("admin")
        self.operator = tenure.connect(
            self._addresses,
            request_timeout=scaled(10.0),
            session_ttl=LIMIT,
            **self._admin,
        )
        self.operator.wait_ready(timeout=LIMIT)

    def _disconnect(self) -> None:
        with contextlib.suppress(tenure.OperationTimeout):
            self.operator.close()

    # Servers and the cluster

    def start(self, names: str, **switches: Any) -> None:
        """Starts servers. Those that are running crash and restart."""
        # Loading the interpreters first makes a restart much shorter than a lease.
        programs = [Program([*self[n].prefix, sys.executable, model_host.__file__]) for n in names]
        for program in programs:
            self._cleanup.callback(program.kill)
        for program in programs:
            program.expect("loaded")
        for name, program in zip(names, programs, strict=True):
            self[name].run(program, switches)
        for program in programs:
            program.expect("started")

    def kill(self, names: str) -> None:
        """Kills servers at the same time."""
        # An exit starts an election at once, which a server that is killed later could win.
        for name in names:
            self[name].program.signal(signal.SIGSTOP)
        for name in names:
            self[name].program.signal(signal.SIGKILL)
        for name in names:
            self[name].program.kill()

    def switch(self, names: str, **switches: Any) -> None:
        """Sets fields of ``model_host.Switches``."""
        for name in names:
            self[name].call("switch", switches)

    def form(self, mode: str, names: str | None = None, **settings: Any) -> None:
        """Starts a healthy group under load, whose primary is the first server."""
        names = names or self.names
        self.start(names)
        self.wait_for_servers(names, "alive")
        self.operator.groups.create(self.name, list(names), primary=names[0], mode=mode, **settings)
        self.wait_for_writes(10, on=names[:1])
        self.wait_in_sync(names)

    def command(self, *arguments: object) -> str:
        """Runs the ``tenure`` command, which must succeed."""
        options = [f"--set={name}={value}" for name, value in self._admin.items()]
        options += ["--connect", ",".join(self._addresses), *LONG_TIMEOUTS]
        result = tenure_command(*options, *arguments)
        assert result.returncode == 0, result
        return result.stdout

    def replace_cluster(self, snapshot: Path | None = None) -> None:
        """Destroys the only member, and starts it again empty or from a snapshot."""
        (name,) = self.cluster.names
        self.promotions()  # The checks need the events of the old cluster too.
        self._disconnect()
        self.cluster.kill(0)
        self.cluster.wipe(name)
        if snapshot is not None:
            identity = ("--node-id", name, "--data-dir", self.root / name)
            result = tenure_command("snapshot", "restore", snapshot, *identity)
            assert result.returncode == 0, result
        self.cluster.restart(0)
        self._connect()

    # Status

    def status(self) -> GroupStatus:
        return wait_until(lambda: self.operator.groups.status(self.name))

    def replica(self, name: str) -> ReplicaStatus:
        return next(row for row in self.status()["replicas"] if row["node"] == name)

    def problems(self) -> set[str]:
        return {problem["code"] for problem in self.status()["problems"]}

    def alerts(self) -> dict[str, str]:
        """Returns the level of each active alert."""
        rows = self.operator.admin.execute("SHOW ALERTS").dicts()
        return {row["id"]: row["level"] for row in rows}

    def promotions(self) -> list[dict[str, Any]]:
        """Returns the events of all failovers and switchovers. It is too expensive to poll."""
        for event in values(self.command("events", "--json", "--limit", 10_000)):
            if (
                event.get("kind") in ("failover", "handed_over")
                and event["successor"] in self.servers
            ):
                self._promotions[event["token"]] = event
        return list(self._promotions.values())

    def promotion_after(self, epoch: int) -> dict[str, Any]:
        """Returns the event of the promotion that ended an epoch."""
        return next(event for event in self.promotions() if event["token"] > epoch)

    def wait_for_servers(self, names: str, field: str) -> None:
        """Waits until a field of ``ServerStatus`` is set for each of the servers."""
        poll(
            lambda: {s["name"] for s in self.operator.servers.list() if s[field]} >= set(names),
            f"the status shows {field!r} for the servers {names}",
        )

    def wait_in_sync(self, names: str) -> None:
        """Waits until the group has a primary, and exactly these replicas are in sync."""

        def is_in_sync() -> bool:
            status = self.status()
            states = {row["node"]: row["state"] for row in status["replicas"] if row["in_sync"]}
            return (
                status["primary"] is not None
                and states.keys() == set(names)
                and set(states.values()) <= {"primary", "in_sync"}
            )

        poll(is_in_sync, f"the in-sync set is {names}")

    def assert_stays(self, condition: Callable[[GroupStatus], bool], seconds: float) -> None:
        deadline = time.monotonic() + seconds

        def has_lasted() -> bool:
            status = self.status()
            assert condition(status), status
            return time.monotonic() > deadline

        poll(has_lasted, f"{seconds} s have passed")

    def assert_blocked(self) -> None:
        """Asserts that the election blocks, for longer than it would wait for a dead server."""
        poll(lambda: self.status()["state"] == "blocked", "the election is blocked")
        ttl = self.status()["lease_ttl_ms"] / 1000
        self.assert_stays(lambda status: status["primary"] is None, 2 * ttl)

    def describe(self) -> str:
        """Returns what is needed to understand a failure."""
        parts = [f"--- {name}\n{self[name].output.read_text()[-4000:]}" for name in self.names]
        with contextlib.suppress(tenure.Error):
            events = self.operator.admin.execute("SHOW EVENTS").dicts()
            parts += ["--- events", *(event["text"] for event in reversed(events[:20]))]
            parts += ["--- status", json.dumps(self.operator.groups.list())]
        return "\n".join(parts)

    # Writes

    def write(self, name: str) -> bool:
        """Sends one write to a server. Returns whether it was acknowledged."""
        value = next(self._values)
        try:
            result = self[name].call("write", value, timeout=WRITE_TIMEOUT)
        except OSError:
            return False
        if result is None:
            return False
        self.admitted.append(Write(name, key=value, **result))
        return "acknowledged" in result

    def _keep_writing(self, name: str) -> None:
        while not self._stop_writing.is_set():
            if self.write(name):
                self._stop_writing.wait(WRITE_INTERVAL)
            else:
                self.unacknowledged[name] += 1
                self._stop_writing.wait(3 * WRITE_INTERVAL)

    def stop_writes(self) -> None:
        self._stop_writing.set()
        while self._writers:
            self._writers.pop().join()

    def quiesce(self, names: str | None = None) -> None:
        """Stops the load, and waits until the servers have equal logs."""
        self.stop_writes()
        poll(
            lambda: len({self[name].path.read_text() for name in names or self.names}) == 1,
            "the logs are equal",
        )

    def wait_for_writes(self, count: int = 1, *, on: Iterable[str] | None = None) -> Write:
        """Starts the load, and waits until new writes are acknowledged. Returns the last."""
        start, seen, servers = time.monotonic(), len(self.admitted), set(on or self.names)
        if not self._writers:
            self._stop_writing.clear()
            # Every server gets writes, so that a second open gate is noticed.
            self._writers = [in_background(self._keep_writing, name) for name in self.names]

        def last_write() -> Write | None:
            writes = [
                write
                for write in self.admitted[seen:]
                if write.acknowledged and write.open_from > start and write.server in servers
            ]
            return writes[-1] if len(writes) >= count else None

        return wait_until(last_write, f"one of {sorted(servers)} acknowledges writes")

    def acknowledged(self) -> list[Write]:
        return [write for write in self.admitted if write.acknowledged]

    def _latest_keys(self) -> set[int]:
        return keys_of(self[max(self.acknowledged(), key=lambda write: write.epoch).server].log())

    def lost(self) -> list[Write]:
        """Returns the acknowledged writes that the last primary to acknowledge any lacks."""
        writes = self.acknowledged()
        return lost(writes, self._latest_keys())

    def check(self) -> None:
        """Stops the load. Asserts that no gates overlapped, and that events cover every loss."""
        self.stop_writes()
        check_gates(self.admitted)
        surviving = self.acknowledged()
        for event in self.promotions():
            copy = self[event["successor"]].path.with_name(f"promoted-{event['token']}")
            surviving = check_promotion(event, keys_of(read_log(copy)), surviving)
        missing = lost(surviving, self._latest_keys())
        assert not missing, f"no event accounts for {len(missing)} lost writes: {missing[0]}, ..."
