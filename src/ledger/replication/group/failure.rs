//! [`ReplicaFailure`]: the one record of whether a replica has failed. Elections, switchovers and
//! the rebalancer all read it.

use std::time::Duration;

use crate::base::tagged::{Decode, Encode};
use crate::base::{LedgerTime, Token};
use crate::ledger::replication::{GroupReplica, GroupRow};

/// How long a failure counts.
const FAILURE_MEMORY: Duration = Duration::from_secs(60);
/// The same for [`FailureKind::SlowCatchUp`], whose cause may just as well be the primary.
const CATCH_UP_MEMORY: Duration = Duration::from_secs(10);
/// The least time between two replacements of a primary that cannot serve.
pub(super) const BACKOFF: Duration = Duration::from_secs(30);

/// How a replica has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum FailureKind {
    /// A switchover to it was cancelled.
    #[n(0)]
    SlowCatchUp,
    /// It was chosen and was not promoted, for a cause that may be transient.
    #[n(1)]
    MissedPromotion,
    /// It has crashed as primary, or has left that role for a fault that may have ended.
    #[n(2)]
    Interrupted,
    /// An operator has deposed it.
    #[n(3)]
    Deposed,
    /// Its host could not be the primary, this many times in a row.
    #[n(4)]
    Unable(#[n(0)] u32),
}

impl FailureKind {
    /// Returns whether a switchover to the replica would probably fail too.
    pub(crate) fn delays_switchover(self) -> bool {
        !matches!(self, FailureKind::Interrupted | FailureKind::Deposed)
    }

    /// Returns whether another replica with the same data is the better primary.
    pub(crate) fn loses_ties(self) -> bool {
        !matches!(self, FailureKind::SlowCatchUp | FailureKind::MissedPromotion)
    }
}

/// A replica's latest failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ReplicaFailure {
    /// What has happened.
    #[n(0)]
    pub kind: FailureKind,
    /// Its ledger time.
    #[n(1)]
    pub at: LedgerTime,
    /// The group's epoch at that time.
    #[n(2)]
    pub epoch: Option<Token>,
}

impl GroupReplica {
    /// Returns [`GroupReplica::failure`], unless that is too long ago to matter.
    pub fn recent_failure(&self, now: LedgerTime) -> Option<ReplicaFailure> {
        let failure = self.failure?;
        let is_catch_up = failure.kind == FailureKind::SlowCatchUp;
        let memory = if is_catch_up { CATCH_UP_MEMORY } else { FAILURE_MEMORY };
        (now - failure.at < memory).then_some(failure)
    }
}

impl GroupRow {
    /// Delays the next replacement. A fault that all servers share would otherwise move the primary
    /// role as often as it shows.
    pub(super) fn back_off(&mut self, now: LedgerTime) {
        self.backoff_until = Some(now + BACKOFF);
    }

    /// Returns the failure that ranks a replica as the next primary. After a fault it must outlast
    /// a turn of every replica, or the servers that cannot serve would take turns forever.
    pub fn ranked_failure(&self, of: &GroupReplica, now: LedgerTime) -> Option<ReplicaFailure> {
        let turn = 2 * (BACKOFF + self.settings.failure_timeout);
        let turns = if self.primary_fault.is_some() { self.replicas.len() as u32 } else { 0 };
        let memory = turn.saturating_mul(turns);
        of.failure.filter(|failure| now - failure.at < memory).or(of.recent_failure(now))
    }

    /// Returns how a replica has failed since the last promotion.
    pub(super) fn failure_kind(&self, node: &str) -> Option<FailureKind> {
        let failure = self.replica(node)?.failure?;
        (failure.epoch == self.epoch()).then_some(failure.kind)
    }

    /// Returns whether a replica wins the current election only if no other can.
    pub fn has_failed(&self, node: &str) -> bool {
        matches!(self.failure_kind(node), Some(FailureKind::Deposed | FailureKind::Unable(_)))
    }

    /// Returns whether a replica has failed, or is the primary whose fault has caused the election.
    pub(super) fn is_suspect(&self, node: &str) -> bool {
        self.has_failed(node) || self.is_last_primary(node) && self.primary_fault.is_some()
    }

    pub(crate) fn record_failure(&mut self, node: &str, kind: FailureKind, at: LedgerTime) {
        let epoch = self.epoch();
        if let Some(replica) = self.replica_mut(node) {
            replica.failure = Some(ReplicaFailure { kind, at, epoch });
        }
    }

    /// Records that a former primary no longer has the fault that it has reported.
    pub(super) fn record_end_of_fault(&mut self, node: &str) {
        if let Some(failure) = self.replica_mut(node).and_then(|replica| replica.failure.as_mut())
            && failure.kind == FailureKind::Unable(1)
        {
            failure.kind = FailureKind::Interrupted;
        }
    }

    /// Records a failure of the last primary, unless it has already failed.
    pub(super) fn record_primary_failure(&mut self, kind: FailureKind, at: LedgerTime) {
        if let Some(node) = self.last_primary().map(str::to_owned)
            && !self.has_failed(&node)
        {
            self.record_failure(&node, kind, at);
        }
    }

    /// Records that `node`, which was chosen at `chosen_at`, has not been promoted.
    pub(super) fn record_missed_promotion(
        &mut self,
        node: &str,
        chosen_at: LedgerTime,
        now: LedgerTime,
    ) {
        let failed_at = self.replica(node).and_then(|replica| replica.failure).map(|f| f.at);
        let kind = match self.failure_kind(node) {
            // The winner has reported this failure itself.
            Some(FailureKind::Unable(_)) if failed_at >= Some(chosen_at) => return,
            Some(FailureKind::Unable(count)) => FailureKind::Unable(count.saturating_add(1)),
            Some(FailureKind::MissedPromotion | FailureKind::Deposed) => FailureKind::Unable(1),
            // Another winner may have fewer writes, so this one gets a second try.
            _ => FailureKind::MissedPromotion,
        };
        self.record_failure(node, kind, now);
    }
}
