//! The status of replica groups, and switchovers that a caller waits for.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::core::{ShardsCore, ShardsState};
use super::errors::{rejection_error, unknown_group_error};
use super::{ShardCommand, Shards};
use crate::base::{Error, Result, Status};
use crate::ledger::RequiredLock;
use crate::ledger::replication::{
    CallbackError, GroupPhase, GroupProgress, GroupReplica, GroupRow, LogPosition, PrimaryOp,
    ProgressPage, ReplicaPosition, ReplicationMode, RouteCommand, RouteOp, RouteOutcome,
    RouteTable, group_lock_key,
};
use crate::node::delivery::check_may_block;
use crate::node::table_feed::read_progress;
use crate::replication::{explain, explain_group};

/// The state of one replica, in a [`GroupStatus`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ReplicaStatus {
    /// Name of the node.
    pub node: String,
    /// Address at which the host's clients reach the node.
    pub address: String,
    /// One of `primary`, `in sync`, `syncing`, `unproven`, `learner`, `down` and `unknown`. A
    /// `syncing` replica has not completed its first synchronization. An `unknown` replica has no
    /// known position.
    pub state: &'static str,
    /// True if the node has a session.
    pub alive: bool,
    /// True if gossip reports the node as unreachable. The report expires after two session TTLs
    /// (two lease TTLs for a primary).
    pub unreachable: bool,
    /// True if the replica is in the in-sync set.
    pub in_sync: bool,
    /// False after a restart, a resynchronization or a rollback, until the replica has caught up.
    pub proven: bool,
    /// What the replica last reported: `known` (see `position`), `empty`, `resyncing`, `unknown`
    /// (data without an offset) or `unreported`.
    pub data: &'static str,
    /// The end of the replica's log; `None` unless `data` is `known`.
    pub position: Option<LogPosition>,
    /// How long the replica has been behind the primary, in ms; `None` if unknown.
    pub lag_ms: Option<u64>,
    /// The primary's offset minus the replica's; `None` if either is unknown or their epochs
    /// differ.
    pub lag_offset: Option<u64>,
    /// The last error of each host callback on the node. Errors that concern other groups are
    /// omitted.
    pub errors: Vec<CallbackError>,
}

/// The state of a replica group. Positions come from the replicas' last reports. By default, a
/// replica reports every 250 ms while its position is changing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct GroupStatus {
    /// Name of the group.
    pub name: String,
    /// The replication mode, which determines when a write is acknowledged.
    pub mode: ReplicationMode,
    /// The primary, if one has been promoted and holds the lease. In the result of
    /// [`Shards::groups`], this is also `None` if gossip reports the primary as unreachable.
    pub primary: Option<String>,
    /// The primary's epoch.
    pub epoch: Option<u64>,
    /// No replica behind this position is elected automatically.
    pub floor: Option<LogPosition>,
    /// If the primary fails, at most the last `max_loss_ms` milliseconds of writes are lost.
    pub max_loss_ms: u64,
    /// Target of the pending switchover.
    pub successor: Option<String>,
    /// Number of shards that the group owns.
    pub shards: u32,
    /// Target number of replicas.
    pub size: u32,
    /// Minimum number of in-sync replicas required to acknowledge writes.
    pub min_in_sync: u32,
    /// True if replicas confirm and report only what they have persisted.
    pub durable: bool,
    /// The names of the unsafe options that are enabled.
    pub unsafe_options: Vec<&'static str>,
    /// Table revision at which the group last changed.
    pub rev: u64,
    /// The replicas, including the primary.
    pub replicas: Vec<ReplicaStatus>,
    /// The reasons why the group is unhealthy; empty if it is healthy.
    pub problems: Vec<String>,
}

