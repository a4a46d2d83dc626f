//! Failover of a replica group. [`ReplicaMachine`] drives one node's replica of one group.
//!
//! A *group* is a set of replicas that store the same shards. Its *in-sync set* contains the
//! replicas that have every acknowledged write. A *learner* is a replica outside that set (not a
//! Raft learner). The primary *admits* replicas to the set and *excludes* them from it by proposing
//! the change to the ledger.
//!
//! # Problem
//!
//! When a primary fails, a replica must take over without losing an acknowledged write, and two
//! primaries must never acknowledge writes at the same time. The host replicates the data; the
//! ledger stores only the lease and the in-sync set. The design resembles Kafka's in-sync replicas
//! (ISR).
//!
//! # Algorithm
//!
//! Every replica campaigns for the group's lock, and the ledger grants it only to an in-sync
//! replica. The winner then:
//! 1. Refreshes the routing table with a linearizable read, to see the current in-sync set and any
//!    migration fence.
//! 2. Calls the host to apply its log and replicate the log to the other in-sync replicas.
//!    Meanwhile the winner excludes unresponsive replicas, such as the failed primary.
//! 3. Opens the gate. If the host fails or exceeds `lead_ms`, the winner releases the lease
//!    instead.
//!
//! The primary maintains the in-sync set. It excludes a replica that has lagged for `lag_ms` or
//! lost its session, but never goes below `min_in_sync`. It admits a learner that has caught up.
//! For a switchover, it drains its gate and transfers the lease.
//!
//! # Why it is safe
//! - A write is acknowledged only after all in-sync replicas have it, so any replica that can be
//!   elected has every acknowledged write.
//! - Writes keep waiting for a lagging replica until the ledger has committed its exclusion.
//! - Writes start waiting for a learner before its admission is proposed. The proposal is sent only
//!   after the learner has also acknowledged all earlier writes.
//! - The gate closes before the lease expires in the ledger, so a deposed primary cannot
//!   acknowledge a write. The ledger rejects its proposals, because they carry its old epoch.

use std::collections::BTreeMap;
use std::ops::Range;

use super::command::{CallId, CallResult, DriverCommand, HostCall, Replication};
use super::driver::{CallPacer, PollContext};
use crate::base::mutant::mutant;
use crate::base::{Error, Status, Token};
use crate::ledger::routes::{
    AbortReason, GroupReplica, GroupRow, MigrationKind, MigrationStep, NodeState, PrimaryOp,
    RouteOutcome, RouteTable, ShardRange,
};

/// Backoff after a failed call.
const RETRY_US: u64 = 200_000;
/// Backoff before retrying `Lead` on a host that is not ready yet.
const LEAD_RETRY_US: u64 = 20_000;
/// Maximum number of concurrent switchovers per node.
const MAX_SWITCHOVERS: usize = 16;
/// Backoff after a failed admission or deletion.
const SLOW_RETRY_US: u64 = 1_000_000;
/// After a switchover has timed out, the old primary delays its campaign by this much, so that
/// another replica can take over.
const CAMPAIGN_DELAY_US: u64 = 1_000_000;
/// Measured from the first failed switchover to a replica. Until the start of this range, the
/// switchover is retried. Within the range, the replica is not chosen as successor. After the
/// range, it is eligible again.
const SUCCESSOR_BACKOFF_US: Range<u64> = 2_000_000..12_000_000;
/// Maximum number of shard ranges per `DropShards` call.
const MAX_DROP_RANGES: usize = 1_024;
/// Number of replication polls per `lag_ms`.
const POLLS_PER_LAG: u32 = 4;

/// This node's role in the group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ReplicaRole {
    /// Another replica is primary, or none is.
    #[default]
    Replica,
    /// This node holds the lease and is preparing. The gate is closed.
    Elected {
        epoch: Token,
        /// Time of the election.
        since_us: u64,
        /// ID of the last call issued before the election.
        after: CallId,
    },
    /// This node holds the lease but cannot serve as primary.
    Declining(Token),
    /// The host is ready, and the gate is being opened.
    Ready(Token),
    /// The gate is open.
    Primary(Token),
    /// A switchover closed the gate, but the writes in flight did not finish in time.
    Drained(Token),
}

