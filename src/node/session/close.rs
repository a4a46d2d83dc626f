//! Closes a session without releasing a lock that the host may still be using.
//!
//! Closing a ledger session frees its locks at once. That is safe only if the host has released
//! them all: another thread may be in the middle of a step that relies on a grant's remaining time.
//! A session with such a grant is *abandoned* instead. It leaves all queues and is no longer
//! renewed, so its locks expire as they would after a crash.

use std::sync::atomic::Ordering::SeqCst;

use super::{AcquireId, Session};
use crate::base::{Result, SessionId};
use crate::engine::Completion;
use crate::ledger::{Op, Outcome, Rejection};
use crate::node::convert::unexpected;
use crate::node::event::LossReason;

impl Session {
    /// Closes the session and cancels its pending requests. Locks that are still held are reported
    /// as lost and left to expire; call [`Session::release_all`] first if their work has ended.
    /// Idempotent.
    ///
    /// # Errors
    /// The common errors. If the request to the ledger fails, the session is closed locally anyway,
    /// and expires in the ledger after its TTL.
    pub fn close(&self) -> Result<()> {
        self.context.check()?;
        let Some((id, op)) = self.close_locally() else { return Ok(()) };
        match self.context.engine.execute_op(id, op)? {
            Outcome::Closed | Outcome::Cancelled { .. } => Ok(()),
            Outcome::Rejected(Rejection::NoSession) => Ok(()),
            other => Err(unexpected(other)),
        }
    }

    /// Like [`Session::close`], but does not block or report errors. For use in destructors.
    pub fn close_later(&self) {
        if self.context.check().is_ok() {
            self.close_async(Box::new(drop));
        }
    }

    /// Closes the session without blocking, and calls `done` when the ledger responds.
    pub(in crate::node) fn close_async(&self, done: Completion) {
        match self.close_locally() {
            Some((id, op)) => self.context.engine.submit_op(id, op, done),
            None => done(Ok(Outcome::Closed)),
        }
    }

    /// Stops renewing the session, and reports its grants as lost. Returns the session's last
    /// request, or `None` if there is no ledger session to close.
    fn close_locally(&self) -> Option<(SessionId, Op)> {
        let state = &self.state;
        if state.closed.swap(true, SeqCst) {
            return None;
        }
        let id = self.id();
        state.notify(|node| node.session_closed(state));
        state.cancel_all();
        self.end_waits();
        let grants = state.grants.take_all();
        for (key, token) in &grants {
            state.notify(|node| node.grant_lost(*token));
            state.report_loss(0, id, key.clone(), *token, LossReason::Closed);
        }
        if id.0 == 0 {
            return None;
        }
        let held = grants.into_iter().map(|(key, _)| key).find(|key| !key.is_reserved());
        let Some(key) = held else { return Some((id, Op::CloseSession)) };
        // Only in a cluster can another process be waiting.
        if self.context.engine.needs_quorum() {
            tracing::warn!(%key, "a lock is still held, and is left to expire; release it first");
        }
        self.context.engine.abandon_session(id);
        let mut pending: Vec<u64> = state.pending().keys().copied().collect();
        pending.sort_unstable();
        for request in pending {
            self.cancel(AcquireId(request));
        }
        // This request has no effect. Waiting for it lets the earlier releases and cancellations
        // reach the ledger before the node stops.
        Some((id, Op::Cancel { keys: vec![key], req: self.next_request_id().0 }))
    }
}
