//! The waits of an election that already has a winner. `tally` decides who wins.
//!
//! No wait is needed for safety: the winner has what the group's mode promises. Each may save
//! writes beyond that promise, find a better primary, or prevent a needless election. Each has a
//! deadline, and the election ends at the latest of them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::tally::{ElectionTally, Reporter};
use crate::base::LedgerTime;
use crate::base::tagged::{self, Decode, Encode};
use crate::base::text::format_duration;
use crate::ledger::replication::change::TableChange;
use crate::ledger::replication::{
    ElectionResult, ElectionRule, GroupProgress, GroupReplica, GroupRow, ReplicationMode,
};

/// How long an election that has enough reports waits for the remaining ones.
pub const REPORT_WAIT: Duration = Duration::from_millis(200);
/// How long it waits for a replica that is in contact and may be a better primary, unless the lease
/// TTL is longer.
const BETTER_REPLICA_WAIT: Duration = Duration::from_secs(10);
/// How long an election that may lose writes waits for the last primary's fault to end.
const RECOVERY_WAIT: Duration = Duration::from_millis(500);

/// Why an election that has a winner continues. `PendingElection` says what each wait protects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) enum ElectionWait {
    #[n(0)]
    RemainingReports,
    #[n(1)]
    Majority,
    #[n(2)]
    SentRecords,
    #[n(3)]
    FaultRecovery,
    #[n(4)]
    FurtherLog,
    #[n(5)]
    SuspendedPrimary,
    #[n(6)]
    SoundReplica,
    #[n(7)]
    FailoverTarget,
    #[n(8)]
    Retry,
    #[n(9)]
    ExitBackoff,
}

impl ElectionWait {
    pub(crate) const ALL: [ElectionWait; 10] = [
        ElectionWait::RemainingReports,
        ElectionWait::Majority,
        ElectionWait::SentRecords,
        ElectionWait::FaultRecovery,
        ElectionWait::FurtherLog,
        ElectionWait::SuspendedPrimary,
        ElectionWait::SoundReplica,
        ElectionWait::FailoverTarget,
        ElectionWait::Retry,
        ElectionWait::ExitBackoff,
    ];

    /// Returns the name in the status, the history and the reference.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            ElectionWait::RemainingReports => "remaining_reports",
            ElectionWait::Majority => "majority",
            ElectionWait::SentRecords => "sent_records",
            ElectionWait::FaultRecovery => "fault_recovery",
            ElectionWait::FurtherLog => "further_log",
            ElectionWait::SuspendedPrimary => "suspended_primary",
            ElectionWait::SoundReplica => "sound_replica",
            ElectionWait::FailoverTarget => "failover_target",
            ElectionWait::Retry => "retry",
            ElectionWait::ExitBackoff => "exit_backoff",
        }
    }
}

#[cfg(test)]
thread_local! {
    /// The wait that a scenario goes without, to show what it protects.
    pub(crate) static WAIVED_WAIT: std::cell::Cell<Option<ElectionWait>> =
        const { std::cell::Cell::new(None) };
}

/// How long each wait has held a group's elections since its last promotion.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct WaitTimes {
    /// The wait that holds the election now, and since when.
    #[cbor(n(0), decode_with = "tagged::optional")]
    current: Option<(ElectionWait, LedgerTime)>,
    #[n(1)]
    totals: BTreeMap<ElectionWait, Duration>,
}

impl WaitTimes {
    /// Ends the current wait, and starts `next`.
    pub(super) fn switch(&mut self, next: Option<ElectionWait>, now: LedgerTime) {
        if let Some((wait, since)) = self.current {
            *self.totals.entry(wait).or_default() += now - since;
        }
        self.current = next.map(|wait| (wait, now));
    }

    /// Returns the wait that has held the elections longest.
    pub(crate) fn longest(&self, now: LedgerTime) -> Option<LongestWait> {
        let mut times = self.clone();
        times.switch(None, now);
        let (wait, time) = times.totals.into_iter().max_by_key(|(_, time)| *time)?;
        (!time.is_zero()).then_some(LongestWait { wait, time })
    }
}

/// Formats the result of [`WaitTimes::longest`] for an operator.
pub(crate) struct LongestWait {
    wait: ElectionWait,
    time: Duration,
}

