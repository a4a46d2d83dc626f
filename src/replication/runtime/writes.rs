//! Makes writes wait for confirmations from replicas. Also issues the permits for writes that are
//! not routed by shard: writes to a whole group, and the data that a migration copies.
//!
//! Each group has a *tracker*, which holds writes until enough replicas have confirmed them. The
//! *driver* is the state machine that decides what this node does for failover and migration. A
//! *batch* is a unit of the data that a migration copies to its target group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};
use std::time::Duration;

use super::core::ReplicationCore;
use super::gates::{GroupGates, publish_persistence};
use super::shards::{Shards, no_replica_error};
use super::verdicts::{VerdictCallback, VerdictCallbacks};
use crate::base::sync::lock;
use crate::base::{Clock, Error, Result, Status, Token};
use crate::gate::{
    GroupGate, GroupPermit, LogAccess, Permit, PermitView, ReplicaWaiter, RouteDenial, Verdict,
    VerdictReceiver, WriteCallback, WriteClass, wait_for_verdict,
};
use crate::ledger::replication::{LogPosition, Migration, ReplicaId, ReplicationMode};
use crate::node::Gate;
use crate::node::gate::group_of_gate;
use crate::node::wake::WakeSignal;
use crate::replication::group::acks::NoWrites;
use crate::replication::{
    AckRule, AckTracker, ImportTicket, ReplicationDriver, WriteActivity, WriteKind, WritePath,
    WritePaths,
};

/// Who receives a write's verdict.
enum Recipient {
    Callback(VerdictCallback),
    /// A thread that is blocked in a finish.
    Waiter(VerdictReceiver),
}

/// A write's recipient with its verdict. Dropping this value delivers the verdict, so no code path
/// can skip a callback.
pub(super) struct WriteCompletion {
    recipient: Option<Recipient>,
    verdict: Verdict,
    /// False if the verdict was reached outside a call of the host.
    is_in_host_call: bool,
}

impl Drop for WriteCompletion {
    fn drop(&mut self) {
        match self.recipient.take() {
            Some(Recipient::Callback(done)) if self.is_in_host_call => done.run(self.verdict),
            Some(Recipient::Callback(done)) => done.deliver(self.verdict),
            Some(Recipient::Waiter(waiter)) => waiter.send(self.verdict),
            None => {}
        }
    }
}

type WaitingWrite = (Permit, WriteCompletion);

/// Releases a write's permit and determines its verdict.
fn complete(((permit, mut completion), is_replicated): (WaitingWrite, bool)) -> WriteCompletion {
    if is_replicated {
        completion.verdict = permit.finish();
    }
    completion
}

/// The groups whose writes are waiting at the loss bound, until the driver has been told.
struct BlockedGroups {
    groups: Mutex<BTreeSet<String>>,
    wake: Arc<WakeSignal>,
}

/// The waiting writes of one group.
struct GroupWrites {
    gate: Gate,
    clock: Arc<dyn Clock>,
    blocked: Arc<BlockedGroups>,
    tracker: Mutex<AckTracker<WaitingWrite>>,
    callbacks: Arc<VerdictCallbacks>,
}

impl GroupWrites {
    fn attach(gate: &Gate, clock: Arc<dyn Clock>, blocked: Arc<BlockedGroups>) -> Arc<GroupWrites> {
        let (tracker, callbacks) = (Mutex::default(), VerdictCallbacks::new(gate.clone()));
        let writes =
            Arc::new(GroupWrites { gate: gate.clone(), clock, blocked, tracker, callbacks });
        gate.cell().set_waiter(Arc::<GroupWrites>::downgrade(&writes));
        writes
    }

    fn now(&self) -> Duration {
        Duration::from_nanos(self.clock.monotonic_ns())
    }

    /// Publishes the rule to the tracker and to the write path. Returns the writes that
    /// complete as a result.
    fn set_rule(&self, rule: Option<AckRule>) -> Vec<WriteCompletion> {
        let async_epoch = match &rule {
            Some(rule) if rule.mode == ReplicationMode::Async && !rule.is_at_bound => {
                Some(rule.epoch)
            }
            _ => None,
        };
        self.gate.cell().set_async_epoch(async_epoch);
        let completed = lock(&self.tracker).update(rule, self.now());
        let mut completions = Vec::from_iter(completed.into_iter().map(complete));
        for completion in &mut completions {
            completion.is_in_host_call = false;
        }
        completions
    }

