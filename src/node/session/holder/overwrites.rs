//! Makes the writes of one target take effect in the order of their calls.
//!
//! An *overwrite* ([`Op::overwrites`]) replaces something, such as the deadline of a grant. The
//! overwrites of one target share a lane, which sends one at a time.
//!
//! A request that has failed can still reach the ledger, for example from the socket of a paused
//! member, and would then undo its successors. The ledger applies at most one request with each
//! sequence number. So every overwrite gets a number, which also disarms the copies that retries
//! leave behind. A failed overwrite stays at the head of its lane as a harmless request that
//! *voids* its number. Whichever of the two arrives second is ignored as a duplicate.

use super::outbox::{Lane, Purpose, Row, RowId};
use super::{Holder, Step, is_retried_after};
use crate::base::clock::{NS_PER_MS, holder_ttl};
use crate::base::{Result, SessionId, Token};
use crate::ledger::{ComponentOp, IssuedLeaseOp, Op, Outcome, Rejection, Request};

/// How often an overwrite gets a new number because the requests of other threads have overtaken
/// it, and pushed its number out of the ledger's window.
const OVERTAKEN_RETRIES: u32 = 3;

/// What an overwrite changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Grant(Token),
    /// The holder of an issued lease, by a hash of its key. A controller may promote many at once.
    IssuedLease(u32),
    /// Anything else. Commands are rare, so they need not be told apart.
    Settings,
}

impl Target {
    fn of(op: &Op) -> Target {
        match op {
            Op::Renew { token, .. } | Op::Annotate { token, .. } => Target::Grant(*token),
            Op::Component(ComponentOp::IssuedLeases(IssuedLeaseOp::Promote {
                lease_key, ..
            })) => Target::IssuedLease(crc32c::crc32c(lease_key.as_bytes())),
            _ => Target::Settings,
        }
    }
}

impl<C> Holder<C> {
    /// Sends an overwrite, once all earlier ones of its target have ended or been voided.
    pub(in crate::node::session) fn overwrite(
        &mut self,
        step: &mut Step<C>,
        session: SessionId,
        op: Op,
        caller: C,
    ) {
        // A closed session keeps its ID, but must not prolong what it has left to expire.
        if self.open().is_none() || session != self.id() {
            return self.answer(step, Some(caller), Ok(Outcome::Rejected(Rejection::NoSession)));
        }
        if self.renews_delayed(&op) {
            return self.answer(step, Some(caller), Ok(Outcome::NotHolder { current: Token(0) }));
        }
        self.push_overwrite(step, op, Some(caller));
    }

    pub(super) fn push_overwrite(&mut self, step: &mut Step<C>, op: Op, caller: Option<C>) {
        let (id, target) = (RowId(self.next_id()), Target::of(&op));
        if let Op::Renew { token, ttl_ms, .. } = op
            && !self.settings.has_per_grant_deadlines
        {
            step.grants.begin_renewal(token, u64::from(ttl_ms) * NS_PER_MS, step.now);
        }
        let request = Request { session: self.id(), seq: 0, op };
        let is_repeatable = matches!(target, Target::Grant(_)) || request.is_idempotent();
        let retries = if is_repeatable { OVERTAKEN_RETRIES } else { 0 };
        let lane = Lane::Overwrite(target);
        self.outbox.retry(step, lane, |_| true);
        let is_trim = self.renews_delayed(&request.op);
        let row = Row::new(request.op, lane, Purpose::Overwrite { retries, is_trim });
        self.outbox.push(step, id, Row { caller, ..row });
    }

    pub(super) fn on_overwrite(
        &mut self,
        step: &mut Step<C>,
        id: RowId,
        row: Row<C>,
        retries: u32,
        seq: u64,
        result: Result<Outcome>,
    ) {
        match (&result, &row.op) {
            (Ok(Outcome::Rejected(Rejection::OutcomeEvicted)), _) if retries > 0 => {
                let is_trim = matches!(row.purpose, Purpose::Overwrite { is_trim: true, .. });
                let purpose = Purpose::Overwrite { retries: retries - 1, is_trim };
                return self.outbox.push(step, id, Row { purpose, ..row });
            }
            (Ok(Outcome::Renewed { remaining_ms, .. }), Op::Renew { token, ttl_ms, .. }) => {
                // A lock service's adapter decides how long the holder may count on a renewal.
                let has_own_ttl = self.settings.has_per_grant_deadlines;
                let ttl_ms = if has_own_ttl { *remaining_ms } else { u64::from(*ttl_ms) };
                // A later renewal that is waiting in the lane may ask for less. Its TTL counts from
                // now at the earliest, and an earlier start would take back time that was promised.
                let later = self.outbox.unsent(row.lane).filter_map(|(_, row)| match row.op {
                    Op::Renew { ttl_ms, .. } => Some(u64::from(ttl_ms) * NS_PER_MS),
                    _ => None,
                });
                let ttl_ns = ttl_ms.saturating_mul(NS_PER_MS);
                let left_ns = holder_ttl(ttl_ns).saturating_sub(row.since.elapsed_ns(step.now));
                let shorter = later.min().filter(|later_ns| holder_ttl(*later_ns) < left_ns);
                let (ttl_ns, start) = shorter.map_or((ttl_ns, row.since), |ns| (ns, step.now));
                step.grants.confirm(*token, row.since);
                step.grants.grant_renewed(*token, ttl_ns, start);
            }
            (Err(error), op) => {
                let is_retried = is_retried_after(error, self.settings.outcome_may_be_unknown);
                let needs_trim =
                    is_retried && matches!(op, Op::Renew { token, .. } if self.doubt_trim(*token));
                // Even without a number to use up, the void keeps the trim from being repeated at
                // once.
                if seq != 0 || needs_trim {
                    self.void(
                        step,
                        id,
                        Row::new(Op::RenewSession, row.lane, Purpose::Void { seq }),
                    );
                }
            }
            _ => {}
        }
        self.answer(step, row.caller, result);
    }

    /// Sends a void at once if a call is waiting for it, and otherwise after the next renewal.
    fn void(&mut self, step: &mut Step<C>, id: RowId, void: Row<C>) {
        if self.outbox.unsent(void.lane).next().is_some() {
            self.outbox.push(step, id, void);
        } else {
            self.outbox.push_failed(id, void);
            self.renew_soon(step);
        }
    }

    pub(super) fn on_void(
        &mut self,
        step: &mut Step<C>,
        id: RowId,
        void: Row<C>,
        result: Result<Outcome>,
    ) {
        // Whatever the ledger has answered, it will not apply that number again.
        let Err(error) = result else { return };
        // These calls have waited for a whole request in vain. In an outage, they would otherwise
        // fail one after the other, each after a timeout of its own.
        let has_waited = |row: &Row<C>| row.since.boottime_ns <= void.since.boottime_ns;
        let unsent = self.outbox.unsent(void.lane).filter(|(_, row)| has_waited(row));
        for waiting in unsent.map(|(id, _)| id).collect::<Vec<_>>() {
            let Some(row) = self.outbox.take(waiting) else { continue };
            if let Op::Renew { token, .. } = row.op {
                self.doubt_trim(token);
            }
            self.answer(step, row.caller, Err(error.clone()));
        }
        self.void(step, id, void);
    }
}
