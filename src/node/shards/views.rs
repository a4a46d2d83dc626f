//! JSON views of the routing table: shards, nodes and migrations.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::hints::PrimaryHints;
use crate::base::{Error, Result};
use crate::ledger::routes::{
    GroupPhase, Migration, MigrationKind, NodeRow, NodeState, RouteTable, ShardRange,
};
use crate::shards::GroupPrimary;

/// One node's view of the routing table and the groups' primaries.
pub(super) struct TableView<'a> {
    pub(super) table: &'a RouteTable,
    pub(super) primaries: &'a BTreeMap<String, GroupPrimary>,
    pub(super) hints: &'a PrimaryHints,
}

/// The valid queries, for error messages.
const QUERIES: &str = "ranges, route, groups, nodes, migrations, explain, plan";

impl TableView<'_> {
    /// Returns the JSON result of the query `kind`.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] for an unknown query or shard.
    pub(super) fn query(&self, kind: &str, number: u64) -> Result<Value> {
        Ok(match kind {
            "ranges" => self
                .table
                .ranges(0)
                .map(|(shard_range, owner)| self.range(shard_range, owner))
                .collect(),
            "route" => {
                let shard = u32::try_from(number).ok().filter(|s| *s < self.table.settings.shards);
                let shard = shard.ok_or_else(|| {
                    let shards = self.table.settings.shards;
                    Error::invalid("shard", format_args!("{number} is not in 0..{shards}"))
                })?;
                let owner = self.table.owner(shard).unwrap_or(0);
                self.range(ShardRange { first: shard, last: shard }, owner)
            }
            "nodes" => self.table.nodes.values().map(|node| self.node(node)).collect(),
            "migrations" => json!({
                "open": self.table.migrations.values()
                    .map(|row| self.migration(row))
                    .collect::<Vec<_>>(),
                "ended": self.table.history.iter().map(|ended| {
                    let mut row = self.migration(&ended.row);
                    row["end"] = json!(ended.end);
                    row["ended_ms"] = json!(ended.ended_ms);
                    row
                }).collect::<Vec<_>>(),
            }),
            other => {
                let message = format_args!("unknown query {other:?}; expected one of {QUERIES}");
                return Err(Error::invalid("kind", message));
            }
        })
    }

    fn primary(&self, group: &str) -> (Value, Value, Value) {
        let primary = self.primaries.get(group).filter(|primary| !self.hints.masks(&primary.node));
        let Some(primary) = primary else {
            return (Value::Null, Value::Null, Value::Null);
        };
        let address = self.table.nodes.get(&primary.node).map(|node| node.spec.address.as_str());
        (json!(primary.node), json!(primary.epoch.0), json!(address))
    }

    fn range(&self, shard_range: ShardRange, owner: u32) -> Value {
        let group = self.table.groups.get(&owner).map(|group| group.name.as_str());
        let (primary, epoch, address) = self.primary(group.unwrap_or_default());
        let mut range = json!({
            "first": shard_range.first, "last": shard_range.last, "group": group,
            "primary": primary, "epoch": epoch, "address": address,
        });
        if let Some(row) = self.table.shard_migration(&[shard_range]) {
            range["migration"] = json!(row.id);
        }
        range
    }

    fn node(&self, node: &NodeRow) -> Value {
        let groups: Vec<&str> = self.table.groups_of(&node.name).map(|g| g.name.as_str()).collect();
        let spec = &node.spec;
        let primary_of = self.primaries.iter().filter(|(_, primary)| primary.node == node.name);
        json!({
            "name": node.name, "rev": node.rev, "address": spec.address, "state": node.state,
            "alive": node.session.0 != 0, "weight": spec.weight, "max_groups": spec.max_groups,
            "labels": spec.labels, "groups": groups, "has_data": spec.has_data,
            "draining": spec.is_draining, "dropping": node.drops, "errors": spec.errors,
            "process": spec.process.id,
            "primary_of": primary_of.map(|(group, _)| group).collect::<Vec<_>>(),
        })
    }

    fn migration(&self, row: &Migration) -> Value {
        let mut fields = json!({
            "id": row.id, "rev": row.rev, "step": row.step, "attempt": row.attempt,
            "copied": row.copied,
            "total": row.total, "pause_us": row.pause_us, "started_ms": row.started_ms,
            "progress_ms": row.progress_ms, "note": row.note,
        });
        match &row.kind {
            MigrationKind::Shards { ranges, from, to } => {
                fields["shards"] = json!(ranges);
                fields["from"] = json!(self.table.group_name(*from));
                fields["to"] = json!(self.table.group_name(*to));
            }
            MigrationKind::Replica { group, node, replaces } => {
                fields["group"] = json!(self.table.group_name(*group));
                fields["replica"] = json!(node);
                fields["replaces"] = json!(replaces);
            }
        }
        fields
    }
}

/// Returns whether a node's evacuation or decommission is complete.
pub(super) fn has_converged(view: &TableView<'_>, node: &str) -> bool {
    // Until its successor has been promoted, the former primary may be needed again.
    let is_primary = view.table.groups_of(node).any(|group| match &group.phase {
        GroupPhase::Elected(elect) => group.primary == node || elect.node == node,
        _ => view.primaries.get(&group.name).is_some_and(|primary| primary.node == node),
    });
    match view.table.nodes.get(node).map(|node| node.state) {
        None | Some(NodeState::Decommissioned) => true,
        Some(NodeState::Decommissioning) => false,
        Some(NodeState::Evacuating | NodeState::Active) => !is_primary,
    }
}
