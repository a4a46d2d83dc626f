//! Makes writes wait for confirmations from replicas. Also issues the permits for writes that are
//! not routed by shard: writes to a whole group, and the data that a migration copies.
//!
//! Each group has a *tracker*, which holds writes until enough replicas have confirmed them. The
//! *driver* is the state machine that decides what this node does for failover and migration. A
//! *batch* is a unit of the data that a migration copies to its target group.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, PoisonError, RwLock, mpsc};
use std::time::Duration;

use super::core::ShardsCore;
use super::gates::GroupGates;
use super::{Shards, no_replica_error};
use crate::base::interrupt::{receive_within, uninterruptible};
use crate::base::sync::lock;
use crate::base::{Error, Result, SessionId, Status, Token};
use crate::gate::{GateRef, Permit, RouteDenial, Verdict, WriteClass};
use crate::ledger::replication::{LogPosition, Migration};
use crate::replication::{AckRule, AckTracker, ImportTicket, ShardDriver, WriteKind};

/// Receives the verdict of a write. It is called exactly once, with no library lock held: on the
/// thread that finishes the write, on the thread that calls `confirmed`, or on a library thread.
pub type WriteCallback = Box<dyn FnOnce(Verdict) + Send>;

/// A write's callback with its verdict. Dropping this value runs the callback, so no code path can
/// skip the callback.
pub(super) struct WriteCompletion {
    done: Option<WriteCallback>,
    verdict: Verdict,
}

impl Drop for WriteCompletion {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            done(self.verdict);
        }
    }
}

type WaitingWrite = (Permit, WriteCompletion);
type SharedTracker = Arc<Mutex<AckTracker<WaitingWrite>>>;

/// Releases a write's permit and determines its verdict.
fn complete(((permit, mut completion), is_replicated): (WaitingWrite, bool)) -> WriteCompletion {
    if is_replicated {
        completion.verdict = permit.finish();
    }
    completion
}

#[derive(Default)]
struct TrackerIndex {
    by_group: BTreeMap<String, (GateRef, SharedTracker)>,
    /// The same trackers, keyed by the address of the gate's cell (the state that its permits refer
    /// to).
    by_gate: HashMap<usize, SharedTracker>,
    is_closed: bool,
}

/// The waiting writes of all of a node's groups.
#[derive(Default)]
pub(super) struct PendingWrites(RwLock<TrackerIndex>);

impl PendingWrites {
    fn tracker(
        &self,
        find: impl Fn(&TrackerIndex) -> Option<&SharedTracker>,
    ) -> Option<SharedTracker> {
        find(&self.0.read().unwrap_or_else(PoisonError::into_inner)).cloned()
    }

    fn of_group(&self, group: &str) -> Option<SharedTracker> {
        self.tracker(|index| index.by_group.get(group).map(|(_, tracker)| tracker))
    }

    /// Returns the position that a replica's process has confirmed.
    pub(super) fn confirmed(&self, group: &str, replica: SessionId) -> Option<LogPosition> {
        let tracker = self.of_group(group)?;
        lock(&tracker).confirmed(replica)
    }

    /// Publishes the driver's [`AckRule`] (what a write must wait for) for every group. Returns the
    /// writes that complete as a result.
    pub(super) fn update(
        &self,
        gates: &GroupGates,
        driver: &ShardDriver,
        now_us: u64,
    ) -> Vec<WriteCompletion> {
        let index = &mut *self.0.write().unwrap_or_else(PoisonError::into_inner);
        let mut completed = Vec::new();
        index.by_group.retain(|group, (cell, tracker)| {
            let is_current = gates.get(group).is_some_and(|gate| gate.cell() == *cell);
            if !is_current {
                completed.extend(lock(tracker).update(AckRule::default(), now_us));
                index.by_gate.remove(&cell.as_ptr().addr());
            }
            is_current
        });
        for (group, gate) in gates.by_group().filter(|_| !index.is_closed) {
            if !index.by_group.contains_key(group) {
                let tracker = SharedTracker::default();
                index.by_gate.insert(gate.cell().as_ptr().addr(), tracker.clone());
                index.by_group.insert(group.to_owned(), (gate.cell(), tracker));
            }
            if let Some((_, tracker)) = index.by_group.get(group) {
                completed.extend(lock(tracker).update(driver.ack_rule(group), now_us));
            }
        }
        completed.into_iter().map(complete).collect()
    }

    /// Completes all waiting writes as `Uncertain`. Later writes become `Uncertain` immediately.
    pub(super) fn close(&self) -> Vec<WriteCompletion> {
        let closed = TrackerIndex { is_closed: true, ..TrackerIndex::default() };
        let mut index = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let trackers = std::mem::replace(&mut *index, closed).by_gate.into_values();
        let abandon = |tracker: SharedTracker| lock(&tracker).update(AckRule::default(), 0);
        trackers.flat_map(abandon).map(complete).collect()
    }
}