impl GroupStatus {
    /// Builds a group's status. `has_primary` is true if the group's promoted primary holds the
    /// lease.
    pub(crate) fn new(
        table: &RouteTable,
        group: &GroupRow,
        has_primary: bool,
        page: &ProgressPage,
    ) -> GroupStatus {
        let progress = page.groups.iter().find(|progress| progress.group == group.number);
        let replica = |replica: &GroupReplica| {
            let status = replica_status(table, group, replica, progress, page.clock_ms);
            let is_primary = has_primary && replica.node == group.primary;
            ReplicaStatus { state: if is_primary { "primary" } else { status.state }, ..status }
        };
        let options = [
            ("unclean_election", group.unclean_election),
            ("trust_restarted_disks", group.trust_restarted_disks),
        ];
        GroupStatus {
            name: group.name.clone(),
            mode: group.mode,
            primary: has_primary.then(|| group.primary.clone()),
            epoch: has_primary.then_some(group.epoch.0),
            floor: progress.and_then(|progress| progress.floor),
            max_loss_ms: group.max_loss_ms,
            successor: Some(group.successor.clone()).filter(|node| !node.is_empty()),
            shards: table.owned(group.number),
            size: group.size,
            min_in_sync: group.min_in_sync,
            durable: group.durable,
            unsafe_options: options
                .into_iter()
                .filter(|(_, on)| *on)
                .map(|(name, _)| name)
                .collect(),
            rev: group.rev,
            replicas: group.replicas.iter().map(replica).collect(),
            problems: explain_group(table, has_primary, group, progress),
        }
    }

    /// Returns the number of replicas, including the primary, that are known to be running and to
    /// have the group's data. This may be less than the size of the in-sync set.
    pub fn in_sync_count(&self) -> usize {
        self.replicas.iter().filter(|r| matches!(r.state, "primary" | "in sync")).count()
    }
}

/// Returns [`ReplicaStatus::state`] for a replica that is not the primary.
fn replica_state(replica: &GroupReplica, reported: Option<ReplicaPosition>) -> &'static str {
    match reported {
        _ if replica.session.0 == 0 => "down",
        _ if !replica.in_sync => "learner",
        _ if !replica.is_proven() => "unproven",
        Some(ReplicaPosition::At(_)) => "in sync",
        // All replicas of a new group start in the in-sync set, before they have any data.
        Some(ReplicaPosition::Empty | ReplicaPosition::Resyncing) => "syncing",
        Some(ReplicaPosition::Unknown) | None => "unknown",
    }
}

fn replica_status(
    table: &RouteTable,
    group: &GroupRow,
    replica: &GroupReplica,
    progress: Option<&GroupProgress>,
    clock_ms: u64,
) -> ReplicaStatus {
    let node = &replica.node;
    let reported = progress.and_then(|progress| progress.position(node));
    let position = reported.and_then(ReplicaPosition::log);
    let offsets = progress.and_then(GroupProgress::primary_position).zip(position);
    let errors = table.nodes.get(node).into_iter().flat_map(|node| &node.spec.errors);
    ReplicaStatus {
        node: node.clone(),
        address: table.address(node).to_owned(),
        state: replica_state(replica, reported),
        alive: replica.session.0 != 0,
        unreachable: false,
        in_sync: replica.in_sync,
        proven: replica.is_proven(),
        data: match reported {
            Some(ReplicaPosition::At(_)) => "known",
            Some(ReplicaPosition::Empty) => "empty",
            Some(ReplicaPosition::Resyncing) => "resyncing",
            Some(ReplicaPosition::Unknown) => "unknown",
            None => "unreported",
        },
        position,
        lag_ms: progress.and_then(|progress| progress.lag_ms(node, clock_ms)),
        lag_offset: offsets
            .filter(|(primary, own)| primary.epoch == own.epoch)
            .map(|(primary, own)| primary.offset.saturating_sub(own.offset)),
        errors: errors.filter(|e| e.group.is_empty() || e.group == group.name).cloned().collect(),
    }
}

/// One reason why a group, a node or a migration is blocked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Explanation {
    /// What is blocked, such as `group g1`.
    pub subject: String,
    /// The reason, for operators.
    pub reason: String,
}