    fn wait(
        &self,
        permit: Permit,
        kind: WriteKind,
        access: LogAccess,
        timeout: Duration,
        done: VerdictReceiver,
    ) {
        let epoch = Token(permit.epoch());
        let now = self.now();
        let deadline = now.saturating_add(timeout);
        let recipient = Some(match done {
            VerdictReceiver::Callback(done) => Recipient::Callback(self.callbacks.add(done)),
            waiter => Recipient::Waiter(waiter),
        });
        let verdict = Verdict::Uncertain;
        let write = (permit, WriteCompletion { recipient, verdict, is_in_host_call: true });
        let mut tracker = lock(&self.tracker);
        let completed = tracker.wait((epoch, access), kind, deadline, write);
        if access.has_written() {
            tracker.start_timers(now);
        }
        let needs_exclusion = tracker.is_at_bound();
        drop(tracker);
        if needs_exclusion {
            lock(&self.blocked.groups).extend(group_of_gate(self.gate.name()).map(str::to_owned));
            self.blocked.wake.raise();
        }
        drop(completed.map(complete));
    }
}

impl WritePath for Arc<GroupWrites> {
    fn confirmed(&self, replica: ReplicaId) -> Option<LogPosition> {
        lock(&self.tracker).confirmed(replica)
    }

    fn confirmation_times(&self) -> BTreeMap<ReplicaId, Duration> {
        lock(&self.tracker).confirmation_times()
    }

    fn activity(&self) -> WriteActivity {
        let cell = self.gate.cell();
        let mut tracker = lock(&self.tracker);
        if cell.take_written() {
            tracker.record_writes();
        }
        if cell.take_dropped() {
            tracker.record_drops();
        }
        if let Some(offset) = cell.take_observed() {
            tracker.record_observation(offset);
        }
        let times = self.gate.write_times(tracker.waiting().map(|(permit, _)| permit.phase()));
        WriteActivity {
            has_permits: cell.in_flight() > 0,
            storage_failures: cell.storage_failures(),
            oldest_permit: times.oldest,
            ordinary_write: times.ordinary,
            is_open: cell.check().is_ok(),
            ..tracker.activity()
        }
    }

    fn second_oldest_permit(&self, limit: Duration) -> Duration {
        self.gate.second_oldest_permit(limit)
    }
}

impl ReplicaWaiter for GroupWrites {
    fn submit(&self, permit: Permit, access: LogAccess, timeout: Duration, done: VerdictReceiver) {
        self.wait(permit, WriteKind::Client, access, timeout, done);
    }

    fn poison_node(&self, reason: &str) {
        self.gate.poison_node(reason);
    }
}

/// The waiting writes of all of a node's groups.
pub(super) struct PendingWrites {
    clock: Arc<dyn Clock>,
    blocked: Arc<BlockedGroups>,
    /// `None` after [`PendingWrites::close`].
    groups: RwLock<Option<BTreeMap<String, Arc<GroupWrites>>>>,
    /// A group's callbacks can outlast its entry in `groups`.
    callbacks: Mutex<Vec<Weak<VerdictCallbacks>>>,
}

impl PendingWrites {
    pub(super) fn new(clock: Arc<dyn Clock>, wake: Arc<WakeSignal>) -> PendingWrites {
        let groups = RwLock::new(Some(BTreeMap::new()));
        let blocked = Arc::new(BlockedGroups { groups: Mutex::default(), wake });
        PendingWrites { clock, blocked, groups, callbacks: Mutex::default() }
    }

    /// Returns the groups in which a write has reached the loss bound since the last call.
    pub(super) fn take_blocked(&self) -> BTreeSet<String> {
        std::mem::take(&mut *lock(&self.blocked.groups))
    }

    fn of_group(&self, group: &str) -> Option<Arc<GroupWrites>> {
        self.groups.read().unwrap_or_else(PoisonError::into_inner).as_ref()?.get(group).cloned()
    }

    /// Publishes the driver's [`AckRule`] (what a write must wait for) for the groups that it has
    /// stepped. Returns the writes that complete as a result.
    pub(super) fn update(
        &self,
        gates: &mut GroupGates,
        driver: &ReplicationDriver,
    ) -> Vec<WriteCompletion> {
        let mut completed =
            if gates.take_has_other_gates() { self.update_gates(gates) } else { Vec::new() };
        for group in driver.stepped() {
            let Some(writes) = self.of_group(group.name) else { continue };
            publish_persistence(&writes.gate, group.row);
            completed.extend(writes.set_rule(group.ack_rule.cloned()));
        }
        completed
    }

