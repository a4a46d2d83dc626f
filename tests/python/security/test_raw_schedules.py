"""Members validate schedules themselves, because a client may skip its own checks."""

from __future__ import annotations

import pytest
import rawwire as wire
from rawwire import variant


def define_schedule(cron: str, zone: str) -> bytes:
    """Encodes the operation that defines a singleton schedule with one task."""
    first = variant(0)
    task = ["", "t", [], [0, 0, 0, 0], [], 0, False, 0, ""]
    calendar = [cron, 0, 0, zone, first, first]
    policies = [0, False, [], [], first, first, 0, first, 0, {}, 0]
    lease_ms, intensity = 15_000, 1000
    runs = [lease_ms, 0, 0, None, {}, 0, first, [intensity, 0], []]
    schedule = ["s", *calendar, first, [task], *policies, *runs, False, "", {}]
    schedules, define = 1, 0
    return wire.component_op(schedules, variant(define, schedule, None, 0))


@pytest.mark.suite("integration")
def test_member_rejects_an_invalid_calendar(member):
    node, address = member
    with wire.RawConnection(address, "mallory") as client:

        def define(cron, zone):
            return client.call(wire.run_request(wire.request(0, define_schedule(cron, zone))))

        assert b"minute field" in define("61 * * * *", "UTC")
        assert b"never matches" in define("0 0 30 2 *", "UTC")
        assert b"unknown time zone" in define("@daily", "Europe/Berlln")
        assert node.admin.execute("SHOW SCHEDULES").dicts() == []
        define("@daily", "Europe/Berlin")
        assert len(node.admin.execute("SHOW SCHEDULES").dicts()) == 1
