//! [`OutcomeCache`]: the outcomes of a session's recent requests.

use crate::base::codec::{Decode, Encode};

use super::super::outcome::Outcome;

/// A session's bounded cache of outcomes, used to deduplicate retries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct OutcomeCache {
    /// The highest sequence number evicted from the cache.
    floor: u64,
    /// Sorted by sequence number.
    entries: Vec<CachedOutcome>,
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
    pub(crate) fn lookup(&self, seq: u64) -> OutcomeLookup {
        match self.entries.binary_search_by_key(&seq, |entry| entry.seq) {
            Ok(at) => self
                .entries
                .get(at)
                .map_or(OutcomeLookup::New, |entry| OutcomeLookup::Cached(entry.outcome)),
            Err(_) if seq <= self.floor => OutcomeLookup::Evicted,
            Err(_) => OutcomeLookup::New,
        }
    }

    pub(crate) fn insert(&mut self, seq: u64, req: u64, outcome: Outcome, capacity: usize) {
        let at = self.entries.partition_point(|entry| entry.seq < seq);
        debug_assert!(
            seq > self.floor && self.entries.get(at).is_none_or(|entry| entry.seq != seq),
            "a sequenced request is applied once"
        );
        self.entries.insert(at, CachedOutcome { seq, req, outcome });
        if self.entries.len() > capacity {
            self.floor = self.floor.max(self.entries.remove(0).seq);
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
