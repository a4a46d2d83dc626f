//! Watches on the holders of a key or prefix. A watch's *pattern* is that key or prefix. Changes
//! come, in order, from the events of the local copy of the ledger, so a watch needs neither
//! polling nor log entries.
//!
//! A watch subscribes to changes before it reads its initial state, so it misses nothing in
//! between. It may therefore see a change twice. Each change has an increasing *revision* number,
//! which lets the watch discard duplicates: a change is reported only if its revision is higher
//! than the last revision reported for the same key.
//!
//! Each watch has a *feed*: the queue through which changes reach the watch's reader.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, Weak};
use std::time::Duration;

use crate::base::change_feed::{ChangeFeed, ChangeQueue, FeedItem, FeedReadyCallback, PENDING_MAX};
use crate::base::sync::lock;
use crate::base::{Error, Key, Result};
use crate::ledger::{FirstHolder, HolderChange, KeyPattern, PatternMap, WatchRegistry, WatchStart};

impl FeedItem for HolderChange {
    type Subject = Key;

    fn subject(&self) -> &Key {
        &self.key
    }
}

/// The key states that a watch has reported, used for deduplication.
#[derive(Default)]
struct ReportedHolders {
    /// Last queued revision and holder per key. Once a prefix watch has its initial state, keys
    /// without a holder are removed from this map. A hash table would stall the engine to grow.
    known: BTreeMap<Key, (u64, Option<FirstHolder>)>,
    /// Whether a prefix watch has received its initial state. Changes can arrive before the initial
    /// state and still be newer than that state.
    has_initial_state: bool,
    /// Changes at or below this revision have already been reported.
    floor: u64,
}

type HolderQueue = ChangeQueue<HolderChange, ReportedHolders>;

/// Queues a change, unless it is stale or a duplicate.
fn enqueue(queue: &mut HolderQueue, change: HolderChange, prefix: bool) {
    let known = queue.state.known.get(&change.key);
    let is_stale = known.is_some_and(|(revision, _)| change.revision <= *revision);
    let is_duplicate =
        known.map_or(prefix && change.holder.is_none(), |(_, holder)| *holder == change.holder);
    if !queue.state.has_initial_state && known.is_none() && is_duplicate {
        // The key became free before the initial state arrived. Remember that as a tombstone,
        // because the initial state may be older and still show the key as held.
        queue.state.known.insert(change.key, (change.revision, None));
        return;
    }
    if is_stale || is_duplicate {
        return;
    }
    if prefix && change.holder.is_none() && queue.state.has_initial_state {
        queue.state.known.remove(&change.key);
    } else {
        let state = (change.revision, change.holder.clone());
        queue.state.known.insert(change.key.clone(), state);
    }
    queue.push(change);
}

/// State that a watch shares with the engine that feeds it.
struct WatchFeed {
    pattern: KeyPattern,
    changes: ChangeFeed<HolderChange, ReportedHolders>,
}

impl WatchFeed {
    fn feed(&self, change: &HolderChange) {
        let prefix = matches!(self.pattern, KeyPattern::Prefix(_));
        if self.pattern.matches(&change.key) && !(prefix && change.is_revision()) {
            self.changes.update(|queue| {
                if change.revision > queue.state.floor {
                    enqueue(queue, change.clone(), prefix);
                }
            });
        }
    }

