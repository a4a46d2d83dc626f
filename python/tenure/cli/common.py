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


class Usage(Exception):
    """Raised if the command line is wrong."""

    status = "usage"


def settings(given: argparse.Namespace) -> dict[str, Any]:
    """Returns the settings of ``--config`` and ``--set``. ``--set`` takes precedence."""
    found: dict[str, Any] = {}
    if given.config is not None:
        for number, line in enumerate(text_of(given.config).splitlines(), 1):
            text = line.strip()
            if not text or text.startswith("#"):
                continue
            name, equals, value = text.partition("=")
            if not equals:
                raise Usage(f"{given.config}, line {number}: expected key = value")
            found[name.strip()] = value.strip()
    for pair in given.set:
        name, equals, value = pair.partition("=")
        if not equals:
            raise Usage(f"--set {pair}: expected KEY=VALUE")
        found[name.strip()] = value.strip()
    for name in found:
        if name not in NAMES:
            hint = f" ({name}_ms, in milliseconds, is)" if f"{name}_ms" in NAMES else ""
            raise Usage(f"{name}: no setting is called so{hint}")
    return found


@contextlib.contextmanager
def connect(given: argparse.Namespace, **defaults: Any) -> Iterator[tenure.Node]:
    """Opens a client of the cluster that ``--connect`` names, for the duration of a block.

    ``defaults`` are settings that the command line may override.
    """
    if not given.connect:
        raise Usage("no cluster: give --connect HOST:PORT,... or set TENURE_CONNECT")
    client = tenure.connect(given.connect, **{**defaults, **settings(given)})
    try:
        yield client
    finally:
        # If closing times out, the session expires on its own. The command still succeeded.
        with contextlib.suppress(tenure.OperationTimeout):
            client.close()


def did_you_mean(written: str, names: Iterable[str]) -> str:
    """Returns a hint at the name that is most similar to ``written``, empty if none is."""
    similar = difflib.get_close_matches(written, list(names), 1, 0.75)
    return f'; did you mean "{printable(similar[0])}"?' if similar else ""


def text_of(path: str) -> str:
    """Reads a file that the command line names."""
    try:
        return Path(path).read_text(encoding="utf-8")
    except UnicodeDecodeError as error:
        raise Usage(f"{path}: byte {error.start} is not UTF-8") from None


def name_of(text: str) -> bytes:
    """Returns the bytes of a name on the command line, which need not be UTF-8."""
    return text.encode("utf-8", "surrogateescape")


def seconds(text: str) -> float:
    """Parses a command-line duration: a finite, non-negative number of seconds."""
    value = float(text)
    if not 0 <= value < float("inf"):
        raise ValueError(text)
    return value
