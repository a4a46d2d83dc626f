"""``tenure recover``: recovers from permanent quorum loss, using one surviving member."""

from __future__ import annotations

import argparse
import sys

from tenure import recovery
from tenure.cli.output import Output, printable


def arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "Use this only if a majority of the data directories is permanently lost. The other "
        "members can never rejoin with their existing directories, and are shut down if they are "
        "running. Stop the member first, and follow docs/recover.md. Exit status 1: the recovery "
        "failed and the directory is unchanged."
    )
    parser.add_argument(
        "--data-dir", metavar="DIR", required=True, help="the surviving member's data directory"
    )
    parser.add_argument(
        "--inspect",
        action="store_true",
        help="only show the directory's state, to find the most up-to-date survivor",
    )
    parser.add_argument(
        "--tokens-above",
        metavar="N",
        type=int,
        default=0,
        help="highest fencing token known to have been issued, if higher than the survivor's",
    )
    parser.add_argument(
        "--others-may-run",
        action="store_true",
        help="proceed even if another member's address responds, because it now belongs to an "
        "unrelated process",
    )


def _lines(survivor: recovery.Survivor) -> list[str]:
    committed = survivor["committed_end"] - 1 if survivor["committed_end"] else "none"
    return [
        f"node {printable(survivor['node'])} of cluster {printable(survivor['cluster'])}, "
        f"incarnation {survivor['incarnation']}",
        (
            f"last entry: term {survivor['last_term']}, index {survivor['log_end'] - 1} "
            f"(committed: {committed})"
        ),
        f"last token: {survivor['last_token']}",
        f"members: {printable(' '.join(survivor['members']))}",
    ]


def run(args: argparse.Namespace, out: Output) -> int:
    """Inspects or recovers a member."""
    survivor = recovery.inspect(args.data_dir)
    if args.inspect:
        out.value(survivor, _lines(survivor))
        return 0
    if survivor["longest_lease_ms"]:
        seconds = survivor["longest_lease_ms"] / 1000
        others = printable(", ".join(m for m in survivor["members"] if m != survivor["node"]))
        if others:
            print(
                f"tenure: this permanently removes {others}; any that are still running will be "
                "shut down. Press Ctrl-C to cancel",
                file=sys.stderr,
            )
        out.progress(f"waiting {seconds:.0f} s for leases granted by the lost members to expire")
    recovered = recovery.recover(args.data_dir, args.tokens_above, args.others_may_run)
    out.progress_done()
    name = printable(recovered["node"])
    out.value(
        recovered,
        [
            *_lines(recovered),
            (
                f"{name} is now the only member; do not recover any other. Start it as before, "
                "then add members with empty data directories and `seeds` instead of `peers`"
            ),
            (
                "replica groups have no primary until you compare `tenure group` and `tenure "
                "shards` with the data on the servers, and run `tenure shards confirm`"
            ),
        ],
    )
    return 0
