//! Operator API for listing gate leases and for planned switchover.
//!
//! Only the holder of a lease can drain its gate, but the operator may be connected to any node.
//! The two therefore communicate through the ledger:
//!
//! 1. The operator stores a command with a deadline. A lease has at most one active command.
//! 2. The holder accepts the command, which the ledger rejects after the deadline.
//! 3. The holder drains its gate and transfers the lock to the successor (`gate::switchover`).
//! 4. The holder stores the outcome, which the operator is watching for.
//!
//! The command itself never revokes the lease. The holder transfers it only after a complete
//! drain, so the successor can open its gate without waiting for expiry. If the holder is
//! unreachable or its drain times out, the lease stays where it is.

use std::time::Duration;

use serde::Serialize;

use super::Node;
use super::delivery::check_may_block;
use super::gate::{ask_of_gates, orders};
use super::granter::text;
use super::wake::Deadline;
use crate::base::suggestions::did_you_mean;
use crate::base::{Error, Key, NodeId, Result, Status, Token, interrupt};
use crate::engine::LedgerReader;
use crate::ledger::routes::{OFFICES, group_of};
use crate::ledger::{
    ComponentQuery, ComponentResult, GATES_WATCHED, GateObjection, GateOp, GateOutcome, GateQuery,
    GateQueryResult, KeyPattern, LockView, Query, QueryResult, SwitchoverEnd, SwitchoverOrder,
};

/// Maximum number of leases that are searched for a gate name.
const OFFICES_SHOWN: usize = 1_000;
/// Maximum interval between polls of a command's state.
const LOOK: Duration = Duration::from_millis(500);

/// A lease that gates campaign for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct GateOffice {
    /// Name of the gate.
    pub gate: String,
    /// Name of the lease's lock.
    #[serde(rename = "lease_key", serialize_with = "text")]
    pub office: Key,
    /// `held` or `free`.
    pub state: &'static str,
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
    pub office: Key,
    /// Name of the current holder.
    pub holder: String,
    /// The current holder's epoch.
    pub epoch: u64,
    /// Write downtime: the time from the start of the drain until the successor held the lease.
    /// Zero if the target was already the holder.
    pub refused: Duration,
}

impl Node {
    /// Lists the leases used by [`super::Gate::hold`] and by shard group primaries: the first 1,000
    /// of each kind, sorted by name. Leases with no holder and no candidate are omitted. A client
    /// sees only the leases that it has permission to read.
    ///
    /// # Errors
    /// The common errors; [`Status::Misuse`] on a lock service.
    pub fn gate_offices(&self) -> Result<Vec<GateOffice>> {
        self.0.context.check()?;
        check_may_block()?;
        let engine = &self.0.context.engine;
        let mut rows = Vec::new();
        for (office, gate) in self.find_offices(b"", usize::MAX)? {
            rows.extend(engine.lock(&office)?.map(|lock| row(gate, lock)));
        }
        for lock in engine.locks(OFFICES, None, usize::MAX)? {
            let gate = group_of(&lock.key).map(|group| format!("g/{group}"));
            rows.push(row(gate.unwrap_or_default(), lock));
        }
        rows.retain(|row| row.holder.is_some() || !row.candidates.is_empty());
        Ok(rows)
    }

    /// Instructs the holder of a lease to transfer it to `to`, or to the next candidate, and waits
    /// for completion. `gate` is the lease name, or the gate name if that is unambiguous. The
    /// holder drains its gate first, so the successor need not wait for the lease to expire. The
    /// former holder remains a candidate.
    ///
    /// `timeout` covers the holder's entire part. A command that the holder has not started by then
    /// is void, even if the holder reads it later. If in-flight writes do not finish in time, the
    /// holder keeps the lease and resumes admitting writes. If the successor withdraws during the
    /// drain, the lease goes to the next candidate, which may be the former holder.
    ///
    /// # Errors
    /// These errors mean that nothing was changed:
    ///
    /// - [`Status::InvalidArgument`] if no gate holds such a lease, or `to` is not a candidate.
    /// - [`Status::Unsafe`] if there is no candidate.
    /// - [`Status::Busy`] if another switchover of this lease is in progress.
    /// - [`Status::Misuse`] for a shard group's lease. Use the `primary` command instead.
    /// - [`Status::Forbidden`] if a client lacks the `admin` permission.
    ///
    /// After the command has been issued: [`Status::Cancelled`], with the holder's reason, if the
    /// transfer failed, and [`Status::Timeout`] if the holder did not respond.
    pub fn switchover(
        &self,
        gate: &[u8],
        to: Option<&str>,
        timeout: Duration,
    ) -> Result<Switchover> {
        check_may_block()?;
        let session = self.session();
        session.ready()?;
        let office = self.office_of_gate(gate)?;
        let name = office.to_string();
        let contenders = session.contenders(office.as_bytes())?;
        let Some(holder) = contenders.holders.first() else {
            return Err(Error::invalid("gate", format_args!("lease {name} has no holder")));
        };
        if to == Some(holder.node.as_str()) {
            let (holder, epoch) = (holder.node.clone(), holder.token.0);
            return Ok(Switchover { office, holder, epoch, refused: Duration::ZERO });
        }
        let mut candidates: Vec<&str> =
            contenders.waiters.iter().map(|w| w.node.as_str()).collect();
        candidates.retain(|node| *node != holder.node);
        match to {
            _ if candidates.is_empty() => {
                let text = format!("cannot switch over {name}: it has no candidate; {} keeps the lease", holder.node);
                return Err(Error::new(Status::Unsafe, text));
            }
            Some(to) if !candidates.contains(&to) => {
                NodeId::from_argument("to", to)?;
                let others = candidates.join(", ");
                let text = format_args!("{to} is not a candidate for {name}; candidates: {others}");
                return Err(Error::invalid("to", text));
            }
            _ => {}
        }
        let end = self.order_switchover(&office, &holder.node, to.unwrap_or(""), timeout)?;
        let refused = match end {
            SwitchoverEnd::HandedOver { refused_us, .. } => Duration::from_micros(refused_us),
            SwitchoverEnd::Failed(why) => {
                let text = format!("{} could not transfer {name}: {why}", holder.node);
                return Err(Error::new(Status::Cancelled, text));
            }
        };
        let now = session.holder(office.as_bytes())?;
        let (holder, epoch) = now.map_or((String::new(), Token(0)), |now| (now.node, now.token));
        Ok(Switchover { office, holder, epoch: epoch.0, refused })
    }

