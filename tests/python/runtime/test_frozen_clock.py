"""Applications whose tests freeze Python's clocks, as ``freezegun`` does."""

from __future__ import annotations

import pytest

FROZEN = """
import sys, time, tenure
time.monotonic = lambda: 0.0
with tenure.Node() as node:
    grant = node.acquire("k")
    leadership = node.election("e").campaign()
    print(eval(sys.argv[1]), flush=True)
"""


@pytest.mark.parametrize("wait", ["grant.lost.wait(0.1)", "leadership.stop.wait(0.1)"])
def test_wait_times_out_with_a_frozen_clock(start, wait):
    start(FROZEN, wait).expect("False")
