"""Model groups under load, and checks of what an outage of Tenure does to them."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from history import check_gates
from model_group import ModelGroup, poll
from outages import StallDetector

import tenure
from cluster import Cluster

LEASE_TTL = 2.0
SESSION_TTL = 10.0
"""The defaults, in seconds."""
STALL_LIMIT = LEASE_TTL / 4
"""A longer stall of the machine can close a gate by itself."""
ATTEMPTS = 3


def repeat_after_stall(test: Callable[..., None]) -> Callable[..., None]:
    """Repeats a test that has raised ``DisturbedError`` while the machine stalled."""

    @functools.wraps(test)
    def run(**arguments: Any) -> None:
        for _ in range(ATTEMPTS):
            if "tmp_path" in arguments:
                arguments["tmp_path"] = Path(tempfile.mkdtemp(dir=arguments["tmp_path"]))
            stalls = StallDetector()
            try:
                with stalls:
                    return test(**arguments)
            except DisturbedError as error:
                if stalls.longest < STALL_LIMIT:
                    raise
                reason = f"the machine stalled for {stalls.longest:.1f} s: {error}"
                print(reason)
        pytest.skip(reason)

    return run


class DisturbedError(AssertionError):
    """A failure that a stall of the machine can cause. Overlapping gates are never one."""


@dataclasses.dataclass(frozen=True)
class Roles:
    """What an election or a change of role would alter."""

    primary: str
    epoch: int
    callbacks: dict[str, tuple[int, int]]
    """For each server, the number of calls of ``follow`` and of ``promote``."""


def settle(group: ModelGroup) -> Roles:
    """Waits until the group is healthy, and its primary has the lease and acknowledges writes."""

    def healthy() -> Any:
        status = group.status()
        is_ready = status["failsafe"] == ("armed" if group.failsafe else "off")
        if not (is_ready and status["primary"]) or status["problems"]:
            return None
        # A primary uses promises only once it has seen that the group is armed.
        server = group[status["primary"]]
        if group.failsafe and not server.is_sharded and local_state(group, server.name) != "armed":
            return None
        return status

    poll(healthy, f"group {group.name} is healthy")
    write = group.wait_for_writes(3)
    callbacks = {
        name: (server.call("get", "follow_calls"), server.call("get", "promote_calls"))
        for name, server in group.servers.items()
    }
    return Roles(write.server, write.epoch, callbacks)


def local_state(group: ModelGroup, name: str) -> str:
    """Returns the state of the failsafe, as one server sees it."""
    return group[name].call("status")["failsafe"]


def pids(group: ModelGroup) -> dict[str, int]:
    return {name: group[name].program.process.pid for name in group.names}


def cut_off(group: ModelGroup, name: str) -> contextlib.AbstractContextManager[None]:
    """Cuts one server off from the members, but not from the other servers."""
    # The proxies identify each connection only once, so they must know every server by then.
    group.cluster.network.pids.update(pids(group))
    return group.cluster.unreachable({name: pids(group)[name]})


def let_pass(seconds: float) -> None:
    """Lets a fault last while the load runs. This is not a wait for a condition."""
    time.sleep(seconds)


def wait_for_closed_gates(group: ModelGroup, names: str) -> None:
    """Waits until these servers reject writes."""
    poll(lambda: not any(group[name].call("is_open") for name in names), "the gates are closed")


@contextlib.contextmanager
def running(root: Path, cluster: Cluster, names: str, **options: Any) -> Iterator[ModelGroup]:
    """Yields a group that is not formed yet, by default with failsafe. No gates may overlap."""
    with ModelGroup(root, names, cluster=cluster, **{"failsafe": True, **options}) as group:
        try:
            yield group
        except (AssertionError, tenure.Error):
            print(group.describe())
            raise
        group.stop_writes()
        check_gates(group.admitted)


@contextlib.contextmanager
def undisturbed(
    *groups: ModelGroup, may_pause: bool = False, may_reelect: bool = False
) -> Iterator[None]:
    """Asserts that the block causes no election, no change of role and no loss.

    Unless ``may_pause`` is set, a primary with failsafe must also acknowledge every write. With
    ``may_reelect``, a primary without failsafe may have to win an election to keep its role.
    """
    roles = {group: settle(group) for group in groups}
    failed = {group: group.unacknowledged.copy() for group in groups}
    lost = {group: group.lost() for group in groups}
    yield
    findings = []
    for group, before in roles.items():
        after = settle(group)
        check_gates(group.admitted.copy())
        is_reelected = may_reelect and not group.failsafe and after.primary == before.primary
        if after != before and not is_reelected:
            findings.append(f"{group.name}: {before} became {after}")
        else:
            assert group.lost() == lost[group]
        count = (group.unacknowledged.copy() - failed[group])[before.primary]
        if count and group.failsafe and not may_pause:
            findings.append(f"{group.name}: {count} writes were not acknowledged")
    if findings:
        raise DisturbedError("\n".join(findings))
