//! One *poll* of the driver, which steps the state machines that have been woken.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::ReplicationDriver;
use super::wakeups::Wakeups;
use crate::base::{LocalTime, SessionId, Token};
use crate::ledger::replication::{GroupId, Migration, MigrationKind, NodeRow};
use crate::replication::calls::{CallLane, CallPacer};
use crate::replication::command::{DriverCommand, HostCall};
use crate::replication::context::{PollContext, SharedInput};
use crate::replication::exchange::{
    MESSAGE_GROUPS_MAX, PromiseRequest, RequestBatch, RequestNonce,
};
use crate::replication::group::acks::WritePath;
use crate::replication::group::failover::ReplicaMachine;
use crate::replication::group::registration::NodeRegistration;
use crate::replication::group::switchover::MAX_SWITCHOVERS;
use crate::replication::reports::ReportSender;
use crate::replication::shard::cleanup::ShardCleanup;
use crate::replication::shard::migration::MigrationMachine;

/// What the node as a whole needs to know about its groups, as of each group's last step.
#[derive(Debug, Default)]
pub(super) struct GroupIndex {
    /// The groups whose primary is this node, and cannot store writes.
    pub(super) unwritable: BTreeSet<String>,
    /// The groups with a switchover in progress.
    switching: BTreeSet<String>,
    /// See [`PollContext::ping_interval`].
    ping_intervals: BTreeMap<String, Duration>,
}

impl GroupIndex {
    fn update(&mut self, name: &str, machine: &ReplicaMachine, ping_interval: Option<Duration>) {
        self.remove(name);
        if let Some(primary) = machine.primary() {
            if primary.fault().is_some_and(|fault| fault.prevents_writes()) {
                self.unwritable.insert(name.to_owned());
            }
            if primary.switchover.is_active() {
                self.switching.insert(name.to_owned());
            }
        }
        self.ping_intervals.extend(ping_interval.map(|interval| (name.to_owned(), interval)));
    }

    fn remove(&mut self, name: &str) {
        self.unwritable.remove(name);
        self.switching.remove(name);
        self.ping_intervals.remove(name);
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
    groups: &'a mut BTreeMap<String, ReplicaMachine>,
    migrations: &'a mut BTreeMap<u64, MigrationMachine>,
    cleanups: &'a mut BTreeMap<String, ShardCleanup>,
    node_calls: &'a mut NodeCalls,
    index: &'a mut GroupIndex,
    wakeups: &'a mut Wakeups,
}

impl ReplicationDriver {
    /// Returns the commands due at `now`, and the latest time at which to poll again.
    ///
    /// Before it executes the commands, the caller must make the current routing entries visible to
    /// the host's writers, and also the [`ReplicationDriver::ack_rule`] of each group that has been
    /// [`stepped`](ReplicationDriver::stepped). A command may read the position or wait for the
    /// writes in flight, and relies on all later writes using the new values.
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
        self.update_migrations();
        let is_node_due = self.wakeups.take_is_node_due(now);
        if is_node_due {
            self.update_groups();
        }
        let due = self.wakeups.take_due_groups(now, self.groups.keys());
        due.iter().for_each(|name| self.forget_ended_term(name));

        let mut poll = self.start_poll(now, writes);
        due.iter().for_each(|name| poll.step_group(name));
        poll.step_migrations();
        let is_closing = |name: &String| {
            poll.registration.host(Some(name)).is_some_and(|host| host.closing.is_some())
        };
        if is_node_due
            || due.iter().any(is_closing)
            || poll.registration.has_new_errors(&poll.context)
        {
            poll.step_registration();
        }
        poll.make_node_calls();
        let PollContext { mut commands, promise_requests, wake, .. } = poll.context;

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
        writes: &'a dyn WritePath,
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
            writes,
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
            awaited: Vec::new(),
        };
        Poll {
            context,
            row: self.registration.own_row(&self.name, table),
            session,
            registration: &mut self.registration,
            groups: &mut self.groups,
            migrations: &mut self.migrations,
            cleanups: &mut self.cleanups,
            node_calls: &mut self.node_calls,
            index: &mut self.index,
            wakeups: &mut self.wakeups,
        }
    }

    /// Creates the replicas' state machines that the table requires, and discards those that are
    /// done.
    fn update_groups(&mut self) {
        let done = self.groups.iter().filter(|(_, machine)| machine.is_done);
        for name in Vec::from_iter(done.map(|(name, _)| name.clone())) {
            self.remove_group(&name);
        }
        let table = &self.table;
        self.source_epochs.retain(|id, _| table.migrations.contains_key(id));
        let is_primary = |group: GroupId| {
            let machine = self.groups.get(table.group_name(group));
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
                if !self.groups.contains_key(name) && self.registration.host(Some(name)).is_some() {
                    self.groups.insert(name.clone(), ReplicaMachine::new(name));
                    self.wakeups.wake_group(name);
                }
            }
        }
    }

    pub(super) fn remove_group(&mut self, name: &str) {
        self.groups.remove(name);
        self.calls.forget_group(name);
        self.node_calls.reports.set(name, None);
        self.index.remove(name);
        self.wakeups.sleep(name, None, &[]);
    }

    /// Discards what only a primary needs, so that the next term does not start with it.
    fn forget_ended_term(&mut self, name: &str) {
        if self.primary_epoch(name).is_none()
            && let Some(group) = self.table.group(name)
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
            let source = self.groups.get(table.group_name(row.group()));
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
    pub(super) fn step_group(&mut self, name: &str) {
        let (Some(machine), Some(host)) =
            (self.groups.get_mut(name), self.registration.host(Some(name)))
        else {
            return;
        };
        let context = &mut self.context;
        context.select_host(host, self.row, self.session);
        context.lane = CallLane::Group(name.to_owned());
        context.switchovers = self.index.switching.len();
        context.awaited.clear();
        machine.step(context);
        self.node_calls.reports.set(name, machine.next_report(context));
        step_cleanup(self.cleanups, name, machine.primary_epoch(), context);
        self.index.update(name, machine, context.ping_interval.take());
        self.wakeups.sleep(name, context.wake.take(), &context.awaited);
        // Other work, such as unregistering the node, may be waiting until the machine is gone.
        if machine.is_done {
            self.wakeups.wake_node();
        }
    }

    fn step_migrations(&mut self) {
        let context = &mut self.context;
        let Some(host) = self.registration.host(None) else { return };
        context.select_host(host, self.row, self.session);
        for (id, machine) in &mut *self.migrations {
            context.lane = CallLane::Migration(*id);
            if context.can_call(&machine.pacer) {
                let source = self.groups.get(context.table.group_name(machine.group));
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
                Some(group) => self.groups.get(group).is_none_or(|machine| machine.has_stopped),
                None => {
                    self.groups.values().all(|machine| machine.has_stopped)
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
        for group in calls.reports.send(self.registration.spec.process.id, context) {
            if let Some(machine) = self.groups.get_mut(&group) {
                machine.sampler.on_sent();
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
