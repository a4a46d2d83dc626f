"""Recovery from permanent quorum loss, using one surviving member.

``tenure recover`` is the command-line equivalent. ``docs/operations/recover.md`` describes the
procedure.
"""

from __future__ import annotations

import json
import os
from typing import TypedDict

from tenure import _core

__all__ = ["Survivor", "inspect", "recover"]


class Survivor(TypedDict):
    """Summary of a stopped member's data directory.

    If several members survive, recover the one with the highest ``last_term``. Break ties by the
    highest ``log_end``.
    """

    node: str
    """Name of the member."""
    cluster: str
    """Name of the cluster."""
    last_term: int
    """Raft term of the last log entry."""
    log_end: int
    """Index after the last log entry."""
    committed_end: int
    """Index after the last entry that the member knew to be committed."""
    last_token: int
    """Highest fencing token granted."""
    members: list[str]
    """Members of the cluster."""
    voters: list[str]
    """Voting members."""
    addresses: dict[str, str]
    """Addresses of the members, by name."""
    incarnation: str
    """ID of this incarnation of the cluster. It distinguishes clusters with the same name."""
    recoveries: int
    """Number of recoveries so far."""
    longest_lease_ms: int
    """Maximum time for which a lease can remain valid after its last renewal."""


def inspect(data_dir: str | os.PathLike[str]) -> Survivor:
    """Summarizes a stopped member's data directory without modifying it.

    Raises ``DataLockedError`` if the member is running.
    """
    survivor: Survivor = json.loads(_core.inspect_member(os.fspath(data_dir)))
    return survivor


def recover(
    data_dir: str | os.PathLike[str], tokens_above: int = 0, skip_member_check: bool = False
) -> Survivor:
    """Makes a stopped member the only member of its cluster, and returns its new state.

    Use it only if a majority of the data directories is permanently lost. The lost members may have
    granted locks that the survivor has no record of. The call therefore first waits for
    ``longest_lease_ms``, but at least for the default session TTL of 10 s, so that those locks can
    expire. If you know of a granted token higher than ``last_token``, pass it as ``tokens_above``.
    Recovery is atomic: after a crash the directory is either unchanged or recovered.

    Raises ``MisuseError`` if the member needs no recovery or was already recovered. The same error
    is raised if another member's address accepts connections, because that member may still be
    running. If those addresses now belong to unrelated processes, pass ``skip_member_check=True``.
    """
    survivor: Survivor = json.loads(
        _core.recover_member(os.fspath(data_dir), tokens_above, skip_member_check)
    )
    return survivor
