"""The reference stores, each with one mistake: ``faulty_stores.py CLASS ARGUMENTS...``."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import sqlite3
import sys
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "examples/replica"))

from sharded_store import ShardedStore, is_in

import tenure.demo.store
from tenure.demo.store import Store, call, check_change, main
from tenure.errors import DeniedError, UncertainError
from tenure.replica import EMPTY, RESYNCING, Position
from tenure.shards import key_slot


def insert(store, epoch, key=None, value=None):
    """Appends a record, whatever the store's role."""
    with store.lock, store.db:
        store.db.execute("INSERT INTO log VALUES (NULL, ?, ?, ?)", (epoch, key, value))
        store.lock.notify_all()


def extend_log(store):
    if (end := store.position("")) is not EMPTY:
        insert(store, end.epoch)


def spawn(target, *arguments):
    threading.Thread(target=target, args=arguments, daemon=True).start()


class NoReplicaWait(ShardedStore):
    def on_set(self, key, value):
        with self.shards.enter(key_slot(key)) as permit:
            self.append(permit.epoch, [(key, value)])
            permit.leave()


class SilentLink(Store):
    def report_link(self, is_up):
        pass


class LinkFromPosition(Store):
    is_link_up = True

    def report_link(self, is_up):
        self.is_link_up = is_up

    def position(self, group):
        self.replica.report_link(self.is_link_up)
        return super().position(group)


class LinkFromTimer(Store):
    is_link_up = True

    def report_link(self, is_up):
        self.is_link_up = is_up

    def join(self, node, address):
        super().join(node, address)
        spawn(self.report_periodically)

    def report_periodically(self):
        while True:
            time.sleep(3)
            self.replica.report_link(self.is_link_up)


class Controlled(Store):
    """A correct store that admits one write at a time, with the requests of the optional checks."""

    owes_resyncing = False

    def __init__(self, directory):
        super().__init__(directory)
        self.writer, self.disk_works = threading.Lock(), threading.Event()
        self.disk_works.set()

    def position(self, group):
        with self.lock:
            is_owed, self.owes_resyncing = self.owes_resyncing, False
            return RESYNCING if is_owed else super().position(group)

    def on_rewind(self):
        with self.transaction():
            self.db.execute("DELETE FROM log WHERE n = (SELECT max(n) FROM log)")
            self.owes_resyncing = True

    def on_long(self, seconds):
        with self.replica.write() as permit:
            time.sleep(seconds)
            self.commit(permit, [])

    def on_disk(self, works):
        self.disk_works.set() if works else self.disk_works.clear()

    def commit(self, permit, changes):
        if not self.writer.acquire(timeout=0.2):
            self.give_up(permit)
        try:
            self.disk_works.wait()
        finally:
            self.writer.release()
        super().commit(permit, changes)

    def give_up(self, permit):
        raise OSError("busy")


class SilentRewind(Controlled):
    def position(self, group):
        return Store.position(self, group)


class ValidatesUnderPermit(Controlled):
    def on_set(self, key, value):
        with self.replica.write() as permit:
            check_change(key, value)
            self.commit(permit, [(key, value)])


class BusyWithVerdict(Controlled):
    def give_up(self, permit):
        permit.finish_observed(self.last_record().offset)
        super().give_up(permit)


class EarlyCopyFinish(ShardedStore):
    def copy_finish(self, copy, offset):
        pass


class ExcessiveDrop(ShardedStore):
    """Deletes one shard too many at the end of each range."""

    def drop_shards(self, group, shards):
        super().drop_shards(group, tuple(range(part.start, part.stop + 1) for part in shards))


class IncompleteCopy(ShardedStore):
    """Omits the first key of the existing data."""

    def on_copy(self, migration, epoch, sent, reset, pairs):
        super().on_copy(migration, epoch, sent, reset, pairs[1:] if reset else pairs)


class DivergedLog(Store):
    """Compares only offsets when a replica connects."""

    def on_pull(self, replica_id, epoch, end_epoch, offset):
        own = self.query("SELECT epoch FROM log WHERE n = ?", offset)
        return super().on_pull(replica_id, epoch, own[0][0] if own else end_epoch, offset)


class ServesAtStartup(Store):
    """Serves its log to any replica from the start, until it is given a role."""

    def on_pull(self, replica_id, epoch, end_epoch, offset):
        with self.lock:
            if not hasattr(self, "has_role"):
                self.epoch = epoch
        return super().on_pull(replica_id, epoch, end_epoch, offset)

    def follow(self, group, primary, epoch):
        self.has_role = True
        super().follow(group, primary, epoch)

    def promote(self, group, epoch):
        self.has_role = True
        super().promote(group, epoch)


