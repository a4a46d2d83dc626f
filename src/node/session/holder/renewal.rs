//! Opens, renews and ends the *ledger session*: the record in the ledger that backs a session.
//!
//! The holder renews it at intervals of a third of the shortest TTL in use. If it expires, all its
//! grants are lost, and the holder opens a new one under a new ID.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::cleanup::Unconfirmed;
use super::delays::Delays;
use super::outbox::{Lane, Purpose, RENEWALS_IN_FLIGHT_MAX, Row};
use super::takeover::Inherited;
use super::{Effect, Holder, Loss, Notice, Phase, Step, Takeover, nanos};
use crate::base::clock::NS_PER_MS;
use crate::base::{Error, Key, Moment, Result, Rng, SessionId, Status, Token};
use crate::ledger::{Op, Outcome, Rejection};
use crate::node::convert::unexpected;
use crate::node::event::LossReason;
use crate::node::session::grants::{GrantAlert, Grants};

/// Maximum delay before a failed request that opens or renews the session is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Time after which a failure to open the session is logged as a warning. Long enough to avoid
/// warnings during normal cluster startup.
const OPEN_WARNING_DELAY_NS: u64 = 5_000 * NS_PER_MS;
/// The number of losses whose reasons a session remembers.
pub const LOSSES_MAX: usize = 1_024;

pub(super) struct Opening {
    /// When to send the next request, in BOOTTIME ns. `u64::MAX` while one is in flight.
    pub(super) due_ns: u64,
    takeover: Option<Takeover>,
    /// When to warn of the failures, in BOOTTIME ns. It is set by the first of them.
    warning_ns: Option<u64>,
    /// The error of the last request, if the cluster has rejected it.
    rejection: Option<Error>,
}

impl Opening {
    pub(super) fn new(takeover: Option<Takeover>) -> Opening {
        Opening { due_ns: 0, takeover, warning_ns: None, rejection: None }
    }
}

pub(super) struct Open {
    /// Proves ownership of the ledger session.
    secret: u128,
    /// The send time of the last request that opened or renewed the session, in BOOTTIME ns.
    period_start_ns: u64,
    /// A time by which to renew even if the period has not ended, or `u64::MAX`.
    renew_by_ns: u64,
    is_watchdog_expired: bool,
    pub(super) inherited: Option<Inherited>,
    /// When the next audit is due, or `u64::MAX` while the session can have no orphan.
    pub(super) audit_ns: u64,
    pub(super) unconfirmed: Unconfirmed,
    pub(super) delays: Delays,
}

/// Returns the shortest TTL among a session and its automatically renewed grants.
pub(in crate::node::session) fn shortest_ttl_ns(session_ttl_ms: u32, grants: &Grants) -> u64 {
    let session_ns = u64::from(session_ttl_ms) * NS_PER_MS;
    match grants.min_ttl_ns() {
        0 => session_ns,
        shortest_ns => session_ns.min(shortest_ns),
    }
}

/// Returns the interval between a session's renewals.
pub(in crate::node::session) fn period_ns(session_ttl_ms: u32, grants: &Grants) -> u64 {
    shortest_ttl_ns(session_ttl_ms, grants) / 3
}

