//! [`GateOffices`]: the ledger component that stores gate campaigns and switchover commands.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::super::bounds::{bytes, entries};
use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::history::{HistoryEvent, HistoryKind};
use super::super::parts::split;
use super::super::refusal::{LimitKind, Refusal};
use super::GATES_WATCHED;
use super::op::{
    GateObjection, GateOp, GateOutcome, GateQuery, GateQueryResult, SwitchoverEnd, SwitchoverOrder,
};
use crate::base::codec::{Decode, Encode};
use crate::base::ids::NODE_ID_MAX;
use crate::base::{Key, Result, SessionId, Token};

/// Maximum number of registered campaigns.
const CAMPAIGNS_MAX: u64 = 16_384;
/// Maximum length of a switchover failure reason, in bytes.
pub const SWITCHOVER_FAILURE_MAX: usize = 256;
/// Maximum number of items in one snapshot part.
const PART: usize = 512;

/// A stored switchover command.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StoredSwitchover {
    number: u64,
    nonce: u128,
    to: String,
    /// The lease holder at the time the command was issued. `token` identifies its grant.
    session: SessionId,
    token: Token,
    /// The command's deadline, in ms on the ledger clock.
    until: u64,
    is_accepted: bool,
    end: Option<SwitchoverEnd>,
}

impl StoredSwitchover {
    /// Returns whether the command has neither finished nor expired.
    fn is_open(&self, now: u64) -> bool {
        self.end.is_none() && now < self.until
    }
}

/// A snapshot part of this component.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GateImage {
    /// Campaigns, as (lease key, session, gate name).
    Campaigns(Vec<(Key, SessionId, String)>),
    /// Switchover commands, by lease key.
    Orders(Vec<(Key, StoredSwitchover)>),
    /// The component's revision.
    Revision(u64),
}

/// The gate campaigns and switchover commands.
#[derive(Debug, Default)]
pub struct GateOffices {
    /// Gate names, by lease key and session.
    campaigns: BTreeMap<(Key, SessionId), String>,
    /// The latest command for each lease.
    orders: BTreeMap<Key, StoredSwitchover>,
    /// Incremented whenever a command changes. A command's ID is the revision that created it.
    revision: u64,
}

impl GateOffices {
    fn campaign(
        &mut self,
        office: &Key,
        gate: &str,
        cx: &ComponentContext<'_>,
    ) -> std::result::Result<GateOutcome, Refusal> {
        let (session, _) = cx.asker.as_ref().ok_or(Refusal::NoSession)?;
        let campaign = (office.clone(), *session);
        if !self.campaigns.contains_key(&campaign) && self.campaigns.len() as u64 >= CAMPAIGNS_MAX {
            return Err(Refusal::Limit { kind: LimitKind::Offices, max: CAMPAIGNS_MAX });
        }
        self.campaigns.insert(campaign, gate.to_owned());
        Ok(GateOutcome::Done)
    }

    fn switch(
        &mut self,
        (office, to): (&Key, &str),
        within_ms: u32,
        nonce: u128,
        cx: &mut ComponentContext<'_>,
    ) -> GateOutcome {
        if let Some(order) = self.orders.get(office) {
            if order.nonce == nonce {
                return GateOutcome::Ordered { order: order.number };
            }
            if order.is_open(cx.now) {
                return GateOutcome::Refused(GateObjection::Ordered);
            }
        }
        let holder = cx.lock_holders.first().copied().flatten();
        let is_gate = |session| self.campaigns.contains_key(&(office.clone(), session));
        let Some(holder) = holder.filter(|holder| is_gate(holder.session)) else {
            return GateOutcome::Refused(GateObjection::NoGate);
        };
        self.revision += 1;
        let order = StoredSwitchover {
            number: self.revision,
            nonce,
            to: to.to_owned(),
            session: holder.session,
            token: holder.token,
            until: cx.now + u64::from(within_ms.min(cx.ledger.params().max_ttl_ms)),
            is_accepted: false,
            end: None,
        };
        let by = cx.asker.as_ref().map_or_else(String::new, |(_, name)| name.clone());
        cx.note_switchover(
            office,
            (holder.session, holder.token),
            HistoryKind::SwitchoverOrdered,
            to,
            by,
        );
        self.orders.insert(office.clone(), order);
        cx.has_order = Some(holder.session);
        GateOutcome::Ordered { order: self.revision }
    }