impl ShardsCore {
    fn finish_later(
        &self,
        (permit, kind): (Permit, WriteKind),
        offset: u64,
        timeout: Duration,
        done: WriteCallback,
    ) {
        let epoch = Token(permit.epoch());
        let gate = permit.gate().map_or(0, |gate| gate.as_ptr().addr());
        let write = (permit, WriteCompletion { done: Some(done), verdict: Verdict::Uncertain });
        // In a forked child, another thread may have held the trackers' mutexes during the fork.
        let is_usable = !self.session.context.is_forked();
        let tracker = is_usable.then(|| self.writes.tracker(|index| index.by_gate.get(&gate)));
        let completed = match tracker.flatten() {
            // A permit without an epoch does not wait for replicas. Either the permit covers no
            // writes at all, or an unsafe gate mode has admitted the write without a lease.
            _ if epoch.0 == 0 => Some((write, true)),
            Some(tracker) => {
                let timeout_us = u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX);
                let deadline_us = self.now_us().saturating_add(timeout_us);
                lock(&tracker).wait((epoch, offset), kind, deadline_us, write)
            }
            None => Some((write, false)),
        };
        drop(completed.map(complete));
    }

    fn finish(&self, write: (Permit, WriteKind), offset: u64, timeout: Duration) -> Verdict {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.finish_later(
            write,
            offset,
            timeout,
            Box::new(move |verdict| _ = sender.send(verdict)),
        );
        uninterruptible(|| receive_within(&receiver, timeout)).unwrap_or(Verdict::Uncertain)
    }
}

/// Permission to write copied data on the target of a migration, from [`Shards::enter_copy`].
///
/// While the permit exists, no other batch for the same shards is admitted, and the shards' data is
/// not deleted.
#[must_use = "a permit blocks the migration until it is finished or dropped"]
pub struct CopyPermit {
    permit: Permit,
    exclusion: ImportExclusion,
}

/// A guard for the shards of one batch. While the guard exists, no other batch writes to those
/// shards, and their data is not deleted.
struct ImportExclusion {
    core: Arc<ShardsCore>,
    ticket: Option<ImportTicket>,
}

impl Drop for ImportExclusion {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket.take().filter(|_| !self.core.session.context.is_forked())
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

    /// Returns the name of the target group.
    pub fn group(&self) -> &str {
        self.exclusion.ticket.as_ref().map_or("", |ticket| &ticket.group)
    }

    /// Finishes the batch, which the host has written to its log up to `offset`, and waits until
    /// the batch would survive a failover. Unlike a client's write, a batch waits for the replicas
    /// even in `async` mode. Confirm the batch to the source only if the result is
    /// [`Verdict::Held`].
    pub fn finish_at(self, offset: u64, timeout: Duration) -> Verdict {
        let core = self.exclusion.core.clone();
        drop(self.exclusion);
        core.finish((self.permit, WriteKind::Import), offset, timeout)
    }

    /// Like [`CopyPermit::finish_at`], but returns at once and passes the verdict to `done`.
    pub fn finish_at_async(self, offset: u64, timeout: Duration, done: WriteCallback) {
        let core = self.exclusion.core.clone();
        drop(self.exclusion);
        core.finish_later((self.permit, WriteKind::Import), offset, timeout, done);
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
        let core = &self.0.core;
        if !core.session.context.is_forked()
            && let Some(tracker) = core.writes.of_group(group)
        {
            let completed = lock(&tracker).confirm(SessionId(replica_id), position);
            // Release all permits before the first callback runs.
            drop(Vec::from_iter(completed.into_iter().map(complete)));
        }
    }

    /// Finishes a write that ends at `offset` in the local log. In a durable group, the host must
    /// have persisted the write locally. In `sync` mode, waits until every in-sync replica has
    /// confirmed the write. In `async` mode, this is the same as [`Permit::finish`].
    ///
    /// Acknowledge the write only if the result is [`Verdict::Held`]. The result is `Uncertain` if
    /// `timeout` expires or the lease is lost.
    pub fn finish_at(&self, permit: Permit, offset: u64, timeout: Duration) -> Verdict {
        self.0.core.finish((permit, WriteKind::Client), offset, timeout)
    }

    /// Like [`Shards::finish_at`], but returns immediately and passes the verdict to `done`. A
    /// timeout is normally detected within one reporting interval (250 ms by default). Detection
    /// can take longer while the cluster has no quorum.
    pub fn finish_at_async(
        &self,
        permit: Permit,
        offset: u64,
        timeout: Duration,
        done: WriteCallback,
    ) {
        self.0.core.finish_later((permit, WriteKind::Client), offset, timeout, done);
    }

    /// Requests a permit for a client write to all shards of a group, such as `FLUSHALL`. Unlike a
    /// permit request for one shard, this call takes a mutex.
    ///
    /// # Errors
    /// [`RouteDenial::Migrating`] if a shard migration from or to the group has not cut over yet;
    /// [`RouteDenial::Away`] if this node has no replica of the group; [`RouteDenial::Gate`] if the
    /// group's gate is closed.
    pub fn enter_all(&self, group: &str) -> std::result::Result<Permit, RouteDenial> {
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
            is_copying && [migration.group(), migration.target()].contains(&row.number)
        };
        let permit = gate.cell().enter().map_err(RouteDenial::Gate)?;
        if table.migrations.values().any(is_involved) {
            Err(RouteDenial::Migrating)
        } else {
            Ok(permit)
        }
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
        let gate = core.gate(&ticket.group).ok_or_else(|| no_replica_error(&ticket.group));
        let exclusion = ImportExclusion { core: core.clone(), ticket: Some(ticket) };
        Ok(CopyPermit { permit: gate?.enter_class(WriteClass::Deferrable)?, exclusion })
    }
}
