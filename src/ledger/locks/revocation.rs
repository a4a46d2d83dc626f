//! Forced revocation of a gate's lease.
//!
//! A gate admits writes until its lease expires, without contacting the ledger. If the ledger
//! reassigned a revoked lease at once, a partitioned primary and its successor would both
//! acknowledge writes. So revoking a gate's lease takes two steps:
//!
//! 1. The ledger reports the loss to the holder but keeps the grant. Session renewals still extend
//!    the grant: the holder may miss the report but receive the response to a renewal, and would
//!    then keep its gate open for another TTL.
//! 2. The grant ends when the holder confirms by releasing it, or when it expires.
//!
//! A holder that keeps renewing and never confirms would make the lease irrevocable. The ledger
//! therefore terminates the holder's session after a confirmation timeout. The session is then in
//! the state superseded, the same state as after a takeover by a new process.
//!
//! The process that owned a superseded session may still be running. The ledger therefore adds one
//! TTL to the lock-delay of that session's gate leases. No renewal succeeds once the session is
//! superseded, so the lease expires for the holder before the lock-delay ends.

use crate::base::Token;

use super::super::clock::ROUNDING_MARGIN_MS;
use super::super::context::OpContext;
use super::super::outcome::TerminationReason;
use super::hooks::{Hooks, LockChange};
use super::slab::{GATE, Revocation};
use super::table::LockTable;
use super::timer::ExpiryTarget;

impl LockTable {
    /// Forcibly revokes a grant. `delay` overrides the grant's own lock-delay.
    pub(super) fn force_revoke(
        &mut self,
        cx: &mut OpContext<'_>,
        record: u32,
        reason: TerminationReason,
        delay: Option<u32>,
    ) {
        let now = cx.now;
        let r = &self.records[record];
        self.notify_components(cx, r.entry, LockChange::Revoked);
        if !r.is(GATE) {
            return self.terminate_grant(cx, record, now, reason, delay);
        }
        let (entry, token, is_reported) = (r.entry, r.id, r.awaits_confirmation());
        self.start_lock_delay(cx, entry, (r.owner, token), now, delay.unwrap_or(r.delay()));
        if is_reported {
            return;
        }
        let owner = self.owner(cx.sessions, record);
        let (session, session_ttl) = (owner.id, owner.ttl);
        // Before it confirms, the holder may wait up to one lease TTL for in-flight writes. Allow
        // one session TTL in addition.
        let timeout = now + u64::from(self.longest_lease(cx, record)) + u64::from(session_ttl);
        self.records[record].set_revocation(Revocation::Unconfirmed { timeout });
        self.arm(cx, ExpiryTarget::Record(record), timeout);
        // A grant has only one timer, which serves both revocation and expiry. If that timer has
        // just fired to start this revocation, nothing is left to expire the grant, so arm the
        // expiry timer again.
        self.track_grant(cx, record);
        if let Some(key) = self.entries[entry].name.key() {
            cx.report_loss(session, key, Token(token), reason);
        }
    }

    /// Advances the revocation of an unexpired gate lease to its next step.
    pub(super) fn continue_revocation(&mut self, cx: &mut OpContext<'_>, record: u32) {
        match self.records[record].revocation() {
            Some(Revocation::Scheduled { .. }) => {
                self.force_revoke(cx, record, TerminationReason::Revoked, None);
            }
            Some(Revocation::Unconfirmed { .. }) => {
                let session = self.owner(cx.sessions, record).id;
                if cx.sessions.supersede(session, cx.now) {
                    cx.remove_session_from_components(session);
                    // A member that restores a snapshot would have this timer too.
                    self.track_grant(cx, record);
                }
            }
            None => {}
        }
    }

    /// Returns how long a holder can rely on a grant after its last renewal, in ms.
    pub(super) fn longest_lease(&self, cx: &OpContext<'_>, record: u32) -> u32 {
        let ttl = self.records[record].ttl;
        let session_ttl = self.owner(cx.sessions, record).ttl;
        ttl.min(session_ttl).saturating_add(ROUNDING_MARGIN_MS as u32)
    }
}
