//! Offices of gates, as operators see them, and the order to hand one over.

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

/// Most offices in a list.
const OFFICES_SHOWN: usize = 1_000;
/// Longest time between two looks at an order.
const LOOK: Duration = Duration::from_millis(500);

/// Office for which gates campaign.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct GateOffice {
    /// Name of the gate.
    pub gate: String,
    /// The office: the name of its lock.
    #[serde(serialize_with = "text")]
    pub office: Key,
    /// `held`, or `free` while nobody holds the office.
    pub state: &'static str,
    /// Name of the node in office; `None` while there is none.
    pub holder: Option<String>,
    /// Epoch of the holder; 0 for none.
    pub epoch: u64,
    /// Time that the holder's lease has left without a renewal, ms.
    pub remaining_ms: u64,
    /// Names of the nodes that wait for the office, the next one first.
    pub candidates: Vec<String>,
}

/// Result of [`Node::switchover`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Switchover {
    /// The office.
    pub office: Key,
    /// Name of the node that holds it now.
    pub holder: String,
    /// Its epoch.
    pub epoch: u64,
    /// Time for which the former holder refused writes until the office had its new holder. Zero if
    /// that node held the office already.
    pub refused: Duration,
}

impl Node {
    /// Returns the offices for which gates campaign, by [`super::Gate::hold`] or as the leaders of
    /// groups of shards: the first 1 000 of each kind, ordered by name. A client gets those that it
    /// may read. An office that nobody holds or waits for is left out.
    ///
    /// # Errors
    /// The errors common to all calls; [`Status::Misuse`] over a lock service.
    pub fn gate_offices(&self) -> Result<Vec<GateOffice>> {
        self.0.context.check()?;
        check_may_block()?;
        let engine = &self.0.context.engine;
        let mut rows = Vec::new();
        for (office, gate) in self.find_offices(b"", OFFICES_SHOWN)? {
            rows.extend(engine.lock(&office)?.map(|lock| row(gate, lock)));
        }
        for lock in engine.locks(OFFICES, None, OFFICES_SHOWN)? {
            let gate = group_of(&lock.key).map(|group| format!("g/{group}"));
            rows.push(row(gate.unwrap_or_default(), lock));
        }
        rows.retain(|row| row.holder.is_some() || !row.candidates.is_empty());
        Ok(rows)
    }

