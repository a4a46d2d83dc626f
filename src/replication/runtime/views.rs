//! Read-only status views of the routing table: shard ranges, nodes and migrations.
//!
//! The C and Python APIs return these views as JSON, so the field names are public API.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};

use super::Shards;
use super::hints::PrimaryHints;
use crate::base::{Error, Result};
use crate::ledger::replication::{
    CallbackError, GroupPhase, Migration, MigrationKind, MigrationStep, NodeRow, NodeState,
    RouteTable, ShardRange,
};
use crate::replication::GroupPrimary;

/// The valid queries, for error messages.
const QUERIES: &str = "ranges, route, groups, nodes, migrations, explain, plan";

/// A range of shards that have the same owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RangeStatus {
    /// The shards.
    #[serde(flatten)]
    pub shards: ShardRange,
    /// The group that owns them; `None` if they are unassigned.
    pub group: Option<String>,
    /// The group's primary, if it has one that is reachable.
    pub primary: Option<String>,
    /// The primary's epoch.
    pub epoch: Option<u64>,
    /// Address at which the host's clients reach the primary.
    pub address: Option<String>,
    /// ID of a migration that includes some of the shards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migration: Option<u64>,
}

/// A node that has registered to store replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HostStatus {
    /// Name of the node.
    pub name: String,
    /// Table revision at which the node last changed.
    pub rev: u64,
    /// Address at which the host's clients reach the node.
    pub address: String,
    /// Whether the node is in service, evacuated or decommissioned.
    pub state: NodeState,
    /// True if the node has a session.
    pub alive: bool,
    /// The node's relative capacity; an ordinary node has 1000.
    pub weight: u32,
    /// Maximum number of groups in which the node stores a replica.
    pub max_groups: u32,
    /// The node's labels, such as its zone.
    pub labels: BTreeMap<String, String>,
    /// The groups in which the node has a replica.
    pub groups: Vec<String>,
    /// The groups in which the node is the primary.
    pub primary_of: Vec<String>,
    /// The groups that the node has left, but whose data it has not deleted yet.
    pub dropping: Vec<String>,
    /// True if the node has data that belongs to no group.
    pub has_data: bool,
    /// True while the node's process is draining or closing.
    pub draining: bool,
    /// The last error of each of the host's callbacks on this node.
    pub errors: Vec<CallbackError>,
    /// Random ID of the registered process. It changes when the server restarts.
    pub process: u64,
}

/// The state of a migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MigrationStatus {
    /// Migration ID.
    pub id: u64,
    /// Table revision at which the migration last changed.
    pub rev: u64,
    /// What is being migrated.
    #[serde(flatten)]
    pub subject: MigrationSubject,
    /// The current step.
    pub step: MigrationStep,
    /// Number of the current cutover attempt, starting at 0.
    pub attempt: u32,
    /// Amount of data copied so far, in the host's unit.
    pub copied: u64,
    /// Estimated total amount of data; 0 if unknown.
    pub total: u64,
    /// How long the cutover paused writes, in µs.
    pub pause_us: u64,
    /// When the migration started, in ms on the ledger clock.
    pub started_ms: u64,
    /// When the migration last made progress, in ms on the ledger clock.
    pub progress_ms: u64,
    /// Explanation for operators; empty if there is none.
    pub note: String,
}

/// What a migration moves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum MigrationSubject {
    /// Shards move from one group to another.
    Shards {
        /// The shards.
        shards: Vec<ShardRange>,
        /// The source group.
        from: String,
        /// The target group.
        to: String,
    },
    /// A group gains, loses or replaces a replica.
    Replica {
        /// The group.
        group: String,
        /// The node that is added; empty for none.
        replica: String,
        /// The node that is removed; empty for none.
        replaces: String,
    },
}

impl Shards {
    /// Returns all shards, as ranges in ascending order.
    ///
    /// # Errors
    /// The common errors; see [`crate::node::Node`].
    pub fn ranges(&self) -> Result<Vec<RangeStatus>> {
        self.0.core.with_state(|state| state.view().ranges())
    }

    /// Returns the registered nodes, sorted by name.
    ///
    /// # Errors
    /// The common errors.
    pub fn nodes(&self) -> Result<Vec<HostStatus>> {
        self.0.core.with_state(|state| state.view().nodes())
    }

