//! One *poll* of the driver, which steps the state machines that have been woken.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::ReplicationDriver;
use super::reports::ReportSender;
use super::slots::{ReplicaSlot, ReplicaSlots, SlotId};
use super::wakeups::Wakeups;
use crate::base::{LocalTime, SessionId};
use crate::ledger::replication::{GroupId, GroupRow, Migration, MigrationKind, NodeRow};
use crate::replication::calls::{CallLane, CallPacer};
use crate::replication::command::{DriverCommand, HostCall};
use crate::replication::context::{GroupHosts, PollContext, RegisteredHost, SharedInput};
use crate::replication::exchange::{
    MESSAGE_GROUPS_MAX, PromiseRequest, RequestBatch, RequestNonce,
};
use crate::replication::group::acks::{NoWrites, WritePaths};
use crate::replication::group::failover::ReplicaMachine;
use crate::replication::group::registration::NodeRegistration;
use crate::replication::group::switchover::MAX_SWITCHOVERS;
use crate::replication::shard::cleanup::ShardCleanup;
use crate::replication::shard::migration::MigrationMachine;

/// What the node as a whole needs to know about its groups, as of each group's last step.
#[derive(Debug, Default)]
pub(super) struct GroupIndex {
    /// The groups whose primary is this node, and cannot store writes.
    pub(super) unwritable: BTreeSet<String>,
    /// The groups with a switchover in progress.
    switching: BTreeSet<SlotId>,
    /// See [`PollContext::ping_interval`].
    ping_intervals: BTreeMap<SlotId, Duration>,
}

impl GroupIndex {
    fn update(&mut self, id: SlotId, machine: &ReplicaMachine, ping_interval: Option<Duration>) {
        self.remove(id, machine.name());
        if let Some(primary) = machine.primary() {
            if primary.fault().is_some_and(|fault| fault.prevents_writes()) {
                self.unwritable.insert(machine.name().to_owned());
            }
            if primary.switchover.is_active() {
                self.switching.insert(id);
            }
        }
        self.ping_intervals.extend(ping_interval.map(|interval| (id, interval)));
    }

    fn remove(&mut self, id: SlotId, name: &str) {
        self.unwritable.remove(name);
        self.switching.remove(&id);
        self.ping_intervals.remove(&id);
    }
}

/// The calls that a node makes for all of its groups together.
#[derive(Debug, Default)]
pub(super) struct NodeCalls {
    pub(super) reports: ReportSender,
    pub(super) ping: CallPacer<Duration>,
    pub(super) progress: CallPacer<()>,
    pub(super) load: CallPacer<()>,
}

/// The driver during a poll: its state machines, and the rest as their context.
pub(super) struct Poll<'a> {
    pub(super) context: PollContext<'a>,
    /// The node's row, if it is that of this process.
    row: Option<&'a NodeRow>,
    /// The session under which the node is registered.
    session: Option<SessionId>,
    registration: &'a mut NodeRegistration,
    layout_version: u64,
    writes: &'a dyn WritePaths,
    slots: &'a mut ReplicaSlots,
    migrations: &'a mut BTreeMap<u64, MigrationMachine>,
    node_calls: &'a mut NodeCalls,
    index: &'a mut GroupIndex,
    wakeups: &'a mut Wakeups,
}

/// What a poll has asked for.
pub(super) struct PollOutput {
    pub(super) commands: Vec<DriverCommand>,
    pub(super) promise_requests: BTreeMap<String, RequestBatch>,
    wake: Option<LocalTime>,
}

