//! Predicts whom an operator's command would elect, and what that would lose. The predictions use
//! the election's own tally, so that the status suggests only commands that the ledger accepts.

use std::time::Duration;

use super::epochs::LogRank;
use super::tally::{ElectionTally, Reporter};
use crate::ledger::replication::{
    ElectionRule, GroupProgress, GroupReplica, GroupRow, LogPosition, PromiseUse, ReplicationTable,
};

/// The writes that the election of a replica would lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedLoss {
    /// At most the acknowledged writes of this long.
    Bounded(Duration),
    /// Any write beyond the replica's part of the last primary's log. There may be none.
    After {
        /// The end of that part.
        kept: LogPosition,
        /// The furthest position that the log is known to have reached.
        reached: LogPosition,
        /// True if the primary could serve during an outage, of which the ledger knows nothing.
        had_failsafe: bool,
    },
    /// The replica has no data.
    Everything,
    /// The group is new, so the replica's data replaces whatever the others have.
    OtherCopies,
    /// The replica's log cannot be compared with the last primary's.
    Unknown,
}

/// The best replica that an operator can elect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suggestion {
    /// Name of the replica.
    pub node: String,
    /// What its election would lose.
    pub loss: ExpectedLoss,
    /// The replicas that may have a better copy. If there are any, the command must be forced.
    pub overridden: Vec<String>,
}

impl Suggestion {
    fn new(
        group: &GroupRow,
        progress: &GroupProgress,
        reporter: &Reporter<'_>,
        bound: Option<Duration>,
    ) -> Suggestion {
        let loss = match (bound, reporter.rank) {
            _ if group.last_promotion.is_none() => ExpectedLoss::OtherCopies,
            (Some(bound), _) => ExpectedLoss::Bounded(bound),
            (None, LogRank::Shares(kept)) => {
                let known =
                    [progress.floor, progress.primary_position, progress.epochs.last_write()];
                ExpectedLoss::After {
                    kept,
                    reached: known.into_iter().flatten().fold(kept, Ord::max),
                    had_failsafe: group.promise_use() != PromiseUse::Unused,
                }
            }
            (None, LogRank::Empty) => ExpectedLoss::Everything,
            (None, _) => ExpectedLoss::Unknown,
        };
        Suggestion { node: reporter.replica.node.clone(), loss, overridden: Vec::new() }
    }
}

impl ReplicationTable {
    /// Returns the replica to name in an election that is blocked, or whose winner has failed
    /// before. Returns `None` in any other election, or if no replica can be named yet.
    pub fn choice_in_election(
        &self,
        group: &GroupRow,
        progress: &GroupProgress,
    ) -> Option<Suggestion> {
        let tally = ElectionTally::new(self, group, progress);
        let is_untried = |replica: &GroupReplica| {
            tally.reporter(&replica.node).is_some()
                && !group.has_failed(&replica.node)
                && self.unhealthy(group, &replica.node).is_none()
        };
        let is_blocked = match tally.count(false) {
            Ok((winner, _)) => group.has_failed(&winner.replica.node),
            Err(_) => !group.may_be_promised(progress),
        };
        if !is_blocked {
            return None;
        }
        let best = ElectionTally::of_last_reports(self, group, progress, is_untried).best_copy()?;
        let copies = tally.copies_at_stake();
        let better = copies.better_copy(&best.replica.node).map(|better| better.replica);
        let silent = copies.silent().filter(|replica| tally.is_at_stake(replica));
        let overridden = better.into_iter().chain(silent).map(|r| r.node.clone()).collect();
        let bound = tally.result(ElectionRule::Operator, &best).max_loss;
        Some(Suggestion { overridden, ..Suggestion::new(group, progress, &best, bound) })
    }

    /// Returns the winner of a paused group's election once the group is resumed.
    pub fn choice_after_resume(
        &self,
        group: &GroupRow,
        progress: &GroupProgress,
    ) -> Option<Suggestion> {
        let resumed = GroupRow { is_paused: false, ..group.clone() };
        let (winner, result) = ElectionTally::new(self, &resumed, progress).count(false).ok()?;
        Some(Suggestion::new(group, progress, &winner, result.max_loss))
    }

    /// Returns the best healthy replica for a failover of a primary that holds its lease.
    pub fn choice_for_failover(
        &self,
        group: &GroupRow,
        progress: &GroupProgress,
    ) -> Option<Suggestion> {
        let others = ElectionTally::of_last_reports(self, group, progress, |replica| {
            replica.session.is_some()
                && !group.is_last_primary(&replica.node)
                && self.can_report(group, &replica.node)
                && self.unhealthy(group, &replica.node).is_none()
        });
        let best = others.best_copy()?;
        let bound = others.result(ElectionRule::Operator, &best).max_loss;
        Some(Suggestion::new(group, progress, &best, bound))
    }
}
