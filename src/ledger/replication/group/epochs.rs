//! [`EpochHistory`]: where each epoch of a group began, as in Kafka's KIP-101.
//!
//! A higher epoch does not imply more data. A winner can write the first record of its epoch and
//! then fail, and a deposed primary can have records that its successor never received. The history
//! tells how much of the last primary's log such a log contains.
//!
//! Nor does a longer log, because hosts append records without client data, such as keep-alives.
//! Whenever an epoch's last client write is known, the history records it, and later records of
//! that epoch count for nothing.

use std::collections::VecDeque;

use crate::base::Token;
use crate::base::tagged::{self, Decode, Encode};
use crate::ledger::replication::{LogPosition, REPLICAS_MAX, ReplicaPosition};

/// Maximum number of promotions, and of abandoned promotions, in the history.
const EPOCHS_MAX: usize = 2 * REPLICAS_MAX;

/// How much of the last primary's log a replica has, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LogRank {
    Resyncing,
    Empty,
    /// The log ends at this position, in an epoch that the group never issued.
    Foreign(LogPosition),
    Unknown,
    /// The log ends at this position, and the history shows no record that the two logs share.
    Unrelated(LogPosition),
    /// The two logs are identical up to this position, their *branch point*.
    Shares(LogPosition),
}

impl LogRank {
    /// Returns whether the ledger knows exactly how much of the group's data the replica has.
    pub(crate) fn is_exact(self) -> bool {
        matches!(self, LogRank::Empty | LogRank::Unrelated(_) | LogRank::Shares(_))
    }

    pub(crate) fn has_data(self) -> bool {
        self > LogRank::Empty
    }

    /// Returns whether the log contains the last primary's log up to `position`.
    pub(crate) fn reaches(self, position: LogPosition) -> bool {
        self >= LogRank::Shares(position)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct PromotedEpoch {
    #[n(0)]
    epoch: Token,
    /// The end of the winner's log before its promotion, if that was known.
    #[cbor(n(1), decode_with = "tagged::optional")]
    start: Option<LogPosition>,
    /// A position that covers every client write, once the primary has drained its gate for good.
    /// It is in an earlier epoch if this one had no write.
    #[cbor(n(2), decode_with = "tagged::optional")]
    last_write: Option<LogPosition>,
}

/// The epochs that a winner may have received, but in which no gate has opened. The lock table
/// issues epochs without telling the group, so this is a range of fencing tokens.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
struct AbandonedEpochs {
    /// The last token that was issued before the winner was chosen.
    #[n(0)]
    after: Token,
    /// The last token of the range; `None` while the winner can still acquire the lease.
    #[n(1)]
    last: Option<Token>,
    /// What the winner had when it was chosen. Never a position in an abandoned epoch.
    #[n(2)]
    start: ReplicaPosition,
    /// The only node that can have records of these epochs, since the range also contains the
    /// epochs of other groups. `None` once such a log has won, because the replicas then copy it.
    #[n(3)]
    winner: Option<String>,
}

impl AbandonedEpochs {
    fn contains(&self, position: ReplicaPosition) -> bool {
        let Some(epoch) = position.epoch().map(Token) else { return false };
        epoch > self.after && self.last.is_none_or(|last| epoch <= last)
    }
}

/// The tokens that precede a group's first epoch, and that no log of the group can contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct SkippedEpochs {
    /// The highest epoch of the logs that the group has adopted.
    #[n(0)]
    after: Token,
    #[n(1)]
    last: Token,
}

/// The recent epochs of a group, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct EpochHistory {
    #[n(0)]
    promoted: VecDeque<PromotedEpoch>,
    #[n(1)]
    abandoned: VecDeque<AbandonedEpochs>,
    /// `None` before the first election, and after a forced recovery.
    #[cbor(n(2), decode_with = "tagged::optional")]
    skipped: Option<SkippedEpochs>,
}

impl EpochHistory {
    /// Returns false for a new group, and after a forced recovery.
    pub(crate) fn has_promotion(&self) -> bool {
        !self.promoted.is_empty()
    }

    /// Returns the position at which the oldest epoch of the history began.
    pub(crate) fn origin(&self) -> Option<LogPosition> {
        self.promoted.front()?.start
    }

    /// Returns [`PromotedEpoch::last_write`] of the last primary.
    pub(crate) fn last_write(&self) -> Option<LogPosition> {
        self.promoted.back()?.last_write
    }

    fn promotion(&self, epoch: u64) -> Option<&PromotedEpoch> {
        self.promoted.get(self.promoted.binary_search_by_key(&epoch, |entry| entry.epoch.0).ok()?)
    }

    /// Records that a new group starts above `last_token`, from logs with epochs up to `adopted`.
    pub(crate) fn start(&mut self, adopted: Token, last_token: Token) {
        self.skipped.get_or_insert(SkippedEpochs { after: adopted, last: last_token });
    }

