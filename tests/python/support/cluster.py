"""Clusters of processes. Each member is a Python process with its own directory and port.

    with Cluster(tmp_path, 3) as cluster:
        token = cluster[0].try_acquire("k")
        cluster.kill(cluster.leader())

Every wait polls for a condition and has a generous timeout, so no test depends on the speed of
the machine.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import shutil
import signal
import sys
import threading
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from pathlib import Path
from types import TracebackType
from typing import Any

import tenure
from tenure.testing._process import start_node
from waiting import LIMIT, scaled, wait_until

TIMING: dict[str, Any] = {
    "heartbeat": scaled(0.1),
    "election_min": scaled(0.5),
    "election_max": scaled(1.0),
    "request_timeout": scaled(5.0),
    "session_ttl": scaled(10.0),
}
"""Timeouts longer than the defaults, so that a slow member is not considered dead."""

LONG_TTL = 3600.0
"""TTL that outlasts any test, so that expiry cannot explain a result."""

PATIENT: dict[str, Any] = {"request_timeout": scaled(30.0), "session_ttl": LONG_TTL}
"""Member or client settings under which requests and sessions survive stalls and elections."""

FAIL_FAST: dict[str, Any] = {"request_timeout": scaled(1.5), "session_ttl": scaled(60.0)}
"""Settings for tests that wait for a request to time out. Other requests must be retried."""

_PROGRAM = Path(__file__).with_name("member.py")
_ports = itertools.count(7000)


def host() -> str:
    """Returns a loopback address that no other test process uses, so all its ports are free."""
    pid = os.getpid()
    return f"127.{64 + (pid >> 16) % 128}.{(pid >> 8) % 256}.{pid % 256}"


def free_address() -> str:
    """Returns an unused loopback address and port."""
    return f"{host()}:{next(_ports)}"


class Member:
    """Handle to a process that runs one node.

    Method calls are forwarded to the node: ``member.holder("k")``. ``start`` makes the same call
    asynchronously.
    """

    def __init__(
        self,
        settings: dict[str, Any],
        log: Path,
        prefix: Sequence[str] = (),
        env: dict[str, str] | None = None,
    ) -> None:
        self.settings = settings
        self.log = log
        self.prefix = prefix
        self.process = start_node([str(_PROGRAM)], settings, log, prefix, env)
        self._lock = threading.Lock()
        self._request_ids = itertools.count(1)
        self._pending: dict[int, Future[Any]] = {}
        self._exited = False
        self.opened: Future[Any] = Future()
        self._pending[0] = self.opened
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    @property
    def name(self) -> str:
        return str(self.settings["node_id"])

    @property
    def address(self) -> str:
        return str(self.settings["listen"])

    @property
    def alive(self) -> bool:
        return self.process.poll() is None

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            response = json.loads(line)
            with self._lock:
                future = self._pending.pop(response["n"], None)
            if future is None:
                continue
            if "error" in response:
                future.set_exception(
                    getattr(tenure.errors, response["error"], RuntimeError)(response["message"])
                )
            else:
                future.set_result(response["value"])
        with self._lock:
            unfinished, self._pending, self._exited = list(self._pending.values()), {}, True
        for future in unfinished:
            future.set_exception(EOFError(f"the process of {self.name} has exited: see {self.log}"))

    def start(self, call: str, *args: Any, **kwargs: Any) -> Future[Any]:
        """Calls a method of the node and returns a future for the result."""
        result: Future[Any] = Future()
        number = next(self._request_ids)
        with self._lock:
            if self._exited:
                result.set_exception(EOFError(f"the process of {self.name} has exited"))
                return result
            self._pending[number] = result
        assert self.process.stdin is not None
        request = {"n": number, "call": call, "args": args, "kwargs": kwargs}
        try:
            self.process.stdin.write(json.dumps(request) + "\n")
            self.process.stdin.flush()
        except (OSError, ValueError):
            with self._lock:
                waiting = self._pending.pop(number, None)
            if waiting is not None:
                waiting.set_exception(EOFError(f"the process of {self.name} has exited"))
        return result

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if name.startswith("_"):
            raise AttributeError(name)
        return lambda *args, **kwargs: self.start(name, *args, **kwargs).result(timeout=2 * LIMIT)

    @property
    def admin(self) -> Member:
        """The member itself, which also forwards the methods of ``node.admin``."""
        return self

    def view(self) -> dict[str, Any]:
        """Returns the cluster's status as this member sees it."""
        view: dict[str, Any] = self.status()["cluster"]
        return view

    def signal(self, number: int) -> None:
        self.process.send_signal(number)

    def kill(self) -> None:
        """Kills the process and waits until it has exited."""
        self.signal(signal.SIGKILL)
        self.reap()

    def shutdown(self) -> None:
        """Shuts the process down gracefully by closing its standard input."""
        if self.alive and self.process.stdin is not None:
            self.process.stdin.close()
        self.reap()

    def reap(self) -> None:
        """Waits for the process to exit, reads its remaining output and closes the pipes."""
        self.process.wait(LIMIT)
        self._reader.join(LIMIT)
        for pipe in (self.process.stdin, self.process.stdout):
            if pipe is not None:
                with contextlib.suppress(OSError):
                    pipe.close()


