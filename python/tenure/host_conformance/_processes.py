"""The server processes of one conformance check, and the report if the check does not pass."""

from __future__ import annotations

import contextlib
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Generic, TypeVar

from tenure._runtime.threads import now
from tenure.host_conformance._adapter import BaseAdapter, Server
from tenure.host_conformance._failures import HeartbeatMistake, HostFailure, Inconclusive, Mistake

A = TypeVar("A", bound=BaseAdapter)

_POLL_INTERVAL_S = 0.05


class Processes(Generic[A]):
    """Runs the servers that a subclass puts into ``servers``. Closing ``stack`` stops them all."""

    def __init__(
        self, stack: contextlib.ExitStack, adapter: A, directory: Path, timeout: float
    ) -> None:
        self.adapter = adapter
        self.servers: dict[str, Server] = {}
        self.last_error = "none"
        self._directory, self._timeout = directory, timeout
        self._steps: list[str] = []
        self._started = now()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._paused: set[str] = set()
        self._may_exit: str | None = None
        stack.callback(lambda: self._stop(*self._processes))

    # Reporting

    def note(self, step: str) -> None:
        """Records a step for the report of a failure."""
        self._steps.append(f"  {now() - self._started:5.1f} s  {step}")

    def _describe_state(self) -> list[str]:
        """Returns the lines that follow the steps in a report."""
        return []

    def _report(self, headline: str) -> str:
        lines = [headline, "steps:", *self._steps, *self._describe_state()]
        return "\n".join([*lines, f"logs and data: {self._directory}"])

    def failure(self, mistake: Mistake | HeartbeatMistake, evidence: str) -> HostFailure:
        """Returns the exception for a broken guarantee."""
        return HostFailure(mistake, self._report(f"evidence: {evidence}"))

    def inconclusive(self, reason: str) -> Inconclusive:
        """Returns the exception for a check that cannot continue."""
        silent = [self.servers[name] for name in self._processes if not self.is_listening(name)]
        lines = [f"{s.name} does not listen on {s.host}:{s.port}" for s in silent]
        headline = "\n".join([f"cannot complete the check: {reason}", *lines])
        return Inconclusive(self._report(headline))

    # Waiting

    def _keep_waiting(self, what: str, started: float, extension: float = 0) -> None:
        """Sleeps between two polls. Raises if a server has exited, or if the time is up."""
        self._check_processes()
        if now() > started + self._timeout + extension:
            raise self.inconclusive(
                f"timed out after {now() - started:.0f} s waiting for {what}; on a slow "
                f"machine, raise the timeout\nlast error: {self.last_error}"
            )
        time.sleep(_POLL_INTERVAL_S)

    def _check_processes(self) -> None:
        for name, process in self._processes.items():
            if process.poll() is not None and name != self._may_exit:
                log = self.servers[name].log
                output = log.read_text(errors="replace")[-2000:] if log.exists() else ""
                status = process.returncode
                raise self.inconclusive(f"server {name} exited with status {status}\n{output}")

    # Processes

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
        self._paused.add(name)
        try:
            yield
        finally:
            self._paused.remove(name)
            self.adapter.resume(self._processes[name])
        self.note(f"resumed {name}")

    def is_listening(self, name: str) -> bool:
        """Returns whether a server accepts connections."""
        server = self.servers[name]
        with socket.socket() as probe:
            probe.settimeout(1)
            return probe.connect_ex((server.host, server.port)) == 0
