//! Generates watch events when the holders of a key change.
//!
//! A component can have a *watch key*, whose watchers are notified whenever the component changes.

use super::super::component::LockChange;
use crate::base::sync::lock;
use crate::base::{Key, KeyRef, SessionId, Token};

use super::super::event::Event;
use super::super::key_range::KeyRange;
use super::super::view::{FirstHolder, HolderChange};
use super::common::{CommonState, OpContext};
use super::slab::{HashedKey, NONE};
use super::stripe::Stripe;

impl CommonState {
    /// If `key` is a component's watch key, returns a placeholder holder whose token is the
    /// component's revision. This lets lock watches also report changes to a component, such as the
    /// replication table.
    fn component_holder(&self, key: KeyRef<'_>) -> Option<FirstHolder> {
        let mut watched =
            self.components.all().filter_map(|component| lock(component).watch_revision());
        let (_, revision) = watched.find(|(name, _)| {
            matches!(key.as_bytes().strip_prefix(*name), Some([] | [b'/', ..]))
        })?;
        Some(revision_holder(revision))
    }

    /// Returns the watch event for a component's new revision, or `None` if the key is unwatched.
    pub(super) fn component_change(&self, key: &[u8], revision: u64) -> Option<Event> {
        let is_watched =
            |key: &Key| self.watch_registry.any() && self.watch_registry.matches_exactly(key);
        let key = Key::new(key).ok().filter(is_watched)?;
        let (watch_revision, holder) =
            (self.watch_registry.next_revision(), Some(revision_holder(revision)));
        Some(Event::Changed(Box::new(HolderChange { revision: watch_revision, key, holder })))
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
    pub(crate) fn notify(&self, cx: &mut OpContext<'_>, entry: u32) {
        if cx.common.watch_registry.any() {
            self.notify_watchers(cx, entry);
        }
        if self.entries[entry].name.is_reserved() {
            let first = self.entries[entry].first_holder;
            let token = (first != NONE).then(|| Token(self.records[first].id));
            self.notify_components(cx, entry, LockChange::Holder(token));
        }
    }

    #[cold]
    pub(super) fn notify_components(&self, cx: &mut OpContext<'_>, entry: u32, change: LockChange) {
        if let Some(key) = self.entries[entry].name.key().filter(Key::is_reserved) {
            cx.report_lock_change(&key, change);
        }
    }

    #[cold]
    fn notify_watchers(&self, cx: &mut OpContext<'_>, entry: u32) {
        let Some(key) =
            self.entries[entry].name.key().filter(|key| cx.common.watch_registry.matches(key))
        else {
            return;
        };
        let revision = cx.common.watch_registry.next_revision();
        let holder = self.watched_holder(cx, entry);
        cx.events.push(Event::Changed(Box::new(HolderChange { revision, key, holder })));
    }

    fn watched_holder(&self, cx: &OpContext<'_>, entry: u32) -> Option<FirstHolder> {
        let first = self.entries[entry].first_holder;
        if first == NONE {
            return None;
        }
        let slot = self.slot_of(cx, first)?;
        let holders = self.key_details(entry).map_or(1, |details| details.holders);
        let r = &self.records[first];
        Some(FirstHolder {
            session: slot.id(),
            name: slot.details().name.clone(),
            token: Token(r.id),
            metadata: r.meta().to_vec(),
            holders,
        })
    }

    /// Returns a key's current holder, as the initial state of a watch.
    pub(crate) fn change(&self, cx: &OpContext<'_>, hashed: &HashedKey<'_>) -> HolderChange {
        let revision = cx.common.watch_registry.revision();
        HolderChange {
            revision,
            key: hashed.key.to_key(),
            holder: match cx.common.component_holder(hashed.key) {
                None => self.find(hashed).and_then(|entry| self.watched_holder(cx, entry)),
                revision => revision,
            },
        }
    }

    /// Iterates over the keys in `range` that are in use, each with its holder if it has one.
    pub(crate) fn changes<'a>(
        &'a self,
        cx: &'a OpContext<'_>,
        range: &'a KeyRange<'_>,
    ) -> impl Iterator<Item = HolderChange> {
        let revision = cx.common.watch_registry.revision();
        self.entries_in(range).map(move |(key, entry)| HolderChange {
            revision,
            key,
            holder: self.watched_holder(cx, entry),
        })
    }
}
