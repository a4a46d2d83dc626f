"""Kills Tenure under a group without failsafe and one with it, and draws both runs as SVG."""

from __future__ import annotations

import argparse
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from ledger import NAMES, Ledger
from replica_group import ReplicaGroup, write
from timeline import BAR_HEIGHT, GREEN, GREY, INK, LEFT, RED, RIGHT, bold, document, text

# Seconds since the members were killed.
START, RESTART, END = -5, 15, 25
BAR_SECONDS = 0.25
WRITES_PER_SECOND = 200
PANEL_HEIGHT = 112


@dataclass
class Run:
    acknowledged: Counter[int] = field(default_factory=Counter)
    """The number of writes in each bar."""
    rejected: int = 0


def sleep_until(deadline: float) -> None:
    time.sleep(max(0, deadline - time.monotonic()))


def interrupt(ledger: Ledger, origin: float) -> None:
    for seconds, action in ((0, ledger.kill), (RESTART, ledger.start)):
        sleep_until(origin + seconds)
        for name in NAMES:
            action(name)


def record(*, failsafe: bool) -> Run:
    run = Run()
    with tempfile.TemporaryDirectory() as directory:
        # An asynchronous write waits for no replica, so only the gate can stop it.
        group = ReplicaGroup(Path(directory), "async", failsafe=failsafe)
        with group.running(), group.primary().client() as client, ThreadPoolExecutor() as pool:
            start = time.monotonic()
            fault = pool.submit(interrupt, group.ledger, start - START)
            for number in range((END - START) * WRITES_PER_SECOND):
                sleep_until(start + number / WRITES_PER_SECOND)
                if time.monotonic() >= start + END - START:
                    break
                if write(client):
                    run.acknowledged[int((time.monotonic() - start) / BAR_SECONDS)] += 1
                else:
                    run.rejected += 1
            fault.result()
    return run


def x_of(seconds: float) -> float:
    return round(LEFT + (seconds - START) / (END - START) * (RIGHT - LEFT), 1)


def panel(title: str, run: Run, top: int, peak: int) -> Iterator[str]:
    result = f"{run.acknowledged.total():,} writes acknowledged, {run.rejected:,} rejected"
    yield text(16, top + 24, bold(title))
    yield text(RIGHT, top + 24, bold(result), RED if run.rejected else GREEN, "end")
    baseline = top + 98
    yield text(16, baseline - 10, "Primary")
    yield f'<path d="M{LEFT} {baseline}H{RIGHT}" stroke="{GREY}"/>'
    path = "".join(
        f"M{x_of(START + (bar + 0.5) * BAR_SECONDS)} {baseline}v-{BAR_HEIGHT * count / peak:.1f}"
        for bar, count in sorted(run.acknowledged.items())
    )
    yield f'<path d="{path}" stroke="{GREEN}" stroke-width="4"/>'
    for seconds, label in ((0, "All Tenure members are killed"), (RESTART, "They are restarted")):
        yield f'<path d="M{x_of(seconds)} {top + 54}v44" stroke="{INK}" stroke-dasharray="4 3"/>'
        yield text(x_of(seconds), top + 48, label, anchor="middle")


def draw(plain: Run, armed: Run) -> Iterator[str]:
    peak = max(*plain.acknowledged.values(), *armed.acknowledged.values())
    yield from panel("Without failsafe", plain, 0, peak)
    yield from panel("With failsafe", armed, PANEL_HEIGHT, peak)
    axis = 2 * PANEL_HEIGHT + 4
    for seconds in range(START, END + 1, 5):
        yield text(x_of(seconds), axis, f"{seconds} s", GREY, "middle")
    legend = f"Each bar counts the writes acknowledged in {BAR_SECONDS * 1000:.0f} ms."
    yield text(LEFT, axis + 24, f"{legend} The client sends {WRITES_PER_SECOND} a second.", GREY)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("output", type=Path, help="the SVG file to write")
    output = parser.parse_args().output
    shapes = draw(record(failsafe=False), record(failsafe=True))
    title = "An outage of Tenure without failsafe and with it"
    output.write_text(document(title, 2 * PANEL_HEIGHT + 40, shapes))


if __name__ == "__main__":
    main()
