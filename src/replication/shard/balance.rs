//! [`Balancer`]: plans the commands that repair groups, decommission nodes and balance load.
//!
//! A *group* is a set of replicas that store the same shards. A *cooldown* is a period after a move
//! during which the rebalancer does not move the same shard, replica or primary role again.
//!
//! Nodes fail, join and leave, and load shifts between shards. The *rebalancer* (`Balancer`) must
//! restore each group's replica count and even out the load, without oscillating or overloading a
//! node with copies. Each round computes a plan from the routing table and the nodes' load reports,
//! in priority order:
//! 1. Replace the replicas on nodes that have had no session for `replace_after_ms`.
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

use super::bins::MigrationLimiter;
use super::load::LoadReport;
use super::spread::LoadSpreader;
use crate::ledger::replication::{
    GroupRow, Migration, MigrationKind, MigrationStep, NodeRow, NodeState, Placement, Replacement,
    RouteCommand, RouteTable,
};
use crate::replication::context::GroupPrimary;
use crate::replication::options::ShardOptions;

/// Maximum number of commands in one plan.
const MAX_COMMANDS: usize = 512;

/// The result of one planning round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BalancePlan {
    /// The commands, most urgent first.
    pub commands: Vec<RouteCommand>,
    /// Explanations for operators.
    pub notes: Vec<String>,
    /// True if replica repairs are pending or in progress.
    pub has_repairs: bool,
}

/// The rebalancer's planner. Keeps load estimates and cooldowns between rounds.
#[derive(Clone, Debug, Default)]
pub struct Balancer {
    options: ShardOptions,
    /// For each node that has no session, the ledger time at which the rebalancer first noticed
    /// this, in ms.
    down_since: BTreeMap<String, u64>,
    spreader: LoadSpreader,
}

/// The input and the partial plan of one round.
pub(crate) struct BalanceRound<'a> {
    pub(crate) table: &'a RouteTable,
    primaries: &'a BTreeMap<String, GroupPrimary>,
    /// Ledger time.
    pub(crate) now_ms: u64,
    /// The nodes. Within a round, a node is identified by its index here.
    pub(crate) rows: Vec<&'a NodeRow>,
    nodes: BTreeMap<&'a str, usize>,
    /// Number of migrations that copy data from and to each node, in progress or planned.
    pub(crate) copies: MigrationLimiter,
    /// Replica migrations in progress, by group ID.
    pub(crate) replica_migrations: BTreeMap<u32, &'a Migration>,
    /// Groups that this plan changes, or that are being repaired.
    pub(crate) busy: BTreeSet<u32>,
    pub(crate) plan: BalancePlan,
}

impl<'a> BalanceRound<'a> {
    fn new(
        table: &'a RouteTable,
        primaries: &'a BTreeMap<String, GroupPrimary>,
        now_ms: u64,
        max_migrations: u32,
    ) -> BalanceRound<'a> {
        let rows: Vec<&NodeRow> = table.nodes.values().collect();
        let nodes =
            rows.iter().enumerate().map(|(index, row)| (row.name.as_str(), index)).collect();
        let mut round = BalanceRound {
            table,
            primaries,
            now_ms,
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
                    let (from, to) =
                        (round.primary_index_by_id(*from), round.primary_index_by_id(*to));
                    round.copies.add(from, to);
                }
                MigrationKind::Shards { .. } => {}
                MigrationKind::Replica { group, node, replaces } => {
                    round.copies.add(round.node_index(replaces), round.node_index(node));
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

    fn primary_index_by_id(&self, group: u32) -> Option<usize> {
        self.table.groups.get(&group).and_then(|group| self.primary_index(group))
    }

    /// Returns whether a group has a primary and is not `busy`.
    pub(crate) fn is_available(&self, group: &GroupRow) -> bool {
        !self.busy.contains(&group.number) && self.primary_index(group).is_some()
    }

    /// Returns whether a replica migration can start in a group.
    pub(crate) fn may_replace(&self, group: &GroupRow) -> bool {
        self.is_available(group)
            && !self.replica_migrations.contains_key(&group.number)
            && group.previous_members.is_empty()
    }

    /// Plans a replica change, unless the group is busy or the new node is at its limit of
    /// concurrent migrations.
    fn replace(&mut self, change: Replacement) {
        let Some(group) = self.table.group(&change.group) else { return };
        if !self.may_replace(group) {
            return;
        }
        self.plan.has_repairs = true;
        let to = self.node_index(&change.node);
        if to.is_some_and(|to| !self.copies.can_receive(to)) {
            return;
        }
        self.copies.add(None, to);
        self.busy.insert(group.number);
        let Replacement { group, replaces, node } = change;
        self.plan.commands.push(RouteCommand::ChangeReplica { group, node, replaces });
    }
}

impl Balancer {
    /// Creates a rebalancer with no history.
    pub fn new(options: ShardOptions) -> Balancer {
        Balancer { options, ..Balancer::default() }
    }