impl ReplicaRole {
    fn epoch(self) -> Option<Token> {
        match self {
            ReplicaRole::Replica => None,
            ReplicaRole::Elected { epoch, .. }
            | ReplicaRole::Declining(epoch)
            | ReplicaRole::Ready(epoch)
            | ReplicaRole::Primary(epoch)
            | ReplicaRole::Drained(epoch) => Some(epoch),
        }
    }
}

#[derive(Debug)]
pub(super) enum GroupCall {
    Follow,
    Lead,
    /// Polls the acknowledged positions of these replicas.
    PollAcks(Vec<String>),
    Open,
    /// Transfers the lease to this replica.
    Switchover(String),
    Propose,
    DropGroup,
}

/// An admission in progress. The learner is already in the acknowledgement set.
#[derive(Debug)]
struct LearnerAdmission {
    replica: GroupReplica,
    started_us: u64,
    /// Position that the learner must acknowledge. It covers all writes that did not wait for the
    /// learner.
    required: Option<u64>,
    /// True once the learner has acknowledged `required`. From then on it has every acknowledged
    /// write, and writes must keep waiting for it until the ledger has decided on the admission.
    confirmed: bool,
}

/// A replica to which a switchover has failed.
#[derive(Debug)]
struct FailedSwitchover {
    node: String,
    /// Time of the first failure.
    since_us: u64,
}

/// Tracks one replica's replication lag.
#[derive(Clone, Copy, Debug)]
struct LagTracker {
    /// Position that the replica must acknowledge.
    required: u64,
    /// Number of consecutive polls in which `required` was unacknowledged. Counting polls instead
    /// of time keeps a stall of this process from being blamed on the replica.
    missed_polls: u32,
}

#[derive(Debug)]
pub(super) struct ReplicaMachine {
    name: String,
    pub(super) pacer: CallPacer<GroupCall>,
    role: ReplicaRole,
    /// True while this node campaigns for the group's lock.
    is_campaigning: bool,
    /// Earliest time to campaign again, unless another replica has become primary.
    next_campaign_us: u64,
    /// The primary that the host follows, and its epoch.
    followed: Option<(String, Token)>,
    admission: Option<LearnerAdmission>,
    /// Earliest time of the next admission attempt.
    next_admission_us: u64,
    acks: BTreeMap<String, LagTracker>,
    /// The target of the last failed switchover.
    failed_switchover: Option<FailedSwitchover>,
    /// Time of the next replication poll.
    next_poll_us: u64,
    /// ID of the migration whose learner has no session, and since when, in microseconds.
    learner_down: Option<(u64, u64)>,
    /// Shards being copied to this group, by migration ID.
    incoming: BTreeMap<u64, Vec<ShardRange>>,
    /// Shards that may have leftover data here, to be deleted if another group owns them.
    orphaned: Vec<ShardRange>,
    /// Separate flow control for deletions, which may be slow. Holds the ranges being deleted.
    cleanup_pacer: CallPacer<Vec<ShardRange>>,
    /// True once the group has appeared in the table.
    is_in_table: bool,
    /// True if a forced recovery of the cluster has frozen the routing table since the table last
    /// listed this node as a replica. The recovered table may have lost changes, so it does not
    /// justify deleting data.
    is_table_suspect: bool,
    /// True once deletion of all the group's data has started.
    is_dropping: bool,
    is_done: bool,
}

impl ReplicaMachine {
    pub(super) fn new(name: &str) -> ReplicaMachine {
        ReplicaMachine {
            name: name.to_owned(),
            pacer: CallPacer::default(),
            role: ReplicaRole::Replica,
            is_campaigning: false,
            next_campaign_us: 0,
            followed: None,
            admission: None,
            next_admission_us: 0,
            acks: BTreeMap::new(),
            failed_switchover: None,
            next_poll_us: 0,
            learner_down: None,
            incoming: BTreeMap::new(),
            orphaned: Vec::new(),
            cleanup_pacer: CallPacer::default(),
            is_in_table: false,
            is_table_suspect: false,
            is_dropping: false,
            is_done: false,
        }
    }