impl ShardsCore {
    /// Reads the reported positions of the groups that pass `filter`. Returns an empty page if the
    /// ledger is unavailable.
    fn progress(&self, filter: impl Fn(&GroupRow) -> bool) -> Result<ProgressPage> {
        check_may_block()?;
        let numbers: Vec<u32> = self.with_state(|state| {
            let groups = state.view().table.groups.values();
            groups.filter(|group| filter(group)).map(|group| group.number).collect()
        })?;
        match read_progress(self.engine(), &numbers) {
            Err(error) if error.status() == Status::Unavailable => Ok(ProgressPage::default()),
            result => result,
        }
    }

    /// Returns the status of the groups that pass `filter`.
    pub(super) fn groups(&self, filter: impl Fn(&GroupRow) -> bool) -> Result<Vec<GroupStatus>> {
        let page = self.progress(&filter)?;
        self.with_state(|state| {
            let view = state.view();
            let status = |group: &GroupRow| {
                let has_primary = view.locate_group(&group.name).is_ok();
                let mut status = GroupStatus::new(view.table, group, has_primary, &page);
                for replica in &mut status.replicas {
                    replica.unreachable = view.hints.masks(&replica.node);
                }
                status
            };
            view.table.groups.values().filter(|group| filter(group)).map(status).collect()
        })
    }

    /// Waits until this node is no longer the primary of any group that has another live replica.
    /// Returns a message for each group in which this node remains the primary.
    pub(super) fn wait_for_switchovers(&self, timeout: Duration) -> Vec<String> {
        self.wake.raise();
        let (name, mut remaining) = (self.session.name(), Vec::new());
        let waited = self.wait_until(timeout, |state| {
            let groups =
                state.driver.leases().filter_map(|group| state.driver.table().group(group));
            let has_other = |group: &GroupRow| {
                group.replicas.iter().any(|replica| replica.node != name && replica.session.0 != 0)
            };
            remaining = groups.map(|group| (group.name.clone(), has_other(group))).collect();
            remaining.iter().all(|(_, has_other)| !has_other).then_some(())
        });
        let describe = |(group, has_other): (String, bool)| {
            let cause =
                if has_other { "no replica has caught up" } else { "no replica is running" };
            format!("group {group}: this node remains the primary, because {cause}")
        };
        remaining.into_iter().filter(|_| waited.is_ok()).map(describe).collect()
    }
}

impl Shards {
    /// Returns the status of all groups, with each replica's position and lag. The positions are
    /// read from the ledger, and are `unreported` while the ledger is unavailable.
    ///
    /// # Errors
    /// The common errors; see [`crate::node::Node`].
    pub fn groups(&self) -> Result<Vec<GroupStatus>> {
        self.0.core.groups(|_| true)
    }

    /// Explains what blocks the group or node `name` and the migration `id`. Covers all groups,
    /// nodes and migrations if `name` is empty and `id` is 0.
    ///
    /// # Errors
    /// The common errors.
    pub fn explain(&self, name: &str, id: u64) -> Result<Vec<Explanation>> {
        let core = &self.0.core;
        let page = core.progress(|group| name.is_empty() && id == 0 || group.name == name)?;
        let progress: BTreeMap<u32, GroupProgress> =
            page.groups.into_iter().map(|progress| (progress.group, progress)).collect();
        core.with_state(|state| {
            let (view, own) = (state.view(), core.session.name());
            let mut reasons = explain(view.table, view.primaries, &progress, name, id);
            let rejection = state.driver.registration_rejection();
            if let Some(reason) = rejection.filter(|_| name == own || name.is_empty() && id == 0) {
                let error = rejection_error(reason, None, view.table, &[]);
                reasons
                    .push((format!("node {own}"), format!("cannot register: {}", error.message())));
            }
            reasons.into_iter().map(|(subject, reason)| Explanation { subject, reason }).collect()
        })
    }

    /// Returns `to` if it is set, and otherwise a replica that can take over from the group's
    /// primary.
    fn successor(&self, group: &str, to: Option<&str>) -> Result<String> {
        self.0.core.with_state(|state| {
            let table = state.view().table;
            let row = table.group(group).ok_or_else(|| unknown_group_error(group, table))?;
            let others = row.replicas.iter().filter(|replica| replica.node != row.primary);
            let candidates = others.filter(|replica| table.is_primary_candidate(replica));
            let best = candidates.min_by_key(|replica| !replica.is_proven());
            let error = || {
                let message = format!(
                    "cannot switch over group {group}: no replica is in sync and available"
                );
                Error::new(Status::Unsafe, message)
            };
            to.or(best.map(|replica| replica.node.as_str())).map(str::to_owned).ok_or_else(error)
        })?
    }

