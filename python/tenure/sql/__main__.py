"""``python -m tenure.sql``: prints the script that creates the views in PostgreSQL."""

from __future__ import annotations

import argparse
import os
import sys
from pathlib import Path

from tenure import sql
from tenure._arguments.settings import NAMES

_FILE_SETTINGS = ("secret_file", "tls_ca", "tls_cert", "tls_key", "tls_revoked")
"""Client settings whose values are file paths."""


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m tenure.sql",
        description="Prints an SQL script that creates the cluster's tables as views in a "
        "PostgreSQL server. Run the script as a superuser. The server needs PL/Python.",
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
    return parser


def _settings(args: argparse.Namespace) -> dict[str, str]:
    """Returns the client settings, with the same precedence as in the ``tenure`` command."""
    if args.config == "-":
        text = sys.stdin.buffer.read().decode()
    else:
        text = Path(args.config).read_text(encoding="utf-8") if args.config else ""
    lines = [line for line in map(str.strip, text.splitlines()) if line and line[0] != "#"]
    variables = {name: os.environ.get(f"TENURE_{name.replace('.', '_').upper()}") for name in NAMES}
    settings = dict(map(_assignment, lines))
    settings |= {name: value for name, value in variables.items() if value}
    # The address belongs to a database server that shares these settings.
    settings.pop("failsafe_listen", None)
    settings |= map(_assignment, args.set)
    if args.connect:
        settings["connect"] = args.connect
    if "connect" not in settings:
        raise ValueError(
            "cannot connect: no cluster address is configured; "
            "pass --connect HOST:PORT,... or set TENURE_CONNECT"
        )
    for name in _FILE_SETTINGS:
        if settings.get(name) == "-":
            raise ValueError(f"{name}: a standard stream cannot be used here; pass a path")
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


def main() -> None:
    """Prints the script."""
    args = _parser().parse_args()
    try:
        sys.stdout.write(sql.script(_settings(args)))
    except (OSError, ValueError) as error:
        sys.exit(f"tenure.sql: {error}")


if __name__ == "__main__":
    main()
