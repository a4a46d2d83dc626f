//! Hosts of the catalog, and the changes that some of them do not follow yet.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::object::{FamilyVersion, ObjectName};
use crate::base::SessionId;
use crate::base::codec::{Decode, Encode};
use crate::base::mutant::mutant;

/// Host of the catalog, as the ledger knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CatalogHost {
    pub(super) session: SessionId,
    /// Name of the session.
    pub(super) name: String,
    pub(super) kinds: Vec<String>,
    /// Number of its registration.
    pub(super) opened: u64,
    /// Number of its latest report.
    pub(super) reported: u64,
    /// True until the host ends its part. The row stays with the session, so that an operation
    /// which arrives late does not bring the host back.
    pub(super) is_open: bool,
    /// Schema version at which it was registered. It gives no leases before it has applied it.
    pub(super) from: u64,
    /// Last schema version that it has reported as applied.
    pub(super) applied: u64,
    /// Older versions that its leases still use, by family.
    pub(super) old: BTreeMap<u64, u64>,
    /// Time since which there are some, by the ledger's clock, ms.
    pub(super) old_since: u64,
    pub(super) trouble: String,
    /// True if the member with its name can ask it to check changes.
    pub(super) checks: bool,
}

/// Host of the catalog as operators see it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct CatalogHostRow {
    /// Name of its session.
    pub node: String,
    /// Its session.
    pub session: SessionId,
    /// Last schema version that it has applied.
    pub applied: u64,
    /// Number of families of which its leases use older versions.
    pub old_leases: u64,
    /// Time for which there have been such leases, ms.
    pub oldest_ms: u64,
    /// Error because of which it does not get on; empty for none.
    pub stalled: String,
}

impl CatalogHost {
    /// Returns whether the host knows a kind of objects.
    pub(super) fn knows(&self, kind: &str) -> bool {
        self.kinds.iter().any(|known| known == kind)
    }

    /// Returns whether the host has applied a change of a family, and uses no older version.
    fn follows(&self, family: u64, change: &FamilyChange) -> bool {
        let uses_older = self.old.get(&family).is_some_and(|used| *used < change.version);
        self.applied.max(self.from) >= change.since
            && (!uses_older || mutant!("old-versions-ignored"))
    }

    pub(super) fn row(&self, now: u64) -> CatalogHostRow {
        let has_old = !self.old.is_empty();
        CatalogHostRow {
            node: self.name.clone(),
            session: self.session,
            applied: self.applied,
            old_leases: self.old.len() as u64,
            oldest_ms: if has_old { now.saturating_sub(self.old_since) } else { 0 },
            stalled: self.trouble.clone(),
        }
    }
}

/// Last change of a family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FamilyChange {
    /// Version that the family got; for one that was dropped, the one after its last.
    pub(super) version: u64,
    /// Schema version of the change.
    pub(super) since: u64,
}

/// Changes that some host does not follow yet.
#[derive(Clone, Debug, Default)]
pub(super) struct UnsettledChanges {
    /// The last changes, by family.
    pub(super) families: BTreeMap<u64, FamilyChange>,
    /// Former names, each with the family whose change has to settle before it is free.
    pub(super) names: BTreeSet<(ObjectName, u64)>,
}

impl UnsettledChanges {
    pub(super) fn has(&self, family: u64) -> bool {
        self.families.contains_key(&family)
    }

    /// Returns the family for whose sake a name is not free.
    pub(super) fn takes(&self, name: &ObjectName) -> Option<u64> {
        let mut later = self.names.range((name.clone(), 0)..);
        later.next().filter(|(taken, _)| taken == name).map(|(_, family)| *family)
    }

    /// Adds the changes of the batch that has made the schema version `since`.
    pub(super) fn add(
        &mut self,
        families: &[FamilyVersion],
        names: Vec<(ObjectName, u64)>,
        since: u64,
    ) {
        let changes =
            families.iter().map(|f| (f.family, FamilyChange { version: f.version, since }));
        self.families.extend(changes);
        self.names.extend(names);
    }

    /// Forgets the changes that all these hosts follow. Returns whether there were some.
    pub(super) fn settle(&mut self, hosts: &[&CatalogHost]) -> bool {
        let before = self.families.len();
        self.families
            .retain(|family, change| hosts.iter().any(|host| !host.follows(*family, change)));
        let has_settled = self.families.len() < before;
        if has_settled {
            self.names.retain(|(_, family)| self.families.contains_key(family));
        }
        has_settled
    }

    /// Returns whether a host delays changes: those of a schema version or of all, to a family or to
    /// all. 0 stands for all.
    pub(super) fn are_delayed_by(&self, host: &CatalogHost, version: u64, family: u64) -> bool {
        self.families.iter().any(|(of, change)| {
            (version == 0 || change.since == version)
                && (family == 0 || *of == family)
                && !host.follows(*of, change)
        })
    }
}