impl<C> Holder<C> {
    /// Handles the result of an [`Effect::Open`], whose request had `secret` and was sent at
    /// `sent`.
    pub(in crate::node::session) fn opened(
        &mut self,
        step: &mut Step<C>,
        secret: u128,
        sent: Moment,
        result: Result<Outcome>,
    ) -> Result<()> {
        let (id, max_token) = match result {
            Ok(Outcome::Session { id, .. }) => (id, None),
            Ok(Outcome::TakenOver { id, max_token, .. }) => (id, Some(max_token)),
            Ok(other) => {
                if let Phase::Opening(opening) = &mut self.phase {
                    // If the old session is gone, the next request opens a fresh one.
                    opening.takeover.take_if(|_| other == Outcome::Rejected(Rejection::NoSession));
                }
                return Err(self.fail_to_open(step, unexpected(other)));
            }
            Err(error) => return Err(self.fail_to_open(step, error)),
        };
        debug_assert!(self.id().0 == 0, "a session has one ledger session at a time");
        self.outbox.session = id;
        let Phase::Opening(opening) = &self.phase else {
            // The host has closed the session while the request was in flight.
            self.submit(step, id, Row::new(Op::CloseSession, Lane::Direct, Purpose::Plain));
            return Ok(());
        };
        let keeps_locks = opening.takeover.is_some_and(|takeover| takeover.keep_locks);
        let inherited = max_token.filter(|_| keeps_locks).map(|max| Inherited::new(max, sent));
        self.phase = Phase::Open(Open {
            secret,
            period_start_ns: sent.boottime_ns,
            renew_by_ns: u64::MAX,
            is_watchdog_expired: false,
            inherited,
            audit_ns: u64::MAX,
            unconfirmed: Unconfirmed::new(),
            delays: Delays::default(),
        });
        if inherited.is_some() {
            self.start_audits(step);
        }
        (self.has_opened, self.renewal_error) = (true, None);
        self.latency = Duration::from_nanos(sent.elapsed_ns(step.now));
        // Whoever reads the new ID must also find its renewal.
        step.grants.renewed(sent, step.now);
        step.published.id.store(id.0, SeqCst);
        step.published.is_responding.store(true, SeqCst);
        step.effects.push(Effect::Opened(id));
        self.resume_queues(step, |_| true);
        Ok(())
    }

    /// Schedules the next request for a ledger session, and returns `error`.
    pub(in crate::node::session) fn fail_to_open(
        &mut self,
        step: &mut Step<C>,
        error: Error,
    ) -> Error {
        let (now_ns, retry_ns) = (step.now.boottime_ns, self.retry_ns(step));
        let Phase::Opening(opening) = &mut self.phase else { return error };
        opening.due_ns = retry_ns;
        let is_rejected =
            matches!(error.status(), Status::Forbidden | Status::Limit | Status::Refused);
        opening.rejection = is_rejected.then(|| error.clone());
        step.effects.push(Effect::Notice(Notice::NotOpenYet(error.clone())));
        // This warning is the operator's only clue as to why a campaigning gate stays closed.
        if now_ns >= *opening.warning_ns.get_or_insert(now_ns + OPEN_WARNING_DELAY_NS) {
            opening.warning_ns = Some(u64::MAX);
            step.effects.push(Effect::Notice(Notice::StillNotOpen));
        }
        self.fail_waits_if_rejected(step);
        error
    }

    fn retry_ns(&mut self, step: &Step<C>) -> u64 {
        step.now.boottime_ns.saturating_add(nanos(self.rng.jitter(RETRY_DELAY)))
    }

    /// Makes the next renewal due within [`RETRY_DELAY`], because a retry is waiting for it.
    pub(super) fn renew_soon(&mut self, step: &Step<C>) {
        let retry_ns = self.retry_ns(step);
        if let Some(open) = self.open_mut() {
            open.renew_by_ns = open.renew_by_ns.min(retry_ns);
        }
    }

    /// Makes the next renewal due immediately.
    pub(in crate::node::session) fn renew_now(&mut self) {
        if let Some(open) = self.open_mut() {
            open.renew_by_ns = 0;
        }
    }

    /// Sends a renewal outside the schedule, and passes its result to `caller`.
    pub(in crate::node::session) fn renew_for(&mut self, step: &mut Step<C>, caller: C) {
        let row = Row::new(Op::RenewSession, Lane::Direct, Purpose::Renewal);
        self.submit(step, self.id(), row.with_caller(caller));
    }

