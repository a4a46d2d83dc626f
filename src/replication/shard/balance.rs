//! [`Balancer`]: plans the commands that repair groups, decommission nodes and balance load.
//!
//! Nodes fail, join and leave, and load shifts between shards. The *rebalancer* (`Balancer`) must
//! restore each group's replica count and even out the load, without oscillating or overloading a
//! node with copies. Each round computes a plan from the routing table and the nodes' load reports,
//! in priority order:
//! 1. Replace the replicas on nodes that have had no session for the group's `replace_after`.
//! 2. Replace the replicas on nodes that are being decommissioned.
//! 3. Add replicas to groups that are below their target size.
//! 4. If automatic balancing is enabled, spread the load: see [`super::spread`].
//!
//! A later stage skips the groups that an earlier stage changes. `balance_max_migrations` limits
//! the concurrent migrations per node.
//!
//! Safety does not depend on the plan. A plan consists of the same commands that an operator can
//! issue, and the ledger validates each one against the current table.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::bins::MigrationLimiter;
use super::load::LoadReport;
use super::spread::LoadSpreader;
use crate::base::{CollectTree, LedgerTime};
use crate::ledger::replication::{
    GroupId, GroupReplica, GroupRow, GroupSet, Migration, MigrationKind, MigrationStep, NodeRow,
    NodeState, Placement, Replacement, ReplicaChange, ReplicationCommand, ReplicationTable,
};
use crate::replication::context::GroupPrimary;
use crate::replication::options::ReplicationOptions;

/// Maximum number of commands in one plan.
const MAX_COMMANDS: usize = 512;

/// The result of one planning round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BalancePlan {
    /// The commands, most urgent first.
    pub commands: Vec<ReplicationCommand>,
    /// Explanations for operators.
    pub notes: Vec<String>,
    /// True if replica repairs are pending or in progress.
    pub has_repairs: bool,
}

/// The rebalancer's planner. Keeps load estimates and cooldowns between rounds.
#[derive(Clone, Debug, Default)]
pub struct Balancer {
    options: ReplicationOptions,
    /// For each node that has no session, the ledger time at which the rebalancer first noticed
    /// this.
    down_since: BTreeMap<String, LedgerTime>,
    /// The same for each replica whose host has closed on a node that still runs.
    closed_since: BTreeMap<(GroupId, String), LedgerTime>,
    spreader: LoadSpreader,
}

/// The input and the partial plan of one round.
pub(crate) struct BalanceRound<'a> {
    pub(crate) table: &'a ReplicationTable,
    /// The groups that the plan may touch.
    pub(crate) permitted: &'a GroupSet,
    primaries: &'a BTreeMap<String, GroupPrimary>,
    /// Ledger time.
    pub(crate) now: LedgerTime,
    /// The nodes. Within a round, a node is identified by its index here.
    pub(crate) rows: Vec<&'a NodeRow>,
    nodes: BTreeMap<&'a str, usize>,
    /// Number of migrations that copy data from and to each node, in progress or planned.
    pub(crate) copies: MigrationLimiter,
    /// Replica migrations in progress, by group ID.
    pub(crate) replica_migrations: BTreeMap<GroupId, &'a Migration>,
    /// Groups that this plan changes, or that are being repaired.
    pub(crate) busy: BTreeSet<GroupId>,
    pub(crate) plan: BalancePlan,
}