    /// Attaches the new gates. Returns the writes that were waiting at a gate that has gone.
    fn update_gates(&self, gates: &GroupGates) -> Vec<WriteCompletion> {
        let mut groups = self.groups.write().unwrap_or_else(PoisonError::into_inner);
        let Some(groups) = groups.as_mut() else { return Vec::new() };
        let mut completed = Vec::new();
        groups.retain(|group, writes| {
            let is_current = gates.get(group).is_some_and(|gate| gate.cell() == writes.gate.cell());
            if !is_current {
                completed.extend(writes.set_rule(None));
            }
            is_current
        });
        for (group, gate) in gates.by_group() {
            if !groups.contains_key(group) {
                let writes = GroupWrites::attach(gate, self.clock.clone(), self.blocked.clone());
                let mut callbacks = lock(&self.callbacks);
                callbacks.retain(|callbacks| callbacks.strong_count() > 0);
                callbacks.push(Arc::downgrade(&writes.callbacks));
                groups.insert(group.to_owned(), writes);
            }
        }
        completed
    }

    /// Completes the waiting writes of a group whose gate has been shut down.
    pub(super) fn close_group(&self, group: &str) -> Vec<WriteCompletion> {
        self.of_group(group).map(|writes| writes.set_rule(None)).unwrap_or_default()
    }

    /// Waits for the callbacks of the writes at `gate`, or at all gates. They have been shut down.
    pub(super) fn join_callbacks(&self, gate: Option<GroupGate>) {
        let all = lock(&self.callbacks).clone();
        for callbacks in all.iter().filter_map(Weak::upgrade) {
            if gate.is_none_or(|gate| gate == GroupGate(callbacks.gate.cell())) {
                callbacks.join();
            }
        }
    }

    /// Completes all waiting writes as `Uncertain`. Later writes become `Uncertain` immediately.
    pub(super) fn close(&self) -> Vec<WriteCompletion> {
        let groups = self.groups.write().unwrap_or_else(PoisonError::into_inner).take();
        groups.unwrap_or_default().values().flat_map(|writes| writes.set_rule(None)).collect()
    }
}

impl WritePaths for PendingWrites {
    fn of(&self, group: &str) -> Box<dyn WritePath + '_> {
        match self.of_group(group) {
            Some(writes) => Box::new(writes),
            None => Box::new(NoWrites),
        }
    }
}

impl ReplicationCore {
    pub(super) fn confirmed(&self, group: &str, replica_id: u64, position: LogPosition) {
        if let Some(writes) = self.writes_of(group) {
            let now = writes.now();
            let mut tracker = lock(&writes.tracker);
            let completed = tracker.confirm(ReplicaId(replica_id), position);
            tracker.stop_timers(now);
            drop(tracker);
            // Release all permits before the first callback runs.
            drop(Vec::from_iter(completed.into_iter().map(complete)));
        }
    }

    fn writes_of(&self, group: &str) -> Option<Arc<GroupWrites>> {
        // In a forked child, another thread may have held the mutexes during the fork.
        if self.session.context.is_forked() {
            return None;
        }
        self.writes.of_group(group)
    }
}

/// Permission to write copied data on the target of a migration, from [`Shards::enter_copy`].
///
/// While the permit exists, no other batch for the same shards is admitted, and the shards' data is
/// not deleted.
#[must_use = "a permit blocks the migration until it is finished or dropped"]
pub struct CopyPermit {
    permit: Permit,
    group: String,
    exclusion: ImportExclusion,
}

/// A guard for the shards of one batch. While the guard exists, no other batch writes to those
/// shards, and their data is not deleted.
struct ImportExclusion {
    core: Arc<ReplicationCore>,
    ticket: Option<ImportTicket>,
}

impl Drop for ImportExclusion {
    fn drop(&mut self) {
        if !self.core.session.context.is_forked()
            && let Some(ticket) = self.ticket.take()
        {
            lock(&self.core.state).driver.end_import(ticket);
            self.core.wake.raise();
        }
    }
}

impl CopyPermit {
    /// Returns the target group's epoch, to store with the data.
    pub fn epoch(&self) -> u64 {
        self.permit.epoch()
    }

    /// See [`Permit::view`].
    #[doc(hidden)]
    pub fn view(&self) -> PermitView {
        self.permit.view()
    }

    /// Returns the name of the target group.
    pub fn group(&self) -> &str {
        &self.group
    }

