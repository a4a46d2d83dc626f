"""``tenure recover``: recovers from permanent quorum loss, using one surviving member."""

from __future__ import annotations

import argparse
import sys

from tenure import recovery
from tenure.cli.output import Output, printable


def arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "Only after a majority of the data directories was lost for good: the members that are "
        "left out can never come back with theirs, and end if they run. The member must not run. "
        "docs/recover.md has all steps. Exit status 1 when it was not done; then the directory is "
        "as it was."
    )
    parser.add_argument(
        "--data-dir", metavar="DIR", required=True, help="data directory of the survivor"
    )
    parser.add_argument(
        "--inspect",
        action="store_true",
        help="only show what the directory knows, to find the survivor that knows most",
    )
    parser.add_argument(
        "--tokens-above",
        metavar="N",
        type=int,
        default=0,
        help="largest fencing token that is known to have been given, if the survivor lacks it",
    )
    parser.add_argument(
        "--others-may-run",
        action="store_true",
        help="go on although somebody answers at another member's address, who is no member",
    )


def _lines(found: recovery.Survivor) -> list[str]:
    applied = found["committed_end"] - 1 if found["committed_end"] else "none"
    return [
        f"node {printable(found['node'])} of cluster {printable(found['cluster'])}, "
        f"incarnation {found['incarnation']}",
        f"last entry: term {found['last_term']}, index {found['log_end'] - 1} (applied: {applied})",
        f"last token: {found['last_token']}",
        f"members: {printable(' '.join(found['members']))}",
    ]


def run(given: argparse.Namespace, out: Output) -> int:
    """Inspects or recovers a member."""
    found = recovery.inspect(given.data_dir)
    if given.inspect:
        out.value(found, _lines(found))
        return 0
    if found["longest_lease_ms"]:
        seconds = found["longest_lease_ms"] / 1000
        others = printable(", ".join(m for m in found["members"] if m != found["node"]))
        if others:
            print(
                f"tenure: this gives up {others} for good, and ends them if they run. Ctrl-C calls "
                "it off",
                file=sys.stderr,
            )
        out.progress(f"waiting {seconds:.0f} s for leases that the lost members may have given")
    recovered = recovery.recover(given.data_dir, given.tokens_above, given.others_may_run)
    out.progress_done()
    name = printable(recovered["node"])
    out.value(
        recovered,
        [
            *_lines(recovered),
            f"{name} is the only member now: recover no other one. Start it as before, then let "
            "others join with empty directories, and `seeds` instead of `peers`",
            "if the cluster has shards: compare `tenure shards` with the servers, then "
            "`tenure shards confirm`",
        ],
    )
    return 0