    /// Records that the replica on `node`, at `position`, has been chosen as primary. `in_use` are
    /// the positions of all replicas, whose epochs must stay in the history.
    pub(crate) fn begin(
        &mut self,
        node: &str,
        position: ReplicaPosition,
        last_token: Token,
        in_use: &[ReplicaPosition],
    ) {
        let start = self.without_abandoned(node, position);
        if start != position
            && let Some(epochs) = self.abandoned.iter_mut().find(|epochs| epochs.contains(position))
        {
            epochs.winner = None;
        }
        let is_unused = |epochs: &AbandonedEpochs| !in_use.iter().any(|p| epochs.contains(*p));
        if self.abandoned.len() >= EPOCHS_MAX {
            let oldest = self.abandoned.iter().position(is_unused);
            debug_assert!(
                oldest.is_some(),
                "the history has more entries than a group has replicas"
            );
            self.abandoned.remove(oldest.unwrap_or_default());
        }
        self.abandoned.push_back(AbandonedEpochs {
            after: last_token,
            last: None,
            start,
            winner: Some(node.to_owned()),
        });
    }

    /// Records that the winner can receive no epoch after `last_token`. Returns its starting point.
    pub(crate) fn abandon(&mut self, last_token: Token) -> Option<LogPosition> {
        let open = self.abandoned.back_mut().filter(|epochs| epochs.last.is_none())?;
        let start = open.start.log();
        open.last = Some(last_token);
        if open.after >= last_token {
            self.abandoned.pop_back();
        }
        start
    }

    /// Records the winner's promotion. Returns the position at which `epoch` began.
    pub(crate) fn promote(&mut self, epoch: Token) -> Option<LogPosition> {
        // The winner may have lost an earlier lease in the middle of `promote`.
        let start = self.abandon(Token(epoch.0.saturating_sub(1)));
        if self.promoted.len() >= EPOCHS_MAX {
            self.promoted.pop_front();
        }
        self.promoted.push_back(PromotedEpoch { epoch, start, last_write: None });
        start
    }

    /// Records that the last primary takes no more writes, and that `written` covers them all.
    pub(crate) fn end_writes(&mut self, written: LogPosition, has_writes: bool) {
        // Logs from outside the history can have the same positions, but other data.
        let start = self.promoted.back().and_then(|current| current.start);
        let start = start.filter(|start| !has_writes && self.promotion(start.epoch).is_some());
        let last_write = self.trim(start.unwrap_or(written));
        if let Some(current) = self.promoted.back_mut() {
            current.last_write = Some(last_write);
        }
    }

    /// Returns `position` without the records that are known to follow its last client write.
    pub(crate) fn trim(&self, position: LogPosition) -> LogPosition {
        let last_write = self.promotion(position.epoch).and_then(|entry| entry.last_write);
        last_write.map_or(position, |last_write| position.min(last_write))
    }

    /// An abandoned epoch contains no client write, so it adds nothing to a log.
    fn without_abandoned(&self, node: &str, position: ReplicaPosition) -> ReplicaPosition {
        let abandoned = self.abandoned.iter().find(|epochs| epochs.contains(position));
        match abandoned {
            Some(epochs) if epochs.winner.as_deref().is_none_or(|winner| winner == node) => {
                epochs.start
            }
            _ => position,
        }
    }

    /// Returns the end of each epoch of a log, newest first.
    fn ancestry(&self, end: LogPosition) -> impl Iterator<Item = LogPosition> {
        std::iter::successors(Some(end), |end| {
            self.promotion(end.epoch)?.start.filter(|start| start.epoch < end.epoch)
        })
    }

    /// Like [`EpochHistory::compare`], but counts only the records up to the last client write.
    pub(crate) fn rank(&self, node: &str, position: ReplicaPosition) -> LogRank {
        match self.compare(node, position) {
            LogRank::Shares(shared) => LogRank::Shares(self.trim(shared)),
            rank => rank,
        }
    }

