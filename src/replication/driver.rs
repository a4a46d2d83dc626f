//! [`ReplicationDriver`]: a node's copy of the routing table, and the state machines that act on
//! it.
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
use super::group::acks::{AckRule, WritePath};
use super::group::failover::ReplicaMachine;
use super::group::registration::NodeRegistration;
use super::group::sampler::SentReport;
use super::options::ShardOptions;
use super::shard::cleanup::ShardCleanup;
use super::shard::migration::MigrationMachine;
use super::status::ReplicaRole;
use crate::base::mutant::mutant;
use crate::base::{Error, LedgerTime, LocalTime, Result, SessionId, Status, Token};
use crate::ledger::replication::{
    GroupId, GroupProgress, GroupSettings, Migration, MigrationKind, NodeSpec, ProcessIdentity,
    REPORTS_MAX, ReplicationMode, RouteOp, RoutePage, RouteRejection, RouteRow, RouteTable,
};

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
    options: ShardOptions,
    table: RouteTable,
    /// Both clocks at the last table read; `None` until the first read.
    clock: Option<(LedgerTime, LocalTime)>,
    /// The holders of the groups' locks, by group name.
    holders: BTreeMap<String, GroupPrimary>,
    /// The lock holders that have been promoted to primary, by group name.
    primaries: BTreeMap<String, GroupPrimary>,
    registration: NodeRegistration,
    groups: BTreeMap<String, ReplicaMachine>,
    migrations: BTreeMap<u64, MigrationMachine>,
    /// One for each group whose primary is this node.
    cleanups: BTreeMap<String, ShardCleanup>,
    calls: CallTable,
    /// Limits the node to one batch of position reports in flight. The pacer stores those reports,
    /// each with its group name.
    report_pacer: CallPacer<Vec<(String, SentReport)>>,
    /// The last group in the previous batch of reports. The next batch starts after this group.
    report_cursor: Option<String>,
    /// The progress of each group whose primary is this node, as last read from the ledger, with
    /// the table revision of that read.
    progress: BTreeMap<GroupId, (u64, GroupProgress)>,
    wanted_progress: BTreeSet<GroupId>,
    progress_pacer: CallPacer<()>,
    load_pacer: CallPacer<()>,
    /// The batches that the host is writing, by ticket ID.
    imports: BTreeMap<u64, ImportBatch>,
    last_ticket: u64,
    /// Highest source epoch seen for each incoming migration.
    source_epochs: BTreeMap<u64, Token>,
    closing: Option<CloseDeadlines>,
}

impl ShardOptions {
    /// Returns what a node with these options declares when it registers.
    pub fn node_spec(
        &self,
        process: ProcessIdentity,
        modes: Vec<ReplicationMode>,
        session_ttl: Duration,
    ) -> NodeSpec {
        NodeSpec {
            address: self.address.clone(),
            labels: self.labels.clone(),
            weight: self.weight.max(1),
            max_groups: self.max_groups,
            max_ranges: self.max_ranges,
            modes,
            priority: self.priority,
            callback_timeout: self.callback_timeout,
            session_ttl,
            process,
            ..NodeSpec::default()
        }
    }
}

impl ReplicationDriver {
    /// Creates the driver for the node `name`, which registers as `spec`.
    pub fn new(name: &str, options: ShardOptions, spec: NodeSpec) -> ReplicationDriver {
        let registration = NodeRegistration::new(spec);
        ReplicationDriver {
            name: name.to_owned(),
            options,
            registration,
            ..ReplicationDriver::default()
        }
    }

    /// Sets the node's current session.
    pub fn set_session(&mut self, session: Option<SessionId>) {
        self.registration.session = session;
    }

    /// Sets whether the node is draining. A draining node hands its primary roles to other
    /// replicas.
    pub fn set_draining(&mut self, is_draining: bool) {
        self.registration.spec.is_draining = is_draining;
    }

    /// Sets why the host is unhealthy; `None` if it is healthy. Returns whether that has changed.
    pub fn set_unhealthy(&mut self, reason: Option<&str>) -> bool {
        // A reason may differ in each call, and each change would cost a ledger operation.
        let unhealthy = &mut self.registration.spec.unhealthy;
        if unhealthy.is_some() == reason.is_some() {
            return false;
        }
        *unhealthy = reason.map(|reason| truncate_note(reason.to_owned()));
        true
    }

    /// Sets whether the host can reach the primary that it follows. Returns whether that has
    /// changed.
    pub fn set_link(&mut self, group: &str, is_up: bool, now: LocalTime) -> bool {
        self.groups.get_mut(group).is_some_and(|machine| machine.set_link(is_up, now))
    }

    /// Declares that this node's earlier process with the ID `process` has exited. The current
    /// process can then replace the old registration without waiting for the old session to expire.
    pub fn set_exited(&mut self, process: u64) {
        self.registration.exited = Some(process);
    }

