//! [`ShardCleanup`]: prepares a group's primary to receive migrating shards, and deletes leftover
//! shard data.
//!
//! An *import* is a migration into this group. Its data arrives in *batches*. Aborted imports and
//! deposed primaries leave behind *leftovers*: data of shards that the group does not own. The
//! primary deletes them.
//!
//! A deletion must not remove data that a later import has written. This module therefore
//! serializes deletions and imports, so that the host need not version its data:
//! - No deletion starts for shards that are being imported, or while a batch for them is being
//!   written.
//! - No batch is admitted while a deletion of its shards is running, or while another batch for
//!   them is being written (see `ReplicationDriver::begin_import`).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::{LocalTime, Token};
use crate::ledger::replication::{
    GroupId, GroupRow, MigrationOp, MigrationStep, PrimaryOp, ReplicationTable, ShardRange,
};
use crate::replication::calls::{CallCompletion, CallLane, CallPacer};
use crate::replication::command::CallId;
use crate::replication::context::PollContext;

/// Maximum number of shard ranges per `DropShards` call.
const MAX_DROP_RANGES: usize = 1_024;
/// Backoff after a failed deletion.
const DROP_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct ShardImport {
    ranges: Vec<ShardRange>,
    /// True once the writes that were in flight when the import appeared in the routing table have
    /// finished.
    is_ready: bool,
}

#[derive(Debug)]
pub(crate) struct ShardCleanup {
    pub(crate) epoch: Token,
    /// Imports in progress, by migration ID.
    imports: BTreeMap<u64, ShardImport>,
    /// Shards that may have leftover data here.
    leftovers: Vec<ShardRange>,

    drop_pacer: CallPacer<()>,
    /// The ranges of the last deletion. Cleared when that deletion succeeds.
    dropping: Vec<ShardRange>,
    /// Paces the calls that wait for the writes in flight to finish (*grace periods*). With each
    /// call, the pacer stores the IDs of the imports that become ready when the call succeeds.
    grace_pacer: CallPacer<Vec<u64>>,
    fence_pacer: CallPacer<()>,
}

impl ShardCleanup {
    pub(crate) fn new(group: &GroupRow, epoch: Token) -> ShardCleanup {
        ShardCleanup {
            epoch,
            imports: BTreeMap::new(),
            // An import under a previous primary may have been aborted. Also, a primary does not
            // wait for the replicas to confirm a deletion, so the failover may have undone a
            // deletion. Every shard that has ever migrated into or out of this group is therefore a
            // possible leftover.
            leftovers: Vec::from_iter(group.migrated),
            drop_pacer: CallPacer::default(),
            dropping: Vec::new(),
            grace_pacer: CallPacer::default(),
            fence_pacer: CallPacer::default(),
        }
    }

    /// Returns whether the group is ready for the batches of migration `id`.
    pub(crate) fn is_ready(&self, id: u64) -> bool {
        self.imports.get(&id).is_some_and(|import| import.is_ready)
    }

    pub(crate) fn on_result(&mut self, call: CallId, completion: CallCompletion, now: LocalTime) {
        if self.fence_pacer.awaits(call) {
            self.fence_pacer.complete(call, completion, now);
        } else if self.grace_pacer.awaits(call) {
            let completed = self.grace_pacer.complete(call, completion, now);
            let Some((ids, _)) = completed.filter(|(_, result)| result.is_success()) else {
                return;
            };
            for (_, import) in self.imports.iter_mut().filter(|(id, _)| ids.contains(id)) {
                import.is_ready = true;
            }
        } else if let Some((_, result)) = self.drop_pacer.complete(call, completion, now) {
            if result.is_success() {
                self.dropping.clear();
            } else {
                self.drop_pacer.retry_at = now + DROP_RETRY_DELAY;
            }
        }
    }

