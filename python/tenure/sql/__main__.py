"""``python -m tenure.sql``: prints the script that creates the views in PostgreSQL."""

from __future__ import annotations

import argparse
import sys

from tenure import Error, _core, sql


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
        help="read client settings from FILE, one `key = value` per line (default: $TENURE_CONFIG)",
    )
    parser.add_argument(
        "--set", metavar="KEY=VALUE", action="append", default=[], help="set one client setting"
    )
    return parser


def _settings(args: argparse.Namespace) -> dict[str, str]:
    """Returns the client settings, with the same precedence as in the ``tenure`` command.

    The paths are absolute, because the PostgreSQL server has a different working directory.
    """
    settings = _core.client_options(args.config, args.set, args.connect or None)
    if "connect" not in settings:
        raise ValueError(
            "cannot connect: no cluster address is configured; "
            "pass --connect HOST:PORT,... or set TENURE_CONNECT"
        )
    return settings


def main() -> None:
    """Prints the script."""
    args = _parser().parse_args()
    try:
        sys.stdout.write(sql.script(_settings(args)))
    except (Error, OSError, ValueError) as error:
        sys.exit(f"tenure.sql: {error}")


if __name__ == "__main__":
    main()
