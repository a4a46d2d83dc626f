//! JSON views of the routing table: shards, groups, nodes and migrations.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::hints::LeaderHints;
use crate::base::{Error, Result};
use crate::ledger::routes::{
    GroupMember, GroupRow, MoveKind, MoveRow, NodeRow, NodeState, RouteTable, ShardRun,
};
use crate::shards::{GroupLeader, reasons};

/// One node's view of the routing table and the groups' primaries.
pub(super) struct TableView<'a> {
    pub(super) table: &'a RouteTable,
    pub(super) leaders: &'a BTreeMap<String, GroupLeader>,
    pub(super) hints: &'a LeaderHints,
}

/// The valid queries, for error messages.
const SUBJECTS: &str = "ranges, route, groups, nodes, migrations, explain, plan";

impl TableView<'_> {
    /// Returns the JSON result of the query `kind`.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] for an unknown query or shard.
    pub(super) fn answer(&self, what: &str, name: &str, number: u64) -> Result<Value> {
        Ok(match what {
            "ranges" => self.table.runs(0).map(|(run, owner)| self.range(run, owner)).collect(),
            "route" => {
                let shard = u32::try_from(number).ok().filter(|s| *s < self.table.settings.shards);
                let shard = shard.ok_or_else(|| {
                    let shards = self.table.settings.shards;
                    Error::invalid("shard", format_args!("{number} is not in 0..{shards}"))
                })?;
                let owner = self.table.owner(shard).unwrap_or(0);
                self.range(ShardRun { first: shard, last: shard }, owner)
            }
            "groups" => self.table.groups.values().map(|group| self.group(group)).collect(),
            "nodes" => self.table.nodes.values().map(|node| self.node(node)).collect(),
            "migrations" => json!({
                "open": self.table.moves.values().map(|row| self.moved(row)).collect::<Vec<_>>(),
                "ended": self.table.history.iter().map(|ended| {
                    let mut row = self.moved(&ended.row);
                    row["end"] = json!(ended.end);
                    row["ended_ms"] = json!(ended.ended_ms);
                    row
                }).collect::<Vec<_>>(),
            }),
            "explain" => reasons(self.table, self.leaders, name, number)
                .into_iter()
                .map(|(about, reason)| json!({"subject": about, "reason": reason}))
                .collect(),
            other => {
                let text = format_args!("unknown query {other:?}; expected one of {SUBJECTS}");
                return Err(Error::invalid("what", text));
            }
        })
    }

    fn leader(&self, group: &str) -> (Value, Value, Value) {
        let leader = self.leaders.get(group).filter(|leader| !self.hints.masks(&leader.node));
        let Some(leader) = leader else {
            return (Value::Null, Value::Null, Value::Null);
        };
        let address = self.table.nodes.get(&leader.node).map(|node| node.address.as_str());
        (json!(leader.node), json!(leader.epoch.0), json!(address))
    }

    fn range(&self, run: ShardRun, owner: u32) -> Value {
        let group = self.table.groups.get(&owner).map(|group| group.name.as_str());
        let (leader, epoch, address) = self.leader(group.unwrap_or_default());
        let mut range = json!({
            "first": run.first, "last": run.last, "group": group,
            "primary": leader, "epoch": epoch, "address": address,
        });
        if let Some(row) = self.table.move_of(&[run]) {
            range["migration"] = json!(row.id);
        }
        range
    }

    fn group(&self, group: &GroupRow) -> Value {
        let (leader, epoch, _) = self.leader(&group.name);
        let member = |m: &GroupMember| {
            let mut member =
                json!({"node": m.node, "in_sync": m.in_sync, "alive": m.session.0 != 0});
            if self.hints.masks(&m.node) {
                member["unreachable"] = json!(true);
            }
            member
        };
        json!({
            "name": group.name, "primary": leader, "epoch": epoch,
            "shards": self.table.owned(group.number),
            "rev": group.rev, "size": group.size, "min_in_sync": group.min_in_sync,
            "durable": group.durable,
            "replicas": group.members.iter().map(member).collect::<Vec<_>>(),
        })
    }

    fn node(&self, node: &NodeRow) -> Value {
        let groups: Vec<&str> = self.table.groups_of(&node.name).map(|g| g.name.as_str()).collect();
        let leads = self.leaders.iter().filter(|(_, leader)| leader.node == node.name);
        json!({
            "name": node.name, "rev": node.rev, "address": node.address, "state": node.state,
            "alive": node.session.0 != 0, "weight": node.weight, "max_groups": node.room,
            "labels": node.labels, "groups": groups,
            "primary_of": leads.map(|(group, _)| group).collect::<Vec<_>>(),
        })
    }

    fn moved(&self, row: &MoveRow) -> Value {
        let mut moved = json!({
            "id": row.id, "rev": row.rev, "step": row.step, "attempt": row.attempt,
            "bytes": row.bytes,
            "total": row.total, "pause_us": row.pause_us, "started_ms": row.began_ms,
            "progress_ms": row.progress_ms, "note": row.note,
        });
        match &row.kind {
            MoveKind::Shards { runs, from, to } => {
                moved["shards"] = json!(runs);
                moved["from"] = json!(self.table.group_name(*from));
                moved["to"] = json!(self.table.group_name(*to));
            }
            MoveKind::Member { group, node, replaces } => {
                moved["group"] = json!(self.table.group_name(*group));
                moved["replica"] = json!(node);
                moved["replaces"] = json!(replaces);
            }
        }
        moved
    }
}

/// Returns whether a node's evacuation or decommission is complete.
pub(super) fn has_settled(view: &TableView<'_>, node: &str) -> bool {
    let leads = view.leaders.values().any(|leader| leader.node == node);
    match view.table.nodes.get(node).map(|node| node.state) {
        None | Some(NodeState::Gone) => true,
        Some(NodeState::Leaving) => false,
        Some(NodeState::Draining | NodeState::Active) => !leads,
    }
}
