//! Ledger parameters, which are identical on all members.

use std::time::Duration;

use super::bounds::{KEYS_MAX, METADATA_MAX};
use super::rejection::{InvalidField, LimitKind, Rejection};
use crate::base::LedgerLimit;
use crate::base::codec::{Decode, Encode};

const EXPIRY_BATCH_SIZE: u32 = 512;

/// Ledger parameters. They are part of the replicated state and are included in snapshots. All are
/// fixed at creation, except that a [`LedgerLimit`] can be raised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Params {
    /// Maximum amount by which one log entry advances the clock, in ms. If the process that
    /// timestamps the entries (in a cluster, the Raft leader) was suspended, the clock advances by
    /// only this much. Lease holders thus have time to renew their leases after the process
    /// resumes.
    pub max_step_ms: u64,
    /// Maximum number of grants, waiters and sessions that one log entry expires, and of waiters
    /// that one operation serves. Later entries process the remainder. The budgets of the
    /// components grow and shrink with it, so that a simulator can reach postponed work.
    pub expiry_batch_size: u32,
    /// Maximum number of outcomes that a session caches to deduplicate retries.
    pub dedup_window: u32,
    /// Maximum total number of grants and waiters.
    pub max_locks: u64,
    /// Maximum number of sessions; at most 2^24.
    pub max_sessions: u64,
    /// Maximum length of a key's wait queue.
    pub max_waiters_per_key: u32,
    /// Maximum size of a grant's metadata, in bytes.
    pub max_metadata: u32,
    /// Maximum number of keys in one request.
    pub max_keys: u32,
    /// Minimum TTL, in ms.
    pub min_ttl_ms: u32,
    /// Maximum TTL, in ms. Also the maximum lock-delay: the time for which a key stays unavailable
    /// after its holder has lost it.
    pub max_ttl_ms: u32,
}

impl Params {
    /// Returns the value of a limit.
    pub fn limit(&self, limit: LedgerLimit) -> u64 {
        match limit {
            LedgerLimit::Locks => self.max_locks,
            LedgerLimit::Sessions => self.max_sessions,
            LedgerLimit::WaitersPerKey => self.max_waiters_per_key.into(),
        }
    }

    /// Returns the parameters of a simulation. Every fourth seed has tiny budgets.
    pub fn for_seed(seed: u64) -> Params {
        let expiry_batch_size = if seed % 4 == 3 { 4 } else { EXPIRY_BATCH_SIZE };
        Params { expiry_batch_size, ..Params::default() }
    }

    /// Adapts a budget to [`Params::expiry_batch_size`].
    pub(super) fn scale(&self, budget: Duration) -> Duration {
        budget.saturating_mul(self.expiry_batch_size.max(1)) / EXPIRY_BATCH_SIZE
    }

    pub(super) fn check_ttl(&self, ttl_ms: u32) -> Result<(), Rejection> {
        if !(self.min_ttl_ms..=self.max_ttl_ms).contains(&ttl_ms) {
            return Err(Rejection::Invalid(InvalidField::Ttl));
        }
        Ok(())
    }

    pub(super) fn check_metadata(&self, metadata: &[u8]) -> Result<(), Rejection> {
        if metadata.len() > self.max_metadata as usize {
            let max = u64::from(self.max_metadata);
            return Err(Rejection::Limit { kind: LimitKind::MetadataBytes, max });
        }
        Ok(())
    }

    pub(super) fn raise(&mut self, limit: LedgerLimit, value: u64) {
        let value = value.max(self.limit(limit));
        match limit {
            LedgerLimit::Locks => self.max_locks = value,
            LedgerLimit::Sessions => self.max_sessions = value,
            LedgerLimit::WaitersPerKey => {
                self.max_waiters_per_key = u32::try_from(value).unwrap_or(u32::MAX);
            }
        }
    }
}

impl Default for Params {
    fn default() -> Params {
        Params {
            max_step_ms: 2_000,
            expiry_batch_size: EXPIRY_BATCH_SIZE,
            dedup_window: 128,
            max_locks: 1 << 24,
            max_sessions: 1 << 16,
            max_waiters_per_key: 1_024,
            max_metadata: METADATA_MAX as u32,
            max_keys: KEYS_MAX as u32,
            min_ttl_ms: 100,
            max_ttl_ms: 172_800_000,
        }
    }
}
