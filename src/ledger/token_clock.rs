//! Keeps fencing tokens from repeating after a rollback or a total loss.
//!
//! # Problem
//!
//! The token counter is part of the ledger. If the data directories come back from a backup, or are
//! all lost, then no disk remembers the latest tokens, and nothing need show that any are missing.
//!
//! # Algorithm
//!
//! The counter follows cluster time, in Unix microseconds:
//!
//! - A new ledger on disk starts there; see [`bootstrap_token`].
//! - The first entry of each leader raises the counter to that time, before the entry grants
//!   anything. Within a term, only the choice of a replica group's primary raises it again.
//!
//! A rollback stops the members that it affects, so a new leader comes before the next grant. A
//! cluster that averages less than one token per microsecond never overtakes the clock, so that
//! leader starts above all lost tokens. Where the counter is ahead nevertheless, the status warns.
//!
//! Only times within [`RESTORED_TOKENS`] count. Gates accept a jump to such an epoch, and JSON and
//! Prometheus represent it exactly. Any other time comes from a clock that is wrong.
//!
//! Unlike a [forced recovery](super::recovery), a new leader raises no floors. It usually has lost
//! nothing, and a floor would void the leases that granters have issued.

use crate::base::ids::RESTORED_TOKENS;
use crate::base::{FeatureLevel, Token};

use super::common::CommonState;

/// The level from which the counter follows cluster time.
pub(crate) const CLOCK_TOKENS: FeatureLevel = FeatureLevel(4);

/// Returns the token that corresponds to a time, unless that time is implausible.
fn token_at(unix_ms: u64) -> Option<Token> {
    unix_ms.checked_mul(1_000).filter(|unix_us| RESTORED_TOKENS.contains(unix_us)).map(Token)
}

/// Returns the argument of [`super::Ledger::skip_lost_tokens`] that makes a new ledger start at
/// `unix_ms`, or 0 if that time is implausible.
#[cfg(feature = "cluster")]
pub(crate) fn bootstrap_token(unix_ms: u64) -> u64 {
    token_at(unix_ms).map_or(0, |token| token.0 - super::recovery::COUNTER_GAP)
}

impl CommonState {
    /// Raises the counter to the cluster time of a leader's first entry.
    pub(super) fn raise_tokens_to(&mut self, unix_ms: u64) {
        if self.level >= CLOCK_TOKENS
            && let Some(token) = token_at(unix_ms)
        {
            self.skip_tokens(token);
        }
    }

    /// Returns whether a counter at `token` has been set by the clock, and should stay behind it.
    pub(super) fn follows_clock(&self, token: Token) -> bool {
        self.level >= CLOCK_TOKENS && RESTORED_TOKENS.contains(&token.0)
    }

    /// Raises a counter that follows the clock to cluster time. `now` is the ledger time.
    pub(super) fn catch_up_tokens(&mut self, now: u64) {
        if self.follows_clock(Token(self.last_token)) {
            self.raise_tokens_to(self.unix_ms(now));
        }
    }

    /// Raises the counter to `from` plus a random `distance`, so that another cluster is unlikely
    /// to issue the same tokens. The jump ends early at cluster time, which is just as arbitrary.
    /// `now` is the ledger time.
    pub(super) fn jump_tokens(&mut self, from: Token, distance: u64, now: u64) {
        let clock = token_at(self.unix_ms(now));
        let limit = clock.filter(|clock| self.follows_clock(from) && from <= *clock);
        let target = Token(from.0 + distance);
        self.skip_tokens(limit.map_or(target, |limit| target.min(limit)));
    }
}
