"""What the scenarios of all conformance checks have in common.

A check fails only on an observed violation that slowness cannot explain, such as a lost write, or
on a server that makes no progress while the rest of the system does (see ``Testbed.wait``). The
fixed delays in the checks only give a faulty host the time to misbehave.

Each check receives a ``Testbed``, which controls the servers, their network and their disks, and a
``History``, which records the acknowledged writes and verifies that they still exist. A write is
*protected* once it has survived a switchover; even an ``async`` group must not lose it afterwards.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from tenure._runtime.threads import now
from tenure.host_conformance._adapter import Adapter
from tenure.host_conformance._history import History
from tenure.host_conformance._testbed import Testbed

GRACE_S = 2.0
"""How long a faulty host is given to misbehave."""
SHORT_DELAY_S = 0.3
NO_LIMIT_S = 3600.0
"""A value for a time limit that must not take effect."""

_Steps = Callable[[Testbed, History], None]


@dataclass(frozen=True)
class Scenario:
    """The steps of a check, and what they need."""

    run: _Steps
    groups: Mapping[str, Sequence[str]]
    once: bool
    """Whether the obligation is the same in both modes, so that one mode is enough."""
    applies: Callable[[Adapter], bool]
    mode: str | None
    """The only mode that has the obligation."""


def scenario(
    *,
    once: bool = False,
    mode: str | None = None,
    applies: Callable[[Adapter], bool] = lambda _: True,
    **groups: str,
) -> Callable[[_Steps], Scenario]:
    """Declares a scenario with its groups: ``g1="abc"`` is a group of the servers a, b and c."""
    servers = {group: list(names) for group, names in groups.items()}
    return lambda steps: Scenario(steps, servers, once, applies, mode)


def happens(condition: Callable[[], object], seconds: float) -> bool:
    """Returns whether a condition becomes true within some time. It need not."""
    deadline = now() + seconds
    while not condition():
        if now() > deadline:
            return False
        time.sleep(SHORT_DELAY_S)
    return True
