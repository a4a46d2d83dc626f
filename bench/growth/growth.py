"""Checks that no cost grows faster than its work.

Each feature runs at two sizes, in a new process. At ten times the size, a phase that takes more
than 50 ms of CPU time may cost 15 times as much, or 3 times if its number of calls is fixed. The
time includes that of the servers and commands. Exits with 1 if a phase costs more.
"""

from __future__ import annotations

import argparse
import fnmatch
import gc
import json
import logging
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from features import FEATURES
from report import report
from trial import Trial

FACTOR = 10
NOTICEABLE_S = 0.05
GROWING_LIMIT, FIXED_LIMIT = 15, 3
ROUNDS = int(os.environ.get("ROUNDS", "3"))

Phases = dict[str, tuple[float, bool]]


def run_trial(name: str, size: int, data: Path) -> None:
    logging.getLogger("tenure").setLevel(logging.ERROR)
    # As in timeit: a full collection takes 20 ms or more, in whichever phase it happens to start.
    gc.disable()
    with Trial(data, FEATURES[name].engine, size) as trial:
        trial.open()
        FEATURES[name].run(trial)
    print(json.dumps(trial.phases))


def measure(name: str, size: int, data: Path, best: Phases) -> None:
    """Runs a trial, and keeps the lowest time of each phase in `best`."""
    with tempfile.TemporaryDirectory(dir=data) as directory:
        command = [sys.executable, __file__, directory, f"--trial={size}", name]
        for phase, result in json.loads(subprocess.check_output(command)).items():
            best[phase] = min(tuple(result), best.get(phase, tuple(result)))


def excessive(small: Phases, large: Phases) -> list[str]:
    return [
        phase
        for phase, (seconds, fixed) in large.items()
        if seconds > max(NOTICEABLE_S, small[phase][0] * (FIXED_LIMIT if fixed else GROWING_LIMIT))
    ]


def check(name: str, data: Path) -> list[str]:
    """Reports the phases of a feature, and returns those that grow too fast."""
    size, small, large, rounds = FEATURES[name].size, {}, {}, 0
    # Noise only adds time, so only a failure needs another round.
    while rounds == 0 or (excessive(small, large) and rounds < ROUNDS):
        measure(name, size, data, small)
        measure(name, FACTOR * size, data, large)
        rounds += 1
    for phase, (seconds, fixed) in large.items():
        reference = f"at size {size}" + (", with the same calls" if fixed else "")
        small_ms = small[phase][0] * 1e3
        report(f"growth.{name}.{phase}", "ms", seconds * 1e3, reference, small_ms, n=rounds)
    return [f"{name}.{phase}" for phase in excessive(small, large)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", type=Path, help="a directory for the nodes' data")
    parser.add_argument("features", help="comma-separated patterns, such as 'locks.*,*.memory'")
    parser.add_argument("--trial", type=int, metavar="SIZE", help="run one feature, at this size")
    options = parser.parse_args()
    if options.trial:
        run_trial(options.features, options.trial, options.data)
        return
    patterns = options.features.split(",")
    names = [name for name in FEATURES if any(fnmatch.fnmatch(name, each) for each in patterns)]
    if failed := [phase for name in names for phase in check(name, options.data)]:
        sys.exit(f"growth: these phases grow faster than their work: {', '.join(failed)}")


if __name__ == "__main__":
    main()
