"""Measures downtime, lost writes and split brain in Redis, under the module and under Sentinel."""

from __future__ import annotations

import statistics
import sys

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
    rounds = int(sys.argv[1])
    runs = []
    for number in range(1, rounds + 1):
        runs.append({})
        for fault, outcomes in compare(SCENARIOS, list(Manager), OUTAGE_S):
            runs[-1][fault] = outcomes
            # A median would hide a loss that occurs in one run.
            for manager, outcome in outcomes.items():
                print(f"{number}/{rounds} {fault}, {manager.value}: {outcome}", file=sys.stderr)

    for fault in SCENARIOS:
        for name, unit, field in RESULTS:
            medians = {
                manager: statistics.median(getattr(run[fault][manager], field) for run in runs)
                for manager in Manager
            }
            ours = medians.pop(Manager.TENURE)
            for manager, theirs in medians.items():
                report(f"redis: {fault}, {name}", unit, ours, manager.value, theirs, n=rounds)


if __name__ == "__main__":
    main()
