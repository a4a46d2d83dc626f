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
from tenure.cli.signals import end_by
from tenure.statements import StatementResult, Statements

ENDS = ("COMMIT", "ROLLBACK")
"""Statements that end a block."""
PATIENCE = 2.0
"""Time between two looks at what a statement waits for, in seconds."""


def arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "docs/statements.md lists the statements. Examples: tenure exec 'SHOW LOCKS' ; "
        "tenure exec \"SHOW WAITERS LIKE 'orders/%'\" ; tenure exec 'DRAIN NODE db-1'. The first "
        "one that fails ends the command."
    )
    parser.add_argument(
        "statements",
        metavar="STATEMENT",
        nargs="*",
        help="one statement each (default: the lines of standard input)",
    )


def run(given: argparse.Namespace, out: Output) -> int:
    """Executes the statements one after the other."""
    lines = given.statements or input_lines()
    if given.statements and given.statements[0].isalpha() and not is_complete(given.statements[0]):
        lines = [" ".join(given.statements)]  # one statement, without quotes
    in_block = False
    with connect(given) as client:
        statements = client.admin.statements()
        for line in lines:
            try:
                result = interruptible(client, statements, line)
            except tenure.Error:
                if len(given.statements) != 1 and lines != [line]:
                    text = f"nothing after this statement was executed: {printable(line.strip())}"
                    print(f"tenure: {text}", file=sys.stderr)
                raise
            if result.notice:
                print(f"tenure: {printable(result.notice)}", file=sys.stderr)
            if result.columns:
                out.table(result.dicts(), result.columns, "no rows")
            else:
                out.value({"tag": result.tag}, result.tag)
            in_block = (in_block or result.tag == "BEGIN") and result.tag not in ENDS
    if in_block:
        print("tenure: nothing was changed: COMMIT is missing at the end", file=sys.stderr)
    return int(in_block)


def input_lines() -> Iterator[str]:
    """Returns the lines of standard input, skipping blank lines and comments."""
    if sys.stdin.isatty():
        print("tenure: one statement a line; Ctrl-D ends", file=sys.stderr)
    return (line for line in sys.stdin if line.strip() and not line.lstrip().startswith("--"))


def is_complete(word: str) -> bool:
    """Returns whether a single word is a statement."""
    return word.upper() in {"BEGIN", *ENDS}


def name_late_hosts(
    client: tenure.Node, answer: concurrent.futures.Future[StatementResult]
) -> None:
    """Says once which hosts of the catalog a statement waits for, if it takes long."""
    late = ""
    while not late and not concurrent.futures.wait([answer], timeout=PATIENCE).done:
        with contextlib.suppress(tenure.Error):
            changes = client.admin.execute("SHOW CHANGES").dicts()
            late = next((row["waits_for"] for row in changes if row["waits_for"]), "")
    if late and not answer.done():
        print(f"tenure: waits for {printable(late)} to follow a change", file=sys.stderr)


def interruptible(client: tenure.Node, statements: Statements, line: str) -> StatementResult:
    """Executes a statement on a thread of its own, so that Ctrl-C need not wait for the cluster."""
    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        answer = pool.submit(statements.execute, line)
        pool.submit(name_late_hosts, client, answer)
        try:
            while not concurrent.futures.wait([answer], timeout=0.2).done:
                pass
        except KeyboardInterrupt:
            text = "interrupted: what was asked for may still happen, or has (SHOW CHANGES)"
            print(f"tenure: {text}", file=sys.stderr, flush=True)
            end_by(signal.SIGINT)
            raise
        return answer.result()
