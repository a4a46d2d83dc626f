//! Performs the effects of a session's holder.
//!
//! The thread that has caused a step performs its effects, so no thread works off another's
//! backlog. An engine may respond within the call that submits a request. That response is put
//! aside until the call returns, or a lane of a thousand requests would recurse a thousand times.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::Session;
use super::holder::{Effect, Holder, Loss, Notice, Read, Response, RowId, Submission, Takeover};
use super::state::SessionState;
use super::timeout_error::describe_locks;
use crate::base::{Error, Key, Result, SessionId, Status, Token};
use crate::engine::Completion;
use crate::ledger::{self, Op, Outcome, Query, Request};
use crate::node::clocks::ClockVerdict;
use crate::node::event::{Event, LossReason};

/// Maximum number of simultaneous losses that are logged individually.
const LOSSES_LOGGED_MAX: usize = 20;

/// What an engine reports about a row.
enum Report {
    Receipt(RowId),
    Response(Response),
}

/// Identifies a row within the process, by the address of its session.
type RowKey = (usize, RowId);

thread_local! {
    /// The rows that this thread is submitting, each with the reports that it has had meanwhile.
    static SUBMITTING: RefCell<Vec<(RowKey, Vec<Report>)>> = const { RefCell::new(Vec::new()) };
}

/// Reports a row's receipt when it is dropped.
struct Receipt(Arc<SessionState>, RowId);

impl Drop for Receipt {
    fn drop(&mut self) {
        self.0.report(self.1, Report::Receipt(self.1));
    }
}

impl SessionState {
    pub(super) fn perform(self: &Arc<Self>, effects: Vec<Effect<Completion>>) {
        let mut effects = VecDeque::from(effects);
        while let Some(effect) = effects.pop_front() {
            match effect {
                Effect::Open(takeover) => self.open_later(takeover),
                Effect::Submit(submission) => {
                    for report in self.submit(submission) {
                        effects.extend(self.apply_report(report));
                    }
                }
                Effect::Query(query, read) => self.query(query, read),
                Effect::Complete(done, result) => done(result),
                Effect::TimedOut(done, keys) => {
                    done(Err(Session::new(self.clone()).timeout_error(&keys, false)));
                }
                Effect::Unreachable(done, keys, last_error) => {
                    let cause = self.outage_error(Status::Unavailable, last_error.as_ref());
                    let locks = describe_locks(&keys);
                    let message = format!("cannot acquire {locks}: {}", cause.message());
                    done(Err(Error::new(cause.status(), message)));
                }
                Effect::Opened(id) => {
                    self.notify(|node| node.session_opened(id, self));
                    // Another thread may have ended the session before its events were routed.
                    if self.id() != id || self.is_closed() {
                        self.notify(|node| node.session_ended(id));
                    }
                    self.announce_open();
                }
                Effect::Renewed(id, verdict) => self.announce_renewal(id, verdict),
                Effect::Ended(id) => self.notify(|node| node.session_ended(id)),
                Effect::Closed => self.notify(|node| node.session_closed(self)),
                Effect::Abandoned(id, key) => {
                    // Only in a cluster can another process be waiting.
                    if let Some(key) = key.filter(|_| self.context.engine.needs_quorum()) {
                        tracing::warn!(
                            %key,
                            "a lock is still held, and is left to expire; release it first"
                        );
                    }
                    self.context.engine.abandon_session(id);
                }
                Effect::AtRisk { session, key, token, remaining } => {
                    self.context.emit(Event::AtRisk { session, key, token, remaining });
                }
                Effect::Lost(Loss { index, session, key, token, reason }) => {
                    self.notify(|node| node.grant_lost(token));
                    self.announce_loss(index, session, key, token, reason);
                }
                // A gate keeps a revoked lease until its writes in flight have finished.
                Effect::Orphan(_, _, token) if self.is_gate_lease(token) => {}
                Effect::Orphan(id, key, token) => {
                    tracing::debug!(session = self.name(), %key, "releasing an orphaned lock");
                    self.step(|holder, step| holder.release(step, id, key, token, None));
                }
                Effect::WakeKeeper => self.wake_keeper(),
                Effect::Notice(notice) => self.log(notice),
            }
        }
    }

