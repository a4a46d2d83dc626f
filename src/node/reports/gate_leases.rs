//! Lists the leases of gates, with their holders and *candidates* (the nodes in a lease's queue).

use serde::Serialize;

use crate::base::code::code_enum;
use crate::base::{Key, Result};
use crate::engine::LedgerReader;
use crate::ledger::replication::{GROUP_LOCK_PREFIX, group_of};
use crate::ledger::{CampaignedLease, LockView};
use crate::node::Node;
use crate::node::delivery::check_may_block;
use crate::node::gate::gate_of_group;
use crate::node::granter::serialize_key;

/// Maximum number of leases that a listing reads. The limit applies separately to gate leases and
/// to the leases of replica groups.
const LISTED_LEASES_MAX: usize = 1_000;

code_enum! {
    /// State of a gate's lease according to the ledger.
    #[derive(Default)]
    pub enum LeaseState {
        /// A server holds the lease.
        Held = "held",
        /// No server holds the lease.
        Free = "free",
        /// The ledger cannot be read, or does not record the lease.
        #[default]
        Unknown = "unknown",
    }
}

/// A lease that gates campaign for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct GateLease {
    /// Name of the gate.
    pub gate: String,
    /// Name of the lease's lock.
    #[serde(rename = "lease_key", serialize_with = "serialize_key")]
    pub key: Key,
    /// `held` or `free`.
    pub state: LeaseState,
    /// Name of the node that holds the lease, if any.
    pub holder: Option<String>,
    /// The holder's epoch, or 0 if the lease is free.
    pub epoch: u64,
    /// Time until the lease expires unless renewed, in ms.
    pub remaining_ms: u64,
    /// Names of the nodes waiting for the lease, in queue order.
    pub candidates: Vec<String>,
}

impl Node {
    /// Lists the leases used by [`crate::Gate::hold`] and by the primaries of replica groups: the
    /// first 1,000 of each kind, sorted by name. Leases with no holder and no candidate are
    /// omitted. A client sees only the leases that it has permission to read.
    ///
    /// # Errors
    /// The common errors; [`crate::Status::Unsupported`] on a lock service.
    pub fn gate_leases(&self) -> Result<Vec<GateLease>> {
        self.0.context.check()?;
        check_may_block()?;
        let ledger = &self.0.context.engine;
        let mut rows = read_gate_leases(ledger)?;
        for lock in ledger.locks(GROUP_LOCK_PREFIX, None, LISTED_LEASES_MAX)? {
            let gate = group_of(&lock.key).map(gate_of_group);
            rows.push(row(gate.unwrap_or_default(), lock));
        }
        rows.retain(|row| row.holder.is_some() || !row.candidates.is_empty());
        Ok(rows)
    }
}

/// Returns the leases of all registered gates, held or not. The gates of replica groups are not
/// registered.
pub(super) fn read_gate_leases(ledger: &impl LedgerReader) -> Result<Vec<GateLease>> {
    let leases = ledger.campaigned_leases(LISTED_LEASES_MAX)?;
    let mut rows = Vec::new();
    for CampaignedLease { lease_key: key, gate } in leases {
        let unused = LockView { key: key.clone(), holders: vec![], waiters: vec![], delay_ms: 0 };
        rows.push(row(gate, ledger.lock(&key)?.unwrap_or(unused)));
    }
    Ok(rows)
}

fn row(gate: String, lock: LockView) -> GateLease {
    let holder = lock.holders.into_iter().next();
    GateLease {
        gate,
        key: lock.key,
        state: if holder.is_some() { LeaseState::Held } else { LeaseState::Free },
        epoch: holder.as_ref().map_or(0, |holder| holder.token.0),
        remaining_ms: holder.as_ref().map_or(0, |holder| holder.remaining_ms),
        holder: holder.map(|holder| holder.name),
        candidates: lock.waiters.into_iter().map(|waiter| waiter.name).collect(),
    }
}
