"""Runs the simulators with consecutive seeds, and continues after a failure.

Each runs a fixed number of seeds, which are the same on every machine, or for a given time.
Prints the seeds of each simulator, and a command that replays each failure. The exit status is 1 if
a seed has failed. src/testing/sweep.rs is the other half.
"""

from __future__ import annotations

import argparse
import dataclasses
import json
import math
import os
import re
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
LOGS = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "simulations"
CARGO_TEST = ["cargo", "test", "--profile", "sim", "--tests"]
SEED_TIMEOUT = 1200.0
"""Seconds without output after which a seed counts as hung."""
MAX_FAILURES = 20
"""A simulator that fails this often is broken, and further logs would only fill the disk."""


@dataclasses.dataclass(frozen=True)
class Simulator:
    """A test that calls ``sweep``."""

    test: str
    seeds: int
    """The number of seeds without a time limit."""
    share: int = 1
    """Its share of a time limit."""


# Most defects were found by the first two, which get half of the time. The longest start first.
SIMULATORS = {
    "groups": Simulator(
        "sim::replication::liveness::group_serves_although_servers_never_return", 8_000, 20
    ),
    "orchestrator": Simulator(
        "orchestrator::fault_injection::guarantees_hold_under_faults", 10_000, 12
    ),
    "deployment": Simulator("sim::deployment::tests::random_faults_leave_the_core_live", 12, 6),
    "lingering": Simulator(
        "sim::deployment::tests::random_lingering_faults_lose_no_more_than_claimed", 12, 3
    ),
    "rollbacks": Simulator(
        "sim::deployment::tests::tokens::tokens_increase_after_an_unnoticed_rollback", 50, 1
    ),
    "maintenance": Simulator(
        "sim::deployment::tests::maintenance::random_operations_cost_nothing", 6, 3
    ),
    "workers": Simulator(
        "sim::deployment::tests::workers::handlers_run_once_through_random_outages", 50, 4
    ),
    "three-members": Simulator("sim::runs::three_members", 20, 2),
    "five-members": Simulator("sim::runs::five_members", 10, 2),
    "shards": Simulator(
        "sim::replication::migrations_complete_or_roll_back_at_every_crash_point", 400, 2
    ),
    "clock-drift": Simulator("sim::runs::unbounded_clock_drift", 10),
    "restarts": Simulator("sim::runs::single_member_restarts_faster_than_leases_expire", 50),
    "sessions": Simulator("sim::sessions::holders_keep_what_they_were_promised", 2_000),
    "holder": Simulator(
        "node::session::holder::tests::random::"
        "holders_keep_their_promises_whatever_the_order_of_inputs",
        5_000,
    ),
    "catalog": Simulator("sim::catalog::hosts_use_at_most_two_adjacent_versions", 500),
    "jobs": Simulator("orchestrator::progress::due_job_starts_or_is_reported", 400, 2),
    "acl": Simulator(
        "sim::deployment::tests::missing_acl::"
        "random_faults_open_no_cluster_in_which_a_file_is_missing",
        12,
    ),
    "clocks": Simulator(
        "sim::deployment::tests::wrong_clocks::job_runs_although_one_clock_is_hours_off", 12
    ),
}


@dataclasses.dataclass
class Result:
    """What the processes of one simulator have done."""

    seeds: range
    cpu_seconds: float = 0.0
    failures: list[range] = dataclasses.field(default_factory=list)


def build() -> dict[str, str]:
    """Builds the tests, and returns the binary of each."""
    subprocess.run([ROOT / "scripts/progress.sh", *CARGO_TEST, "--no-run"], cwd=ROOT, check=True)
    listing = [*CARGO_TEST, "-q", "--no-run", "--message-format=json"]
    messages = map(json.loads, subprocess.check_output(listing, cwd=ROOT).splitlines())
    binaries = [m["executable"] for m in messages if m.get("executable") and m["profile"]["test"]]
    return {
        line.removesuffix(": test"): binary
        for binary in binaries
        for line in subprocess.check_output([binary, "--list"], text=True).splitlines()
    }


