"""The conformance checks for shard hosts."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from tenure.host_conformance._adapter import implements
from tenure.host_conformance._failures import Mistake
from tenure.host_conformance._history import Blame, History, Write
from tenure.host_conformance._scenario import GRACE_S, NO_LIMIT_S, SHORT_DELAY_S, happens, scenario
from tenure.host_conformance._testbed import Symptom, Testbed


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


@scenario(g1="a", g2="b")
def migration_cleanup(bed: Testbed, history: History) -> None:
    """Idle shards migrate to another group and back.

    After each migration, the source deletes the moved shards. It must keep the adjacent shards.
    """
    moved, blame = _prepare_migration(bed, history)
    for group in ("g2", "g1"):
        bed.migrate(moved, group)
        history.verify(blame)


def _reach_fence(bed: Testbed, history: History, moved: range) -> int | None:
    """Runs a migration up to its cutover, with the end of the copy held back. Returns its ID."""
    network = bed.network
    network.hold()
    migration = bed.start_migration(moved, "g2")
    bed.note("delayed the copy, so that it always lacks the latest write")

    def is_fenced() -> bool:
        # Deliver the traffic received so far only after the source has acknowledged a newer write,
        # and hold back that write's traffic. The copy therefore makes progress, but is still
        # incomplete when the migration pauses writes for the cutover (the step `fence`).
        received = network.received
        if history.try_write("a", history.new_key(moved)):
            network.hold(after=received)
        return bed.migration_step(migration) != "copy"

    bed.wait(is_fenced, "the cutover to start; copy_poll() must report an advancing offset")
    return migration


def _has_cut_over(bed: Testbed) -> bool:
    return bool(bed.status("g2")["shards"] > bed.adapter.shards - bed.adapter.shards // 2)


def _delete_latest(history: History, moved: range) -> list[str]:
    """Deletes the latest keys of some shards, and returns them."""
    keys = [key for key, write in history.writes.items() if write.shard in moved][-10:]
    for key in keys:
        history.delete(key)
    return keys


@scenario(g1="a", g2="b")
def lagging_cutover(bed: Testbed, history: History) -> None:
    """A migration attempts its cutover while the target lacks the last acknowledged write."""
    moved, blame = _prepare_migration(bed, history)
    migration = _reach_fence(bed, history, moved)
    happens(lambda: bed.migration_step(migration) != "fence", 2 * GRACE_S)
    if _has_cut_over(bed):
        bed.note("copy_finish() succeeded although the end of the copy was still held back")
        history.verify(blame)
    bed.network.release()
    bed.note("released the traffic")
    bed.migrate(moved, "g2")
    history.verify(blame)


@scenario(g1="ab", g2="cd")
def migration_failover(bed: Testbed, history: History) -> None:
    """The source's primary crashes during a migration. The shards then migrate back under load."""
    moved, blame = _prepare_migration(bed, history)
    history.protect("g2", blame)
    source = history.protect("g1", blame)
    bed.network.hold()
    bed.start_migration(moved, "g2")
    time.sleep(SHORT_DELAY_S)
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


@scenario(g1="a", g2="b", once=True)
def busy_source(bed: Testbed, history: History) -> None:
    """Idle shards migrate while the source's other shards receive writes."""
    moved, blame = _prepare_migration(bed, history)
    others = range(moved.start)

    def diagnose() -> Symptom | None:
        is_copying = any(row["step"] == "copy" for row in bed.shards.migrations()["open"])
        keys = {"a": history.new_key(others), "b": history.new_key([bed.adapter.shards - 1])}
        if is_copying and all(history.try_write(name, key) for name, key in keys.items()):
            return Mistake.STALLED_COPY, "both groups complete writes, but the copy does not end"
        return None

    history.write(3, others)
    with history.load(others):
        bed.migrate(moved, "g2", diagnose)
    history.verify(blame)


