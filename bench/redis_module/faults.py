"""Measures downtime, lost writes and split brain in Redis, under the module and under Sentinel."""

from __future__ import annotations

from redis_faults import SCENARIOS, compare
from redis_group import Manager
from report import report

OUTAGE_S = 12.0
# The name, the unit and the field of `Outcome` for each result.
RESULTS = (
    ("downtime", "s", "downtime_s"),
    ("acknowledged writes lost", "writes", "lost"),
    ("writes lost despite WAIT 1", "writes", "confirmed_lost"),
    ("time with two primaries", "s", "two_primaries_s"),
)


def main() -> None:
    for fault, outcomes in compare(SCENARIOS, list(Manager), OUTAGE_S):
        ours = outcomes.pop(Manager.TENURE)
        for name, unit, field in RESULTS:
            for manager, theirs in outcomes.items():
                value, ref = getattr(ours, field), getattr(theirs, field)
                report(f"redis: {fault}, {name}", unit, value, manager.value, ref)


if __name__ == "__main__":
    main()
