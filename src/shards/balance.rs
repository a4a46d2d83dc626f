//! [`Balancer`]: plans the commands that repair groups, decommission nodes and balance load.
//!
//! Nodes fail, join and leave, and load shifts between shards. The rebalancer must restore each
//! group's replica count and even out the load, without oscillating or overloading a node with
//! copies. Each round computes a plan from the routing table and the nodes' load reports, in
//! priority order:
//! 1. Replace the replicas on nodes that have had no session for `replace_after_ms`.
//! 2. Replace the replicas on nodes that are being decommissioned.
//! 3. Add replicas to groups that are below their target size.
//! 4. If automatic balancing is enabled, spread the load: see [`super::spread`].
//!
//! A later stage skips the groups that an earlier stage changes. `balance_moves` limits the
//! concurrent migrations per node.
//!
//! Safety does not depend on the plan. It consists of the same commands that an operator can issue,
//! and the ledger validates each one against the current table.

use std::collections::{BTreeMap, BTreeSet};

use super::bins::NodeTraffic;
use super::driver::GroupLeader;
use super::load::LoadReport;
use super::options::ShardOptions;
use super::spread::LoadSpreader;
use crate::ledger::routes::{
    GroupRow, MoveKind, MoveRow, MoveStep, NodeRow, NodeState, Placement, Replacement, RouteOrder,
    RouteTable,
};

/// Maximum number of commands in one plan.
const ORDERS_MAX: usize = 512;

/// The result of one planning round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BalancePlan {
    /// The commands, most urgent first.
    pub orders: Vec<RouteOrder>,
    /// Explanations for operators.
    pub notes: Vec<String>,
    /// True if replica repairs are pending or in progress.
    pub mends: bool,
}

/// The rebalancer's planner. Keeps load estimates and cooldowns between rounds.
#[derive(Clone, Debug, Default)]
pub struct Balancer {
    options: ShardOptions,
    /// Nodes without a session, each with the ledger time in ms at which that was first seen.
    gone: BTreeMap<String, u64>,
    spreader: LoadSpreader,
}

/// The input and the partial plan of one round.
pub(super) struct BalanceRound<'a> {
    pub(super) table: &'a RouteTable,
    leaders: &'a BTreeMap<String, GroupLeader>,
    /// Ledger time.
    pub(super) now_ms: u64,
    /// The nodes. Within a round, a node is identified by its index here.
    pub(super) rows: Vec<&'a NodeRow>,
    nodes: BTreeMap<&'a str, usize>,
    /// Number of copies from and to each node, in progress or planned.
    pub(super) copies: NodeTraffic,
    /// Replica migrations in progress, by group ID.
    pub(super) changes: BTreeMap<u32, &'a MoveRow>,
    /// Groups that this plan changes, or that are being repaired.
    pub(super) busy: BTreeSet<u32>,
    pub(super) plan: BalancePlan,
}