    /// Records a newly acquired lease. `after` is the ID of the last call issued before the
    /// election.
    pub(super) fn on_elected(&mut self, epoch: Token, after: CallId, now_us: u64) {
        self.pacer.ignore_result();
        *self = ReplicaMachine {
            name: std::mem::take(&mut self.name),
            pacer: std::mem::take(&mut self.pacer),
            role: ReplicaRole::Elected { epoch, since_us: now_us, after },
            is_campaigning: self.is_campaigning,
            cleanup_pacer: std::mem::take(&mut self.cleanup_pacer),
            is_in_table: self.is_in_table,
            ..ReplicaMachine::new("")
        };
        self.pacer.retry_us = 0;
    }

    /// Records that the table was frozen by a forced recovery. The host then keeps the group's
    /// data, even if the recovered table does not list this node as a replica.
    pub(super) fn mark_table_suspect(&mut self) {
        self.is_table_suspect = true;
    }

    pub(super) fn on_lease_lost(&mut self, epoch: Token) {
        if self.role.epoch() == Some(epoch) {
            (self.role, self.admission) = (ReplicaRole::Replica, None);
        }
    }

    /// Returns the epoch if this node is primary and its gate is open.
    pub(super) fn primary_epoch(&self) -> Option<Token> {
        match self.role {
            ReplicaRole::Primary(epoch) => Some(epoch),
            _ => None,
        }
    }

    /// Returns whether this node holds the lease and is still preparing the host.
    pub(super) fn is_preparing(&self) -> bool {
        matches!(self.role, ReplicaRole::Elected { .. })
    }

    /// Returns the learner that is being admitted.
    pub(super) fn admitting(&self) -> Option<&str> {
        self.admission.as_ref().map(|admission| admission.replica.node.as_str())
    }

    pub(super) fn is_switching_over(&self) -> bool {
        matches!(self.pacer.kind(), Some(GroupCall::Switchover(_)))
    }

    /// Returns whether the node has been assigned to the group again while the data of its previous
    /// replica is still being deleted.
    pub(super) fn is_dropping_previous_replica(&self, node: &str, table: &RouteTable) -> bool {
        self.is_dropping
            && table.group(&self.name).is_some_and(|group| group.replica(node).is_some())
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_done
    }

    /// Returns whether deletion of all the group's data has started.
    pub(super) fn is_dropping(&self) -> bool {
        self.is_dropping
    }

    pub(super) fn on_result(&mut self, call: CallId, result: CallResult, now_us: u64) {
        if let Some(ranges) = self.cleanup_pacer.complete(call) {
            if let CallResult::Failed(_) = result {
                self.orphaned.extend(ranges);
                self.cleanup_pacer.retry_us = now_us + SLOW_RETRY_US;
            }
            return;
        }
        let Some(kind) = self.pacer.complete(call) else { return };
        match (kind, result) {
            (kind, CallResult::Failed(error)) => self.on_failure(&kind, &error, now_us),
            (GroupCall::Lead, _) => {
                if let ReplicaRole::Elected { epoch, .. } = self.role {
                    self.role = ReplicaRole::Ready(epoch);
                }
            }
            (GroupCall::Open, _) => {
                if let ReplicaRole::Ready(epoch) = self.role {
                    self.role = ReplicaRole::Primary(epoch);
                    // Previous primaries may have left data of any shard behind.
                    self.orphaned = vec![ShardRange { first: 0, last: u32::MAX }];
                }
            }
            (GroupCall::PollAcks(replicas), CallResult::Replication(state)) => {
                self.on_replication_state(replicas, &state);
            }
            (GroupCall::Switchover(_), _) => {
                (self.role, self.admission) = (ReplicaRole::Replica, None);
            }
            (GroupCall::Propose, CallResult::Proposed(outcome)) => match outcome {
                RouteOutcome::Done { rev } => self.pacer.rev = rev,
                RouteOutcome::Migrating { .. } => {}
                RouteOutcome::Rejected(_) => self.pacer.retry_us = now_us + RETRY_US,
            },
            (GroupCall::DropGroup, _) => self.is_done = true,
            _ => {}
        }
    }

