//! The *holder*: a session's side of the lock protocol, as a state machine.
//!
//! # Problem
//! A request to the ledger can be lost, repeated or delayed beyond its caller's patience, and the
//! ledger session can end at any time. Whatever happens, each call must end exactly once, no lock
//! may stay held without an owner, and no late request may undo a later one.
//!
//! # Algorithm
//! [`Holder`] is a plain value without a mutex, a clock, a thread or a closure. Each input is a
//! method that takes a [`Step`], which supplies the time and collects the [`Effect`]s. The holder
//! keeps a caller as an opaque value of the type `C`, and hands it back in exactly one effect.
//!
//! Every request whose outcome is not yet certain is a row of the `outbox`. The row's purpose says
//! which rule handles its response:
//!
//! | module | rule |
//! |---|---|
//! | `renewal` | opens the ledger session, renews it, and ends it |
//! | `waits` | queues the calls that want a lock, and times them out |
//! | `claims` | hands a grant to a wait |
//! | `takeover` | acquires the locks that the session has inherited |
//! | `cleanup` | repeats releases and cancellations, and finds locks without an owner |
//! | `overwrites` | orders the writes of one target |
//! | `delays` | releases a grant no earlier than a given time |
//!
//! A request that has failed is retried after the next successful renewal, which shows that the
//! cluster is back. An outage therefore causes no load beyond the renewals.
//!
//! # Why it is safe
//! - The holder relies on no order of its effects across steps, because the network reorders
//!   requests anyway. So any thread may perform the effects of its own step.
//! - A grant passes from its row to a claim, and from there to [`Grants`], each within one step. It
//!   always has an owner, or a row that ends it.
//! - The rows of a ledger session are dropped with it, so a late response changes nothing.
//! - When a grant may be relied on is decided by [`Grants`] alone.

mod claims;
mod cleanup;
mod delays;
mod effect;
#[cfg(debug_assertions)]
mod invariants;
mod outbox;
mod overwrites;
mod renewal;
mod takeover;
#[cfg(test)]
mod tests;
mod waits;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

pub(super) use self::claims::lost_before_delivery;
pub(super) use self::cleanup::{CLEANUPS_IN_FLIGHT_MAX, in_doubt, is_retried_after};
pub(super) use self::effect::{Effect, Loss, Notice, Read, Response, Submission};
pub(super) use self::outbox::RowId;
use self::outbox::{Lane, Outbox, Purpose, Row};
use self::overwrites::Target;
pub use self::renewal::LOSSES_MAX;
use self::renewal::{Open, Opening};
pub(super) use self::renewal::{period_ns, shortest_ttl_ns};
pub(in crate::node) use self::takeover::Takeover;
pub use self::waits::AcquireId;
pub(super) use self::waits::{LockRequest, Requester};
use self::waits::{Queue, QueueId, Wait};
use super::grants::Grants;
use crate::base::{Error, Moment, Result, SeededRng, SessionId, Status, Token};
use crate::ledger::{Op, Outcome, QueryResult, Rejection};
use crate::node::clocks::LedgerClockCheck;
use crate::node::event::LossReason;

/// What never changes about a session and its engine.
pub(super) struct Settings {
    pub(super) name: String,
    pub(super) ttl_ms: u32,
    pub(super) request_timeout: Duration,
    /// See [`crate::engine::Engine::outcome_may_be_unknown`].
    pub(super) outcome_may_be_unknown: bool,
    /// See [`crate::engine::Engine::has_per_grant_deadlines`].
    pub(super) has_per_grant_deadlines: bool,
}

/// Copies of the holder's phase, for the paths that take no mutex. Only the holder writes them.
#[derive(Default)]
pub(super) struct Published {
    /// The ID of the ledger session, or 0 if there is none. A closed session keeps its last ID.
    pub(super) id: AtomicU64,
    pub(super) is_closed: AtomicBool,
    /// Set while the session is open, unless its renewals are failing or overdue.
    pub(super) is_responding: AtomicBool,
}

