//! Generates watch events when the holders of a key change.

use crate::base::sync::lock;
use crate::base::{Key, KeyRef, SessionId, Token};

use super::super::event::Event;
use super::super::key_range::KeyRange;
use super::super::view::{FirstHolder, HolderChange};
use super::common::{Common, OpContext};
use super::slab::{HashedKey, NONE};
use super::stripe::Stripe;

impl Common {
    /// If `key` is a component's watch key, returns the component's revision as a pseudo-holder.
    fn component_holding(&self, key: KeyRef<'_>) -> Option<FirstHolder> {
        let mut watched = self.components.all().filter_map(|component| lock(component).watched());
        let (_, revision) = watched.find(|(name, _)| key.as_bytes() == *name)?;
        Some(revision_holder(revision))
    }

    /// Returns the watch event for a component's new revision, or `None` if the key is unwatched.
    pub(super) fn component_change(&self, key: &[u8], revision: u64) -> Option<Event> {
        let is_wanted = |key: &Key| self.watched.any() && self.watched.wants_key(key);
        let key = Key::new(key).ok().filter(is_wanted)?;
        let (number, holding) = (self.watched.take_revision(), Some(revision_holder(revision)));
        Some(Event::Changed(Box::new(HolderChange { revision: number, key, holding })))
    }
}

fn revision_holder(revision: u64) -> FirstHolder {
    FirstHolder {
        session: SessionId(0),
        name: String::new(),
        token: Token(revision),
        metadata: Vec::new(),
        holders: 1,
    }
}

impl Stripe {
    /// Notifies a key's watchers that its holders or their metadata have changed.
    #[inline]
    pub(crate) fn tell(&self, cx: &mut OpContext<'_>, entry: u32) {
        if cx.common.watched.any() {
            self.tell_watchers(cx, entry);
        }
    }

    #[cold]
    fn tell_watchers(&self, cx: &mut OpContext<'_>, entry: u32) {
        let Some(key) = self.entries[entry].name.key().filter(|key| cx.common.watched.wants(key))
        else {
            return;
        };
        let revision = cx.common.watched.take_revision();
        let holding = self.holding(cx, entry);
        cx.events.push(Event::Changed(Box::new(HolderChange { revision, key, holding })));
    }

    fn holding(&self, cx: &OpContext<'_>, entry: u32) -> Option<FirstHolder> {
        let first = self.entries[entry].holds;
        if first == NONE {
            return None;
        }
        let slot = self.slot_of(cx, first)?;
        let holders = self.extra(entry).map_or(1, |extra| extra.holders);
        let r = &self.records[first];
        Some(FirstHolder {
            session: slot.id(),
            name: slot.body().name.clone(),
            token: Token(r.id),
            metadata: r.meta().to_vec(),
            holders,
        })
    }

    /// Returns a key's current holder, as the initial state of a watch.
    pub(crate) fn change(&self, cx: &OpContext<'_>, probe: &HashedKey<'_>) -> HolderChange {
        let revision = cx.common.watched.revision();
        HolderChange {
            revision,
            key: probe.key.to_key(),
            holding: match cx.common.component_holding(probe.key) {
                None => self.find(probe).and_then(|entry| self.holding(cx, entry)),
                revision => revision,
            },
        }
    }

    /// Returns the holders of up to `limit` held keys with this prefix, as the initial state of a
    /// watch.
    pub(crate) fn changes(
        &self,
        cx: &OpContext<'_>,
        prefix: &[u8],
        limit: usize,
    ) -> Vec<HolderChange> {
        let (revision, range) = (cx.common.watched.revision(), KeyRange::prefix(prefix));
        let held = self.entries_in(&range).filter_map(|(key, entry)| {
            Some(HolderChange { revision, key, holding: Some(self.holding(cx, entry)?) })
        });
        held.take(limit).collect()
    }
}