    fn on_failure(&mut self, kind: &GroupCall, error: &Error, now_us: u64) {
        self.pacer.retry_us = now_us + RETRY_US;
        let is_timeout = error.status() == Status::Timeout;
        match (kind, self.role) {
            (GroupCall::Follow, _) => self.followed = None,
            (GroupCall::Lead, _) if is_timeout => self.pacer.retry_us = now_us + LEAD_RETRY_US,
            (GroupCall::Lead, ReplicaRole::Elected { epoch, .. }) => {
                self.role = ReplicaRole::Declining(epoch);
            }
            // Opening the gate can fail because this node cannot persist the epoch. Release the
            // lease, because another replica may be able to.
            (GroupCall::Open, ReplicaRole::Ready(epoch)) => {
                self.role = ReplicaRole::Declining(epoch)
            }
            (GroupCall::Switchover(_), ReplicaRole::Primary(epoch)) if is_timeout => {
                self.role = ReplicaRole::Drained(epoch);
            }
            // The successor may not be campaigning, for example because an operator drained its
            // gate.
            (GroupCall::Switchover(successor), _) => {
                let is_recent = |failure: &FailedSwitchover| {
                    now_us < failure.since_us + SUCCESSOR_BACKOFF_US.end
                };
                let existing = self
                    .failed_switchover
                    .take()
                    .filter(|failure| failure.node == *successor && is_recent(failure));
                let new_failure = || FailedSwitchover { node: successor.clone(), since_us: now_us };
                self.failed_switchover = Some(existing.unwrap_or_else(new_failure));
            }
            _ => {}
        }
    }

    /// Processes the result of a replication poll.
    fn on_replication_state(&mut self, replicas: Vec<String>, state: &Replication) {
        let position = state.position;
        for (node, acked) in replicas.into_iter().zip(&state.acked) {
            if let Some(admission) = self.admission.as_mut().filter(|a| a.replica.node == node) {
                let required = *admission.required.get_or_insert(position);
                admission.confirmed |= *acked >= required || mutant!("admit-unconfirmed");
            }
            let tracker =
                self.acks.entry(node).or_insert(LagTracker { required: position, missed_polls: 0 });
            if *acked >= tracker.required {
                *tracker = LagTracker { required: position, missed_polls: 0 };
            } else {
                tracker.missed_polls += 1;
            }
        }
    }

    fn propose(&mut self, epoch: Token, op: PrimaryOp, context: &mut PollContext<'_>) {
        context.propose(&mut self.pacer, GroupCall::Propose, &self.name, epoch, op);
    }

    /// Issues the next call.
    pub(super) fn step(&mut self, context: &mut PollContext<'_>) {
        let group = context.table.group(&self.name);
        self.is_in_table |= group.is_some();
        let local =
            group.filter(|group| group.replica(context.name).is_some() && !self.is_dropping);
        let Some(group) = local else { return self.drop_replica(context) };
        self.is_table_suspect = false;
        if !self.is_campaigning {
            let has_other_primary =
                context.primaries.get(&self.name).is_some_and(|p| p.node != context.name);
            if has_other_primary || context.now_us >= self.next_campaign_us {
                self.is_campaigning = true;
                context.commands.push(DriverCommand::Campaign { group: self.name.clone() });
            } else {
                context.wake_at(self.next_campaign_us);
            }
        }
        match self.role {
            ReplicaRole::Replica => self.follow(group, context),
            ReplicaRole::Elected { epoch, since_us, after } => {
                // An older copy of the table could miss an admission or a fence by the previous
                // primary.
                if context.is_refreshed_after(after) {
                    self.prepare(group, epoch, since_us, context);
                }
            }
            ReplicaRole::Declining(epoch) => self.decline(group, epoch, context),
            ReplicaRole::Ready(epoch) => {
                let call = context.call(&mut self.pacer, GroupCall::Open);
                context.commands.push(DriverCommand::Open {
                    call,
                    group: self.name.clone(),
                    epoch,
                });
            }
            ReplicaRole::Primary(epoch) => self.run_primary(group, epoch, context),
            ReplicaRole::Drained(_) => {
                // The lease is released once the last write has finished. Other replicas get the
                // first chance; if none takes over, this node reopens the gate under a new epoch.
                (self.role, self.is_campaigning) = (ReplicaRole::Replica, false);
                self.next_campaign_us = context.now_us + CAMPAIGN_DELAY_US;
                context.commands.push(DriverCommand::Withdraw { group: self.name.clone() });
                context.wake_at(self.next_campaign_us);
            }
        }
    }

