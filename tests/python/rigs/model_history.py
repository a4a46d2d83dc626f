"""Checks the writes to a group of model hosts against the group's events.

Times come from the monotonic clock, which all processes of a machine share.
"""

from __future__ import annotations

import dataclasses
import itertools
from collections import defaultdict
from typing import Any

from model_host import Record

MAJORITY_WARNING = "writes confirmed by a majority may be lost"


@dataclasses.dataclass(frozen=True)
class Write:
    """A write that a gate admitted."""

    value: int
    server: str
    epoch: int
    open_from: float
    """The epoch began no later than this."""
    open_until: float
    """The epoch ended no earlier than this."""
    acknowledged: float | None = None
    has_majority: bool = False


def missing_from(log: list[Record], writes: list[Write]) -> list[Write]:
    values = {record.value for record in log}
    return [write for write in writes if write.value not in values]


def check_gates(writes: list[Write]) -> None:
    """Asserts that each epoch had one primary, whose gate closed before the next one opened."""
    by_epoch = defaultdict(list)
    for write in writes:
        by_epoch[write.epoch].append(write)
    for epoch, admitted in by_epoch.items():
        servers = {write.server for write in admitted}
        assert len(servers) == 1, f"{servers} all admitted writes in epoch {epoch}"
    for earlier, later in itertools.combinations(sorted(by_epoch), 2):
        last = max(by_epoch[earlier], key=lambda write: write.open_until)
        first = min(by_epoch[later], key=lambda write: write.open_from)
        assert last.open_until < first.open_from, f"two gates were open: {last}, {first}"


def check_promotion(event: dict[str, Any], log: list[Record], writes: list[Write]) -> list[Write]:
    """Asserts that an event does not understate its loss. Returns the writes that survived it.

    ``log`` is the log with which the winner was promoted, and ``writes`` are acknowledged writes.
    """
    earlier = [write for write in writes if write.epoch < event["token"]]
    lost = set(missing_from(log, earlier))
    bound_ms = event["max_loss_ms"] if event["kind"] == "failover" else 0
    if lost and bound_ms is not None:
        span = max(w.open_until for w in earlier) - min(w.acknowledged for w in lost)
        summary = f"{len(lost)} writes of the last {span:.1f} s were lost by: {event['text']}"
        assert bound_ms > 0, summary
        assert span * 1000 <= bound_ms, summary
        if any(write.has_majority for write in lost):
            assert MAJORITY_WARNING in event["reason"], f"despite a majority, {summary}"
    return [write for write in writes if write not in lost]
