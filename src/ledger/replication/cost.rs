//! What work on the replication table costs.
//!
//! The *weights* and the budgets decide in which entry work is done (see `backlog`). They are thus
//! rules, and a change needs a feature level. The estimates only guide the leader.

use std::time::Duration;

use super::{
    GroupId, GroupPhase, GroupRow, NodeRow, PositionReport, PrimaryOp, ReplicationCommand,
    ReplicationOp, ReplicationState, ServerPermissions, group_of,
};
use crate::ledger::AclTable;

/// The weight after which an operation leaves the rest of its work to expiry.
pub(super) const OPERATION_BUDGET: Duration = Duration::from_millis(4);
/// The same for the expiry of one entry, and for a change of the ACL.
pub(super) const EXPIRY_BUDGET: Duration = Duration::from_millis(2);
/// The weight of a few lookups.
pub(super) const VISIT: Duration = Duration::from_micros(2);

/// What a command may cost for a pass over all servers or all shard migrations.
const SCAN: Duration = Duration::from_millis(3);
/// The cost of deriving one client's permissions from the largest ACL.
const PERMISSIONS: Duration = Duration::from_millis(1);
/// The cost of removing a group, if that also removes its servers.
const REMOVAL: Duration = Duration::from_millis(4);
/// The cost of the largest declaration or assignment of shards.
const ASSIGNMENT: Duration = Duration::from_millis(10);
/// The cost of creating a group, and of a step of a shard migration.
const TWO_GROUPS: Duration = Duration::from_micros(500);

fn nanos(count: usize) -> Duration {
    Duration::from_nanos(count as u64)
}

/// Returns the weight of changing a group's row in place.
pub(super) fn edit(group: &GroupRow) -> Duration {
    VISIT + nanos(300 * group.replicas.len())
}

/// Returns the weight of storing a group's row, with its event and its notifications.
pub(super) fn group(group: &GroupRow) -> Duration {
    nanos(10_000 + 5_000 * group.replicas.len() + 500 * group.name.len())
}

/// Returns the weight of counting a group's reports.
pub(super) fn tally(group: &GroupRow) -> Duration {
    nanos(5_000 + 2_000 * group.replicas.len().pow(2))
}

/// Returns the weight of granting or ending a group's lease, which also changes its row.
pub(super) fn lock_effect(row: &GroupRow) -> Duration {
    nanos(20_000) + group(row)
}

fn patterns(permissions: Option<&ServerPermissions>) -> usize {
    permissions.map_or(0, |permissions| permissions.serve.len() + permissions.lock.len())
}

/// Returns the weight of copying and storing a server's row.
pub(super) fn server(node: &NodeRow) -> Duration {
    let names = node.drops.len() + patterns(node.permissions.as_ref());
    nanos(10_000 + 1_000 * node.spec.hosts.len() + 150 * names)
}

/// Returns the weight of deriving a server's permissions.
pub(super) fn permissions(acl: &AclTable, result: Option<&ServerPermissions>) -> Duration {
    VISIT + nanos(4 * acl.text().len() + 1_000 * patterns(result))
}

/// Returns the cost of evaluating a group's election, with all that follows from it.
fn election(row: &GroupRow) -> Duration {
    if row.is_dropping { REMOVAL } else { tally(row) + group(row) + lock_effect(row) }
}

impl ReplicationState {
    /// Implements `Component::cost`.
    pub(super) fn estimate(&self, op: &ReplicationOp) -> Duration {
        let named = |name: &str| self.table.group(name);
        VISIT
            + match op {
                ReplicationOp::Join { spec, .. } => {
                    PERMISSIONS + nanos(4_000 * spec.hosts.len()) + self.largest_server()
                }
                ReplicationOp::Leave(_) => self.largest_server(),
                ReplicationOp::Observe(observation) => self.server_change(&observation.node),
                ReplicationOp::Dropped { .. } => 10 * VISIT,
                ReplicationOp::Report { reports, .. } => self.reports(reports),
                ReplicationOp::OpenElection { group: id, .. } => {
                    self.row(*id).map_or(VISIT, |row| 2 * group(row))
                }
                ReplicationOp::Command { command, .. } => self.command(command),
                ReplicationOp::Rebalance { command, .. } => PERMISSIONS + self.command(command),
                ReplicationOp::Primary { lock, step } => {
                    group_of(&lock.key).and_then(named).map_or(VISIT, |row| primary_op(row, step))
                }
            }
    }