    /// Stops campaigning and deletes the data, after this node's replica has been removed.
    fn drop_replica(&mut self, context: &mut PollContext<'_>) {
        let group = self.name.clone();
        if std::mem::take(&mut self.is_campaigning) {
            context.commands.push(DriverCommand::Withdraw { group: group.clone() });
        }
        (self.role, self.followed, self.admission) = (ReplicaRole::Replica, None, None);
        if !self.is_in_table || self.is_table_suspect {
            // Keep the data: the group may belong to another ledger, or a recovery may have lost
            // changes.
            tracing::warn!(group, "keeping the data of a group that is not assigned to this node");
            self.is_done = true;
            return;
        }
        self.is_dropping = true;
        context.call_host(&mut self.pacer, GroupCall::DropGroup, HostCall::DropGroup { group });
    }

    fn follow(&mut self, group: &GroupRow, context: &mut PollContext<'_>) {
        let Some(primary) = context.primaries.get(&group.name).filter(|p| p.node != context.name)
        else {
            return;
        };
        let current = (primary.node.clone(), primary.epoch);
        if self.followed.as_ref() == Some(&current) {
            return;
        }
        let address = context.table.nodes.get(&primary.node).map(|node| node.address.clone());
        let call = HostCall::Follow {
            group: group.name.clone(),
            primary: primary.node.clone(),
            address: address.unwrap_or_default(),
            epoch: primary.epoch,
        };
        let (group, epoch, node) = (group.name.clone(), primary.epoch, primary.node.clone());
        context.commands.push(DriverCommand::Observe { group, epoch, node });
        self.followed = Some(current);
        context.call_host(&mut self.pacer, GroupCall::Follow, call);
    }

    /// Prepares the host to become primary, before the gate opens.
    fn prepare(
        &mut self,
        group: &GroupRow,
        epoch: Token,
        since_us: u64,
        context: &mut PollContext<'_>,
    ) {
        let timed_out = context.now_us.saturating_sub(since_us) > context.options.lead_ms * 1_000;
        if timed_out || group.replica(context.name).is_none_or(|replica| !replica.in_sync) {
            self.role = ReplicaRole::Declining(epoch);
            return self.decline(group, epoch, context);
        }
        // A failed primary is still in the in-sync set but acknowledges nothing. Excluding it must
        // not take the set below `min_in_sync`, which may require another in-sync replica first.
        // Therefore learners are admitted even at this stage.
        if self.exclude_laggard(group, epoch, 1, context)
            || self.poll_acks(group, context)
            || self.admit(group, epoch, context)
        {
            return;
        }
        let (group, timeout_ms) =
            (self.name.clone(), context.options.lag_ms / u64::from(POLLS_PER_LAG));
        context.call_host(
            &mut self.pacer,
            GroupCall::Lead,
            HostCall::Lead { group, epoch, timeout_ms },
        );
    }

    /// Releases a lease under which the gate never opened.
    fn decline(&mut self, group: &GroupRow, epoch: Token, context: &mut PollContext<'_>) {
        if group.successor == context.name {
            // Clear the switchover request first, or the next primary would hand the lease back.
            return self.propose(epoch, PrimaryOp::ClearSuccessor, context);
        }
        self.role = ReplicaRole::Replica;
        context.commands.push(DriverCommand::Decline { group: self.name.clone(), epoch });
    }

    fn run_primary(&mut self, group: &GroupRow, epoch: Token, context: &mut PollContext<'_>) {
        let _ = self.exclude_laggard(group, epoch, POLLS_PER_LAG, context)
            || self.poll_acks(group, context)
            || self.advance_topology_change(group, epoch, context)
            || self.admit(group, epoch, context);
        self.clean_up(group, context);
    }

    /// Polls the other replicas' acknowledged positions if a poll is due. Returns whether it did.
    fn poll_acks(&mut self, group: &GroupRow, context: &mut PollContext<'_>) -> bool {
        if context.now_us < self.next_poll_us {
            context.wake_at(self.next_poll_us);
            return false;
        }
        let others = group.replicas.iter().filter(|r| r.node != context.name && r.session.0 != 0);
        let replicas: Vec<String> = others.map(|replica| replica.node.clone()).collect();
        if replicas.is_empty() {
            return false;
        }
        self.next_poll_us =
            context.now_us + context.options.lag_ms * 1_000 / u64::from(POLLS_PER_LAG);
        let call = HostCall::Replication { group: self.name.clone(), replicas: replicas.clone() };
        context.call_host(&mut self.pacer, GroupCall::PollAcks(replicas), call);
        true
    }

