//! [`PollContext`]: what the driver's state machines read, and how they issue commands.

use std::collections::BTreeMap;
use std::time::Duration;

use super::batch::BatchQueue;
use super::calls::{CallLane, CallPacer, CallTable};
use super::command::{CallId, DriverCommand, HostCall};
use super::exchange::{PromiseExchange, ReceivedPromise, RequestBatch};
use super::group::acks::WritePath;
use super::group::registration::LocalHost;
use super::latency::LedgerLatency;
use super::options::ReplicationOptions;
use crate::base::text::truncated;
use crate::base::{CollectTree, LedgerTime, LocalTime, SessionId, Token};
use crate::ledger::RequiredLock;
use crate::ledger::replication::{
    GroupId, GroupProgress, GroupReplica, GroupRow, HostSpec, HostStage, NOTE_MAX, NodeState,
    PrimaryOp, PromiseUse, Promotion, ReplicaId, ReplicationOp, ReplicationTable, ShardRange,
    group_lock_key,
};

/// A group's primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupPrimary {
    /// Name of the node.
    pub node: String,
    /// The epoch.
    pub epoch: Token,
}

impl GroupPrimary {
    /// Returns [`GroupRow::primary`] of each group, by name.
    pub fn all(table: &ReplicationTable) -> BTreeMap<String, GroupPrimary> {
        table
            .groups
            .values()
            .filter_map(|group| Some((group.name.clone(), group.primary()?.into())))
            .collect_tree()
    }
}

impl From<&Promotion> for GroupPrimary {
    fn from(promotion: &Promotion) -> GroupPrimary {
        GroupPrimary { node: promotion.node.clone(), epoch: promotion.epoch }
    }
}

/// A batch of copied data that the host is writing.
#[derive(Debug)]
pub(super) struct ImportBatch {
    pub(super) group: String,
    pub(super) ranges: Vec<ShardRange>,
}

/// The deadlines of a host's graceful shutdown.
#[derive(Clone, Copy, Debug)]
pub(super) struct CloseDeadlines {
    /// Until this time, a primary waits for the writes in flight.
    pub(super) drain: LocalTime,
    /// Until this time, a primary serves its log and tries to hand over its role.
    pub(super) switchover: LocalTime,
    /// Until this time, the node waits for the host to detach and to return its final position.
    pub(super) detach: LocalTime,
}

/// An input that belongs to no single group. A change wakes the groups that are waiting for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SharedInput {
    TableRevision,
    /// The latency of the session's renewals.
    Latency,
    /// The end of another group's switchover.
    SwitchoverSlot,
}

/// What an input requires of its group in the next poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FollowUp {
    Nothing,
    /// See `ReplicaMachine::look`.
    Look,
    /// A report of the replica's position.
    Report,
    Step,
}

/// What the table shows of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RegisteredHost {
    pub(super) id: ReplicaId,
    pub(super) stage: HostStage,
}

impl From<&HostSpec> for RegisteredHost {
    fn from(spec: &HostSpec) -> RegisteredHost {
        RegisteredHost { id: spec.id, stage: spec.stage }
    }
}

/// The hosts that the table shows for a group.
#[derive(Debug, Default)]
pub(super) struct GroupHosts {
    /// That of this node's name, which need not have a replica.
    pub(super) own: Option<RegisteredHost>,
    /// In the order of the group's replicas.
    pub(super) replicas: Vec<Option<RegisteredHost>>,
}