    /// Returns the command if it is unfinished and addressed to the requesting session.
    fn own_order(
        &mut self,
        office: &Key,
        number: u64,
        cx: &ComponentContext<'_>,
    ) -> Option<&mut StoredSwitchover> {
        let (session, _) = cx.asker.as_ref()?;
        let order = self.orders.get_mut(office)?;
        (order.number == number && order.session == *session && order.end.is_none())
            .then_some(order)
    }

    fn accept(&mut self, office: &Key, number: u64, cx: &ComponentContext<'_>) -> GateOutcome {
        let order = self.own_order(office, number, cx).filter(|order| order.is_open(cx.now));
        let Some(order) = order else { return GateOutcome::Refused(GateObjection::Void) };
        order.is_accepted = true;
        let remaining_ms = order.until - cx.now;
        self.revision += 1;
        GateOutcome::Accepted { remaining_ms }
    }

    fn report(
        &mut self,
        office: &Key,
        number: u64,
        end: &SwitchoverEnd,
        cx: &mut ComponentContext<'_>,
    ) -> GateOutcome {
        // The deadline is not checked: the result of a late switchover must still be recorded.
        let order = self.own_order(office, number, cx).filter(|order| order.is_accepted);
        let Some(order) = order else { return GateOutcome::Done };
        order.end = Some(end.clone());
        let (kind, to, note) = match end {
            SwitchoverEnd::HandedOver { to, refused_us } => {
                (HistoryKind::HandedOver { refused_us: *refused_us }, to.clone(), String::new())
            }
            SwitchoverEnd::Failed(why) => {
                (HistoryKind::SwitchoverFailed, order.to.clone(), why.clone())
            }
        };
        let holder = (order.session, order.token);
        cx.note_switchover(office, holder, kind, &to, note);
        self.revision += 1;
        GateOutcome::Done
    }

    /// Removes the campaigns of terminated sessions and fails their unfinished commands.
    fn forget(&mut self, lives: &dyn Fn(SessionId) -> bool) {
        self.campaigns.retain(|(_, session), _| lives(*session));
        let campaigns = &self.campaigns;
        self.orders.retain(|office, order| order.end.is_none() || is_wanted(campaigns, office));
        for order in self.orders.values_mut().filter(|o| o.end.is_none() && !lives(o.session)) {
            let why = "the lease holder's session has terminated".to_owned();
            order.end = Some(SwitchoverEnd::Failed(why));
            self.revision += 1;
        }
    }

    fn offices(&self, name: &[u8], after: Option<&Key>, limit: usize) -> Vec<(Key, String)> {
        let last = after.map(|key| (key.clone(), SessionId(u64::MAX)));
        let from = last.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut found: Vec<(Key, String)> = Vec::new();
        for ((office, _), gate) in self.campaigns.range((from, Bound::Unbounded)) {
            let is_next = found.last().is_none_or(|(before, _)| before != office);
            let is_named = name.is_empty() || office.as_bytes() == name || gate.as_bytes() == name;
            if is_next && is_named {
                if found.len() == limit {
                    break;
                }
                found.push((office.clone(), gate.clone()));
            }
        }
        found
    }
}

/// Returns whether any gate campaigns for this lease.
fn is_wanted(campaigns: &BTreeMap<(Key, SessionId), String>, office: &Key) -> bool {
    let first = (office.clone(), SessionId(0));
    campaigns.range(first..).next().is_some_and(|((next, _), _)| next == office)
}

fn view(office: &Key, order: &StoredSwitchover, now: u64) -> SwitchoverOrder {
    SwitchoverOrder {
        office: office.clone(),
        number: order.number,
        to: order.to.clone(),
        token: order.token,
        remaining_ms: order.until.saturating_sub(now),
        is_accepted: order.is_accepted,
        end: order.end.clone(),
    }
}

impl ComponentContext<'_> {
    /// Records a switchover event in the history. `session` and `token` identify the lease holder.
    fn note_switchover(
        &mut self,
        office: &Key,
        (session, token): (SessionId, Token),
        kind: HistoryKind,
        successor: &str,
        note: String,
    ) {
        let (holder, successor) = (self.ledger.session_name(session), successor.to_owned());
        self.to_history.push(HistoryEvent {
            kind,
            name: office.clone(),
            holder,
            token,
            successor,
            note,
        });
    }
}

