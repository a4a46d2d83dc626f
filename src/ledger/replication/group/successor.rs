//! The target of a switchover, for a primary that must leave, a command that names no target and
//! the rebalancer. Among replicas with the same data, elections use the same ranking.

use std::cmp::Reverse;
use std::time::Duration;

use crate::base::LedgerTime;
use crate::ledger::replication::{
    GroupReplica, GroupRow, LogPosition, Migration, MigrationStep, ReplicaFailure, ReplicationTable,
};

/// How far a replica is, as well as the caller knows it.
#[derive(Clone, Copy, Debug, Default)]
pub struct CatchUp {
    /// Age of the oldest write that the replica lacks, or has not applied.
    pub lag: Duration,
    /// The end of its log.
    pub position: Option<LogPosition>,
}

/// What speaks against a successor, in ascending order of weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Drawback {
    /// It may need long to catch up.
    Behind,
    /// It is being removed from the group.
    Departing,
    /// The switchover would probably fail, so only an operator tries it.
    Unlikely,
}

impl ReplicationTable {
    /// Returns the greatest drawback of a [primary candidate](Self::is_primary_candidate).
    pub fn drawback(
        &self,
        group: &GroupRow,
        replica: &GroupReplica,
        lag: Duration,
        now: LedgerTime,
    ) -> Option<Drawback> {
        let failure = replica.recent_failure(now);
        let departing = self.replica_migration(group.id).and_then(Migration::departing);
        if failure.is_some_and(|failure| failure.kind.delays_switchover())
            || !self.can_report(group, &replica.node)
        {
            Some(Drawback::Unlikely)
        } else if departing == Some(&replica.node) {
            Some(Drawback::Departing)
        } else if !replica.is_proven() || replica.is_link_down || lag > group.lag_limit() / 2 {
            Some(Drawback::Behind)
        } else {
            None
        }
    }

    /// Returns a key by which the best primary sorts last, among replicas whose data is as good.
    /// `failure` is [`GroupRow::ranked_failure`].
    pub(super) fn suitability(
        &self,
        group: &GroupRow,
        replica: &GroupReplica,
        failure: Option<ReplicaFailure>,
    ) -> impl Ord + use<> {
        let node = replica.node.as_str();
        // The role of a replica that is being replaced goes to its replacement.
        let replacement = self.replica_migration(group.id).and_then(|row| match row.step {
            MigrationStep::Replace => row.replica_change()?.added(),
            MigrationStep::Rollback => row.replica_change()?.removed(),
            _ => None,
        });
        (
            Reverse(failure.filter(|failure| failure.kind.loses_ties()).map(|failure| failure.at)),
            replica.is_ready(),
            self.is_available(group, node),
            group.is_last_primary(node) && replica.is_proven(),
            replacement == Some(node),
            self.priority(group, node),
        )
    }

    /// Returns the best target of a switchover, and its drawback. `needs_ready` is true if the
    /// caller would wait for a replica that is not [ready](GroupReplica::is_ready).
    pub fn choose_successor<'a>(
        &self,
        group: &'a GroupRow,
        now: LedgerTime,
        needs_ready: bool,
        catch_up: impl Fn(&GroupReplica) -> CatchUp,
    ) -> Option<(&'a GroupReplica, Option<Drawback>)> {
        group
            .others()
            .filter(|replica| self.is_primary_candidate(group, replica))
            .map(|replica| (replica, self.drawback(group, replica, catch_up(replica).lag, now)))
            .min_by_key(|(replica, drawback)| {
                let node = replica.node.as_str();
                let roles = self.groups_of(node).filter(|other| other.is_served_by(node)).count();
                let suitability =
                    self.suitability(group, replica, group.ranked_failure(replica, now));
                let is_unlikely = *drawback == Some(Drawback::Unlikely);
                let obstacles = (is_unlikely, needs_ready && !replica.is_ready(), *drawback);
                (obstacles, Reverse(suitability), roles, Reverse(catch_up(replica).position))
            })
    }
}
