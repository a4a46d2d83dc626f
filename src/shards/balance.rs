//! [`Balancer`]: orders that repair groups, let nodes leave, and spread the load.
//!
//! Members that are gone are replaced first, then those that leave. The load is spread last, see
//! [`super::spread`]. What comes later leaves alone what an earlier part changes.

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

/// Most orders in one plan.
const ORDERS_MAX: usize = 512;

/// Orders that are due.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BalancePlan {
    /// The orders, the most urgent ones first.
    pub orders: Vec<RouteOrder>,
    /// Explanations for people.
    pub notes: Vec<String>,
    /// True while members have to be replaced.
    pub mends: bool,
}

/// Planner of the orders, with its memory.
#[derive(Clone, Debug, Default)]
pub struct Balancer {
    options: ShardOptions,
    /// Nodes without a session, and the times at which that was first seen, ms.
    gone: BTreeMap<String, u64>,
    spreader: LoadSpreader,
}

/// One round: the state that it sees, and the plan.
pub(super) struct BalanceRound<'a> {
    pub(super) table: &'a RouteTable,
    leaders: &'a BTreeMap<String, GroupLeader>,
    /// Time by the ledger's clock, ms.
    pub(super) now_ms: u64,
    /// The nodes. Their places here are their numbers in a round.
    pub(super) rows: Vec<&'a NodeRow>,
    nodes: BTreeMap<&'a str, usize>,
    /// Copies from and to each node, under way or ordered.
    pub(super) copies: NodeTraffic,
    /// Changes of members that are under way, by group.
    pub(super) changes: BTreeMap<u32, &'a MoveRow>,
    /// Groups that this plan changes, or whose members are being replaced.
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

    /// Returns the node that leads a group.
    pub(super) fn leader(&self, group: &GroupRow) -> Option<usize> {
        self.leaders.get(&group.name).and_then(|leader| self.node(&leader.node))
    }

    fn leader_of(&self, group: u32) -> Option<usize> {
        self.table.groups.get(&group).and_then(|group| self.leader(group))
    }

    /// Returns whether a group can be changed now.
    pub(super) fn is_free(&self, group: &GroupRow) -> bool {
        !self.busy.contains(&group.number) && self.leader(group).is_some()
    }

    /// Returns whether the members of a group can be changed now.
    pub(super) fn may_replace(&self, group: &GroupRow) -> bool {
        self.is_free(group) && !self.changes.contains_key(&group.number)
    }

    /// Orders a change of a member, unless the group or the new member has enough to do.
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
    /// Makes a balancer without a memory.
    pub fn new(options: ShardOptions) -> Balancer {
        Balancer { options, ..Balancer::default() }
    }

    /// Returns the orders that are due at `now_ms`, by the ledger's clock. `loads` has the reports
    /// of the nodes, as far as they are known.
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

    /// Returns the nodes that have been without a session for too long.
    fn lost(&mut self, table: &RouteTable, now_ms: u64) -> BTreeSet<&str> {
        let without_session = table.nodes.values().filter(|node| node.session.0 == 0);
        self.gone = without_session
            .map(|node| (node.name.clone(), self.gone.get(&node.name).copied().unwrap_or(now_ms)))
            .collect();
        let patience_ms = self.options.replace_after_ms;
        let lost = |since_ms: &u64| now_ms.saturating_sub(*since_ms) >= patience_ms;
        self.gone.iter().filter(|(_, since_ms)| lost(since_ms)).map(|(name, _)| &**name).collect()
    }

    /// Replaces members that are gone, and then those that leave. Adds members to groups that have
    /// too few.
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
        let lacks = |group: &GroupRow| format!("no node can join group {}", group.name);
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