    /// Issues the next calls.
    pub(crate) fn step(&mut self, group: &GroupRow, context: &mut PollContext<'_>) {
        let table = context.table;
        context.lane = CallLane::Cleanup(group.name.clone());
        for row in table.imports(group.id) {
            let new = || ShardImport { ranges: row.ranges().to_vec(), is_ready: false };
            self.imports.entry(row.id).or_insert_with(new);
            let is_unacknowledged =
                row.step == MigrationStep::Fence && row.target_epoch != Some(self.epoch);
            if is_unacknowledged && context.can_call(&self.fence_pacer) {
                let step = MigrationOp::AcknowledgeFence { attempt: row.attempt };
                let op = PrimaryOp::Migrate { id: row.id, step };
                context.propose(&mut self.fence_pacer, (), &group.name, self.epoch, op);
            }
        }
        self.imports.retain(|id, import| {
            let is_active = table.migrations.get(id).is_some_and(|row| row.is_abortable());
            if !is_active {
                self.leftovers.append(&mut import.ranges);
            }
            is_active
        });
        let waiting = self.imports.iter().filter(|(_, import)| !import.is_ready);
        let waiting: Vec<u64> = waiting.map(|(id, _)| *id).collect();
        if !waiting.is_empty() && context.can_call(&self.grace_pacer) {
            let timeout = context.options.callback_timeout;
            context.wait_grace_period(&mut self.grace_pacer, waiting, &group.name, timeout);
        }
        if context.can_call(&self.drop_pacer) {
            self.drop_leftovers(group, context);
        }
    }

    fn drop_leftovers(&mut self, group: &GroupRow, context: &mut PollContext<'_>) {
        let table = context.table;
        self.leftovers.append(&mut self.dropping);
        if self.leftovers.is_empty() {
            return;
        }
        // Skip the shards that are migrating out of this group. Their migration deletes them
        // itself, after the replicas have seen the cutover.
        let exports = table.migrations.values().filter(|row| row.group() == group.id);
        let candidates = subtract(&self.leftovers, exports.flat_map(|row| row.ranges()));
        self.dropping = droppable(table, group.id, &candidates);
        self.leftovers = self.dropping.split_off(self.dropping.len().min(MAX_DROP_RANGES));
        if !self.dropping.is_empty() {
            let ranges = self.dropping.clone();
            context.drop_shards(&mut self.drop_pacer, (), &group.name, ranges);
        }
    }
}

/// Returns the parts of `ranges` that a group may delete, in ascending order: the shards that
/// another group owns and that are not being imported. An import replaces the data of its shards
/// anyway, and if the import is aborted, those shards become leftovers again.
pub(crate) fn droppable(
    table: &ReplicationTable,
    group: GroupId,
    ranges: &[ShardRange],
) -> Vec<ShardRange> {
    let foreign =
        table.parts(ranges).filter(|(_, owner)| owner.is_some_and(|owner| owner != group));
    let foreign: Vec<ShardRange> = foreign.map(|(range, _)| range).collect();
    let mut parts = subtract(&foreign, table.imports(group).flat_map(|row| row.ranges()));
    parts.sort_unstable();
    parts.dedup_by(|next, previous| {
        let overlaps = next.first <= previous.last;
        if overlaps {
            previous.last = previous.last.max(next.last);
        }
        overlaps
    });
    parts
}

/// Returns the shards of `ranges` that are in none of `removed`.
fn subtract<'a>(
    ranges: &[ShardRange],
    removed: impl Iterator<Item = &'a ShardRange>,
) -> Vec<ShardRange> {
    removed.fold(ranges.to_vec(), |ranges, hole| {
        let split = |range: ShardRange| {
            let before = || ShardRange { last: range.last.min(hole.first - 1), ..range };
            let after = || ShardRange { first: range.first.max(hole.last + 1), ..range };
            [(range.first < hole.first).then(before), (range.last > hole.last).then(after)]
        };
        ranges.into_iter().flat_map(split).flatten().collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subtraction_splits_ranges() {
        let range = |first, last| ShardRange { first, last };
        let holes = [range(0, 1), range(4, 4), range(9, 30)];
        let remaining = subtract(&[range(0, 9), range(20, 30), range(40, u32::MAX)], holes.iter());
        assert_eq!(remaining, [range(2, 3), range(5, 8), range(40, u32::MAX)]);
    }
}
