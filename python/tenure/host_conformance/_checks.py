"""Selects and runs the conformance checks."""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass
from pathlib import Path

from tenure._arguments.settings import milliseconds
from tenure.conformance import TIMEOUT_S
from tenure.errors import InvalidArgumentError
from tenure.host_conformance import _heartbeat_checks, _replica_checks, _shard_checks
from tenure.host_conformance._adapter import Adapter, implements
from tenure.host_conformance._controller import Controller
from tenure.host_conformance._heartbeat_adapter import HeartbeatAdapter
from tenure.host_conformance._history import History
from tenure.host_conformance._scenario import Scenario
from tenure.host_conformance._testbed import Testbed
from tenure.types import Duration

_MODES = ("sync", "async")
_MIN_SHARDS = 8
_REPLICA_SCENARIOS, _SHARD_SCENARIOS = (
    {name: value for name, value in vars(module).items() if isinstance(value, Scenario)}
    for module in (_replica_checks, _shard_checks)
)
_SCENARIOS = _REPLICA_SCENARIOS | _SHARD_SCENARIOS
_HEARTBEAT_SCENARIOS = {
    name: value
    for name, value in vars(_heartbeat_checks).items()
    if isinstance(value, _heartbeat_checks.HeartbeatScenario)
}


@dataclass(frozen=True)
class Check:
    """One scenario in one mode, from :func:`checks`. Its string form is ``name-mode``.

    The mode is ``sync`` or ``async``, or ``heartbeat`` for the checks of a heartbeat lease.
    """

    name: str
    mode: str

    def __str__(self) -> str:
        return f"{self.name}-{self.mode}"


def checks(adapter: Adapter | HeartbeatAdapter) -> list[Check]:
    """Returns the checks that apply to a host. Migration checks apply only to a shard host."""
    if isinstance(adapter, HeartbeatAdapter):
        return _checks_of_lease(adapter)
    if not adapter.modes or not set(adapter.modes) <= set(_MODES):
        raise InvalidArgumentError(
            f"modes: expected one or more of {_MODES}, not {adapter.modes!r}"
        )
    if adapter.shards and adapter.shards < _MIN_SHARDS:
        raise InvalidArgumentError(f"shards: expected at least {_MIN_SHARDS}, not {adapter.shards}")
    scenarios = _SCENARIOS if adapter.shards else _REPLICA_SCENARIOS
    main_mode = "async" if "async" in adapter.modes else "sync"
    return [
        Check(name, mode)
        for mode in adapter.modes
        for name, scenario in scenarios.items()
        if scenario.applies(adapter)
        and scenario.mode in (None, mode)
        and (mode == main_mode or not scenario.once)
    ]


def _checks_of_lease(adapter: HeartbeatAdapter) -> list[Check]:
    if not set(adapter.skipped) <= set(_HEARTBEAT_SCENARIOS):
        raise InvalidArgumentError(
            f"skipped: expected some of {tuple(_HEARTBEAT_SCENARIOS)}, not {adapter.skipped!r}"
        )
    return [
        Check(name, "heartbeat")
        for name, scenario in _HEARTBEAT_SCENARIOS.items()
        if name not in adapter.skipped
        and all(implements(adapter, method, HeartbeatAdapter) for method in scenario.needs)
    ]


def run(
    adapter: Adapter | HeartbeatAdapter,
    check: Check,
    directory: str | os.PathLike[str],
    *,
    timeout: Duration = TIMEOUT_S,
) -> None:
    """Runs a check on new servers, and stops them afterwards.

    The servers of an :class:`Adapter` also get a new Tenure cluster.

    ``directory`` must be empty, and receives the logs and data. ``timeout`` limits each step,
    such as an election. Raises :class:`HostFailure` if the host breaks a guarantee, and
    :class:`Inconclusive` if a step times out or a server exits.
    """
    if check not in checks(adapter):
        raise InvalidArgumentError(f"check: {check} is not among checks(adapter)")
    seconds = milliseconds("timeout", timeout) / 1000
    path = Path(directory).resolve()
    with contextlib.ExitStack() as stack:
        if isinstance(adapter, HeartbeatAdapter):
            lease = _HEARTBEAT_SCENARIOS[check.name]
            Controller(stack, adapter, path, seconds).run(lease.run, lease.ttl_factor)
            return
        scenario = _SCENARIOS[check.name]
        bed = Testbed(stack, adapter, check.mode, scenario.groups, path, seconds)
        bed.create_groups()
        scenario.run(bed, History(bed))
        if not bed.network.received:
            raise bed.inconclusive(
                "the servers bypassed the kit's proxies; they must replicate and copy through the "
                "addresses that Tenure passes to follow() and copy_begin()"
            )
