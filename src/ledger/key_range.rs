//! Range scans by key prefix. A scan costs O(log N) per prefix plus the entries that it returns.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Bound;

use crate::base::Key;

/// The keys that start with one of a set of prefixes, optionally after a pagination cursor.
#[derive(Clone, Debug)]
pub(crate) struct KeyRange<'a> {
    /// The prefixes are sorted, and none starts with another, so their key ranges are disjoint and
    /// in order.
    prefixes: Vec<&'a [u8]>,
    after: Option<&'a Key>,
}

impl<'a> KeyRange<'a> {
    pub(crate) fn prefix(prefix: &'a [u8]) -> KeyRange<'a> {
        KeyRange { prefixes: vec![prefix], after: None }
    }

    pub(crate) fn prefixes(mut prefixes: Vec<&'a [u8]>) -> KeyRange<'a> {
        prefixes.sort_unstable();
        prefixes.dedup_by(|prefix, shorter| prefix.starts_with(shorter));
        KeyRange { prefixes, after: None }
    }

    /// Excludes `cursor` and all keys before it. `None` keeps the current cursor.
    pub(crate) fn after(self, cursor: Option<&'a Key>) -> KeyRange<'a> {
        KeyRange { after: cursor.or(self.after), ..self }
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.after.is_none_or(|after| key > after) && self.has_prefix_of(key.as_bytes())
    }

    pub(crate) fn has_prefix_of(&self, name: &[u8]) -> bool {
        let earlier = &self.prefixes[..self.prefixes.partition_point(|prefix| *prefix <= name)];
        earlier.last().is_some_and(|prefix| name.starts_with(prefix))
    }

    /// Iterates over the entries of `map` that are in this range, in key order.
    pub(crate) fn scan<'m, K: Borrow<[u8]> + Ord, V>(
        &'m self,
        map: &'m BTreeMap<K, V>,
    ) -> impl Iterator<Item = (&'m K, &'m V)> {
        self.prefixes.iter().flat_map(move |&prefix| {
            let start = match self.after.map(Key::as_bytes) {
                Some(after) if after >= prefix => Bound::Excluded(after),
                _ => Bound::Included(prefix),
            };
            map.range::<[u8], _>((start, Bound::Unbounded))
                .take_while(move |(key, _)| (*key).borrow().starts_with(prefix))
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn scan_matches_a_filter_over_all_keys(
            keys in vec("[ab]{1,4}", 0..20),
            prefixes in vec("[ab]{0,3}", 0..4),
            cursor in proptest::option::of("[ab]{1,4}"),
        ) {
            let key = |name: &String| Key::new(name.as_bytes()).unwrap();
            let map: BTreeMap<Key, ()> = keys.iter().map(|name| (key(name), ())).collect();
            let cursor = cursor.as_ref().map(key);
            let range = KeyRange::prefixes(prefixes.iter().map(String::as_bytes).collect())
                .after(cursor.as_ref());
            let scanned: Vec<&Key> = range.scan(&map).map(|(key, _)| key).collect();
            let filtered: Vec<&Key> = map.keys().filter(|key| range.contains(key)).collect();
            prop_assert_eq!(scanned, filtered);
        }
    }
}
