"""The processes, network and disks of one conformance check, and the operator's commands."""

from __future__ import annotations

import _socket
import contextlib
import functools
import json
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Literal, TypeVar, cast

from tenure._proxy import Network
from tenure._threads import now
from tenure.errors import Error, OperationTimeout
from tenure.host_conformance._adapter import Adapter, Server
from tenure.host_conformance._failures import HostFailure, Inconclusive, Mistake
from tenure.testing import Cluster

T = TypeVar("T")

_POLL_INTERVAL_S = 0.05
_PAUSE_BUDGET_S = 60.0
"""How long a migration's cutover may pause writes.

The limit is high, so that the cutover is attempted even if the copy lags or the machine is slow.
"""
_MIGRATION = "migration {id}: step {step}, {attempt} failed cutover attempts, note {note!r}"


class ServerNetwork(Network):
    """The proxies at the servers' advertised addresses.

    The kit's own requests bypass the proxies, which carry only replication and copy traffic.
    """

    def __init__(self, names: Sequence[str]) -> None:
        self.chunks = 0
        """Number of chunks of data that the proxies have received."""
        self._limit: int | None = None
        self._counting = threading.Lock()
        super().__init__(names)
        self._listeners = frozenset(self._sockets)

    def hold(self, after: int | None = None) -> None:
        """Holds back every chunk whose number exceeds ``after``; by default, all future chunks."""
        with self._counting:
            self._limit = self.chunks if after is None else after
        self._notify()

    def release(self) -> None:
        """Delivers the traffic that was held back, and all later traffic."""
        self._limit = None
        self._notify()

    def discard(self) -> None:
        """Drops the held-back traffic by closing all connections. Later traffic is delivered."""
        for connection in self._sockets.copy() - self._listeners:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
        self.release()

    def _may_deliver(self, chunk: int) -> bool:
        limit = self._limit
        return self._closed or limit is None or chunk <= limit

    def _forward(
        self, source: _socket.socket, sink: _socket.socket, is_connected: Callable[[], bool]
    ) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 20):
                with self._counting:
                    number = self.chunks = self.chunks + 1
                self._wait_until(functools.partial(self._may_deliver, number))
                self._wait_until(is_connected)
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class Testbed:
    """A Tenure cluster and the servers of some groups. Closing ``stack`` stops them all."""

    def __init__(
        self,
        stack: contextlib.ExitStack,
        adapter: Adapter,
        mode: str,
        groups: Mapping[str, Sequence[str]],
        directory: Path,
        timeout: float,
    ) -> None:
        self.adapter, self.mode, self.groups = adapter, mode, groups
        self.last_error = "none"
        self._directory, self._timeout = directory, timeout
        self._steps: list[str] = []
        self._started = now()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._revisions: dict[str, int] = {}
        """For each killed server, the routing table revision of its last registration.

        A registration with a higher revision comes from the restarted process.
        """
        self._cluster = stack.enter_context(Cluster(directory / "tenure", 1))
        self.client = self._cluster.connect(request_timeout=timeout)
        self.shards = stack.enter_context(self.client.shards())
        self.network = ServerNetwork([name for names in groups.values() for name in names])
        stack.callback(self.network.close)
        stack.callback(lambda: self._stop(*self._processes))
        self.servers = {
            name: self._configure(name, group) for group, names in groups.items() for name in names
        }

    def _configure(self, name: str, group: str) -> Server:
        host, _, port = self.network.private[name].partition(":")
        (data := self._directory / name).mkdir()
        cluster, advertised = self._cluster.address, self.network.public[name]
        log = self._directory / f"{name}.log"
        return Server(name, cluster, group, self.mode, host, int(port), advertised, data, log)

    def create_groups(self) -> None:
        """Starts the servers, and divides the shards evenly among the groups."""
        self.start(*self.servers)
        self.wait_registered(*self.servers)
        mode = cast('Literal["sync", "async"]', self.mode)
        if total := self.adapter.shards:
            self._retry(functools.partial(self.shards.define, total), "the shards to be defined")
        for index, (group, names) in enumerate(self.groups.items()):
            first, end = (total * part // len(self.groups) for part in (index, index + 1))
            shards = f"{first}-{end - 1}" if total else None
            create = functools.partial(
                self.client.groups.create, group, names, shards=shards, mode=mode
            )
            self._retry(create, f"group {group} to be created")
        for group in self.groups:
            self.wait_healthy(group)

    # Reporting

    def note(self, step: str) -> None:
        """Records a step for the report of a failure."""
        self._steps.append(f"  {now() - self._started:5.1f} s  {step}")

    def _report(self, headline: str) -> str:
        lines = [headline, "steps:", *self._steps]
        with contextlib.suppress(Error):
            for group in self.client.groups.list():
                lines.append(f"group {group['name']}: primary {group['primary'] or 'none'}")
                lines += [f"  {problem['message']}" for problem in group["problems"]]
                lines += [f"  {_describe(replica)}" for replica in group["replicas"]]
            migrations = self.shards.migrations()
            lines += [_MIGRATION.format(**row) for row in migrations["open"] + migrations["ended"]]
        return "\n".join([*lines, f"logs and data: {self._directory}"])

    def failure(self, mistake: Mistake, evidence: str) -> HostFailure:
        """Returns the exception for a broken guarantee."""
        return HostFailure(mistake, self._report(f"evidence: {evidence}"))

    def inconclusive(self, reason: str) -> Inconclusive:
        """Returns the exception for a check that cannot continue."""
        return Inconclusive(self._report(f"cannot complete the check: {reason}"))

    def wait(self, condition: Callable[[], T | None], what: str, hint: str = "") -> T:
        """Polls until ``condition`` returns a true value. Retries if it raises a Tenure error.

        ``hint`` is a mistake of the host that would explain a timeout.
        """
        deadline = now() + self._timeout
        while True:
            try:
                if result := condition():
                    return result
            except Error as error:
                self.last_error = str(error)
            for name, process in self._processes.items():
                if process.poll() is not None:
                    log = self.servers[name].log
                    output = log.read_text(errors="replace")[-2000:] if log.exists() else ""
                    status = process.returncode
                    raise self.inconclusive(f"server {name} exited with status {status}\n{output}")
            if now() > deadline:
                raise self.inconclusive(
                    f"timed out after {self._timeout:g} s waiting for {what}; on a slow machine, "
                    f"raise the timeout\nlast error: {self.last_error}"
                    + (f"\npossible cause: {hint}" if hint else "")
                )
            time.sleep(_POLL_INTERVAL_S)

    # Processes and disks

    def start(self, *names: str) -> None:
        """Starts servers, without waiting for them."""
        self.note(f"started {', '.join(names)}")
        for name in names:
            try:
                self._processes[name] = self.adapter.start(self.servers[name])
            except OSError as error:
                raise self.inconclusive(f"cannot start server {name}: {error}") from error

    def kill(self, *names: str) -> None:
        """Crashes servers."""
        self.note(f"killed {', '.join(names)}")
        self._stop(*names)
        nodes = self.wait(self.client.servers.list, "the list of nodes")
        self._revisions.update({n["name"]: n["rev"] for n in nodes if n["name"] in names})

    def _stop(self, *names: str) -> None:
        for name in names:
            self.adapter.stop(self._processes[name])
        for name in names:
            self._processes.pop(name).wait()

    @contextlib.contextmanager
    def paused(self, name: str) -> Iterator[None]:
        """Suspends a server for the duration of the block."""
        self.note(f"paused {name}")
        self.adapter.pause(self._processes[name])
        try:
            yield
        finally:
            self.adapter.resume(self._processes[name])
        self.note(f"resumed {name}")

    def back_up(self, name: str) -> Path:
        """Crashes a server, copies its data directory, and restarts it. Returns the copy."""
        self.kill(name)
        backup = self._directory / f"{name}.backup"
        shutil.copytree(self.servers[name].directory, backup, symlinks=True)
        self.note(f"backed up the disk of {name}")
        self.start(name)
        return backup

    def replace_disk(self, name: str, backup: Path | None) -> None:
        """Replaces the data directory of a killed server with a backup, or with an empty one."""
        self.note(f"gave {name} {'its old' if backup else 'an empty'} disk")
        directory = self.servers[name].directory
        shutil.rmtree(directory)
        if backup:
            backup.rename(directory)
        else:
            directory.mkdir()

    @contextlib.contextmanager
    def restart_without_tenure(self, name: str, backup: Path) -> Iterator[None]:
        """Restarts a server from a backup while no server can reach the Tenure cluster."""
        self.note(f"cut all servers off from Tenure, and killed {name}")
        nodes = self.wait(self.client.servers.list, "the list of nodes")
        self._revisions[name] = next(node["rev"] for node in nodes if node["name"] == name)
        self._cluster.partition(*self._cluster.names)
        try:
            self._stop(name)
            self.replace_disk(name, backup)
            self.start(name)
            yield
        finally:
            self._cluster.heal()
        self.note("reconnected the servers to Tenure")
        # A server may refuse to start without the cluster.
        if self._processes[name].poll() is not None:
            self.start(name)

    def is_listening(self, name: str) -> bool:
        """Returns whether a server accepts connections."""
        server = self.servers[name]
        with socket.socket() as probe:
            probe.settimeout(1)
            return probe.connect_ex((server.host, server.port)) == 0

    # Groups

    def _retry(self, call: Callable[[], T], what: str) -> T:
        """Makes an idempotent call, and retries it after errors."""
        return self.wait(lambda: [call()], what)[0]

    def status(self, group: str) -> Mapping[str, Any]:
        """Returns a group's status."""
        return self._retry(lambda: self.client.groups.status(group), f"the status of group {group}")

    def failovers(self) -> int:
        """Returns the number of failovers so far, including any that the kit did not cause."""

        def read() -> Any:
            response = json.loads(self.client._open.events(0, self._timeout))
            return response if response["error"] is None else None

        events = self.wait(read, "the ledger's events")["events"]
        return sum(event.get("kind") == "failover" for event in events)

    def wait_registered(self, *names: str) -> None:
        """Waits until the current processes of these servers have registered."""

        def registered() -> list[Mapping[str, Any]] | None:
            nodes: list[Mapping[str, Any]] = [
                node
                for node in self.client.servers.list()
                if node["name"] in names
                and node["alive"]
                and node["rev"] > self._revisions.get(node["name"], 0)
            ]
            return nodes if len(nodes) == len(names) else None

        for node in self.wait(registered, f"{', '.join(names)} to register with Tenure"):
            if node["address"] != (expected := self.servers[node["name"]].advertised):
                raise self.inconclusive(
                    f"{node['name']} registered the address {node['address']}; the adapter must "
                    f"make it register Server.advertised, {expected}"
                )
            if self.mode not in node["modes"]:
                raise self.inconclusive(
                    f"the host of {node['name']} does not declare the mode {self.mode}; set "
                    f"Adapter.modes to {node['modes']}"
                )

    def wait_primary(self, group: str) -> str:
        """Waits until a running server is the group's primary, and returns its name."""

        def running() -> str | None:
            primary: str | None = self.status(group)["primary"]
            return primary if primary in self._processes else None

        return self.wait(running, f"a primary of group {group}")

    def wait_failover(self, old: str) -> bool:
        """Waits until the failed primary ``old`` is replaced.

        Returns false if no other replica is in sync, so that none can replace ``old``.
        """
        group = self.servers[old].group

        def has_successor() -> bool:
            return self.status(group)["primary"] not in (None, old)

        def needs_old_primary() -> bool:
            # In `async` mode, the old primary may have become the only in-sync replica.
            replicas = self.status(group)["replicas"]
            return not any(replica["in_sync"] and replica["node"] != old for replica in replicas)

        self.wait(lambda: has_successor() or needs_old_primary(), f"a failover from {old}")
        return has_successor()

    def wait_healthy(self, group: str) -> Mapping[str, Any]:
        """Waits until all replicas are in sync with the current primary. Returns the status."""

        def healthy() -> Mapping[str, Any] | None:
            status = self.status(group)
            is_healthy = status["primary"] and all(
                replica["alive"]
                and replica["in_sync"]
                and replica["proven"]
                and position_of(replica)[0] == status["epoch"]
                for replica in status["replicas"]
            )
            return status if is_healthy else None

        self.wait_registered(*self.groups[group])
        return self.wait(healthy, f"all replicas of group {group} to be in sync")

    def other_than(self, name: str) -> str:
        """Returns the next server in the same group."""
        names = self.groups[self.servers[name].group]
        return names[(names.index(name) + 1) % len(names)]

    def request_switchover(self, name: str) -> bool:
        """Requests a switchover to ``name`` if needed. Returns whether ``name`` is the primary."""
        status = self.status(self.servers[name].group)
        if status["primary"] and name not in (status["primary"], status["successor"]):
            # The switchover continues after the timeout.
            with contextlib.suppress(OperationTimeout):
                self.client.groups.switchover(status["name"], name, timeout=0)
        return bool(status["primary"] == name)

    def switch_over(self, name: str) -> None:
        """Makes a server the primary."""
        self.wait(lambda: self.request_switchover(name), f"a switchover to {name}")
        self.note(f"switched over to {name}")

    def migration_step(self, migration: int | None) -> str | None:
        """Returns the step of a migration, or ``None`` if it is not in progress."""
        rows = self.wait(self.shards.migrations, "the list of migrations")["open"]
        return next((row["step"] for row in rows if row["id"] == migration), None)

    def start_migration(self, shards: range, group: str) -> int | None:
        """Starts a migration if needed. Returns its ID, or ``None`` if the shards have moved."""
        text = f"{shards[0]}-{shards[-1]}"
        start = functools.partial(self.shards.migrate, text, group, max_pause=_PAUSE_BUDGET_S)
        migration = self._retry(start, f"the migration to {group} to start")
        if migration is not None:
            self.note(f"migrating shards {text} to {group}")
        return migration

    def migrate(self, shards: range, group: str) -> None:
        """Completes a migration and its cleanup. On a slow machine, that may take retries."""

        def is_complete() -> bool:
            is_idle = not self.shards.migrations()["open"]
            return is_idle and self.start_migration(shards, group) is None

        self.wait(is_complete, f"the migration to {group}")
        self.note(f"the migration to {group} completed")


def position_of(replica: Mapping[str, Any]) -> tuple[int, int]:
    """Returns the epoch and offset in a replica's status; zeros if it has none."""
    position = replica["position"]
    return (position["epoch"], position["offset"]) if position else (0, 0)


def _describe(replica: Mapping[str, Any]) -> str:
    position = "{}:{}".format(*position_of(replica)) if replica["position"] else replica["data"]
    state = "in sync" if replica["in_sync"] else "not in sync"
    errors = "".join("; {callback}() failed: {message}".format(**e) for e in replica["errors"])
    return f"{replica['node']}: position {position}, {state}{errors}"
