"""The way back after a majority of a cluster's members was lost for good.

``tenure recover`` is the same from a shell; ``docs/recover.md`` says when and how to use it.
"""

from __future__ import annotations

import json
import os
from typing import TypedDict

from tenure import _core

__all__ = ["Survivor", "inspect", "recover"]


class Survivor(TypedDict):
    """Contents of a stopped member's data directory.

    Of several survivors recover the one with the largest ``last_term``, and among equal ones the
    one with the largest ``log_end``.
    """

    node: str
    """Name of the member."""
    cluster: str
    """Name of the cluster."""
    last_term: int
    """Term of the last entry of the log."""
    log_end: int
    """Index after the last entry of the log."""
    committed_end: int
    """Index after the last entry that the member knew to be committed."""
    last_token: int
    """Largest fencing token that was granted."""
    members: list[str]
    """Members of the cluster."""
    voters: list[str]
    """Those of them that vote."""
    addresses: dict[str, str]
    """Addresses of the members, by name."""
    incarnation: str
    """Number that distinguishes the cluster from others of the same name."""
    recoveries: int
    """Number of recoveries so far."""
    longest_lease_ms: int
    """Longest time for which a lease can outlive its last renewal."""


def inspect(data_dir: str | os.PathLike[str]) -> Survivor:
    """Returns what the data directory of a stopped member has. Changes nothing.

    Raises ``DataLockedError`` while the member runs.
    """
    found: Survivor = json.loads(_core.inspect_member(os.fspath(data_dir)))
    return found


def recover(
    data_dir: str | os.PathLike[str], tokens_above: int = 0, others_may_run: bool = False
) -> Survivor:
    """Makes a stopped member the only one of its cluster. Returns what it has then.

    Only for a cluster that has lost a majority of its data directories for good. Waits for
    ``longest_lease_ms`` first: the lost members may have granted locks that this one does not know.
    ``tokens_above`` is the largest token that is known to have been granted, if it is larger than
    ``last_token``. If the process ends meanwhile, the directory is as it was, or recovered.

    Raises ``MisuseError`` if the member needs no recovery, or was recovered already, and while
    another member answers at its address. ``others_may_run`` leaves the latter out, for addresses
    that belong to others by now.
    """
    found: Survivor = json.loads(
        _core.recover_member(os.fspath(data_dir), tokens_above, others_may_run)
    )
    return found
