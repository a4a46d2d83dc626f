"""The checker of acknowledged writes rejects the histories that it is meant to reject."""

from __future__ import annotations

import pytest
from history import (
    MAJORITY_WARNING,
    Write,
    check_gates,
    check_promotion,
    lost,
    split_brain,
    two_primaries_s,
)


def write(at, server="a", epoch=1, **fields):
    return Write(server, epoch, at, sent=at, acknowledged=at, **fields)


def event(max_loss_ms, kind="failover", reason=""):
    return {"kind": kind, "token": 2, "max_loss_ms": max_loss_ms, "reason": reason, "text": ""}


def test_checker_detects_split_brain_and_lost_writes():
    one = Write("a", 1, "k1", 1.0, 1.1)
    two = Write("b", 2, "k2", 2.0, 2.1)
    assert split_brain([one, two]) == []
    # Sent before epoch 2's first acknowledgement, so not provably a violation.
    overlapping = Write("a", 1, "k3", 2.05, 2.2)
    late = Write("a", 1, "k4", 2.15, 2.2)
    again = Write("a", 3, "k5", 3.0, 3.1)
    writes = [one, two, overlapping, late, again]
    assert split_brain(writes) == [late]
    assert two_primaries_s(writes) == pytest.approx(0.05)
    assert lost(writes, {"k1", "k2", "k4", "k5"}) == [overlapping]


def test_overlapping_gates_and_shared_epochs_are_detected():
    check_gates([write(1), write(2, "b", 2)])
    with pytest.raises(AssertionError, match="two gates"):
        check_gates([write(1), write(2, "b", 2), write(3)])
    with pytest.raises(AssertionError, match="in epoch 1"):
        check_gates([write(1), write(2, "b")])


@pytest.mark.parametrize("claim", [event(0), event(7000), event(None, "handed_over")])
def test_understated_loss_is_detected(claim):
    with pytest.raises(AssertionError, match="2 writes"):
        check_promotion(claim, [], [write(1), write(9)])


def test_loss_of_a_write_that_a_majority_had_needs_a_warning():
    writes = [write(1, is_confirmed=True)]
    assert check_promotion(event(7000, reason=MAJORITY_WARNING), [], writes) == []
    with pytest.raises(AssertionError, match="despite a majority"):
        check_promotion(event(7000), [], writes)