    /// Returns whether this process is registered under its current session.
    pub fn is_registered(&self) -> bool {
        self.registration.registered_session(&self.name, &self.table).is_some()
    }

    /// Returns why the ledger rejected this process's last registration.
    pub fn registration_rejection(&self) -> Option<RouteRejection> {
        self.registration.rejection
    }

    /// Starts a graceful shutdown of the node (the node is then *closing*), which should be
    /// complete by `now + timeout`. The node transfers its primary roles and then unregisters. If a
    /// role cannot be transferred, the node makes sure that no replica is elected without this
    /// node's last writes (see the `switchover` module).
    pub fn close(&mut self, now: LocalTime, timeout: Duration) {
        // A timeout may be infinite, but a replica or a write that takes longer than this is stuck.
        let patience = |s: &GroupSettings| s.switchover_timeout + s.lag_limit + s.failure_timeout;
        let limit = self.table.groups_of(&self.name).map(|group| patience(&group.settings)).max();
        let at = |percent: u32| now + timeout.min(limit.unwrap_or_default()) / 100 * percent;
        self.closing.get_or_insert(CloseDeadlines {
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
    pub fn is_closed(&self) -> bool {
        self.registration.has_left || self.closing.is_some() && self.clock.is_none()
    }

    /// Returns this node's copy of the table.
    pub fn table(&self) -> &RouteTable {
        &self.table
    }

    /// Estimates the ledger clock at local time `now`.
    pub fn clock(&self, now: LocalTime) -> LedgerTime {
        self.clock.map(|(clock, read_at)| clock + (now - read_at)).unwrap_or_default()
    }

    /// Replaces the local table with one that was read at `now`. Ignores a table that is older than
    /// the current one.
    pub fn replace(&mut self, table: RouteTable, clock: LedgerTime, now: LocalTime) {
        if table.rev >= self.table.rev {
            self.table = table;
            self.clock = Some((clock, now));
            self.update_primaries();
        }
    }

    /// Applies a page of incremental changes. The page must start at or before the local table's
    /// revision, so that no change is missed. Ignores a page that is older than the local table.
    pub fn update(&mut self, page: RoutePage, now: LocalTime) {
        if page.rev < self.table.rev {
            return;
        }
        let is_group =
            |row: &RouteRow| matches!(row, RouteRow::Group(_) | RouteRow::GroupDeleted(_));
        let has_groups = page.rows.iter().any(is_group);
        page.rows.into_iter().for_each(|row| self.table.put(row));
        self.table.rev = page.rev;
        self.clock = Some((page.clock, now));
        if has_groups {
            self.update_primaries();
        }
    }

    /// Sets the holder of a group's lock; `None` if the lock is free.
    pub fn set_holder(&mut self, group: &str, holder: Option<GroupPrimary>) {
        self.holders.remove(group);
        self.primaries.remove(group);
        if let Some(holder) = holder {
            if is_promoted(&self.table, group, &holder) {
                self.primaries.insert(group.to_owned(), holder.clone());
            }
            self.holders.insert(group.to_owned(), holder);
        }
    }

    /// Sets the holders of all group locks, by group name.
    pub fn set_holders(&mut self, holders: BTreeMap<String, GroupPrimary>) {
        self.holders = holders;
        self.update_primaries();
    }

    fn update_primaries(&mut self) {
        self.primaries.clone_from(&self.holders);
        self.primaries.retain(|group, holder| is_promoted(&self.table, group, holder));
    }

    /// Returns the primaries known to this node, by group name. Each has been promoted and holds
    /// its lease.
    pub fn primaries(&self) -> &BTreeMap<String, GroupPrimary> {
        &self.primaries
    }

    /// Records that this node has acquired a group's lease. The gate is still closed.
    pub fn on_elected(&mut self, group: &str, epoch: Token, now: LocalTime) {
        if let Some(machine) = self.groups.get_mut(group) {
            machine.on_elected(epoch, now);
        }
    }

    /// Records that this node has lost a group's lease.
    pub fn on_lease_lost(&mut self, group: &str, epoch: Token) {
        if let Some(machine) = self.groups.get_mut(group) {
            machine.on_lease_lost(epoch);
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

    /// Returns the groups whose lease this node holds.
    pub fn leases(&self) -> impl Iterator<Item = &str> {
        let held = self.groups.iter().filter(|(_, machine)| machine.lease_epoch().is_some());
        held.map(|(name, _)| name.as_str())
    }

    /// Returns what this node's writes to a group must wait for.
    pub fn ack_rule(&self, group: &str) -> Option<AckRule> {
        let row = self.table.group(group)?;
        let primary = self.groups.get(group)?.primary()?;
        let floor = self.progress.get(&row.id).and_then(|(_, progress)| progress.floor);
        Some(primary.ack_rule(row, floor))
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
        let source = self.holders.get(table.group_name(row.group()));
        let latest = self.source_epochs.entry(id).or_default();
        *latest = epoch.max(*latest).max(source.map_or(epoch, |holder| holder.epoch));
        if epoch < *latest && !mutant!("deposed-source-copies") {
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
        if self.calls.running().any(is_dropping) && !mutant!("import-during-drop") {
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
            CallLane::Load => {
                if self.load_pacer.complete(call, completion, now).is_some() {
                    self.load_pacer.retry_at = now + self.options.balance_interval;
                }
            }
            CallLane::Node if self.report_pacer.awaits(call) => {
                let completed = self.report_pacer.complete(call, completion, now);
                let recorded = completed.filter(|(_, result)| result.is_success());
                // Reports do not depend on the routing table, so the next batch need not wait for
                // the local table to catch up.
                self.report_pacer.rev = None;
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
                calls.forget(&CallLane::Group(name.clone()));
                calls.forget(&CallLane::Cleanup(name.clone()));
                calls.resolve_errors(|error| error.group.as_ref() == Some(name));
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
        let spec = &self.registration.spec;
        if self.is_registered()
            && let Some(node) = table.nodes.get(&self.name)
        {
            let names = table.groups_of(&self.name).map(|group| &group.name).chain(&node.drops);
            for name in names.filter(|name| spec.stores_shards() || spec.is_only_for(name)) {
                if !self.groups.contains_key(name) {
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
        let unhealthy = self.registration.spec.unhealthy.clone();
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
            holders: &self.holders,
            primaries: &self.primaries,
            progress: &self.progress,
            writes,
            unhealthy: unhealthy.as_deref(),
            imports: &self.imports,
            closing: self.closing,
            now,
            clock: self.clock(now),
            switchovers: self.groups.values().filter(is_switching).count(),
            commands: Vec::new(),
            lane: CallLane::Node,
            wanted_progress: &mut self.wanted_progress,
            calls: &mut self.calls,
            wake: None,
        };
        for (name, machine) in &mut self.groups {
            context.lane = CallLane::Group(name.clone());
            machine.step(&mut context);
            step_cleanup(&mut self.cleanups, name, machine.primary_epoch(), &mut context);
        }
        for (id, machine) in &mut self.migrations {
            context.lane = CallLane::Migration(*id);
            if context.can_call(&machine.pacer) {
                let source = self.groups.get(table.group_name(machine.group));
                machine.step(source.and_then(ReplicaMachine::primary_epoch), &mut context);
            }
        }
        context.lane = CallLane::Node;
        let has_stopped = self.groups.values().all(|machine| machine.has_stopped);
        self.registration.step(has_stopped && self.migrations.is_empty(), &mut context);
        if session.is_some() {
            let process = self.registration.spec.process.id;
            let pacer = &mut self.report_pacer;
            let cursor = &mut self.report_cursor;
            send_reports(&mut self.groups, pacer, cursor, process, &mut context);
            read_progress(&mut self.progress_pacer, &mut context);
            context.lane = CallLane::Load;
            if self.registration.spec.stores_shards() && context.can_call(&self.load_pacer) {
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
        (context.commands, context.wake)
    }
}

fn is_promoted(table: &RouteTable, group: &str, holder: &GroupPrimary) -> bool {
    table.group(group).is_some_and(|group| group.is_serving_in(holder.epoch))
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

/// Submits the pending position reports in one operation. If they do not all fit, the next
/// operation continues after the group `cursor`, so that no group starves.
fn send_reports(
    groups: &mut BTreeMap<String, ReplicaMachine>,
    pacer: &mut CallPacer<Vec<(String, SentReport)>>,
    cursor: &mut Option<String>,
    process: u64,
    context: &mut PollContext<'_>,
) {
    if !context.can_call(pacer) {
        return;
    }
    let mut machines: Vec<_> = groups.iter_mut().collect();
    let first = machines.partition_point(|(name, _)| Some(*name) <= cursor.as_ref());
    machines.rotate_left(first);
    let pending = machines.into_iter().filter_map(|(name, machine)| {
        machine.next_report(context).map(|sent| (name.clone(), sent))
    });
    let sent: Vec<(String, SentReport)> = pending.take(REPORTS_MAX).collect();
    let Some((last, _)) = sent.last() else { return };
    *cursor = Some(last.clone());
    let reports = sent.iter().map(|(_, sent)| sent.report).collect();
    let seq = context.calls.last_call + 1;
    let seen_rev = context.table.rev;
    context.submit(pacer, sent, RouteOp::Report { process, seq, seen_rev, reports });
}

/// Reads the reported positions that state machines have requested.
fn read_progress(pacer: &mut CallPacer<()>, context: &mut PollContext<'_>) {
    if !context.wanted_progress.is_empty() && context.can_call(pacer) {
        let groups = std::mem::take(context.wanted_progress).into_iter().collect();
        context.call(pacer, (), |call| DriverCommand::ReadProgress(call, groups));
    }
}