@scenario(g1="a", g2="b", once=True)
def aborted_migration(bed: Testbed, history: History) -> None:
    """Two migrations are aborted. Their last batches arrive after a third one has completed."""
    moved, blame = _prepare_migration(bed, history)

    def abort(migration: int | None) -> None:
        def has_ended() -> bool:
            if migration is not None and bed.migration_step(migration) in ("copy", "fence"):
                bed.shards.abort(migration)
            return bed.migration_step(migration) is None

        bed.wait(has_ended, "the migration to be aborted")
        bed.note("aborted the migration, and kept its traffic held back")
        bed.network.strand()
        history.verify(blame if _has_cut_over(bed) else Mistake.DESTRUCTIVE_COPY_END)

    bed.network.hold()
    migration = bed.start_migration(moved, "g2")
    happens(lambda: bed.network.received, 2 * GRACE_S)
    abort(migration)
    abort(_reach_fence(bed, history, moved))
    bed.migrate(moved, "g2")
    deleted = _delete_latest(history, moved) if implements(bed.adapter, "delete") else []
    history.write(3, moved)
    history.verify(blame)
    bed.network.release()
    bed.note("released the traffic of the aborted migrations")
    time.sleep(GRACE_S)
    history.verify_absent(deleted, Mistake.UNFENCED_COPY)
    history.verify(Mistake.UNFENCED_COPY)


@scenario(g1="a", g2="b", once=True, applies=lambda adapter: implements(adapter, "delete"))
def restarted_copy(bed: Testbed, history: History) -> None:
    """The source restarts during a copy, and deletes keys that the target has already received."""
    moved, blame = _prepare_migration(bed, history)
    _reach_fence(bed, history, moved)
    bed.kill("a")
    bed.network.discard()
    bed.network.hold()
    bed.start("a")
    deleted = _delete_latest(history, moved)
    # Only a copy that begins after the deletions does not send them.
    bed.kill("a")
    bed.network.discard()
    bed.network.hold()
    bed.start("a")
    bed.wait_healthy("g1")
    deleted = history.missing(deleted)
    bed.network.release()
    bed.migrate(moved, "g2")
    history.verify_absent(deleted, Mistake.MERGED_COPY)
    history.verify(blame)


@scenario(g1="a", g2="bc")
def lagging_target(bed: Testbed, history: History) -> None:
    """Shards migrate to a group whose replica is paused. The cutover must wait for that replica."""
    moved, blame = _prepare_migration(bed, history)
    bed.alter("g2", lag_limit=NO_LIMIT_S)
    name = bed.other_than(bed.wait_healthy("g2")["primary"])
    with bed.paused(name):
        bed.start_migration(moved, "g2")
        if happens(lambda: _has_cut_over(bed), 2 * GRACE_S) and bed.replica(name)["in_sync"]:
            evidence = f"the migration cut over, although the in-sync replica {name} has no batch"
            raise bed.failure(Mistake.EARLY_COPY_CONFIRMATION, evidence)
    bed.migrate(moved, "g2")
    history.verify(blame)
    history.protect("g2", Mistake.INCOMPLETE_COPY)


@scenario(g1="ab", once=True)
def removed_replica(bed: Testbed, history: History) -> None:
    """A removed replica must be empty. With its old disk, it must report that it has data."""
    history.write()
    name = bed.other_than(history.protect("g1", Mistake.WRONG_POSITION))
    backup = bed.back_up(name)
    bed.alter("g1", size=1)
    bed.retry(lambda: bed.client.groups.remove("g1", name), f"the removal of {name} to start")

    def server() -> Mapping[str, Any]:
        return next(row for row in bed.client.servers.list() if row["name"] == name)

    def restart_with(disk: Path | None, blame: Mistake, evidence: str) -> None:
        def diagnose() -> Symptom | None:
            history.write(1)
            return (blame, evidence) if server()["alive"] else None

        bed.kill(name)
        if disk:
            bed.replace_disk(name, disk)
        bed.start(name)
        bed.wait_registered(name)
        bed.wait(lambda: server()["has_data"] == bool(disk), f"the report of {name}", diagnose)

    bed.wait(lambda: not (server()["groups"] or server()["dropping"]), f"the removal of {name}")
    bed.note(f"removed {name} from its group")
    restart_with(None, Mistake.INCOMPLETE_DROP, f"{name} still has data")
    if bed.adapter.has_disk:
        restart_with(backup, Mistake.WRONG_EMPTY, f"{name} has data, but reports that it is empty")
    history.verify(Mistake.WRONG_POSITION)