    /// Queues every difference between the last reported state and the current state, `start`.
    fn start(&self, start: WatchStart) {
        let prefix = matches!(self.pattern, KeyPattern::Prefix(_));
        self.changes.update(|queue| {
            let freed: Vec<Key> = match prefix {
                true => {
                    let held: HashSet<&Key> = start.changes.iter().map(|c| &c.key).collect();
                    let older = |(key, (revision, _)): (&Key, &(u64, _))| {
                        (*revision <= start.floor && !held.contains(key)).then(|| key.clone())
                    };
                    queue.state.known.iter().filter_map(older).collect()
                }
                false => Vec::new(),
            };
            for key in freed {
                // The change that freed the key was missed, so its revision is unknown. Use the
                // key's last revision plus one, so that `enqueue` does not drop the change as
                // stale.
                let known = queue.state.known.get(&key);
                let revision = known.map_or(0, |(revision, _)| revision + 1);
                enqueue(queue, HolderChange { revision, key, holder: None }, prefix);
            }
        });
        // The engine's thread needs the queue too, and must not wait for all of these changes.
        let mut changes = start.changes.into_iter();
        while changes.len() > PENDING_MAX {
            let part = Vec::from_iter(changes.by_ref().take(PENDING_MAX));
            self.changes.update(|queue| part.into_iter().for_each(|c| enqueue(queue, c, prefix)));
        }
        self.changes.update(|queue| {
            changes.for_each(|change| enqueue(queue, change, prefix));
            queue.state.floor = queue.state.floor.max(start.floor);
            if prefix && !std::mem::replace(&mut queue.state.has_initial_state, true) {
                queue.state.known.retain(|_, (_, holder)| holder.is_some());
            }
        });
    }
}

type UnwatchedCallback = Box<dyn Fn(&KeyPattern) + Send + Sync>;

/// Registry of an engine's open watches.
#[derive(Default)]
pub(crate) struct KeyWatches {
    registry: RwLock<Arc<Mutex<WatchRegistry>>>,
    /// Feeds by pattern, and within a pattern by serial number.
    feeds: RwLock<PatternMap<BTreeMap<u64, Arc<WatchFeed>>>>,
    last_serial: AtomicU64,
    /// Called when the last watch of a pattern is closed.
    on_unwatched: OnceLock<UnwatchedCallback>,
    close_error: Mutex<Option<Error>>,
}

impl KeyWatches {
    /// Sets the callback that runs when a pattern's last watch is closed. Call once, before the
    /// first watch is opened.
    pub(crate) fn on_unwatched(&self, callback: UnwatchedCallback) {
        drop(self.on_unwatched.set(callback));
    }

    /// Sets the ledger's watch registry, which determines the keys for which the ledger emits
    /// changes. Call once, before the first watch is opened.
    pub(crate) fn connect(&self, registry: &Arc<Mutex<WatchRegistry>>) {
        *self.registry.write().unwrap_or_else(PoisonError::into_inner) = registry.clone();
    }

