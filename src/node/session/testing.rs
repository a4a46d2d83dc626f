//! A session without a node, for a simulator that has its own network, clocks and gates.
//!
//! [`GateSession`] has the real holder and the real grants. It offers the calls that a node makes
//! for its gates, and translates the holder's effects into [`SessionEffect`]s.

use std::fmt;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::grants::Grants;
use super::holder::{
    AcquireId, Effect, Holder, LockRequest, Published, Read, Requester, Response, RowId, Settings,
    Step, Submission, Visit,
};
use crate::base::clock::NS_PER_MS;
use crate::base::{Key, Moment, Result, Rng, SeededRng, SessionId, Status, Token};
use crate::ledger::{Op, Outcome, Query, QueryResult, Request, TerminationReason};
use crate::node::clocks::ClockVerdict;
use crate::node::convert::granted_token;
use crate::node::keeper::SLEEP_MAX_NS;
use crate::node::options::LockOptions;

/// Identifies a request when its outcome arrives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestTicket(Sender);

#[derive(Clone, Copy, Debug)]
enum Sender {
    Row(RowId),
    Opener { secret: u128, sent: Moment },
}

/// Identifies a query when its result arrives.
pub(crate) struct QueryTicket(Read);

/// What a [`GateSession`] asks of its surroundings.
pub(crate) enum SessionEffect {
    /// Send a request, at most once, because it has no sequence number. Pass its outcome to
    /// [`GateSession::respond`].
    Submit(Request, RequestTicket),
    /// Run a query, and pass its result to [`GateSession::read`].
    Query(Query, QueryTicket),
    /// The request of this gate for its lease has ended.
    Complete(String, Result<Token>),
    Opened(SessionId),
    Renewed,
    Ended,
    Lost(Token),
    /// Call [`GateSession::visit`] now.
    WakeKeeper,
}

pub(crate) struct GateSession {
    /// A caller is the name of a gate.
    holder: Holder<String>,
    grants: Grants,
    published: Published,
    name: String,
    ttl_ms: u32,
    secrets: SeededRng,
    effects: Vec<SessionEffect>,
}

impl fmt::Debug for GateSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "session {} with {:?}", self.id(), self.grants.list())
    }
}

impl GateSession {
    /// Creates a session, which its first visit opens.
    pub(crate) fn new(name: &str, ttl_ms: u32, seed: u64) -> GateSession {
        let settings = Settings {
            name: name.to_owned(),
            ttl_ms,
            // It bounds only the waits of a host.
            request_timeout: Duration::from_secs(5),
            outcome_may_be_unknown: true,
            has_per_grant_deadlines: false,
        };
        GateSession {
            holder: Holder::new(settings, None, seed),
            grants: Grants::new(u64::from(ttl_ms) * NS_PER_MS, Box::new(|| {})),
            published: Published::default(),
            name: name.to_owned(),
            ttl_ms,
            secrets: SeededRng::new(seed),
            effects: Vec::new(),
        }
    }

    fn id(&self) -> SessionId {
        SessionId(self.published.id.load(SeqCst))
    }

    /// Returns the effects of the calls so far, in the order in which to perform them.
    pub(crate) fn take_effects(&mut self) -> Vec<SessionEffect> {
        std::mem::take(&mut self.effects)
    }

    fn step<R>(
        &mut self,
        now: Moment,
        input: impl FnOnce(&mut Holder<String>, &mut Step<String>) -> R,
    ) -> R {
        let GateSession { holder, grants, published, .. } = self;
        let mut step = Step { now, grants, published, has_orchestrator: false, effects: vec![] };
        let result = input(holder, &mut step);
        holder.finish(&mut step);
        step.effects.into_iter().for_each(|effect| self.translate(now, effect));
        result
    }

