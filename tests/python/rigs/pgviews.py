"""A temporary PostgreSQL server for the views of ``python -m tenure.sql``."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

PLPYTHON = max(Path("/usr/lib/postgresql").glob("*/lib/plpython3.so"), default=None)
# PostgreSQL does not run as root.
AS_OWNER = {"user": "postgres", "extra_groups": []} if os.geteuid() == 0 else {}


@contextlib.contextmanager
def owned_directory() -> Iterator[Path]:
    """Yields a directory for the servers' user, who cannot enter pytest's temporary directories."""
    with tempfile.TemporaryDirectory(prefix="tenure-postgres-") as directory:
        if AS_OWNER:
            shutil.chown(directory, AS_OWNER["user"])
        yield Path(directory)


def printed_script(*arguments: object) -> str:
    command = [sys.executable, "-m", "tenure.sql", *map(str, arguments)]
    return subprocess.check_output(command, text=True)


@dataclass(frozen=True)
class ViewServer:
    directory: Path

    def share(self, path: str | Path) -> str:
        """Returns the path of a copy that the server's user can read."""
        copy = shutil.copy(path, self.directory)
        shutil.chown(copy, self.directory.owner())
        return copy

    def install(self, *arguments: object) -> None:
        """Creates the views. The arguments are those of ``python -m tenure.sql``."""
        script = self.directory / "install.sql"
        script.write_text(printed_script(*arguments))
        result = self.psql(rf"\i {script}")
        assert result.returncode == 0, result.stderr

    def psql(self, *queries: str) -> subprocess.CompletedProcess[str]:
        """Runs the queries in one session, until one fails."""
        command = ["psql", "-X", "-h", self.directory, "-U", "postgres", "-v", "ON_ERROR_STOP=1"]
        for query in queries:
            command += ["-c", query]
        return subprocess.run(command, capture_output=True, text=True, check=False)


@contextlib.contextmanager
def view_server() -> Iterator[ViewServer]:
    """Runs a server that listens only on a Unix socket."""
    assert PLPYTHON, "PL/Python is missing: install Debian's postgresql-plpython3"
    with owned_directory() as directory:

        def run(program: str, *arguments: str) -> None:
            command = [PLPYTHON.parents[1] / "bin" / program, "-D", "data", *arguments]
            subprocess.check_call(command, cwd=directory, stdout=subprocess.DEVNULL, **AS_OWNER)

        run("initdb", "-U", "postgres", "-A", "trust", "--no-sync", "--locale=C.UTF-8")
        options = f"-c listen_addresses= -c unix_socket_directories='{directory}' -c fsync=off"
        run("pg_ctl", "-l", "log", "-o", options, "start")
        try:
            yield ViewServer(directory)
        finally:
            run("pg_ctl", "-m", "immediate", "stop")
