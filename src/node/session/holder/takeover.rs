//! Session takeover, and the acquisition of inherited locks.
//!
//! Without takeover, a restarted process must wait for its predecessor's session to expire. In a
//! takeover, the new process instead presents the old session's secret (see `node::stores`). In one
//! operation, the ledger then terminates the old session, opens a new one and optionally transfers
//! the locks to the new session. The transferred locks are called *inherited* locks.
//!
//! The old process may still be running, so transferred locks get new, higher fencing tokens. Gate
//! leases normally remain unavailable for one TTL, because the old gates may still be open. This
//! wait is skipped if the old process is known to have exited and did not share a gate with other
//! processes.
//!
//! The host can collect inherited locks with `Session::inherited`, or simply request them again.
//! Such a request would wait forever behind the session's own grant. It therefore begins with a
//! *probe*, which does not wait, and so returns the current holder. If that is an inherited
//! exclusive lock, the holder queues the request, and then hands the lock over to it under a new
//! token. No other waiter can acquire the lock in between. If the inherited lock is not exclusive,
//! or the request has several keys, the holder instead releases the inherited lock. The request
//! then competes with the other waiters.

use std::time::Duration;

use super::outbox::{Lane, Purpose, Row, RowId};
use super::waits::Slot;
use super::{Holder, Step, nanos};
use crate::base::clock::NS_PER_MS;
use crate::base::{Key, Moment, Result, Token};
use crate::ledger::{LockConflict, Op, Outcome, RenewalMode, SessionGrant};
use crate::node::session::grants::{Grants, LeaseStart};

/// Even a request that should not wait, such as `try_acquire`, must be queued for this long, so
/// that an inherited lock can be handed over to it.
const HAND_OVER_WAIT_MS: u64 = 3_000;
/// Inherited locks become orphans if the host has not collected them within this time.
const RESERVATION: Duration = Duration::from_secs(60);

/// A request to replace a live session.
#[derive(Clone, Copy)]
pub(in crate::node) struct Takeover {
    /// Secret of the old session.
    pub(in crate::node) secret: u128,
    /// Whether the new session inherits the old session's locks.
    pub(in crate::node) keep_locks: bool,
    /// The old session's process is known to have exited, so its gates are closed.
    pub(in crate::node) predecessor_exited: bool,
}

/// Describes the inherited locks, until the host has collected them.
#[derive(Clone, Copy)]
pub(super) struct Inherited {
    max_token: Token,
    /// The send time of the takeover.
    since: Moment,
    /// Cleared once the automatically renewed locks can no longer be collected.
    is_reserved: bool,
}

impl Inherited {
    pub(super) fn new(max_token: Token, since: Moment) -> Inherited {
        Inherited { max_token, since, is_reserved: true }
    }

    pub(super) fn end_reservation_if_due(&mut self, now: Moment) {
        self.is_reserved &= self.since.elapsed_ns(now) < nanos(RESERVATION);
    }
}

impl<C> Holder<C> {
    fn inherited(&self) -> Option<Inherited> {
        self.open()?.inherited
    }

    /// Returns whether there may be inherited locks that the host has not collected yet.
    pub(in crate::node::session) fn has_inherited_locks(&self) -> bool {
        self.inherited().is_some()
    }

    /// Returns whether the grant `token` was inherited, and is not in the holder's view.
    pub(in crate::node::session) fn is_inherited(&self, grants: &Grants, token: Token) -> bool {
        self.inherited().is_some_and(|inherited| token <= inherited.max_token)
            && grants.ttl_ns(token).is_none()
    }

    /// Returns whether an automatically renewed grant is inherited and can still be collected.
    pub(super) fn is_reserved(&self, grants: &Grants, token: Token) -> bool {
        self.inherited().is_some_and(|inherited| inherited.is_reserved)
            && self.is_inherited(grants, token)
    }

    /// Adds the inherited locks among `held` to the holder's view, and returns them. Later calls
    /// return none.
    pub(in crate::node::session) fn collect_inherited(
        &mut self,
        step: &Step<C>,
        mut held: Vec<SessionGrant>,
    ) -> Vec<(Key, Token)> {
        held.retain(|grant| self.is_inherited(step.grants, grant.token));
        let Some(inherited) = self.open_mut().and_then(|open| open.inherited.take()) else {
            return Vec::new();
        };
        let collect = |SessionGrant { key, token, ttl_ms, renew, .. }| {
            let start = match renew {
                // The takeover has restarted the TTL.
                RenewalMode::Manual => LeaseStart::Own(inherited.since),
                _ if !inherited.is_reserved => return None,
                _ => LeaseStart::Session { requested_at: Moment::default() },
            };
            let ttl_ns = u64::from(ttl_ms) * NS_PER_MS;
            step.grants.add(key.clone(), token, ttl_ns, start, renew).then_some((key, token))
        };
        held.into_iter().filter_map(collect).collect()
    }

    /// Sends the next request of a slot whose probe has met `conflict`. Returns false if the wait
    /// should instead fail, because the lock is simply busy.
    pub(super) fn continue_after_probe(
        &mut self,
        step: &mut Step<C>,
        probe: &Slot,
        conflict: &LockConflict,
    ) -> bool {
        let (session, token) = (self.id(), conflict.token);
        let slot = Slot { is_probe: false, ..probe.clone() };
        if conflict.session != session || !self.is_inherited(step.grants, token) {
            return self.wait_ms(step.now, &slot).is_some()
                && self.add_slot(step, slot, None).is_some();
        }
        let Some(keys) = self.waits.get(&slot.wait).map(|wait| wait.request.keys.clone()) else {
            return false;
        };
        match <[Key; 1]>::try_from(keys) {
            Ok([key]) => {
                let Some(request) = self.add_slot(step, slot, Some(HAND_OVER_WAIT_MS)) else {
                    return false;
                };
                let op = Op::HandOver { key, token, to: self.settings.name.clone() };
                self.submit(
                    step,
                    session,
                    Row::new(op, Lane::Direct, Purpose::HandOver { request }),
                );
            }
            // The conflict does not say which key has the token. For the others, a release has no
            // effect. The queue then probes again.
            Err(keys) => keys.into_iter().for_each(|k| self.release(step, session, k, token, None)),
        }
        true
    }

    pub(super) fn on_hand_over(
        &mut self,
        step: &mut Step<C>,
        id: RowId,
        row: Row<C>,
        request: RowId,
        result: &Result<Outcome>,
    ) {
        let waiting = self.outbox.rows.get(&request).map(|row| &row.purpose);
        match (result, &row.op) {
            // The transfer has overtaken the request.
            (Ok(Outcome::NoSuccessor), _) if matches!(waiting, Some(Purpose::Slot(_))) => {
                self.outbox.push(step, id, row);
            }
            // Only exclusive locks can be transferred, so a release must unblock the request. It
            // has no effect if a transfer in doubt has succeeded.
            (Ok(Outcome::Rejected(_)) | Err(_), Op::HandOver { key, token, .. }) => {
                self.release(step, self.id(), key.clone(), *token, None);
            }
            _ => {}
        }
    }
}
