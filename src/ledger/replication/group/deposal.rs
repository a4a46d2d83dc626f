//! The *deposal* of a primary that still holds its lease, because it cannot serve or because an
//! operator asks for it.
//!
//! The ledger first counts the replicas' last reports, to see whether another replica could win. It
//! then revokes the lease. The election opens only once the lease is free, and waits out the
//! replicas' promises. The old primary's gate has thus closed by its end, whether or not that
//! primary cooperates.

use super::tally::ElectionTally;
use crate::base::Token;
use crate::ledger::replication::change::TableChange;
use crate::ledger::replication::op::ChangeResult;
use crate::ledger::replication::permissions::NOT_PERMITTED;
use crate::ledger::replication::{
    FailureKind, GroupId, GroupPhase, GroupProgress, GroupRow, OperatorChoice,
    ReplicationRejection, cost,
};

impl TableChange<'_> {
    /// Returns the last reports of the replicas that could report in an election now, other than
    /// the primary.
    fn survivors<'a>(
        &'a self,
        group: &'a GroupRow,
        progress: &'a GroupProgress,
    ) -> ElectionTally<'a> {
        if group.phase == GroupPhase::Electing {
            return ElectionTally::new(self.table(), group, progress);
        }
        ElectionTally::of_last_reports(self.table(), group, progress, |replica| {
            !group.is_last_primary(&replica.node)
                && replica.session.is_some()
                && self.in_contact_until(group, &replica.node).is_some()
                && self.table().can_report(group, &replica.node)
        })
    }

    /// Deposes a primary that cannot serve, if that loses no more than the group's mode allows.
    pub(crate) fn step_down(&mut self, mut group: GroupRow) -> ChangeResult {
        if group.primary_fault.is_none() || !group.may_replace_primary(self.now) {
            return Err(ReplicationRejection::Stale);
        }
        let progress = self.progress(group.id).clone();
        if self.survivors(&group, &progress).count_regular().is_err() {
            return Err(ReplicationRejection::NoSuccessor);
        }
        group.back_off(self.now);
        self.depose(group)
    }

    /// Deposes a primary that has lost its permission, if another replica can take over. An ACL
    /// that excludes all of a group's servers by mistake thus leaves the primary in place.
    pub(crate) fn depose_forbidden_primary(&mut self, id: GroupId) {
        if self.replication.backlog.has_outdated_permissions() {
            return;
        }
        let table = self.table();
        let is_due = |group: &&GroupRow| {
            !group.is_paused
                && group.incumbent().is_some_and(|primary| table.is_forbidden(group, &primary.node))
        };
        let Some(mut group) = table.groups.get(&id).filter(is_due).cloned() else { return };
        self.spend(cost::tally(&group));
        let progress = self.progress(id).clone();
        if self.survivors(&group, &progress).count_regular().is_ok() {
            group.primary_fault = Some(NOT_PERMITTED.to_owned());
            _ = self.depose(group);
        }
    }

    /// Deposes the primary of `epoch` for an operator.
    pub(crate) fn fail_over(
        &mut self,
        name: &str,
        to: Option<&String>,
        epoch: Token,
    ) -> ChangeResult {
        let mut group = self.find_group(name)?;
        if group.epoch().ok_or(ReplicationRejection::NoPrimary)? != epoch {
            // A retry must not depose the successor.
            return Ok(self.done());
        }
        if let Some(node) = to {
            group.replica(node).ok_or(ReplicationRejection::NoReplica)?;
            if group.is_last_primary(node) {
                return Err(ReplicationRejection::IsPrimary);
            }
            if !self.table().is_eligible(&group, node) && !self.is_forced {
                return Err(ReplicationRejection::NotEligible);
            }
        }
        let mut choice = OperatorChoice::Failover { to: to.cloned(), is_forced: self.is_forced };
        if group.choice.as_ref() == Some(&choice) && !self.is_forced {
            return Ok(self.done());
        }
        if matches!(group.phase, GroupPhase::Elected(_)) {
            return Err(ReplicationRejection::NoPrimary);
        }
        group.record_primary_failure(FailureKind::Deposed, self.now);
        // Count as if the command were forced, to see whether `to` can win at all.
        group.choice = Some(OperatorChoice::Failover { to: to.cloned(), is_forced: true });
        let progress = self.progress(group.id).clone();
        let survivors = self.survivors(&group, &progress);
        let winner = survivors.count_regular().ok().map(|(winner, _)| &winner.replica.node);
        let can_win = winner.is_some_and(|winner| to.is_none_or(|node| node == winner));
        if !self.is_forced {
            if !can_win {
                return Err(ReplicationRejection::NoSuccessor);
            }
            // Reports are not simultaneous, so a small difference between them means nothing.
            let tolerance = 2 * group.settings.report_interval();
            let is_behind = |node: &String| {
                survivors.better_copy(node).is_some()
                    && progress.lag(&group, node, self.now) > Some(tolerance)
            };
            if to.is_some_and(is_behind) {
                return Err(ReplicationRejection::BetterCopy);
            }
        } else if !can_win {
            let chosen = to.map_or_else(|| survivors.best_copy(), |node| survivors.reporter(node));
            let chosen = chosen.ok_or(ReplicationRejection::NoSuccessor)?;
            if to.is_none() {
                choice =
                    OperatorChoice::Primary { node: chosen.replica.node.clone(), is_forced: true };
            }
        }
        group.choice = Some(choice);
        self.depose(group)
    }

    pub(super) fn depose(&mut self, mut group: GroupRow) -> ChangeResult {
        let id = group.id;
        group.revoke();
        self.revoke_lock(&group);
        self.put_group(group);
        self.evaluate_election(id);
        Ok(self.done())
    }

    pub(crate) fn set_paused(&mut self, name: &str, is_paused: bool) -> ChangeResult {
        let group = self.find_group(name)?;
        if group.is_paused != is_paused {
            self.put_group(GroupRow { is_paused, ..group });
            self.evaluate_election(group.id);
        }
        Ok(self.done())
    }
}
