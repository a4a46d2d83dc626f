"""The seed of the random tests, and a command line that runs one seed after another."""

from __future__ import annotations

import argparse
import itertools
import os
import random
import shutil
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from pathlib import Path

SEED = int(os.environ.get("TENURE_SEED", "1"))
"""Fixed in ``make test``, and new in each ``make test-all``."""


def sweep(run: Callable[[int, Path], None], description: str, *arguments: str) -> int:
    """Calls ``run(seed, directory)`` until the time is up, even after a failure.

    ``arguments`` are those that the program has consumed. Returns the exit status.
    """
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30), help="first seed")
    parser.add_argument("--minutes", type=float, default=0, help="start seeds for this long")
    options = parser.parse_args()
    start = time.monotonic()
    failed = []
    for seed in itertools.count(options.seed):
        directory = Path(tempfile.mkdtemp(prefix=f"tenure-seed-{seed}-"))
        try:
            run(seed, directory)
        except Exception:
            traceback.print_exc()
            print(f"seed {seed} failed; its logs are in {directory}", flush=True)
            failed.append(seed)
        else:
            shutil.rmtree(directory)
        if time.monotonic() >= start + 60 * options.minutes:
            break
    count = seed + 1 - options.seed
    name = " ".join([Path(sys.argv[0]).name, *arguments])
    program = " ".join([os.path.relpath(sys.executable), sys.argv[0], *arguments])
    failures = " ".join(f"{seed}..{seed + 1}" for seed in failed)
    print(
        f"RESULT {'failed' if failed else 'passed'} {name}: "
        f"{count} {'seed' if count == 1 else 'seeds'} from {options.seed}, "
        f"in {(time.monotonic() - start) / 60:.0f} minutes"
        + (f"; failed: {failures}" if failed else "")
    )
    for seed in failed:
        print(f"REPLAY {program} --seed {seed}")
    return int(bool(failed))