/// The surroundings of one input.
pub(super) struct Step<'a, C> {
    /// A time before any of the effects is performed, so a lease may count from it.
    pub(super) now: Moment,
    pub(super) grants: &'a Grants,
    pub(super) published: &'a Published,
    /// Whether an orchestrator uses the session.
    pub(super) has_orchestrator: bool,
    pub(super) effects: Vec<Effect<C>>,
}

/// What the keeper knows when it visits a session.
#[derive(Clone, Copy)]
pub(super) struct Visit {
    /// No member can be connected to, so it is pointless to wait for a response.
    pub(super) is_link_down: bool,
    /// The host hangs, so its locks should expire and let others proceed.
    pub(super) is_watchdog_expired: bool,
    /// The keeper returns within this time, in ns, even if the holder has no deadline.
    pub(super) return_within_ns: u64,
}

enum Phase {
    Opening(Opening),
    /// Holds what ends with the ledger session, apart from the rows.
    Open(Open),
    Closed,
}

/// What a session has asked of the ledger, and what its callers are waiting for.
pub(super) struct Holder<C> {
    settings: Settings,
    phase: Phase,
    outbox: Outbox<C>,
    /// The calls that want a lock. They can outlive a ledger session.
    waits: BTreeMap<AcquireId, Wait<C>>,
    queues: BTreeMap<QueueId, Queue>,
    /// An index of the waits by their `due_ns`.
    timers: BTreeSet<(u64, AcquireId)>,
    /// The error with which every new wait fails, once the session or its node is unusable.
    refusal: Option<Error>,
    has_opened: bool,
    /// The latency of the last successful request that opened or renewed the session.
    latency: Duration,
    /// The error of the last renewal, if it failed. It explains the losses that follow.
    renewal_error: Option<Error>,
    clock_check: LedgerClockCheck,
    /// The most recently lost grants.
    losses: VecDeque<(Token, LossReason)>,
    /// When the keeper will visit next, in BOOTTIME ns, or 0 if it has been asked to come at once.
    visit_ns: u64,
    /// The last ID of a row or a wait.
    last_id: u64,
    rng: SeededRng,
}