    /// Plans one round at ledger time `now_ms`. `loads` holds the available load reports, by node
    /// name.
    pub fn plan(
        &mut self,
        table: &RouteTable,
        primaries: &BTreeMap<String, GroupPrimary>,
        loads: &BTreeMap<String, LoadReport>,
        now_ms: u64,
    ) -> BalancePlan {
        let mut round =
            BalanceRound::new(table, primaries, now_ms, self.options.balance_max_migrations);
        self.plan_repairs(&mut round);
        self.spreader.observe(&self.options, &round, primaries, loads);
        if table.settings.balance {
            self.spreader.spread(&self.options, &mut round);
        }
        round.plan.commands.truncate(MAX_COMMANDS);
        round.plan
    }

    /// Returns the nodes that have had no session for at least `replace_after_ms`.
    fn lost_nodes(&mut self, table: &RouteTable, now_ms: u64) -> BTreeSet<&str> {
        let without_session = table.nodes.values().filter(|node| node.session.0 == 0);
        self.down_since = without_session
            .map(|node| {
                (node.name.clone(), self.down_since.get(&node.name).copied().unwrap_or(now_ms))
            })
            .collect();
        let timeout_ms = self.options.replace_after_ms;
        let lost = |since_ms: &u64| now_ms.saturating_sub(*since_ms) >= timeout_ms;
        self.down_since
            .iter()
            .filter(|(_, since_ms)| lost(since_ms))
            .map(|(name, _)| &**name)
            .collect()
    }

    /// Replaces replicas on lost nodes, then those on nodes being decommissioned. Adds replicas to
    /// groups that are below their target size.
    fn plan_repairs(&mut self, round: &mut BalanceRound<'_>) {
        let table = round.table;
        let lost = self.lost_nodes(table, round.now_ms);
        let decommissioning =
            table.nodes.values().filter(|node| node.state == NodeState::Decommissioning);
        let mut departing = lost.clone();
        departing.extend(decommissioning.map(|node| node.name.as_str()));

        for (group, row) in &round.replica_migrations {
            let MigrationKind::Replica { node, replaces, .. } = &row.kind else { continue };
            let is_futile = match row.step {
                MigrationStep::CatchUp => departing.contains(node.as_str()),
                MigrationStep::Replace => lost.contains(node.as_str()),
                _ => false,
            };
            if is_futile {
                round.plan.commands.push(RouteCommand::Abort(row.id));
            }
            if is_futile || replaces.is_empty() || departing.contains(replaces.as_str()) {
                round.busy.insert(*group);
                round.plan.has_repairs = true;
            }
        }

        let is_under_replicated = |group: &&GroupRow| group.replicas.len() < group.size as usize;
        let under_replicated: Vec<&GroupRow> =
            table.groups.values().filter(is_under_replicated).collect();
        if departing.is_empty() && under_replicated.is_empty() {
            return;
        }
        let mut placement = Placement::new(table, departing.iter().copied());
        let groups = table.groups.values().filter(|group| round.may_replace(group));
        let (replacements, unplaceable) = placement.plan_replacements_in(groups);
        let (repairs, decommissions): (Vec<_>, Vec<_>) =
            replacements.into_iter().partition(|change| lost.contains(change.replaces.as_str()));
        repairs.into_iter().chain(decommissions).for_each(|change| round.replace(change));
        let note = |group: &GroupRow| {
            format!("no eligible node for a new replica of group {}", group.name)
        };
        round.plan.notes.extend(unplaceable.into_iter().map(note));
        for group in under_replicated {
            let existing: Vec<&str> = group.replicas.iter().map(|r| r.node.as_str()).collect();
            if round.may_replace(group)
                && let Some(node) = placement.choose(group, &existing)
            {
                placement.add(node);
                let (group, node) = (group.name.clone(), node.name.clone());
                round.replace(Replacement { group, replaces: String::new(), node });
            }
        }
    }
}