    /// Proposes to exclude an in-sync replica that has no session, or has lagged for more than
    /// `max_missed_polls` consecutive polls. Returns whether it did.
    fn exclude_laggard(
        &mut self,
        group: &GroupRow,
        epoch: Token,
        max_missed_polls: u32,
        context: &mut PollContext<'_>,
    ) -> bool {
        if group.in_sync() <= group.min_in_sync as usize && !mutant!("too-few-in-sync") {
            return false;
        }
        let missed_polls = |replica: &GroupReplica| match replica.session.0 {
            0 => u32::MAX,
            _ => self.acks.get(&replica.node).map_or(0, |tracker| tracker.missed_polls),
        };
        let others = group.replicas.iter().filter(|r| r.node != context.name && r.in_sync);
        let worst = others.max_by_key(|replica| missed_polls(replica));
        let Some(replica) = worst.filter(|replica| missed_polls(replica) > max_missed_polls) else {
            return false;
        };
        let node = replica.node.clone();
        self.propose(epoch, PrimaryOp::Exclude { node }, context);
        true
    }

    /// Advances a requested switchover, replica migration or evacuation. Returns whether it issued
    /// a call.
    fn advance_topology_change(
        &mut self,
        group: &GroupRow,
        epoch: Token,
        context: &mut PollContext<'_>,
    ) -> bool {
        if !group.successor.is_empty() {
            if self.is_eligible_successor(group, &group.successor, context) {
                return self.switch_over(group.successor.clone(), context);
            }
            self.propose(epoch, PrimaryOp::ClearSuccessor, context);
            return true;
        }
        let node = context.table.nodes.get(context.name);
        self.advance_replica_migration(group, epoch, context)
            || node.is_some_and(|node| node.state != NodeState::Active)
                && self.switch_over_to_any(group, context)
    }

    /// Advances the group's replica migration.
    fn advance_replica_migration(
        &mut self,
        group: &GroupRow,
        epoch: Token,
        context: &mut PollContext<'_>,
    ) -> bool {
        let Some(row) = context.table.replica_migration(group.number) else { return false };
        let MigrationKind::Replica { node, replaces, .. } = &row.kind else { return false };
        let (removed, successor) = match row.step {
            MigrationStep::Replace => (replaces, node),
            MigrationStep::Rollback => (node, replaces),
            _ => return self.abort_if_learner_down(group, row.id, node, epoch, context),
        };
        if removed == context.name {
            return if self.is_eligible_successor(group, successor, context) {
                self.switch_over(successor.clone(), context)
            } else {
                self.switch_over_to_any(group, context)
            };
        }
        let remaining = group.replicas.iter().filter(|r| r.in_sync && r.node != *removed).count();
        if remaining < group.min_in_sync as usize {
            return false;
        }
        self.propose(epoch, PrimaryOp::RemoveReplica(row.id), context);
        true
    }

    /// Aborts a replica migration whose learner has had no session for `unreachable_ms`.
    fn abort_if_learner_down(
        &mut self,
        group: &GroupRow,
        id: u64,
        node: &str,
        epoch: Token,
        context: &mut PollContext<'_>,
    ) -> bool {
        if group.replica(node).is_some_and(|replica| replica.session.0 != 0) {
            self.learner_down = None;
            return false;
        }
        let since = self
            .learner_down
            .filter(|(existing, _)| *existing == id)
            .unwrap_or((id, context.now_us));
        self.learner_down = Some(since);
        let timeout_ms = context.options.unreachable_ms;
        let until_us = since.1 + timeout_ms * 1_000;
        if context.now_us < until_us {
            context.wake_at(until_us);
            return false;
        }
        let note = format!("node {node} has been down for {} s", timeout_ms / 1_000);
        self.propose(
            epoch,
            PrimaryOp::Abort { id, reason: AbortReason::Unreachable, note },
            context,
        );
        true
    }

    /// Starts a switchover to the eligible replica that is primary of the fewest groups.
    fn switch_over_to_any(&mut self, group: &GroupRow, context: &mut PollContext<'_>) -> bool {
        let others =
            group.replicas.iter().filter(|r| self.is_eligible_successor(group, &r.node, context));
        let Some(successor) = others.min_by_key(|replica| context.primary_count(&replica.node))
        else {
            return false;
        };
        self.switch_over(successor.node.clone(), context)
    }

