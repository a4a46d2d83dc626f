"""Runs ``tenure-sql serve`` over a cluster, and connects to it."""

from __future__ import annotations

import signal
import subprocess
from types import TracebackType
from typing import Any

import psycopg

from cluster import Cluster, host
from programs import ExitResult, Program
from shell import SQL_COMMAND
from waiting import LIMIT

SERVE = [*SQL_COMMAND, "serve"]
PASSWORD = "it's a secret"


def user(name: str, class_: str) -> str:
    """Returns the users file entry for a user with the password ``PASSWORD``."""
    command = [*SQL_COMMAND, "add-user", name, class_]
    result = subprocess.run(
        command, input=PASSWORD, text=True, capture_output=True, check=True, timeout=LIMIT
    )
    return result.stdout


class SqlServer:
    """A running ``tenure-sql serve``. It is killed at the end of the block."""

    def __init__(self, cluster: Cluster, *arguments: object, timeout: float = LIMIT) -> None:
        command = [
            *SERVE,
            f"--connect={','.join(cluster.addresses)}",
            f"--set=request_timeout_ms={timeout * 1000:.0f}",
            *map(str, arguments),
        ]
        if not any(word.startswith("--listen") for word in command):
            command.append(f"--listen={host()}:0")
        self.program = Program(command)
        try:
            line = self.program.line()
            assert line.startswith("listening on "), line
        except AssertionError:
            self.program.kill()
            raise
        self.host, _, port = line.split()[2].rstrip(":").rpartition(":")
        self.port = int(port)

    def connect(self, **options: Any) -> psycopg.Connection[Any]:
        """Connects with autocommit, as psql does."""
        parameters = {
            "host": self.host,
            "port": self.port,
            "user": "viewer",
            "password": PASSWORD,
            "dbname": "tenure",
            "connect_timeout": int(LIMIT),
            "autocommit": True,
            **options,
        }
        return psycopg.connect(**parameters)

    def stop(self) -> ExitResult:
        """Shuts the server down gracefully."""
        self.program.signal(signal.SIGTERM)
        return self.program.wait()

    def __enter__(self) -> SqlServer:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.program.kill()