    pub(super) fn renewal_due_ns(&self, open: &Open, grants: &Grants) -> u64 {
        if open.is_watchdog_expired
            || self.outbox.in_flight(Lane::Renewal) == RENEWALS_IN_FLIGHT_MAX
        {
            return u64::MAX;
        }
        open.renew_by_ns.min(open.period_start_ns + period_ns(self.settings.ttl_ms, grants))
    }

    pub(super) fn renew_if_due(&mut self, step: &mut Step<C>, is_watchdog_expired: bool) {
        let now_ns = step.now.boottime_ns;
        match &mut self.phase {
            Phase::Opening(opening) if opening.due_ns <= now_ns => {
                opening.due_ns = u64::MAX;
                step.effects.push(Effect::Open(opening.takeover));
            }
            Phase::Open(open) => open.is_watchdog_expired = is_watchdog_expired,
            Phase::Opening(_) | Phase::Closed => {}
        }
        if self.open().is_none_or(|open| self.renewal_due_ns(open, step.grants) > now_ns) {
            return;
        }
        if let Some(open) = self.open_mut() {
            (open.period_start_ns, open.renew_by_ns) = (now_ns, u64::MAX);
        }
        if self.outbox.in_flight(Lane::Renewal) > 0 {
            // The previous renewal is overdue.
            step.published.is_responding.store(false, SeqCst);
        }
        self.submit(step, self.id(), Row::new(Op::RenewSession, Lane::Renewal, Purpose::Renewal));
    }

    pub(super) fn on_renewal(
        &mut self,
        step: &mut Step<C>,
        sent: Moment,
        result: &Result<Outcome>,
    ) {
        // Responses can arrive out of order.
        if self.open().is_none() || sent.boottime_ns < step.grants.last_renewal().boottime_ns {
            return;
        }
        let error = match result {
            Ok(Outcome::Renewed { clock_ms, .. }) => return self.renewed(step, sent, *clock_ms),
            Ok(Outcome::Rejected(Rejection::NoSession)) => {
                self.renewal_error = None;
                return self.end(step, self.id(), LossReason::SessionExpired);
            }
            Ok(other) => unexpected(*other),
            Err(error) => error.clone(),
        };
        step.published.is_responding.store(false, SeqCst);
        if self.renewal_error.replace(error.clone()).is_none() {
            step.effects.push(Effect::Notice(Notice::RenewalFailed(error)));
        }
        self.renew_soon(step);
        self.fail_waits_if_rejected(step);
    }

    fn renewed(&mut self, step: &mut Step<C>, sent: Moment, clock_ms: u64) {
        step.grants.renewed(sent, step.now);
        step.published.is_responding.store(true, SeqCst);
        self.latency = Duration::from_nanos(sent.elapsed_ns(step.now));
        self.renewal_error = None;
        let ttl_ns = shortest_ttl_ns(self.settings.ttl_ms, step.grants);
        let verdict = self.clock_check.record_renewal(sent, step.now, clock_ms, ttl_ns);
        step.effects.push(Effect::Renewed(self.id(), verdict));
        self.retry_failed_rows(step);
        self.resume_queues(step, |queue| queue.is_paused);
    }

    /// Handles the end of the ledger session `id`. Both an event and a rejected renewal can report
    /// it, and only the first has an effect.
    pub(in crate::node::session) fn end(
        &mut self,
        step: &mut Step<C>,
        id: SessionId,
        reason: LossReason,
    ) {
        if self.open().is_none() || id != self.id() {
            return;
        }
        self.phase = Phase::Opening(Opening::new(None));
        // The in-memory path reads the ID after it has added a grant, so either it or the next
        // statement removes that grant.
        step.published.id.store(0, SeqCst);
        let grants = step.grants.take_all();
        step.published.is_responding.store(false, SeqCst);
        step.effects.push(Effect::Ended(id));
        self.report_losses(step, grants, reason);
        self.clock_check.clear();
        self.drop_requests(step);
        self.outbox.session = SessionId(0);
        let error = Error::new(Status::Expired, "the session expired while waiting for the lock");
        self.fail_waits(step, &error, |request| !request.outlasts_outages);
    }