/// Context of one poll of the driver.
pub(super) struct PollContext<'a> {
    pub(super) name: &'a str,
    /// The session under which the current host is registered.
    pub(super) session: Option<SessionId>,
    /// The current host's ID, unless the table shows another host. It outlasts the session.
    pub(super) replica_id: Option<ReplicaId>,
    pub(super) session_ttl: Duration,
    pub(super) options: &'a ReplicationOptions,
    pub(super) table: &'a ReplicationTable,
    pub(super) latency: &'a LedgerLatency,
    /// True while the local clock is slower than the ledger's.
    pub(super) is_clock_slow: bool,
    /// The interval at which the current state machine needs to know that the ledger responds.
    pub(super) ping_interval: Option<Duration>,
    pub(super) exchange: &'a PromiseExchange,
    /// The promises to request, by node name.
    pub(super) promise_requests: BTreeMap<String, RequestBatch>,
    /// The primaries, by group name.
    pub(super) primaries: &'a BTreeMap<String, GroupPrimary>,
    /// The positions that each group's replicas have reported, as last read from the ledger, with
    /// the table revision of that read.
    pub(super) progress: &'a BTreeMap<GroupId, (u64, GroupProgress)>,
    pub(super) wanted_progress: &'a mut BatchQueue<GroupId, ()>,
    /// The writers of the current group.
    pub(super) writes: Box<dyn WritePath + 'a>,
    /// The hosts of the current group.
    pub(super) hosts: GroupHosts,
    /// Why the host has reported itself unhealthy.
    pub(super) unhealthy: Option<String>,
    pub(super) imports: &'a BTreeMap<u64, ImportBatch>,
    pub(super) closing: Option<CloseDeadlines>,
    pub(super) now: LocalTime,
    /// Local estimate of the ledger clock.
    pub(super) clock: LedgerTime,
    /// Number of switchovers in progress on this node.
    pub(super) switchovers: usize,
    pub(super) commands: Vec<DriverCommand>,
    /// The lane of the state machine that is currently running.
    pub(super) lane: CallLane,
    pub(super) calls: &'a mut CallTable,
    /// Earliest wake-up time that the current state machine has requested.
    pub(super) wake: Option<LocalTime>,
    /// When the current group needs a look, unless it is stepped by then.
    pub(super) look: Option<LocalTime>,
    /// What else the current state machine is waiting for, apart from its own rows and calls.
    pub(super) awaited: Vec<SharedInput>,
}

impl<'a> PollContext<'a> {
    /// Makes `host` the current host. `registered` is its entry in the node's row, and `session` is
    /// the session under which the node is registered.
    pub(super) fn select_host(
        &mut self,
        host: &LocalHost,
        registered: Option<RegisteredHost>,
        session: Option<SessionId>,
    ) {
        self.replica_id = registered.map(|spec| spec.id);
        self.session =
            session.filter(|_| registered.is_some_and(|spec| spec.stage != HostStage::Closed));
        self.unhealthy.clone_from(&host.spec.unhealthy);
        self.closing = host.closing;
    }

    /// Returns the host of one of the current group's replicas.
    pub(super) fn host(&self, group: &GroupRow, node: &str) -> Option<RegisteredHost> {
        let index = group.replicas.iter().position(|replica| replica.node == node)?;
        let host = *self.hosts.replicas.get(index)?;
        debug_assert_eq!(host, self.table.host(group, node).map(RegisteredHost::from));
        host
    }

    /// Returns [`ReplicationTable::is_available`] for this node and the current group.
    pub(super) fn is_available(&self) -> bool {
        self.hosts.own.is_some_and(|host| host.stage == HostStage::Open)
            && self.table.nodes.get(self.name).is_some_and(|row| row.state == NodeState::Active)
    }

