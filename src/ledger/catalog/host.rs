//! The progress of a host.

use serde::Serialize;

use super::convergence::ChangeId;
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
    /// The supported kinds, sorted and distinct.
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
    /// Number of superseded family versions that the host's leases still use.
    #[n(8)]
    pub(super) old_leases: u64,
    /// Ledger time since which `old_leases` has not been 0, in ms.
    #[n(9)]
    pub(super) old_since: u64,
    #[n(10)]
    pub(super) error: String,
    /// True if the host validates proposed changes and is reachable through the cluster member
    /// named `name`.
    #[n(11)]
    pub(super) checks: bool,
    /// The changes that those leases keep from converging, sorted and distinct.
    #[n(12)]
    pub(super) pinned: Vec<ChangeId>,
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
        self.kinds.binary_search_by(|known| known.as_str().cmp(kind)).is_ok()
    }

    /// Returns the schema version up to which changes need not wait for the host to apply them.
    pub(super) fn progress(&self) -> u64 {
        // A host grants no leases until it has applied `start_version`. The host thus never uses a
        // version that was superseded before it registered.
        self.applied.max(self.start_version)
    }

    pub(super) fn row(&self, now: u64) -> CatalogHostRow {
        let has_old = self.old_leases != 0;
        CatalogHostRow {
            node: self.name.clone(),
            session: self.session,
            applied: self.applied,
            old_leases: self.old_leases,
            oldest_ms: if has_old { now.saturating_sub(self.old_since) } else { 0 },
            stalled: self.error.clone(),
        }
    }
}
