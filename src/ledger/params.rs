//! Parameters that are fixed when a ledger is made and are the same on every replica.

use super::bounds::{KEYS_MAX, METADATA_MAX};
use crate::base::codec::{Decode, Encode};

/// Parameters of a ledger. They are part of its state, are set once, and are carried by
/// snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Params {
    /// Longest step by which one entry moves the clock, ms. When the proposer was suspended, the
    /// clock still moves by one step only, so holders have time to renew.
    pub max_step_ms: u64,
    /// Most grants, waits and sessions that one entry ends because their time has run out. The
    /// next entry continues with the rest.
    pub slice: u32,
    /// Most answers that a session remembers for retries.
    pub window: u32,
    /// Most grants and waits, together.
    pub max_locks: u64,
    /// Most sessions, at most 2^24.
    pub max_sessions: u64,
    /// Most waiters in the queue of one key.
    pub max_waiters_per_key: u32,
    /// Most bytes of metadata in one grant.
    pub max_metadata: u32,
    /// Most keys in one request.
    pub max_keys: u32,
    /// Shortest ttl, ms.
    pub min_ttl_ms: u32,
    /// Longest ttl and lock-delay, ms.
    pub max_ttl_ms: u32,
}

impl Default for Params {
    fn default() -> Params {
        Params {
            max_step_ms: 2_000,
            slice: 512,
            window: 128,
            max_locks: 1 << 24,
            max_sessions: 1 << 16,
            max_waiters_per_key: 1_024,
            max_metadata: METADATA_MAX as u32,
            max_keys: KEYS_MAX as u32,
            min_ttl_ms: 100,
            max_ttl_ms: 86_400_000,
        }
    }
}