class UngatedWrite(Store):
    """Accepts writes without a permit, once it has been a primary."""

    def promote(self, group, epoch):
        self.last_epoch = epoch
        super().promote(group, epoch)

    def on_set(self, key, value):
        insert(self, self.last_epoch, key, value)


class WrongPosition(Store):
    """Always reports offset 0 to Tenure."""

    def position(self, group):
        end = super().position(group)
        return end._replace(offset=0) if group and isinstance(end, tuple) else end


class IgnoredVerdict(Store):
    def on_set(self, key, value):
        with contextlib.suppress(UncertainError), self.replica.write() as permit:
            permit.finish_at(self.append(permit.epoch, [(key, value)]), timeout=0.5)


class InflatedPosition(Store):
    """Keeps its position outside the data, so that the position survives the loss of a disk."""

    def __init__(self, directory):
        super().__init__(directory)
        self.marker = Path(f"{directory}.primary")
        if self.marker.exists():
            with self.db:
                row = 1000, int(self.marker.read_text())
                self.db.execute("INSERT OR IGNORE INTO log VALUES (?, ?, NULL, NULL)", row)

    def follow(self, group, primary, epoch):
        self.marker.unlink(missing_ok=True)
        super().follow(group, primary, epoch)

    def promote(self, group, epoch):
        self.marker.write_text(str(epoch))
        super().promote(group, epoch)


class ResumesRole(Store):
    """Acts as the primary of its log's last epoch, until it is given a role."""

    has_role = False

    def follow(self, group, primary, epoch):
        self.has_role = True
        super().follow(group, primary, epoch)

    def on_set(self, key, value):
        if self.has_role:
            super().on_set(key, value)
        else:
            insert(self, self.position("").epoch, key, value)


class ResumesRoleSlowly(ResumesRole):
    """Needs several seconds to load its data."""

    def __init__(self, directory):
        super().__init__(directory)
        if self.last_record():
            time.sleep(7)


class ServesSnapshot(Store):
    """Refuses its log after a detach, but serves a snapshot of the epoch that a replica expects."""

    is_detached = False

    def follow(self, group, primary, epoch):
        self.is_detached = primary is None
        super().follow(group, primary, epoch)

    def on_pull(self, replica_id, epoch, end_epoch, offset):
        end = self.position("")
        if self.is_detached and not self.epoch and end.epoch == epoch and end.offset < offset:
            return 0, self.query("SELECT * FROM log")
        return super().on_pull(replica_id, epoch, end_epoch, offset)


class IgnoredDetach(Store):
    """Keeps receiving after a detach, and waits for a response for any length of time."""

    def __init__(self, directory):
        super().__init__(directory)
        connect = socket.create_connection
        socket.create_connection = lambda address, _: connect(address)
        # A record is on its way only if the replica's request is still waiting.
        tenure.demo.store.PULL_WAIT_S = 3600

    def follow(self, group, primary, epoch):
        if primary or self.epoch is not None:
            super().follow(group, primary, epoch)


class WritesAtStartup(Store):
    def __init__(self, directory):
        super().__init__(directory)
        extend_log(self)


class WritesAtFirstStartup(Store):
    def __init__(self, directory):
        super().__init__(directory)
        insert(self, 0)


class WritesOnDetach(Store):
    def follow(self, group, primary, epoch):
        was_attached = self.epoch or self.upstream
        super().follow(group, primary, epoch)
        if was_attached and not primary:
            extend_log(self)


class NeverEmpty(Store):
    def position(self, group):
        return Position(0, 0) if (end := super().position(group)) is EMPTY else end


class EarlyPosition(Store):
    """Reports the position of its primary while it waits for its first data."""

    expected = EMPTY

    def replicate(self, primary, epoch):
        with contextlib.suppress(OSError):
            self.expected = Position(*call(primary.address, "end"))
        super().replicate(primary, epoch)

    def on_end(self):
        return self.position("")

    def position(self, group):
        end = super().position(group)
        return self.expected if group and end is EMPTY else end


class NoEpochRecord(Store):
    def promote(self, group, epoch):
        self.epoch, self.upstream = epoch, None


class DeletableEpoch(Store):
    def on_delete_all(self):
        with self.lock, self.db:
            self.db.execute("UPDATE log SET epoch = 0, value = NULL")


