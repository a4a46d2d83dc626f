"""The ways in which a conformance check can fail."""

from __future__ import annotations

import enum

from tenure.conformance import Failure


class Mistake(enum.Enum):
    """The likely cause of a :class:`HostFailure`, with its ``summary`` and its ``remedy``."""

    NO_REPLICA_WAIT = (
        "the primary acknowledges writes without waiting for its replicas",
        "finish each permit with finish_at(offset) and acknowledge only after it has succeeded; "
        "call confirmed() only with a position that the replica has persisted",
    )
    UNGATED_WRITE = (
        "a deposed primary acknowledges writes without checking its lease",
        "get a permit from the group's gate for every write, and acknowledge the write only if "
        "its verdict is held; the role from the last promote() call may be out of date",
    )
    WRONG_POSITION = (
        "position() does not describe the data that the replica has",
        "return the epoch and offset of the end of the log; this position must include every "
        "write that the server has acknowledged or confirmed and, if persistence is fsync, only "
        "records that are on disk; apply all received records in promote()",
    )
    DIVERGED_LOG = (
        "follow() keeps records that the new primary does not have",
        "compare the epoch as well as the offset when a replica connects, and truncate its log or "
        "resynchronize it if its log has diverged from the primary's",
    )
    NOT_DETACHED = (
        "a restarted server resumes its old role instead of starting detached",
        "do not persist the role; accept no writes, and neither serve nor accept records, until "
        "follow() or promote() is called",
    )
    EARLY_COPY_FINISH = (
        "copy_finish() returns before the target has the final writes",
        "return AGAIN until the target has confirmed every write to the shards up to the given "
        "offset; on the target, confirm a batch only after finish_at() has succeeded",
    )
    INCOMPLETE_COPY = (
        "the copy omits existing data",
        "send all data of every shard after each copy_begin() call, even a repeated call, and "
        "write the data through the target group's log",
    )
    EXCESSIVE_DROP = (
        "drop_shards() deletes shards that the group still owns",
        "delete only the given ranges, and check their bounds: in C and C++ a range includes its "
        "last shard. A target that clears old data before a copy must clear only the copied ranges",
    )

    def __init__(self, summary: str, remedy: str) -> None:
        self.summary = summary
        self.remedy = remedy


class HostFailure(Failure):
    """Raised if the host has broken a guarantee. ``mistake`` is the likely cause."""

    def __init__(self, mistake: Mistake, evidence: str) -> None:
        super().__init__(mistake, evidence)
        self.mistake = mistake
        self.evidence = evidence

    def __str__(self) -> str:
        mistake = self.mistake
        return f"likely mistake: {mistake.summary}\nremedy: {mistake.remedy}\n{self.evidence}"


class Inconclusive(Exception):
    """Raised if a check could not be completed, for example because a server did not start.

    No guarantee was found to be broken. The cause may be the host, the adapter or a slow machine.
    """
