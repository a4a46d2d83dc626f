//! [`GroupGates`]: the gates of a node's groups, and the lock-free routing entries that lead
//! writers to those gates.
//!
//! A *routing entry* is one atomic word per shard, which holds the shard's state and the index of
//! its gate. The *publisher* writes these entries.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::{LocalTime, Result, Token};
use crate::gate::{RoutePublisher, RouteRef, RouteState};
use crate::ledger::replication::{
    GroupId, GroupRow, MigrationStep, Persistence, ReplicationTable, SHARDS_MAX,
};
use crate::node::gate::Gate;
use crate::replication::ReplicationDriver;

struct GroupGateEntry {
    gate: Gate,
    /// The gate's index in the routing entries.
    index: u32,
    /// Token of the lease that was last reported to the driver.
    token: Option<Token>,
    /// The epoch in which the gate was open when it was last looked at.
    open_epoch: Option<u64>,
}

/// Tells the gate's writers whether its group requires synced writes.
pub(super) fn publish_persistence(gate: &Gate, group: Option<&GroupRow>) {
    let persistence = group.map(|row| row.settings.persistence);
    gate.cell().set_requires_sync(persistence == Some(Persistence::Fsync));
}

pub(super) struct GroupGates {
    /// `None` if the host stores no shards.
    publisher: Option<RoutePublisher>,
    gates: BTreeMap<String, GroupGateEntry>,
    /// Gate indexes that became free when this node's replica of a group was removed. No routing
    /// entry refers to these indexes, so they can be reused.
    free_indexes: Vec<u32>,
    /// Table revision at which the routing entries were last published; `None` if a gate has been
    /// added since.
    published_rev: Option<u64>,
    /// True if a gate has been added or removed since [`GroupGates::take_has_other_gates`].
    has_other_gates: bool,
    /// See [`GroupGates::count_changes`].
    changes: u64,
    /// Groups whose campaign failed to start, each with its retry time and lease TTL.
    pub(super) campaign_retries: BTreeMap<String, (LocalTime, Duration)>,
}

impl GroupGates {
    pub(super) fn new(stores_shards: bool) -> Result<GroupGates> {
        Ok(GroupGates {
            publisher: stores_shards.then(|| RoutePublisher::new(SHARDS_MAX)).transpose()?,
            gates: BTreeMap::new(),
            free_indexes: Vec::new(),
            published_rev: None,
            has_other_gates: false,
            changes: 0,
            campaign_retries: BTreeMap::new(),
        })
    }

    pub(super) fn routes(&self) -> Option<RouteRef> {
        self.publisher.as_ref().map(RoutePublisher::routes)
    }

    pub(super) fn get(&self, group: &str) -> Option<&Gate> {
        self.gates.get(group).map(|entry| &entry.gate)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Gate> {
        self.gates.values().map(|entry| &entry.gate)
    }

    /// Returns each group's name and gate.
    pub(super) fn by_group(&self) -> impl ExactSizeIterator<Item = (&str, &Gate)> {
        self.gates.iter().map(|(group, entry)| (group.as_str(), &entry.gate))
    }

    /// Adds a group's gate.
    ///
    /// # Errors
    /// [`crate::base::Status::Limit`] if the routing entries cannot refer to another gate.
    pub(super) fn add(&mut self, group: &str, gate: Gate) -> Result<()> {
        // If the free list is empty, the gates use exactly the indexes `0..gates.len()`.
        let index = self.free_indexes.pop().unwrap_or(self.gates.len() as u32);
        if let Some(publisher) = &mut self.publisher {
            publisher.set_gate(index, gate.cell())?;
        }
        self.gates.insert(
            group.to_owned(),
            GroupGateEntry { gate, index, token: None, open_epoch: None },
        );
        self.has_other_gates = true;
        self.published_rev = None;
        Ok(())
    }

    /// Forgets the gate of a replica host that has closed.
    pub(super) fn remove(&mut self, group: &str) {
        self.free_indexes.extend(self.gates.remove(group).map(|entry| entry.index));
        self.campaign_retries.remove(group);
        self.has_other_gates = true;
        self.changes += 1;
    }

    pub(super) fn take_has_other_gates(&mut self) -> bool {
        std::mem::take(&mut self.has_other_gates)
    }

    /// Looks at the stepped groups' gates. Returns how often any gate has been seen to open or close.
    pub(super) fn count_changes(&mut self, driver: &ReplicationDriver) -> u64 {
        for group in driver.stepped() {
            if let Some(entry) = self.gates.get_mut(group.name) {
                let epoch = entry.gate.cell().check().ok();
                self.changes += u64::from(std::mem::replace(&mut entry.open_epoch, epoch) != epoch);
            }
        }
        self.changes
    }

    /// Records the token of a lease that is being reported to the driver, so that
    /// `take_lost_leases` can later detect the loss of that lease.
    pub(super) fn record_grant(&mut self, group: &str, token: Token) {
        if let Some(entry) = self.gates.get_mut(group) {
            entry.token = Some(token);
        }
    }

    /// Returns the recorded leases of `groups` that have ended since the last call.
    pub(super) fn take_lost_leases<'a>(
        &mut self,
        groups: impl Iterator<Item = &'a str>,
    ) -> Vec<(String, Token)> {
        let take_lost = |group: &str| {
            let GroupGateEntry { gate, token, .. } = self.gates.get_mut(group)?;
            let lost = token.take_if(|token| gate.lease_token() != Some(*token))?;
            Some((group.to_owned(), lost))
        };
        groups.filter_map(take_lost).collect()
    }

    /// Publishes every shard's routing entry. Then shuts down the gates of groups that no longer
    /// have a replica on the node `name`. A gate that still holds a lease is kept. Does
    /// nothing for replica hosts, whose gates last until they are closed.
    pub(super) fn publish(&mut self, table: &ReplicationTable, name: &str) {
        if self.publisher.is_none() || self.published_rev.replace(table.rev) == Some(table.rev) {
            return;
        }
        let has_replica = |group: &&GroupRow| group.replica(name).is_some();
        let gate_of = |owner: GroupId| {
            let group = table.groups.get(&owner).filter(has_replica);
            group.and_then(|group| self.gates.get(&group.name)).map(|entry| entry.index)
        };
        let fenced = table.migrations.values().filter(|row| row.step == MigrationStep::Fence);
        let fenced: Vec<_> = fenced.flat_map(|row| row.ranges()).copied().collect();
        let entries = table.ranges(0).flat_map(|(range, owner)| {
            let gate = owner.and_then(gate_of);
            let fenced = &fenced;
            range.shards().map(move |shard| match gate {
                None => (RouteState::Away, 0),
                Some(gate) if fenced.iter().any(|f| f.shards().contains(&shard)) => {
                    (RouteState::Frozen, gate)
                }
                Some(gate) => (RouteState::Open, gate),
            })
        });
        if let Some(publisher) = &mut self.publisher {
            publisher.publish(entries);
        }
        self.gates.retain(|group, entry| {
            let is_needed = table.group(group).filter(has_replica).is_some()
                || entry.gate.lease_token().is_some();
            if !is_needed {
                self.free_indexes.push(entry.index);
                self.has_other_gates = true;
                if let Err(error) = entry.gate.close() {
                    tracing::debug!(group, %error, "cannot close a removed replica's gate");
                }
            }
            is_needed
        });
    }
}
