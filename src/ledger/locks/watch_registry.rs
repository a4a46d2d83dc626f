//! [`WatchRegistry`]: the keys that are watched on one replica. It stands beside the replicated
//! state, and all ledgers that follow each other on one replica share it. It decides which events
//! are made and nothing else.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::*};
use std::sync::{PoisonError, RwLock};

use crate::base::Key;

use super::super::pattern_map::PatternMap;
use super::super::view::KeyPattern;

/// Keys that are watched on one replica. Used by any thread.
#[derive(Debug, Default)]
pub struct WatchRegistry {
    any: AtomicBool,
    revision: AtomicU64,
    /// Number of watches of each pattern.
    patterns: RwLock<PatternMap<usize>>,
}

impl WatchRegistry {
    /// Adds a watch. Changes of its keys are reported from the next change on.
    pub fn add(&self, pattern: &KeyPattern) {
        let mut patterns = self.patterns.write().unwrap_or_else(PoisonError::into_inner);
        *patterns.get_or_default(pattern) += 1;
        self.any.store(true, SeqCst);
    }

    /// Removes a watch that [`WatchRegistry::add`] has added.
    pub fn remove(&self, pattern: &KeyPattern) {
        let mut patterns = self.patterns.write().unwrap_or_else(PoisonError::into_inner);
        let count = patterns.get_or_default(pattern);
        *count = count.saturating_sub(1);
        if *count == 0 {
            patterns.remove(pattern);
        }
        self.any.store(!patterns.is_empty(), SeqCst);
    }

    /// Returns the number of the last change.
    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Acquire)
    }

    /// Takes the number of the next change.
    pub(super) fn take_revision(&self) -> u64 {
        self.revision.fetch_add(1, AcqRel) + 1
    }

    /// Returns whether any key is watched.
    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.any.load(Relaxed)
    }

    /// Returns whether the key itself is watched, and not only a prefix of it.
    pub(super) fn wants_key(&self, key: &Key) -> bool {
        let patterns = self.patterns.read().unwrap_or_else(PoisonError::into_inner);
        patterns.exact(key).is_some()
    }

    pub(super) fn wants(&self, key: &Key) -> bool {
        let patterns = self.patterns.read().unwrap_or_else(PoisonError::into_inner);
        patterns.matching(key).next().is_some()
    }
}
