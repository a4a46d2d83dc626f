"""``tenure sql``: queries the cluster through a temporary PostgreSQL server."""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tenure import sql
from tenure.cli.common import CommandLineError, settings
from tenure.cli.output import Output
from tenure.cli.signals import Signals, exit_by_signal

_SERVER_ROOT = "/usr/lib/postgresql"
"""Directory in which Debian installs the server binaries, one subdirectory per version."""
_SERVER_USER = "postgres"
"""Database superuser. Also the system user for the server, which cannot run as root."""
_FILE_SETTINGS = ("secret_file", "tls_ca", "tls_cert", "tls_key", "tls_revoked")
"""Client settings whose values are file paths."""
_SUPERVISOR = """\
trap exit HUP INT PIPE TERM
folder=$(mktemp -d /tmp/tenure-sql-XXXXXX) || exit
trap '"$2" -D "$folder/data" -m immediate stop >/dev/null 2>&1; rm -rf "$folder"' EXIT
"$1" -D "$folder/data" -U "$3" -A trust --no-sync -E UTF8 --locale=C.UTF-8 >/dev/null || exit
options="-c listen_addresses= -c unix_socket_directories='$folder' -c fsync=off"
"$2" -D "$folder/data" -s -w -l "$folder/log" -o "$options" start || {
  cat "$folder/log" >&2
  exit 1
}
echo "$folder"
read -r end
"""
"""Shell script that starts the server and prints its temporary directory.

It stops the server and removes the directory when its standard input closes, which also happens if
this process is killed.
"""


def arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "Starts a temporary PostgreSQL server that listens only on a Unix socket, and opens psql. "
        "Requires the Debian packages postgresql and postgresql-plpython3. To use an existing "
        "server, run `tenure sql --print | psql`. See docs/sql.md for examples."
    )
    parser.add_argument(
        "-c",
        "--command",
        action="append",
        default=[],
        metavar="SQL",
        dest="queries",
        help="execute SQL and exit instead of opening psql; may be repeated",
    )
    parser.add_argument(
        "--print",
        action="store_true",
        dest="print_script",
        help="print the SQL that creates the tables, without starting a server",
    )


def run(args: argparse.Namespace, out: Output) -> int:
    """Prints the script, or runs psql in a private server."""
    if not args.connect:
        raise CommandLineError(
            "no cluster address; pass --connect HOST:PORT,... or set TENURE_CONNECT"
        )
    if out.as_json and not args.print_script:
        raise CommandLineError(
            "cannot use --json with psql; use `tenure exec --json 'SHOW LOCKS'` or SELECT "
            "row_to_json(l) FROM tenure.locks l"
        )
    client = {name: str(value) for name, value in settings(args).items()}
    client["connect"] = args.connect
    files = {name: str(Path(client[name]).resolve()) for name in _FILE_SETTINGS if client.get(name)}
    if args.print_script:
        script = sql.script({**client, **files})
        out.value({"script": script}, script)
        return 0
    queries = [word for query in args.queries for word in ("-c", query)]
    with Signals() as signals, _server() as directory:
        copies = {name: _copy(path, directory / name) for name, path in files.items()}
        psql = ["psql", "-X", "-h", str(directory), "-U", _SERVER_USER, "-d", "postgres"]
        # Hide error contexts, which are PL/Python tracebacks.
        psql += ["-v", "SHOW_CONTEXT=never"]
        setup = subprocess.run(  # noqa: S603
            [*psql, "-q", "-v", "ON_ERROR_STOP=1"],
            input=sql.script({**client, **copies}),
            stderr=subprocess.PIPE,
            text=True,
            check=False,
        )
        if setup.returncode != 0:
            if "plpython3u" in setup.stderr:
                raise CommandLineError(_missing("PL/Python"))
            raise OSError(f"cannot create the tables in PostgreSQL: {setup.stderr.strip()}")
        stop_on_error = ["-v", "ON_ERROR_STOP=1"] if queries else []
        # Put the schema on the search path, so that names need no prefix and psql lists them.
        environment = {**os.environ, "PGOPTIONS": "-c search_path=public,tenure"}
        status = signals.start([*psql, *stop_on_error, *queries], environment).wait()
    return status if status >= 0 else exit_by_signal(-status)


def _copy(path: str, copy: Path) -> str:
    """Copies a file so that only the server's user, who may differ from ours, can read it."""
    content = Path(path).read_bytes()
    with open(os.open(copy, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        os.fchown(file.fileno(), copy.parent.stat().st_uid, -1)
        file.write(content)
    return str(copy)


def _missing(what: str) -> str:
    return f"{what} is missing: install PostgreSQL with PL/Python (Debian: postgresql-plpython3-*)"


def _program(name: str) -> str:
    bin_dirs = sorted(Path(_SERVER_ROOT).glob("*/bin"), key=lambda p: p.parent.name.zfill(4))
    found = shutil.which(name, path=os.pathsep.join(map(str, reversed(bin_dirs)))) or shutil.which(
        name
    )
    if found is None:
        raise CommandLineError(_missing(name))
    return str(Path(found).resolve())


@contextmanager
def _server() -> Iterator[Path]:
    """Runs a temporary PostgreSQL server. Yields the directory that contains its socket."""
    user = ("setpriv", f"--reuid={_SERVER_USER}", f"--regid={_SERVER_USER}", "--init-groups")
    supervisor = subprocess.Popen(  # noqa: S603
        [
            *(user if os.geteuid() == 0 else ()),
            *(
                "/bin/sh",
                "-c",
                _SUPERVISOR,
                "sh",
                _program("initdb"),
                _program("pg_ctl"),
                _SERVER_USER,
            ),
        ],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd="/",
        start_new_session=True,
    )
    try:
        directory = supervisor.stdout.readline().rstrip("\n") if supervisor.stdout else ""
        if not directory:
            raise OSError(f"cannot start PostgreSQL: {supervisor.communicate()[1].strip()}")
        yield Path(directory)
    finally:
        supervisor.communicate()
