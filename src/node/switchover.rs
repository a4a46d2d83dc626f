//! Operator API for listing gate leases and for *switchover*, the planned transfer of a lease to a
//! *candidate* (a node that is waiting in the lease's queue).
//!
//! Only the holder of a lease can drain its gate, but the operator may be connected to any node.
//! The operator and the holder therefore communicate through the ledger:
//!
//! 1. The operator stores a command with a deadline. A lease has at most one active command.
//! 2. The holder accepts the command. After the deadline, the ledger rejects this step.
//! 3. The holder drains its gate and transfers the lock to the successor (`gate::switchover`).
//! 4. The holder stores the outcome, which the operator is watching for.
//!
//! The command itself never revokes the lease. The holder transfers the lease only after a complete
//! drain, so the successor can open its gate without waiting for expiry. If the holder is
//! unreachable or its drain times out, the lease stays where it is.

use std::time::Duration;

use serde::Serialize;

use super::Node;
use super::delivery::check_may_block;
use super::gate::execute_gate_op;
use super::granter::serialize_key;
use super::wake::Deadline;
use crate::base::code::code_enum;
use crate::base::escape::{escape, name_argument};
use crate::base::suggestions::did_you_mean_name;
use crate::base::{Error, Key, NodeId, Result, Status, Token, interrupt};
use crate::engine::LedgerReader;
use crate::ledger::queries::{LatestCommand, LeasesNamed};
use crate::ledger::replication::{GROUP_LOCK_PREFIX, group_of};
use crate::ledger::{
    CampaignedLease, GATES_WATCH_KEY, GateOp, GateOutcome, GateRejection, KeyPattern, LockView,
    SwitchoverCommand, SwitchoverResult,
};

/// Maximum number of leases that a listing or a search by gate name reads. The limit applies
/// separately to gate leases and to the leases of replica groups.
const LISTED_LEASES_MAX: usize = 1_000;
/// Maximum interval between polls of a command's state.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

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

/// Result of [`Node::switchover`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Switchover {
    /// Name of the lease's lock.
    pub key: Key,
    /// Name of the holder after the switchover.
    pub holder: String,
    /// That holder's epoch.
    pub epoch: u64,
    /// Write downtime: the time from the start of the drain until the successor held the lease.
    /// Zero if the target was already the holder.
    pub downtime: Duration,
}

impl Node {
    /// Lists the leases used by [`super::Gate::hold`] and by the primaries of replica groups: the
    /// first 1,000 of each kind, sorted by name. Leases with no holder and no candidate are
    /// omitted. A client sees only the leases that it has permission to read.
    ///
    /// # Errors
    /// The common errors; [`Status::Misuse`] on a lock service.
    pub fn gate_leases(&self) -> Result<Vec<GateLease>> {
        self.0.context.check()?;
        check_may_block()?;
        let ledger = &self.0.context.engine;
        let mut rows = read_gate_leases(ledger)?;
        for lock in ledger.locks(GROUP_LOCK_PREFIX, None, LISTED_LEASES_MAX)? {
            let gate = group_of(&lock.key).map(super::gate::gate_of_group);
            rows.push(row(gate.unwrap_or_default(), lock));
        }
        rows.retain(|row| row.holder.is_some() || !row.candidates.is_empty());
        Ok(rows)
    }

    /// Instructs the holder of a lease to transfer it to `to`, or to the next candidate, and waits
    /// for completion. `gate` is the lease key, or the gate's name if gates of that name use only
    /// one lease key. The holder drains its gate first, so the successor need not wait for the
    /// lease to expire. The former holder remains a candidate.
    ///
    /// `timeout` is the total time that the holder gets for accepting the command and draining its
    /// gate. If the holder has not accepted the command by then, the command expires and is never
    /// executed. If in-flight writes do not finish in time, the holder keeps the lease and resumes
    /// admitting writes. If the successor withdraws during the drain, the lease goes to the next
    /// candidate, which may be the former holder.
    ///
    /// # Errors
    /// These errors mean that nothing was changed:
    ///
    /// - [`Status::InvalidArgument`] if no gate holds such a lease, or `to` is not a candidate.
    /// - [`Status::Unsafe`] if there is no candidate.
    /// - [`Status::Busy`] if another switchover of this lease is in progress.
    /// - [`Status::Misuse`] for a replica group's lease. Use `Shards::switchover` instead.
    /// - [`Status::Forbidden`] if a client lacks the `admin` permission.
    ///
    /// Two errors can occur after the command has been issued. [`Status::Cancelled`] means that the
    /// transfer failed, and carries the holder's reason. [`Status::Timeout`] means that the holder
    /// did not respond.
    pub fn switchover(
        &self,
        gate: &[u8],
        to: Option<&str>,
        timeout: Duration,
    ) -> Result<Switchover> {
        check_may_block()?;
        let session = self.session();
        session.ready()?;
        let lease_key = self.resolve_lease_key(gate)?;
        let name = lease_key.to_string();
        let contenders = session.contenders(lease_key.as_bytes())?;
        let Some(holder) = contenders.holders.first() else {
            return Err(Error::invalid("gate", format_args!("lease {name} has no holder")));
        };
        if to == Some(holder.node.as_str()) {
            let (holder, epoch) = (holder.node.clone(), holder.token.0);
            return Ok(Switchover { key: lease_key, holder, epoch, downtime: Duration::ZERO });
        }
        let mut candidates: Vec<&str> =
            contenders.waiters.iter().map(|w| w.node.as_str()).collect();
        candidates.retain(|node| *node != holder.node);
        match to {
            _ if candidates.is_empty() => {
                let message = format!(
                    "cannot switch over {name}: it has no candidate; {} keeps the lease",
                    holder.node
                );
                return Err(Error::new(Status::Unsafe, message));
            }
            Some(to) if !candidates.contains(&to) => {
                NodeId::from_argument("to", to)?;
                let others = candidates.join(", ");
                let message =
                    format_args!("{to} is not a candidate for {name}; candidates: {others}");
                return Err(Error::invalid("to", message));
            }
            _ => {}
        }
        let result =
            self.request_switchover(&lease_key, &holder.node, to.unwrap_or(""), timeout)?;
        let downtime = match result {
            SwitchoverResult::HandedOver { downtime_us, .. } => Duration::from_micros(downtime_us),
            SwitchoverResult::Failed(reason) => {
                let message = format!("{} could not transfer {name}: {reason}", holder.node);
                return Err(Error::new(Status::Cancelled, message));
            }
        };
        let current = session.holder(lease_key.as_bytes())?;
        let (holder, epoch) =
            current.map_or((String::new(), Token(0)), |current| (current.node, current.token));
        Ok(Switchover { key: lease_key, holder, epoch: epoch.0, downtime })
    }