impl fmt::Display for LongestWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "longest wait: {} ({})", self.wait.as_str(), format_duration(self.time))
    }
}

/// An election whose reports determine a winner.
pub(super) struct PendingElection<'a> {
    pub(super) change: &'a TableChange<'a>,
    pub(super) group: &'a GroupRow,
    pub(super) progress: &'a GroupProgress,
    pub(super) tally: &'a ElectionTally<'a>,
    pub(super) winner: &'a Reporter<'a>,
    pub(super) result: ElectionResult,
}

impl PendingElection<'_> {
    /// Returns the wait that ends last, and its end, unless all have ended. A report can end it
    /// earlier.
    pub(super) fn last_wait(&self) -> Option<(ElectionWait, LedgerTime)> {
        let ends = ElectionWait::ALL.into_iter().filter_map(|wait| Some((wait, self.end(wait)?)));
        ends.max_by_key(|(_, end)| *end).filter(|(_, end)| *end > self.change.now)
    }

    fn end(&self, wait: ElectionWait) -> Option<LedgerTime> {
        #[cfg(test)]
        if WAIVED_WAIT.get() == Some(wait) {
            return None;
        }
        match wait {
            ElectionWait::RemainingReports => self.remaining_reports(),
            ElectionWait::Majority => self.majority(),
            ElectionWait::SentRecords => self.sent_records(),
            ElectionWait::FaultRecovery => self.fault_recovery(),
            ElectionWait::FurtherLog => self.further_log(),
            ElectionWait::SuspendedPrimary => self.suspended_primary(),
            ElectionWait::SoundReplica => self.sound_replica(),
            ElectionWait::FailoverTarget => self.failover_target(),
            ElectionWait::Retry => self.retry(),
            ElectionWait::ExitBackoff => self.exit_backoff(),
        }
    }

    /// Reports do not arrive at once, and the first need not be from the best primary.
    fn remaining_reports(&self) -> Option<LedgerTime> {
        // In `sync` mode, a primary that has failed has no write that the winner needs.
        let is_written_off = |replica: &GroupReplica| {
            self.group.is_last_primary(&replica.node)
                && !self.is_returning_primary(replica)
                && self.group.settings.mode == ReplicationMode::Sync
        };
        let is_awaited = self.tally.silent().any(|r| r.session.is_some() && !is_written_off(r));
        is_awaited.then(|| self.since() + REPORT_WAIT)
    }

    /// A replica that is restarting may have a write that a majority has confirmed.
    fn majority(&self) -> Option<LedgerTime> {
        let is_awaited = self.risks_confirmed_writes()
            && !self.tally.covers_majorities(self.winner)
            && self.tally.silent().next().is_some();
        is_awaited.then(|| self.since() + self.group.settings.lease_ttl)
    }

    /// A proof of exit must lose no more than the end of the lease would have. Until then, replicas
    /// may apply what the primary had sent, and the primary may restart with what it had not.
    fn sent_records(&self) -> Option<LedgerTime> {
        let until = self.group.applying_until()?;
        let written = self.progress.history.last().map(|(_, end)| self.progress.epochs.trim(end));
        let has_backlog = written.is_some_and(|end| !self.winner.rank.reaches(end));
        let may_report = |replica: &GroupReplica| {
            replica.session.is_some() || has_backlog && self.group.is_last_primary(&replica.node)
        };
        let is_awaited = self.tally.silent().any(|replica| replica.in_sync && may_report(replica));
        is_awaited.then(|| until + REPORT_WAIT)
    }

    /// If all servers share a fault, they recover at about the same time, but in any order. The
    /// last primary then still has the writes that another winner would lose.
    fn fault_recovery(&self) -> Option<LedgerTime> {
        let primary = self.group.replica(self.group.last_primary()?)?;
        let is_awaited = self.group.primary_fault.is_some()
            && primary.session.is_some()
            && self.result.max_loss != Some(Duration::ZERO);
        is_awaited.then(|| self.since() + RECOVERY_WAIT)
    }

    /// A replica that is slow to detach may have a write that a majority has confirmed.
    fn further_log(&self) -> Option<LedgerTime> {
        self.wait_for(|replica| {
            let last_known = self.progress.last_known(&replica.node);
            let last_rank = last_known.map(|position| self.progress.rank(&replica.node, position));
            let may_have_more = replica.is_proven() || last_rank > Some(self.winner.rank);
            self.risks_confirmed_writes() && may_have_more
        })
    }

    /// A primary that has only lost its lease has every write, and its clients need not move.
    fn suspended_primary(&self) -> Option<LedgerTime> {
        let (group, progress) = (self.group, self.progress);
        let is_slow = |node: &str| progress.replicas.get(node).is_some_and(|r| r.is_ledger_slow);
        self.wait_for(|replica| {
            self.is_returning_primary(replica)
                && progress.vacant_since.is_some()
                && group.last_promotion.as_ref().is_some_and(|promotion| !promotion.is_revoked)
                && group.failure_kind(&replica.node).is_none()
                // With a slower connection than the winner's, it would only lose the lease again.
                && (!is_slow(&replica.node) || is_slow(&self.winner.replica.node))
                && self.change.table().can_take_over(group, replica)
        })
    }

    /// A winner that has failed would probably fail again, and cost another election.
    fn sound_replica(&self) -> Option<LedgerTime> {
        self.wait_for(|replica| {
            let is_named = self.group.named_primary() == Some(&replica.node);
            self.group.is_suspect(&self.winner.replica.node) && (replica.in_sync || is_named)
        })
    }

    /// An operator has asked for this replica.
    fn failover_target(&self) -> Option<LedgerTime> {
        self.wait_for(|replica| self.group.failover_target() == Some(&replica.node))
    }

    /// A winner that keeps failing would otherwise cause elections without a pause. The wait counts
    /// from the latest failure in the group, because all servers may share the fault.
    fn retry(&self) -> Option<LedgerTime> {
        let (group, winner) = (self.group, &self.winner.replica.node);
        let has_failed = group.failure_kind(winner).is_some() && group.is_suspect(winner);
        let latest = group.replicas.iter().filter_map(|replica| Some(replica.failure?.at)).max()?;
        has_failed.then(|| latest + group.settings.lease_ttl)
    }

    /// If a primary exits just after a failover, a client may be retrying a fatal request. That
    /// would kill the last server before the first has recovered.
    fn exit_backoff(&self) -> Option<LedgerTime> {
        let promotion = self.group.last_promotion.as_ref().filter(|p| p.exit_deadline.is_some())?;
        let vacant_since = self.progress.vacant_since?;
        let lifetime = vacant_since - *self.progress.events.failovers.first()?;
        let is_short_lived = lifetime < promotion.lease_ttl;
        is_short_lived.then(|| vacant_since + promotion.lease_ttl)
    }

    /// Returns since when the election has had a winner.
    fn since(&self) -> LedgerTime {
        self.progress.enough_since.unwrap_or(self.change.now)
    }

    fn risks_confirmed_writes(&self) -> bool {
        self.result.rule == ElectionRule::Regular && !self.result.keeps_confirmed_writes
    }

    /// Returns the end of a wait for the silent replicas that `is_better` selects. It lasts only
    /// while one of them is in contact, and has not failed.
    fn wait_for(&self, is_better: impl Fn(&GroupReplica) -> bool) -> Option<LedgerTime> {
        let group = self.group;
        let awaited = self.tally.silent().filter(|replica| {
            is_better(replica) && !group.is_suspect(&replica.node) && replica.session.is_some()
        });
        let end = awaited.filter_map(|r| self.change.in_contact_until(group, &r.node)).max()?;
        Some(end.min(self.since() + BETTER_REPLICA_WAIT.max(group.settings.lease_ttl)))
    }

    /// Returns whether a replica is the last primary, has not failed, and has been heard from since
    /// its lease has lapsed.
    fn is_returning_primary(&self, replica: &GroupReplica) -> bool {
        let (group, progress) = (self.group, self.progress);
        if !group.is_last_primary(&replica.node) || group.is_suspect(&replica.node) {
            return false;
        }
        let reported_at = progress.replicas.get(&replica.node).map(|report| report.reported_at);
        let renewed_at = replica.session.and_then(|session| self.change.renewed_at(session));
        // Any earlier renewal would have kept the lease.
        let kept_until =
            renewed_at.zip(group.last_promotion.as_ref()).map(|(at, p)| at + p.lease_ttl);
        reported_at >= progress.vacant_since || kept_until > progress.vacant_since
    }
}