    /// Finishes the batch, which the host has in its log, and waits until
    /// the batch would survive a failover. Unlike a client's write, a batch waits for the replicas
    /// even in `async` mode. Confirm the batch to the source only if the result is
    /// [`Verdict::Held`].
    pub fn finish_with(self, access: LogAccess, timeout: Duration) -> Verdict {
        wait_for_verdict(timeout, |done| self.submit(access, timeout, done))
    }

    /// Like [`CopyPermit::finish_with`], but returns at once and passes the verdict to `done`.
    pub fn finish_async(self, access: LogAccess, timeout: Duration, done: WriteCallback) {
        self.submit(access, timeout, VerdictReceiver::Callback(done));
    }

    fn submit(self, access: LogAccess, timeout: Duration, done: VerdictReceiver) {
        let writes = self.exclusion.core.writes_of(&self.group);
        drop(self.exclusion);
        match writes {
            Some(writes) => writes.wait(self.permit, WriteKind::Import, access, timeout, done),
            None => {
                drop(self.permit);
                done.send(Verdict::Uncertain);
            }
        }
    }

    /// See [`GroupPermit::storage_failed`].
    pub fn storage_failed(self) {
        GroupPermit(self.permit).storage_failed();
    }
}

impl Shards {
    /// Records, on the primary of a `sync` group, that a replica holds the log up to `position`.
    /// `replica_id` is the ID that the replica received in [`super::Upstream`].
    ///
    /// Call this for every confirmation from a replica. Also call it once for each newly connected
    /// replica, after verifying that the replica's log is a prefix of the primary's log. The call
    /// runs the callbacks of the writes that it completes. A position whose epoch differs from the
    /// primary's completes no writes.
    pub fn confirmed(&self, group: &str, replica_id: u64, position: LogPosition) {
        self.0.core.confirmed(group, replica_id, position);
    }

    /// Requests a permit for a client write to all shards of a group, such as `FLUSHALL`. Unlike a
    /// permit request for one shard, this call takes a mutex.
    ///
    /// # Errors
    /// [`RouteDenial::Migrating`] if a shard migration from or to the group has not cut over yet;
    /// [`RouteDenial::Away`] if this node has no replica of the group; [`RouteDenial::Gate`] if the
    /// group's gate is closed.
    pub fn enter_all(&self, group: &str) -> std::result::Result<GroupPermit, RouteDenial> {
        let core = &self.0.core;
        if core.session.context.is_forked() {
            return Err(RouteDenial::Gate(crate::gate::DenialReason::Forked));
        }
        // The mutex orders this call with updates of the routing table. Either the migration is
        // visible here, or the migration waits for this permit before it starts copying.
        let state = lock(&core.state);
        let table = state.driver.table();
        let (row, gate) =
            table.group(group).zip(state.gates.get(group)).ok_or(RouteDenial::Away)?;
        let is_involved = |migration: &Migration| {
            let is_copying = migration.is_abortable() && !migration.ranges().is_empty();
            is_copying && [migration.group(), migration.target()].contains(&row.id)
        };
        let gate = GroupGate(gate.cell());
        // A permit that is taken and dropped would count as a request that has given up.
        if table.migrations.values().any(is_involved) {
            return Err(gate.check().map_or_else(RouteDenial::Gate, |_| RouteDenial::Migrating));
        }
        gate.enter().map_err(RouteDenial::Gate)
    }

    /// Requests a permit to write a batch of copied data. Call this on the target of migration
    /// `id`. `epoch` is the epoch that the source's primary has sent with the batch. Waits up to
    /// `timeout` if the batch cannot be written yet.
    ///
    /// # Errors
    /// [`Status::Fenced`] if the sender has been deposed, this node is not the target's primary, or
    /// the migration has cut over or finished; [`Status::Again`] after the timeout; the errors of
    /// [`crate::node::Gate::enter`].
    pub fn enter_copy(&self, id: u64, epoch: u64, timeout: Duration) -> Result<CopyPermit> {
        let core = &self.0.core;
        let mut last = Error::from(Status::Again);
        let admitted =
            core.wait_until(timeout, |state| match state.driver.begin_import(id, Token(epoch)) {
                Err(error) if error.status() == Status::Again => {
                    last = error;
                    None
                }
                result => Some(result),
            })?;
        let ticket = admitted.unwrap_or(Err(last))?;
        let group = ticket.group.clone();
        let exclusion = ImportExclusion { core: core.clone(), ticket: Some(ticket) };
        let gate = core.gate(&group).ok_or_else(|| no_replica_error(&group))?;
        Ok(CopyPermit { permit: gate.enter_class(WriteClass::Deferrable)?, group, exclusion })
    }
}