impl<'a> BalanceRound<'a> {
    fn new(
        permitted: &'a GroupSet,
        table: &'a ReplicationTable,
        primaries: &'a BTreeMap<String, GroupPrimary>,
        now: LedgerTime,
        max_migrations: u32,
    ) -> BalanceRound<'a> {
        let rows: Vec<&NodeRow> = table.nodes.values().collect();
        let nodes =
            rows.iter().enumerate().map(|(index, row)| (row.name.as_str(), index)).collect_tree();
        let mut round = BalanceRound {
            table,
            permitted,
            primaries,
            now,
            copies: MigrationLimiter::new(rows.len(), max_migrations),
            rows,
            nodes,
            replica_migrations: BTreeMap::new(),
            busy: BTreeSet::new(),
            plan: BalancePlan::default(),
        };
        for row in table.migrations.values() {
            match &row.kind {
                MigrationKind::Shards { from, to, .. } if row.is_abortable() => {
                    let from = round.primary_index_by_id(*from);
                    let to = round.primary_index_by_id(*to);
                    round.copies.add(from, to);
                }
                MigrationKind::Shards { .. } => {}
                MigrationKind::Replica { group, change } => {
                    let from = change.removed().and_then(|node| round.node_index(node));
                    let to = change.added().and_then(|node| round.node_index(node));
                    round.copies.add(from, to);
                    round.replica_migrations.insert(*group, row);
                }
            }
        }
        round
    }

    pub(crate) fn node_index(&self, name: &str) -> Option<usize> {
        self.nodes.get(name).copied()
    }

    /// Returns the node index of a group's primary.
    pub(crate) fn primary_index(&self, group: &GroupRow) -> Option<usize> {
        self.primaries.get(&group.name).and_then(|primary| self.node_index(&primary.node))
    }

    fn primary_index_by_id(&self, group: GroupId) -> Option<usize> {
        self.table.groups.get(&group).and_then(|group| self.primary_index(group))
    }

    /// Returns whether a group is `permitted`, has a primary that can reach the ledger, and is
    /// neither `busy` nor paused.
    pub(crate) fn is_available(&self, group: &GroupRow) -> bool {
        !self.busy.contains(&group.id)
            && self.permitted.contains(&group.name)
            && !group.is_paused
            && !group.is_served_on_promises()
            && self.primary_index(group).is_some()
    }

    /// Returns whether load alone justifies a switchover to `replica`. It must not undo the choice
    /// of an election.
    pub(crate) fn is_good_successor(&self, group: &GroupRow, replica: &GroupReplica) -> bool {
        let priority = |node| self.table.priority(group, node);
        self.table.is_primary_candidate(group, replica)
            && self.table.drawback(group, replica, Duration::ZERO, self.now).is_none()
            && replica.is_ready()
            && replica.recent_failure(self.now).is_none()
            && Some(priority(&replica.node)) >= group.last_primary().map(priority)
    }

    /// Returns whether a replica migration can start in a group.
    pub(crate) fn may_replace(&self, group: &GroupRow) -> bool {
        self.is_available(group)
            && !self.replica_migrations.contains_key(&group.id)
            && group.previous_members.is_none()
    }

    /// Plans a replica change, unless the group is busy or the new node is at its limit of
    /// concurrent migrations.
    fn replace(&mut self, replacement: Replacement) {
        let Some(group) = self.table.group(&replacement.group) else { return };
        if !self.may_replace(group) {
            return;
        }
        self.plan.has_repairs = true;
        let to = replacement.change.added().and_then(|node| self.node_index(node));
        if to.is_some_and(|to| !self.copies.can_receive(to)) {
            return;
        }
        self.copies.add(None, to);
        self.busy.insert(group.id);
        let Replacement { group, change } = replacement;
        self.plan.commands.push(ReplicationCommand::ChangeReplica { group, change });
    }
}

impl Balancer {
    /// Creates a rebalancer with no history.
    pub fn new(options: ReplicationOptions) -> Balancer {
        Balancer { options, ..Balancer::default() }
    }

    /// Plans one round at ledger time `now`. `loads` holds the available load reports, by node
    /// name.
    pub fn plan(
        &mut self,
        table: &ReplicationTable,
        primaries: &BTreeMap<String, GroupPrimary>,
        loads: &BTreeMap<String, LoadReport>,
        now: LedgerTime,
    ) -> BalancePlan {
        self.plan_for(&GroupSet::all(), table, primaries, loads, now)
    }

    /// Like [`Balancer::plan`], for a rebalancer that may serve only the groups in `permitted`. It
    /// only repairs while a server runs that may serve these and more, because two rebalancers that
    /// spread load could undo each other's work.
    pub(crate) fn plan_for(
        &mut self,
        permitted: &GroupSet,
        table: &ReplicationTable,
        primaries: &BTreeMap<String, GroupPrimary>,
        loads: &BTreeMap<String, LoadReport>,
        now: LedgerTime,
    ) -> BalancePlan {
        let running = table.nodes.values().filter(|node| node.session.is_some());
        let mut others = running.filter_map(|node| Some(&node.permissions.as_ref()?.serve));
        let yields =
            others.any(|other| other.is_superset(permitted) && !permitted.is_superset(other));
        let mut round = BalanceRound::new(
            permitted,
            table,
            primaries,
            now,
            self.options.balance_max_migrations,
        );
        self.plan_repairs(&mut round);
        self.spreader.observe(&self.options, &round, primaries, loads);
        if table.settings.balance && !yields {
            self.spreader.spread(&self.options, &mut round);
        }
        round.plan.commands.truncate(MAX_COMMANDS);
        round.plan
    }

