"""Checks a history of acknowledged writes for split brain and data loss."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Write:
    """An acknowledged write. Times are from this process's monotonic clock."""

    server: str
    epoch: int
    key: str
    sent: float
    acknowledged: float


@dataclass
class Verdict:
    """Violations that the checker has found in a history."""

    # Acknowledged writes that were sent after a higher epoch had acknowledged a write.
    split_brain: list[Write] = field(default_factory=list)
    lost: list[Write] = field(default_factory=list)


def check(history: list[Write], survived: Collection[str]) -> Verdict:
    """Checks a history. ``survived`` is the set of keys found on the final primary."""
    first: dict[int, float] = {}
    for write in history:
        first[write.epoch] = min(first.get(write.epoch, write.acknowledged), write.acknowledged)
    # Time of the first acknowledgement under a higher epoch, by epoch.
    after: dict[int, float] = {}
    soonest = float("inf")
    for epoch in sorted(first, reverse=True):
        after[epoch] = soonest
        soonest = min(soonest, first[epoch])
    return Verdict(
        [w for w in history if w.sent > after[w.epoch]],
        [w for w in history if w.key not in survived],
    )