impl<'a> BalanceRound<'a> {
    fn new(
        table: &'a RouteTable,
        leaders: &'a BTreeMap<String, GroupLeader>,
        now_ms: u64,
        moves: u32,
    ) -> BalanceRound<'a> {
        let rows: Vec<&NodeRow> = table.nodes.values().collect();
        let nodes = rows.iter().enumerate().map(|(at, row)| (row.name.as_str(), at)).collect();
        let mut round = BalanceRound {
            table,
            leaders,
            now_ms,
            copies: NodeTraffic::new(rows.len(), moves),
            rows,
            nodes,
            changes: BTreeMap::new(),
            busy: BTreeSet::new(),
            plan: BalancePlan::default(),
        };
        for row in table.moves.values() {
            match &row.kind {
                MoveKind::Shards { from, to, .. } if row.is_open() => {
                    let (from, to) = (round.leader_of(*from), round.leader_of(*to));
                    round.copies.add(from, to);
                }
                MoveKind::Shards { .. } => {}
                MoveKind::Member { group, node, replaces } => {
                    round.copies.add(round.node(replaces), round.node(node));
                    round.changes.insert(*group, row);
                }
            }
        }
        round
    }

    pub(super) fn node(&self, name: &str) -> Option<usize> {
        self.nodes.get(name).copied()
    }

    /// Returns the index of a group's primary.
    pub(super) fn leader(&self, group: &GroupRow) -> Option<usize> {
        self.leaders.get(&group.name).and_then(|leader| self.node(&leader.node))
    }

    fn leader_of(&self, group: u32) -> Option<usize> {
        self.table.groups.get(&group).and_then(|group| self.leader(group))
    }

    /// Returns whether a group has a primary and is not `busy`.
    pub(super) fn is_free(&self, group: &GroupRow) -> bool {
        !self.busy.contains(&group.number) && self.leader(group).is_some()
    }

    /// Returns whether a replica migration can start in a group.
    pub(super) fn may_replace(&self, group: &GroupRow) -> bool {
        self.is_free(group) && !self.changes.contains_key(&group.number)
    }

    /// Plans a replica change, unless the group is busy or the new node is at its copy limit.
    fn replace(&mut self, change: Replacement) {
        let Some(group) = self.table.group(&change.group) else { return };
        if !self.may_replace(group) {
            return;
        }
        self.plan.mends = true;
        let to = self.node(&change.node);
        if to.is_some_and(|to| !self.copies.takes(to)) {
            return;
        }
        self.copies.add(None, to);
        self.busy.insert(group.number);
        let Replacement { group, goes, node } = change;
        self.plan.orders.push(RouteOrder::Member { group, node, replaces: goes });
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
        leaders: &BTreeMap<String, GroupLeader>,
        loads: &BTreeMap<String, LoadReport>,
        now_ms: u64,
    ) -> BalancePlan {
        let mut round = BalanceRound::new(table, leaders, now_ms, self.options.balance_moves);
        self.mend(&mut round);
        self.spreader.observe(&self.options, &round, leaders, loads);
        if table.settings.balance {
            self.spreader.spread(&self.options, &mut round);
        }
        round.plan.orders.truncate(ORDERS_MAX);
        round.plan
    }

    /// Returns the nodes that have had no session for at least `replace_after_ms`.
    fn lost(&mut self, table: &RouteTable, now_ms: u64) -> BTreeSet<&str> {
        let without_session = table.nodes.values().filter(|node| node.session.0 == 0);
        self.gone = without_session
            .map(|node| (node.name.clone(), self.gone.get(&node.name).copied().unwrap_or(now_ms)))
            .collect();
        let patience_ms = self.options.replace_after_ms;
        let lost = |since_ms: &u64| now_ms.saturating_sub(*since_ms) >= patience_ms;
        self.gone.iter().filter(|(_, since_ms)| lost(since_ms)).map(|(name, _)| &**name).collect()
    }

    /// Replaces replicas on lost nodes, then those on nodes being decommissioned. Adds replicas to
    /// groups that are below their target size.
    fn mend(&mut self, round: &mut BalanceRound<'_>) {
        let table = round.table;
        let lost = self.lost(table, round.now_ms);
        let leaving = table.nodes.values().filter(|node| node.state == NodeState::Leaving);
        let mut going = lost.clone();
        going.extend(leaving.map(|node| node.name.as_str()));

        for (group, row) in &round.changes {
            let MoveKind::Member { node, replaces, .. } = &row.kind else { continue };
            let is_futile = match row.step {
                MoveStep::Learn => going.contains(node.as_str()),
                MoveStep::Replace => lost.contains(node.as_str()),
                _ => false,
            };
            if is_futile {
                round.plan.orders.push(RouteOrder::Abort(row.id));
            }
            if is_futile || replaces.is_empty() || going.contains(replaces.as_str()) {
                round.busy.insert(*group);
                round.plan.mends = true;
            }
        }

        let is_short = |group: &&GroupRow| group.members.len() < group.size as usize;
        let short: Vec<&GroupRow> = table.groups.values().filter(is_short).collect();
        if going.is_empty() && short.is_empty() {
            return;
        }
        let mut placement = Placement::new(table, going.iter().copied());
        let groups = table.groups.values().filter(|group| round.may_replace(group));
        let (changes, lacking) = placement.replace_in(groups);
        let (repairs, leaves): (Vec<_>, Vec<_>) =
            changes.into_iter().partition(|change| lost.contains(change.goes.as_str()));
        repairs.into_iter().chain(leaves).for_each(|change| round.replace(change));
        let lacks = |group: &GroupRow| {
            format!("no eligible node for a new replica of group {}", group.name)
        };
        round.plan.notes.extend(lacking.into_iter().map(lacks));
        for group in short {
            let beside: Vec<&str> = group.members.iter().map(|m| m.node.as_str()).collect();
            if round.may_replace(group)
                && let Some(node) = placement.choose(group, &beside)
            {
                placement.add(node);
                let (group, node) = (group.name.clone(), node.name.clone());
                round.replace(Replacement { group, goes: String::new(), node });
            }
        }
    }
}
