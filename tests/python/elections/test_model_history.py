"""The checker of the election tests rejects the histories that it is meant to reject."""

from __future__ import annotations

import pytest
from model_history import MAJORITY_WARNING, Write, check_gates, check_promotion


def write(at, server="a", epoch=1, **fields):
    return Write(at, server, epoch, open_from=at, open_until=at, acknowledged=at, **fields)


def event(max_loss_ms, kind="failover", reason=""):
    return {"kind": kind, "token": 2, "max_loss_ms": max_loss_ms, "reason": reason, "text": ""}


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
    writes = [write(1, has_majority=True)]
    assert check_promotion(event(7000, reason=MAJORITY_WARNING), [], writes) == []
    with pytest.raises(AssertionError, match="despite a majority"):
        check_promotion(event(7000), [], writes)
