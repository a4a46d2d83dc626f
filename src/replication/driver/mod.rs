//! [`ReplicationDriver`]: a node's copy of the replication table, and the state machines that act
//! on it.
//!
//! The *driver* runs the node's replica groups and shard migrations. It does no I/O: it returns
//! commands for the node to execute, and receives their results. A node has one `ReplicaMachine`
//! per replica, and one `MigrationMachine` per shard migration for which the node is the source
//! group's primary.
//!
//! A *report* sends a replica's log position to the ledger. A group's *progress* is the set of
//! positions that its replicas have reported.

mod poll;
mod reports;
mod slots;
#[cfg(test)]
pub(crate) mod testing;
mod wakeups;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::poll::{GroupIndex, NodeCalls};
use self::slots::{ReplicaSlots, SlotId};
use self::wakeups::Wakeups;
use super::batch::BatchQueue;
use super::calls::{CallCompletion, CallLane, CallTable};
use super::command::{CallId, CallResult, HostCall};
use super::context::{
    CloseDeadlines, FollowUp, GroupPrimary, ImportBatch, SharedInput, overlap, truncate_note,
};
use super::exchange::{
    PrimaryStanding, Promise, PromiseExchange, PromiseReceipt, PromiseRequest, PromiseResponse,
    WantedPromise,
};
use super::group::acks::{AckRule, WritePaths};
use super::group::failover::ReplicaMachine;
use super::group::registration::NodeRegistration;
use super::group::sampler::ReportUrgency;
use super::latency::{LedgerLatency, is_too_slow};
use super::options::ReplicationOptions;
use super::shard::migration::MigrationMachine;
use super::status::ReplicaRole;
use crate::base::{CollectTree, Error, LedgerTime, LocalTime, Result, SessionId, Status, Token};
use crate::ledger::replication::{
    ExitLock, GroupId, GroupProgress, GroupRow, GroupSettings, HostSpec, LEASE_TTL_MIN, NodeSpec,
    Persistence, ProcessIdentity, ReplicaId, ReplicaPosition, ReplicationMode, ReplicationOutcome,
    ReplicationRejection, ReplicationTable, TablePage, TableRow, TableScope,
};

/// A short `failure_timeout` must not make a close give up on a long write.
const CLOSE_PATIENCE_MIN: Duration = Duration::from_secs(10);

/// The exclusive right to write one batch of a migration, from [`ReplicationDriver::begin_import`].
#[derive(Debug, PartialEq, Eq)]
pub struct ImportTicket {
    id: u64,
    /// The group that receives the batch.
    pub group: String,
}

/// A group that the last poll has stepped.
pub struct SteppedGroup<'a> {
    /// The group's name.
    pub name: &'a str,
    /// Its row, unless it has been dropped.
    pub row: Option<&'a GroupRow>,
    /// What this node's writes to it must wait for.
    pub ack_rule: Option<&'a AckRule>,
    pub(super) machine: &'a ReplicaMachine,
}

/// The replica group and sharding state machine of one node. Call [`ReplicationDriver::poll`] after
/// every input.
#[derive(Debug, Default)]
pub struct ReplicationDriver {
    name: String,
    options: ReplicationOptions,
    table: ReplicationTable,
    /// Increases whenever the *layout* may have changed: which hosts exist, here and in `table`,
    /// and which groups they belong to. A change of a group's roles alone does not count.
    layout_version: u64,
    /// Both clocks at the last table read; `None` until the first read.
    clock: Option<(LedgerTime, LocalTime)>,
    /// The primaries, by group name.
    primaries: BTreeMap<String, GroupPrimary>,
    registration: NodeRegistration,
    slots: ReplicaSlots,
    migrations: BTreeMap<u64, MigrationMachine>,
    calls: CallTable,
    node_calls: NodeCalls,
    wakeups: Wakeups,
    /// The groups of the last poll.
    stepped: BTreeSet<SlotId>,
    index: GroupIndex,
    exchange: PromiseExchange,
    latency: LedgerLatency,
    is_clock_slow: bool,
    /// The progress of each group whose primary is this node, as last read from the ledger, with
    /// the table revision of that read.
    progress: BTreeMap<GroupId, (u64, GroupProgress)>,
    wanted_progress: BatchQueue<GroupId, ()>,
    /// The batches that the host is writing, by ticket ID.
    imports: BTreeMap<u64, ImportBatch>,
    last_ticket: u64,
    /// See [`ReplicationDriver::take_wanted_rev`].
    wanted_rev: Option<u64>,
    /// Highest source epoch seen for each incoming migration.
    source_epochs: BTreeMap<u64, Token>,
}