impl ReplicationDriver {
    /// Returns the commands due at `now`, and the latest time at which to poll again.
    ///
    /// Before it executes the commands, the caller must make the current routing entries visible to
    /// the host's writers, and also the acknowledgement rule of each group that has been
    /// [`stepped`](ReplicationDriver::stepped). A command may read the position or wait for the
    /// writes in flight, and relies on all later writes using the new values.
    pub fn poll(
        &mut self,
        now: LocalTime,
        writes: &dyn WritePaths,
    ) -> (Vec<DriverCommand>, Option<LocalTime>) {
        for (call, lane, completion) in self.calls.expire(now) {
            self.deliver(call, &lane, completion, now);
        }
        if self.clock.is_none() {
            return (Vec::new(), None);
        }
        self.update_migrations();
        let is_node_due = self.wakeups.take_is_node_due(now);
        if is_node_due {
            self.update_groups();
        }
        let (mut due, expired) = self.wakeups.take_due_groups(now, &self.slots);
        let advanced = self.wakeups.take_advanced();
        due.iter().for_each(|id| self.forget_ended_term(*id));

        let mut poll = self.start_poll(now, writes);
        for id in expired {
            if !due.contains(&id) && !poll.look(id) {
                due.insert(id);
            }
        }
        advanced.difference(&due).for_each(|id| poll.report(*id));
        let mut has_closing_host = false;
        for id in &due {
            poll.step_group(*id);
            has_closing_host |= poll.context.closing.is_some();
        }
        poll.step_migrations();
        if is_node_due || has_closing_host || poll.registration.has_new_errors(&poll.context) {
            poll.step_registration();
        }
        poll.make_node_calls();
        let PollOutput { mut commands, promise_requests, wake } = poll.finish();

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
        let free_slots = MAX_SWITCHOVERS.saturating_sub(self.index.switching.len());
        self.wakeups.wake_waiters(SharedInput::SwitchoverSlot, free_slots);
        self.stepped = due;
        let wakes = [wake, self.wakeups.next_time(now), self.calls.next_deadline()];
        (commands, wakes.into_iter().flatten().min())
    }