    /// Compares the log of `node` with the last primary's. Without a promotion, takes it at face
    /// value. Of a log without an offset, only the start of its epoch is certain.
    pub(crate) fn compare(&self, node: &str, position: ReplicaPosition) -> LogRank {
        let log = match self.without_abandoned(node, position) {
            ReplicaPosition::Resyncing => return LogRank::Resyncing,
            ReplicaPosition::Empty => return LogRank::Empty,
            ReplicaPosition::Unknown { epoch: None } => return LogRank::Unknown,
            ReplicaPosition::Unknown { epoch: Some(epoch) } => LogPosition { epoch, offset: 0 },
            ReplicaPosition::At(log) => log,
        };
        let (Some(oldest), Some(newest)) = (self.promoted.front(), self.promoted.back()) else {
            return LogRank::Shares(log);
        };
        let whole_log = LogPosition { epoch: newest.epoch.0, offset: u64::MAX };
        let mut primary = self.ancestry(whole_log).peekable();
        for own in self.ancestry(log) {
            while primary.next_if(|end| end.epoch > own.epoch).is_some() {}
            if let Some(shared) = primary.peek().filter(|end| end.epoch == own.epoch) {
                return LogRank::Shares(own.min(*shared));
            }
        }
        let is_issued = self.promotion(log.epoch).is_some();
        let is_skipped = self
            .skipped
            .is_some_and(|skipped| skipped.after.0 < log.epoch && log.epoch <= skipped.last.0);
        if is_issued || log.epoch < oldest.epoch.0 && !is_skipped {
            LogRank::Unrelated(log)
        } else {
            LogRank::Foreign(log)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::replication::ReplicaPosition::{At, Empty, Unknown};

    fn at(epoch: u64, offset: u64) -> LogPosition {
        LogPosition { epoch, offset }
    }

    fn promote(history: &mut EpochHistory, position: ReplicaPosition, epoch: u64) {
        history.begin("a", position, Token(epoch - 1), &[]);
        history.promote(Token(epoch));
    }

    #[test]
    fn diverged_log_ranks_at_its_branch_point_until_it_wins() {
        let mut history = EpochHistory::default();
        promote(&mut history, Empty, 3);
        promote(&mut history, At(at(3, 100)), 5);
        assert_eq!(history.rank("a", At(at(3, 120))), LogRank::Shares(at(3, 100)));
        assert_eq!(history.rank("a", At(at(5, 101))), LogRank::Shares(at(5, 101)));
        promote(&mut history, At(at(3, 120)), 7);
        assert_eq!(history.rank("a", At(at(3, 110))), LogRank::Shares(at(3, 110)));
        assert_eq!(history.rank("a", At(at(5, 999))), LogRank::Shares(at(3, 100)));
        for epoch in [4, 8] {
            assert_eq!(history.rank("a", At(at(epoch, 1))), LogRank::Foreign(at(epoch, 1)));
        }
    }

    #[test]
    fn records_after_the_last_write_add_nothing() {
        let mut history = EpochHistory::default();
        promote(&mut history, Empty, 3);
        assert_eq!(history.rank("a", At(at(3, 101))), LogRank::Shares(at(3, 101)));
        history.end_writes(at(3, 100), true);
        promote(&mut history, At(at(3, 102)), 5);
        history.end_writes(at(5, 103), false);
        for log in [at(3, 100), at(3, 101), at(3, 104), at(5, 110)] {
            assert_eq!(history.rank("a", At(log)), LogRank::Shares(at(3, 100)));
        }
        assert_eq!(history.rank("a", At(at(3, 99))), LogRank::Shares(at(3, 99)));
    }

    #[test]
    fn adopted_data_is_not_mistaken_for_other_data_at_its_position() {
        let mut history = EpochHistory::default();
        promote(&mut history, At(at(0, 100)), 3);
        history.end_writes(at(3, 101), false);
        assert!(history.rank("a", At(at(3, 101))) > history.rank("b", At(at(0, 500))));
    }

    #[test]
    fn failed_promotions_never_evict_an_epoch_that_a_replica_is_in() {
        let mut history = EpochHistory::default();
        promote(&mut history, Empty, 1);
        let stuck = At(at(2, 11));
        history.begin("a", At(at(1, 10)), Token(1), &[]);
        history.abandon(Token(2));
        let mut failing = Unknown { epoch: None };
        for epoch in 3..1_000 {
            history.begin("a", failing, Token(epoch - 1), &[stuck, failing]);
            history.abandon(Token(epoch));
            failing = At(at(epoch, epoch));
        }
        assert_eq!(history.abandoned.len(), EPOCHS_MAX);
        assert_eq!(history.rank("a", stuck), LogRank::Shares(at(1, 10)));
        assert_eq!(history.rank("b", stuck), LogRank::Foreign(at(2, 11)));
        assert_eq!(history.rank("a", failing), LogRank::Unknown);
    }

    #[test]
    fn epoch_below_the_first_is_foreign_unless_it_was_adopted() {
        let mut history = EpochHistory::default();
        history.start(Token(7), Token(99));
        (100..200).for_each(|epoch| promote(&mut history, At(at(7, 10)), epoch));
        for epoch in [0, 6, 100] {
            assert_eq!(history.rank("a", At(at(epoch, 1))), LogRank::Unrelated(at(epoch, 1)));
        }
        for epoch in [8, 99] {
            assert_eq!(history.rank("a", At(at(epoch, 1))), LogRank::Foreign(at(epoch, 1)));
        }
    }

    #[test]
    fn forgotten_epoch_proves_nothing() {
        let mut history = EpochHistory::default();
        (2..100).for_each(|epoch| promote(&mut history, At(at(1, 10)), epoch));
        assert_eq!(history.promoted.len(), EPOCHS_MAX);
        assert_eq!(history.rank("a", At(at(2, 11))), LogRank::Unrelated(at(2, 11)));
    }
}