    /// Issues the command and waits for its outcome.
    fn order_switchover(
        &self,
        office: &Key,
        holder: &str,
        to: &str,
        timeout: Duration,
    ) -> Result<SwitchoverEnd> {
        let (context, session) = (&self.0.context, self.session());
        let within_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let nonce = context.nonce();
        // Open the watch before issuing the command, so that no update is missed.
        let changes = context.engine.watch(KeyPattern::Key(Key::new(GATES_WATCHED)?))?;
        let op = GateOp::Switch { office: office.clone(), to: to.to_owned(), within_ms, nonce };
        let number = match ask_of_gates(&session, op)? {
            GateOutcome::Ordered { order } => order,
            GateOutcome::Refused(GateObjection::Ordered) => {
                let text = format!("another switchover of {office} is in progress");
                return Err(Error::new(Status::Busy, text));
            }
            _ => return Err(self.not_a_gate(office.as_bytes())),
        };
        // A holder that accepts in time may report its outcome after the deadline.
        let latest = Deadline::after(timeout.saturating_add(session.request_timeout() * 2));
        loop {
            let found = orders(&context.engine, GateQuery::Order(office.clone()))?;
            let order = found.into_iter().find(|order| order.number == number);
            match order {
                Some(SwitchoverOrder { end: Some(end), .. }) => return Ok(end),
                Some(SwitchoverOrder { is_accepted: false, remaining_ms: 0, .. }) => {
                    let text = format!(
                        "cannot switch over {office}: {holder} did not respond within {} s and \
                         keeps the lease; the command has expired",
                        timeout.as_secs_f64()
                    );
                    return Err(Error::new(Status::Timeout, text));
                }
                Some(_) if !latest.left().is_zero() => {}
                _ => {
                    let text =
                        format!("outcome unknown: {holder} has not reported the result of the \
                                 switchover of {office}");
                    return Err(Error::new(Status::Timeout, text));
                }
            }
            changes.next(Some(LOOK))?;
            interrupt::check()?;
        }
    }

    /// Resolves a lease name or gate name to the lease's key.
    fn office_of_gate(&self, name: &[u8]) -> Result<Key> {
        let key = Key::new(name)
            .map_err(|e| Error::new(e.status(), e.message().replace("key", "gate")))?;
        if let Some(group) = group_of(&key) {
            let text = format!(
                "cannot switch over {key}: it is a shard group's lease; execute the shard command \
                 {{\"primary\": NODE, \"group\": \"{group}\"}} instead"
            );
            return Err(Error::new(Status::Misuse, text));
        }
        let mut found = self.find_offices(name, OFFICES_SHOWN)?;
        if let Some(at) = found.iter().position(|(office, _)| *office == key) {
            return Ok(found.swap_remove(at).0);
        }
        match found.as_slice() {
            [(office, _)] => Ok(office.clone()),
            [(first, _), (second, _), ..] => {
                let text = format_args!("{key} has the leases {first} and {second}; specify a lease key");
                Err(Error::invalid("gate", text))
            }
            [] => Err(self.not_a_gate(name)),
        }
    }

    /// Returns `(lease, gate name)` pairs in which either name matches `name`.
    fn find_offices(&self, name: &[u8], limit: usize) -> Result<Vec<(Key, String)>> {
        let query = GateQuery::Offices { name: name.to_vec(), after: None, limit: limit as u64 };
        match self.0.context.engine.query(Query::Component(ComponentQuery::Gates(query)))? {
            QueryResult::Component(ComponentResult::Gates(GateQueryResult::Offices(found))) => {
                Ok(found)
            }
            other => Err(Error::new(Status::Internal, format!("unexpected query result: {other:?}"))),
        }
    }

    fn not_a_gate(&self, name: &[u8]) -> Error {
        let name = String::from_utf8_lossy(name).escape_debug().to_string();
        let found = self.find_offices(b"", OFFICES_SHOWN).unwrap_or_default();
        let names = found.into_iter().flat_map(|(office, gate)| [gate, office.to_string()]);
        let names: Vec<String> = names.collect();
        let hint = did_you_mean(&name, names.iter().map(String::as_str));
        Error::invalid("gate", format_args!("no gate or lease is named {name}{hint}"))
    }
}

fn row(gate: String, lock: LockView) -> GateOffice {
    let holder = lock.holders.into_iter().next();
    GateOffice {
        gate,
        office: lock.key,
        state: if holder.is_some() { "held" } else { "free" },
        epoch: holder.as_ref().map_or(0, |holder| holder.token.0),
        remaining_ms: holder.as_ref().map_or(0, |holder| holder.remaining_ms),
        holder: holder.map(|holder| holder.name),
        candidates: lock.waiters.into_iter().map(|waiter| waiter.name).collect(),
    }
}