    fn row_key(&self, row: RowId) -> RowKey {
        (std::ptr::from_ref(self).addr(), row)
    }

    /// Submits a request. Returns what the engine has reported on this thread during the call.
    fn submit(self: &Arc<Self>, submission: Submission) -> Vec<Report> {
        let Submission { row, mut request, needs_seq, needs_receipt, is_trim } = submission;
        let (engine, session) = (&self.context.engine, request.session);
        if needs_seq {
            request.seq = engine.next_seq(session);
        }
        let service_key = match &request.op {
            Op::Acquire { key, .. } if engine.has_per_grant_deadlines() => Some(key.clone()),
            _ => None,
        };
        // A renewal may be the trim of a delayed release.
        let is_release = matches!(request.op, Op::Release { .. } | Op::Renew { .. });
        if is_release {
            self.context.releases_in_flight.fetch_add(1, SeqCst);
        }
        let (state, seq) = (self.clone(), request.seq);
        let done = Box::new(move |result: Result<Outcome>| {
            if is_release {
                state.context.releases_in_flight.fetch_sub(1, SeqCst);
            }
            let lease = match (service_key, &result) {
                (Some(key), Ok(Outcome::Granted { token, .. })) => {
                    state.context.engine.last_renewal(session, &key, *token)
                }
                _ => None,
            };
            state.report(row, Report::Response(Response { row, seq, result, lease }));
        });
        // The thread's variables are gone if a destructor releases a lock while the thread exits.
        let key = self.row_key(row);
        _ = SUBMITTING.try_with(|rows| rows.borrow_mut().push((key, Vec::new())));
        if needs_receipt {
            engine.submit_with_receipt(&request, Box::new(Receipt(self.clone(), row)), done);
        } else if is_trim {
            engine.submit_trim(&request, done);
        } else {
            engine.submit(&request, done);
        }
        let finish = |rows: &RefCell<Vec<(RowKey, Vec<Report>)>>| {
            let index = rows.borrow().iter().rposition(|(other, _)| *other == key)?;
            Some(rows.borrow_mut().remove(index).1)
        };
        SUBMITTING.try_with(finish).ok().flatten().unwrap_or_default()
    }

    fn report(self: &Arc<Self>, row: RowId, report: Report) {
        let (key, mut report) = (self.row_key(row), Some(report));
        _ = SUBMITTING.try_with(|rows| {
            if let Some((_, reports)) = rows.borrow_mut().iter_mut().rfind(|(k, _)| *k == key) {
                reports.extend(report.take());
            }
        });
        if let Some(report) = report {
            self.perform(self.apply_report(report));
        }
    }

    fn apply_report(&self, report: Report) -> Vec<Effect<Completion>> {
        let ((), effects) = self.apply(self.context.now(), |holder, step| match report {
            Report::Receipt(row) => holder.receipt(step, row),
            Report::Response(response) => holder.respond(step, response),
        });
        effects
    }

    fn query(self: &Arc<Self>, query: Query, read: Read) {
        let (state, is_linearizable) = (self.clone(), matches!(read, Read::Lock { .. }));
        let done =
            Box::new(move |result| state.step(|holder, step| holder.read(step, read, result)));
        if is_linearizable {
            self.context.engine.query_linearizable_async(query, done);
        } else {
            self.context.engine.query_async(query, done);
        }
    }

    /// Builds the request that opens a ledger session or takes over an old one, and its secret.
    fn open_request(&self, takeover: Option<Takeover>) -> Result<(u128, Request)> {
        let secret = self.context.secret()?;
        // Persist the secret before opening the session. A crash in between is harmless: the next
        // process finds no session for this secret.
        self.context.persist_secret(self.name(), secret)?;
        let (name, ttl_ms) = (self.name().to_owned(), self.ttl_ms());
        let op = match takeover {
            Some(Takeover { secret: old_secret, keep_locks, predecessor_exited }) => {
                Op::TakeOver { old_secret, secret, name, ttl_ms, keep_locks, predecessor_exited }
            }
            None => Op::OpenSession { secret, name, ttl_ms },
        };
        Ok((secret, Request { session: SessionId(0), seq: 0, op }))
    }

