//! The timers of *short grants*: those that are renewed with their session, but have a shorter TTL.
//!
//! A renewal moves the deadline of each of these grants, and a session can have a million of them.
//! A replicated ledger therefore groups them into *classes* by session and TTL. The grants of a
//! class expire in the order in which they started, so only the first needs a timer, and a renewal
//! moves one timer for each class.
//!
//! A session has at most [`CLASSES_MAX`] classes. A grant with yet another TTL gets the next longer
//! one that the session has. That is safe, because its holder then stops before the grant expires.

use super::super::clock::ROUNDING_MARGIN_MS;
use super::common::{NEVER, OpContext};
use super::session::SessionSlot;
use super::slab::{MANUAL, WAITING};
use super::stripe::Stripe;
use super::timer::{ExpiryTarget, LockTimer};
use crate::base::SessionId;

/// Maximum number of different TTLs among the short grants of one session.
const CLASSES_MAX: usize = 16;
/// Maximum number of expired grants that a session renewal removes.
pub(in crate::ledger) const EXPIRIES_PER_RENEWAL: u32 = 4;

impl Stripe {
    /// Arms the timer of a grant that is new, or whose deadline has changed.
    #[inline(never)]
    pub(super) fn track_grant(&mut self, cx: &mut OpContext<'_>, record: u32, slot: &SessionSlot) {
        let r = &self.records[record];
        if !r.is(MANUAL) && r.ttl < slot.ttl() {
            self.records[record].ttl = self.class_for(r.list, r.ttl).unwrap_or(slot.ttl());
        }
        let r = &self.records[record];
        if !r.is(MANUAL) && r.ttl < slot.ttl() {
            slot.update_min_ttl(r.ttl);
            let class = self.index.classes.entry((r.list, r.ttl)).or_default();
            let (member, first) = ((r.ttl_start_or_deadline, r.id, record), class.first().copied());
            class.insert(member);
            if let Some((_, _, displaced)) = first.filter(|first| member < *first) {
                self.reschedule(cx, displaced, slot);
            }
        }
        self.reschedule(cx, record, slot);
    }

    /// Removes the timer of a record. Call this before its ID, TTL or start time changes.
    #[inline(never)]
    pub(super) fn untrack(&mut self, cx: &mut OpContext<'_>, record: u32) {
        self.disarm(cx, ExpiryTarget::Record(record));
        let r = &self.records[record];
        let (name, member) = ((r.list, r.ttl), (r.ttl_start_or_deadline, r.id, record));
        let Some(class) = self.index.classes.get_mut(&name).filter(|_| !r.is(MANUAL | WAITING))
        else {
            return;
        };
        class.remove(&member);
        match class.first().copied() {
            None => drop(self.index.classes.remove(&name)),
            Some(next) => {
                if let Some(slot) = self.slot_of(cx, record).filter(|_| member < next) {
                    self.reschedule(cx, next.2, slot);
                }
            }
        }
    }

    /// Returns the TTL of the class for a new grant; `None` if every class has a shorter TTL.
    fn class_for(&self, list: u32, ttl: u32) -> Option<u32> {
        let from = |ttl| self.index.classes.range((list, ttl)..=(list, u32::MAX));
        let longer = from(ttl).next().map(|((_, ttl), _)| *ttl);
        if longer == Some(ttl) || from(0).count() < CLASSES_MAX { Some(ttl) } else { longer }
    }

    fn reschedule(&mut self, cx: &mut OpContext<'_>, record: u32, slot: &SessionSlot) {
        let r = &self.records[record];
        let first = self.index.classes.get(&(r.list, r.ttl)).and_then(|class| class.first());
        let from = if r.is(MANUAL) {
            Some(r.ttl_start_or_deadline)
        } else {
            first.filter(|first| first.2 == record).map(|first| first.0.max(slot.last_renewal()))
        };
        let expiry = from.map_or(NEVER, |from| from + u64::from(r.ttl) + ROUNDING_MARGIN_MS);
        let at = r.revocation().map_or(expiry, |step| step.due().min(expiry));
        self.disarm(cx, ExpiryTarget::Record(record));
        if at != NEVER {
            self.arm(cx, ExpiryTarget::Record(record), at);
        }
    }

    /// Returns the first grant and the size of each of a session's classes.
    pub(in crate::ledger) fn classes_of(
        &self,
        session: SessionId,
    ) -> impl Iterator<Item = (u32, usize)> {
        let list = self.first_record_of(session).map(|record| self.records[record].list);
        let classes = |list| self.index.classes.range((list, 0)..=(list, u32::MAX));
        let classes = list.into_iter().flat_map(classes);
        classes.filter_map(|(_, class)| Some((class.first()?.2, class.len())))
    }

    /// Returns the expiry of the session's short grant that expires first.
    pub(super) fn first_expiry(&self, slot: &SessionSlot) -> Option<LockTimer> {
        let expiry = |(record, _)| {
            let r = &self.records[record];
            let from = r.ttl_start_or_deadline.max(slot.last_renewal());
            let at = from + u64::from(r.ttl) + ROUNDING_MARGIN_MS;
            self.timer(ExpiryTarget::Record(record), at)
        };
        self.classes_of(slot.id()).map(expiry).min()
    }

    /// Moves the timers of a session that has just been renewed.
    pub(super) fn reschedule_classes(&mut self, cx: &mut OpContext<'_>, slot: &SessionSlot) {
        for (record, _) in Vec::from_iter(self.classes_of(slot.id())) {
            self.reschedule(cx, record, slot);
        }
    }
}