    /// Returns the migrations in progress, oldest first.
    ///
    /// # Errors
    /// The common errors.
    pub fn migrations(&self) -> Result<Vec<MigrationStatus>> {
        self.0.core.with_state(|state| state.view().migrations())
    }
}

/// One node's view of the routing table and the groups' primaries.
pub(super) struct TableView<'a> {
    pub(super) table: &'a RouteTable,
    pub(super) primaries: &'a BTreeMap<String, GroupPrimary>,
    pub(super) hints: &'a PrimaryHints,
}

impl TableView<'_> {
    /// Returns the JSON result of the query `kind`.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] for an unknown query or shard.
    pub(super) fn query(&self, kind: &str, number: u64) -> Result<Value> {
        Ok(match kind {
            "ranges" => json!(self.ranges()),
            "route" => {
                let shard = u32::try_from(number).ok().filter(|s| *s < self.table.settings.shards);
                let shard = shard.ok_or_else(|| {
                    let last = self.table.settings.shards.saturating_sub(1);
                    Error::invalid("shard", format_args!("{number} is not between 0 and {last}"))
                })?;
                let owner = self.table.owner(shard).unwrap_or(0);
                json!(self.range(ShardRange { first: shard, last: shard }, owner))
            }
            "nodes" => json!(self.nodes()),
            "migrations" => json!({
                "open": self.migrations(),
                "ended": self.table.history.iter().map(|ended| {
                    let mut row = json!(self.migration(&ended.row));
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

    fn ranges(&self) -> Vec<RangeStatus> {
        self.table.ranges(0).map(|(shards, owner)| self.range(shards, owner)).collect()
    }

    fn nodes(&self) -> Vec<HostStatus> {
        self.table.nodes.values().map(|node| self.node(node)).collect()
    }

    fn migrations(&self) -> Vec<MigrationStatus> {
        self.table.migrations.values().map(|row| self.migration(row)).collect()
    }

    fn range(&self, shards: ShardRange, owner: u32) -> RangeStatus {
        let group = self.table.groups.get(&owner).map(|group| &group.name);
        let primary = group.and_then(|group| self.primaries.get(group));
        let primary = primary.filter(|primary| !self.hints.masks(&primary.node));
        let node = primary.and_then(|primary| self.table.nodes.get(&primary.node));
        RangeStatus {
            shards,
            group: group.cloned(),
            primary: primary.map(|primary| primary.node.clone()),
            epoch: primary.map(|primary| primary.epoch.0),
            address: node.map(|node| node.spec.address.clone()),
            migration: self.table.shard_migration(&[shards]).map(|row| row.id),
        }
    }

    fn node(&self, node: &NodeRow) -> HostStatus {
        let spec = &node.spec;
        let primary_of = self.primaries.iter().filter(|(_, primary)| primary.node == node.name);
        HostStatus {
            name: node.name.clone(),
            rev: node.rev,
            address: spec.address.clone(),
            state: node.state,
            alive: node.session.0 != 0,
            weight: spec.weight,
            max_groups: spec.max_groups,
            labels: spec.labels.clone(),
            groups: self.table.groups_of(&node.name).map(|group| group.name.clone()).collect(),
            primary_of: primary_of.map(|(group, _)| group.clone()).collect(),
            dropping: node.drops.clone(),
            has_data: spec.has_data,
            draining: spec.is_draining,
            errors: spec.errors.clone(),
            process: spec.process.id,
        }
    }

    fn migration(&self, row: &Migration) -> MigrationStatus {
        let name = |group: &u32| self.table.group_name(*group).to_owned();
        let subject = match &row.kind {
            MigrationKind::Shards { ranges, from, to } => {
                MigrationSubject::Shards { shards: ranges.clone(), from: name(from), to: name(to) }
            }
            MigrationKind::Replica { group, node, replaces } => MigrationSubject::Replica {
                group: name(group),
                replica: node.clone(),
                replaces: replaces.clone(),
            },
        };
        MigrationStatus {
            id: row.id,
            rev: row.rev,
            subject,
            step: row.step,
            attempt: row.attempt,
            copied: row.copied,
            total: row.total,
            pause_us: row.pause_us,
            started_ms: row.started_ms,
            progress_ms: row.progress_ms,
            note: row.note.clone(),
        }
    }
}

/// Returns whether a node's evacuation or decommission is complete.
pub(super) fn has_converged(view: &TableView<'_>, node: &str) -> bool {
    // A former primary still counts as a primary until its successor has been promoted, because the
    // group may need the former primary again if the promotion fails.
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
