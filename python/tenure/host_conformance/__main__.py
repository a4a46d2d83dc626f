"""``python -m tenure.host_conformance``: runs the conformance kit as a program."""

from __future__ import annotations

import argparse
import runpy
import shutil
import sys
import tempfile
import textwrap
from collections.abc import Sequence
from pathlib import Path

from tenure.conformance import TIMEOUT_S
from tenure.host_conformance import (
    Adapter,
    HeartbeatAdapter,
    HostFailure,
    Inconclusive,
    checks,
    run,
)


def _run_file(file: str) -> dict[str, object]:
    """Runs a Python file or a stream, and returns its global variables."""
    if file != "-" and Path(file).is_file():
        sys.path.insert(0, str(Path(file).resolve().parent))
        return runpy.run_path(file)
    # runpy opens its file twice, so it cannot read a stream.
    with tempfile.NamedTemporaryFile(suffix=".py") as copy:
        copy.write(sys.stdin.buffer.read() if file == "-" else Path(file).read_bytes())
        copy.flush()
        return runpy.run_path(copy.name)


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the command and returns its exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m tenure.host_conformance",
        description="Tests a replica host, a shard host or a heartbeat lease for conformance.",
        epilog="Exit status 1: a check failed or was inconclusive.",
    )
    parser.add_argument(
        "adapter",
        metavar="FILE[:NAME]",
        help="Python file (- for standard input), and its adapter's variable (default: adapter)",
    )
    parser.add_argument(
        "--only", default="", help="run only the checks whose names contain this string"
    )
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=float,
        default=TIMEOUT_S,
        help=f"limit for each step, such as an election (default: {TIMEOUT_S:g})",
    )
    options = parser.parse_args(arguments)
    file, _, name = options.adapter.partition(":")
    if file != "-" and not (Path(file).is_file() or Path(file).is_fifo()):
        parser.error(f"cannot load the adapter: {file} is not a file")
    adapter = _run_file(file).get(name := name or "adapter")
    if not isinstance(adapter, (Adapter, HeartbeatAdapter)):
        parser.error(
            f"cannot load the adapter: {file} must set `{name}` to an Adapter instance or a "
            "HeartbeatAdapter instance"
        )
    selected = [check for check in checks(adapter) if options.only in str(check)]
    if not selected:
        parser.error(f"--only matches none of these checks: {', '.join(map(str, checks(adapter)))}")
    failed = 0
    for check in selected:
        # The directory is kept after a failure, because it contains the logs and data.
        directory = tempfile.mkdtemp(prefix=f"tenure-{check}-")
        try:
            run(adapter, check, directory, timeout=options.timeout)
        except (HostFailure, Inconclusive) as error:
            failed += 1
            label = "FAIL " if isinstance(error, HostFailure) else "ERROR"
            sys.stdout.write(f"{label} {check}\n{textwrap.indent(str(error), ' ' * 6)}\n")
        else:
            shutil.rmtree(directory)
            sys.stdout.write(f"ok    {check}\n")
        sys.stdout.flush()
    sys.stdout.write(f"{failed} failed\n" if failed else "all checks passed\n")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
