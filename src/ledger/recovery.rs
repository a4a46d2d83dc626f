//! Makes an outdated ledger safe to use again.
//!
//! # Problem
//!
//! A *forced recovery* restarts a cluster from a state that lacks later log entries. The state
//! comes from a surviving member (the *survivor*) or from a snapshot file. The lost entries may
//! have issued fencing tokens, granted leases and claimed ticks. Hosts may have acted on all of
//! these.
//!
//! # Algorithm
//!
//! - Every counter jumps past the values that the lost entries can have used; see [`Recovery`].
//! - All sessions are closed. Lock holders may not know that yet, so each held lock stays
//!   unavailable until its lease has certainly expired, and then for the lock-delay that its holder
//!   requested.
//! - Each component of the ledger, such as the catalog, discards the state that the lost entries
//!   may have changed, or marks it as unconfirmed; see [`super::component::Component::recover`].
//!
//! The recovered ledger does not know the leases that the lost entries granted. The caller must let
//! those leases expire before the recovered cluster starts.
//!
//! # Why no token is issued twice
//!
//! A survivor lacks only the last few entries, so raising the token counter by a fixed amount (the
//! *gap*) skips all their tokens. If those entries have raised the counter to cluster time,
//! then the recovered member does so too; see [`super::token_clock`].
//!
//! A fixed gap is not enough for a snapshot file. The file can be restored many times, and no disk
//! remembers the earlier restores. Only the wall clock orders the restores, so a restore raises the
//! token counter to the Unix time in microseconds. A cluster that averages less than one token per
//! microsecond never overtakes that clock, so each restore starts above all earlier tokens. This
//! assumes that the clock is correct at each restore. Microseconds keep tokens below 2^53, which
//! JSON and Prometheus represent exactly.
//!
//! A counter can be ahead of the wall clock, because a gap or an operator has raised the counter. A
//! restore then adds the age of the snapshot, in microseconds, to the counter. A later restore of
//! the same file thus still starts at a higher value.

use crate::base::Token;
use crate::base::codec::{Decode, Encode};

use super::state::Ledger;

/// The amount by which counters jump. The log entries that a survivor lacks cannot have advanced
/// any counter this far.
pub(super) const COUNTER_GAP: u64 = 1 << 32;
/// The distance between the random gaps of a counter that follows the clock. Multiples of
/// [`COUNTER_GAP`] would put it days ahead, and a restore in that time would lower it again.
const CLOCK_STEP: u64 = 1 << 24;
/// The gap for session serial numbers, which have only 40 bits. Unlike tokens, serial numbers need
/// not follow the wall clock. Two clusters that were restored from the same state may issue the
/// same session IDs, but no client sees both: a client stays with the first cluster that it
/// reaches.
const SESSION_GAP: u64 = 1 << 28;

/// The state from which a forced recovery starts, which determines what has been lost.
#[derive(Clone, Copy, Debug)]
pub enum Recovery {
    /// The state of a surviving member, which may lack the last log entries.
    Survivor,
    /// The state in a snapshot file, which lacks everything since the file was saved.
    Snapshot {
        /// When the file was saved, in Unix µs.
        saved_us: u64,
        /// The current time, in Unix µs.
        now_us: u64,
    },
}

impl Recovery {
    /// Describes the recovery for the history.
    pub(super) fn description(self) -> &'static str {
        match self {
            Recovery::Survivor => "the cluster was recovered from one surviving member",
            Recovery::Snapshot { .. } => "the cluster was restored from a snapshot",
        }
    }

    /// Returns a value for `counter` that is above all values that the lost entries can have used.
    pub(super) fn advance(self, counter: u64) -> u64 {
        match self {
            Recovery::Snapshot { saved_us, now_us } if now_us > saved_us => {
                counter.saturating_add(now_us - saved_us).max(now_us)
            }
            // The wall clock is not past the time of the save, so the age of the snapshot is
            // unknown.
            Recovery::Snapshot { saved_us, .. } => {
                counter.saturating_add(COUNTER_GAP).max(saved_us)
            }
            Recovery::Survivor => counter.saturating_add(COUNTER_GAP),
        }
    }

    /// Returns the time up to which every tick counts as claimed, in Unix ms. Returns `None` for a
    /// survivor: its state lacks at most the last few claims, so the recovery skips no ticks.
    pub(super) fn tick_floor_ms(self) -> Option<i64> {
        match self {
            Recovery::Survivor => None,
            Recovery::Snapshot { saved_us, now_us } => Some((now_us.max(saved_us) / 1_000) as i64),
        }
    }
}

/// Lower bounds from the last forced recovery. The bounds apply to all leases and jobs, including
/// those that are missing from the recovered state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RecoveryFloors {
    /// Tokens up to this one may have been issued before the recovery; 0 if there was no recovery.
    pub(super) token: Token,
    /// Ticks up to this time may have been claimed before the recovery, in Unix ms.
    pub(super) tick_ms: Option<i64>,
}