class Cluster:
    """Cluster with the initial members ``n0``, ``n1``, ...

    The members are killed when the block exits. ``timing={}`` selects the default timeouts.
    """

    def __init__(
        self,
        root: Path,
        count: int = 3,
        wait: bool = True,
        timing: dict[str, Any] = TIMING,
        **settings: Any,
    ) -> None:
        self.root = root
        self.names = [f"n{i}" for i in range(count)]
        self.addresses = [free_address() for _ in self.names]
        self.settings = {
            **timing,
            "peers": dict(zip(self.names, self.addresses, strict=True)),
            **settings,
        }
        self.members: list[Member] = []
        self._wait = wait

    def start_member(self, name: str, address: str, **settings: Any) -> Member:
        """Starts the process of a member without waiting for it."""
        merged = {
            **self.settings,
            "node_id": name,
            "listen": address,
            "data_dir": str(self.root / name),
            **settings,
        }
        return Member(
            {k: v for k, v in merged.items() if v is not None},
            self.root / f"{name}.log",
            self.prefix(name),
        )

    def prefix(self, name: str) -> Sequence[str]:
        """Returns the prefix of a member's command line."""
        return ()

    def __enter__(self) -> Cluster:
        try:
            self.members = [
                self.start_member(n, a) for n, a in zip(self.names, self.addresses, strict=True)
            ]
            for member in self.members:
                member.opened.result(LIMIT)
            if self._wait:
                for member in self.members:
                    member.wait_ready(timeout=LIMIT)
        except BaseException:
            self.__exit__(*sys.exc_info())
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        statuses = {
            member: "running" if member.alive else f"exit status {member.process.returncode}"
            for member in self.members
        }
        for member in self.members:
            if member.alive:
                member.signal(signal.SIGKILL)
        for member in self.members:
            member.reap()
            if kind is not None:
                log = member.log.read_text(errors="replace")[-4000:]
                sys.stderr.write(f"--- {member.name}, {statuses[member]}\n{log}\n")

    def __getitem__(self, i: int) -> Member:
        return self.members[i]

    def __iter__(self) -> Iterator[Member]:
        return iter(self.members)

    def __len__(self) -> int:
        return len(self.members)

    def others(self, i: int) -> list[int]:
        return [j for j in range(len(self.members)) if j != i]

    def leader(self, among: Sequence[int] | None = None) -> int:
        """Waits until a quorum agrees on a leader, and returns the leader's index."""
        candidates = [
            i
            for i in (range(len(self.members)) if among is None else among)
            if self.members[i].alive
        ]

        def agreed_leader() -> list[int]:
            views = {i: self.members[i].view() for i in candidates}
            leaders = [i for i in candidates if views[i]["role"] == "leader"]
            agreed = [
                i
                for i in leaders
                if sum(v["leader"] == self.members[i].name for v in views.values()) * 2
                > len(self.members)
            ]
            return agreed[:1]

        return int(wait_until(agreed_leader, f"one of {candidates} is the leader")[0])

    def kill(self, i: int) -> None:
        """Kills a member."""
        self.members[i].kill()

    def pause(self, i: int) -> None:
        """Pauses a member with SIGSTOP and waits until the signal has taken effect."""
        member = self.members[i]
        member.signal(signal.SIGSTOP)
        wait_until(lambda: state_of(member.process.pid) == "T", f"{member.name} is paused")

    def resume(self, i: int) -> None:
        """Resumes a paused member."""
        self.members[i].signal(signal.SIGCONT)

    def restart(self, i: int, wait: bool = True, **settings: Any) -> Member:
        """Restarts a member that has exited, with the same data directory and address."""
        old = self.members[i]
        assert not old.alive, "the member is still running"
        merged = {**old.settings, **settings}
        self.members[i] = Member(
            {k: v for k, v in merged.items() if v is not None}, old.log, old.prefix
        )
        if wait:
            self.members[i].opened.result(LIMIT)
            self.members[i].wait_ready(timeout=LIMIT)
        else:
            self.members[i].opened.exception(LIMIT)
        return self.members[i]

    def restart_all(self) -> None:
        """Kills all members at once, restarts them and waits until they are ready."""
        for member in self.members:
            member.signal(signal.SIGKILL)
        for i, member in enumerate(self.members):
            member.reap()
            self.members[i] = Member(member.settings, member.log, member.prefix)
        for member in self.members:
            member.opened.result(LIMIT)
            member.wait_ready(timeout=LIMIT)

    def wipe(self, name: str) -> None:
        """Removes a member's data directory."""
        for path in self.root.iterdir():
            if path.suffix != ".log" and name in path.name:
                shutil.rmtree(path) if path.is_dir() else path.unlink()

    def converged(self) -> None:
        """Waits until all running members have applied the same entries.

        Clients may still be writing, so it also suffices that every member has applied all entries
        that existed when the wait began.
        """
        running = [m for m in self.members if m.alive]

        def logs() -> list[dict[str, int]]:
            return [m.view()["log"] for m in running]

        target = max(log["end"] for log in logs())

        def caught_up() -> bool:
            now = logs()
            ends = {end for log in now for end in (log["end"], log["applied_end"])}
            return len(ends) == 1 or all(log["applied_end"] >= target for log in now)

        wait_until(caught_up, f"all members have applied the log up to {target}")


