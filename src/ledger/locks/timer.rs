//! A stripe's timers. A timer's *target* is the record or lock-delay that the timer expires.
//!
//! In a replicated ledger, timers are exact: whatever changes a deadline moves the timer. Expiry
//! thus visits only what has expired, and its batches are the same on all members.
//!
//! In a ledger that threads share, renewals and releases leave the timers alone, which is faster. A
//! timer's time is then only a lower bound on the target's deadline. When the timer is due, it is
//! checked against the record, and rescheduled if the record has been renewed or replaced. Records
//! are stored in reusable slab slots. A timer is *stale* if its slot has since been given a
//! different timer.

use super::super::outcome::WaitAbortReason;
use super::common::OpContext;
use super::slab::{GROUP, WAITING};
use super::stripe::Stripe;

/// Minimum number of timers before stale timers are pruned.
const STALE_MIN: usize = 1 << 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ExpiryTarget {
    /// The deadline of the grant or waiter in this record.
    Record(u32),
    /// The expiry of the lock-delay in this `KeyDetails` slot.
    Delay(u32),
}

/// The order of the fields makes the firing order independent of the memory layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LockTimer {
    pub(crate) at: u64,
    /// The start of a grant's TTL, or the deadline of any other target.
    since: u64,
    /// The token or ticket.
    pub(crate) id: u64,
    pub(crate) target: ExpiryTarget,
}

impl Stripe {
    /// Returns the timer that would expire `target` at time `at`.
    pub(super) fn timer(&self, target: ExpiryTarget, at: u64) -> LockTimer {
        let (since, id) = match target {
            ExpiryTarget::Record(r) => (self.records[r].ttl_start_or_deadline, self.records[r].id),
            ExpiryTarget::Delay(x) => (at, self.key_details[x].delay_id),
        };
        LockTimer { at, since, id, target }
    }

    /// Removes an exact timer. Call this before the target changes.
    pub(super) fn disarm(&mut self, cx: &OpContext<'_>, target: ExpiryTarget) {
        if !cx.common.concurrent && *self.timer_at(target) != 0 {
            let at = std::mem::take(self.timer_at(target));
            let was_armed = self.timers.remove(&self.timer(target, at));
            debug_assert!(was_armed, "a target does not change while it has a timer");
        }
    }

    /// Returns the current deadline of a timer's target, or `None` if the target is gone.
    fn actual_deadline(&self, cx: &OpContext<'_>, target: ExpiryTarget) -> Option<u64> {
        match target {
            ExpiryTarget::Record(record) => {
                let r = &self.records[record];
                if r.id == 0 {
                    None
                } else if r.is(WAITING) {
                    Some(r.ttl_start_or_deadline)
                } else {
                    let expiry = Stripe::deadline(r, self.slot_of(cx, record)?).0;
                    // A closed session has the deadline 0, which no timer can have.
                    Some(r.revocation().map_or(expiry, |step| step.due().min(expiry)).max(1))
                }
            }
            ExpiryTarget::Delay(details) => {
                Some(self.key_details[details].delay_until).filter(|until| *until != 0)
            }
        }
    }

    /// Returns the time of the target's timer; 0 if there is none.
    #[inline]
    pub(super) fn timer_at(&mut self, target: ExpiryTarget) -> &mut u64 {
        match target {
            ExpiryTarget::Record(r) => &mut self.records[r].timer_at,
            ExpiryTarget::Delay(x) => &mut self.key_details[x].timer_at,
        }
    }

    /// Returns the earliest timer, if it is due at `now`. Discards stale timers along the way, and
    /// reschedules timers whose target now has a different deadline.
    pub(crate) fn due(&mut self, cx: &mut OpContext<'_>, now: u64) -> Option<LockTimer> {
        loop {
            let timer = *self.timers.first().filter(|timer| timer.at <= now)?;
            if !cx.common.concurrent {
                return Some(timer);
            }
            if *self.timer_at(timer.target) != timer.at {
                self.timers.pop_first();
                continue;
            }
            let actual = self.actual_deadline(cx, timer.target);
            if actual.is_some_and(|at| self.timer(timer.target, at) == timer) {
                return Some(timer);
            }
            self.timers.pop_first();
            *self.timer_at(timer.target) = 0;
            // The new deadline may also have passed. Reinsert the timer anyway, so that it fires in
            // the correct order.
            if let Some(at) = actual {
                self.arm(cx, timer.target, at);
            }
        }
    }

    /// Returns the items of the budget that a timer spends when it fires.
    pub(super) fn timer_items(&self, timer: LockTimer) -> u32 {
        self.items(match timer.target {
            ExpiryTarget::Record(record) => self.records[record].entry,
            ExpiryTarget::Delay(details) => self.key_details[details].entry,
        })
    }

    /// Fires the earliest timer, which must be due. If the target is a waiter of a multi-key
    /// request, returns the waiter's ID (its ticket). The caller must then abort the request.
    pub(crate) fn fire(&mut self, cx: &mut OpContext<'_>, now: u64) -> Option<u64> {
        let timer = self.timers.pop_first()?;
        *self.timer_at(timer.target) = 0;
        let entry = match timer.target {
            ExpiryTarget::Record(record) if self.records[record].is(GROUP) => {
                return Some(timer.id);
            }
            ExpiryTarget::Record(record) => {
                let entry = self.records[record].entry;
                if self.records[record].is(WAITING) {
                    self.abort_wait(cx, record, WaitAbortReason::Timeout);
                } else if let Some((at, reason)) = self.termination(cx, record, now) {
                    self.terminate_grant(cx, record, at, reason, None);
                } else {
                    self.continue_revocation(cx, record);
                }
                entry
            }
            ExpiryTarget::Delay(details) => {
                self.key_details[details].delay_until = 0;
                self.key_details[details].entry
            }
        };
        self.grant_waiters(cx, entry);
        self.remove_if_unused(cx, entry);
        None
    }

    /// Returns a lower bound on the stripe's next deadline.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.timers.first().map(|timer| timer.at)
    }

    /// Removes stale timers once there are many. Stale timers accumulate when TTLs vary widely.
    pub(crate) fn prune(&mut self) {
        // A vacant slot keeps its timer for the next record, so pruning can leave one timer per
        // slot. The threshold therefore depends on the number of slots, not on the number of
        // records in use.
        let slots = self.records.slots() + self.key_details.slots();
        if self.timers.len() < STALE_MIN.max(2 * slots) {
            return;
        }
        let (records, key_details) = (&self.records, &self.key_details);
        self.timers.retain(|t| match t.target {
            ExpiryTarget::Record(r) => records[r].timer_at == t.at,
            ExpiryTarget::Delay(x) => key_details[x].timer_at == t.at,
        });
    }
}