    /// Orders the holder of an office to hand it over to the node `to`, or to the next candidate,
    /// and waits until that is done. `gate` is the name of the office, or of its gate if no other
    /// office has a gate of that name. The holder drains its gate, so that no write is in flight,
    /// and nobody waits for the end of a lease. It is a candidate again afterwards.
    ///
    /// The holder has `timeout` for all of it. An order that it has not begun by then is void,
    /// however late it reads it. If its writes do not end in that time, it keeps the office and
    /// lets writes in again. If the successor stops to wait during the drain, the office goes to
    /// the next candidate, which may be the former holder.
    ///
    /// # Errors
    /// Nothing was done after [`Status::InvalidArgument`], when no gate holds an office of this name
    /// or `to` does not wait for it; [`Status::Unsafe`], when nobody waits for it; [`Status::Held`],
    /// when another order for it is under way; [`Status::Misuse`] for the office of a group of
    /// shards, whose leader is chosen by the order `lead`; and [`Status::Forbidden`] for a client
    /// that may not `operate`.
    ///
    /// [`Status::Cancelled`] with the reason for which the holder did not hand over the office.
    /// [`Status::Timeout`] when it has not answered.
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
            return Err(Error::invalid("gate", format_args!("nobody holds {name}")));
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
                let text = format!("nobody waits for {name}: {} keeps it", holder.node);
                return Err(Error::new(Status::Unsafe, text));
            }
            Some(to) if !candidates.contains(&to) => {
                NodeId::from_argument("to", to)?;
                let others = candidates.join(", ");
                let text = format_args!("{to} does not wait for {name}; candidates: {others}");
                return Err(Error::invalid("to", text));
            }
            _ => {}
        }
        let end = self.order_switchover(&office, &holder.node, to.unwrap_or(""), timeout)?;
        let refused = match end {
            SwitchoverEnd::HandedOver { refused_us, .. } => Duration::from_micros(refused_us),
            SwitchoverEnd::Failed(why) => {
                let text = format!("{} did not hand {name} over: {why}", holder.node);
                return Err(Error::new(Status::Cancelled, text));
            }
        };
        let now = session.holder(office.as_bytes())?;
        let (holder, epoch) = now.map_or((String::new(), Token(0)), |now| (now.node, now.token));
        Ok(Switchover { office, holder, epoch: epoch.0, refused })
    }

    /// Gives the order, and waits for its end.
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
        // Opened first, so that no change is overlooked.
        let changes = context.engine.watch(KeyPattern::Key(Key::new(GATES_WATCHED)?))?;
        let (order, to) = (office.clone(), to.to_owned());
        let order = GateOp::Switch { office: order, to, within_ms, nonce };
        let number = match ask_of_gates(&session, order)? {
            GateOutcome::Ordered { order } => order,
            GateOutcome::Refused(GateObjection::Ordered) => {
                let text = format!("another order for {office} is under way");
                return Err(Error::new(Status::Held, text));
            }
            _ => return Err(self.not_a_gate(office.as_bytes())),
        };
        // The holder reports after its time, too, if it has begun before that.
        let latest = Deadline::after(timeout.saturating_add(session.request_timeout() * 2));
        loop {
            let found = orders(&context.engine, GateQuery::Order(office.clone()))?;
            let order = found.into_iter().find(|order| order.number == number);
            match order {
                Some(SwitchoverOrder { end: Some(end), .. }) => return Ok(end),
                Some(SwitchoverOrder { is_accepted: false, remaining_ms: 0, .. }) => {
                    let text = format!(
                        "{holder} has not answered in {} s, and keeps {office}: the order is void",
                        timeout.as_secs_f64()
                    );
                    return Err(Error::new(Status::Timeout, text));
                }
                Some(_) if !latest.left().is_zero() => {}
                _ => {
                    let text =
                        format!("{holder} has not said how the switchover of {office} ended");
                    return Err(Error::new(Status::Timeout, text));
                }
            }
            changes.next(Some(LOOK))?;
            interrupt::check()?;
        }
    }

    /// Returns the office that has this name, or whose gate has it.
    fn office_of_gate(&self, name: &[u8]) -> Result<Key> {
        let key = Key::new(name)
            .map_err(|e| Error::new(e.status(), e.message().replace("key", "gate")))?;
        if let Some(group) = group_of(&key) {
            let text = format!(
                "{key} is the office of a group: order {{\"lead\": NODE, \"group\": \"{group}\"}} \
                 chooses its leader"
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
                let text = format_args!("{key} has the offices {first} and {second}: name one");
                Err(Error::invalid("gate", text))
            }
            [] => Err(self.not_a_gate(name)),
        }
    }

    /// Returns the offices with this name, or whose gates have it, each with the name of a gate.
    fn find_offices(&self, name: &[u8], limit: usize) -> Result<Vec<(Key, String)>> {
        let query = GateQuery::Offices { name: name.to_vec(), after: None, limit: limit as u64 };
        match self.0.context.engine.query(Query::Component(ComponentQuery::Gates(query)))? {
            QueryResult::Component(ComponentResult::Gates(GateQueryResult::Offices(found))) => {
                Ok(found)
            }
            other => Err(Error::new(Status::Internal, format!("no offices: {other:?}"))),
        }
    }

    fn not_a_gate(&self, name: &[u8]) -> Error {
        let name = String::from_utf8_lossy(name).escape_debug().to_string();
        let found = self.find_offices(b"", OFFICES_SHOWN).unwrap_or_default();
        let names = found.into_iter().flat_map(|(office, gate)| [gate, office.to_string()]);
        let names: Vec<String> = names.collect();
        let hint = did_you_mean(&name, names.iter().map(String::as_str));
        Error::invalid("gate", format_args!("no gate and no office is called {name}{hint}"))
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
