"""Exit statuses, settings and connection setup shared by the commands."""

from __future__ import annotations

import argparse
import contextlib
import difflib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import tenure
from tenure._settings import NAMES
from tenure.cli.output import printable

EX_USAGE = 64
"""Exit status for a usage error, from sysexits.h."""
EX_UNAVAILABLE = 69
"""Exit status if the cluster is unavailable."""
EX_TEMPFAIL = 75
"""Exit status if the lock was lost while the program was running."""


class CommandLineError(Exception):
    """Raised for an invalid command line."""

    status = "usage"


def settings(args: argparse.Namespace) -> dict[str, Any]:
    """Returns the settings from ``--config`` and ``--set``. ``--set`` takes precedence."""
    values: dict[str, Any] = {}
    if args.config is not None:
        for number, line in enumerate(read_text(args.config).splitlines(), 1):
            text = line.strip()
            if not text or text.startswith("#"):
                continue
            name, equals, value = text.partition("=")
            if not equals:
                raise CommandLineError(f"{args.config}, line {number}: expected key = value")
            values[name.strip()] = value.strip()
    for pair in args.set:
        name, equals, value = pair.partition("=")
        if not equals:
            raise CommandLineError(f"--set {pair}: expected KEY=VALUE")
        values[name.strip()] = value.strip()
    for name in values:
        if name not in NAMES:
            hint = f"; did you mean {name}_ms (in milliseconds)?" if f"{name}_ms" in NAMES else ""
            raise CommandLineError(f"unknown setting {name}{hint}")
    return values


@contextlib.contextmanager
def connect(args: argparse.Namespace, **defaults: Any) -> Iterator[tenure.Node]:
    """Yields a client connected to the ``--connect`` addresses, and closes it afterwards.

    ``defaults`` are settings that the command line may override.
    """
    if not args.connect:
        raise CommandLineError(
            "no cluster address; pass --connect HOST:PORT,... or set TENURE_CONNECT"
        )
    client = tenure.connect(args.connect, **{**defaults, **settings(args)})
    try:
        yield client
    finally:
        # If closing times out, the session expires on its own. The command still succeeded.
        with contextlib.suppress(tenure.OperationTimeout):
            client.close()


def did_you_mean(typed: str, names: Iterable[str]) -> str:
    """Returns a suggestion for the name most similar to ``typed``, or an empty string."""
    similar = difflib.get_close_matches(typed, list(names), 1, 0.75)
    return f'; did you mean "{printable(similar[0])}"?' if similar else ""


def read_text(path: str) -> str:
    """Reads a UTF-8 file named on the command line."""
    try:
        return Path(path).read_text(encoding="utf-8")
    except UnicodeDecodeError as error:
        raise CommandLineError(f"{path}: byte {error.start} is not UTF-8") from None


def name_bytes(text: str) -> bytes:
    """Returns the original bytes of a command-line argument, which need not be UTF-8."""
    return text.encode("utf-8", "surrogateescape")


def seconds(text: str) -> float:
    """Parses a command-line duration: a finite, non-negative number of seconds."""
    value = float(text)
    if not 0 <= value < float("inf"):
        raise ValueError(text)
    return value