    fn registry(&self) -> Arc<Mutex<WatchRegistry>> {
        self.registry.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns whether any watch is open.
    pub(crate) fn any_open(&self) -> bool {
        !self.feeds.read().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    fn list(&self) -> Vec<Arc<WatchFeed>> {
        let feeds = self.feeds.read().unwrap_or_else(PoisonError::into_inner);
        feeds.values().flat_map(BTreeMap::values).cloned().collect()
    }

    fn feeds_of(&self, pattern: &KeyPattern) -> Vec<Arc<WatchFeed>> {
        let feeds = self.feeds.read().unwrap_or_else(PoisonError::into_inner);
        feeds.get(pattern).into_iter().flat_map(BTreeMap::values).cloned().collect()
    }

    /// Returns whether a watch of exactly this pattern is open.
    pub(crate) fn is_watched(&self, pattern: &KeyPattern) -> bool {
        self.feeds.read().unwrap_or_else(PoisonError::into_inner).get(pattern).is_some()
    }

    /// Passes a change to the watches that match its key.
    pub(crate) fn feed(&self, change: &HolderChange) {
        let feeds = self.feeds.read().unwrap_or_else(PoisonError::into_inner);
        let matching: Vec<_> =
            feeds.matching(change.key.as_bytes()).flat_map(BTreeMap::values).cloned().collect();
        // Release the lock first, because a feed's callback may close a watch.
        drop(feeds);
        for feed in matching {
            feed.feed(change);
        }
    }

    /// Returns the distinct watched patterns.
    pub(crate) fn patterns(&self) -> HashSet<KeyPattern> {
        self.list().iter().map(|feed| feed.pattern.clone()).collect()
    }

    /// Starts or restarts the watches of exactly this pattern. Returns false if there are none.
    pub(crate) fn start_pattern(&self, pattern: &KeyPattern, start: &WatchStart) -> bool {
        let feeds = self.feeds_of(pattern);
        feeds.iter().for_each(|feed| feed.start(start.clone()));
        !feeds.is_empty()
    }

    /// Passes a change to the watches of exactly this pattern. Returns false if there are none.
    pub(crate) fn feed_pattern(&self, pattern: &KeyPattern, change: &HolderChange) -> bool {
        let feeds = self.feeds_of(pattern);
        feeds.iter().for_each(|feed| feed.feed(change));
        !feeds.is_empty()
    }

    /// Resynchronizes every watch with the current state, after changes were missed.
    pub(crate) fn restart(&self, start: &dyn Fn(&KeyPattern) -> WatchStart) {
        for feed in self.list() {
            feed.start(start(&feed.pattern));
        }
    }

    /// Fails all current and future watches with `error`.
    pub(crate) fn fail_all(&self, error: &Error) {
        lock(&self.close_error).get_or_insert_with(|| error.clone());
        for feed in self.list() {
            feed.changes.update(|queue| queue.close(error.clone()));
        }
    }

    /// Fails the watches of exactly this pattern with `error`.
    pub(crate) fn fail_pattern(&self, pattern: &KeyPattern, error: &Error) {
        for feed in self.feeds_of(pattern) {
            feed.changes.update(|queue| queue.close(error.clone()));
        }
    }

    /// Opens a watch. `start` reads the initial state. It is called after the watch has subscribed,
    /// so that no change is missed.
    pub(crate) fn open(
        self: &Arc<KeyWatches>,
        pattern: KeyPattern,
        start: impl FnOnce(&KeyPattern) -> Result<WatchStart>,
    ) -> Result<KeyWatch> {
        let feed = Arc::new(WatchFeed { pattern, changes: ChangeFeed::default() });
        lock(&self.registry()).add(&feed.pattern);
        let serial = self.last_serial.fetch_add(1, Relaxed);
        let mut feeds = self.feeds.write().unwrap_or_else(PoisonError::into_inner);
        feeds.get_or_default(&feed.pattern).insert(serial, feed.clone());
        drop(feeds);
        // From here on, an early return drops `watch`, which unregisters the feed.
        let watch = KeyWatch { feed, serial, watches: Arc::downgrade(self) };
        if let Some(error) = lock(&self.close_error).clone() {
            return Err(error);
        }
        watch.feed.start(start(&watch.feed.pattern)?);
        Ok(watch)
    }
}

/// A watch on the holders of a key, or of all keys with a prefix. It may be used from any thread.
/// Dropping it cancels the watch.
///
/// The first changes describe the current state (for a prefix, only the held keys). Later changes
/// are ordered per key. A slow reader may miss intermediate states, but never the latest state.
pub struct KeyWatch {
    feed: Arc<WatchFeed>,
    serial: u64,
    watches: Weak<KeyWatches>,
}

impl std::fmt::Debug for KeyWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("KeyWatch").field(&self.feed.pattern).finish()
    }
}

impl KeyWatch {
    /// Returns the next change, if any, without blocking.
    ///
    /// # Errors
    /// The error that stopped the engine, once all earlier changes have been consumed.
    pub fn try_next(&self) -> Result<Option<HolderChange>> {
        self.feed.changes.try_next()
    }

    /// Waits up to `timeout` for the next change. Returns `None` on timeout.
    ///
    /// # Errors
    /// Same as [`KeyWatch::try_next`].
    pub fn next(&self, timeout: Option<Duration>) -> Result<Option<HolderChange>> {
        self.feed.changes.next(timeout)
    }

    /// Registers `ready` to be called whenever the queue becomes non-empty or the watch terminates.
    /// Also calls `ready` immediately if a result is already available.
    pub fn on_ready(&self, ready: FeedReadyCallback) {
        self.feed.changes.on_ready(ready);
    }