class SplitPromotion(Store):
    """Detects a divergence only from the second record of an epoch."""

    def on_pull(self, replica_id, epoch, end_epoch, offset):
        own = self.query("SELECT epoch, key FROM log WHERE n = ?", offset)
        if own and own[0][1] is None:
            end_epoch = own[0][0]
        keep, records = super().on_pull(replica_id, epoch, end_epoch, offset)
        return (keep, records) if keep == offset else (0, [])


class StuckAfterDivergence(Store):
    def on_pull(self, replica_id, epoch, end_epoch, offset):
        keep, records = super().on_pull(replica_id, epoch, end_epoch, offset)
        if keep < offset:
            raise OSError("cannot continue the log")
        return keep, records


class RejectedSnapshot(Store):
    """Reuses its first snapshot, which a replica with a later epoch then does not get."""

    snapshot = None

    def on_pull(self, replica_id, epoch, end_epoch, offset):
        keep, records = super().on_pull(replica_id, epoch, end_epoch, offset)
        if keep == offset:
            return keep, records
        self.snapshot = self.snapshot or self.query("SELECT * FROM log")
        if self.snapshot[-1][1] < end_epoch:
            raise OSError("the snapshot is stale")
        return 0, self.snapshot


class UnreplicatedEpoch(Store):
    def position(self, group):
        end = super().position(group)
        is_replica = group and end is not EMPTY and self.epoch is None
        return end._replace(epoch=0) if is_replica else end


class KeptRole(Store):
    """Stays the primary unless it is detached first."""

    def follow(self, group, primary, epoch):
        if not (primary and self.epoch is not None):
            super().follow(group, primary, epoch)


class JoinsFeeders(Store):
    """Also streams its log over blocking sockets, and waits for those threads in ``follow``."""

    def __init__(self, directory):
        super().__init__(directory)
        self.feeders = []

    def follow(self, group, primary, epoch):
        super().follow(group, None, epoch)
        while self.feeders:
            self.feeders.pop().join()
        super().follow(group, primary, epoch)

    def replicate(self, primary, epoch):
        peer = socket.create_connection(primary.address.split(":"))
        peer.sendall(b"F")
        spawn(peer.makefile("rb").read)
        super().replicate(primary, epoch)

    def serve(self, client):
        if client.recv(1, socket.MSG_PEEK) != b"F":
            return super().serve(client)
        self.feeders.append(threading.current_thread())
        sent = 0
        while self.epoch is not None:
            for record in self.query("SELECT * FROM log WHERE n > ?", sent):
                client.sendall(repr(record).encode())
                sent = record[0]
            time.sleep(0.05)
        return client.close()


class JoinsReceiver(IgnoredDetach):
    """Waits in ``follow`` for a thread that waits for its old primary without a timeout."""

    receiving = threading.Lock()

    def replicate(self, primary, epoch):
        is_resync = self.position("") is EMPTY
        with self.receiving if is_resync else contextlib.nullcontext():
            super().replicate(primary, epoch)

    def follow(self, group, primary, epoch):
        Store.follow(self, group, None, epoch)
        with self.receiving:
            Store.follow(self, group, primary, epoch)


class WaitsForPrimary(Store):
    def follow(self, group, primary, epoch):
        while primary:
            with contextlib.suppress(OSError):
                call(primary.address, "get", "key")
                break
        super().follow(group, primary, epoch)


class WaitsForReplicas(Store):
    has_replica = threading.Event()

    def promote(self, group, epoch):
        super().promote(group, epoch)
        self.has_replica.wait()

    def on_pull(self, *arguments):
        self.has_replica.set()
        return super().on_pull(*arguments)


class NotIdempotent(Store):
    """Cannot follow again in an epoch in which it has followed, as it must after a restart."""

    def follow(self, group, primary, epoch):
        if primary:
            self.query(f"CREATE TABLE follows_{epoch} (address)")
        super().follow(group, primary, epoch)


class LateWrite(Store):
    """Applies a slow write to its cache, even if the log then rejects it."""

    def __init__(self, directory):
        super().__init__(directory)
        self.cache = {}

    def on_set(self, key, value):
        with self.replica.write() as permit:
            # The steps that remain after a pause give Tenure the time to change the role.
            for _ in range(20):
                time.sleep(0.05)
            if self.epoch != permit.epoch:
                self.cache[key] = value
            permit.finish_at(self.append(permit.epoch, [(key, value)]))

    def on_get(self, key):
        return self.cache.get(key) or super().on_get(key)


class NoConfirmations(Store):
    def promote(self, group, epoch):
        self.confirmed = lambda *_: None
        super().promote(group, epoch)


