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
from tenure.cli.common import Usage, settings
from tenure.cli.output import Output
from tenure.cli.signals import Signals, end_by

_PLACES = "/usr/lib/postgresql"
"""Folder in which Debian has the programs of the server, by version."""
_OWNER = "postgres"
"""User that runs the server for root, which PostgreSQL refuses."""
_FILES = ("secret_file", "tls_ca", "tls_cert", "tls_key", "tls_revoked")
"""Settings of a client that name files."""
_KEEPER = """\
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
        "Starts a PostgreSQL server for this command alone, reached only by its socket, and opens "
        "psql. Needs Debian's postgresql and postgresql-plpython3. For a server of yours: "
        "tenure sql --print | psql. docs/sql.md has examples."
    )
    parser.add_argument(
        "-c",
        "--command",
        action="append",
        default=[],
        metavar="SQL",
        dest="queries",
        help="execute this and end, instead of opening psql; may be repeated",
    )
    parser.add_argument(
        "--print",
        action="store_true",
        dest="prints",
        help="print the SQL that makes the tables in a server, and start none",
    )


def run(given: argparse.Namespace, out: Output) -> int:
    """Prints the script, or runs psql in a private server."""
    if not given.connect:
        raise Usage("no cluster: give --connect HOST:PORT,... or set TENURE_CONNECT")
    if out.as_json and not given.prints:
        raise Usage(
            "psql prints no JSON: use `tenure exec --json 'SHOW LOCKS'`, or say it in SQL: "
            "SELECT row_to_json(l) FROM tenure.locks l"
        )
    client = {name: str(value) for name, value in settings(given).items()}
    client["connect"] = given.connect
    files = {name: str(Path(client[name]).resolve()) for name in _FILES if client.get(name)}
    if given.prints:
        script = sql.script({**client, **files})
        out.value({"script": script}, script)
        return 0
    queries = [word for query in given.queries for word in ("-c", query)]
    with Signals() as signals, _server() as folder:
        copies = {name: _copy(path, folder / name) for name, path in files.items()}
        psql = ["psql", "-X", "-h", str(folder), "-U", _OWNER, "-d", "postgres"]
        # The context of an error is a traceback of PL/Python.
        psql += ["-v", "SHOW_CONTEXT=never"]
        made = subprocess.run(  # noqa: S603
            [*psql, "-q", "-v", "ON_ERROR_STOP=1"],
            input=sql.script({**client, **copies}),
            stderr=subprocess.PIPE,
            text=True,
            check=False,
        )
        if made.returncode != 0:
            if "plpython3u" in made.stderr:
                raise Usage(_missing("PL/Python"))
            raise OSError(f"PostgreSQL refuses the tables: {made.stderr.strip()}")
        quiet = ["-v", "ON_ERROR_STOP=1"] if queries else []
        # The tables are found without the name of their schema, and psql lists them.
        environment = {**os.environ, "PGOPTIONS": "-c search_path=public,tenure"}
        status = signals.start([*psql, *quiet, *queries], environment).wait()
    return status if status >= 0 else end_by(-status)


def _copy(path: str, copy: Path) -> str:
    """Makes a copy of a file that only the server's user can read. That user may not be ours."""
    content = Path(path).read_bytes()
    with open(os.open(copy, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        os.fchown(file.fileno(), copy.parent.stat().st_uid, -1)
        file.write(content)
    return str(copy)


def _missing(what: str) -> str:
    return f"{what} is missing: install PostgreSQL with PL/Python (Debian: postgresql-plpython3-*)"


def _program(name: str) -> str:
    places = sorted(Path(_PLACES).glob("*/bin"), key=lambda p: p.parent.name.zfill(4))
    found = shutil.which(name, path=os.pathsep.join(map(str, reversed(places)))) or shutil.which(
        name
    )
    if found is None:
        raise Usage(_missing(name))
    return str(Path(found).resolve())


@contextmanager
def _server() -> Iterator[Path]:
    """Runs a PostgreSQL server of this command's own. Yields its folder, which has its socket."""
    user = ("setpriv", f"--reuid={_OWNER}", f"--regid={_OWNER}", "--init-groups")
    keeper = subprocess.Popen(  # noqa: S603
        [
            *(user if os.geteuid() == 0 else ()),
            *("/bin/sh", "-c", _KEEPER, "sh", _program("initdb"), _program("pg_ctl"), _OWNER),
        ],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd="/",
        start_new_session=True,
    )
    try:
        folder = keeper.stdout.readline().rstrip("\n") if keeper.stdout else ""
        if not folder:
            raise OSError(f"PostgreSQL does not start: {keeper.communicate()[1].strip()}")
        yield Path(folder)
    finally:
        keeper.communicate()
