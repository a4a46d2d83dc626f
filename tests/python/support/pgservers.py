"""Real PostgreSQL servers with the extension of ``integrations/postgres``, and a write workload.

A server reaches its lease service and its primary through TCP proxies, so partitions need no
privileges. Test clients bypass the proxies. Tests play the part of the failover manager.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import signal
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import psycopg
from history import Write, lost, split_brain
from pgviews import AS_OWNER

import native
from cluster import free_address, state_of
from tenure.testing._proxy import Proxy
from waiting import LIMIT, scaled_ms, wait_until

SETTINGS = {
    "unix_socket_directories": "",
    "shared_buffers": "16MB",
    "fsync": "off",
    "log_min_messages": "debug1",
    "wal_keep_size": "64MB",
    "wal_retrieve_retry_interval": "200ms",
    "max_prepared_transactions": 4,
}


@dataclass(frozen=True)
class Installation:
    programs: Path
    libraries: Path
    # A cleanly stopped database with the extension's functions and an empty table `t`. A copy can
    # start as primary or standby.
    template: Path


@dataclass(frozen=True)
class LeaseService:
    setting: str
    address: str

    def config(self, address: str) -> str:
        return f"etcd = http://{address}" if self.setting == "etcd" else f"connect = {address}"


class Database:
    """The files and the SQL interface of a server, whoever starts it."""

    def __init__(self, root: Path, name: str) -> None:
        self.name = name
        self.data, self._log = root / name, root / f"{name}.log"
        self.config_file = root / f"{name}.conf"
        self.address = free_address()
        self.host, self.port = self.address.split(":")

    @property
    def log(self) -> str:
        return self._log.read_text(errors="replace")

    def wait_logged(self, text: str) -> None:
        wait_until(lambda: text in self.log, f"{self.name} logs {text!r}")

    def connect(self) -> psycopg.Connection:
        return psycopg.connect(host=self.host, port=self.port, user="postgres", autocommit=True)

    def execute(self, query: str) -> list[object]:
        """Runs a query in a new session, and returns the first column of its result."""
        with self.connect() as connection:
            cursor = connection.execute(query)
            return [row[0] for row in cursor] if cursor.description else []

    def retry(self, query: str) -> list[object]:
        """Repeats an idempotent query until it succeeds. Overload can close a gate at any time."""
        return retry(lambda: self.execute(query), f"{self.name} executes {query}")

    def promote(self) -> None:
        assert self.execute(f"SELECT pg_promote(true, {int(LIMIT)})") == [True]

    def rows(self) -> set[object]:
        return set(self.retry("SELECT id FROM t"))

    def rejects(self, query: str = "INSERT INTO t VALUES (-1)") -> bool:
        """Returns whether the extension rolls the query back."""
        try:
            self.execute(query)
        except psycopg.errors.ReadOnlySqlTransaction as error:
            return "does not hold the lease" in str(error)
        except psycopg.OperationalError:
            pass
        return False

    def wait_writable(self) -> None:
        self.retry("INSERT INTO t VALUES (0)")

    def wait_fenced(self) -> None:
        wait_until(self.rejects, f"{self.name} rejects commits")

    def wait_streaming(self) -> None:
        query = "SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'"
        wait_until(lambda: self.execute(query), f"{self.name} has a standby")

    def status(self) -> dict[str, str | None]:
        return self.retry("SELECT to_json(tenure_status())")[0]

    def wait_state(self, state: str, reason: str = "") -> dict[str, str | None]:
        def matching():
            status = self.status()
            return status["state"] == state and reason in (status["reason"] or "") and status

        return wait_until(matching, f"{self.name} is {state} {reason}")


class Server(Database):
    """A server, which runs without the extension if ``service`` is None."""

    def __init__(
        self,
        installation: Installation,
        root: Path,
        name: str,
        service: LeaseService | None,
        primary: Server | None,
        settings: dict[str, object],
    ) -> None:
        super().__init__(root, name)
        self._installation = installation
        self.links: dict[str, Proxy] = {}
        self.process: subprocess.Popen[bytes] | None = None
        native.run(["cp", "-a", installation.template, self.data])
        self.configure({**SETTINGS, "listen_addresses": self.host, "port": self.port})
        if service:
            self.links["lease"] = Proxy(service.address)
            config = service.config(self.links["lease"].address)
            self.config_file.write_text(f"node_id = {name}\n{config}\n")
            self.config_file.chmod(0o644)
            self.configure(
                {
                    "shared_preload_libraries": "pg_tenure",
                    # This manager has lost track, and calls every server the primary.
                    "tenure.manager_command": self.start_time_command,
                    "tenure.config_file": self.config_file,
                    "tenure.lease_ttl": min(scaled_ms(3000), 10000),
                }
            )
        if primary:
            self.links["replication"] = Proxy(primary.address)
            host, port = self.links["replication"].address.split(":")
            self.configure({"primary_conninfo": f"host={host} port={port} user=postgres"})
            (self.data / "standby.signal").touch()
        self.configure(settings)

    @property
    def start_time_command(self) -> str:
        psql = f"{self._installation.programs}/psql -XAt -h {self.host} -p {self.port} -U postgres"
        return f'{psql} -c "SELECT pg_postmaster_start_time()"'

    def configure(self, settings: dict[str, object]) -> None:
        """Changes settings, and reloads them if the server is running."""
        with (self.data / "postgresql.conf").open("a") as file:
            file.writelines(f"{name} = '{value}'\n" for name, value in settings.items())
        if self.process:
            self.process.send_signal(signal.SIGHUP)

    def reload_settings(self, text: str) -> None:
        """Replaces the file with Tenure's settings."""
        self.config_file.write_text(text)
        self.configure({})

    # Processes

    def start(self) -> None:
        with self._log.open("ab") as log:
            self.process = subprocess.Popen(
                [self._installation.programs / "postgres", "-D", self.data],
                stdout=log,
                stderr=log,
                cwd=self.data,
                env={**os.environ, "LD_LIBRARY_PATH": str(self._installation.libraries)},
                **AS_OWNER,
            )
        self.retry("SELECT 1")

    def stop(self, how: signal.Signals = signal.SIGINT) -> None:
        """Stops the server: cleanly with SIGINT, or like a crash with SIGQUIT."""
        if self.process:
            self.process.send_signal(how)
            self.process.wait(LIMIT)
            self.process = None

    def close(self) -> None:
        self.stop(signal.SIGQUIT)
        for link in self.links.values():
            link.close()

    def children(self) -> dict[int, str]:
        """Returns the titles of the postmaster's children, by PID."""
        titles = {}
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if f"\nPPid:\t{self.process.pid}\n" in (process / "status").read_text():
                    titles[int(process.name)] = (process / "cmdline").read_text(errors="replace")
        return titles

    def worker(self) -> int:
        """Returns the PID of the extension's background worker."""
        return wait_until(
            lambda: [pid for pid, title in self.children().items() if ": pg_tenure" in title]
        )[0]

    # Faults

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        # The postmaster comes first, so that it starts no further children.
        with paused([self.process.pid]), paused(list(self.children())):
            yield

    @contextlib.contextmanager
    def disconnected(self, link: str) -> Iterator[None]:
        """Drops all traffic of the link ``lease`` or ``replication``."""
        self.links[link].is_stalled = True
        try:
            yield
        finally:
            # Drop the data that the proxy has held back.
            self.links[link].disconnect()
            self.links[link].is_stalled = False
            self.links[link].disconnect()


