"""Checks a history of writes for split brain and data loss.

Times come from the monotonic clock, which all processes of a machine share. No check depends on how
long a request or a response takes, so a slow machine cannot cause a violation.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Hashable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

MAJORITY_WARNING = "writes confirmed by a majority may be lost"


@dataclass(eq=False)
class Write:
    """A write that a server has admitted."""

    server: str
    epoch: int
    key: Hashable
    sent: float
    acknowledged: float | None = None
    is_confirmed: bool = False
    """Whether a majority of the group had the write."""
    gate_open: Sequence[float] | None = None
    """``open_from`` and ``open_until``, if the server knows them better than its client."""

    @property
    def open_from(self) -> float:
        """The epoch began no later than this."""
        return self.gate_open[0] if self.gate_open else self.acknowledged

    @property
    def open_until(self) -> float:
        """The epoch ended no earlier than this."""
        return self.gate_open[1] if self.gate_open else self.sent


def by_epoch(writes: Iterable[Write]) -> dict[int, list[Write]]:
    epochs = defaultdict(list)
    for write in writes:
        epochs[write.epoch].append(write)
    return epochs


def split_brain(writes: Sequence[Write]) -> list[Write]:
    """Returns the writes whose epoch had not ended when a higher one began."""
    # When the first of the higher epochs began, by epoch.
    superseded: dict[int, float] = {}
    soonest = float("inf")
    for epoch, admitted in sorted(by_epoch(writes).items(), reverse=True):
        superseded[epoch] = soonest
        soonest = min(soonest, *(write.open_from for write in admitted))
    return [write for write in writes if write.open_until > superseded[write.epoch]]


def two_primaries_s(writes: Sequence[Write]) -> float:
    """Returns how long primaries kept acknowledging writes after a successor had done so."""
    return sum(
        max(write.acknowledged for write in late) - min(write.sent for write in late)
        for late in by_epoch(split_brain(writes)).values()
    )


def lost(writes: Iterable[Write], kept: Container[Hashable]) -> list[Write]:
    """Returns the writes whose keys are not among those of the surviving primary."""
    return [write for write in writes if write.key not in kept]


def check_gates(writes: Sequence[Write]) -> None:
    """Asserts that each epoch had one primary, whose gate closed before the next one opened."""
    for epoch, admitted in by_epoch(writes).items():
        servers = {write.server for write in admitted}
        assert len(servers) == 1, f"{servers} all admitted writes in epoch {epoch}"
    late = split_brain(writes)
    assert not late, f"two gates were open during {late[-1]}"


def check_promotion(
    event: dict[str, Any], kept: Container[Hashable], writes: list[Write]
) -> list[Write]:
    """Asserts that an event does not understate its loss. Returns the writes that survived it.

    ``kept`` has the keys with which the winner was promoted. ``writes`` are acknowledged writes.
    """
    earlier = [write for write in writes if write.epoch < event["token"]]
    missing = set(lost(earlier, kept))
    bound_ms = event["max_loss_ms"] if event["kind"] == "failover" else 0
    if missing and bound_ms is not None:
        span = max(w.open_until for w in earlier) - min(w.acknowledged for w in missing)
        summary = f"{len(missing)} writes of the last {span:.1f} s were lost by: {event['text']}"
        assert bound_ms > 0, summary
        assert span * 1000 <= bound_ms, summary
        if any(write.is_confirmed for write in missing):
            assert MAJORITY_WARNING in event["reason"], f"despite a majority, {summary}"
    return [write for write in writes if write not in missing]