def state_of(pid: int) -> str:
    """Returns the state of a process in /proc: R, S, T, Z..."""
    return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0]


def acquired(member, key, **options):
    """Acquires a lock, retrying while it is held or the cluster is unavailable."""
    return wait_until(
        lambda: member.try_acquire(key, **options), f"{key} is granted by {member.name}"
    )


def read_holder(member: Member, key: str) -> dict[str, Any] | None:
    """Returns the result of the first read of a lock's holder that does not time out."""
    return wait_until(lambda: [member.holder(key)], f"{member.name} serves a read")[0]


def assert_unavailable(member: Member) -> None:
    """Asserts that a member without a quorum fails both writes and reads."""
    calls = [("try_acquire", "other"), ("holder", "k"), ("locks",)]
    for call, result in [(call, member.start(*call)) for call in calls]:
        assert isinstance(result.exception(LIMIT), tenure.UnavailableError), call


def wait_for_lease_expiry(member: Member, ttl: float) -> None:
    """Waits until a new, unrenewed lease expires, so that ``ttl`` has elapsed in cluster time."""
    acquired(member, "canary", ttl=ttl, renew="manual")
    wait_until(lambda: member.holder("canary") is None, "the unrenewed lease expires")


def wait_for_members(member: Member, *names: str) -> None:
    """Waits until the member's view of the membership consists of exactly these names."""
    wait_until(
        lambda: sorted(m["name"] for m in member.admin.members()) == sorted(names),
        f"{member.name} lists the members {names}",
    )


def assert_same_decisions(*members: Member) -> None:
    """Fills the log until the members have a new checkpoint in common, and compares them."""

    def digests(member: Member) -> dict[str, str]:
        return member.status().get("decision_digests", {})

    old = {index for member in members for index in digests(member)}

    def at_new_checkpoint() -> list[str] | None:
        for _ in range(10):
            acquired(members[0], uuid.uuid4().hex)
        reported = [digests(member) for member in members]
        common = set.intersection(*map(set, reported)) - old
        return [of_member[max(common)] for of_member in reported] if common else None

    assert len(set(wait_until(at_new_checkpoint, "the members reach a checkpoint"))) == 1


def wait_for_rejection(member: Member) -> str:
    """Waits until the cluster has rejected this node. Returns the reason."""
    error = member.opened.exception(LIMIT)
    if error is not None:
        assert isinstance(error, tenure.errors.PoisonedError | tenure.errors.DataForeignError)
        return str(error)
    return wait_until(lambda: member.status()["poisoned"], f"{member.name} is rejected")


def transfer_leadership(cluster: Cluster) -> None:
    """Transfers the leadership to the most up-to-date follower, retrying during elections."""
    wait_until(
        lambda: cluster[cluster.leader()].admin.transfer_leader() is None, "a leadership transfer"
    )


@contextlib.contextmanager
def paused(*processes: Member) -> Iterator[None]:
    """Pauses the processes with SIGSTOP for the duration of the block."""
    try:
        for process in processes:
            process.signal(signal.SIGSTOP)
        wait_until(
            lambda: all(state_of(process.process.pid) == "T" for process in processes),
            "the processes are paused",
        )
        yield
    finally:
        for process in processes:
            process.signal(signal.SIGCONT)


@contextlib.contextmanager
def connected(cluster: Cluster, **settings: Any) -> Iterator[tenure.Node]:
    """Opens a client in this process and waits until it is ready."""
    with tenure.connect(cluster.addresses, **{**PATIENT, **settings}) as client:
        client.wait_ready(timeout=LIMIT)
        yield client
        client.close(timeout=LIMIT)


@contextlib.contextmanager
def client_process(cluster: Cluster, name: str, **settings: Any) -> Iterator[Member]:
    """Runs a client in a separate process, which is killed at the end of the block."""
    settings = {"node_id": name, "connect": ",".join(cluster.addresses), **PATIENT, **settings}
    client = Member(settings, cluster.root / f"{name}.log", cluster.prefix(name))
    try:
        client.opened.result(LIMIT)
        client.wait_ready(timeout=LIMIT)
        yield client
    finally:
        client.kill()
