//! [`WatchRegistry`]: the keys that are watched on one node's copy of the ledger.
//!
//! The registry is not replicated state. It affects only which watch events are generated. When a
//! node replaces its ledger, for example by installing a snapshot, the new ledger keeps the old
//! registry.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::*};
use std::sync::{PoisonError, RwLock};

use crate::base::Key;

use super::super::pattern_map::PatternMap;
use super::super::view::KeyPattern;

/// The keys that are watched on one node's copy of the ledger. Thread-safe.
#[derive(Debug, Default)]
pub struct WatchRegistry {
    any: AtomicBool,
    revision: AtomicU64,
    /// The number of watches for each pattern.
    patterns: RwLock<PatternMap<usize>>,
}

impl WatchRegistry {
    /// Registers a watch. Subsequent changes to matching keys generate events.
    pub fn add(&self, pattern: &KeyPattern) {
        let mut patterns = self.patterns.write().unwrap_or_else(PoisonError::into_inner);
        *patterns.get_or_default(pattern) += 1;
        self.any.store(true, SeqCst);
    }

    /// Unregisters a watch added with [`WatchRegistry::add`].
    pub fn remove(&self, pattern: &KeyPattern) {
        let mut patterns = self.patterns.write().unwrap_or_else(PoisonError::into_inner);
        let count = patterns.get_or_default(pattern);
        *count = count.saturating_sub(1);
        if *count == 0 {
            patterns.remove(pattern);
        }
        self.any.store(!patterns.is_empty(), SeqCst);
    }

    /// Returns the revision of the latest change.
    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Acquire)
    }

    /// Allocates the revision for the next change.
    pub(super) fn next_revision(&self) -> u64 {
        self.revision.fetch_add(1, AcqRel) + 1
    }

    /// Returns whether any key is watched.
    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.any.load(Relaxed)
    }

    /// Returns whether this exact key is watched. Prefix watches do not count.
    pub(super) fn matches_exactly(&self, key: &Key) -> bool {
        let patterns = self.patterns.read().unwrap_or_else(PoisonError::into_inner);
        patterns.exact(key).is_some()
    }

    pub(super) fn matches(&self, key: &Key) -> bool {
        let patterns = self.patterns.read().unwrap_or_else(PoisonError::into_inner);
        patterns.matching(key.as_bytes()).next().is_some()
    }
}