impl Ledger {
    /// Returns the number of forced recoveries that this ledger has undergone.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Recovers the ledger of a surviving member.
    ///
    /// Future tokens exceed `last_known_token` by at least 2^32, and by more for each of the
    /// `steps` after the first. The caller picks `steps` at random, so that two members that are
    /// both recovered by mistake are unlikely to issue the same tokens. `now_us` is the time of the
    /// recovery, in Unix µs.
    pub fn recover(&mut self, last_known_token: u64, steps: u64, now_us: u64) {
        let known = self.common.last_token.max(last_known_token);
        let step = if self.common.follows_clock(Token(known)) { CLOCK_STEP } else { COUNTER_GAP };
        let last_token = known + COUNTER_GAP + steps.saturating_sub(1) * step;
        self.force_recovery(Recovery::Survivor, last_token, now_us);
    }

    /// Recovers a ledger that was saved at `saved_us`. Both times are in Unix µs.
    /// `last_known_token` is the highest token known to have been issued, or 0.
    pub fn recover_snapshot(&mut self, last_known_token: u64, saved_us: u64, now_us: u64) {
        let recovery = Recovery::Snapshot { saved_us, now_us };
        let last_token = recovery.advance(self.common.last_token);
        self.force_recovery(recovery, last_token.max(last_known_token + COUNTER_GAP), now_us);
    }

    fn force_recovery(&mut self, recovery: Recovery, last_token: u64, now_us: u64) {
        self.common.set_wall_clock(self.clock.now(), now_us / 1_000);
        self.generation += 1;
        self.common.last_token = last_token;
        self.sessions.serial += SESSION_GAP;
        let tick_ms = self.common.floors.tick_ms.max(recovery.tick_floor_ms());
        self.common.floors = RecoveryFloors { token: Token(last_token), tick_ms };
        // The lost entries may have renewed sessions at unknown times, so assume that every session
        // was renewed just now. The lock-delays that start below must then run in full. Reset the
        // clock's anchor (the timestamp from which it measures elapsed time). Otherwise the next
        // log entry would add the downtime to the ledger clock, and so shorten the lock-delays.
        self.clock.reset_anchor();
        let mut events = Vec::new();
        let mut executor = self.executor(None, &mut events);
        executor.close_all_sessions();
        executor.cx.recover_components(recovery);
    }

    /// Ensures that future tokens exceed any token that a lost ledger can have issued. `last` is
    /// the last known token of that ledger. Call this before granting anything.
    pub(crate) fn skip_lost_tokens(&mut self, last: u64) {
        // Capping `last` at 2^62 leaves headroom below 2^63, the upper bound on tokens.
        self.advance_tokens_past(Token(last.min(1 << 62) + COUNTER_GAP));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::RESTORED_TOKENS;
    use crate::ledger::Params;

    const HOUR_US: u64 = 3_600_000_000;
    /// 2027-01-15.
    const START_US: u64 = 1_800_000_000_000_000;

    fn restored_token(last_token: u64, known: u64, saved_us: u64, now_us: u64) -> u64 {
        let mut ledger = Ledger::new(Params::default());
        ledger.advance_tokens_past(Token(last_token));
        ledger.recover_snapshot(known, saved_us, now_us);
        ledger.last_token().0
    }

    #[test]
    fn restores_of_any_snapshots_in_any_order_issue_increasing_tokens() {
        // In each round, a restored cluster issues a million tokens per second for an hour. It then
        // saves a snapshot and is lost. Each base-4 digit of `choices` selects the snapshot to
        // restore in one round.
        for choices in 0..4usize.pow(4) {
            let (mut saved, mut highest) = (vec![(700, START_US)], 900);
            for round in 0..4 {
                let now_us = START_US + (round + 1) * (HOUR_US + 1);
                let (last_token, saved_us) = saved[(choices >> (2 * round) & 3) % saved.len()];
                let first = restored_token(last_token, 0, saved_us, now_us);
                assert!(first > highest && RESTORED_TOKENS.contains(&first), "{choices}, {round}");
                highest = first + HOUR_US;
                saved.push((highest, now_us + HOUR_US));
            }
        }
    }

    #[test]
    fn counter_ahead_of_the_clock_advances_by_the_snapshot_age() {
        let restored = |age_us| restored_token(1 << 60, 0, START_US, START_US + age_us);
        assert_eq!([1, 2].map(|n| restored(n * HOUR_US) - (1 << 60)), [HOUR_US, 2 * HOUR_US]);
    }

    #[test]
    fn known_token_applies_if_the_clock_is_behind() {
        let known = START_US + HOUR_US;
        assert_eq!(restored_token(700, known, START_US, 0), known + COUNTER_GAP);
    }
}