impl ReplicationOptions {
    /// Returns what a node declares about a host with these options. See [`HostSpec::group`].
    pub fn host_spec(
        &self,
        group: Option<&str>,
        id: ReplicaId,
        modes: Vec<ReplicationMode>,
    ) -> HostSpec {
        HostSpec {
            group: group.map(str::to_owned),
            id,
            address: self.address.clone(),
            modes,
            priority: self.priority,
            ..HostSpec::default()
        }
    }

    /// Returns what a node with these options declares when it registers.
    pub fn node_spec(&self, process: ProcessIdentity, session_ttl: Duration) -> NodeSpec {
        NodeSpec {
            labels: self.labels.clone(),
            weight: self.weight.max(1),
            max_groups: self.max_groups,
            max_ranges: self.max_ranges,
            callback_timeout: self.callback_timeout,
            session_ttl,
            process,
            ..NodeSpec::default()
        }
    }
}

impl ReplicationDriver {
    /// Creates the driver for the node `name`, which registers as `spec`.
    pub fn new(name: &str, options: ReplicationOptions, spec: NodeSpec) -> ReplicationDriver {
        let registration = NodeRegistration::new(spec);
        ReplicationDriver {
            name: name.to_owned(),
            options,
            registration,
            ..ReplicationDriver::default()
        }
    }

    /// Adds a host. The methods that take a `host` identify it by [`HostSpec::group`].
    pub fn add_host(&mut self, spec: HostSpec) {
        self.wakeups.wake_host(spec.group.as_deref(), &self.slots);
        self.registration.add_host(spec);
        self.change_layout();
    }

    /// Forgets the replica host of `group`, whose gate has been shut down.
    pub fn remove_host(&mut self, group: &str) {
        self.registration.hosts.retain(|host| host.spec.group.as_deref() != Some(group));
        self.remove_group(group);
        self.calls.abandon_callbacks(group);
        self.change_layout();
    }

    fn change_layout(&mut self) {
        self.layout_version += 1;
        self.wakeups.wake_node();
    }

    /// Makes all hosts register as if they had restarted. A restored machine has forgotten its
    /// latest promises and records.
    pub fn restart_hosts(&mut self, mut new_id: impl FnMut() -> ReplicaId) {
        self.registration.hosts.iter_mut().for_each(|host| host.spec.id = new_id());
        self.wakeups.wake_all();
    }

    /// Sets the latency of the last renewal of the node's session.
    pub fn set_renewal_latency(&mut self, latency: Duration) {
        let previous = std::mem::replace(&mut self.latency.renewal, latency);
        if previous == latency {
            return;
        }
        self.wakeups.wake_waiters(SharedInput::Latency, usize::MAX);
        // A replica reports whether the ledger is too slow for its group's lease.
        if is_too_slow(previous.max(latency), LEASE_TTL_MIN) {
            self.wakeups.wake_all();
        }
    }

    /// Sets whether the node's clock is slower than the ledger's.
    pub fn set_clock_slow(&mut self, is_slow: bool) {
        if replace(&mut self.is_clock_slow, is_slow) {
            self.wakeups.wake_all();
        }
    }

    /// Sets the node's current session.
    pub fn set_session(&mut self, session: Option<SessionId>) {
        if replace(&mut self.registration.session, session) {
            self.wakeups.wake_all();
        }
    }

    /// Sets whether the node is draining. A draining node hands its primary roles to other
    /// replicas.
    pub fn set_draining(&mut self, is_draining: bool) {
        if replace(&mut self.registration.is_draining, is_draining) {
            self.wakeups.wake_node();
        }
    }

    /// Sets why a host is unhealthy; `None` if it is healthy.
    pub fn set_unhealthy(&mut self, host: Option<&str>, reason: Option<&str>) {
        let reason = reason.map(|reason| truncate_note(reason.to_owned()));
        if let Some(local) = self.registration.host_mut(host)
            && replace(&mut local.spec.unhealthy, reason)
        {
            self.wakeups.wake_host(host, &self.slots);
        }
    }

