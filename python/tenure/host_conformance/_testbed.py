"""The Tenure cluster, network and disks of a host's check, and the operator's commands."""

from __future__ import annotations

import contextlib
import functools
import json
import os
import shutil
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Literal, TypeVar, cast

from tenure._runtime.threads import now
from tenure.conformance import TIMEOUT_S
from tenure.errors import Error, OperationTimeout
from tenure.host_conformance._adapter import Adapter, Server
from tenure.host_conformance._failures import Mistake
from tenure.host_conformance._network import ServerNetwork
from tenure.host_conformance._processes import Processes
from tenure.testing import Cluster

T = TypeVar("T")
Symptom = tuple[Mistake, str]
"""A mistake that would explain why a step does not complete, and the evidence for it."""

_REPORT_INTERVAL_S = 1.5
"""Within this time, a server normally reports that its position has advanced."""
_MAX_ROUND_S = 5.0
"""The most that one observation of a symptom counts, however long the machine has stalled."""
_MAX_FILL_WRITES = 2000
_KIT = "kit"
_PAUSE_BUDGET_S = 60.0
"""How long a migration's cutover may pause writes.

The limit is high, so that the cutover is attempted even if the copy lags or the machine is slow.
"""
_ERROR = "{callback}() failed: {message}"
_MIGRATION = "migration {id}: step {step}, {attempt} failed cutover attempts, note {note!r}"


