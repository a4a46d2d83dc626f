//! [`LedgerSummary`]: the size of each part of a ledger.

use super::state::Ledger;

/// Counts of what a ledger contains.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct LedgerSummary {
    /// Highest fencing token issued.
    pub last_token: u64,
    /// Number of sessions, including terminated ones that await cleanup.
    pub sessions: u64,
    /// Number of grants and waiters.
    pub locks: u64,
    /// Whether the ledger has an ACL, which may be the record of an `acl_file`.
    pub has_acl: bool,
    /// Number of schedules.
    pub schedules: usize,
    /// Number of jobs that have a claimed tick. A node claims a tick before it runs the job for
    /// that time.
    pub jobs: usize,
    /// Number of objects in the catalog.
    pub catalog_objects: usize,
    /// Number of replica groups.
    pub groups: usize,
    /// Number of shards.
    pub shards: u32,
}

impl Ledger {
    /// Returns counts of the ledger's contents.
    pub fn summary(&self) -> LedgerSummary {
        let (counts, components) = (self.counts(), &self.components);
        let replication = &components.replication;
        LedgerSummary {
            last_token: counts.last_token,
            sessions: counts.sessions,
            locks: counts.locks,
            has_acl: !self.acl().is_empty() || !components.acl.server_table().is_empty(),
            schedules: components.schedules.schedule_count(),
            jobs: components.claims.job_count(),
            catalog_objects: components.catalog.object_count(),
            groups: replication.table().groups.len(),
            shards: replication.table().settings.shards,
        }
    }
}
