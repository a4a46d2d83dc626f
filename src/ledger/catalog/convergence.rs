//! [`Convergence`]: the changes that have not converged, and the hosts that delay them.
//!
//! A host delays a change by not having applied it, or by *pinning* it: one of its leases uses an
//! older version of the family. Indexes of both tell whether a change has converged without a scan.
//! When a stalled host leaves, any number of changes converge at once, but their rows are removed
//! in batches.

use std::collections::{BTreeMap, BTreeSet};

use super::host::CatalogHost;
use super::object::{FamilyVersion, ObjectName};
use crate::base::tagged::{Decode, Encode};
use crate::base::{CollectTree, SessionId};

/// Identifies the change of one batch to one family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct ChangeId {
    #[n(0)]
    schema_version: u64,
    #[n(1)]
    family: u64,
}

/// A change to a family.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FamilyChange {
    /// New version of the family. For a dropped family, its last version plus one.
    #[n(0)]
    version: u64,
    /// The names that a drop or rename has freed. They are reserved until the change converges.
    #[n(1)]
    names: Vec<ObjectName>,
}

/// All fields but `changes` are indexes of it and of the open hosts.
#[derive(Clone, Debug, Default)]
pub(super) struct Convergence {
    /// The changes that have not converged, and those that have yet to be removed.
    changes: BTreeMap<ChangeId, FamilyChange>,
    /// The latest change to each family.
    latest: BTreeMap<u64, ChangeId>,
    /// The latest change that has freed each name.
    names: BTreeMap<ObjectName, ChangeId>,
    /// The pinned changes, each with the number of hosts that pin it.
    pins: BTreeMap<ChangeId, usize>,
    /// The other changes.
    unpinned: BTreeSet<ChangeId>,
    /// The hosts, by their [`CatalogHost::progress`].
    progress: BTreeSet<(u64, SessionId)>,
    /// The hosts that pin a change, by its schema version.
    pinning: BTreeSet<(u64, SessionId)>,
    /// The hosts, by the number of changes that they pin.
    pin_counts: BTreeSet<(usize, SessionId)>,
}

impl Convergence {
    pub(super) fn has_hosts(&self) -> bool {
        !self.progress.is_empty()
    }

    pub(super) fn host_count(&self) -> usize {
        self.progress.len()
    }

    /// Returns the highest number of changes that one host pins.
    pub(super) fn most_pins(&self) -> usize {
        self.pin_counts.last().map_or(0, |(count, _)| *count)
    }

    pub(super) fn changes(&self) -> impl Iterator<Item = (ChangeId, FamilyChange)> {
        self.changes.iter().map(|(id, change)| (*id, change.clone()))
    }

    fn is_applied(&self, id: ChangeId) -> bool {
        self.progress.first().is_none_or(|(slowest, _)| *slowest >= id.schema_version)
    }

    fn has_converged(&self, id: ChangeId) -> bool {
        self.is_applied(id) && !self.pins.contains_key(&id)
    }

    /// Returns whether the latest change to a family has not converged.
    pub(super) fn contains(&self, family: u64) -> bool {
        self.latest.get(&family).is_some_and(|id| !self.has_converged(*id))
    }

    /// Returns the family whose change keeps `name` reserved.
    pub(super) fn reserved_by(&self, name: &ObjectName) -> Option<u64> {
        self.names.get(name).filter(|id| !self.has_converged(**id)).map(|id| id.family)
    }

    /// Records the changes of the batch that created `schema_version`. `names` has the names that
    /// it has freed, each with its family.
    pub(super) fn add(
        &mut self,
        families: &[FamilyVersion],
        names: BTreeMap<ObjectName, u64>,
        schema_version: u64,
    ) {
        if !self.has_hosts() {
            return;
        }
        let mut freed: BTreeMap<u64, Vec<ObjectName>> = BTreeMap::new();
        names.into_iter().for_each(|(name, family)| freed.entry(family).or_default().push(name));
        for &FamilyVersion { family, version } in families {
            let names = freed.remove(&family).unwrap_or_default();
            self.insert(ChangeId { schema_version, family }, FamilyChange { version, names });
        }
    }