    /// Returns the latest promise of a replica's registered host in the group's epoch.
    pub(super) fn promise(
        &self,
        group: &GroupRow,
        replica: &GroupReplica,
    ) -> Option<&'a ReceivedPromise> {
        let latest = self.exchange.latest(group.id, &replica.node)?;
        let host = self.host(group, &replica.node)?;
        let is_registered = latest.promise.replica_id == host.id && host.stage != HostStage::Closed;
        (is_registered && group.is_serving_in(latest.promise.epoch)).then_some(latest)
    }

    /// Returns whether a replica's latest promise is still valid.
    pub(super) fn has_promised(&self, group: &GroupRow, replica: &GroupReplica) -> bool {
        let promise = self.promise(group, replica).zip(group.serving());
        promise
            .is_some_and(|(promise, promotion)| self.now < promise.sent_at() + promotion.lease_ttl)
    }

    /// Returns whether the primary judges a replica by its promises, instead of by its contact with
    /// the ledger. That can stop the floor, so the ledger must know that it is possible.
    pub(super) fn relies_on_promises(&self, group: &GroupRow, replica: &GroupReplica) -> bool {
        group.promise_use() == PromiseUse::Possible && self.has_promised(group, replica)
    }

    /// Returns whether the primary has a sign of life from a replica.
    pub(super) fn is_running(&self, group: &GroupRow, replica: &GroupReplica) -> bool {
        replica.session.is_some() || self.relies_on_promises(group, replica)
    }

    /// Requests a step no later than `at`.
    pub(super) fn wake_at(&mut self, at: LocalTime) {
        self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
    }

    /// Requests a call of `ReplicaMachine::look` no later than `at`.
    pub(super) fn look_at(&mut self, at: LocalTime) {
        self.look = Some(self.look.map_or(at, |look| look.min(at)));
    }

    /// Returns whether `at` has been reached. If not, requests a step at that time.
    pub(super) fn is_due(&mut self, at: LocalTime) -> bool {
        if self.now < at {
            self.wake_at(at);
        }
        self.now >= at
    }

    /// Returns whether a state machine may issue a call now.
    pub(super) fn can_call<K>(&mut self, pacer: &CallPacer<K>) -> bool {
        if pacer.call.is_some() || !self.is_due(pacer.retry_at) {
            return false;
        }
        let is_behind = pacer.rev > Some(self.table.rev);
        if is_behind {
            self.awaited.push(SharedInput::TableRevision);
        }
        !is_behind
    }

    /// Issues a command that is not a host callback.
    pub(super) fn call<K>(
        &mut self,
        pacer: &mut CallPacer<K>,
        kind: K,
        command: impl FnOnce(CallId) -> DriverCommand,
    ) {
        let call = self.calls.start_request(self.lane.clone());
        pacer.call = Some((call, kind));
        self.commands.push(command(call));
    }

    /// Calls the host, unless the lane's previous callback is still running. In that case the
    /// group is woken when that callback returns.
    pub(super) fn call_host<K>(&mut self, pacer: &mut CallPacer<K>, kind: K, call: HostCall) {
        self.call_host_within(pacer, kind, call, self.options.callback_timeout);
    }

    /// Like [`PollContext::call_host`], with a deadline of `timeout`.
    pub(super) fn call_host_within<K>(
        &mut self,
        pacer: &mut CallPacer<K>,
        kind: K,
        call: HostCall,
        timeout: Duration,
    ) {
        if let Some(id) = self.calls.start_callback(&self.lane, &call, self.now, timeout) {
            pacer.call = Some((id, kind));
            self.commands.push(DriverCommand::Host(id, call));
        }
    }

    /// Calls the host to delete shards. Does nothing while the host is writing copied data to any
    /// of those shards.
    pub(super) fn drop_shards<K>(
        &mut self,
        pacer: &mut CallPacer<K>,
        kind: K,
        group: &str,
        ranges: Vec<ShardRange>,
    ) {
        let conflicts =
            |batch: &ImportBatch| batch.group == group && overlap(&batch.ranges, &ranges);
        if !self.imports.values().any(conflicts) {
            self.call_host(pacer, kind, HostCall::DropShards { group: group.to_owned(), ranges });
        }
    }

    pub(super) fn wait_grace_period<K>(
        &mut self,
        pacer: &mut CallPacer<K>,
        kind: K,
        group: &str,
        timeout: Duration,
    ) {
        let group = group.to_owned();
        self.call(pacer, kind, |call| DriverCommand::WaitGracePeriod { call, group, timeout });
    }

    pub(super) fn submit<K>(&mut self, pacer: &mut CallPacer<K>, kind: K, op: ReplicationOp) {
        self.call(pacer, kind, |call| DriverCommand::Submit(call, op));
    }

    /// Submits a change as a group's primary. Does nothing until the host has a session again.
    pub(super) fn propose<K>(
        &mut self,
        pacer: &mut CallPacer<K>,
        kind: K,
        group: &str,
        epoch: Token,
        step: PrimaryOp,
    ) {
        if let Some(key) = group_lock_key(group)
            && self.session.is_some()
        {
            let lock = RequiredLock { key, token: epoch };
            self.submit(pacer, kind, ReplicationOp::Primary { lock, step });
        }
    }

    /// Returns a group's reported positions, if they were read at table revision `rev` or later.
    /// `None` accepts any read.
    pub(super) fn progress(&self, group: &GroupRow, rev: Option<u64>) -> Option<&'a GroupProgress> {
        let read = self.progress.get(&group.id).filter(|(read_rev, _)| Some(*read_rev) >= rev);
        read.map(|(_, progress)| progress)
    }

    /// Requests a new read of a group's reported positions.
    pub(super) fn request_progress(&mut self, group: &GroupRow) {
        self.wanted_progress.put(group.id, (), group.successor.is_some());
    }
}

/// Returns whether two lists of ranges have a shard in common.
pub(super) fn overlap(left: &[ShardRange], right: &[ShardRange]) -> bool {
    left.iter().any(|a| right.iter().any(|b| a.overlaps(*b)))
}

/// Truncates a note to [`NOTE_MAX`] bytes.
pub(super) fn truncate_note(mut note: String) -> String {
    note.truncate(truncated(&note, NOTE_MAX).len());
    note
}
