//! Timers of a stripe. They are in a heap, with a few timers for each place of a slab at most.
//!
//! The time of a timer is a lower bound. When it comes, it is compared with the record. If the
//! record was renewed or replaced meanwhile, the timer is set again. So renewals cost nothing
//! here, and neither do locks that are taken and released in time.

use std::cmp::Reverse;

use super::super::outcome::WaitEnd;
use super::common::OpContext;
use super::slab::{GROUP, WAITING};
use super::stripe::Stripe;

/// Number of timers below which removing stale ones is not worth its cost.
const STALE_MIN: usize = 1 << 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ExpiryTarget {
    /// End of the grant or wait in this record.
    Record(u32),
    /// End of the lock-delay in these key details.
    Delay(u32),
}

/// A timer. Timers are ordered by time, then by token or ticket, so that their order does not
/// depend on the layout in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LockTimer {
    pub(crate) at: u64,
    pub(crate) id: u64,
    pub(crate) what: ExpiryTarget,
}

impl Stripe {
    /// Returns when the target of a timer really ends, and its id; `None` when nothing is left
    /// to end.
    fn actual_deadline(&self, cx: &OpContext<'_>, what: ExpiryTarget) -> Option<(u64, u64)> {
        match what {
            ExpiryTarget::Record(record) => {
                let r = &self.records[record];
                if r.id == 0 {
                    None
                } else if r.is(WAITING) {
                    Some((r.since, r.id))
                } else {
                    let expiry = Stripe::deadline(r, self.slot_of(cx, record)?).0;
                    Some((r.revocation().map_or(expiry, |step| step.due().min(expiry)), r.id))
                }
            }
            ExpiryTarget::Delay(extra) => {
                let x = &self.extras[extra];
                (x.delay_until != 0).then_some((x.delay_until, x.delay_id))
            }
        }
    }

    /// Returns the time of the target's timer; 0 for none.
    #[inline]
    pub(super) fn armed(&mut self, what: ExpiryTarget) -> &mut u64 {
        match what {
            ExpiryTarget::Record(r) => &mut self.records[r].armed,
            ExpiryTarget::Delay(x) => &mut self.extras[x].armed,
        }
    }

    /// Returns time and id of the first timer, if it is due at `now`. Removes stale timers and
    /// moves early ones.
    pub(crate) fn due(&mut self, cx: &mut OpContext<'_>, now: u64) -> Option<(u64, u64)> {
        while let Some(&Reverse(timer)) = self.timers.peek() {
            if timer.at > now {
                return None;
            }
            if *self.armed(timer.what) != timer.at {
                self.timers.pop();
                continue;
            }
            match self.actual_deadline(cx, timer.what) {
                Some((at, id)) if (at, id) == (timer.at, timer.id) => return Some((at, id)),
                Some((at, _)) => {
                    self.timers.pop();
                    *self.armed(timer.what) = 0;
                    // The new time may have passed too. The heap then puts the timer in its
                    // place in the order.
                    self.arm(cx, timer.what, at);
                }
                None => {
                    self.timers.pop();
                    *self.armed(timer.what) = 0;
                }
            }
        }
        None
    }

    /// Ends the target of the first timer, which must be due. A wait that belongs to a group is
    /// not ended; its ticket is returned.
    pub(crate) fn fire(&mut self, cx: &mut OpContext<'_>, now: u64) -> Option<u64> {
        let Reverse(timer) = self.timers.pop()?;
        *self.armed(timer.what) = 0;
        match timer.what {
            ExpiryTarget::Record(record) if self.records[record].is(GROUP) => {
                return Some(timer.id);
            }
            ExpiryTarget::Record(record) => {
                let entry = self.records[record].entry;
                if self.records[record].is(WAITING) {
                    self.end_wait(cx, record, WaitEnd::Timeout);
                } else if let Some((at, why)) = self.lapse(cx, record, now) {
                    self.lose(cx, record, at, why, None);
                } else {
                    self.continue_revocation(cx, record);
                }
                self.grant_waiters(cx, entry);
                self.tidy(cx, entry);
            }
            ExpiryTarget::Delay(extra) => {
                let entry = self.extras[extra].entry;
                self.extras[extra].delay_until = 0;
                self.grant_waiters(cx, entry);
                self.tidy(cx, entry);
            }
        }
        None
    }

    /// Returns a lower bound of the stripe's next deadline.
    pub(crate) fn nearest(&self) -> Option<u64> {
        self.timers.peek().map(|Reverse(t)| t.at)
    }

    /// Removes stale timers when there are many of them. They gather when ttls vary widely.
    pub(crate) fn prune(&mut self) {
        // A vacant slot keeps its timer for the next record, so the timers that survive are bounded
        // by the slots, not by the records in use.
        let slots = self.records.slots() + self.extras.slots();
        if self.timers.len() < STALE_MIN.max(2 * slots) {
            return;
        }
        let (records, extras) = (&self.records, &self.extras);
        self.timers.retain(|Reverse(t)| match t.what {
            ExpiryTarget::Record(r) => records[r].armed == t.at,
            ExpiryTarget::Delay(x) => extras[x].armed == t.at,
        });
    }
}
