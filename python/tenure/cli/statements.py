"""``tenure exec``: executes administrative statements."""

from __future__ import annotations

import argparse
import concurrent.futures
import contextlib
import signal
import sys
from collections.abc import Iterator

import tenure
from tenure.cli.common import connect
from tenure.cli.output import Output, printable
from tenure.cli.signals import exit_by_signal
from tenure.statements import StatementResult, Statements

BLOCK_TERMINATORS = ("COMMIT", "ROLLBACK")
"""Statements that end a transaction block."""
LAG_POLL_INTERVAL = 2.0
"""Interval between checks for lagging catalog hosts, in seconds."""


def arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "docs/statements.md lists the statements. Examples: tenure exec 'SHOW LOCKS' ; "
        "tenure exec \"SHOW WAITERS LIKE 'orders/%'\" ; tenure exec 'DRAIN NODE db-1'. Execution "
        "stops at the first error."
    )
    parser.add_argument(
        "statements",
        metavar="STATEMENT",
        nargs="*",
        help="one statement per argument (default: one per line of standard input)",
    )


def run(args: argparse.Namespace, out: Output) -> int:
    """Executes the statements in order."""
    lines = args.statements or input_lines()
    if args.statements and args.statements[0].isalpha() and not is_complete(args.statements[0]):
        lines = [" ".join(args.statements)]  # A single unquoted statement.
    in_block = False
    with connect(args) as client:
        statements = client.admin.statements()
        for line in lines:
            try:
                result = execute_interruptibly(client, statements, line)
            except tenure.Error:
                if len(args.statements) != 1 and lines != [line]:
                    text = f"stopped at this statement: {printable(line.strip())}"
                    print(f"tenure: {text}", file=sys.stderr)
                raise
            if result.notice:
                print(f"tenure: {printable(result.notice)}", file=sys.stderr)
            if result.columns:
                out.table(result.dicts(), result.columns, "no rows")
            else:
                out.value({"tag": result.tag}, result.tag)
            in_block = (in_block or result.tag == "BEGIN") and result.tag not in BLOCK_TERMINATORS
    if in_block:
        print("tenure: transaction discarded: COMMIT is missing", file=sys.stderr)
    return int(in_block)


def input_lines() -> Iterator[str]:
    """Returns the lines of standard input, skipping blank lines and comments."""
    if sys.stdin.isatty():
        print("tenure: enter one statement per line; press Ctrl-D to exit", file=sys.stderr)
    return (line for line in sys.stdin if line.strip() and not line.lstrip().startswith("--"))


def is_complete(word: str) -> bool:
    """Returns whether a single word is a complete statement."""
    return word.upper() in {"BEGIN", *BLOCK_TERMINATORS}


def report_lagging_hosts(
    client: tenure.Node, future: concurrent.futures.Future[StatementResult]
) -> None:
    """Reports, at most once, the catalog hosts that a slow statement is waiting for."""
    lagging = ""
    while not lagging and not concurrent.futures.wait([future], timeout=LAG_POLL_INTERVAL).done:
        with contextlib.suppress(tenure.Error):
            changes = client.admin.execute("SHOW CHANGES").dicts()
            lagging = next((row["pending_hosts"] for row in changes if row["pending_hosts"]), "")
    if lagging and not future.done():
        print(
            f"tenure: waiting for {printable(lagging)} to apply a catalog change", file=sys.stderr
        )


def execute_interruptibly(
    client: tenure.Node, statements: Statements, line: str
) -> StatementResult:
    """Executes a statement on a worker thread, so that Ctrl-C takes effect immediately."""
    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        future = pool.submit(statements.execute, line)
        pool.submit(report_lagging_hosts, client, future)
        try:
            while not concurrent.futures.wait([future], timeout=0.2).done:
                pass
        except KeyboardInterrupt:
            text = "interrupted: the statement may still take effect; check SHOW CHANGES"
            print(f"tenure: {text}", file=sys.stderr, flush=True)
            exit_by_signal(signal.SIGINT)
            raise
        return future.result()