    fn translate(&mut self, now: Moment, effect: Effect<String>) {
        let effect = match effect {
            Effect::Open(_) => {
                let secret = u128::from(self.secrets.next_u64()) + 1;
                let op = Op::OpenSession { secret, name: self.name.clone(), ttl_ms: self.ttl_ms };
                let ticket = RequestTicket(Sender::Opener { secret, sent: now });
                SessionEffect::Submit(Request { session: SessionId(0), seq: 0, op }, ticket)
            }
            Effect::Submit(Submission { row, request, .. }) => {
                SessionEffect::Submit(request, RequestTicket(Sender::Row(row)))
            }
            Effect::Query(query, read) => SessionEffect::Query(query, QueryTicket(read)),
            Effect::Complete(gate, result) => {
                SessionEffect::Complete(gate, result.and_then(granted_token))
            }
            Effect::TimedOut(gate, _) => SessionEffect::Complete(gate, Err(Status::Timeout.into())),
            Effect::Unreachable(gate, ..) => {
                SessionEffect::Complete(gate, Err(Status::Unavailable.into()))
            }
            Effect::Opened(id) => SessionEffect::Opened(id),
            Effect::Renewed(_, verdict) => {
                assert_eq!(
                    verdict,
                    ClockVerdict::Agrees,
                    "the clocks drift only as far as allowed"
                );
                SessionEffect::Renewed
            }
            Effect::Ended(_) => SessionEffect::Ended,
            Effect::Lost(loss) => SessionEffect::Lost(loss.token),
            Effect::Orphan(_, key, token) => return self.release(now, key, token),
            Effect::WakeKeeper => SessionEffect::WakeKeeper,
            Effect::Closed | Effect::Abandoned(..) | Effect::AtRisk { .. } | Effect::Notice(_) => {
                return;
            }
        };
        self.effects.push(effect);
    }

    /// Runs the session's part of the keeper's round. Returns the time until the next visit, in
    /// BOOTTIME ns.
    pub(crate) fn visit(&mut self, now: Moment) -> u64 {
        let visit = Visit {
            is_link_down: false,
            is_watchdog_expired: false,
            return_within_ns: SLEEP_MAX_NS,
        };
        self.step(now, |holder, step| holder.visit(step, visit))
    }

    /// Like `Session::request_gate_lease`.
    pub(crate) fn acquire(
        &mut self,
        now: Moment,
        gate: &str,
        key: Key,
        ttl: Duration,
    ) -> AcquireId {
        let request = LockRequest {
            keys: vec![key],
            options: LockOptions { ttl, ..LockOptions::default() },
            requester: Requester::Gate,
            timeout: None,
            outlasts_outages: false,
        };
        self.step(now, |holder, step| holder.acquire(step, request, gate.to_owned()))
    }

    /// Like `Session::cancel`.
    pub(crate) fn cancel(&mut self, now: Moment, id: AcquireId) {
        self.step(now, |holder, step| holder.fail_wait(step, id, Status::Cancelled.into()));
    }

    /// Like `Session::release_later`.
    pub(crate) fn release(&mut self, now: Moment, key: Key, token: Token) {
        let session = self.id();
        self.grants.remove_matching(key.as_bytes(), token);
        self.step(now, |holder, step| holder.release(step, session, key, token, None));
    }

    /// Handles the outcome of a request. After [`Outcome::Queued`], a second outcome must follow.
    pub(crate) fn respond(&mut self, now: Moment, ticket: RequestTicket, outcome: Outcome) {
        self.step(now, |holder, step| match (ticket.0, outcome) {
            (Sender::Opener { secret, sent }, _) => {
                _ = holder.opened(step, secret, sent, Ok(outcome));
            }
            (Sender::Row(row), Outcome::Queued { .. }) => holder.receipt(step, row),
            (Sender::Row(row), _) => {
                holder.respond(step, Response { row, seq: 0, result: Ok(outcome), lease: None });
            }
        });
    }

    pub(crate) fn read(&mut self, now: Moment, ticket: QueryTicket, result: QueryResult) {
        self.step(now, |holder, step| holder.read(step, ticket.0, Ok(result)));
    }

    /// Handles the ledger's event that a grant is lost. The caller must close its gate.
    pub(crate) fn record_loss(&mut self, token: Token, reason: TerminationReason) {
        self.holder.record_ledger_loss(&self.grants, token, reason.into());
    }

    /// Handles the ledger's event that the ledger session `id` has ended.
    pub(crate) fn end(&mut self, now: Moment, id: SessionId, reason: TerminationReason) {
        self.step(now, |holder, step| holder.end(step, id, reason.into()));
    }

    /// See [`Grants::lease`].
    pub(crate) fn lease(&self, token: Token, now: Moment) -> Option<(u64, Moment)> {
        self.grants.lease(token, now)
    }

    /// Returns the send time and the latency of the last successful opening or renewal.
    pub(crate) fn last_renewal(&self) -> (Moment, Duration) {
        (self.grants.last_renewal(), self.holder.latency())
    }
}
