//! Per-host progress, and tracking of the changes that have not converged.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::object::{FamilyVersion, ObjectName};
use crate::base::SessionId;
use crate::base::tagged::{Decode, Encode};

/// The ledger's record of a catalog host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CatalogHost {
    #[n(0)]
    pub(super) session: SessionId,
    /// Session name.
    #[n(1)]
    pub(super) name: String,
    #[n(2)]
    pub(super) kinds: Vec<String>,
    /// Registration number, which increases each time a host registers under this session.
    #[n(3)]
    pub(super) registration: u64,
    /// Sequence number of the latest report.
    #[n(4)]
    pub(super) last_report_seq: u64,
    /// False once the host has closed the catalog. The record remains as a tombstone until the
    /// session ends, so a delayed operation cannot revive the host.
    #[n(5)]
    pub(super) is_open: bool,
    /// Schema version at registration. The host grants no leases until it has applied this version.
    #[n(6)]
    pub(super) start_version: u64,
    /// Last schema version that the host has reported as applied.
    #[n(7)]
    pub(super) applied: u64,
    /// Oldest superseded version that the host's leases still use, by family ID.
    #[n(8)]
    pub(super) old_versions: BTreeMap<u64, u64>,
    /// Ledger time at which `old_versions` became non-empty, in ms.
    #[n(9)]
    pub(super) old_since: u64,
    #[n(10)]
    pub(super) error: String,
    /// True if the host validates proposed changes and is reachable through the cluster member
    /// named `name`.
    #[n(11)]
    pub(super) checks: bool,
}

/// Status of a catalog host, for operators.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct CatalogHostRow {
    /// Name of the host's session.
    #[n(0)]
    pub node: String,
    /// The host's session.
    #[n(1)]
    pub session: SessionId,
    /// Last schema version that the host has applied.
    #[n(2)]
    pub applied: u64,
    /// Number of families for which the host's leases use a superseded version.
    #[n(3)]
    pub old_leases: u64,
    /// How long the host has continuously held such leases, in ms.
    #[n(4)]
    pub oldest_ms: u64,
    /// The error that prevents the host from applying the next batch; empty if none.
    #[n(5)]
    pub stalled: String,
}

impl CatalogHost {
    pub(super) fn supports(&self, kind: &str) -> bool {
        self.kinds.iter().any(|known| known == kind)
    }

    /// Returns whether the host has applied a change to a family and no longer uses an older
    /// version.
    fn has_converged(&self, family: u64, change: &FamilyChange) -> bool {
        let uses_older = self.old_versions.get(&family).is_some_and(|used| *used < change.version);
        // A host grants no leases until it has applied `start_version`. The host thus never uses a
        // version that was superseded before it registered. Changes up to `start_version` need not
        // wait for this host.
        self.applied.max(self.start_version) >= change.schema_version && !uses_older
    }

    pub(super) fn row(&self, now: u64) -> CatalogHostRow {
        let has_old = !self.old_versions.is_empty();
        CatalogHostRow {
            node: self.name.clone(),
            session: self.session,
            applied: self.applied,
            old_leases: self.old_versions.len() as u64,
            oldest_ms: if has_old { now.saturating_sub(self.old_since) } else { 0 },
            stalled: self.error.clone(),
        }
    }
}

/// The latest change to a family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FamilyChange {
    /// New version of the family. For a dropped family, its last version plus one.
    #[n(0)]
    pub(super) version: u64,
    /// Schema version of the change.
    #[n(1)]
    pub(super) schema_version: u64,
}

/// The changes that have not converged on all live hosts.
#[derive(Clone, Debug, Default)]
pub(super) struct UnconvergedChanges {
    /// Latest change, by family ID.
    pub(super) families: BTreeMap<u64, FamilyChange>,
    /// Names that a drop or rename has freed, as (name, family ID). Each name stays reserved until
    /// the change to that family converges.
    pub(super) names: BTreeSet<(ObjectName, u64)>,
}

impl UnconvergedChanges {
    pub(super) fn contains(&self, family: u64) -> bool {
        self.families.contains_key(&family)
    }

    /// Returns the family whose change keeps `name` reserved.
    pub(super) fn reserved_by(&self, name: &ObjectName) -> Option<u64> {
        let mut later = self.names.range((name.clone(), 0)..);
        later.next().filter(|(reserved, _)| reserved == name).map(|(_, family)| *family)
    }

    /// Records the changes of the batch that created `schema_version`.
    pub(super) fn add(
        &mut self,
        families: &[FamilyVersion],
        names: Vec<(ObjectName, u64)>,
        schema_version: u64,
    ) {
        let changes = families
            .iter()
            .map(|f| (f.family, FamilyChange { version: f.version, schema_version }));
        self.families.extend(changes);
        self.names.extend(names);
    }

    /// Removes the changes that have converged on all `hosts`. Returns whether any were removed.
    pub(super) fn remove_converged(&mut self, hosts: &[&CatalogHost]) -> bool {
        let before = self.families.len();
        self.families
            .retain(|family, change| hosts.iter().any(|host| !host.has_converged(*family, change)));
        let removed_any = self.families.len() < before;
        if removed_any {
            self.names.retain(|(_, family)| self.families.contains_key(family));
        }
        removed_any
    }

    /// Returns whether `host` delays the convergence of the change that schema version `version`
    /// made to `family`. A `version` or `family` of 0 matches any change.
    pub(super) fn are_delayed_by(&self, host: &CatalogHost, version: u64, family: u64) -> bool {
        self.families.iter().any(|(changed_family, change)| {
            (version == 0 || change.schema_version == version)
                && (family == 0 || *changed_family == family)
                && !host.has_converged(*changed_family, change)
        })
    }
}