    /// Opens the first ledger session synchronously, before the keeper knows of this session.
    pub(in crate::node) fn open(self: &Arc<Self>, takeover: Option<Takeover>) -> Result<()> {
        let (secret, request) = self.open_request(takeover)?;
        let sent = self.context.now();
        let result = self.context.engine.execute(&request);
        self.step(|holder, step| holder.opened(step, secret, sent, result))
    }

    /// Like [`SessionState::open`], but does not block. The holder retries after an error.
    fn open_later(self: &Arc<Self>, takeover: Option<Takeover>) {
        let state = self.clone();
        let submit = move || match state.open_request(takeover) {
            Ok((secret, request)) => {
                let (sent, opener) = (state.context.now(), state.clone());
                let done = move |result| {
                    _ = opener.step(|holder, step| holder.opened(step, secret, sent, result));
                };
                state.context.engine.submit(&request, Box::new(done));
            }
            Err(error) => _ = state.step(|holder, step| holder.fail_to_open(step, error)),
        };
        if !self.context.stores_secret_of(self.name()) {
            submit();
        } else if let Err(error) = self.context.run_disk_job(submit) {
            self.step(|holder, step| holder.fail_to_open(step, error));
        }
    }

    fn announce_renewal(self: &Arc<Self>, id: SessionId, verdict: ClockVerdict) {
        match verdict {
            ClockVerdict::Agrees => self.notify(|node| node.session_renewed(id)),
            ClockVerdict::Stepped => {
                tracing::warn!(session = self.name(), "the local clock has stopped briefly");
                self.notify(|node| node.clock_has_stepped(id));
                self.renew_now();
            }
            ClockVerdict::Slow => {
                tracing::warn!(
                    session = self.name(),
                    "closing gates, because two clocks disagree: the local one is slow or was \
                     stopped, or the Raft leader's is fast; if other nodes log this too, run \
                     `tenure member transfer-leadership NAME`"
                );
                self.notify(|node| node.clock_is_slow(id));
            }
        }
    }

    fn log(&self, notice: Notice) {
        let session = self.name();
        match notice {
            Notice::NotOpenYet(error) => {
                tracing::debug!(session, %error, "the session is not open yet");
            }
            Notice::StillNotOpen => {
                tracing::warn!(session, "{}", self.not_open_error(Status::Unavailable).message());
            }
            Notice::RenewalFailed(error) => {
                tracing::warn!(session, %error, "the renewal failed; retrying");
            }
            Notice::ReleasedUnclaimedGrant => {
                tracing::info!(session, "released a lock whose grant response was lost");
            }
        }
    }

    /// Logs a loss and notifies the host. See [`SessionState::log_loss`] for `index`.
    pub(in crate::node) fn announce_loss(
        &self,
        index: usize,
        session: SessionId,
        key: Key,
        token: Token,
        reason: LossReason,
    ) {
        self.log_loss(index, &key, token, reason);
        self.context.emit(Event::Lost { session, key, token, reason });
    }

    /// Logs one of several simultaneous losses; `index` is zero-based. A session may hold many
    /// grants, so only the first [`LOSSES_LOGGED_MAX`] are logged individually.
    fn log_loss(&self, index: usize, key: &Key, token: Token, reason: LossReason) {
        match index {
            _ if reason == LossReason::Closed => {
                let (session, token) = (self.name(), token.0);
                tracing::debug!(session, %key, token, "a lock was lost with its session");
            }
            0..LOSSES_LOGGED_MAX => {
                let renewal_error = self.inspect(Holder::renewal_error).map(|e| e.to_string());
                let (session, token, reason) = (self.name(), token.0, reason.as_str());
                if let Some(group) = ledger::replication::group_of(key) {
                    tracing::warn!(group, token, reason, renewal_error, "the lease was lost");
                } else if key.is_reserved() {
                    tracing::debug!(session, %key, token, reason, "an internal lock was lost");
                } else {
                    tracing::warn!(session, %key, token, reason, renewal_error, "a lock was lost");
                }
            }
            LOSSES_LOGGED_MAX => tracing::warn!(
                session = self.name(),
                reason = reason.as_str(),
                "further locks were lost at the same time"
            ),
            _ => {}
        }
    }
}
