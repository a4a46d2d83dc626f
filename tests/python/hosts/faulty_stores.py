"""The reference stores, each with one mistake: ``faulty_stores.py CLASS ARGUMENTS...``."""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "examples/replica"))

from replicated_store import Store, main
from sharded_store import ShardedStore

from tenure.shards import key_slot


class NoReplicaWait(ShardedStore):
    def on_set(self, key, value):
        with self.shards.enter(key_slot(key)) as permit:
            self.append(permit.epoch, [(key, value)])
            permit.nothing_written()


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


class NotDetached(Store):
    """Serves its log to any replica from the start, until it is given a role."""

    def on_pull(self, replica_id, epoch, end_epoch, offset):
        with self.lock:
            if not hasattr(self, "has_role"):
                self.role = epoch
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
        self.epoch = epoch
        super().promote(group, epoch)

    def on_set(self, key, value):
        with self.lock, self.db:
            self.db.execute("INSERT INTO log VALUES (NULL, ?, ?, ?)", (self.epoch, key, value))
            self.lock.notify_all()


class WrongPosition(Store):
    """Always reports offset 0 to Tenure."""

    def position(self, group):
        end = super().position(group)
        return end._replace(offset=0) if group and isinstance(end, tuple) else end


if __name__ == "__main__":
    main(globals()[sys.argv[1]], *sys.argv[2:])