    /// Sets what a host can change while it runs.
    pub fn configure_host(
        &mut self,
        host: Option<&str>,
        priority: u32,
        persistence: Option<Persistence>,
    ) {
        if let Some(host) = self.registration.host_mut(host) {
            host.spec.priority = priority;
            host.spec.persistence = persistence;
            self.wakeups.wake_node();
        }
    }

    /// Sets whether the host can reach the primary that it follows. Returns whether that has
    /// changed.
    pub fn set_link(&mut self, group: &str, is_up: bool, now: LocalTime) -> bool {
        let Some((id, slot)) = self.slots.find_mut(group) else { return false };
        let has_changed = slot.machine.set_link(is_up, now);
        if has_changed {
            self.wakeups.wake(id);
        }
        has_changed
    }

    /// Declares that this node's earlier process, which held `lock`, has provably exited. The
    /// registration presents that proof.
    pub fn set_exited(&mut self, lock: ExitLock) {
        if replace(&mut self.registration.exited, Some(lock)) {
            self.wakeups.wake_node();
        }
    }

    /// Sets the exit lock that this process registers.
    pub fn set_exit_lock(&mut self, lock: Option<ExitLock>) {
        if replace(&mut self.registration.spec.process.exit_lock, lock) {
            self.wakeups.wake_node();
        }
    }

    /// Makes the next poll step a group, whose writers are waiting for its primary to act.
    pub fn wake_group(&mut self, group: &str) {
        self.wakeups.wake_group(group, &self.slots);
    }

    /// Returns the groups that a poll at `now` would step or look at, and in which this node has
    /// won a lease. Before that poll, the caller must report the leases that they have lost.
    pub fn due_leases(&mut self, now: LocalTime) -> impl Iterator<Item = &str> {
        let slots = &self.slots;
        let due = self.wakeups.due_groups(now, slots).filter_map(|id| slots.get(id));
        due.filter(|slot| slot.machine.lease_epoch().is_some()).map(|slot| slot.machine.name())
    }