    fn switch_over(&mut self, to: String, context: &mut PollContext<'_>) -> bool {
        if context.switchovers >= MAX_SWITCHOVERS {
            context.wake_at(context.now_us + RETRY_US);
            return false;
        }
        context.switchovers += 1;
        let call = context.call(&mut self.pacer, GroupCall::Switchover(to.clone()));
        context.commands.push(DriverCommand::Switchover { call, group: self.name.clone(), to });
        true
    }

    /// Starts or advances the admission of a learner. Returns whether it issued a call.
    fn admit(&mut self, group: &GroupRow, epoch: Token, context: &mut PollContext<'_>) -> bool {
        let now_us = context.now_us;
        if let Some(admission) = &self.admission {
            let replica = &admission.replica;
            if !group.replicas.contains(replica) {
                // The learner is now in sync, was removed, or has a different session.
                self.admission = None;
            } else if admission.confirmed {
                let (node, session, rev) = (replica.node.clone(), replica.session, group.rev);
                self.propose(epoch, PrimaryOp::Admit { node, session, rev }, context);
                return true;
            } else if now_us.saturating_sub(admission.started_us) > 2_000 * context.options.lag_ms {
                // Not caught up within twice `lag_ms`. Stop making writes wait for it.
                (self.admission, self.next_admission_us) = (None, now_us + SLOW_RETRY_US);
            }
            return false;
        }
        if now_us < self.next_admission_us {
            context.wake_at(self.next_admission_us);
            return false;
        }
        let is_caught_up = |replica: &&GroupReplica| {
            let tracker = self.acks.get(&replica.node);
            !replica.in_sync
                && replica.session.0 != 0
                && tracker.is_some_and(|t| t.missed_polls == 0)
        };
        let learner = group.replicas.iter().find(is_caught_up).cloned();
        self.admission = learner.map(|replica| LearnerAdmission {
            replica,
            started_us: now_us,
            required: None,
            confirmed: false,
        });
        false
    }

    /// Deletes data that migrations have left here for shards that another group owns.
    fn clean_up(&mut self, group: &GroupRow, context: &mut PollContext<'_>) {
        if !context.can_call(&self.cleanup_pacer) {
            return;
        }
        let table = context.table;
        for row in table.migrations.values() {
            if let MigrationKind::Shards { ranges, to, .. } = &row.kind
                && *to == group.number
            {
                self.incoming.entry(row.id).or_insert_with(|| ranges.clone());
            }
        }
        self.incoming.retain(|id, ranges| {
            let is_copying =
                table.migrations.get(id).is_some_and(|row| row.step != MigrationStep::Cleanup);
            if !is_copying {
                self.orphaned.append(ranges);
            }
            is_copying
        });
        // Skip unassigned shards (owner 0): the host may have stored their data before any group
        // was created.
        let foreign = table.parts(&self.orphaned).filter(|(_, o)| *o != group.number && *o != 0);
        let is_incoming =
            |range: &ShardRange| self.incoming.values().flatten().any(|i| i.overlaps(*range));
        let (mut deferred, mut ranges): (Vec<_>, Vec<_>) =
            foreign.map(|(range, _)| range).partition(is_incoming);
        deferred.extend(ranges.drain(ranges.len().min(MAX_DROP_RANGES)..));
        self.orphaned = deferred;
        if !ranges.is_empty() {
            let (group, upto) = (self.name.clone(), table.last_migration_id());
            let call = HostCall::DropShards { group, ranges: ranges.clone(), upto };
            context.call_host(&mut self.cleanup_pacer, ranges, call);
        }
    }

    /// Returns whether `node` is another replica that can become primary now. A replica to which
    /// switchovers keep failing is skipped for a while.
    fn is_eligible_successor(
        &self,
        group: &GroupRow,
        node: &str,
        context: &PollContext<'_>,
    ) -> bool {
        let since_failure_us = self
            .failed_switchover
            .as_ref()
            .filter(|failed_switchover| failed_switchover.node == node);
        let since_failure_us =
            since_failure_us.map_or(0, |failure| context.now_us.saturating_sub(failure.since_us));
        node != context.name
            && !SUCCESSOR_BACKOFF_US.contains(&since_failure_us)
            && group
                .replica(node)
                .is_some_and(|replica| context.table.is_primary_candidate(replica))
    }
}
