//! [`WatchRegistry`]: the keys that are watched on one node's copy of the ledger.
//!
//! The registry is not replicated state, so the ledger does not own it. The node passes it to each
//! call that can generate watch events, and keeps it when a snapshot replaces the ledger.

use crate::base::Key;

use super::pattern_map::PatternMap;
use super::view::KeyPattern;

/// The keys that are watched on one node's copy of the ledger.
#[derive(Debug, Default)]
pub struct WatchRegistry {
    /// The revision of the latest change.
    revision: u64,
    /// The number of watches for each pattern.
    patterns: PatternMap<usize>,
}

impl WatchRegistry {
    /// Registers a watch. Subsequent changes to matching keys generate events.
    pub fn add(&mut self, pattern: &KeyPattern) {
        *self.patterns.get_or_default(pattern) += 1;
    }

    /// Unregisters a watch added with [`WatchRegistry::add`].
    pub fn remove(&mut self, pattern: &KeyPattern) {
        let count = self.patterns.get_or_default(pattern);
        *count = count.saturating_sub(1);
        if *count == 0 {
            self.patterns.remove(pattern);
        }
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    /// Allocates the revision for the next change.
    pub(super) fn next_revision(&mut self) -> u64 {
        self.revision += 1;
        self.revision
    }

    pub(super) fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }

    /// Returns whether this exact key is watched. Prefix watches do not count.
    pub(super) fn matches_exactly(&self, key: &Key) -> bool {
        self.patterns.exact(key).is_some()
    }

    /// Returns whether any watch covers this key.
    pub(crate) fn matches(&self, key: &Key) -> bool {
        self.patterns.matching(key.as_bytes()).next().is_some()
    }
}