    /// Adds a change, which must be later than all others.
    pub(super) fn insert(&mut self, id: ChangeId, change: FamilyChange) {
        self.latest.insert(id.family, id);
        self.names.extend(change.names.iter().map(|name| (name.clone(), id)));
        self.unpinned.insert(id);
        self.changes.insert(id, change);
    }

    /// Returns the changes that leases on these versions pin. A host reports its leases again when
    /// it has applied a change, so later changes need not be considered.
    pub(super) fn pinned_by(&self, old_versions: &[FamilyVersion]) -> Vec<ChangeId> {
        let pinned = old_versions.iter().filter_map(|used| {
            let id = *self.latest.get(&used.family)?;
            let uses_older = used.version < self.changes.get(&id)?.version;
            uses_older.then_some(id)
        });
        Vec::from_iter(pinned.collect_tree::<BTreeSet<_>>())
    }

    pub(super) fn add_host(&mut self, host: &CatalogHost) {
        self.progress.insert((host.progress(), host.session));
        self.pin_counts.insert((host.pinned.len(), host.session));
        for id in &host.pinned {
            self.pinning.insert((id.schema_version, host.session));
            let count = self.pins.entry(*id).or_default();
            *count += 1;
            if *count == 1 {
                self.unpinned.remove(id);
            }
        }
    }

    pub(super) fn remove_host(&mut self, host: &CatalogHost) {
        self.progress.remove(&(host.progress(), host.session));
        self.pin_counts.remove(&(host.pinned.len(), host.session));
        for id in &host.pinned {
            self.pinning.remove(&(id.schema_version, host.session));
            match self.pins.get_mut(id) {
                Some(count @ 2..) => *count -= 1,
                _ => {
                    self.pins.remove(id);
                    self.unpinned.insert(*id);
                }
            }
        }
    }

    /// Returns the oldest change that has converged, and has not been removed.
    pub(super) fn next_converged(&self) -> Option<ChangeId> {
        self.unpinned.first().copied().filter(|id| self.is_applied(*id))
    }

    /// Removes up to `limit` converged changes and names.
    pub(super) fn remove_converged(&mut self, limit: usize) {
        for _ in 0..limit {
            let Some(id) = self.next_converged() else { return };
            if let Some(name) = self.changes.get_mut(&id).and_then(|change| change.names.pop()) {
                if self.names.get(&name) == Some(&id) {
                    self.names.remove(&name);
                }
                continue;
            }
            self.changes.remove(&id);
            self.unpinned.remove(&id);
            if self.latest.get(&id.family) == Some(&id) {
                self.latest.remove(&id.family);
            }
        }
    }

    /// Returns up to `limit` hosts that delay a change of the batch that created `version`.
    pub(super) fn delaying_batch(&self, version: u64, limit: usize) -> Vec<SessionId> {
        let mut later = self.changes.range(ChangeId { schema_version: version, family: 0 }..);
        if later.next().is_none_or(|(id, _)| id.schema_version != version) {
            return Vec::new();
        }
        let first = (version, SessionId::default());
        let lagging = self.progress.range(..first).take(limit);
        let pinning = self.pinning.range(first..).take_while(|(at, _)| *at == version).take(limit);
        let hosts: BTreeSet<_> = lagging.chain(pinning).map(|(_, host)| *host).collect_tree();
        hosts.into_iter().take(limit).collect()
    }

    /// Returns whether a host delays any change.
    pub(super) fn is_delayed_by(&self, host: &CatalogHost) -> bool {
        let newest = self.changes.last_key_value().map_or(0, |(id, _)| id.schema_version);
        host.progress() < newest || !host.pinned.is_empty()
    }

    /// Returns whether a host delays the change that schema version `version` made to `family`. A
    /// `version` of 0 matches any change.
    pub(super) fn is_family_delayed_by(
        &self,
        host: &CatalogHost,
        version: u64,
        family: u64,
    ) -> bool {
        self.latest.get(&family).is_some_and(|id| {
            (version == 0 || id.schema_version == version)
                && (host.progress() < id.schema_version || host.pinned.binary_search(id).is_ok())
        })
    }
}
