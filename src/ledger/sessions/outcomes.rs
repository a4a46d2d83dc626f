//! [`OutcomeCache`]: the outcomes of a session's recent requests.

use std::collections::VecDeque;

use crate::base::codec::{Decode, Encode};

use super::super::outcome::Outcome;

/// A session's bounded cache of outcomes, used to deduplicate retries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct OutcomeCache {
    /// The highest sequence number evicted from the cache.
    floor: u64,
    /// Sorted by sequence number.
    entries: VecDeque<CachedOutcome>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct CachedOutcome {
    seq: u64,
    req: u64,
    outcome: Outcome,
}

/// The result of looking up a sequence number in the outcome cache.
pub(crate) enum OutcomeLookup {
    New,
    Cached(Outcome),
    Evicted,
}

impl OutcomeCache {
    /// Returns the position of `seq`, or else where it belongs.
    fn search(&self, seq: u64) -> Result<usize, usize> {
        // Nearly every request is the newest, and a search would miss the CPU's cache at each step.
        if self.entries.back().is_none_or(|newest| newest.seq < seq) {
            return Err(self.entries.len());
        }
        self.entries.binary_search_by_key(&seq, |entry| entry.seq)
    }

    pub(crate) fn lookup(&self, seq: u64) -> OutcomeLookup {
        match self.search(seq) {
            Ok(at) => OutcomeLookup::Cached(self.entries[at].outcome),
            Err(_) if seq <= self.floor => OutcomeLookup::Evicted,
            Err(_) => OutcomeLookup::New,
        }
    }

    pub(crate) fn insert(&mut self, seq: u64, req: u64, outcome: Outcome, capacity: usize) {
        let found = self.search(seq);
        debug_assert!(seq > self.floor && found.is_err(), "a sequenced request is applied once");
        if self.entries.len() == capacity {
            // Growth would double the memory of a full cache.
            self.entries.reserve_exact(1);
        }
        self.entries.insert(found.unwrap_or_else(|at| at), CachedOutcome { seq, req, outcome });
        if self.entries.len() > capacity
            && let Some(oldest) = self.entries.pop_front()
        {
            self.floor = self.floor.max(oldest.seq);
        }
    }

    /// Replaces a cached `Queued` outcome with the final one, which later retries then receive.
    pub(crate) fn replace_queued(&mut self, req: u64, outcome: Outcome) {
        for cached in &mut self.entries {
            if cached.req == req && matches!(cached.outcome, Outcome::Queued { .. }) {
                cached.outcome = outcome;
            }
        }
    }
}
