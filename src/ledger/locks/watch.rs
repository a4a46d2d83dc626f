//! Reports the changes of a key's holders to watches and to components.

use crate::base::{Key, Token};

use super::super::context::OpContext;
use super::super::event::Event;
use super::super::key_range::KeyRange;
use super::super::sessions::Sessions;
use super::super::view::{FirstHolder, HolderChange};
use super::hooks::{Hooks, LockChange};
use super::slab::NONE;
use super::table::LockTable;

impl LockTable {
    /// Notifies a key's watchers that its holders or their metadata have changed.
    #[inline(always)]
    pub(super) fn notify(&self, cx: &mut OpContext<'_>, entry: u32) {
        if cx.watches.is_some() {
            self.notify_watchers(cx, entry);
        }
        if self.entries[entry].name.is_reserved() {
            let first = self.entries[entry].first_holder;
            let token = (first != NONE).then(|| Token(self.records[first].id));
            self.notify_components(cx, entry, LockChange::Holder(token));
        }
    }

    pub(super) fn notify_components(&self, cx: &mut OpContext<'_>, entry: u32, change: LockChange) {
        if let Some(key) = self.entries[entry].name.key().filter(Key::is_reserved) {
            cx.report_lock_change(&key, change);
        }
    }

    fn notify_watchers(&self, cx: &mut OpContext<'_>, entry: u32) {
        if let Some(watches) = &mut cx.watches
            && let Some(key) = self.entries[entry].name.key().filter(|key| watches.matches(key))
        {
            let (revision, holder) = (watches.next_revision(), self.watched(cx.sessions, entry));
            cx.events.push(Event::Changed(Box::new(HolderChange { revision, key, holder })));
        }
    }

    fn watched(&self, sessions: &Sessions, entry: u32) -> Option<FirstHolder> {
        let first = self.holders(entry).next()?;
        let (r, owner) = (&self.records[first], self.owner(sessions, first));
        Some(FirstHolder {
            session: owner.id,
            name: owner.details.name.clone(),
            token: Token(r.id),
            metadata: r.meta().to_vec(),
            holders: self.key_details(entry).map_or(1, |details| details.holders),
        })
    }

    /// Returns a key's holder, as watches report it.
    pub(crate) fn watched_holder(&self, sessions: &Sessions, key: &Key) -> Option<FirstHolder> {
        self.watched(sessions, self.find(key.borrowed())?)
    }

    /// Iterates over the keys in `range` that are in use, each with its holder if it has one.
    pub(crate) fn watched_holders<'a>(
        &'a self,
        sessions: &'a Sessions,
        range: &'a KeyRange<'_>,
    ) -> impl Iterator<Item = (Key, Option<FirstHolder>)> {
        self.entries_in(range).map(|(key, entry)| (key, self.watched(sessions, entry)))
    }
}
