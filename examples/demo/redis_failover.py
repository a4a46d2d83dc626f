"""Runs the same faults against real Redis servers, under stock Sentinel and under the module."""

from __future__ import annotations

import sys

from output import Checks, conclude, echo
from redis_faults import FAILOVERS, compare, lagging_switchover, switchover
from redis_group import FAILURE_TIMEOUT_MS, Manager

OUTAGE_S = 8.0


def main() -> int:
    echo(
        "Three unmodified Redis servers run under stock Sentinel, and three more with the Tenure "
        f"module. Both detect a failure after {FAILURE_TIMEOUT_MS // 1000} s. Each machine has two "
        "clients that follow the primary, and one of them confirms each write with WAIT 1. After "
        "each fault, all acknowledged writes are read back. This takes about two minutes."
    )
    checks = Checks()
    for fault, outcomes in compare(FAILOVERS, [Manager.SENTINEL, Manager.TENURE], OUTAGE_S):
        echo()
        echo(fault.capitalize())
        for manager, outcome in outcomes.items():
            echo(
                f"    {manager.value:8}  lost {outcome.lost:4} of {outcome.acknowledged:4} writes, "
                f"{outcome.confirmed_lost:3} of {outcome.confirmed:4} with WAIT 1; "
                f"two primaries for {outcome.two_primaries_s:4.1f} s"
            )
        ours = outcomes[Manager.TENURE]
        checks.expect(ours.two_primaries_s == 0, "with Tenure, there were never two primaries")
        if FAILOVERS[fault].fault in (switchover, lagging_switchover):
            checks.expect(ours.lost == 0, "with Tenure, no write was lost")
        else:
            checks.expect(ours.confirmed_lost == 0, "with Tenure, no write with WAIT 1 was lost")
    echo()
    echo(
        "Redis replicates asynchronously, so any failover can lose writes that were not confirmed "
        "with WAIT. docs/operations/redis.md lists the limits."
    )
    return conclude(checks.failed == 0)


if __name__ == "__main__":
    sys.exit(main())
