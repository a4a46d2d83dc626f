//! The commands of `tenure shard`.

use std::time::Duration;

use crate::ledger::replication::change::TableChange;
use crate::ledger::replication::op::ChangeResult;
use crate::ledger::replication::shard::range::share_a_shard;
use crate::ledger::replication::{
    ABORTED_MIGRATIONS_MAX, AbortReason, GroupId, GroupReplica, GroupRow, Migration, MigrationKind,
    MigrationOutcome, MigrationStep, NodeState, REASSIGNED_RANGES_MAX, ReplicationOutcome,
    ReplicationRejection, ShardOwner, ShardRange,
};

impl TableChange<'_> {
    pub(crate) fn define_shards(&mut self, number: u32, owners: &[ShardOwner]) -> ChangeResult {
        let mut declared = Vec::new();
        for owner in owners {
            let id = self.find_shard_group(&owner.group)?.id;
            declared.extend(owner.ranges.iter().map(|range| (*range, id)));
        }
        let table = self.table();
        if table.settings.shards != 0 {
            let is_retry = table.settings.shards == number
                && declared.iter().all(|(range, id)| self.owner_of(&[*range]) == Ok(*id));
            return if is_retry {
                Ok(self.done())
            } else {
                Err(ReplicationRejection::AlreadyDefined)
            };
        }
        let without_shards = table.groups_with_replica_hosts();
        let is_candidate = |group: &&GroupRow| {
            !group.is_dropping && without_shards.binary_search(&group.id).is_err()
        };
        let mut groups = table.groups.values().filter(is_candidate);
        if declared.is_empty()
            && let Some(first) = groups.next()
        {
            if groups.clone().any(|group| group.is_adopted) {
                return Err(ReplicationRejection::UndeclaredData);
            }
            declared.push((ShardRange { first: 0, last: number - 1 }, first.id));
        }
        let is_empty = |id: &GroupId| table.groups.get(id).is_some_and(|group| !group.is_adopted);
        if groups.any(|group| group.is_adopted)
            && declared.iter().any(|(_, id)| is_empty(id))
            && !self.is_forced
        {
            return Err(ReplicationRejection::EmptyOwner);
        }
        self.define(number);
        declared.into_iter().for_each(|(range, id)| self.set_owner(range, id));
        Ok(self.done())
    }

    /// Returns the shards of a new group: all of them, if it is the first group that can own any.
    pub(crate) fn initial_shards(
        &self,
        group: &GroupRow,
    ) -> Result<Option<ShardRange>, ReplicationRejection> {
        let table = self.table();
        if table.settings.shards == 0 || !table.can_own_shards(group) {
            return Ok(None);
        }
        if table.owner(0).is_none() {
            return Ok(Some(ShardRange { first: 0, last: table.settings.shards - 1 }));
        }
        if group.is_adopted && !self.is_forced {
            return Err(ReplicationRejection::UndeclaredData);
        }
        Ok(None)
    }

    /// Assigns shards to the group that has their data, after a forced recovery. Aborts the
    /// migrations of these shards, because the recovered table may not show how far the migrations
    /// had progressed.
    pub(crate) fn assign(&mut self, ranges: &[ShardRange], to: &str) -> ChangeResult {
        let group = self.find_shard_group(to)?.id;
        if ranges.iter().any(|range| range.last >= self.table().settings.shards) {
            return Err(ReplicationRejection::NoShard);
        }
        // Also abort migrations that are past cutover. The cleanup step of such a migration would
        // delete the data at the source group, which may be the group that now receives the shards.
        let table = self.table();
        let overlapping =
            table.shard_migrations().filter(|row| share_a_shard(row.ranges(), ranges));
        let overlapping: Vec<Migration> =
            overlapping.take(ABORTED_MIGRATIONS_MAX + 1).cloned().collect();
        if overlapping.len() > ABORTED_MIGRATIONS_MAX
            || table.parts(ranges).nth(REASSIGNED_RANGES_MAX).is_some()
        {
            return Err(ReplicationRejection::AssignmentTooLarge);
        }
        for row in overlapping {
            self.finish_migration(row, MigrationOutcome::Aborted(AbortReason::Requested));
        }
        for range in ranges {
            self.set_owner(*range, group);
        }
        Ok(self.done())
    }

    /// Returns a group that can own shards.
    fn find_shard_group(&self, name: &str) -> Result<GroupRow, ReplicationRejection> {
        let group = self.find_group(name)?;
        if self.table().can_own_shards(&group) {
            Ok(group)
        } else {
            Err(ReplicationRejection::WrongHost)
        }
    }

    /// Returns the ID of the group that owns all these shards.
    fn owner_of(&self, ranges: &[ShardRange]) -> Result<GroupId, ReplicationRejection> {
        let mut owner = None;
        for (_, group) in self.table().parts(ranges) {
            if *owner.get_or_insert(group) != group {
                return Err(ReplicationRejection::SeveralGroups);
            }
        }
        if ranges.iter().any(|range| range.last >= self.table().settings.shards) {
            return Err(ReplicationRejection::NoShard);
        }
        owner.flatten().ok_or(ReplicationRejection::NoShard)
    }

    pub(crate) fn migrate_shards(
        &mut self,
        ranges: &[ShardRange],
        to: &str,
        max_pause: Option<Duration>,
        has_primary: bool,
    ) -> ChangeResult {
        let to = self.find_shard_group(to)?;
        let from = self.owner_of(ranges)?;
        let kind = MigrationKind::Shards { ranges: ranges.to_vec(), from, to: to.id };
        if let Some(active) = self.table().shard_migration(ranges) {
            let same = active.kind == kind && active.max_pause == max_pause;
            let id = active.id;
            return if same {
                Ok(ReplicationOutcome::Migrating { id })
            } else {
                Err(ReplicationRejection::Busy { id })
            };
        }
        if from == to.id {
            return Ok(self.done());
        }
        let source = self.table().groups.get(&from).unwrap_or(&to);
        let max = self.table().max_ranges(source).min(self.table().max_ranges(&to));
        if ranges.len() > max {
            return Err(ReplicationRejection::TooManyRanges { max: max as u32 });
        }
        if !has_primary {
            return Err(ReplicationRejection::NoPrimary);
        }
        if !to.is_fully_replicated() {
            return Err(ReplicationRejection::DegradedTarget);
        }
        let is_decommissioning = |replica: &GroupReplica| {
            let node = self.table().nodes.get(&replica.node);
            node.is_none_or(|node| {
                matches!(node.state, NodeState::Decommissioning | NodeState::Decommissioned)
            })
        };
        if to.replicas.iter().all(is_decommissioning) {
            return Err(ReplicationRejection::NotActive);
        }
        let id = self.next_migration_id();
        let outcome = self.start_migration(kind, MigrationStep::Copy, id, max_pause)?;
        self.record_migrated(to.id, ranges);
        self.record_migrated(from, ranges);
        Ok(outcome)
    }
}