    /// Cancels the watch. Blocked readers receive [`crate::base::Status::Closed`].
    pub fn close(&self) {
        self.feed.changes.close();
        self.unregister();
    }

    fn unregister(&self) {
        let Some(watches) = self.watches.upgrade() else { return };
        let mut feeds = watches.feeds.write().unwrap_or_else(PoisonError::into_inner);
        let pattern = &self.feed.pattern;
        let same_pattern = feeds.get_or_default(pattern);
        let (was_open, was_last) =
            (same_pattern.remove(&self.serial).is_some(), same_pattern.is_empty());
        if was_last {
            feeds.remove(pattern);
        }
        drop(feeds);
        if !was_open {
            return;
        }
        lock(&watches.registry()).remove(pattern);
        if let Some(callback) = watches.on_unwatched.get().filter(|_| was_last) {
            callback(pattern);
        }
    }
}

impl Drop for KeyWatch {
    fn drop(&mut self) {
        self.unregister();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::{SessionId, Status, Token};
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    fn key(name: &str) -> Key {
        Key::new(name.as_bytes()).unwrap()
    }

    fn change(revision: u64, name: &str, token: u64) -> HolderChange {
        let holder = FirstHolder {
            session: SessionId(1),
            name: "n".into(),
            token: Token(token),
            metadata: Vec::new(),
            holders: 1,
        };
        HolderChange { revision, key: key(name), holder: (token != 0).then_some(holder) }
    }

    fn open(
        watches: &Arc<KeyWatches>,
        pattern: KeyPattern,
        floor: u64,
        changes: Vec<HolderChange>,
    ) -> KeyWatch {
        watches.open(pattern, |_| Ok(WatchStart { floor, changes })).unwrap()
    }

    fn drain(watch: &KeyWatch) -> Vec<(String, u64)> {
        let name = |c: &HolderChange| String::from_utf8(c.key.as_bytes().to_vec()).unwrap();
        std::iter::from_fn(|| watch.try_next().unwrap())
            .map(|c| (name(&c), c.holder.map_or(0, |h| h.token.0)))
            .collect()
    }

    #[test]
    fn cost_of_a_change_does_not_depend_on_unrelated_watches() {
        let steps = [100, 100_000].map(|count| {
            let watches = Arc::new(KeyWatches::default());
            let pattern = |n: u32| match n % 2 {
                0 => KeyPattern::Key(key(&format!("k{n:06}"))),
                _ => KeyPattern::Prefix(format!("p{n:06}").into_bytes()),
            };
            let open: Vec<_> = (0..count).map(|n| open(&watches, pattern(n), 0, vec![])).collect();
            let ((), steps) = crate::base::work::measure(|| watches.feed(&change(1, "k000050", 1)));
            assert_eq!(drain(&open[50]), [("k000050".into(), 1)]);
            steps
        });
        assert!(steps[1] <= 4 * steps[0], "{steps:?}");
    }

    #[test]
    fn watch_reports_initial_state_then_ordered_changes() {
        let watches = Arc::new(KeyWatches::default());
        let watch = open(&watches, KeyPattern::Key(key("a")), 4, vec![change(4, "a", 3)]);
        // The first change is already in the initial state, and the second is for another key. The
        // other three are new, but the last of them leaves the holder unchanged.
        for c in [
            change(4, "a", 2),
            change(5, "b", 9),
            change(6, "a", 0),
            change(7, "a", 8),
            change(8, "a", 8),
        ] {
            watches.feed(&c);
        }
        assert_eq!(drain(&watch), [("a".into(), 3), ("a".into(), 0), ("a".into(), 8)]);
    }

    #[test]
    fn changes_override_an_older_initial_state() {
        let watches = Arc::new(KeyWatches::default());
        let held = vec![change(1, "a", 1), change(2, "b", 2), change(3, "c", 3)];
        let start = |_: &KeyPattern| {
            // After the initial state was read, `a` is released, and `b` changes holder and is then
            // released.
            watches.feed(&change(4, "a", 0));
            watches.feed(&change(5, "b", 5));
            watches.feed(&change(6, "b", 0));
            Ok(WatchStart { floor: 0, changes: held })
        };
        let watch = watches.open(KeyPattern::Prefix(Vec::new()), start).unwrap();
        let mut last = std::collections::BTreeMap::new();
        last.extend(drain(&watch));
        last.retain(|_, token| *token != 0);
        assert_eq!(last, [("c".to_owned(), 3)].into());
        watches.feed(&change(7, "a", 7));
        assert_eq!(drain(&watch), [("a".into(), 7)]);
    }

    #[test]
    fn slow_reader_always_receives_the_latest_state() {
        let watches = Arc::new(KeyWatches::default());
        let watch = open(&watches, KeyPattern::Prefix(Vec::new()), 0, vec![]);
        for n in 0..50_000u64 {
            watches.feed(&change(n + 1, ["a", "b", "c"][n as usize % 3], n + 1));
        }
        let received = drain(&watch);
        assert!(received.len() <= PENDING_MAX + 3, "{}", received.len());
        for (name, last) in [("a", 49_999), ("b", 50_000), ("c", 49_998)] {
            let tokens: Vec<u64> =
                received.iter().filter(|(n, _)| n == name).map(|(_, t)| *t).collect();
            assert!(tokens.is_sorted(), "{name}");
            assert_eq!(tokens.last(), Some(&last), "{name}");
        }
    }

    #[test]
    fn restart_reports_the_net_change() {
        let watches = Arc::new(KeyWatches::default());
        let watch = open(
            &watches,
            KeyPattern::Prefix(b"k".to_vec()),
            2,
            vec![change(2, "k1", 1), change(2, "k2", 2)],
        );
        assert_eq!(drain(&watch).len(), 2);
        watches.restart(&|_| WatchStart {
            floor: 9,
            changes: vec![change(9, "k2", 2), change(9, "k3", 7)],
        });
        // A change that is older than the restart (revision 8 < 9) has no effect.
        watches.feed(&change(8, "k1", 5));
        assert_eq!(drain(&watch), [("k1".into(), 0), ("k3".into(), 7)]);
    }

    #[test]
    fn close_discards_queued_changes_after_an_error() {
        let watches = Arc::new(KeyWatches::default());
        let watch = open(&watches, KeyPattern::Key(key("a")), 0, vec![change(0, "a", 1)]);
        watches.fail_all(&Status::Poisoned.into());
        watch.close();
        assert_eq!(watch.try_next().unwrap_err().status(), Status::Closed);
    }

    #[test]
    fn watch_fails_with_its_engine_and_unregisters_on_drop() {
        let watches = Arc::new(KeyWatches::default());
        let watch = open(&watches, KeyPattern::Key(key("a")), 0, vec![change(0, "a", 1)]);
        let notifications = Arc::new(AtomicUsize::new(0));
        let counter = notifications.clone();
        watch.on_ready(Arc::new(move || _ = counter.fetch_add(1, SeqCst)));
        assert_eq!(drain(&watch).len(), 1);
        watches.feed(&change(1, "a", 0));
        watches.feed(&change(2, "a", 2));
        assert_eq!(
            notifications.load(SeqCst),
            2,
            "once for the initial state, once for the changes"
        );
        watches.fail_all(&Status::Closed.into());
        assert_eq!(watch.next(None).unwrap().unwrap().revision, 1);
        assert_eq!(watch.next(None).unwrap().unwrap().revision, 2);
        assert_eq!(watch.next(None).unwrap_err().status(), Status::Closed);
        assert!(
            watches.open(KeyPattern::Prefix(Vec::new()), |_| Ok(WatchStart::default())).is_err()
        );
        drop(watch);
        assert!(watches.list().is_empty());
    }
}
