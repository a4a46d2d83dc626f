//! The one policy for the target of a switchover. A primary that must leave, a command that names
//! no target and the rebalancer all use it. `tally` has the policy for elections.

use std::cmp::Reverse;
use std::time::Duration;

use crate::base::LedgerTime;
use crate::ledger::replication::{
    GroupReplica, GroupRow, LogPosition, Migration, MigrationStep, ReplicationTable,
};

/// How far a replica is, as well as the caller knows it.
#[derive(Clone, Copy, Debug, Default)]
pub struct CatchUp {
    /// Age of the oldest write that the replica lacks.
    pub lag: Duration,
    /// The end of its log.
    pub position: Option<LogPosition>,
}

/// What speaks against a successor, in ascending order of weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Drawback {
    /// It has recently lost the primary role.
    FailedAsPrimary,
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
        } else if failure.is_some() {
            Some(Drawback::FailedAsPrimary)
        } else {
            None
        }
    }

    /// Returns the best target of a switchover, and its drawback.
    pub fn choose_successor<'a>(
        &self,
        group: &'a GroupRow,
        now: LedgerTime,
        catch_up: impl Fn(&GroupReplica) -> CatchUp,
    ) -> Option<(&'a GroupReplica, Option<Drawback>)> {
        // The role of a replica that is being replaced goes to its replacement.
        let replacement = self.replica_migration(group.id).and_then(|row| match row.step {
            MigrationStep::Replace => row.replica_change()?.added(),
            MigrationStep::Rollback => row.replica_change()?.removed(),
            _ => None,
        });
        group
            .others()
            .filter(|replica| self.is_primary_candidate(group, replica))
            .map(|replica| (replica, self.drawback(group, replica, catch_up(replica).lag, now)))
            .min_by_key(|(replica, drawback)| {
                let node = replica.node.as_str();
                let roles = self.groups_of(node).filter(|other| other.is_served_by(node)).count();
                (
                    *drawback,
                    replica.recent_failure(now).is_some(),
                    Some(node) != replacement,
                    Reverse(self.priority(group, node)),
                    roles,
                    Reverse(catch_up(replica).position),
                )
            })
    }
}
