//! The timers of *short grants*: those that are renewed with their session, but have a shorter TTL.
//!
//! A renewal moves the deadline of each of these grants, and a session can have a million of them.
//! The lock table therefore groups them into *classes* by session and TTL. The grants of a
//! class expire in the order in which they started, so only the first needs a timer, and a renewal
//! moves one timer for each class.
//!
//! A session has at most [`CLASSES_MAX`] classes. A grant with yet another TTL gets the next longer
//! one that the session has. That is safe, because its holder then stops before the grant expires.

use crate::base::SessionId;

use super::super::clock::ROUNDING_MARGIN_MS;
use super::super::common::NEVER;
use super::super::context::OpContext;
use super::super::sessions::{Session, Slot};
use super::slab::{MANUAL, WAITING};
use super::table::LockTable;
use super::timer::ExpiryTarget;

/// Maximum number of different TTLs among the short grants of one session.
const CLASSES_MAX: usize = 16;
/// Maximum number of expired grants that a session renewal removes.
pub(crate) const EXPIRIES_PER_RENEWAL: u32 = 4;

impl LockTable {
    /// Arms the timer of a grant that is new, or whose deadline has changed. A grant needs no timer
    /// if it is renewed with its session and its TTL is at least the session's TTL, because the
    /// session's timer then covers the grant.
    #[inline(always)]
    pub(super) fn track_grant(&mut self, cx: &mut OpContext<'_>, record: u32) {
        if !self.records[record].is(MANUAL) {
            self.join_class(cx, record);
        }
        self.reschedule(cx, record);
    }

    #[inline(never)]
    fn join_class(&mut self, cx: &mut OpContext<'_>, record: u32) {
        let r = &self.records[record];
        let owner = &mut cx.sessions[r.owner];
        if r.ttl < owner.ttl {
            self.records[record].ttl = self.class_for(r.owner, r.ttl).unwrap_or(owner.ttl);
        }
        let r = &self.records[record];
        if r.ttl < owner.ttl {
            owner.min_ttl = owner.min_ttl.min(r.ttl);
            let class = self.index.classes.entry((r.owner, r.ttl)).or_default();
            let (member, first) = ((r.ttl_start(), r.id, record), class.first().copied());
            class.insert(member);
            if let Some((_, _, displaced)) = first.filter(|first| member < *first) {
                self.reschedule(cx, displaced);
            }
        }
    }

    /// Removes the timer of a record. Call this before its ID, TTL or start time changes.
    #[inline(always)]
    pub(super) fn untrack(&mut self, cx: &mut OpContext<'_>, record: u32) {
        self.disarm(ExpiryTarget::Record(record));
        if !self.records[record].is(MANUAL | WAITING) {
            self.leave_class(cx, record);
        }
    }

    #[inline(never)]
    fn leave_class(&mut self, cx: &mut OpContext<'_>, record: u32) {
        let r = &self.records[record];
        let (name, member) = ((r.owner, r.ttl), (r.ttl_start(), r.id, record));
        let Some(class) = self.index.classes.get_mut(&name) else { return };
        class.remove(&member);
        match class.first().copied() {
            None => drop(self.index.classes.remove(&name)),
            Some(next) if member < next => self.reschedule(cx, next.2),
            Some(_) => {}
        }
    }

    /// Returns the number of different TTLs among a session's short grants.
    pub(crate) fn count_short_ttls(&self, owner: Slot) -> usize {
        self.index.classes.range((owner, 0)..=(owner, u32::MAX)).count()
    }

    /// Returns the TTL of the class for a new grant; `None` if every class has a shorter TTL.
    fn class_for(&self, owner: Slot, ttl: u32) -> Option<u32> {
        let mut longer = self.index.classes.range((owner, ttl)..=(owner, u32::MAX));
        let longer = longer.next().map(|((_, ttl), _)| *ttl);
        let has_class = longer == Some(ttl) || self.count_short_ttls(owner) < CLASSES_MAX;
        if has_class { Some(ttl) } else { longer }
    }

    #[inline(always)]
    fn reschedule(&mut self, cx: &mut OpContext<'_>, record: u32) {
        let r = &self.records[record];
        let from = if r.is(MANUAL) {
            Some(r.ttl_start())
        } else {
            let first = self.index.classes.get(&(r.owner, r.ttl)).and_then(|class| class.first());
            let own = first.filter(|first| first.2 == record);
            own.map(|first| first.0.max(cx.sessions[r.owner].last_renewal()))
        };
        let expiry = from.map_or(NEVER, |from| from + u64::from(r.ttl) + ROUNDING_MARGIN_MS);
        let at = r.revocation().map_or(expiry, |step| step.due().min(expiry));
        self.disarm(ExpiryTarget::Record(record));
        if at != NEVER {
            self.arm(cx, ExpiryTarget::Record(record), at);
        }
    }

    /// Returns the first grant and the size of each of a session's classes.
    pub(crate) fn classes_of(&self, session: SessionId) -> impl Iterator<Item = (u32, usize)> {
        let owner = Slot::of(session);
        let classes = self.index.classes.range((owner, 0)..=(owner, u32::MAX));
        classes.filter_map(|(_, class)| Some((class.first()?.2, class.len())))
    }

    /// Returns the session's short grant that has expired first, if any has.
    fn first_expired(&self, session: &Session, now: u64) -> Option<u32> {
        let expiry = |(record, _)| {
            let r = &self.records[record];
            let from = r.ttl_start().max(session.last_renewal());
            let at = from + u64::from(r.ttl) + ROUNDING_MARGIN_MS;
            (self.timer(ExpiryTarget::Record(record), at), record)
        };
        let (timer, record) = self.classes_of(session.id).map(expiry).min()?;
        (timer.at <= now).then_some(record)
    }

    /// Removes a few of a session's expired short grants. Returns whether none is left.
    pub(crate) fn remove_first_expired_grants(
        &mut self,
        cx: &mut OpContext<'_>,
        session: SessionId,
    ) -> bool {
        // Renewals go ahead of all other operations, so they leave the wait queues to expiry.
        cx.budget = 0;
        for _ in 0..EXPIRIES_PER_RENEWAL {
            let Some(record) = self.first_expired(&cx.sessions[session], cx.now) else {
                return true;
            };
            if let Some((at, reason)) = self.termination(cx, record) {
                let entry = self.records[record].entry;
                self.terminate_grant(cx, record, at, reason, None);
                self.serve_queue(cx, entry);
            }
        }
        self.first_expired(&cx.sessions[session], cx.now).is_none()
    }

    /// Moves the timers of a session that has just been renewed.
    pub(crate) fn reschedule_classes(&mut self, cx: &mut OpContext<'_>, session: SessionId) {
        for (record, _) in Vec::from_iter(self.classes_of(session)) {
            self.reschedule(cx, record);
        }
    }
}
