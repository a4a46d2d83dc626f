"""Extends ``tenure.demo.store`` to a ``ShardHost``, whose shards migrate between groups."""

import dataclasses
import time
from collections.abc import Sequence
from typing import Any

import tenure
from tenure.demo.store import RETRY_DELAY_S, Change, Store, call, check_change, main, start_thread
from tenure.errors import AgainError
from tenure.replica import Position, Upstream
from tenure.shards import CopyOutcome, CopyProgress, ShardCopy, key_slot


def is_in(key: str | None, shards: Sequence[range]) -> bool:
    """Returns whether a key belongs to one of the shards, which are Redis Cluster hash slots."""
    return key is not None and any(key_slot(key) in part for part in shards)


@dataclasses.dataclass
class Sender:
    """The source's state of one copy."""

    offset: int | None = None
    """The target has confirmed the log up to here; ``None`` before the first batch."""
    reachable: bool = True


class ShardedStore(Store):
    """A server that stores one group at a time. A copy replays its log, filtered by shard."""

    def join(self, node: tenure.Node, address: str) -> None:
        """Lets Tenure call the methods of ``ShardHost``."""
        self.group = ""
        self.senders: dict[int, Sender] = {}
        self.last_batches: dict[int, tuple[int, int]] = {}
        self.shards = node.shards(self, address=address)
        self.shards.set_persistence("fsync")
        self.shards.start()
        start_thread(self.watch_storage, self.shards)

    def follow(self, group: str, primary: Upstream | None, epoch: int) -> None:
        """Replicates ``group`` from ``primary``, or detaches."""
        self.group = group
        super().follow(group, primary, epoch)

    def promote(self, group: str, epoch: int) -> None:
        """Becomes the primary of ``group``."""
        self.group = group
        super().promote(group, epoch)

    def confirmed(self, replica_id: int, position: Position) -> None:
        """Tells Tenure what a replica has persisted."""
        self.shards.confirmed(self.group, replica_id, position)

    def report_link(self, is_up: bool) -> None:
        """Tells Tenure whether this replica reaches its primary."""
        self.shards.report_link(self.group, is_up)

    def on_set(self, key: str, value: str | None) -> None:
        """Writes a key if this node is the primary of its shard."""
        check_change(key, value)
        with self.shards.enter(key_slot(key)) as permit:
            self.commit(permit, [(key, value)])

    def on_get(self, key: str) -> Any:
        """Reads a key if this node is the primary of its shard throughout the read."""
        stamp = self.shards.check(key_slot(key))
        value = super().on_get(key)
        if self.shards.check(key_slot(key)) != stamp:
            raise OSError("the shard has moved; try again")
        return value

    def copy_begin(self, copy: ShardCopy) -> None:
        """Starts a copy from the beginning of the log, and stops any earlier attempt."""
        sender = self.senders[copy.id] = Sender()
        start_thread(self.send, copy, sender)

    def send(self, copy: ShardCopy, sender: Sender) -> None:
        """Sends batches until the copy ends. The first one replaces the target's data."""
        while True:
            with self.lock:
                if self.senders.get(copy.id) is not sender:
                    return
                tail = "SELECT n, key, value FROM log WHERE n > ? ORDER BY n"
                records = self.query(tail, sender.offset or 0)
                if not records:
                    self.lock.wait(timeout=1)
                    continue
                sent = time.monotonic_ns()
            reset = [(part.start, part.stop) for part in copy.shards if sender.offset is None]
            changes = [(key, value) for _, key, value in records if is_in(key, copy.shards)]
            try:
                if reset or changes:
                    call(copy.address, "copy", copy.id, copy.epoch, sent, reset, changes)
                sender.offset, sender.reachable = records[-1][0], True
            except OSError:
                sender.reachable = False
                time.sleep(RETRY_DELAY_S)

    def on_copy(self, migration: int, epoch: int, sent: int, reset: Any, changes: Any) -> None:
        """Writes a batch on the target, and confirms it once it would survive a failover."""
        with self.shards.enter_copy(migration, epoch) as permit:
            # A batch that the source has given up on may still arrive, after its retry.
            if (epoch, sent) < self.last_batches.get(migration, (0, 0)):
                raise OSError("the batch is obsolete")
            self.last_batches[migration] = epoch, sent
            deletions = self.deletions([range(*part) for part in reset]) if reset else []
            self.commit(permit, deletions + changes)

    def copy_poll(self, copy: ShardCopy) -> CopyProgress:
        """Returns the progress. The first batch contains all existing data."""
        sender = self.senders[copy.id]
        return CopyProgress(int(sender.offset is not None), 1, sender.offset, sender.reachable)

    def copy_finish(self, copy: ShardCopy, offset: int) -> None:
        """Succeeds once the target has confirmed the log up to ``offset``."""
        if (self.senders[copy.id].offset or 0) < offset:
            raise AgainError("the target has not confirmed the final writes")

    def copy_end(self, copy: ShardCopy, outcome: CopyOutcome) -> None:
        """Stops the sender."""
        self.senders.pop(copy.id, None)

    def deletions(self, shards: Sequence[range]) -> list[Change]:
        """Returns the changes that delete all keys of some shards."""
        # SQLite takes `value` from the row that has the maximum.
        latest = self.query("SELECT key, value, max(n) FROM log GROUP BY key")
        return [(key, None) for key, value, _ in latest if value is not None and is_in(key, shards)]

    def drop_shards(self, group: str, shards: tuple[range, ...]) -> None:
        """Deletes shards through the log, so that the replicas delete them too."""
        with self.shards.enter_group(group) as permit:
            self.commit(permit, self.deletions(shards))

    def drop_group(self, group: str) -> None:
        """Deletes the log."""
        with self.transaction():
            self.db.execute("DELETE FROM log")


if __name__ == "__main__":
    main(ShardedStore)