    /// Returns the groups that the last poll has stepped. The role, the health and the
    /// [`AckRule`] of any other group are as before.
    pub fn stepped(&self) -> impl Iterator<Item = SteppedGroup<'_>> {
        self.stepped.iter().filter_map(|id| self.slots.get(*id)).map(|slot| SteppedGroup {
            name: slot.machine.name(),
            row: slot.row(&self.table),
            ack_rule: slot.ack_rule.as_ref(),
            machine: &slot.machine,
        })
    }

    /// Returns whether this process is registered under its current session.
    pub fn is_registered(&self) -> bool {
        self.registration.registered_session(&self.name, &self.table).is_some()
    }

    /// Returns why the ledger rejected this process's last registration.
    pub fn registration_rejection(&self) -> Option<ReplicationRejection> {
        self.registration.rejection
    }

    /// Starts a graceful shutdown of a host (which is then *closing*), which should be
    /// complete by `now + timeout`. The host transfers its primary roles and then unregisters. If a
    /// role cannot be transferred, the node makes sure that no replica is elected without this
    /// node's last writes (see the `switchover` module).
    pub fn close(&mut self, host: Option<&str>, now: LocalTime, timeout: Duration) {
        // A timeout may be infinite, but a replica or a write that takes longer than this is stuck.
        let patience = |s: &GroupSettings| {
            s.switchover_timeout + s.lag_limit + s.failure_timeout.max(CLOSE_PATIENCE_MIN)
        };
        let groups = self
            .table
            .groups_of(&self.name)
            .filter(|group| host.is_none_or(|name| name == group.name));
        let limit = groups.map(|group| patience(&group.settings)).max();
        let at = |percent: u32| now + timeout.min(limit.unwrap_or_default()) / 100 * percent;
        self.wakeups.wake_host(host, &self.slots);
        let Some(host) = self.registration.host_mut(host) else { return };
        host.closing.get_or_insert(CloseDeadlines {
            drain: at(75),
            switchover: at(85),
            detach: at(95),
        });
    }

    /// Returns the groups in which an election could lose writes that this node has acknowledged.
    pub fn unsecured_groups(&self, writes: &dyn WritePaths) -> Vec<String> {
        let is_unsecured = |machine: &&ReplicaMachine| {
            let finished = || writes.of(machine.name()).activity().finished;
            machine.writes_covered_by_floor.is_some_and(|count| count < finished())
        };
        let unsecured = self.slots.machines().filter(is_unsecured);
        unsecured.map(|machine| machine.name().to_owned()).collect()
    }

    /// Returns whether the shutdown that [`ReplicationDriver::close`] started is complete.
    pub fn is_closed(&self, host: Option<&str>) -> bool {
        self.registration
            .host(host)
            .is_none_or(|host| host.has_left || host.closing.is_some() && self.clock.is_none())
    }

    /// Returns this node's copy of the table.
    pub fn table(&self) -> &ReplicationTable {
        &self.table
    }

    /// Returns the revision that the table must reach to show this node's latest changes, if it has
    /// not reached it yet.
    pub fn take_wanted_rev(&mut self) -> Option<u64> {
        self.wanted_rev.take().filter(|rev| *rev > self.table.rev)
    }

    /// Estimates the ledger clock at local time `now`.
    pub fn clock(&self, now: LocalTime) -> LedgerTime {
        self.clock.map(|(clock, read_at)| clock + (now - read_at)).unwrap_or_default()
    }

    /// Replaces the local table with one that was read at `now`. Ignores a table that is older than
    /// the current one.
    pub fn replace(&mut self, table: ReplicationTable, clock: LedgerTime, now: LocalTime) {
        if table.rev >= self.table.rev {
            self.wakeups.wake_all();
            self.change_layout();
            self.table = table;
            self.clock = Some((clock, now));
            self.update_primaries();
        }
    }

    /// Applies a page of incremental changes. The page must start at or before the local table's
    /// revision, so that no change is missed. Ignores a page that is older than the local table.
    pub fn update(&mut self, page: TablePage, now: LocalTime) {
        if page.rev < self.table.rev {
            return;
        }
        self.wakeups.wake_readers(&page.rows, &self.table, &self.name, &self.slots);
        if self.registration.awaits_table_after(self.table.rev) {
            self.wakeups.wake_node();
        }
        for row in page.rows {
            if changes_layout(&self.table, &row) {
                self.change_layout();
            }
            let group = match &row {
                TableRow::Group(group) => Some(group.name.clone()),
                TableRow::GroupDeleted(id) => Some(self.table.group_name(*id).to_owned()),
                _ => None,
            };
            self.table.put(row);
            group.into_iter().for_each(|group| self.update_primary(group));
        }
        self.table.rev = page.rev;
        self.clock = Some((page.clock, now));
    }

    /// Applies the answer to `scope`. Ignores a page that is older than the local table.
    pub fn update_scope(&mut self, scope: &TableScope, mut page: TablePage, now: LocalTime) {
        if page.rev < self.table.rev {
            return;
        }
        // The answer lists every current migration but has no tombstones, so delete the known ones.
        page.rows
            .splice(..0, self.table.migrations.keys().map(|id| TableRow::MigrationDeleted(*id)));
        self.update(page, now);
        if self.table.discard_outside(scope) {
            self.change_layout();
            self.update_primaries();
        }
    }

    fn update_primaries(&mut self) {
        let primary = |group: &GroupRow| Some((group.name.clone(), self.primary_of(group)?));
        self.primaries = self.table.groups.values().filter_map(primary).collect_tree();
    }

    fn update_primary(&mut self, name: String) {
        match self.table.group(&name).and_then(|group| self.primary_of(group)) {
            Some(primary) => self.primaries.insert(name, primary),
            None => self.primaries.remove(&name),
        };
    }

    fn primary_of(&self, group: &GroupRow) -> Option<GroupPrimary> {
        // This node knows that it is running, even while it has no session.
        let is_promised = group.replica(&self.name).is_some() && group.is_armed();
        group.serving().filter(|_| is_promised).or(group.primary()).map(GroupPrimary::from)
    }

    /// Answers another server's request for promises. `caller` is its authenticated identity. The
    /// driver need not be polled afterwards.
    ///
    /// # Errors
    /// Fails if the request is malformed.
    pub fn answer(&mut self, caller: &str, request: &[u8], now: LocalTime) -> Result<Vec<u8>> {
        let PromiseRequest { nonce, wanted } = PromiseRequest::from_bytes(request)?;
        let promises =
            wanted.iter().filter_map(|wanted| self.promise(caller, wanted, now)).collect();
        PromiseResponse { nonce, promises }.to_bytes()
    }

    fn promise(&mut self, caller: &str, wanted: &WantedPromise, now: LocalTime) -> Option<Promise> {
        let group = self.table.groups.get(&wanted.group)?;
        let promotion = group.incumbent()?;
        let is_primary = self.table.endpoint(&promotion.node)?.identity == caller;
        if !is_primary || promotion.epoch != wanted.epoch || group.replica(&self.name).is_none() {
            return None;
        }
        let (id, slot) = self.slots.find_mut(&group.name)?;
        slot.resolve((&self.name, &self.registration), &self.table, self.layout_version);
        // A closing host may be succeeded at any time.
        let host = slot.local_host(&self.registration).filter(|host| host.closing.is_none())?;
        self.registration.own_row(&self.name, &self.table)?;
        let registered = slot.hosts.own.filter(|own| own.id == host.spec.id)?;
        let machine = &mut slot.machine;
        // The replica passes the primary's standing on to the ledger.
        if machine.promiser.standing(group, now) != Some(wanted.standing) {
            self.wakeups.wake(id);
        }
        machine.promiser.record(wanted, promotion.lease_ttl, now);
        Some(Promise {
            group: wanted.group,
            epoch: wanted.epoch,
            replica_id: registered.id,
            position: machine.sampler.position().and_then(ReplicaPosition::log),
            is_link_up: machine.is_link_up(),
        })
    }

    /// Returns the standing of a group's primary, as far as this node knows it without the ledger.
    pub(crate) fn standing(&self, group: &GroupRow, now: LocalTime) -> Option<PrimaryStanding> {
        self.slots.machine(&group.name)?.standing(group, now)
    }

    /// Returns whether this node is a group's primary, but has neither a lease nor enough promises.
    pub(crate) fn is_suspended(&self, group: &str) -> bool {
        self.slots.machine(group).is_some_and(ReplicaMachine::is_suspended)
    }

    /// Returns the state machine of this node's replica of a group.
    pub(super) fn machine(&self, group: &str) -> Option<&ReplicaMachine> {
        self.slots.machine(group)
    }

    /// Returns whether a group's host reports itself unhealthy, which the ledger may not know.
    pub(super) fn is_unhealthy(&self, group: &str) -> bool {
        self.registration.host(Some(group)).is_some_and(|host| host.spec.unhealthy.is_some())
    }

    /// Returns the primaries known to this node, by group name; see [`GroupRow::primary`].
    pub fn primaries(&self) -> &BTreeMap<String, GroupPrimary> {
        &self.primaries
    }

    /// Records that this node has acquired a group's lease. The gate is still closed.
    pub fn on_elected(&mut self, group: &str, token: Token, now: LocalTime) {
        if let Some((id, slot)) = self.slots.find_mut(group) {
            slot.machine.on_elected(token, now);
            self.wakeups.wake(id);
        }
    }

    /// Records that this node has lost a group's lease.
    pub fn on_lease_lost(&mut self, group: &str, token: Token) {
        if let Some((id, slot)) = self.slots.find_mut(group) {
            slot.machine.on_lease_lost(token);
            self.wakeups.wake(id);
        }
    }

    /// Returns this node's epoch if the node is the group's primary and has opened the gate.
    pub fn primary_epoch(&self, group: &str) -> Option<Token> {
        self.slots.machine(group).and_then(ReplicaMachine::primary_epoch)
    }

    /// Returns the role that the host currently has in a group.
    pub fn role(&self, group: &str) -> ReplicaRole {
        if self.table.group(group).is_none_or(|row| row.replica(&self.name).is_none()) {
            return ReplicaRole::Unassigned;
        }
        self.slots.machine(group).map_or(ReplicaRole::Detached, ReplicaMachine::role)
    }

    /// Returns the groups whose primary is this node, and cannot store writes.
    pub fn unwritable_groups(&self) -> &BTreeSet<String> {
        &self.index.unwritable
    }

    /// Returns the groups whose lease this node holds.
    pub fn leases(&self) -> impl Iterator<Item = &str> {
        let held = self.slots.machines().filter(|machine| machine.lease_epoch().is_some());
        held.map(ReplicaMachine::name)
    }

    /// Returns whether this node's switchover of a group is waiting for a long write.
    pub fn is_awaiting_writes(&self, group: &str) -> bool {
        self.slots.machine(group).is_some_and(ReplicaMachine::is_awaiting_writes)
    }

    /// Returns whether a role change or a switchover awaits the group's next `position` call.
    pub fn is_position_awaited(&self, group: &str) -> bool {
        self.slots.find(group).is_some_and(|slot| {
            slot.machine.sampler.position().is_none()
                || slot.row(&self.table).is_some_and(|row| row.successor.is_some())
        })
    }

    /// Admits a batch of copied data for migration `id`. This node must be the target group's
    /// primary. `epoch` is the epoch of the source primary that sent the batch. Pass the ticket to
    /// [`ReplicationDriver::end_import`] once the batch has been written.
    ///
    /// # Errors
    /// [`Status::Fenced`] if the migration no longer accepts data here or the source has a newer
    /// primary; [`Status::Again`] if the batch has to wait.
    pub fn begin_import(&mut self, id: u64, epoch: Token) -> Result<ImportTicket> {
        let table = &self.table;
        let error = |status: Status, reason: &str| {
            Err(Error::new(status, format!("cannot accept data for migration {id}: {reason}")))
        };
        let row = match table.migrations.get(&id) {
            Some(row) if row.is_abortable() && !row.ranges().is_empty() => row,
            Some(_) => return error(Status::Fenced, "the migration has already cut over"),
            None if table.last_migration_id() >= Some(id) => {
                return error(Status::Fenced, "the migration has finished");
            }
            None => return error(Status::Again, "this node has not seen the migration yet"),
        };
        let source = table.groups.get(&row.group()).and_then(GroupRow::epoch);
        let latest = self.source_epochs.entry(id).or_default();
        *latest = epoch.max(*latest).max(source.unwrap_or(epoch));
        if epoch < *latest {
            return error(Status::Fenced, "the source group has a newer primary");
        }
        let group = table.group_name(row.target());
        let slot = self.slots.find(group).filter(|slot| slot.machine.lease_epoch().is_some());
        let Some(slot) = slot else {
            return error(Status::Fenced, "this node is not the target's primary");
        };
        let cleanup =
            slot.cleanup.as_ref().filter(|c| Some(c.epoch) == slot.machine.primary_epoch());
        if !cleanup.is_some_and(|cleanup| cleanup.is_ready(id)) {
            return error(Status::Again, "earlier writes are still in flight");
        }
        let conflicts = |name: &str, ranges| name == group && overlap(ranges, row.ranges());
        let is_dropping = |call: &HostCall| {
            matches!(call, HostCall::DropShards { group: name, ranges }
                if name == group && overlap(ranges, row.ranges()))
        };
        if self.calls.running().any(is_dropping) {
            return error(Status::Again, "old data of the migrating shards is being deleted");
        }
        if self.imports.values().any(|batch| conflicts(&batch.group, &batch.ranges)) {
            return error(Status::Again, "another batch is being written");
        }
        self.last_ticket += 1;
        let batch = ImportBatch { group: group.to_owned(), ranges: row.ranges().to_vec() };
        self.imports.insert(self.last_ticket, batch);
        Ok(ImportTicket { id: self.last_ticket, group: group.to_owned() })
    }

    /// Records that a batch has been written or abandoned.
    pub fn end_import(&mut self, ticket: ImportTicket) {
        self.imports.remove(&ticket.id);
        self.wake_group(&ticket.group);
    }

    /// Delivers the result of a call.
    pub fn on_result(&mut self, call: CallId, result: CallResult, now: LocalTime) {
        if self.exchange.awaits(call) {
            for receipt in self.exchange.on_result(call, result) {
                self.on_promise(receipt);
            }
            return;
        }
        // Other lanes of the group may wait for a callback. One that has missed its deadline
        // delivers nothing, but it frees its lane.
        if let Some(running) = self.calls.callback(call) {
            if let Some(group) = running.call.name_and_group().1
                && (running.is_overdue || !matches!(running.lane, CallLane::Group(_)))
            {
                self.wakeups.wake_group(group, &self.slots);
            }
            if let CallLane::Probe(_) = running.lane {
                self.wakeups.wake_node();
            }
        }
        if let CallResult::Submitted(ReplicationOutcome::Done { rev }) = result
            && !self.node_calls.reports.pacer.awaits(call)
        {
            self.wanted_rev = self.wanted_rev.max(Some(rev));
        }
        self.latency.finish(call, !matches!(result, CallResult::Failed(_)), now);
        let timeout = self.options.callback_timeout;
        if let Some((lane, completion)) = self.calls.finish(call, result, now, timeout) {
            self.deliver(call, &lane, completion, now);
        }
    }

    fn on_promise(&mut self, receipt: PromiseReceipt) {
        let Some(group) = self.table.groups.get(&receipt.group) else { return };
        let Some((id, slot)) = self.slots.find_mut(&group.name) else { return };
        let primary = slot.machine.primary().filter(|_| receipt.is_renewal);
        let follow_up = primary.map(|primary| primary.on_renewal(group, &self.exchange));
        self.wakeups.follow_up(id, follow_up.unwrap_or(FollowUp::Step));
    }

    fn deliver(
        &mut self,
        call: CallId,
        lane: &CallLane,
        completion: CallCompletion,
        now: LocalTime,
    ) {
        match lane {
            CallLane::Cleanup(name) => {
                if let Some((id, slot)) = self.slots.find_mut(name)
                    && let Some(cleanup) = &mut slot.cleanup
                {
                    cleanup.on_result(call, completion, now);
                    self.wakeups.wake(id);
                }
            }
            CallLane::Group(name) => {
                if let Some((id, slot)) = self.slots.find_mut(name) {
                    self.wakeups.follow_up(id, slot.machine.on_result(call, completion, now));
                }
            }
            CallLane::Migration(id) => {
                if let Some(machine) = self.migrations.get_mut(id) {
                    machine.on_result(call, completion, now);
                }
            }
            CallLane::Probe(host) => {
                if let Some(host) = self.registration.host_mut(host.as_deref()) {
                    host.on_probed(call, completion, now);
                    self.wakeups.wake_node();
                }
            }
            CallLane::Node if self.node_calls.ping.awaits(call) => {
                if let Some((interval, CallResult::Done)) =
                    self.node_calls.ping.complete(call, completion, now)
                {
                    self.node_calls.ping.retry_at = now + interval;
                }
            }
            CallLane::Load => {
                if self.node_calls.load.complete(call, completion, now).is_some() {
                    self.node_calls.load.retry_at = now + self.options.balance_interval;
                }
            }
            CallLane::Node if self.node_calls.reports.pacer.awaits(call) => {
                let completed = self.node_calls.reports.pacer.complete(call, completion, now);
                // Reports do not depend on the replication table, so the next batch need not wait
                // for the local table to catch up.
                self.node_calls.reports.pacer.rev = None;
                let Some((batch, result)) = completed else { return };
                for (id, sent) in batch {
                    let Some(slot) = self.slots.get_mut(id) else { continue };
                    // Only an awaited report needs a step. So does one that was queued meanwhile,
                    // and may now be needless.
                    let is_awaited = !matches!(sent.urgency, ReportUrgency::Routine(_))
                        || self.node_calls.reports.is_queued(id);
                    if is_awaited || !result.is_success() {
                        self.wakeups.wake(id);
                    }
                    if result.is_success() {
                        slot.machine.sampler.on_recorded(sent);
                    }
                }
            }
            CallLane::Node if self.node_calls.progress.awaits(call) => {
                let completed = self.node_calls.progress.complete(call, completion, now);
                if let Some((_, CallResult::Progress(page))) = completed {
                    for progress in page.groups {
                        self.wakeups.wake_group(self.table.group_name(progress.group), &self.slots);
                        self.progress.insert(progress.group, (page.rev, progress));
                    }
                }
            }
            CallLane::Node => {
                self.registration.on_result(call, completion, now);
                self.wakeups.wake_node();
            }
        }
    }
}

/// Returns whether a row would change the layout, or anything else that the registration reads.
fn changes_layout(table: &ReplicationTable, row: &TableRow) -> bool {
    match row {
        TableRow::Settings(settings) => *settings != table.settings,
        TableRow::Node(node) => table.nodes.get(&node.name) != Some(node),
        TableRow::Group(new) => !table.groups.get(&new.id).is_some_and(|old| {
            let [old_nodes, new_nodes] = [old, new].map(|row| row.replicas.iter().map(|r| &r.node));
            old.settings == new.settings && old_nodes.eq(new_nodes)
        }),
        _ => true,
    }
}

/// Stores `value`, and returns whether that is a change.
fn replace<T: PartialEq>(slot: &mut T, value: T) -> bool {
    let has_changed = *slot != value;
    *slot = value;
    has_changed
}