    pub(super) fn start_poll<'a>(
        &'a mut self,
        now: LocalTime,
        writes: &'a dyn WritePaths,
    ) -> Poll<'a> {
        let clock = self.clock(now);
        let table = &self.table;
        let session = self.registration.registered_session(&self.name, table);
        let context = PollContext {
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
            writes: Box::new(NoWrites),
            hosts: GroupHosts::default(),
            unhealthy: None,
            imports: &self.imports,
            closing: None,
            now,
            clock,
            switchovers: 0,
            commands: Vec::new(),
            lane: CallLane::Node,
            wanted_progress: &mut self.wanted_progress,
            calls: &mut self.calls,
            wake: None,
            look: None,
            awaited: Vec::new(),
        };
        Poll {
            context,
            row: self.registration.own_row(&self.name, table),
            session,
            registration: &mut self.registration,
            layout_version: self.layout_version,
            writes,
            slots: &mut self.slots,
            migrations: &mut self.migrations,
            node_calls: &mut self.node_calls,
            index: &mut self.index,
            wakeups: &mut self.wakeups,
        }
    }

    /// Creates the replicas' state machines that the table requires, and discards those that are
    /// done.
    fn update_groups(&mut self) {
        let done = self.slots.machines().filter(|machine| machine.is_done);
        for name in Vec::from_iter(done.map(|machine| machine.name().to_owned())) {
            self.remove_group(&name);
        }
        let table = &self.table;
        self.source_epochs.retain(|id, _| table.migrations.contains_key(id));
        let is_primary = |group: GroupId| {
            let machine = self.slots.machine(table.group_name(group));
            machine.and_then(ReplicaMachine::primary_epoch).is_some()
        };
        self.progress.retain(|group, _| is_primary(*group));
        self.exchange.retain(is_primary);
        if self.is_registered()
            && let Some(node) = table.nodes.get(&self.name)
        {
            let names =
                table.groups_of(&self.name).map(|group| &group.name).chain(node.drops.keys());
            for name in names {
                if self.slots.id(name).is_none() && self.registration.host(Some(name)).is_some() {
                    self.wakeups.wake(self.slots.add(name));
                }
            }
        }
    }

    pub(super) fn remove_group(&mut self, name: &str) {
        self.calls.forget_group(name);
        if let Some(id) = self.slots.remove(name) {
            self.node_calls.reports.set(id, None);
            self.index.remove(id, name);
            self.wakeups.sleep(id, None, &[]);
        }
    }

    /// Discards what only a primary needs, so that the next term does not start with it.
    fn forget_ended_term(&mut self, id: SlotId) {
        let Some(slot) = self.slots.get_mut(id) else { return };
        slot.resolve((&self.name, &self.registration), &self.table, self.layout_version);
        if slot.machine.primary_epoch().is_none()
            && let Some(group) = slot.row(&self.table)
        {
            self.progress.remove(&group.id);
            self.exchange.forget(group.id);
        }
    }

    /// Like [`ReplicationDriver::update_groups`], for migrations. Few run at once, so every poll
    /// steps them all.
    fn update_migrations(&mut self) {
        let table = &self.table;
        self.migrations.retain(|id, machine| {
            if machine.is_done() {
                let group = table.group_name(machine.group);
                self.calls.forget(&CallLane::Migration(*id));
                self.calls.resolve_errors(|e| {
                    e.group.as_deref() == Some(group) && e.callback.starts_with("copy")
                });
                self.wakeups.wake_node();
            }
            !machine.is_done()
        });
        let is_shards = |row: &&Migration| matches!(row.kind, MigrationKind::Shards { .. });
        for row in table.migrations.values().filter(is_shards) {
            let source = self.slots.machine(table.group_name(row.group()));
            if let Some(epoch) = source.and_then(ReplicaMachine::primary_epoch) {
                self.migrations.entry(row.id).or_insert_with(|| MigrationMachine::new(row, epoch));
            }
        }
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

impl Poll<'_> {
    pub(super) fn finish(self) -> PollOutput {
        let PollContext { commands, promise_requests, wake, .. } = self.context;
        PollOutput { commands, promise_requests, wake }
    }

    /// Takes a look for a group. Returns whether it can sleep on.
    fn look(&mut self, id: SlotId) -> bool {
        let context = &mut self.context;
        let Some(slot) = self.slots.get_mut(id) else { return true };
        slot.resolve((context.name, self.registration), context.table, self.layout_version);
        let row = slot.row(context.table);
        let Some(row) = row.filter(|_| slot.step_at.is_none_or(|at| context.now < at)) else {
            return false;
        };
        if slot.machine.primary().is_some() {
            context.writes = self.writes.of(slot.machine.name());
        }
        std::mem::swap(&mut context.hosts, &mut slot.hosts);
        let is_quiet = slot.machine.look(row, context);
        std::mem::swap(&mut context.hosts, &mut slot.hosts);
        let timer = slot.step_at.into_iter().chain(context.look.take()).min();
        if is_quiet {
            self.wakeups.set_timer(id, timer);
        }
        is_quiet
    }

    /// Queues the report of a replica that has advanced, and is otherwise as at its last step.
    fn report(&mut self, id: SlotId) {
        self.with_group(id, |slot, row, context, calls| {
            let report = row.and_then(|row| slot.machine.next_report(row, context));
            calls.reports.set(id, report);
            // The last step has asked for the same wake-up.
            context.wake = None;
        });
    }

    /// Makes a group the current one for a call of `action`. Returns `None` if it has no host.
    fn with_group(
        &mut self,
        id: SlotId,
        action: impl FnOnce(&mut ReplicaSlot, Option<&GroupRow>, &mut PollContext<'_>, &mut NodeCalls),
    ) -> Option<()> {
        let context = &mut self.context;
        let slot = self.slots.get_mut(id)?;
        slot.resolve((context.name, self.registration), context.table, self.layout_version);
        let host = slot.local_host(self.registration)?;
        let registered = slot.hosts.own.filter(|own| self.row.is_some() && own.id == host.spec.id);
        context.select_host(host, registered, self.session);
        context.writes = self.writes.of(slot.machine.name());
        std::mem::swap(&mut context.hosts, &mut slot.hosts);
        action(slot, slot.row(context.table), context, self.node_calls);
        std::mem::swap(&mut context.hosts, &mut slot.hosts);
        Some(())
    }

    pub(super) fn step_group(&mut self, id: SlotId) {
        self.context.switchovers = self.index.switching.len();
        self.context.awaited.clear();
        let stepped = self.with_group(id, |slot, row, context, calls| {
            context.lane = CallLane::Group(slot.machine.name().to_owned());
            slot.machine.step(row, context);
            let report = row.and_then(|row| slot.machine.next_report(row, context));
            calls.reports.set(id, report);
            step_cleanup(slot, row, context);
            let primary = slot.machine.primary().zip(row);
            slot.ack_rule = primary.map(|(primary, row)| primary.ack_rule(row, context));
        });
        let Some(slot) = stepped.and(self.slots.get_mut(id)) else { return };
        let context = &mut self.context;
        slot.step_at = context.wake.take();
        let timer = slot.step_at.into_iter().chain(context.look.take()).min();
        self.wakeups.sleep(id, timer, &context.awaited);
        self.index.update(id, &slot.machine, context.ping_interval.take());
        // Other work, such as unregistering the node, may be waiting until the machine is gone.
        if slot.machine.is_done {
            self.wakeups.wake_node();
        }
    }

    fn step_migrations(&mut self) {
        let context = &mut self.context;
        let Some(host) = self.registration.host(None) else { return };
        let registered = self.row.and_then(|row| host.registered_in(row));
        context.select_host(host, registered.map(RegisteredHost::from), self.session);
        for (id, machine) in &mut *self.migrations {
            context.lane = CallLane::Migration(*id);
            if context.can_call(&machine.pacer) {
                let source = self.slots.machine(context.table.group_name(machine.group));
                machine.step(source.and_then(ReplicaMachine::primary_epoch), context);
            }
            if machine.is_done() {
                context.wake_at(context.now);
            }
        }
    }

    pub(super) fn step_registration(&mut self) {
        for host in self.registration.hosts.iter_mut().filter(|host| host.closing.is_some()) {
            host.has_stopped |= match &host.spec.group {
                Some(group) => self.slots.machine(group).is_none_or(|machine| machine.has_stopped),
                None => {
                    self.slots.machines().all(|machine| machine.has_stopped)
                        && self.migrations.is_empty()
                }
            };
        }
        let others = self.context.wake.take();
        self.registration.step(&mut self.context);
        self.wakeups.set_node_timer(std::mem::replace(&mut self.context.wake, others));
    }

    fn make_node_calls(&mut self) {
        let (context, calls) = (&mut self.context, &mut *self.node_calls);
        context.lane = CallLane::Node;
        for id in calls.reports.send(self.registration.spec.process.id, context) {
            if let Some(slot) = self.slots.get_mut(id) {
                slot.machine.sampler.on_sent();
            }
        }
        if !self.index.ping_intervals.is_empty()
            && context.can_call(&calls.ping)
            && let Some(interval) = self.index.ping_intervals.values().min()
        {
            context.call(&mut calls.ping, *interval, DriverCommand::Ping);
        }
        if self.session.is_none() {
            return;
        }
        if !context.wanted_progress.is_empty() && context.can_call(&calls.progress) {
            let batch = context.wanted_progress.take_batch();
            let groups = batch.into_iter().map(|(group, ..)| group).collect();
            context.call(&mut calls.progress, (), |call| DriverCommand::ReadProgress(call, groups));
        }
        context.lane = CallLane::Load;
        if self.registration.host(None).is_some() && context.can_call(&calls.load) {
            context.call_host(&mut calls.load, (), HostCall::Load);
        }
    }
}

fn step_cleanup(slot: &mut ReplicaSlot, row: Option<&GroupRow>, context: &mut PollContext<'_>) {
    let epoch = slot.machine.primary_epoch();
    slot.cleanup.take_if(|cleanup| Some(cleanup.epoch) != epoch);
    if let Some(epoch) = epoch
        && let Some(group) = row
        && context.table.can_own_shards(group)
    {
        slot.cleanup.get_or_insert_with(|| ShardCleanup::new(group, epoch)).step(group, context);
    }
}
