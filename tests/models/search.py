"""The breadth-first search that both models use."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import TypeVar

State = TypeVar("State")


def check(
    name: str,
    without: str | None,
    start: State,
    steps: Callable[[State], Iterable[tuple[str, State]]],
    is_violation: Callable[[State], bool],
) -> list[State]:
    """Exits unless there is a violation exactly if a rule is removed. Returns the states seen."""
    parents: dict[State, tuple[State, str] | None] = {start: None}
    queue = deque([start])
    while queue and not is_violation(queue[0]):
        state = queue.popleft()
        for step, successor in steps(state):
            if successor not in parents:
                parents[successor] = (state, step)
                queue.append(successor)
    trace: list[str] = []
    edge = parents[queue[0]] if queue else None
    while edge:
        trace.insert(0, edge[1])
        edge = parents[edge[0]]
    rules = f"without {without}" if without else "with all rules"
    print(f"{name} {rules}: {len(parents)} states: {'; '.join(trace) or 'safe'}", flush=True)
    if bool(queue) != bool(without):
        raise SystemExit("the rule is not needed" if without else "the rules are unsafe")
    return list(parents)
