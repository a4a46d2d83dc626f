//! Commands that choose which copy of a group's data survives. Unless it is forced, such a command
//! is rejected if it would discard a better copy. The election repeats the check on fresh reports.

use super::epochs::LogRank;
use super::tally::{ElectionBlocker, ElectionTally};
use crate::ledger::replication::change::TableChange;
use crate::ledger::replication::op::ChangeResult;
use crate::ledger::replication::{
    GroupId, GroupPhase, GroupProgress, GroupRow, OperatorChoice, ReplicationRejection,
};

impl TableChange<'_> {
    /// Checks that the election of `node` would overwrite no better copy.
    pub(crate) fn check_choice(
        &self,
        group: &GroupRow,
        progress: &GroupProgress,
        node: &str,
    ) -> Result<(), ReplicationRejection> {
        let copies = ElectionTally::new(self.table(), group, progress).copies_at_stake();
        if copies.better_copy(node).is_some() && !self.is_forced {
            return Err(ReplicationRejection::BetterCopy);
        }
        Ok(())
    }

    /// Checks that a server that joins `group` has no log of which the group knows nothing.
    pub(crate) fn check_overwrite(
        &self,
        group: &GroupRow,
        node: &str,
    ) -> Result<(), ReplicationRejection> {
        let position = self.table().host(group, node).and_then(|host| host.position);
        if let Some(progress) = self.replication.progress.get(&group.id)
            && let Some(position) = position
            && !self.is_forced
        {
            let origin = progress.epochs.origin();
            let is_better = match (progress.epochs.compare(node, position), position.log()) {
                (LogRank::Foreign(_), _) => true,
                // Such as the primary that a restored snapshot did not know.
                (LogRank::Unrelated(_), log @ Some(_)) => log > origin,
                (LogRank::Shares(shared), log) => Some(shared) == origin && log > origin,
                _ => false,
            };
            if is_better {
                return Err(ReplicationRejection::BetterCopy);
            }
        }
        Ok(())
    }

    /// Checks that a group without a primary does not remove its best running copy.
    pub(crate) fn check_removal(
        &self,
        group: &GroupRow,
        node: &str,
    ) -> Result<(), ReplicationRejection> {
        let Some(progress) = self.replication.progress.get(&group.id) else { return Ok(()) };
        let copies = ElectionTally::new(self.table(), group, progress).copies_at_stake();
        let has_data = copies.reporter(node).is_some_and(|reporter| reporter.rank.has_data());
        let is_as_good = |other: &String| {
            other != node && copies.reporter(other).is_some() && copies.better_copy(other).is_none()
        };
        if group.phase == GroupPhase::Electing
            && has_data
            && !group.replica_names().iter().any(is_as_good)
        {
            return Err(ReplicationRejection::BetterCopy);
        }
        Ok(())
    }

    /// Makes the election choose `node`, or the best running copy, although it may lack writes. If
    /// a regular election becomes possible first, the regular result applies instead.
    pub(crate) fn accept_loss(&mut self, name: &str, node: Option<&str>) -> ChangeResult {
        let group = self.find_group(name)?;
        let progress = self.progress(group.id).clone();
        if let Some(node) = node {
            let replica = group.replica(node).ok_or(ReplicationRejection::NoReplica)?;
            replica.session.ok_or(ReplicationRejection::NoNode)?;
        }
        let tally = ElectionTally::new(self.table(), &group, &progress);
        let is_blocked = match &group.phase {
            GroupPhase::Serving if group.last_primary() == node => return Ok(self.done()),
            GroupPhase::Serving => false,
            GroupPhase::Elected(elect) if node == Some(&elect.node) => return Ok(self.done()),
            // A winner that keeps failing blocks the group too.
            GroupPhase::Elected(elect) => group.has_failed(&elect.node),
            GroupPhase::Electing => match tally.count(false) {
                Ok((winner, _)) => group.has_failed(&winner.replica.node),
                Err(ElectionBlocker::Paused) => return Err(ReplicationRejection::Paused),
                Err(_) => true,
            },
        };
        if !is_blocked && group.named_primary().is_none() {
            return Err(ReplicationRejection::HasPrimary);
        }
        let node = match node {
            Some(node) => node.to_owned(),
            None => {
                let best = tally.copies_at_stake().best_copy();
                best.ok_or(ReplicationRejection::NoSuccessor)?.replica.node.clone()
            }
        };
        self.name_primary(group, &node)
    }

    /// Discards an operator's choice of a server that has lost its permission on the group. The
    /// election would otherwise wait for that server forever.
    pub(crate) fn discard_forbidden_choice(&mut self, id: GroupId) {
        if let Some(group) = self.table().groups.get(&id)
            && let Some(node) = group.named_primary()
            && self.table().is_forbidden(group, node)
        {
            let mut group = group.clone();
            group.void_election_of(node);
            group.discard_choice();
            self.put_group(group);
        }
    }

    pub(super) fn name_primary(&mut self, group: GroupRow, node: &str) -> ChangeResult {
        if self.table().is_forbidden(&group, node) {
            return Err(ReplicationRejection::NotPermitted);
        }
        let id = group.id;
        let progress = self.progress(id).clone();
        self.check_choice(&group, &progress, node)?;
        if group.may_still_serve(&progress) && !self.is_forced {
            return Err(ReplicationRejection::MayBeServing);
        }
        let choice = OperatorChoice::Primary { node: node.to_owned(), is_forced: self.is_forced };
        self.put_group(GroupRow { choice: Some(choice), ..group });
        self.evaluate_election(id);
        Ok(self.done())
    }
}
