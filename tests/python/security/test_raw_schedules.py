"""Members validate schedules themselves, because a client may skip its own checks."""

from __future__ import annotations

import pytest
import rawwire as wire
from rawwire import number, option, sequence, text


def define_schedule(cron: str, zone: str) -> bytes:
    """Encodes the operation that defines a singleton schedule with one task."""

    def zeros(count: int) -> bytes:
        """Encodes fields that are each 0, false, empty, absent or the first variant."""
        return bytes(count)

    task = text("") + text("t") + zeros(10)
    calendar = text(cron) + zeros(2) + text(zone) + zeros(2)
    lease_ms, intensity = number(15_000), number(1000)
    policies = zeros(11) + lease_ms + zeros(6) + intensity + zeros(5)
    schedule = text("s") + calendar + option(number(0)) + sequence([task]) + policies
    component, schedules, define = number(15), number(1), number(0)
    return component + schedules + define + schedule + option(None) + number(0)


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