class NoFirstConfirmation(Store):
    """Reports a replica's position only once that position has changed."""

    def promote(self, group, epoch):
        first = {}

        def confirmed(replica_id, position):
            if first.setdefault(replica_id, position) != position:
                self.replica.confirmed(replica_id, position)

        self.confirmed = confirmed
        super().promote(group, epoch)


class FinishesUnderLock(Store):
    def on_set(self, key, value):
        with self.lock, self.replica.write() as permit:
            permit.finish_at(self.append(permit.epoch, [(key, value)]), timeout=0.5)


class IgnoredStorageFailure(Store):
    def append(self, epoch, pairs):
        with contextlib.suppress(sqlite3.Error):
            super().append(epoch, pairs)
        return self.position("").offset


class NeverUnhealthy(Store):
    """Leaves it to the permits to show that the storage has failed."""

    def watch_storage(self, server):
        pass


class UnreportedStorageFailure(NeverUnhealthy):
    def on_set(self, key, value):
        with self.replica.write() as permit:
            try:
                permit.finish_at(self.append(permit.epoch, [(key, value)]))
            except sqlite3.Error:
                permit.leave()
                raise


class FinishesEmptyWrite(NeverUnhealthy):
    """Counts the deletion of a missing key as a successful write."""

    def on_set(self, key, value):
        if value is None and self.on_get(key) is None:
            with self.replica.write() as permit:
                permit.finish_at(self.position("").offset)
        else:
            super().on_set(key, value)


class SkipsMissingKey(Store):
    def on_set(self, key, value):
        if value is not None or self.on_get(key) is not None:
            super().on_set(key, value)


class SkipsEqualValue(Store):
    def on_set(self, key, value):
        if value is None or self.on_get(key) != value:
            super().on_set(key, value)


class StopsServingBeforeClose(Store):
    def join(self, node, address):
        super().join(node, address)
        signal.signal(signal.SIGTERM, self.shut_down)

    def shut_down(self, *_):
        self.serve = lambda client: client.close()
        try:
            self.replica.close(timeout=3)
        finally:
            os._exit(0)


class AsksCluster(Store):
    def join(self, node, address):
        self.node = node
        super().join(node, address)

    def on_set(self, key, value):
        self.node.servers.list()
        super().on_set(key, value)


class DemotesItself(Store):
    """Detaches if its gate rejects a write after it has admitted one."""

    written_in = None

    def on_set(self, key, value):
        try:
            super().on_set(key, value)
            self.written_in = self.epoch
        except DeniedError:
            if self.epoch == self.written_in:
                self.epoch = None
            raise


class StalledCopy(ShardedStore):
    """Reports the offset of the last record that it has copied."""

    def copy_poll(self, copy):
        progress = super().copy_poll(copy)
        sent = self.query("SELECT n, key FROM log WHERE n <= ?", progress.offset)
        offset = max((n for n, key in sent if is_in(key, copy.shards)), default=None)
        return type(progress)(progress.copied, progress.total, offset)


class MergedCopy(ShardedStore):
    """Adds the existing keys to what the target has."""

    def on_copy(self, migration, epoch, sent, reset, pairs):
        existing = [pair for pair in dict(pairs).items() if pair[1] is not None]
        super().on_copy(migration, epoch, sent, [], existing if reset else pairs)


class EarlyCopyConfirmation(ShardedStore):
    def on_copy(self, *batch):
        spawn(super().on_copy, *batch)
        time.sleep(0.2)


class UnfencedCopy(ShardedStore):
    def on_copy(self, migration, epoch, sent, reset, pairs):
        with self.shards.enter_group("g2") as permit:
            self.commit(permit, self.deletions([range(*part) for part in reset]) + pairs)


class DestructiveCopyEnd(ShardedStore):
    def copy_end(self, copy, outcome):
        super().copy_end(copy, outcome)
        self.append(self.epoch, self.deletions(copy.shards))


class LocalCopy(ShardedStore):
    """Keeps copied data outside the log, so that the target's replicas never get it."""

    def __init__(self, directory):
        super().__init__(directory)
        self.copied = {}

    def on_copy(self, migration, epoch, sent, reset, pairs):
        super().on_copy(migration, epoch, sent, reset, [(None, None)])
        self.copied.update(pairs)

    def on_get(self, key):
        return super().on_get(key) or self.copied.get(key)


class IncompleteDrop(ShardedStore):
    def drop_group(self, group):
        pass


class EmptyWithoutGroup(ShardedStore):
    def position(self, group):
        return super().position(group) if group or self.epoch or self.upstream else EMPTY


if __name__ == "__main__":
    main(globals()[sys.argv[1]], sys.argv[2:])