def retry(action, what: str):
    """Repeats ``action`` until it is neither rejected nor disconnected, and returns its result."""

    def attempt():
        with contextlib.suppress(psycopg.OperationalError, psycopg.errors.ReadOnlySqlTransaction):
            return [action()]

    return wait_until(attempt, what)[0]


@contextlib.contextmanager
def paused(pids: Sequence[int]) -> Iterator[None]:
    try:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError, FileNotFoundError):
                os.kill(pid, signal.SIGSTOP)
                wait_until(lambda pid=pid: state_of(pid) in "TZ", f"process {pid} is paused")
        yield
    finally:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)


class Workload:
    """One client per server. Each stays with its server, as if it had not noticed a failover."""

    def __init__(self, *servers: Database) -> None:
        self.attempts: list[Write] = []
        """Each INSERT that was acknowledged or rejected. Lost connections are not recorded."""
        self._disconnections: list[psycopg.OperationalError] = []
        self._rows = itertools.count(1)
        self._stopped = threading.Event()
        self._clients = [threading.Thread(target=self._run, args=[s], daemon=True) for s in servers]

    def __enter__(self) -> Workload:
        for client in self._clients:
            client.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        for client in self._clients:
            client.join(LIMIT)

    def _run(self, server: Database) -> None:
        while not self._stopped.wait(0.05):
            try:
                with server.connect() as connection:
                    self._write(server, connection)
            except psycopg.OperationalError as error:
                self._disconnections.append(error)

    def _write(self, server: Database, connection: psycopg.Connection) -> None:
        while not self._stopped.wait(0.01):
            write = Write(server.name, 0, next(self._rows), time.monotonic())
            with contextlib.suppress(psycopg.errors.ReadOnlySqlTransaction):
                connection.execute(f"INSERT INTO t VALUES ({write.key})")
                write.acknowledged = time.monotonic()
            self.attempts.append(write)

    def failures(self) -> list[object]:
        """Returns the rejected writes and the lost connections."""
        return [
            *(write for write in self.attempts if not write.acknowledged),
            *self._disconnections,
        ]

    def wait(self, server: Database, *, acknowledged: bool) -> None:
        """Waits until ``server`` has acknowledged, or rejected, 20 more commits."""
        start, wanted = time.monotonic(), (server.name, acknowledged)

        def count() -> int:
            recent = (a for a in self.attempts.copy() if a.sent > start)
            return sum((a.server, bool(a.acknowledged)) == wanted for a in recent)

        wait_until(lambda: count() >= 20, f"commits on {server.name} with {acknowledged=}")

    def acknowledged(self, server: Database) -> list[Write]:
        return [w for w in self.attempts.copy() if w.server == server.name and w.acknowledged]

    def late(self, old: Database, new: Database) -> list[Write]:
        """Returns the commits that ``old`` acknowledged after ``new`` had acknowledged one."""
        successor = [replace(write, epoch=1) for write in self.acknowledged(new)]
        assert successor, f"{new.name} has acknowledged nothing"
        return split_brain(self.acknowledged(old) + successor)

    def lost(self, survivor: Database) -> list[Write]:
        """Returns the acknowledged rows that ``survivor`` lacks."""
        return lost([w for w in self.attempts.copy() if w.acknowledged], survivor.rows())