    /// Transfers a group's primary role to `to`, or to any in-sync replica if `to` is `None`, and
    /// waits for the result. Returns the name of the new primary. No acknowledged write is lost.
    ///
    /// # Errors
    /// - [`Status::Unsafe`] if the group has no primary or the successor is not in sync.
    /// - [`Status::Cancelled`] with the reason if the switchover failed, for example because the
    ///   successor did not catch up within the primary's `switchover_timeout_ms`. The primary then
    ///   keeps its lease.
    /// - [`Status::Timeout`] if the switchover is still in progress after `timeout`.
    pub fn switchover(&self, group: &str, to: Option<&str>, timeout: Duration) -> Result<String> {
        let node = self.successor(group, to)?;
        let command = RouteCommand::Switchover { group: group.to_owned(), node: node.clone() };
        self.execute(ShardCommand::from(command))?;
        self.wait_for_successor(group, node, 0, timeout)
    }

    /// Like [`Shards::switchover`], but must be called on the primary itself, and needs no `admin`
    /// permission.
    ///
    /// # Errors
    /// [`Status::NotHolder`] if this node is not the group's primary. Otherwise see
    /// [`Shards::switchover`].
    pub fn resign(&self, group: &str, to: Option<&str>, timeout: Duration) -> Result<String> {
        check_may_block()?;
        let core = &self.0.core;
        let epoch = core.with_state(|state| {
            let primary = state.view().primaries.get(group);
            primary.filter(|primary| primary.node == core.session.name()).map(|p| p.epoch)
        })?;
        let token = epoch.or_else(|| core.gate(group)?.lease_token());
        let (key, token) = group_lock_key(group).zip(token).ok_or_else(|| {
            let message = format!("cannot resign: this node is not the primary of group {group}");
            Error::new(Status::NotHolder, message)
        })?;
        let node = self.successor(group, to)?;
        let step = PrimaryOp::RequestSwitchover(node.clone());
        let op = RouteOp::Primary { lock: RequiredLock { key, token }, step };
        match core.execute(core.session.id(), op)? {
            RouteOutcome::Rejected(reason) => {
                let command = RouteCommand::Switchover { group: group.to_owned(), node };
                Err(core
                    .with_state(|s| rejection_error(reason, Some(&command), s.view().table, &[]))?)
            }
            RouteOutcome::Done { rev } => self.wait_for_successor(group, node, rev, timeout),
            RouteOutcome::Migrating { .. } => Err(Status::Internal.into()),
        }
    }

    /// Waits for the result of a switchover. The local routing table includes the switchover
    /// request once the table has reached revision `rev`.
    fn wait_for_successor(
        &self,
        group: &str,
        node: String,
        rev: u64,
        timeout: Duration,
    ) -> Result<String> {
        let result = |state: &ShardsState| {
            let view = state.view();
            let Some(row) = view.table.group(group) else {
                return Some(Err(unknown_group_error(group, view.table)));
            };
            let is_pending = view.table.rev < rev
                || row.successor == node
                || matches!(row.phase, GroupPhase::Elected(_))
                || row.epoch.0 == 0;
            if row.serving() == Some(&node) && !is_pending {
                return view.primaries.contains_key(group).then_some(Ok(()));
            }
            let reason = match row.switchover_error.as_str() {
                "" => "the request was superseded by another switchover",
                reason => reason,
            };
            let message = || format!("cannot switch group {group} over to {node}: {reason}");
            (!is_pending).then(|| Err(Error::new(Status::Cancelled, message())))
        };
        match self.0.core.wait_for(timeout, result)? {
            Some(result) => result.map(|()| node),
            None => Err(self.timeout_error(&format!("group {group}"), group, 0)?),
        }
    }
}