class Testbed(Processes[Adapter]):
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
        self.mode, self.groups = mode, groups
        self.patience = adapter.patience * max(1, timeout / TIMEOUT_S)
        self._killed: set[int] = set()
        """The IDs under which the killed processes had registered."""
        self._cluster = stack.enter_context(Cluster(directory / "tenure", 1))
        self._cluster._network.pids[_KIT] = os.getpid()
        self.client = self._cluster.connect(request_timeout=timeout)
        self.shards = stack.enter_context(self.client.shards())
        self.network = ServerNetwork([name for names in groups.values() for name in names])
        stack.callback(self.network.close)
        # The servers must stop before the network and the cluster, so they enter the stack last.
        super().__init__(stack, adapter, directory, timeout)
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
        self._wait_empty()
        mode = cast('Literal["sync", "async"]', self.mode)
        total, owners = self.adapter.shards, {}
        for index, (group, names) in enumerate(self.groups.items()):
            first, end = (total * part // len(self.groups) for part in (index, index + 1))
            owners[group] = f"{first}-{end - 1}"
            create = functools.partial(self.client.groups.create, group, names, mode=mode)
            self.retry(create, f"group {group} to be created")
        if total:
            define = functools.partial(self.shards.define, total, owners)
            self.retry(define, "the shards to be defined")
        for group in self.groups:
            self.wait(functools.partial(self._has_first_primary, group), f"a primary of {group}")
            self.wait_healthy(group)

    def _wait_empty(self) -> None:
        """Waits until the new servers report that they are empty."""

        def with_data() -> Symptom | None:
            nodes = self.client.servers.list()
            return next((_not_empty(n["name"], n) for n in nodes if n["has_data"]), None)

        self.wait(lambda: not with_data(), "the new servers to be empty", with_data)

    def _has_first_primary(self, group: str) -> bool:
        status = self.status(group)
        if has_problem(status, "needs_first_primary"):
            replica = next(
                r for r in status["replicas"] if r["data"] not in ("empty", "unreported")
            )
            raise self.failure(*_not_empty(replica["node"], replica))
        return status["primary"] is not None

    def _describe_state(self) -> list[str]:
        lines = []
        with contextlib.suppress(Error):
            for group in self.client.groups.list():
                lines.append(f"group {group['name']}: primary {group['primary'] or 'none'}")
                lines += [f"  {problem['message']}" for problem in group["problems"]]
                lines += [f"  {_describe(replica)}" for replica in group["replicas"]]
            migrations = self.shards.migrations()
            lines += [_MIGRATION.format(**row) for row in migrations["open"] + migrations["ended"]]
        return lines

    # Waiting

    def wait(
        self,
        condition: Callable[[], T | None],
        what: str,
        diagnose: Callable[[], Symptom | None] = lambda: None,
    ) -> T:
        """Polls until ``condition`` returns a true value. Retries if it raises a Tenure error.

        A timeout alone is inconclusive. The host fails only if it keeps showing a symptom for
        ``Adapter.patience``. ``diagnose`` must return a symptom only together with a *control*: an
        observation that the machine is doing other work, such as a write that completes.
        """
        durations: dict[Mistake, float] = defaultdict(float)
        started = examined = now()
        while True:
            try:
                if result := condition():
                    return result
                if (elapsed := now() - examined) > _REPORT_INTERVAL_S:
                    examined = now()
                    if symptom := self._callback_symptom() or diagnose():
                        mistake, evidence = symptom
                        durations[mistake] += min(elapsed, _MAX_ROUND_S)
                        if durations[mistake] > self.patience:
                            waited = f"waited {now() - started:.0f} s for {what}"
                            raise self.failure(mistake, f"{waited}: {evidence}")
            except Error as error:
                self.last_error = str(error)
            self._keep_waiting(what, started, sum(durations.values()))

    def _callback_symptom(self) -> Symptom | None:
        """Finds a failing callback. The control is that its process keeps renewing its session."""
        is_vacant = any(group["primary"] is None for group in self.client.groups.list())
        for node in self.client.servers.list():
            is_disturbed = node["name"] in (*self._paused, self._may_exit)
            if is_disturbed or not node["alive"] or node["process"] in self._killed:
                continue
            for error in node["errors"]:
                # A server that fails to be promoted steps down, which resolves its error.
                if error["is_failing"] or (is_vacant and error["callback"] == "promote"):
                    evidence = f"{node['name']} keeps its session, but {_ERROR.format(**error)}"
                    return mistake_of(error), evidence
        return None

    # Processes and disks

    def start(self, *names: str) -> None:
        """Starts servers, without waiting for them."""
        super().start(*names)
        self._cluster._network.pids.update({name: self._processes[name].pid for name in names})

    def kill(self, *names: str) -> None:
        """Crashes servers."""
        super().kill(*names)
        self._forget(*names)

    def _forget(self, *names: str) -> None:
        nodes = self.wait(self.client.servers.list, "the list of nodes")
        self._killed.update(node["process"] for node in nodes if node["name"] in names)

    @contextlib.contextmanager
    def shutting_down(self, name: str) -> Iterator[None]:
        """Asks a server to shut down, and waits for its exit after the block."""
        self.note(f"asked {name} to shut down")
        process, self._may_exit = self._processes[name], name
        self.adapter.shut_down(process)
        yield
        self.wait(lambda: process.poll() is not None, f"{name} to exit")
        self._may_exit = None
        del self._processes[name]
        self._forget(name)

    def restart(self, name: str) -> Mapping[str, Any]:
        """Crashes and starts a server. Returns its status once the new process has reported."""
        self.kill(name)
        self.start(name)
        self.wait_registered(name)
        self.wait(lambda: self.replica(name)["data"] != "unreported", f"the position of {name}")
        return self.replica(name)

    def back_up(self, name: str) -> Path:
        """Returns a copy of a server's data directory, as a crash would leave it."""
        backup = self._directory / f"{name}.backup"

        def copy() -> Path | None:
            shutil.rmtree(backup, ignore_errors=True)
            try:
                return shutil.copytree(self.servers[name].directory, backup, symlinks=True)
            except shutil.Error as error:
                # A child process may have renamed a file.
                self.last_error = str(error)
                return None

        with self.paused(name):
            self.note(f"backed up the disk of {name}")
            return self.wait(copy, f"a copy of the disk of {name}")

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
    def may_exit(self, name: str) -> Iterator[None]:
        """Lets a server exit during the block, and starts it afterwards if it is not running."""
        self._may_exit = name
        yield
        self._may_exit = None
        if self.has_exited(name):
            self.start(name)

    def has_exited(self, name: str) -> bool:
        """Returns whether a server has no running process."""
        return name not in self._processes or self._processes[name].poll() is not None

    @contextlib.contextmanager
    def failed_disk(self, name: str) -> Iterator[None]:
        """Fails a server's disk for the duration of the block, and then restarts the server."""
        self.note(f"made the disk of {name} fail")
        server, process = self.servers[name], self._processes[name]
        with self.may_exit(name), self.adapter.failed_disk(server, process):
            try:
                yield
            finally:
                self.kill(name)

    def cut_off(self, *names: str) -> None:
        """Cuts exactly these servers off from the Tenure cluster. The kit stays connected."""
        self.note(f"cut {', '.join(names)} off from Tenure")
        connected = {_KIT, *self._cluster.names, *self.servers} - set(names)
        self._cluster._network.isolate(frozenset(connected))

    def reconnect(self) -> None:
        """Undoes :meth:`cut_off`."""
        self.note("reconnected the servers to Tenure")
        self._cluster.heal()

    def attempt(self, request: Callable[..., None], name: str, *arguments: str) -> bool:
        """Calls a method of the adapter for a server. Returns whether it has succeeded."""
        try:
            request(self.servers[name], *arguments)
        except Exception as error:
            self.last_error = f"a request to {name} failed: {error!r}"
            return False
        return True

    # Groups

    def retry(self, call: Callable[[], T], what: str) -> T:
        """Makes an idempotent call, and retries it after errors."""
        return self.wait(lambda: [call()], what)[0]

    def status(self, group: str) -> Mapping[str, Any]:
        """Returns a group's status."""
        return self.retry(lambda: self.client.groups.status(group), f"the status of group {group}")

    def replica(self, name: str) -> Mapping[str, Any]:
        """Returns the status of a server's replica."""
        replicas: list[Mapping[str, Any]] = self.status(self.servers[name].group)["replicas"]
        return next(replica for replica in replicas if replica["node"] == name)

    def alter(self, group: str, **settings: Any) -> None:
        """Changes settings of a group."""
        self.retry(lambda: self.client.groups.alter(group, **settings), "the settings to change")

    @contextlib.contextmanager
    def without_failover(self, group: str) -> Iterator[None]:
        """Pauses a group, so that its replicas stay detached if the primary fails."""
        self.retry(lambda: self.client.groups.pause(group), "the group to be paused")
        yield
        self.retry(lambda: self.client.groups.resume(group), "the group to be resumed")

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
                if node["name"] in names and node["alive"] and node["process"] not in self._killed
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

    def wait_healthy(self, group: str, blame: Mistake = Mistake.NOT_FOLLOWING) -> Mapping[str, Any]:
        """Waits until all replicas that are not paused are in sync. Returns the status.

        ``blame`` is the mistake if a replica stays behind while its group completes writes.
        """
        names = [name for name in self.groups[group] if name not in self._paused]
        last_end, writes = (0, 0), 0

        def stragglers(status: Mapping[str, Any]) -> list[Mapping[str, Any]]:
            replicas = (replica for replica in status["replicas"] if replica["node"] in names)
            return [replica for replica in replicas if not _is_in_sync(replica, status["epoch"])]

        def healthy() -> Mapping[str, Any] | None:
            status = self.status(group)
            return status if status["primary"] and not stragglers(status) else None

        def diagnose() -> Symptom | None:
            nonlocal last_end, writes
            status = self.status(group)
            replica = next((r for r in stragglers(status) if r["alive"]), None)
            if not (replica and (primary := status["primary"])):
                return None
            end = position_of(self.replica(primary))
            if position_of(replica) == end:
                # A write would hide that the confirmation on connecting is missing.
                evidence = f"{replica['node']} has all of the log of {primary}, but is not in sync"
                return (Mistake.NO_CONFIRMATIONS, evidence) if self.mode == "sync" else None
            has_advanced, last_end = end > last_end, end
            if not (self.attempt(self.adapter.write, primary, _filler_key(), "x") and has_advanced):
                return None
            writes += 1
            return blame, (
                f"{replica['node']} keeps its session but does not catch up, although {primary} "
                f"has meanwhile acknowledged and reported {writes} writes, one after the other"
            )

        self.wait_registered(*names)
        return self.wait(healthy, f"the replicas of group {group} to be in sync", diagnose)

    def wait_replicated(self, group: str) -> tuple[int, int]:
        """Waits until all replicas have reached a recent position of the primary. Returns it."""
        time.sleep(_REPORT_INTERVAL_S)
        end = position_of(self.replica(self.wait_healthy(group)["primary"]))
        self.wait(
            lambda: min(map(position_of, self.wait_healthy(group)["replicas"])) >= end,
            "the replicas to catch up",
        )
        return end

    def fill(self, group: str, size: int) -> int:
        """Writes up to ``size`` bytes of random values that are never read. Returns how many."""
        length = self.adapter.max_value_size
        count = min(size // length + 1, _MAX_FILL_WRITES)
        primary = self.wait_primary(group)

        def write() -> bool:
            nonlocal primary
            value = os.urandom(length // 2).hex()
            if not (is_written := self.attempt(self.adapter.write, primary, _filler_key(), value)):
                primary = self.wait_primary(group)
            return is_written

        for _ in range(count):
            self.wait(write, f"a write of {length} bytes (Adapter.max_value_size)")
        self.note(f"wrote {count * length} bytes")
        return count * length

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

    def depose(self, group: str) -> None:
        """Forces an election, in which the running primary detaches."""
        self.retry(lambda: self.client.groups.failover(group), f"a failover of group {group}")
        self.note("deposed the primary")

    # Migrations

    def migration_step(self, migration: int | None) -> str | None:
        """Returns the step of a migration, or ``None`` if it is not in progress."""
        rows = self.wait(self.shards.migrations, "the list of migrations")["open"]
        return next((row["step"] for row in rows if row["id"] == migration), None)

    def start_migration(self, shards: range, group: str) -> int | None:
        """Starts a migration if needed. Returns its ID, or ``None`` if the shards have moved."""
        text = f"{shards[0]}-{shards[-1]}"
        start = functools.partial(self.shards.migrate, text, group, max_pause=_PAUSE_BUDGET_S)
        migration = self.retry(start, f"the migration to {group} to start")
        if migration is not None:
            self.note(f"migrating shards {text} to {group}")
        return migration

    def migrate(
        self, shards: range, group: str, diagnose: Callable[[], Symptom | None] = lambda: None
    ) -> None:
        """Completes a migration and its cleanup. On a slow machine, that may take retries."""

        def is_complete() -> bool:
            is_idle = not self.shards.migrations()["open"]
            return is_idle and self.start_migration(shards, group) is None

        self.wait(is_complete, f"the migration to {group}", diagnose)
        self.note(f"the migration to {group} completed")


def position_of(replica: Mapping[str, Any]) -> tuple[int, int]:
    """Returns the epoch and offset in a replica's status; zeros if it has none."""
    position = replica["position"]
    return (position["epoch"], position["offset"]) if position else (0, 0)


def has_problem(status: Mapping[str, Any], code: str) -> bool:
    """Returns whether a group's status lists a problem."""
    return any(problem["code"] == code for problem in status["problems"])


def mistake_of(error: Mapping[str, Any]) -> Mistake:
    """Returns the mistake that a callback's error in a status indicates."""
    if "the log must end in epoch" in error["message"]:
        return Mistake.NO_EPOCH_RECORD
    is_late = error["message"].startswith(("did not return within", "not ready within"))
    return Mistake.BLOCKING_CALLBACK if is_late else Mistake.FAILING_CALLBACK


def _not_empty(name: str, row: Mapping[str, Any]) -> Symptom:
    evidence = f"{name} started with an empty disk, but reports"
    if offset := position_of(row)[1]:
        return Mistake.LOCAL_WRITE, f"{evidence} the offset {offset}"
    return Mistake.WRONG_EMPTY, f"{evidence} that it has data"


def _filler_key() -> str:
    return f"filler{os.urandom(6).hex()}"


def _is_in_sync(replica: Mapping[str, Any], epoch: int) -> bool:
    is_current = position_of(replica)[0] == epoch
    return bool(is_current and replica["alive"] and replica["in_sync"] and replica["proven"])


def _describe(replica: Mapping[str, Any]) -> str:
    position = "{}:{}".format(*position_of(replica)) if replica["position"] else replica["data"]
    state = "in sync" if replica["in_sync"] else "not in sync"
    errors = "".join(f"; {_ERROR.format(**error)}" for error in replica["errors"])
    return f"{replica['node']}: position {position}, {state}{errors}"
