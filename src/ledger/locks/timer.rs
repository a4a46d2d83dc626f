//! The timers of the lock table. A timer's *target* is the record or lock-delay that it expires.
//!
//! Timers are exact: whatever changes a deadline moves the timer. Expiry thus visits only what has
//! expired, and its batches are the same on all members.

use super::super::context::OpContext;
use super::super::outcome::WaitAbortReason;
use super::slab::{GROUP, WAITING};
use super::table::LockTable;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ExpiryTarget {
    /// The deadline of the grant or waiter in this record.
    Record(u32),
    /// The expiry of the lock-delay in this `KeyDetails` slot.
    Delay(u32),
}

/// The order of the fields makes the firing order independent of the memory layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LockTimer {
    pub(super) at: u64,
    /// The start of a grant's TTL, or the deadline of any other target.
    since: u64,
    /// The token or ticket.
    id: u64,
    target: ExpiryTarget,
}

impl LockTable {
    /// Returns the timer that would expire `target` at time `at`.
    #[inline(always)]
    pub(super) fn timer(&self, target: ExpiryTarget, at: u64) -> LockTimer {
        let (since, id) = match target {
            ExpiryTarget::Record(r) => (self.records[r].ttl_start_or_deadline, self.records[r].id),
            ExpiryTarget::Delay(x) => (at, self.key_details[x].delay_id),
        };
        LockTimer { at, since, id, target }
    }

    /// Returns the time of the target's timer; 0 if there is none.
    #[inline(always)]
    fn timer_at(&mut self, target: ExpiryTarget) -> &mut u64 {
        match target {
            ExpiryTarget::Record(r) => &mut self.records[r].timer_at,
            ExpiryTarget::Delay(x) => &mut self.key_details[x].timer_at,
        }
    }

    /// Arms a timer, unless the target already has one that fires at or before `at`.
    pub(super) fn arm(&mut self, cx: &mut OpContext<'_>, target: ExpiryTarget, at: u64) {
        let timer_at = *self.timer_at(target);
        if timer_at == 0 || at < timer_at {
            self.disarm(target);
            *self.timer_at(target) = at;
            self.timers.insert(self.timer(target, at));
            cx.common.register_deadline(at);
        }
    }

    /// Removes a target's timer. Call this before the target changes.
    #[inline(always)]
    pub(super) fn disarm(&mut self, target: ExpiryTarget) {
        let at = std::mem::take(self.timer_at(target));
        if at != 0 {
            let was_armed = self.timers.remove(&self.timer(target, at));
            debug_assert!(was_armed, "a target does not change while it has a timer");
        }
    }

    /// Returns the time of the earliest timer.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.timers.first().map(|timer| timer.at)
    }

    /// Returns the time of the earliest timer, if it is due at `now`.
    pub(crate) fn due(&self, now: u64) -> Option<u64> {
        self.next_deadline().filter(|at| *at <= now)
    }

    /// Fires the earliest timer, which must be due.
    pub(crate) fn fire_first_timer(&mut self, cx: &mut OpContext<'_>) {
        let Some(timer) = self.timers.pop_first() else { return };
        debug_assert!(timer.at <= cx.now, "a timer never fires early");
        *self.timer_at(timer.target) = 0;
        let entry = match timer.target {
            ExpiryTarget::Record(record) => self.records[record].entry,
            ExpiryTarget::Delay(details) => self.key_details[details].entry,
        };
        let items = self.items(entry);
        match timer.target {
            ExpiryTarget::Record(record) if self.records[record].is(GROUP) => {
                self.abort_group_of(cx, timer.id, WaitAbortReason::Timeout);
            }
            ExpiryTarget::Record(record) => {
                if self.records[record].is(WAITING) {
                    self.abort_wait(cx, record, WaitAbortReason::Timeout);
                } else if let Some((at, reason)) = self.termination(cx, record) {
                    self.terminate_grant(cx, record, at, reason, None);
                } else {
                    self.continue_revocation(cx, record);
                }
                self.serve_queue(cx, entry);
            }
            ExpiryTarget::Delay(_) => {
                self.clear_delay(cx, entry);
                self.serve_queue(cx, entry);
            }
        }
        self.process_groups(cx);
        cx.spend(items);
    }
}
