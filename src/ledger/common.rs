//! [`CommonState`]: the values that the lock table, the sessions and the components all use.

use crate::base::{FeatureLevel, Token};

use super::decisions::Decision;
use super::params::Params;
use super::recovery::RecoveryFloors;

/// Sentinel for "no deadline".
pub(super) const NEVER: u64 = u64::MAX;

/// The values that all parts of the ledger use.
pub(super) struct CommonState {
    pub(super) params: Params,
    /// The feature level, whose rules apply. A rule that a release changes must depend on it.
    pub(super) level: FeatureLevel,
    pub(super) floors: RecoveryFloors,
    /// The last token or ticket issued. Tokens and tickets share this counter, so all grants and
    /// waiters are in one total order.
    pub(super) last_token: u64,
    /// A lower bound on all deadlines, in ledger time.
    pub(super) next_deadline: u64,
    /// What the current entry has decided, or the last one. Snapshots have only the digest.
    pub(super) decisions: Vec<Decision>,
    /// Unix time minus ledger time, in ms, modulo 2^64. Every log entry sets it anew.
    wall_offset_ms: u64,
}

impl CommonState {
    pub(super) fn new(params: Params) -> CommonState {
        CommonState {
            params,
            level: FeatureLevel::CURRENT,
            floors: RecoveryFloors::default(),
            last_token: 0,
            next_deadline: NEVER,
            decisions: Vec::new(),
            wall_offset_ms: 0,
        }
    }

    /// Sets the Unix time that corresponds to the ledger time `now`. Both are in ms.
    pub(super) fn set_wall_clock(&mut self, now: u64, unix_ms: u64) {
        self.wall_offset_ms = unix_ms.wrapping_sub(now);
    }

    /// Returns the wall time of the log entry that is being applied at `now`, in Unix ms.
    pub(super) fn unix_ms(&self, now: u64) -> u64 {
        now.wrapping_add(self.wall_offset_ms)
    }

    /// Allocates `n` consecutive tokens or tickets and returns the first.
    pub(super) fn allocate_tokens(&mut self, n: u64) -> u64 {
        let first = self.last_token + 1;
        self.last_token += n;
        debug_assert!(first < 1 << 63, "tokens stay below 2^63");
        first
    }

    /// Allocates the next fencing token.
    pub(super) fn next_token(&mut self) -> Token {
        Token(self.allocate_tokens(1))
    }

    /// Makes all further fencing tokens higher than `last`.
    pub(super) fn skip_tokens(&mut self, last: Token) {
        self.last_token = self.last_token.max(last.0);
    }

    pub(super) fn register_deadline(&mut self, at: u64) {
        self.next_deadline = self.next_deadline.min(at);
    }

    /// Adds a decision that the outcomes and the events of the current entry do not show.
    pub(super) fn decide(&mut self, decision: Decision) {
        self.decisions.push(decision);
    }
}
