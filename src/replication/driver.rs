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

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::calls::{CallCompletion, CallLane, CallPacer, CallTable};
use super::command::{CallId, CallResult, DriverCommand, HostCall};
use super::context::{
    CloseDeadlines, GroupPrimary, ImportBatch, PollContext, overlap, truncate_note,
};
use super::exchange::{
    MESSAGE_GROUPS_MAX, PrimaryStanding, Promise, PromiseExchange, PromiseRequest, PromiseResponse,
    RequestBatch, RequestNonce, WantedPromise,
};
use super::group::acks::{AckRule, WritePath};
use super::group::failover::ReplicaMachine;
use super::group::registration::NodeRegistration;
use super::latency::LedgerLatency;
use super::options::ReplicationOptions;
use super::reports::ReportSender;
use super::shard::cleanup::ShardCleanup;
use super::shard::migration::MigrationMachine;
use super::status::ReplicaRole;
use crate::base::{Error, LedgerTime, LocalTime, Result, SessionId, Status, Token};
use crate::ledger::replication::{
    ExitLock, GroupId, GroupProgress, GroupRow, GroupSettings, HostSpec, Migration, MigrationKind,
    NodeSpec, Persistence, ProcessIdentity, ReplicaId, ReplicaPosition, ReplicationMode,
    ReplicationOutcome, ReplicationRejection, ReplicationTable, TablePage, TableRow, TableScope,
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

/// The replica group and sharding state machine of one node. Call [`ReplicationDriver::poll`] after
/// every input.
#[derive(Debug, Default)]
pub struct ReplicationDriver {
    name: String,
    options: ReplicationOptions,
    table: ReplicationTable,
    /// Both clocks at the last table read; `None` until the first read.
    clock: Option<(LedgerTime, LocalTime)>,
    /// The primaries, by group name.
    primaries: BTreeMap<String, GroupPrimary>,
    registration: NodeRegistration,
    groups: BTreeMap<String, ReplicaMachine>,
    migrations: BTreeMap<u64, MigrationMachine>,
    /// One for each group whose primary is this node.
    cleanups: BTreeMap<String, ShardCleanup>,
    calls: CallTable,
    reports: ReportSender,
    exchange: PromiseExchange,
    latency: LedgerLatency,
    is_clock_slow: bool,
    ping_pacer: CallPacer<Duration>,
    /// The progress of each group whose primary is this node, as last read from the ledger, with
    /// the table revision of that read.
    progress: BTreeMap<GroupId, (u64, GroupProgress)>,
    wanted_progress: BTreeSet<GroupId>,
    progress_pacer: CallPacer<()>,
    load_pacer: CallPacer<()>,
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
        self.registration.add_host(spec);
    }

    /// Forgets the replica host of `group`, whose gate has been shut down.
    pub fn remove_host(&mut self, group: &str) {
        self.registration.hosts.retain(|host| host.spec.group.as_deref() != Some(group));
        self.groups.remove(group);
        self.calls.forget_group(group);
        self.calls.abandon_callbacks(group);
    }

    /// Makes all hosts register as if they had restarted. A restored machine has forgotten its
    /// latest promises and records.
    pub fn restart_hosts(&mut self, mut new_id: impl FnMut() -> ReplicaId) {
        self.registration.hosts.iter_mut().for_each(|host| host.spec.id = new_id());
    }

    /// Sets the latency of the last renewal of the node's session.
    pub fn set_renewal_latency(&mut self, latency: Duration) {
        self.latency.renewal = latency;
    }

    /// Sets whether the node's clock is slower than the ledger's.
    pub fn set_clock_slow(&mut self, is_slow: bool) {
        self.is_clock_slow = is_slow;
    }

    /// Sets the node's current session.
    pub fn set_session(&mut self, session: Option<SessionId>) {
        self.registration.session = session;
    }

    /// Sets whether the node is draining. A draining node hands its primary roles to other
    /// replicas.
    pub fn set_draining(&mut self, is_draining: bool) {
        self.registration.is_draining = is_draining;
    }

    /// Sets why a host is unhealthy; `None` if it is healthy.
    pub fn set_unhealthy(&mut self, host: Option<&str>, reason: Option<&str>) {
        if let Some(host) = self.registration.host_mut(host) {
            host.spec.unhealthy = reason.map(|reason| truncate_note(reason.to_owned()));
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
        }
    }

    /// Sets whether the host can reach the primary that it follows. Returns whether that has
    /// changed.
    pub fn set_link(&mut self, group: &str, is_up: bool, now: LocalTime) -> bool {
        self.groups.get_mut(group).is_some_and(|machine| machine.set_link(is_up, now))
    }

    /// Declares that this node's earlier process, which held `lock`, has provably exited. The
    /// registration presents that proof.
    pub fn set_exited(&mut self, lock: ExitLock) {
        self.registration.exited = Some(lock);
    }

    /// Sets the exit lock that this process registers.
    pub fn set_exit_lock(&mut self, lock: Option<ExitLock>) {
        self.registration.spec.process.exit_lock = lock;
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
        let Some(host) = self.registration.host_mut(host) else { return };
        host.closing.get_or_insert(CloseDeadlines {
            drain: at(75),
            switchover: at(85),
            detach: at(95),
        });
    }

    /// Returns the groups in which an election could lose writes that this node has acknowledged.
    pub fn unsecured_groups(&self, writes: &dyn WritePath) -> Vec<String> {
        let is_unsecured = |(name, machine): &(&String, &ReplicaMachine)| {
            machine.secured_writes.is_some_and(|count| count < writes.activity(name).finished)
        };
        self.groups.iter().filter(is_unsecured).map(|(name, _)| name.clone()).collect()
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
        let is_group =
            |row: &TableRow| matches!(row, TableRow::Group(_) | TableRow::GroupDeleted(_));
        let has_groups = page.rows.iter().any(is_group);
        page.rows.into_iter().for_each(|row| self.table.put(row));
        self.table.rev = page.rev;
        self.clock = Some((page.clock, now));
        if has_groups {
            self.update_primaries();
        }
    }

    /// Applies the answer to `scope`. Ignores a page that is older than the local table.
    pub fn update_scope(&mut self, scope: &TableScope, page: TablePage, now: LocalTime) {
        if page.rev >= self.table.rev {
            self.table.put_scope(scope, page.rows);
            self.table.rev = page.rev;
            self.clock = Some((page.clock, now));
            self.update_primaries();
        }
    }

    fn update_primaries(&mut self) {
        self.primaries = GroupPrimary::all(&self.table);
        // This node knows that it is running, even while it has no session.
        for group in self.table.groups_of(&self.name).filter(|group| group.is_armed()) {
            self.primaries
                .extend(group.serving().map(|promotion| (group.name.clone(), promotion.into())));
        }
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
        // A closing host may be succeeded at any time.
        let host =
            self.registration.host(Some(&group.name)).filter(|host| host.closing.is_none())?;
        let registered = host.registered_in(self.registration.own_row(&self.name, &self.table)?)?;
        if !is_primary || promotion.epoch != wanted.epoch || group.replica(&self.name).is_none() {
            return None;
        }
        let machine = self.groups.get_mut(&group.name)?;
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
        self.groups.get(&group.name)?.standing(group, now)
    }

    /// Returns whether this node is a group's primary, but has neither a lease nor enough promises.
    pub(crate) fn is_suspended(&self, group: &str) -> bool {
        self.groups.get(group).is_some_and(ReplicaMachine::is_suspended)
    }

    /// Returns the state machine of this node's replica of a group.
    pub(super) fn machine(&self, group: &str) -> Option<&ReplicaMachine> {
        self.groups.get(group)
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
        if let Some(machine) = self.groups.get_mut(group) {
            machine.on_elected(token, now);
        }
    }

    /// Records that this node has lost a group's lease.
    pub fn on_lease_lost(&mut self, group: &str, token: Token) {
        if let Some(machine) = self.groups.get_mut(group) {
            machine.on_lease_lost(token);
        }
    }

    /// Returns this node's epoch if the node is the group's primary and has opened the gate.
    pub fn primary_epoch(&self, group: &str) -> Option<Token> {
        self.groups.get(group).and_then(ReplicaMachine::primary_epoch)
    }

    /// Returns the role that the host currently has in a group.
    pub fn role(&self, group: &str) -> ReplicaRole {
        if self.table.group(group).is_none_or(|row| row.replica(&self.name).is_none()) {
            return ReplicaRole::Unassigned;
        }
        self.groups.get(group).map_or(ReplicaRole::Detached, ReplicaMachine::role)
    }

    /// Returns the groups whose primary is this node, and cannot store writes.
    pub fn unwritable_groups(&self) -> impl Iterator<Item = &str> {
        self.groups.iter().filter_map(|(name, machine)| {
            machine.primary()?.fault()?.prevents_writes().then_some(name.as_str())
        })
    }

    /// Returns the groups whose lease this node holds.
    pub fn leases(&self) -> impl Iterator<Item = &str> {
        let held = self.groups.iter().filter(|(_, machine)| machine.lease_epoch().is_some());
        held.map(|(name, _)| name.as_str())
    }

    /// Returns whether this node's switchover of a group is waiting for a long write.
    pub fn is_awaiting_writes(&self, group: &str) -> bool {
        self.groups.get(group).is_some_and(ReplicaMachine::is_awaiting_writes)
    }

    /// Returns what this node's writes to a group must wait for.
    pub fn ack_rule(&self, group: &str) -> Option<AckRule> {
        let row = self.table.group(group)?;
        let primary = self.groups.get(group)?.primary()?;
        let floor = self.progress.get(&row.id).and_then(|(_, progress)| progress.floor);
        Some(primary.ack_rule(row, &self.table, floor))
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
        let machine = self.groups.get(group).filter(|machine| machine.lease_epoch().is_some());
        let Some(machine) = machine else {
            return error(Status::Fenced, "this node is not the target's primary");
        };
        let cleanup = self.cleanups.get(group).filter(|c| Some(c.epoch) == machine.primary_epoch());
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
    }

    /// Delivers the result of a call.
    pub fn on_result(&mut self, call: CallId, result: CallResult, now: LocalTime) {
        if self.exchange.awaits(call) {
            return self.exchange.on_result(call, result);
        }
        if let CallResult::Submitted(ReplicationOutcome::Done { rev }) = result
            && !self.reports.pacer.awaits(call)
        {
            self.wanted_rev = self.wanted_rev.max(Some(rev));
        }
        self.latency.finish(call, !matches!(result, CallResult::Failed(_)), now);
        let timeout = self.options.callback_timeout;
        if let Some((lane, completion)) = self.calls.finish(call, result, now, timeout) {
            self.deliver(call, &lane, completion, now);
        }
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
                if let Some(cleanup) = self.cleanups.get_mut(name) {
                    cleanup.on_result(call, completion, now);
                }
            }
            CallLane::Group(name) => {
                if let Some(machine) = self.groups.get_mut(name) {
                    machine.on_result(call, completion, now);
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
                }
            }
            CallLane::Node if self.ping_pacer.awaits(call) => {
                if let Some((interval, CallResult::Done)) =
                    self.ping_pacer.complete(call, completion, now)
                {
                    self.ping_pacer.retry_at = now + interval;
                }
            }
            CallLane::Load => {
                if self.load_pacer.complete(call, completion, now).is_some() {
                    self.load_pacer.retry_at = now + self.options.balance_interval;
                }
            }
            CallLane::Node if self.reports.pacer.awaits(call) => {
                let completed = self.reports.pacer.complete(call, completion, now);
                let recorded = completed.filter(|(_, result)| result.is_success());
                // Reports do not depend on the replication table, so the next batch need not wait
                // for the local table to catch up.
                self.reports.pacer.rev = None;
                for (name, sent) in recorded.into_iter().flat_map(|(reports, _)| reports) {
                    if let Some(machine) = self.groups.get_mut(&name) {
                        machine.sampler.on_recorded(sent);
                    }
                }
            }
            CallLane::Node if self.progress_pacer.awaits(call) => {
                let completed = self.progress_pacer.complete(call, completion, now);
                if let Some((_, CallResult::Progress(page))) = completed {
                    let entry = |progress: GroupProgress| (progress.group, (page.rev, progress));
                    self.progress.extend(page.groups.into_iter().map(entry));
                }
            }
            CallLane::Node => self.registration.on_result(call, completion, now),
        }
    }

    /// Creates the state machines that the table requires, and discards those that are done.
    fn update_machines(&mut self) {
        let table = &self.table;
        let calls = &mut self.calls;
        self.groups.retain(|name, machine| {
            if machine.is_done {
                calls.forget_group(name);
            }
            !machine.is_done
        });
        self.migrations.retain(|id, machine| {
            if machine.is_done() {
                let group = table.group_name(machine.group);
                calls.forget(&CallLane::Migration(*id));
                calls.resolve_errors(|e| {
                    e.group.as_deref() == Some(group) && e.callback.starts_with("copy")
                });
            }
            !machine.is_done()
        });
        self.source_epochs.retain(|id, _| table.migrations.contains_key(id));
        let epoch_of = |groups: &BTreeMap<String, ReplicaMachine>, group: GroupId| {
            groups.get(table.group_name(group))?.primary_epoch()
        };
        self.progress.retain(|group, _| epoch_of(&self.groups, *group).is_some());
        self.exchange.retain(|group| epoch_of(&self.groups, group).is_some());
        if self.is_registered()
            && let Some(node) = table.nodes.get(&self.name)
        {
            let names =
                table.groups_of(&self.name).map(|group| &group.name).chain(node.drops.keys());
            for name in names {
                if !self.groups.contains_key(name) && self.registration.host(Some(name)).is_some() {
                    self.groups.insert(name.clone(), ReplicaMachine::new(name));
                }
            }
        }
        let is_shards = |row: &&Migration| matches!(row.kind, MigrationKind::Shards { .. });
        for row in table.migrations.values().filter(is_shards) {
            if let Some(epoch) = epoch_of(&self.groups, row.group()) {
                self.migrations.entry(row.id).or_insert_with(|| MigrationMachine::new(row, epoch));
            }
        }
    }

    /// Returns the commands due at `now`, and the latest time at which to poll again.
    ///
    /// Before it executes the commands, the caller must make the current routing entries and
    /// [`ReplicationDriver::ack_rule`] visible to the host's writers. A command may read the
    /// position or wait for the writes in flight, and relies on all later writes using the new
    /// values.
    pub fn poll(
        &mut self,
        now: LocalTime,
        writes: &dyn WritePath,
    ) -> (Vec<DriverCommand>, Option<LocalTime>) {
        for (call, lane, completion) in self.calls.expire(now) {
            self.deliver(call, &lane, completion, now);
        }
        if self.clock.is_none() {
            return (Vec::new(), None);
        }
        self.update_machines();
        let table = &self.table;
        let row = self.registration.own_row(&self.name, table);
        let session = self.registration.registered_session(&self.name, table);
        let is_switching = |machine: &&ReplicaMachine| {
            machine.primary().is_some_and(|primary| primary.switchover.is_active())
        };
        let mut context = PollContext {
            name: &self.name,
            session,
            session_ttl: self.registration.spec.session_ttl,
            options: &self.options,
            table,
            replica_id: None,
            latency: &self.latency,
            is_clock_slow: self.is_clock_slow,
            ping_interval: None,
            exchange: &self.exchange,
            promise_requests: BTreeMap::new(),
            primaries: &self.primaries,
            progress: &self.progress,
            writes,
            unhealthy: None,
            imports: &self.imports,
            closing: None,
            now,
            clock: self.clock(now),
            switchovers: self.groups.values().filter(is_switching).count(),
            commands: Vec::new(),
            lane: CallLane::Node,
            wanted_progress: &mut self.wanted_progress,
            calls: &mut self.calls,
            wake: None,
        };
        let can_report = context.can_call(&self.reports.pacer);
        let mut reports = Vec::new();
        for (name, machine) in &mut self.groups {
            let Some(host) = self.registration.host(Some(name)) else { continue };
            context.select_host(host, row, session);
            context.lane = CallLane::Group(name.clone());
            machine.step(&mut context);
            if can_report && let Some(report) = machine.next_report(&mut context) {
                reports.push((name.clone(), report));
            }
            step_cleanup(&mut self.cleanups, name, machine.primary_epoch(), &mut context);
        }
        for (id, machine) in &mut self.migrations {
            context.lane = CallLane::Migration(*id);
            if context.can_call(&machine.pacer) {
                let source = self.groups.get(table.group_name(machine.group));
                machine.step(source.and_then(ReplicaMachine::primary_epoch), &mut context);
            }
        }
        for host in self.registration.hosts.iter_mut().filter(|host| host.closing.is_some()) {
            host.has_stopped |= match &host.spec.group {
                Some(group) => self.groups.get(group).is_none_or(|machine| machine.has_stopped),
                None => {
                    self.groups.values().all(|machine| machine.has_stopped)
                        && self.migrations.is_empty()
                }
            };
        }
        self.registration.step(&mut context);
        for group in self.reports.send(reports, self.registration.spec.process.id, &mut context) {
            if let Some(machine) = self.groups.get_mut(&group) {
                machine.sampler.on_sent();
            }
        }
        if let Some(interval) = context.ping_interval
            && context.can_call(&self.ping_pacer)
        {
            context.call(&mut self.ping_pacer, interval, DriverCommand::Ping);
        }
        if session.is_some() {
            read_progress(&mut self.progress_pacer, &mut context);
            context.lane = CallLane::Load;
            if self.registration.host(None).is_some() && context.can_call(&self.load_pacer) {
                context.call_host(&mut self.load_pacer, (), HostCall::Load);
            }
        }
        // Poll again at once to discard a finished state machine. Other work, such as unregistering
        // the node, may be waiting until that state machine is gone.
        if self.groups.values().any(|m| m.is_done) || self.migrations.values().any(|m| m.is_done())
        {
            context.wake_at(now);
        }
        if let Some(deadline) = context.calls.next_deadline() {
            context.wake_at(deadline);
        }
        let PollContext { mut commands, promise_requests, wake, .. } = context;
        for command in &commands {
            if let DriverCommand::Submit(call, _)
            | DriverCommand::ReadProgress(call, _)
            | DriverCommand::Ping(call) = command
            {
                self.latency.start(*call, now);
            }
        }
        for (node, batch) in promise_requests {
            self.request_promises(&node, &batch, &mut commands);
        }
        (commands, wake)
    }

    fn request_promises(
        &mut self,
        node: &str,
        batch: &RequestBatch,
        commands: &mut Vec<DriverCommand>,
    ) {
        let Some(to) = self.table.endpoint(node) else { return };
        for wanted in batch.wanted.chunks(MESSAGE_GROUPS_MAX) {
            self.calls.last_call += 1;
            let nonce = RequestNonce {
                process: self.registration.spec.process.id,
                call: self.calls.last_call,
            };
            let request = PromiseRequest { nonce, wanted: wanted.to_vec() };
            match self.exchange.send((node, to), request, self.table.rev, batch.timeout) {
                Ok(command) => commands.push(command),
                Err(error) => tracing::error!(node, %error, "cannot request promises"),
            }
        }
    }
}

/// Runs a group's [`ShardCleanup`], which lasts for one epoch of this node as the group's primary.
fn step_cleanup(
    cleanups: &mut BTreeMap<String, ShardCleanup>,
    name: &str,
    epoch: Option<Token>,
    context: &mut PollContext<'_>,
) {
    if cleanups.get(name).is_some_and(|cleanup| Some(cleanup.epoch) != epoch) {
        cleanups.remove(name);
    }
    if let Some(epoch) = epoch
        && let Some(group) = context.table.group(name)
        && context.table.can_own_shards(group)
    {
        let new = || ShardCleanup::new(group, epoch);
        cleanups.entry(name.to_owned()).or_insert_with(new).step(group, context);
    }
}

/// Reads the reported positions that state machines have requested.
fn read_progress(pacer: &mut CallPacer<()>, context: &mut PollContext<'_>) {
    if !context.wanted_progress.is_empty() && context.can_call(pacer) {
        let groups = std::mem::take(context.wanted_progress).into_iter().collect();
        context.call(pacer, (), |call| DriverCommand::ReadProgress(call, groups));
    }
}