impl Component for GateOffices {
    type Op = GateOp;
    type Outcome = GateOutcome;
    type Query = GateQuery;
    type QueryResult = GateQueryResult;
    type Image = GateImage;

    fn check(op: &GateOp) -> Result<()> {
        match op {
            GateOp::Campaign { gate, .. } => bytes("gate", gate, NODE_ID_MAX),
            GateOp::Switch { to, .. } => bytes("to", to, NODE_ID_MAX),
            GateOp::Accept { .. } => Ok(()),
            GateOp::Report { end: SwitchoverEnd::HandedOver { to, .. }, .. } => {
                bytes("to", to, NODE_ID_MAX)
            }
            GateOp::Report { end: SwitchoverEnd::Failed(why), .. } => {
                bytes("failure", why, SWITCHOVER_FAILURE_MAX)
            }
        }
    }

    fn may_repeat(_: &GateOp) -> bool {
        true
    }

    fn is_new_work(op: &GateOp) -> bool {
        matches!(op, GateOp::Campaign { .. })
    }

    fn locks_read(&self, op: &GateOp) -> Vec<Key> {
        match op {
            GateOp::Switch { office, .. } => vec![office.clone()],
            _ => Vec::new(),
        }
    }

    fn apply(
        &mut self,
        op: &GateOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<GateOutcome, Refusal> {
        Ok(match op {
            GateOp::Campaign { office, gate } => self.campaign(office, gate, cx)?,
            GateOp::Switch { office, to, within_ms, nonce } => {
                self.switch((office, to.as_str()), *within_ms, *nonce, cx)
            }
            GateOp::Accept { office, order } => self.accept(office, *order, cx),
            GateOp::Report { office, order, end } => self.report(office, *order, end, cx),
        })
    }

    fn query(&self, query: &GateQuery, cx: &QueryContext<'_>) -> GateQueryResult {
        match query {
            GateQuery::Offices { name, after, limit } => {
                GateQueryResult::Offices(self.offices(name, after.as_ref(), entries(*limit)))
            }
            GateQuery::Order(office) => {
                let order = self.orders.get(office).map(|order| view(office, order, cx.now));
                GateQueryResult::Orders(order.into_iter().collect())
            }
            GateQuery::OrdersFor(session) => {
                let due = |order: &StoredSwitchover| {
                    order.session == *session && !order.is_accepted && order.is_open(cx.now)
                };
                let orders = self.orders.iter().filter(|(_, order)| due(order));
                GateQueryResult::Orders(orders.map(|(k, order)| view(k, order, cx.now)).collect())
            }
        }
    }

    fn image(&self, out: &mut dyn FnMut(GateImage) -> Result<()>) -> Result<()> {
        let campaigns = self.campaigns.iter().map(|((k, s), gate)| (k.clone(), *s, gate.clone()));
        split(campaigns, PART, |part| out(GateImage::Campaigns(part)))?;
        let orders = self.orders.iter().map(|(office, order)| (office.clone(), order.clone()));
        split(orders, PART, |part| out(GateImage::Orders(part)))?;
        if self.revision == 0 { Ok(()) } else { out(GateImage::Revision(self.revision)) }
    }

    fn load(&mut self, image: GateImage) {
        match image {
            GateImage::Campaigns(part) => {
                self.campaigns.extend(part.into_iter().map(|(k, s, gate)| ((k, s), gate)));
            }
            GateImage::Orders(part) => self.orders.extend(part),
            GateImage::Revision(revision) => self.revision = revision,
        }
    }

    fn watched(&self) -> Option<(&'static [u8], u64)> {
        Some((GATES_WATCHED, self.revision))
    }

    fn names_ended_session(&self, lives: &dyn Fn(SessionId) -> bool) -> bool {
        let mut waiting = self.orders.values().filter(|order| order.end.is_none());
        self.campaigns.keys().any(|(_, session)| !lives(*session))
            || waiting.any(|order| !lives(order.session))
    }

    fn expire(&mut self, _limit: u32, cx: &mut ComponentContext<'_>) {
        let (now, ledger) = (cx.now, cx.ledger);
        self.forget(&|session| ledger.session_lives(session, now));
    }

    fn forget_session(&mut self, session: SessionId, _cx: &mut ComponentContext<'_>) {
        self.forget(&|other| other != session);
    }
}
