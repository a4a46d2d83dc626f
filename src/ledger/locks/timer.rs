//! A stripe's timers: a lazily updated min-heap with at most a few timers per slab slot.
//!
//! A timer's *target* is the record or lock-delay that the timer expires. The timer's time is only
//! a lower bound on the target's deadline. When the timer is due, it is checked against the record,
//! and rescheduled if the record has been renewed or replaced. Renewals and releases therefore
//! never need to remove or move a timer.
//!
//! Records are stored in reusable slab slots. A timer is *stale* if its slot has since been given a
//! different timer.

use std::cmp::Reverse;

use super::super::outcome::WaitAbortReason;
use super::common::OpContext;
use super::slab::{GROUP, WAITING};
use super::stripe::Stripe;

/// Minimum number of timers in the heap before stale timers are pruned.
const STALE_MIN: usize = 1 << 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ExpiryTarget {
    /// The deadline of the grant or waiter in this record.
    Record(u32),
    /// The expiry of the lock-delay in this `KeyDetails` slot.
    Delay(u32),
}

/// Timers are ordered by time, then by token or ticket, so that the firing order does not depend on
/// the memory layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LockTimer {
    pub(crate) at: u64,
    pub(crate) id: u64,
    pub(crate) target: ExpiryTarget,
}

impl Stripe {
    /// Returns the current deadline and ID of a timer's target, or `None` if the target is gone.
    fn actual_deadline(&self, cx: &OpContext<'_>, target: ExpiryTarget) -> Option<(u64, u64)> {
        match target {
            ExpiryTarget::Record(record) => {
                let r = &self.records[record];
                if r.id == 0 {
                    None
                } else if r.is(WAITING) {
                    Some((r.ttl_start_or_deadline, r.id))
                } else {
                    let expiry = Stripe::deadline(r, self.slot_of(cx, record)?).0;
                    Some((r.revocation().map_or(expiry, |step| step.due().min(expiry)), r.id))
                }
            }
            ExpiryTarget::Delay(details) => {
                let x = &self.key_details[details];
                (x.delay_until != 0).then_some((x.delay_until, x.delay_id))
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

    /// Returns the time and ID of the earliest timer, if it is due at `now`. Discards stale timers
    /// along the way, and reschedules timers whose target now has a different deadline.
    pub(crate) fn due(&mut self, cx: &mut OpContext<'_>, now: u64) -> Option<(u64, u64)> {
        while let Some(&Reverse(timer)) = self.timers.peek() {
            if timer.at > now {
                return None;
            }
            if *self.timer_at(timer.target) != timer.at {
                self.timers.pop();
                continue;
            }
            match self.actual_deadline(cx, timer.target) {
                Some((at, id)) if (at, id) == (timer.at, timer.id) => return Some((at, id)),
                Some((at, _)) => {
                    self.timers.pop();
                    *self.timer_at(timer.target) = 0;
                    // The new deadline may also have passed. Reinsert the timer anyway, so that it
                    // fires in the correct order.
                    self.arm(cx, timer.target, at);
                }
                None => {
                    self.timers.pop();
                    *self.timer_at(timer.target) = 0;
                }
            }
        }
        None
    }

    /// Fires the earliest timer, which must be due. If the target is a waiter of a multi-key
    /// request, returns the waiter's ID (its ticket). The caller must then abort the request.
    pub(crate) fn fire(&mut self, cx: &mut OpContext<'_>, now: u64) -> Option<u64> {
        let Reverse(timer) = self.timers.pop()?;
        *self.timer_at(timer.target) = 0;
        match timer.target {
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
                self.grant_waiters(cx, entry);
                self.remove_if_unused(cx, entry);
            }
            ExpiryTarget::Delay(details) => {
                let entry = self.key_details[details].entry;
                self.key_details[details].delay_until = 0;
                self.grant_waiters(cx, entry);
                self.remove_if_unused(cx, entry);
            }
        }
        None
    }

    /// Returns a lower bound on the stripe's next deadline.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.timers.peek().map(|Reverse(t)| t.at)
    }

    /// Removes stale timers once the heap is large. Stale timers accumulate when TTLs vary widely.
    pub(crate) fn prune(&mut self) {
        // A vacant slot keeps its timer for the next record, so pruning can leave one timer per
        // slot. The threshold therefore depends on the number of slots, not on the number of
        // records in use.
        let slots = self.records.slots() + self.key_details.slots();
        if self.timers.len() < STALE_MIN.max(2 * slots) {
            return;
        }
        let (records, key_details) = (&self.records, &self.key_details);
        self.timers.retain(|Reverse(t)| match t.target {
            ExpiryTarget::Record(r) => records[r].timer_at == t.at,
            ExpiryTarget::Delay(x) => key_details[x].timer_at == t.at,
        });
    }
}