    /// Issues the command and waits for its outcome.
    fn request_switchover(
        &self,
        lease_key: &Key,
        holder: &str,
        to: &str,
        timeout: Duration,
    ) -> Result<SwitchoverResult> {
        let (context, session) = (&self.0.context, self.session());
        let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let nonce = context.nonce();
        // Open the watch before issuing the command, so that no update is missed.
        let changes = context.engine.watch(KeyPattern::Key(Key::new(GATES_WATCH_KEY)?))?;
        let op = GateOp::Switchover {
            lease_key: lease_key.clone(),
            to: to.to_owned(),
            timeout_ms,
            nonce,
        };
        let command_id = match execute_gate_op(&session, op)? {
            GateOutcome::Issued { command_id: command } => command,
            GateOutcome::Rejected(GateRejection::InProgress) => {
                let message = format!("another switchover of {lease_key} is in progress");
                return Err(Error::new(Status::Busy, message));
            }
            _ => return Err(self.unknown_gate_error(lease_key.as_bytes())),
        };
        // Wait longer than `timeout`: a holder that accepts the command in time may report the
        // outcome later.
        let deadline = Deadline::after(timeout.saturating_add(session.request_timeout() * 2));
        loop {
            let latest = context.engine.read(LatestCommand(lease_key.clone()))?;
            let command = latest.filter(|command| command.id == command_id);
            match command {
                Some(SwitchoverCommand { result: Some(result), .. }) => return Ok(result),
                Some(SwitchoverCommand { is_accepted: false, remaining_ms: 0, .. }) => {
                    let message = format!(
                        "cannot switch over {lease_key}: {holder} did not respond within {} s and \
                         keeps the lease; the command has expired",
                        timeout.as_secs_f64()
                    );
                    return Err(Error::new(Status::Timeout, message));
                }
                Some(_) if !deadline.remaining().is_zero() => {}
                _ => {
                    let message = format!(
                        "outcome unknown: {holder} has not reported the result of the \
                         switchover of {lease_key}"
                    );
                    return Err(Error::new(Status::Timeout, message));
                }
            }
            changes.next(Some(POLL_INTERVAL))?;
            interrupt::check()?;
        }
    }

    /// Resolves `name`, which is a lease key or a gate name, to the lease key.
    fn resolve_lease_key(&self, name: &[u8]) -> Result<Key> {
        let key = Key::new(name)
            .map_err(|e| Error::new(e.status(), e.message().replace("key", "gate")))?;
        if let Some(group) = group_of(&key).map(name_argument) {
            let message = format!(
                "cannot switch over {key}: it is a replica group's lease; run `tenure group \
                 switchover {group}` instead"
            );
            return Err(Error::new(Status::Misuse, message));
        }
        let mut entries = find_leases(&self.0.context.engine, name)?;
        if let Some(at) = entries.iter().position(|entry| entry.lease_key == key) {
            return Ok(entries.swap_remove(at).lease_key);
        }
        match entries.as_slice() {
            [only] => Ok(only.lease_key.clone()),
            [first, second, ..] => {
                let message = format_args!(
                    "gates named {key} use several lease keys, including {} and {}; \
                     specify the lease key",
                    first.lease_key, second.lease_key
                );
                Err(Error::invalid("gate", message))
            }
            [] => Err(self.unknown_gate_error(name)),
        }
    }

    fn unknown_gate_error(&self, name: &[u8]) -> Error {
        let entries = find_leases(&self.0.context.engine, b"").unwrap_or_default();
        let names =
            entries.iter().flat_map(|entry| [entry.gate.as_bytes(), entry.lease_key.as_bytes()]);
        let (name, hint) = (escape(name), did_you_mean_name(name, names));
        Error::invalid("gate", format_args!("no gate or lease is named {name}{hint}"))
    }
}

/// Returns the leases whose key or gate name is `name`. An empty `name`
/// matches every lease.
fn find_leases(ledger: &impl LedgerReader, name: &[u8]) -> Result<Vec<CampaignedLease>> {
    let limit = LISTED_LEASES_MAX as u64;
    ledger.read(LeasesNamed { name: name.to_vec(), limit })
}

/// Returns the leases of all registered gates, held or not. The gates of replica groups are not
/// registered.
pub(super) fn read_gate_leases(ledger: &impl LedgerReader) -> Result<Vec<GateLease>> {
    let mut rows = Vec::new();
    for CampaignedLease { lease_key: key, gate } in find_leases(ledger, b"")? {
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