def run_process(command: list[str], seeds: range, seconds: float, log: Path) -> Result:
    """Runs seeds until one fails or the time is up."""
    variables = {"TENURE_SEEDS": f"{seeds.start}..{seeds.stop}"}
    if seconds != math.inf:
        variables["TENURE_SECONDS"] = str(math.ceil(seconds))
    with log.open("w") as output:
        process = subprocess.Popen(
            command, cwd=ROOT, env=os.environ | variables, stdout=output, stderr=output
        )
    has_ended = threading.Event()

    def kill_if_hung() -> None:
        while not has_ended.wait(60):
            # Each seed prints a line when it starts.
            if time.time() > log.stat().st_mtime + SEED_TIMEOUT:
                process.kill()

    threading.Thread(target=kill_if_hung, daemon=True).start()
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    has_ended.set()
    text = log.read_text(errors="replace")
    started = re.findall(r"TENURE_SEEDS=(\d+)\.\.", text)
    if not started:
        raise SystemExit(f"cannot simulate: {' '.join(command)} ran no seed; see {log}")
    result = Result(range(seeds.start, int(started[-1]) + 1), usage.ru_utime + usage.ru_stime)
    if process.returncode != 0:
        # After the last seed, a test checks what the seeds have covered together.
        result.failures.append(result.seeds if "the sweep has ended" in text else result.seeds[-1:])
        print("\n".join(line[:300] for line in text.splitlines()[-15:]), f"\nsee {log}", flush=True)
    return result


def sweep(command: list[str], seeds: range, seconds: float, logs: Path) -> Result:
    """Runs one simulator until the seeds have run or the time is up."""
    logs.mkdir(parents=True, exist_ok=True)
    total = Result(seeds[:0])
    deadline = time.monotonic() + seconds
    while (remaining := deadline - time.monotonic()) > 0 and len(total.failures) < MAX_FAILURES:
        rest = seeds[len(total.seeds) :]
        if not rest:
            break
        result = run_process(command, rest, remaining, logs / f"{rest.start}.log")
        total.seeds = range(seeds.start, result.seeds.stop)
        total.cpu_seconds += result.cpu_seconds
        total.failures += result.failures
        if not result.failures:
            break
    return total


def main() -> int:
    """Runs the selected simulators, one on each core."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help=f"some of {', '.join(SIMULATORS)} (default: all)")
    parser.add_argument("--seed", type=int, required=True, help="first seed")
    parser.add_argument("--minutes", type=float, help="time limit, summed over the simulators")
    arguments = parser.parse_args()
    names = arguments.names or list(SIMULATORS)
    if unknown := set(names) - SIMULATORS.keys():
        parser.error(f"unknown simulators: {', '.join(sorted(unknown))}")
    if arguments.minutes is not None and arguments.minutes <= 0:
        parser.error("--minutes must be positive, or no seed would run")
    binaries = build()
    shares = sum(SIMULATORS[name].share for name in names)

    def run(name: str) -> list[str]:
        simulator = SIMULATORS[name]
        options = ["--include-ignored", "--nocapture", "--exact", simulator.test]
        if arguments.minutes is None:
            seeds, seconds = range(arguments.seed, arguments.seed + simulator.seeds), math.inf
            print(f"{name}: running {len(seeds):,} seeds", flush=True)
        else:
            seeds = range(arguments.seed, sys.maxsize)
            seconds = 60 * arguments.minutes * simulator.share / shares
            print(f"{name}: running for {seconds:.0f} s", flush=True)
        result = sweep([binaries[simulator.test], *options], seeds, seconds, LOGS / name)
        failures = [f"{seeds.start}..{seeds.stop}" for seeds in result.failures]
        print(
            f"RESULT {'failed' if failures else 'passed'} {name}: {len(result.seeds):,} "
            f"seeds from {arguments.seed}, in {result.cpu_seconds / 60:.1f} CPU-minutes"
            + (f"; failed: {' '.join(failures)}" if failures else ""),
            flush=True,
        )
        command = " ".join([*CARGO_TEST, "--", *options])
        return [f"TENURE_SEEDS={seeds} {command}" for seeds in failures]

    with ThreadPoolExecutor(os.cpu_count()) as pool:
        replays = [replay for replays in pool.map(run, names) for replay in replays]
    for replay in replays:
        print(f"REPLAY {replay}")
    return int(bool(replays))


if __name__ == "__main__":
    sys.exit(main())
