//! A map whose entries are indexed by watch pattern: an exact key or a key prefix. Given a key, it
//! finds all matching patterns without scanning the whole map.

use std::collections::BTreeMap;

use crate::base::{Key, work};

use super::view::KeyPattern;

/// Values by key or prefix. A lookup costs O(log N) for each distinct prefix length.
#[derive(Debug)]
pub(crate) struct PatternMap<V> {
    keys: BTreeMap<Key, V>,
    /// Prefixes, grouped by length.
    prefixes: BTreeMap<usize, BTreeMap<Vec<u8>, V>>,
}

impl<V> Default for PatternMap<V> {
    fn default() -> Self {
        PatternMap { keys: BTreeMap::new(), prefixes: BTreeMap::new() }
    }
}

impl<V> PatternMap<V> {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.prefixes.is_empty()
    }

    pub(crate) fn get(&self, pattern: &KeyPattern) -> Option<&V> {
        match pattern {
            KeyPattern::Key(key) => self.exact(key),
            KeyPattern::Prefix(prefix) => self.prefixes.get(&prefix.len())?.get(prefix),
        }
    }

    /// Returns the value of the pattern that is exactly this key.
    pub(crate) fn exact(&self, key: &Key) -> Option<&V> {
        self.keys.get(key)
    }

    pub(crate) fn get_or_default(&mut self, pattern: &KeyPattern) -> &mut V
    where
        V: Default,
    {
        match pattern {
            KeyPattern::Key(key) => self.keys.entry(key.clone()).or_default(),
            KeyPattern::Prefix(prefix) => {
                self.prefixes.entry(prefix.len()).or_default().entry(prefix.clone()).or_default()
            }
        }
    }

    pub(crate) fn remove(&mut self, pattern: &KeyPattern) {
        match pattern {
            KeyPattern::Key(key) => drop(self.keys.remove(key)),
            KeyPattern::Prefix(prefix) => {
                let Some(group) = self.prefixes.get_mut(&prefix.len()) else { return };
                group.remove(prefix);
                if group.is_empty() {
                    self.prefixes.remove(&prefix.len());
                }
            }
        }
    }

    /// Iterates over the values of all patterns that match `key`.
    pub(crate) fn matching<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = &'a V> {
        let name = key.as_bytes();
        let prefixes = self.prefixes.range(..=name.len()).filter_map(|(&length, group)| {
            work::count();
            group.get(&name[..length])
        });
        self.exact(key).into_iter().chain(prefixes)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.keys.values().chain(self.prefixes.values().flat_map(BTreeMap::values))
    }
}
