//! The invariants of a group. Builds with debug assertions check them after every operation.

use std::collections::BTreeSet;

use crate::ledger::replication::{
    GroupPhase, GroupProgress, GroupRow, PromiseUse, ReplicationMode, ReplicationTable,
};

impl GroupRow {
    /// Panics if the row contradicts itself, its reports or its servers' rows.
    pub(crate) fn check(&self, table: &ReplicationTable, progress: &GroupProgress) {
        let require = |holds: bool, invariant: &str| {
            assert!(holds, "violated: {invariant}\n{self:?}\n{progress:?}");
        };
        let members = BTreeSet::from_iter(self.replica_names());
        require(!members.is_empty(), "a group has a replica");
        require(members.len() == self.replicas.len(), "a node has one replica of a group");
        require(self.settings.check().is_ok(), "the settings are consistent");
        require(self.round <= self.rev && self.rev <= self.changed_rev, "revisions only grow");
        require(progress.replicas.keys().all(|node| members.contains(node)), "only members report");
        if self.previous_members.is_some() {
            require(
                self.settings.mode == ReplicationMode::Async,
                "majorities matter only if async",
            );
        }
        for replica in &self.replicas {
            let session = table.nodes.get(&replica.node).map(|node| node.session_in(&self.name));
            require(session == Some(replica.session), "a replica has the session of its server");
            if replica.is_joining {
                require(!replica.is_proven(), "a joining replica has not been admitted");
                require(self.promise_use() == PromiseUse::Possible, "joining ends with promises");
            }
            if let Some(failure) = replica.failure {
                require(failure.epoch <= self.epoch(), "a failure is in the past");
            }
        }
        if let Some(node) = self.named_primary() {
            require(members.contains(node), "an operator's choice is a member");
        }
        if let Some(promotion) = &self.last_promotion {
            let bound = self.settings.max_loss(promotion.lease_ttl);
            require(promotion.max_loss >= bound, "the loss bound covers the lag limit");
            require(!self.is_new(), "the in-sync set never becomes empty");
        }
        match &self.phase {
            GroupPhase::Electing => {
                require(self.successor.is_none(), "an election cancels a switchover");
            }
            GroupPhase::Elected(elect) => {
                require(members.contains(&elect.node), "the winner is a member");
                require(elect.session.is_none() || progress.timer.is_some(), "it has a deadline");
                require(self.promise_use() != PromiseUse::Possible, "promises have ended");
            }
            GroupPhase::Serving => {
                let primary = self.last_primary().and_then(|node| self.replica(node));
                require(primary.is_some_and(|replica| replica.in_sync), "the primary is in sync");
                require(self.incumbent().is_none() || self.choice.is_none(), "a choice deposes");
                let mut reports = progress.replicas.values();
                require(!reports.any(|report| report.is_detached), "a promotion ends the reports");
            }
        }
    }
}
