"""The conformance checks.

A check fails only on an observed violation that slowness cannot explain, such as a lost write. The
fixed delays in the checks only give a faulty host the time to misbehave.

Each check receives a ``Testbed``, which controls the servers, their network and their disks, and a
``History``, which records the acknowledged writes and verifies that they still exist. A write is
*protected* once it has survived a switchover; even an ``async`` group must not lose it afterwards.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from tenure._settings import milliseconds
from tenure._threads import now
from tenure.conformance import TIMEOUT_S
from tenure.errors import Error, InvalidArgumentError
from tenure.host_conformance._adapter import Adapter
from tenure.host_conformance._failures import Mistake
from tenure.host_conformance._history import Blame, History, Write
from tenure.host_conformance._testbed import Testbed, position_of
from tenure.types import Duration

_MODES = ("sync", "async")
_MIN_SHARDS = 8
_GRACE_S = 2.0
"""How long a faulty host is given to misbehave."""
_SHORT_DELAY_S = 0.3
_QUEUED_WRITES = 8

_Scenario = Callable[[Testbed, History], None]
_Groups = Mapping[str, Sequence[str]]


@dataclass(frozen=True)
class Check:
    """One scenario in one mode, from :func:`checks`. Its string form is ``name-mode``."""

    name: str
    mode: str

    def __str__(self) -> str:
        return f"{self.name}-{self.mode}"


_SCENARIOS: dict[str, tuple[_Scenario, _Groups]] = {}


def _scenario(**groups: str) -> Callable[[_Scenario], _Scenario]:
    """Registers a scenario with its groups: ``g1="abc"`` is a group of the servers a, b and c."""

    def add(scenario: _Scenario) -> _Scenario:
        _SCENARIOS[scenario.__name__] = scenario, {g: list(names) for g, names in groups.items()}
        return scenario

    return add


def checks(adapter: Adapter) -> list[Check]:
    """Returns the checks that apply to a host. Migration checks apply only to a shard host."""
    if not adapter.modes or not set(adapter.modes) <= set(_MODES):
        raise InvalidArgumentError(
            f"modes: expected one or more of {_MODES}, not {adapter.modes!r}"
        )
    if adapter.shards and adapter.shards < _MIN_SHARDS:
        raise InvalidArgumentError(f"shards: expected at least {_MIN_SHARDS}, not {adapter.shards}")
    return [
        Check(name, mode)
        for mode in adapter.modes
        for name, (_, groups) in _SCENARIOS.items()
        if adapter.shards or len(groups) == 1
    ]


def run(
    adapter: Adapter,
    check: Check,
    directory: str | os.PathLike[str],
    *,
    timeout: Duration = TIMEOUT_S,
) -> None:
    """Runs a check on new servers and a new Tenure cluster, and stops them afterwards.

    ``directory`` must be empty, and receives the logs and data. ``timeout`` limits each step,
    such as an election. Raises :class:`HostFailure` if the host breaks a guarantee, and
    :class:`Inconclusive` if a step times out or a server exits.
    """
    if check not in checks(adapter):
        raise InvalidArgumentError(f"check: {check} is not among checks(adapter)")
    scenario, groups = _SCENARIOS[check.name]
    seconds = milliseconds("timeout", timeout) / 1000
    with contextlib.ExitStack() as stack:
        bed = Testbed(stack, adapter, check.mode, groups, Path(directory).resolve(), seconds)
        bed.create_groups()
        scenario(bed, History(bed))
        if not bed.network.chunks:
            raise bed.inconclusive(
                "the servers bypassed the kit's proxies; they must replicate and copy through the "
                "addresses that Tenure passes to follow() and copy_begin()"
            )


@_scenario(g1="abc")
def failover(bed: Testbed, history: History) -> None:
    """The primary crashes with writes that no replica has received, and later returns."""
    history.write()
    old = history.protect("g1", Mistake.WRONG_POSITION)
    bed.network.hold()
    bed.note("held back all replication traffic")
    # Wait for the result of each write: a faulty host may time out waiting for its replicas, and
    # then acknowledge the write anyway.
    tail: list[str] = []
    deadline, acknowledged = now() + _GRACE_S, 0
    while acknowledged < 5 and (not tail or now() < deadline):
        tail.append(history.new_key())
        if history.try_write(old, tail[-1]):
            acknowledged += 1
        else:
            time.sleep(_SHORT_DELAY_S)
    bed.note(f"{old} acknowledged {acknowledged} of {len(tail)} writes that no replica received")
    bed.kill(old)
    bed.network.discard()
    if bed.wait_failover(old):
        # Make the new primary's log longer than the old primary's. A host that compares only
        # offsets then cannot detect that the old primary's log has diverged.
        history.write(len(tail) + 5)
    bed.start(old)
    bed.wait_healthy("g1")

    def blame(lost: Sequence[Write]) -> Mistake:
        is_tail = all(write.key in tail for write in lost)
        return Mistake.NO_REPLICA_WAIT if is_tail else Mistake.WRONG_POSITION

    history.verify(blame)
    discarded = [key for key, (_, value) in history.read(tail).items() if value is None]
    bed.switch_over(old)
    for key, (server, value) in history.read(discarded).items():
        if value is not None:
            evidence = f"{key} was discarded by the failover, but has reappeared on {server}"
            raise bed.failure(Mistake.DIVERGED_LOG, evidence)
    history.verify(Mistake.DIVERGED_LOG)


@_scenario(g1="abc")
def paused_primary(bed: Testbed, history: History) -> None:
    """The primary is paused until it has been replaced, and resumes with writes waiting for it."""
    history.write()
    old = history.protect("g1", Mistake.WRONG_POSITION)
    keys = [history.new_key() for _ in range(_QUEUED_WRITES)]
    with ThreadPoolExecutor(len(keys)) as pool, bed.paused(old):
        is_replaced = bed.wait_failover(old)
        epoch = bed.status("g1")["epoch"]
        # Tenure detaches the server soon after it resumes. Queue the writes in its sockets first,
        # so that they reach a host that still considers itself the primary.
        writes = {key: pool.submit(history.try_write, old, key) for key in keys}
        time.sleep(_SHORT_DELAY_S)
    acknowledged = [key for key, write in writes.items() if write.result()]
    bed.note(f"{old} acknowledged {len(acknowledged)} of {len(keys)} writes sent during the pause")
    lost = [key for key, (_, value) in history.read(acknowledged).items() if value is None]
    status = bed.status("g1")
    # After another election, `old` may have acknowledged the writes under a new lease.
    if lost and is_replaced and status["epoch"] == epoch and status["primary"] not in (None, old):
        evidence = f"{old} acknowledged {lost[0]} after {status['primary']} had become the primary"
        raise bed.failure(Mistake.UNGATED_WRITE, evidence)
    _rejoin(bed, history, old, Mistake.WRONG_POSITION)


@_scenario(g1="abc")
def lagging_switchover(bed: Testbed, history: History) -> None:
    """The group switches over three times under load, each time to a replica that lags."""
    for _ in bed.servers:
        successor = bed.other_than(bed.wait_healthy("g1")["primary"])
        with history.load():
            history.write(3)
            bed.network.hold()
            bed.note("held back all replication traffic")
            if bed.mode == "async":
                history.write(3)
            with contextlib.suppress(Error):
                bed.request_switchover(successor)
            # Both delays are below the mode's lag limit, so that the successor stays in sync.
            time.sleep(_GRACE_S if bed.mode == "async" else _SHORT_DELAY_S)
            bed.network.release()
            bed.note("released the traffic")
            bed.switch_over(successor)
            history.write(3)
        history.verify(Mistake.WRONG_POSITION)


def _rejoin(bed: Testbed, history: History, name: str, blame: Mistake) -> None:
    """Verifies the writes, then promotes the restarted server ``name`` and verifies them again."""
    bed.wait_healthy("g1")
    history.verify(blame)
    history.write(3)
    bed.switch_over(name)
    history.verify(Mistake.WRONG_POSITION)


def _lose_disk(bed: Testbed, history: History, name: str, backup: Path | None) -> None:
    history.write()
    history.protect("g1", Mistake.WRONG_POSITION)
    bed.switch_over(name)
    bed.wait_healthy("g1")
    # Crash the other servers only in `sync` mode. An `async` group buffers its writes, so it may
    # lose them if all its servers crash.
    others = [other for other in bed.servers if other != name and bed.mode == "sync"]
    bed.kill(name, *others)
    bed.replace_disk(name, backup)
    bed.start(name)
    bed.wait_registered(name)
    if others:
        history.try_write(name, history.new_key())
        bed.start(*others)
    _rejoin(bed, history, name, Mistake.WRONG_POSITION)


@_scenario(g1="abc")
def old_disk(bed: Testbed, history: History) -> None:
    """The primary crashes and restarts with an old disk.

    In ``sync`` mode, the other servers crash too, and restart only after the former primary.
    """
    history.write()
    name = bed.other_than(bed.wait_primary("g1"))
    backup = bed.back_up(name)
    bed.wait_healthy("g1")
    _lose_disk(bed, history, name, backup)


@_scenario(g1="abc")
def empty_disk(bed: Testbed, history: History) -> None:
    """Like ``old_disk``, but the primary restarts with an empty disk."""
    _lose_disk(bed, history, bed.wait_primary("g1"), None)


@_scenario(g1="abc")
def detached_start(bed: Testbed, history: History) -> None:
    """The primary restarts with an old disk, while its replicas are still trying to follow it."""
    history.write()
    name = history.protect("g1", Mistake.WRONG_POSITION)
    backup = bed.back_up(name)
    bed.wait_healthy("g1")
    history.write()
    history.protect("g1", Mistake.WRONG_POSITION)
    bed.switch_over(name)
    held = min(map(position_of, bed.wait_healthy("g1")["replicas"]))
    with bed.restart_without_tenure(name, backup):
        deadline = now() + 2 * _GRACE_S
        while not bed.is_listening(name) and now() < deadline:
            time.sleep(_SHORT_DELAY_S)
        time.sleep(_GRACE_S)
        is_writable = history.try_write(name, history.new_key())
    if is_writable:
        raise bed.failure(Mistake.NOT_DETACHED, f"{name} acknowledged a write without a lease")
    bed.wait_registered(*bed.servers)

    def has_intact_replica() -> bool:
        replicas = bed.status("g1")["replicas"]
        furthest = max(map(position_of, replicas))
        if furthest < held and all(r["data"] in ("known", "empty") for r in replicas):
            evidence = f"the replicas of {name} discarded their data to match its old disk"
            raise bed.failure(Mistake.NOT_DETACHED, evidence)
        # Only an election makes the replicas report their current positions. Wait for a position
        # in a higher epoch, which shows that an election has taken place.
        return furthest[0] > held[0]

    bed.wait(has_intact_replica, "a new primary")
    _rejoin(bed, history, name, Mistake.NOT_DETACHED)


def _prepare_migration(bed: Testbed, history: History) -> tuple[range, Blame]:
    """Chooses shards of ``g1`` to migrate, and writes keys inside and outside those shards.

    Returns the shards, and a function that infers the likely cause of a loss.
    """
    total = bed.adapter.shards
    moved = range(total // 8, 3 * total // 8)
    # An off-by-one error in a range affects only the shards at its bounds. Write to the shards on
    # both sides of each bound.
    for bound in (0, moved.start, moved.stop, total // 2):
        history.write(1, [bound])
        history.write(1, [(bound - 1) % total])
    history.write(10, moved)
    history.write(10)
    existing = set(history.writes)

    def blame(lost: Sequence[Write]) -> Mistake:
        if any(write.shard not in moved for write in lost):
            return Mistake.EXCESSIVE_DROP
        if any(write.key in existing for write in lost):
            return Mistake.INCOMPLETE_COPY
        return Mistake.EARLY_COPY_FINISH

    history.verify(Mistake.EXCESSIVE_DROP)
    return moved, blame


@_scenario(g1="a", g2="b")
def migration_cleanup(bed: Testbed, history: History) -> None:
    """Idle shards migrate to another group and back.

    After each migration, the source deletes the moved shards. It must keep the adjacent shards.
    """
    moved, blame = _prepare_migration(bed, history)
    for group in ("g2", "g1"):
        bed.migrate(moved, group)
        history.verify(blame)


@_scenario(g1="a", g2="b")
def lagging_cutover(bed: Testbed, history: History) -> None:
    """A migration attempts its cutover while the target lacks the last acknowledged write."""
    moved, blame = _prepare_migration(bed, history)
    network = bed.network
    network.hold()
    migration = bed.start_migration(moved, "g2")
    bed.note("delayed the copy, so that it always lacks the latest write")

    def is_fenced() -> bool:
        # Deliver the traffic received so far only after the source has acknowledged a newer write,
        # and hold back that write's traffic. The copy therefore makes progress, but is still
        # incomplete when the migration pauses writes for the cutover (the step `fence`).
        received = network.chunks
        if history.try_write("a", history.new_key(moved)):
            network.hold(after=received)
        return bed.migration_step(migration) != "copy"

    bed.wait(is_fenced, "the cutover to start; copy_poll() must report an advancing offset")
    deadline = now() + 2 * _GRACE_S
    while bed.migration_step(migration) == "fence" and now() < deadline:
        time.sleep(_SHORT_DELAY_S)
    if bed.status("g2")["shards"] > bed.adapter.shards - bed.adapter.shards // 2:
        bed.note("copy_finish() succeeded although the end of the copy was still held back")
        history.verify(blame)
    network.release()
    bed.note("released the traffic")
    bed.migrate(moved, "g2")
    history.verify(blame)


@_scenario(g1="ab", g2="cd")
def migration_failover(bed: Testbed, history: History) -> None:
    """The source's primary crashes during a migration. The shards then migrate back under load."""
    moved, blame = _prepare_migration(bed, history)
    history.protect("g2", blame)
    source = history.protect("g1", blame)
    bed.network.hold()
    bed.start_migration(moved, "g2")
    time.sleep(_SHORT_DELAY_S)
    bed.kill(source)
    bed.network.discard()
    bed.start(source)
    bed.wait_healthy("g1")
    bed.migrate(moved, "g2")
    history.verify(blame)
    history.protect("g2", blame)
    with history.load(moved):
        bed.migrate(moved, "g1")
    history.verify(blame)
    history.protect("g1", blame)
