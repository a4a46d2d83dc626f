//! Lists the gate leases in a node's copy of the ledger, for the node's report to operators.
//!
//! A database server is usually a client of the cluster, and the status tools request reports only
//! from members. The ledger is then the only source of information about that server's gates.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::gate_leases::read_gate_leases;
use crate::base::escape::escape;
use crate::base::{Result, json};
use crate::engine::{ClusterEngine, LedgerReader, LocalLedger};
use crate::node::context::NodeContext;

/// Maximum number of leases in a report.
const LEASES_MAX: usize = 500;
/// Maximum total size in bytes of the gate names and lease keys in a report, so that the report
/// fits in one RPC response.
const NAME_BYTES_MAX: usize = 128 << 10;
/// Maximum number of candidates listed per lease.
const CANDIDATES_MAX: usize = 8;

/// A gate lease as recorded in the ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LedgerLease {
    /// Name of the gate. For a lease issued by a granter, this is the lease key, because the ledger
    /// does not know the gate's name.
    pub gate: String,
    /// The lease key, in the text form of [`escape`].
    pub lease_key: String,
    /// Name of the holder, if any.
    pub holder: Option<String>,
    /// The holder's epoch.
    pub epoch: Option<u64>,
    /// Time until the lease expires. Does not reflect renewals that have not reached this
    /// copy of the ledger yet.
    #[serde(rename = "remaining_ms", with = "json::millis")]
    pub remaining: Duration,
    /// The first 8 candidates, in queue order.
    pub candidates: Vec<String>,
}

impl LedgerLease {
    /// Returns whether a report's list is so long that leases may have been left out.
    pub(crate) fn may_be_truncated(leases: &[LedgerLease]) -> bool {
        let bytes: usize = leases.iter().map(LedgerLease::name_bytes).sum();
        let longest = leases.iter().map(LedgerLease::name_bytes).max().unwrap_or(0);
        leases.len() >= LEASES_MAX || bytes + longest > NAME_BYTES_MAX
    }

    fn name_bytes(&self) -> usize {
        self.gate.len() + self.lease_key.len()
    }
}

/// Returns up to 500 leases. Leases without a holder come first. Returns `None` if the node has no
/// copy of the ledger, or has stopped.
pub(super) fn read(context: &NodeContext) -> Option<Vec<LedgerLease>> {
    context.check().ok()?;
    let age = match context.engine.as_cluster() {
        Some(ClusterEngine::Client(_)) => return None,
        // The ledger clock stands still between log entries, and thus during a quorum loss. The
        // time since the last entry must therefore be subtracted from each lease's remaining time.
        Some(ClusterEngine::Member(engine)) => engine.consensus().applied_age(),
        None => Duration::ZERO,
    };
    let mut leases = read_all(&LocalLedger(&context.engine)).ok()?;
    leases.sort_by_key(|lease| lease.holder.is_some());
    leases.truncate(LEASES_MAX);
    let mut bytes = 0;
    leases.retain(|lease| {
        bytes += lease.name_bytes();
        bytes <= NAME_BYTES_MAX
    });
    for lease in &mut leases {
        lease.remaining = lease.remaining.saturating_sub(age);
        lease.candidates.truncate(CANDIDATES_MAX);
    }
    Some(leases)
}

fn read_all(ledger: &LocalLedger<'_>) -> Result<Vec<LedgerLease>> {
    let campaigned = read_gate_leases(ledger)?.into_iter().map(|lease| LedgerLease {
        gate: lease.gate,
        lease_key: escape(lease.key.as_bytes()),
        epoch: lease.holder.is_some().then_some(lease.epoch),
        holder: lease.holder,
        remaining: Duration::from_millis(lease.remaining_ms),
        candidates: lease.candidates,
    });
    // The ledger keeps a granter's lease even when nobody uses it any more. An expired lease
    // therefore does not indicate an outage, and is omitted.
    let issued = ledger.issued_leases(b"", LEASES_MAX)?.into_iter();
    let issued = issued.filter(|lease| lease.remaining_ms != 0).map(|lease| LedgerLease {
        gate: String::from_utf8_lossy(lease.lease_key.as_bytes()).into_owned(),
        lease_key: escape(lease.lease_key.as_bytes()),
        holder: Some(lease.holder),
        epoch: Some(lease.epoch),
        remaining: Duration::from_millis(lease.remaining_ms),
        candidates: Vec::new(),
    });
    Ok(campaigned.chain(issued).collect())
}