    fn row(&self, id: GroupId) -> Option<&GroupRow> {
        self.table.groups.get(&id)
    }

    /// Returns the cost of changing the row of a server, and those of its groups.
    fn server_change(&self, name: &str) -> Duration {
        let row = self.table.nodes.get(name).map_or(VISIT, server);
        3 * row + groups_of_server(self.table.replica_count(name))
    }

    /// Like [`ReplicationState::server_change`], for an operation that does not name its server.
    fn largest_server(&self) -> Duration {
        PERMISSIONS + groups_of_server(self.table.most_replicas())
    }

    fn reports(&self, reports: &[PositionReport]) -> Duration {
        let (mut rows, mut elections, mut largest) = (VISIT, Duration::ZERO, Duration::ZERO);
        for report in reports {
            let Some(row) = self.row(report.group) else { continue };
            rows += group(row);
            let is_routine = row.phase == GroupPhase::Serving
                && report.detached_in.is_none()
                && !row.is_dropping
                && row.last_primary().is_none_or(|node| !self.table.is_forbidden(row, node));
            if !is_routine {
                elections += election(row);
                largest = largest.max(election(row));
            }
        }
        (rows + elections).min(rows.max(OPERATION_BUDGET) + largest)
    }

    fn command(&self, command: &ReplicationCommand) -> Duration {
        // The group may be created by an operation in flight.
        let in_group =
            |name: &str| self.table.group(name).map_or(TWO_GROUPS, |row| 3 * election(row));
        let migrations = nanos(600 * self.table.shard_migration_count());
        match command {
            ReplicationCommand::DefineShards { .. } | ReplicationCommand::Assign { .. } => {
                ASSIGNMENT
            }
            ReplicationCommand::CreateGroup { spec, .. } => {
                TWO_GROUPS * (1 + spec.replicas.len() as u32 / 4)
            }
            ReplicationCommand::Migrate { .. } => TWO_GROUPS + migrations,
            ReplicationCommand::ChangeReplica { group, .. } => in_group(group) + migrations,
            ReplicationCommand::DropGroup(_) => REMOVAL + migrations,
            ReplicationCommand::AlterGroup { group, .. }
            | ReplicationCommand::Switchover { group, .. }
            | ReplicationCommand::AcceptLoss { group, .. }
            | ReplicationCommand::Failover { group, .. }
            | ReplicationCommand::Pause(group)
            | ReplicationCommand::Resume(group) => in_group(group),
            ReplicationCommand::Evacuate(node) | ReplicationCommand::Restore(node) => {
                self.server_change(node)
            }
            ReplicationCommand::Decommission(nodes) => SCAN + VISIT * nodes.len() as u32,
            ReplicationCommand::Confirm | ReplicationCommand::Abort(_) => SCAN,
            ReplicationCommand::Balance(_) => VISIT,
        }
    }
}

/// Returns the cost that the change of a server causes in its groups.
fn groups_of_server(groups: usize) -> Duration {
    let settling = (TWO_GROUPS * groups as u32).min(OPERATION_BUDGET);
    settling.max(nanos(10_000 * groups))
}

fn primary_op(row: &GroupRow, step: &PrimaryOp) -> Duration {
    match step {
        PrimaryOp::Migrate { .. } | PrimaryOp::Abort { .. } | PrimaryOp::RemoveReplica(_) => {
            TWO_GROUPS
        }
        PrimaryOp::StepDown => group(row) + election(row),
        PrimaryOp::HandOver { .. } | PrimaryOp::Resume => group(row) + lock_effect(row),
        PrimaryOp::Promoted { .. }
        | PrimaryOp::Admit { .. }
        | PrimaryOp::Exclude { .. }
        | PrimaryOp::ConfirmMembership { .. }
        | PrimaryOp::RequestSwitchover(_)
        | PrimaryOp::CancelSwitchover(_)
        | PrimaryOp::RaiseFloor { .. }
        | PrimaryOp::SetFault(_)
        | PrimaryOp::SetPromisers { .. }
        | PrimaryOp::ReportLapse(_) => 2 * group(row),
    }
}