pub(super) fn session_closed() -> Error {
    Error::new(Status::Closed, "the session has been closed")
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl<C> Holder<C> {
    pub(super) fn new(settings: Settings, takeover: Option<Takeover>, seed: u64) -> Holder<C> {
        Holder {
            settings,
            phase: Phase::Opening(Opening::new(takeover)),
            outbox: Outbox::new(),
            waits: BTreeMap::new(),
            queues: BTreeMap::new(),
            timers: BTreeSet::new(),
            refusal: None,
            has_opened: false,
            latency: Duration::ZERO,
            renewal_error: None,
            clock_check: LedgerClockCheck::default(),
            losses: VecDeque::new(),
            visit_ns: 0,
            // The ledger must not confuse this session's requests with those of a predecessor whose
            // locks it takes over.
            last_id: u64::from(seed as u32),
            rng: SeededRng::new(seed),
        }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Returns the ID of the ledger session, or 0 if there is none.
    fn id(&self) -> SessionId {
        self.outbox.session
    }

    fn open_mut(&mut self) -> Option<&mut Open> {
        match &mut self.phase {
            Phase::Open(open) => Some(open),
            Phase::Opening(_) | Phase::Closed => None,
        }
    }

    fn open(&self) -> Option<&Open> {
        match &self.phase {
            Phase::Open(open) => Some(open),
            Phase::Opening(_) | Phase::Closed => None,
        }
    }

    /// Adds a row for a request of the ledger session `session`, unless that has ended.
    fn submit(&mut self, step: &mut Step<C>, session: SessionId, row: Row<C>) {
        if session.0 == 0 || session != self.id() {
            return self.answer(step, row.caller, Ok(Outcome::Rejected(Rejection::NoSession)));
        }
        let id = RowId(self.next_id());
        self.outbox.push(step, id, row);
    }

    /// Passes the result of a request to its caller, if it has one.
    fn answer(&self, step: &mut Step<C>, caller: Option<C>, result: Result<Outcome>) {
        let result = match (&self.phase, result) {
            (Phase::Closed, Ok(Outcome::Rejected(Rejection::NoSession))) => Err(session_closed()),
            (_, result) => result,
        };
        step.effects.extend(caller.map(|caller| Effect::Complete(caller, result)));
    }

    /// Sends a gate's request once, behind the gate's earlier ones.
    pub(super) fn submit_for_gate(
        &mut self,
        step: &mut Step<C>,
        session: SessionId,
        op: Op,
        caller: C,
    ) {
        let lane = self.lane_of(Requester::Gate, Lane::Direct);
        self.submit(step, session, Row::new(op, lane, Purpose::Plain).with_caller(caller));
    }

    /// Returns the lane of a request that would use `lane` if the host had made it.
    fn lane_of(&self, requester: Requester, lane: Lane) -> Lane {
        let is_campaign = requester == Requester::Gate && self.settings.outcome_may_be_unknown;
        if is_campaign { Lane::Campaign } else { lane }
    }

    /// Handles the news that a lock request has reached the ledger, where it may now be waiting.
    pub(super) fn receipt(&mut self, step: &mut Step<C>, row: RowId) {
        self.outbox.leave_lane(step, row);
    }

    /// Handles the result of an [`Effect::Submit`].
    pub(super) fn respond(&mut self, step: &mut Step<C>, response: Response) {
        let Response { row: id, seq, result, lease } = response;
        let Some(row) = self.outbox.take(id) else { return };
        let lane = row.lane;
        match row.purpose.clone() {
            Purpose::Plain => self.answer(step, row.caller, result),
            Purpose::Renewal => {
                self.on_renewal(step, row.since, &result);
                self.answer(step, row.caller, result);
            }
            Purpose::Slot(slot) => self.on_slot(step, id, row, slot, result, lease),
            Purpose::Withdrawn(queue) => self.on_withdrawn(step, row, &queue, &result),
            Purpose::Refresh { wait, request } => {
                self.on_refresh(step, wait, request, &row, result)
            }
            Purpose::HandOver { request } => self.on_hand_over(step, id, row, request, &result),
            Purpose::Cleanup => self.on_cleanup(step, id, row, result),
            Purpose::Overwrite { retries, .. } => {
                self.on_overwrite(step, id, row, retries, seq, result)
            }
            Purpose::Void { .. } => self.on_void(step, id, row, result),
        }
        // This comes last, so that a row that its rule has put back keeps its position in the lane.
        self.outbox.fill(step, lane);
        if let Lane::Overwrite(Target::Grant(token)) = lane {
            self.trim_if_idle(step, token);
        }
    }

    /// Handles the result of an [`Effect::Query`].
    pub(super) fn read(&mut self, step: &mut Step<C>, read: Read, result: Result<QueryResult>) {
        match (read, result) {
            (Read::Lock { queue, waits, sent_ns }, Ok(QueryResult::Lock(lock))) => {
                if let Some(lock) = lock {
                    self.time_out_if_busy(step, &queue, &waits, &lock);
                }
                self.end_read(step, &queue, sent_ns);
            }
            (Read::Releases(grants), result) => self.on_release_statuses(step, grants, result),
            (Read::Audit(session), Ok(QueryResult::Held(grants))) if session == self.id() => {
                self.find_orphans(step, grants);
            }
            // Both reads are repeated for as long as they are needed.
            (Read::Lock { .. } | Read::Audit(_), _) => {}
        }
    }

    /// Does what is due. Returns the time until the keeper must visit again, in ns.
    pub(super) fn visit(&mut self, step: &mut Step<C>, visit: Visit) -> u64 {
        if matches!(self.phase, Phase::Closed) {
            return u64::MAX;
        }
        self.report_alerts(step);
        self.audit_if_due(step);
        self.advance_due_waits(step, visit.is_link_down);
        self.release_if_due(step);
        self.confirm_releases_if_due(step);
        self.renew_if_due(step, visit.is_watchdog_expired);
        let now_ns = step.now.boottime_ns;
        let delay_ns = self.deadline(step.grants).saturating_sub(now_ns);
        self.visit_ns = now_ns.saturating_add(delay_ns.min(visit.return_within_ns));
        self.visit_ns - now_ns
    }

    /// Returns when the holder next has work without any input, in BOOTTIME ns.
    fn deadline(&self, grants: &Grants) -> u64 {
        let phase_ns = match &self.phase {
            Phase::Opening(opening) => opening.due_ns,
            Phase::Open(open) => {
                let cleanup_ns = open.unconfirmed.due_ns.min(open.delays.due_ns());
                self.renewal_due_ns(open, grants).min(cleanup_ns)
            }
            Phase::Closed => u64::MAX,
        };
        self.timers.first().map_or(phase_ns, |(due_ns, _)| phase_ns.min(*due_ns))
    }

    /// Ends a step. Asks for the keeper if the step has moved the deadline before its next visit.
    pub(super) fn finish(&mut self, step: &mut Step<C>) {
        if self.deadline(step.grants) < self.visit_ns {
            self.visit_ns = 0;
            step.effects.push(Effect::WakeKeeper);
        }
        #[cfg(debug_assertions)]
        self.check_invariants(step);
    }

    /// Closes the session without releasing a lock that the host may still be using.
    ///
    /// Closing a ledger session frees its locks at once. That is safe only if the host has released
    /// them all, because another thread may be relying on a grant's remaining time. A session with
    /// such a grant is *abandoned* instead. It leaves all queues and is no longer renewed, so its
    /// locks expire as they would after a crash. So is a session with a delayed release.
    pub(super) fn close(&mut self, step: &mut Step<C>, caller: C) {
        self.release_if_due(step);
        let delayed = self.open().and_then(|open| open.delays.by_token.values().next());
        let delayed = delayed.map(|delay| delay.key.clone());
        if matches!(std::mem::replace(&mut self.phase, Phase::Closed), Phase::Closed) {
            return self.answer(step, Some(caller), Ok(Outcome::Closed));
        }
        // The in-memory path reads this flag after it has added a grant.
        step.published.is_closed.store(true, SeqCst);
        step.published.is_responding.store(false, SeqCst);
        step.effects.push(Effect::Closed);
        let grants = step.grants.take_all();
        let held = grants.iter().map(|(key, _)| key).find(|key| !key.is_reserved()).cloned();
        self.report_losses(step, grants, LossReason::Closed);
        let kept = held.clone().or(delayed);
        if kept.is_none() {
            self.drop_requests(step);
        }
        self.refuse(step, &session_closed());
        let op = match kept {
            _ if self.id().0 == 0 => return self.answer(step, Some(caller), Ok(Outcome::Closed)),
            None => Op::CloseSession,
            Some(key) => {
                step.effects.push(Effect::Abandoned(self.id(), held));
                self.outbox.flush(step);
                // This request has no effect. Waiting for it lets the earlier releases and
                // cancellations reach the ledger before the node stops.
                Op::Cancel { keys: vec![key], req: self.next_id() }
            }
        };
        let row = Row::new(op, Lane::Direct, Purpose::Plain).with_caller(caller);
        self.submit(step, self.id(), row);
    }

    /// Forgets the requests of a ledger session that is ending, and takes its locks with it.
    fn drop_requests(&mut self, step: &mut Step<C>) {
        for caller in self.outbox.clear() {
            self.answer(step, Some(caller), Ok(Outcome::Rejected(Rejection::NoSession)));
        }
        self.drop_slots();
    }
}