    fn update_down_since(&mut self, table: &ReplicationTable, now: LedgerTime) {
        let mut closed_since = BTreeMap::new();
        let mut promising = BTreeSet::new();
        for group in table.groups.values() {
            for replica in group.replicas.iter().filter(|replica| replica.session.is_none()) {
                if table.nodes.get(&replica.node).is_some_and(|node| node.session.is_some()) {
                    let key = (group.id, replica.node.clone());
                    let since = self.closed_since.get(&key).copied().unwrap_or(now);
                    closed_since.insert(key, since);
                } else if replica.is_promising && group.lease.is_some() {
                    // The server is only cut off from the ledger.
                    promising.insert(&replica.node);
                }
            }
        }
        self.closed_since = closed_since;
        let down = table
            .nodes
            .values()
            .filter(|node| node.session.is_none() && !promising.contains(&node.name));
        let since = |node: &NodeRow| self.down_since.get(&node.name).copied().unwrap_or(now);
        self.down_since = down.map(|node| (node.name.clone(), since(node))).collect_tree();
    }

    /// Returns whether a node has had no session for at least `timeout`.
    fn is_lost(&self, node: &str, timeout: Duration, now: LedgerTime) -> bool {
        self.down_since.get(node).is_some_and(|since| now - *since >= timeout)
    }

    /// Replaces replicas on lost nodes, then those on nodes being decommissioned. Adds replicas to
    /// groups that are below their target size.
    fn plan_repairs(&mut self, round: &mut BalanceRound<'_>) {
        let table = round.table;
        let now = round.now;
        self.update_down_since(table, now);
        let decommissioning =
            table.nodes.values().filter(|node| node.state == NodeState::Decommissioning);
        let decommissioning: BTreeSet<&str> =
            decommissioning.map(|node| node.name.as_str()).collect_tree();
        for (id, row) in &round.replica_migrations {
            let Some((group, change)) = table.groups.get(id).zip(row.replica_change()) else {
                continue;
            };
            if !round.permitted.contains(&group.name) {
                continue;
            }
            let is_lost = |node: &str| self.is_lost(node, group.settings.replace_after, now);
            let is_departing = |node: &str| is_lost(node) || decommissioning.contains(node);
            let is_futile = match row.step {
                MigrationStep::CatchUp => change.added().is_some_and(is_departing),
                MigrationStep::Replace => change.added().is_some_and(is_lost),
                _ => false,
            };
            if is_futile && !group.is_paused {
                round.plan.commands.push(ReplicationCommand::Abort(row.id));
            }
            if is_futile || change.removed().is_none_or(is_departing) {
                round.busy.insert(*id);
                round.plan.has_repairs = true;
            }
        }

        let is_under_replicated =
            |group: &&GroupRow| group.replicas.len() < group.settings.size as usize;
        let under_replicated: Vec<&GroupRow> =
            table.groups.values().filter(is_under_replicated).collect();
        if self.down_since.is_empty()
            && self.closed_since.is_empty()
            && decommissioning.is_empty()
            && under_replicated.is_empty()
        {
            return;
        }
        let mut by_timeout: BTreeMap<Duration, Vec<&GroupRow>> = BTreeMap::new();
        for group in table.groups.values().filter(|group| round.may_replace(group)) {
            by_timeout.entry(group.settings.replace_after).or_default().push(group);
        }
        let mut placement = Placement::new(table, decommissioning);
        let mut deferred = Vec::new();
        // The longest timeout comes first, so that the set of lost nodes only grows.
        for (timeout, groups) in by_timeout.into_iter().rev() {
            let is_lost = |node: &str| self.is_lost(node, timeout, now);
            placement
                .remove(self.down_since.keys().map(String::as_str).filter(|node| is_lost(node)));
            let (replacements, unplaceable) = placement.plan_replacements_in(groups.into_iter());
            for replacement in replacements {
                if replacement.change.removed().is_some_and(is_lost) {
                    round.replace(replacement);
                } else {
                    deferred.push(replacement);
                }
            }
            for group in unplaceable {
                round
                    .plan
                    .notes
                    .push(format!("no eligible node for a new replica of group {}", group.name));
            }
        }
        for ((id, old), since) in &self.closed_since {
            let Some(group) = table.groups.get(id) else { continue };
            let others = group.replicas.iter().map(|r| r.node.as_str()).filter(|node| node != old);
            if now - *since >= group.settings.replace_after
                && round.may_replace(group)
                && let Some(new) = placement.choose(group, &Vec::from_iter(others))
            {
                placement.add(new);
                let change = ReplicaChange::Replace { old: old.clone(), new: new.name.clone() };
                round.replace(Replacement { group: group.name.clone(), change });
            }
        }
        deferred.into_iter().for_each(|replacement| round.replace(replacement));
        for group in under_replicated {
            let existing: Vec<&str> = group.replicas.iter().map(|r| r.node.as_str()).collect();
            if round.may_replace(group)
                && let Some(node) = placement.choose(group, &existing)
            {
                placement.add(node);
                let change = ReplicaChange::Add(node.name.clone());
                round.replace(Replacement { group: group.name.clone(), change });
            }
        }
    }
}