    /// Reports the grants that have expired in the holder's view, or soon will.
    pub(super) fn report_alerts(&mut self, step: &mut Step<C>) {
        let session = self.id();
        let mut index = 0;
        for alert in step.grants.take_alerts(step.now) {
            match alert {
                GrantAlert::AtRisk { key, token, remaining_ns } => {
                    let remaining = Duration::from_nanos(remaining_ns);
                    step.effects.push(Effect::AtRisk { session, key, token, remaining });
                }
                GrantAlert::Lost { key, token, clocks_disagree, session_renews } => {
                    let reason = match (clocks_disagree, step.published.is_responding.load(SeqCst))
                    {
                        (true, _) => LossReason::Clock,
                        (false, false) => LossReason::NodeLost,
                        (false, true) => LossReason::Expired,
                    };
                    self.report_loss(
                        step,
                        Loss { index, session, key: key.clone(), token, reason },
                    );
                    index += 1;
                    if session_renews || self.settings.has_per_grant_deadlines {
                        // The ledger may still record the grant, and renewals would keep it alive.
                        self.release(step, session, key, token, None);
                    }
                }
            }
        }
    }

    pub(super) fn report_losses(
        &mut self,
        step: &mut Step<C>,
        grants: Vec<(Key, Token)>,
        reason: LossReason,
    ) {
        for (index, (key, token)) in grants.into_iter().enumerate() {
            self.report_loss(step, Loss { index, session: self.id(), key, token, reason });
        }
    }

    fn report_loss(&mut self, step: &mut Step<C>, loss: Loss) {
        self.remember_loss(loss.token, loss.reason);
        step.effects.push(Effect::Lost(loss));
    }

    fn remember_loss(&mut self, token: Token, reason: LossReason) {
        if self.losses.len() == LOSSES_MAX {
            self.losses.pop_front();
        }
        self.losses.push_back((token, reason));
    }

    /// Ends a grant that the ledger has reported as lost. Returns whether the loss is news, which
    /// the caller must then announce.
    pub(in crate::node::session) fn record_ledger_loss(
        &mut self,
        grants: &Grants,
        token: Token,
        reason: LossReason,
    ) -> bool {
        let is_news = grants.record_loss(token);
        if is_news {
            self.remember_loss(token, reason);
        }
        is_news
    }

    /// Returns why a grant was lost, if the loss has been reported.
    pub(in crate::node::session) fn loss_reason(&self, token: Token) -> Option<LossReason> {
        self.losses.iter().rev().find(|(lost, _)| *lost == token).map(|(_, reason)| *reason)
    }

    /// Returns the error with which the cluster last declined to open or renew the session.
    pub(in crate::node::session) fn rejection(&self) -> Option<Error> {
        match &self.phase {
            Phase::Opening(opening) => opening.rejection.clone(),
            _ => self.renewal_error.clone().filter(|error| error.status() == Status::Refused),
        }
    }

    fn fail_waits_if_rejected(&mut self, step: &mut Step<C>) {
        if let Some(rejection) = self.rejection() {
            self.fail_waits(step, &rejection, |request| request.outlasts_outages);
        }
    }

    pub(in crate::node::session) fn renewal_error(&self) -> Option<Error> {
        self.renewal_error.clone()
    }

    /// Returns the secret of the ledger session, if there is one.
    pub(in crate::node::session) fn secret(&self) -> Option<u128> {
        self.open().map(|open| open.secret)
    }

    pub(in crate::node::session) fn latency(&self) -> Duration {
        self.latency
    }

    /// Returns false for a few renewals after the local clock was found slow.
    pub(in crate::node::session) fn is_clock_trusted(&self) -> bool {
        self.clock_check.is_trusted()
    }
}
