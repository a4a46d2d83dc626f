"""``python -m tenure.sql``: queries the cluster through a temporary PostgreSQL server."""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import NoReturn

from tenure import sql
from tenure._settings import NAMES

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

The script stops the server and removes the directory when its standard input closes. psql inherits
the other end of that pipe, so the input closes when psql exits or is killed.
"""


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m tenure.sql",
        description="Starts a temporary PostgreSQL server that has the cluster's tables as views, "
        "and opens psql on it. Requires the Debian packages postgresql and postgresql-plpython3.",
    )
    parser.add_argument(
        "--connect",
        metavar="HOST:PORT,...",
        help="addresses of one or more cluster members (default: $TENURE_CONNECT)",
    )
    parser.add_argument(
        "--config",
        metavar="FILE",
        default=os.environ.get("TENURE_CONFIG"),
        help="read client settings from FILE, one `key = value` per line (default: $TENURE_CONFIG)",
    )
    parser.add_argument(
        "--set", metavar="KEY=VALUE", action="append", default=[], help="set one client setting"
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
        help="print the SQL that creates the views in an existing server",
    )
    return parser


def _settings(args: argparse.Namespace) -> dict[str, str]:
    """Returns the client settings, with the same precedence as in the ``tenure`` command."""
    text = Path(args.config).read_text(encoding="utf-8") if args.config else ""
    lines = [line for line in map(str.strip, text.splitlines()) if line and line[0] != "#"]
    variables = {name: os.environ.get(f"TENURE_{name.replace('.', '_').upper()}") for name in NAMES}
    settings = dict(map(_assignment, lines))
    settings |= {name: value for name, value in variables.items() if value}
    settings |= map(_assignment, args.set)
    if args.connect:
        settings["connect"] = args.connect
    if "connect" not in settings:
        raise ValueError(
            "cannot connect: no cluster address is configured; "
            "pass --connect HOST:PORT,... or set TENURE_CONNECT"
        )
    # Make the paths absolute, because the PostgreSQL server has a different working directory.
    paths = {name: os.path.realpath(settings[name]) for name in _FILE_SETTINGS if name in settings}
    return settings | paths


def _assignment(text: str) -> tuple[str, str]:
    name, equals, value = map(str.strip, text.partition("="))
    if not equals:
        raise ValueError(f"{text}: expected key = value")
    if name not in NAMES:
        raise ValueError(f"unknown setting {name}")
    return name, value


def _exec_psql(settings: dict[str, str], queries: list[str]) -> NoReturn:
    """Creates the views in a temporary server, and replaces this process with psql."""
    directory = _start_server()
    copies = {n: _copy(settings[n], directory / n) for n in _FILE_SETTINGS if n in settings}
    psql = ["psql", "-X", "-h", str(directory), "-U", _SERVER_USER, "-d", "postgres"]
    # Hide error contexts, which are PL/Python tracebacks.
    psql += ["-v", "SHOW_CONTEXT=never"]
    stop_on_error = ["-v", "ON_ERROR_STOP=1"]
    setup = subprocess.run(  # noqa: S603
        [*psql, "-q", *stop_on_error],
        input=sql.script(settings | copies),
        stderr=subprocess.PIPE,
        text=True,
        check=False,
    )
    if setup.returncode != 0:
        if "plpython3u" in setup.stderr:
            raise OSError(_missing("PL/Python"))
        raise OSError(f"cannot create the tables in PostgreSQL: {setup.stderr.strip()}")
    if queries:
        psql += [*stop_on_error, *(word for query in queries for word in ("-c", query))]
    # Python ignores SIGPIPE. Restore the default action, so that psql does not ignore it too.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    # Put the schema on the search path, so that names need no prefix and psql lists them.
    environment = {**os.environ, "PGOPTIONS": "-c search_path=public,tenure"}
    os.execvpe(psql[0], psql, environment)  # noqa: S606


def _copy(path: str, copy: Path) -> str:
    """Creates a copy that only the server's system user can read.

    The server may run as another user than this process, and be unable to read the original.
    """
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
        raise OSError(_missing(name))
    return str(Path(found).resolve())


def _start_server() -> Path:
    """Starts a temporary PostgreSQL server. Returns the directory that contains its socket."""
    user = ["setpriv", f"--reuid={_SERVER_USER}", f"--regid={_SERVER_USER}", "--init-groups"]
    script = ["/bin/sh", "-c", _SUPERVISOR, "sh", _program("initdb"), _program("pg_ctl")]
    stdin, keep_alive = os.pipe()
    supervisor = subprocess.Popen(  # noqa: S603
        [*(user if os.geteuid() == 0 else ()), *script, _SERVER_USER],
        stdin=stdin,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd="/",
        start_new_session=True,
    )
    os.set_inheritable(keep_alive, True)
    directory = supervisor.stdout.readline().rstrip("\n") if supervisor.stdout else ""
    if not directory:
        raise OSError(f"cannot start PostgreSQL: {supervisor.communicate()[1].strip()}")
    return Path(directory)


def main() -> None:
    """Prints the script, or runs psql in a temporary server."""
    args = _parser().parse_args()
    try:
        if args.print_script:
            sys.stdout.write(sql.script(_settings(args)))
        else:
            _exec_psql(_settings(args), args.queries)
    except (OSError, ValueError) as error:
        sys.exit(f"tenure.sql: {error}")


if __name__ == "__main__":
    main()
