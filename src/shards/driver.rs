//! [`ShardDriver`]: a node's copy of the routing table, and the state machines that act on it.
//!
//! A *group* is a set of replicas that store the same shards. The driver does no I/O: it returns
//! commands for the node to execute, and a *call* is a command whose result it expects back. For
//! example, a `Refresh` call updates the local table with a linearizable read.
//!
//! Before its cutover, a migration *fences* its shards, which here means that it blocks writes to
//! them. The host *parks* those writes: it holds them, and retries them when the driver issues
//! `Unpark`.
//!
//! A node has one `ReplicaMachine` per replica, and one `MigrationMachine` per shard migration out
//! of a group whose primary it is.

use std::collections::{BTreeMap, BTreeSet};

use super::command::{CallId, CallResult, DriverCommand, HostCall};
use super::failover::ReplicaMachine;
use super::migration::MigrationMachine;
use super::options::ShardOptions;
use crate::base::mutant::mutant;
use crate::base::text::truncated;
use crate::base::{Error, Result, SessionId, Status, Token};
use crate::ledger::routes::{
    GroupRow, MISSING_MAX, Migration, MigrationKind, MigrationStep, NOTE_MAX, PrimaryOp,
    RECOVERY_REVISIONS, RetainedData, RouteOutcome, RoutePage, RouteTable, ShardRange,
};

/// Backoff after a failed table read or `Unpark` call.
const READ_RETRY_US: u64 = 50_000;
/// Backoff after a failed registration.
const REGISTER_RETRY_US: u64 = 2_000_000;
/// Minimum interval between successful registrations.
const REGISTER_INTERVAL_US: u64 = 200_000;
/// A call counts as failed once it has overrun its own timeout by this much.
const CALL_TIMEOUT_MARGIN_US: u64 = 1_000_000;

/// A group's primary: the holder of the group's lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupPrimary {
    /// Name of the node.
    pub node: String,
    /// The primary's epoch, which is the lock's fencing token.
    pub epoch: Token,
}

/// The recipient of a pending call's result.
#[derive(Clone, Debug)]
enum CallOwner {
    Table,
    Registration,
    Group(String),
    Migration(u64),
    /// The `Unpark` call for this migration.
    Parked(u64),
}

#[derive(Debug)]
struct PendingCall {
    owner: CallOwner,
    /// Deadline after which the call counts as failed.
    deadline_us: u64,
}

/// Shards that a migration has fenced, tracked until their parked requests have been retried.
#[derive(Debug)]
struct ParkedShards {
    ranges: Vec<ShardRange>,
    /// True if requests may have been parked since the last `Unpark` call was issued.
    needs_unpark: bool,
    pacer: CallPacer<()>,
}

/// Flow control for a state machine: at most one call in flight, and no new call until the local
/// table reflects the machine's last change. `K` identifies the kind of call.
#[derive(Debug)]
pub(super) struct CallPacer<K> {
    /// The call in flight. Its kind is `None` if the result is to be ignored.
    call: Option<(CallId, Option<K>)>,
    /// Revision that the local table must reach before the next call.
    pub(super) rev: u64,
    /// Earliest time of the next call.
    pub(super) retry_us: u64,
}

impl<K> Default for CallPacer<K> {
    fn default() -> CallPacer<K> {
        CallPacer { call: None, rev: 0, retry_us: 0 }
    }
}

impl<K> CallPacer<K> {
    /// Returns the kind of the call in flight.
    pub(super) fn kind(&self) -> Option<&K> {
        self.call.as_ref().and_then(|(_, kind)| kind.as_ref())
    }

    /// Completes a call. Returns its kind, unless the result is to be ignored.
    pub(super) fn complete(&mut self, call: CallId) -> Option<K> {
        self.call.take_if(|(id, _)| *id == call).and_then(|(_, kind)| kind)
    }

    /// Ignores the result of the call in flight. The next call still waits for it to complete.
    pub(super) fn ignore_result(&mut self) {
        if let Some((_, kind)) = &mut self.call {
            *kind = None;
        }
    }
}

/// Context of one poll: the state that the machines read, and the commands that they issue.
pub(super) struct PollContext<'a> {
    pub(super) name: &'a str,
    pub(super) options: &'a ShardOptions,
    pub(super) table: &'a RouteTable,
    pub(super) primaries: &'a BTreeMap<String, GroupPrimary>,
    pub(super) now_us: u64,
    /// Local estimate of the ledger clock.
    pub(super) clock_ms: u64,
    /// Number of switchovers in progress on this node.
    pub(super) switchovers: usize,
    pub(super) commands: Vec<DriverCommand>,
    /// The state machine that is currently running.
    owner: CallOwner,
    calls: &'a mut BTreeMap<CallId, PendingCall>,
    last_call: &'a mut CallId,
    /// ID of the last successful `Refresh` call.
    last_refresh: CallId,
    /// True if a state machine is waiting for a `Refresh`.
    needs_refresh: bool,
    /// Earliest wake-up time that any state machine has requested.
    wake_us: u64,
}

impl PollContext<'_> {
    /// Returns whether a machine may issue a call now. Schedules a wake-up if it is backing off.
    pub(super) fn can_call<K>(&mut self, pacer: &CallPacer<K>) -> bool {
        if pacer.retry_us > self.now_us {
            self.wake_at(pacer.retry_us);
            return false;
        }
        pacer.call.is_none() && pacer.rev <= self.table.rev
    }

    /// Registers a call without a timeout and returns its ID.
    pub(super) fn call<K>(&mut self, pacer: &mut CallPacer<K>, kind: K) -> CallId {
        self.call_with_deadline(pacer, kind, u64::MAX)
    }

    /// Like [`PollContext::call`], for a call that must complete within `timeout_ms`.
    pub(super) fn call_with_timeout<K>(
        &mut self,
        pacer: &mut CallPacer<K>,
        kind: K,
        timeout_ms: u64,
    ) -> CallId {
        self.call_with_deadline(
            pacer,
            kind,
            self.now_us + timeout_ms * 1_000 + CALL_TIMEOUT_MARGIN_US,
        )
    }

    fn call_with_deadline<K>(
        &mut self,
        pacer: &mut CallPacer<K>,
        kind: K,
        deadline_us: u64,
    ) -> CallId {
        *self.last_call += 1;
        self.calls.insert(*self.last_call, PendingCall { owner: self.owner.clone(), deadline_us });
        pacer.call = Some((*self.last_call, Some(kind)));
        *self.last_call
    }

    pub(super) fn call_host<K>(&mut self, pacer: &mut CallPacer<K>, kind: K, call: HostCall) {
        let id = match call {
            HostCall::Lead { timeout_ms, .. } | HostCall::CopyFinish { timeout_ms, .. } => {
                self.call_with_timeout(pacer, kind, timeout_ms)
            }
            _ => self.call(pacer, kind),
        };
        self.commands.push(DriverCommand::Host(id, call));
    }

    pub(super) fn propose<K>(
        &mut self,
        pacer: &mut CallPacer<K>,
        kind: K,
        group: &str,
        epoch: Token,
        op: PrimaryOp,
    ) {
        let (call, group) = (self.call(pacer, kind), group.to_owned());
        self.commands.push(DriverCommand::Propose { call, group, epoch, op });
    }

    /// Returns whether a `Refresh` issued after `call` has succeeded. If not, requests one.
    pub(super) fn is_refreshed_after(&mut self, call: CallId) -> bool {
        let is_refreshed = self.last_refresh > call || mutant!("primary-uses-stale-table");
        self.needs_refresh |= !is_refreshed;
        is_refreshed
    }

    /// Requests a poll no later than `at_us`.
    pub(super) fn wake_at(&mut self, at_us: u64) {
        self.wake_us = self.wake_us.min(at_us);
    }

    /// Returns the number of groups whose primary is `node`.
    pub(super) fn primary_count(&self, node: &str) -> usize {
        self.primaries.values().filter(|primary| primary.node == node).count()
    }
}

/// The sharding state machine of one node. Call [`ShardDriver::poll`] after every input.
#[derive(Debug, Default)]
pub struct ShardDriver {
    name: String,
    options: ShardOptions,
    table: RouteTable,
    /// Ledger time in ms at the last table read, and the local time of that read in microseconds.
    /// `None` until the first read.
    clock: Option<(u64, u64)>,
    /// Primaries, by group name.
    primaries: BTreeMap<String, GroupPrimary>,
    groups: BTreeMap<String, ReplicaMachine>,
    /// Groups whose data this node has.
    stored_groups: BTreeSet<String>,
    migrations: BTreeMap<u64, MigrationMachine>,
    /// Shards that may have parked requests on this node, by migration ID.
    parked: BTreeMap<u64, ParkedShards>,
    /// Highest source epoch seen for each incoming migration.
    source_epochs: BTreeMap<u64, Token>,
    calls: BTreeMap<CallId, PendingCall>,
    last_call: CallId,
    /// The node's session; 0 while none is open.
    session: SessionId,
    /// Session under which this driver last registered the node.
    registered_session: SessionId,
    register_pacer: CallPacer<SessionId>,
    refresh_pacer: CallPacer<()>,
    /// ID of the last successful `Refresh` call.
    last_refresh: CallId,
}

impl ShardDriver {
    /// Creates the driver for the node `name`.
    pub fn new(name: &str, options: ShardOptions) -> ShardDriver {
        ShardDriver { name: name.to_owned(), options, ..ShardDriver::default() }
    }

    /// Sets the node's current session; 0 if none is open.
    pub fn set_session(&mut self, session: SessionId) {
        self.session = session;
    }

    /// Returns this node's copy of the table.
    pub fn table(&self) -> &RouteTable {
        &self.table
    }

    /// Estimates the ledger clock at local time `now_us`, in ms.
    pub fn clock_ms(&self, now_us: u64) -> u64 {
        let (clock_ms, read_us) = self.clock.unwrap_or((0, now_us));
        clock_ms + now_us.saturating_sub(read_us) / 1_000
    }

    /// Replaces the local table with one that was read at `now_us`. Ignores a table that is older
    /// than the current one.
    pub fn replace(&mut self, table: RouteTable, clock_ms: u64, now_us: u64) {
        if table.rev >= self.table.rev {
            let rev_delta = table.rev - self.table.rev;
            if self.table.rev != 0 && rev_delta > RECOVERY_REVISIONS / 2 {
                // A forced recovery advances the revision by `RECOVERY_REVISIONS`, so a jump this
                // large means that one happened since the last read. The recovered table may have
                // lost changes, so it must not cause data to be deleted. Checking `frozen` is not
                // enough: an operator may already have confirmed the table, which unfreezes it.
                self.groups.values_mut().for_each(ReplicaMachine::mark_table_suspect);
            }
            (self.table, self.clock) = (table, Some((clock_ms, now_us)));
        }
    }

    /// Applies a page of incremental changes. The page must start at or before the local table's
    /// revision, so that no change is missed. Ignores a page that is older than the local table.
    pub fn update(&mut self, page: RoutePage, now_us: u64) {
        if page.rev < self.table.rev {
            return;
        }
        for row in page.rows {
            self.table.put(row);
        }
        (self.table.rev, self.clock) = (page.rev, Some((page.clock_ms, now_us)));
    }

    /// Declares that the node has data for `group` from before it started. Call this only after the
    /// table has been read.
    ///
    /// The data is deleted if the group exists and no longer has a replica on this node. If the
    /// group does not exist, the data is kept, because it may belong to another ledger.
    pub fn add_stored_group(&mut self, group: &str) {
        self.groups.entry(group.to_owned()).or_insert_with(|| ReplicaMachine::new(group));
        self.stored_groups.insert(group.to_owned());
    }

    /// Sets a group's current primary; `None` if it has none.
    pub fn set_primary(&mut self, group: &str, primary: Option<GroupPrimary>) {
        match primary {
            Some(primary) => drop(self.primaries.insert(group.to_owned(), primary)),
            None => drop(self.primaries.remove(group)),
        }
    }

    /// Returns the primaries known to this node, by group name.
    pub fn primaries(&self) -> &BTreeMap<String, GroupPrimary> {
        &self.primaries
    }

    /// Returns a group's primary, if this node knows it.
    #[cfg(test)]
    pub fn primary(&self, group: &str) -> Option<&GroupPrimary> {
        self.primaries.get(group)
    }

    /// Records that this node has acquired a group's lease. The gate is still closed.
    pub fn on_elected(&mut self, group: &str, epoch: Token, now_us: u64) {
        if let Some(machine) = self.groups.get_mut(group) {
            machine.on_elected(epoch, self.last_call, now_us);
        }
    }

    /// Records that this node has lost a group's lease.
    pub fn on_lease_lost(&mut self, group: &str, epoch: Token) {
        if let Some(machine) = self.groups.get_mut(group) {
            machine.on_lease_lost(epoch);
        }
    }

    /// Returns this node's epoch as the group's primary, once the gate is open.
    #[cfg(test)]
    pub fn primary_epoch(&self, group: u32) -> Option<Token> {
        self.groups.get(self.table.group_name(group)).and_then(ReplicaMachine::primary_epoch)
    }

    /// Returns the group's *acknowledgement set*: the replicas that must have a write before the
    /// primary acknowledges it to the client. The set contains the in-sync replicas other than the
    /// primary. It also contains the replica, if any, that is being admitted to the in-sync set.
    /// Returns `None` if too few replicas are in sync to acknowledge any write.
    ///
    /// A writer calls this after its write has a log position, and again while it waits.
    pub fn ack_set(&self, group: &str) -> Option<Vec<String>> {
        let row = self.table.group(group)?;
        let machine = self.groups.get(group);
        // A newly elected primary is *preparing* until the host has applied and replicated its log.
        // It acknowledges no client writes during that time, so `min_in_sync` does not apply.
        let is_preparing = machine.is_some_and(ReplicaMachine::is_preparing);
        if row.in_sync() < row.min_in_sync as usize && !is_preparing {
            return None;
        }
        let admitting = machine.and_then(ReplicaMachine::admitting);
        let must_ack =
            |node: &str, in_sync: bool| node != self.name && (in_sync || admitting == Some(node));
        let replicas =
            row.replicas.iter().filter(|replica| must_ack(&replica.node, replica.in_sync));
        Some(replicas.map(|replica| replica.node.clone()).collect())
    }

    /// Checks whether this node, as the destination of migration `id`, may write a batch of copied
    /// data. `epoch` is the epoch of the source primary that sent the batch.
    ///
    /// The check and the write must be atomic. Until the batch is written, the caller must
    /// therefore not check another batch of the same migration or delete the shards' data.
    ///
    /// # Errors
    /// [`Status::Fenced`] if the migration no longer accepts data or the source has a newer
    /// primary. [`Status::Timeout`] if this node has not seen the migration yet, in which case
    /// retry.
    pub fn may_copy(&mut self, id: u64, epoch: Token) -> Result<()> {
        let table = &self.table;
        let fenced = |reason: &str| {
            Err(Error::new(
                Status::Fenced,
                format!("cannot accept data for migration {id}: {reason}"),
            ))
        };
        let Some(row) = table.migrations.get(&id) else {
            if table.last_migration_id() >= id {
                return fenced("it has finished");
            }
            return Err(Error::new(
                Status::Timeout,
                format!("this node has not seen migration {id} yet; retry"),
            ));
        };
        if !matches!(row.step, MigrationStep::Copy | MigrationStep::Fence) {
            return fenced("it has already cut over");
        }
        let primary = self.primaries.get(table.group_name(row.group()));
        let latest = self.source_epochs.entry(id).or_default();
        *latest = epoch.max(*latest).max(primary.map_or(Token(0), |primary| primary.epoch));
        if epoch < *latest && !mutant!("deposed-source-copies") {
            return fenced("the source group has a newer primary");
        }
        Ok(())
    }

    /// Delivers the result of a call.
    pub fn on_result(&mut self, call: CallId, result: CallResult, now_us: u64) {
        match self.calls.remove(&call).map(|call| call.owner) {
            Some(CallOwner::Table) => {
                self.refresh_pacer.complete(call);
                match result {
                    CallResult::Failed(_) => self.refresh_pacer.retry_us = now_us + READ_RETRY_US,
                    _ => self.last_refresh = call,
                }
            }
            Some(CallOwner::Registration) => {
                let session = self.register_pacer.complete(call).unwrap_or_default();
                if let CallResult::Proposed(RouteOutcome::Done { rev }) = result {
                    (self.registered_session, self.register_pacer.rev) = (session, rev);
                    self.register_pacer.retry_us = now_us + REGISTER_INTERVAL_US;
                } else {
                    self.register_pacer.retry_us = now_us + REGISTER_RETRY_US;
                }
            }
            Some(CallOwner::Group(name)) => {
                if let Some(machine) = self.groups.get_mut(&name) {
                    machine.on_result(call, result, now_us);
                }
            }
            Some(CallOwner::Migration(id)) => {
                if let Some(machine) = self.migrations.get_mut(&id) {
                    machine.on_result(call, result, now_us);
                }
            }
            Some(CallOwner::Parked(id)) => {
                if let Some(parked) = self.parked.get_mut(&id) {
                    parked.pacer.complete(call);
                    if let CallResult::Failed(_) = result {
                        (parked.needs_unpark, parked.pacer.retry_us) =
                            (true, now_us + READ_RETRY_US);
                    } else if !parked.needs_unpark {
                        self.parked.remove(&id);
                    }
                }
            }
            None => {}
        }
    }

    /// Returns the commands due at `now_us`, and the latest time at which to poll again.
    ///
    /// Before it executes the commands, the caller must make the current routing entries and
    /// acknowledgement sets ([`ShardDriver::ack_set`]) visible to the host's writers. A command may
    /// wait for the writes in flight, and relies on all later writes using the new values.
    pub fn poll(&mut self, now_us: u64) -> (Vec<DriverCommand>, u64) {
        let overdue = self.calls.iter().filter(|(_, call)| call.deadline_us <= now_us);
        for call in overdue.map(|(id, _)| *id).collect::<Vec<_>>() {
            let error = Error::new(Status::Timeout, "the host callback timed out");
            self.on_result(call, CallResult::Failed(error), now_us);
        }
        if self.table.settings.frozen {
            self.groups.values_mut().for_each(ReplicaMachine::mark_table_suspect);
            let overdue_us = self.calls.values().map(|call| call.deadline_us).min();
            return (Vec::new(), overdue_us.unwrap_or(u64::MAX));
        }
        let table = &self.table;
        let dropping = self.groups.iter().filter(|(_, machine)| machine.is_dropping());
        dropping.for_each(|(name, _)| _ = self.stored_groups.remove(name));
        self.groups.retain(|_, machine| !machine.is_done());
        self.migrations.retain(|_, machine| !machine.is_done());
        self.source_epochs.retain(|id, _| table.migrations.contains_key(id));
        for group in table.groups_of(&self.name) {
            if !self.groups.contains_key(&group.name) {
                self.groups.insert(group.name.clone(), ReplicaMachine::new(&group.name));
            }
        }
        if self.registered_session == self.session && self.session.0 != 0 {
            // A replica that is in sync under the current session has the group's data. Remember
            // that, so that a registration under a later session does not report the data as
            // missing.
            let has_data = |group: &&GroupRow| {
                let local = group.replica(&self.name);
                local.is_some_and(|replica| replica.in_sync && replica.session == self.session)
            };
            let groups = table.groups_of(&self.name).filter(has_data);
            self.stored_groups.extend(groups.map(|group| group.name.clone()));
        }
        let clock_ms = self.clock_ms(now_us);
        let mut context = PollContext {
            name: &self.name,
            options: &self.options,
            table,
            primaries: &self.primaries,
            now_us,
            clock_ms,
            switchovers: self.groups.values().filter(|machine| machine.is_switching_over()).count(),
            commands: Vec::new(),
            owner: CallOwner::Table,
            calls: &mut self.calls,
            last_call: &mut self.last_call,
            last_refresh: self.last_refresh,
            needs_refresh: false,
            wake_us: u64::MAX,
        };
        for (name, machine) in &mut self.groups {
            context.owner = CallOwner::Group(name.clone());
            if context.can_call(&machine.pacer) {
                machine.step(&mut context);
            }
        }
        let epoch_of = |group: u32| self.groups.get(table.group_name(group))?.primary_epoch();
        for row in table.migrations.values() {
            if let MigrationKind::Shards { from, .. } = row.kind
                && let Some(epoch) = epoch_of(from)
            {
                self.migrations.entry(row.id).or_insert_with(|| MigrationMachine::new(row, epoch));
            }
        }
        for (id, machine) in &mut self.migrations {
            context.owner = CallOwner::Migration(*id);
            if context.can_call(&machine.pacer) {
                machine.step(epoch_of(machine.group), &mut context);
            }
        }
        let is_fenced = |row: &Migration| row.step == MigrationStep::Fence;
        for row in table.migrations.values().filter(|row| is_fenced(row)) {
            // Only replicas of the source group park requests.
            if self.groups.contains_key(table.group_name(row.group())) {
                let parked = self.parked.entry(row.id).or_insert_with(|| ParkedShards {
                    ranges: row.ranges().to_vec(),
                    needs_unpark: true,
                    pacer: CallPacer::default(),
                });
                parked.needs_unpark = true;
            }
        }
        for (id, parked) in &mut self.parked {
            context.owner = CallOwner::Parked(*id);
            if !table.migrations.get(id).is_some_and(is_fenced) && context.can_call(&parked.pacer) {
                parked.needs_unpark = false;
                let call = HostCall::Unpark { ranges: parked.ranges.clone() };
                context.call_host(&mut parked.pacer, (), call);
            }
        }
        if self.session.0 != 0 && self.clock.is_some() && context.can_call(&self.register_pacer) {
            let node = table.nodes.get(&self.name);
            let local = table.groups_of(&self.name).flat_map(|group| &group.replicas);
            let mut local = local.filter(|replica| replica.node == self.name);
            let is_registered = self.registered_session == self.session
                && node.is_some_and(|node| node.session == self.session)
                && local.all(|replica| replica.session == self.session);
            // This node may have been removed from a group and then added again. Registering
            // activates the new replica, so wait until the old replica's data has been deleted.
            let is_dropping =
                |machine: &ReplicaMachine| machine.is_dropping_previous_replica(&self.name, table);
            if !is_registered && !self.groups.values().any(is_dropping) {
                context.owner = CallOwner::Registration;
                let call = context.call(&mut self.register_pacer, self.session);
                let is_missing = |group: &&GroupRow| {
                    let is_in_sync =
                        group.replica(&self.name).is_some_and(|replica| replica.in_sync);
                    is_in_sync && !self.stored_groups.contains(&group.name)
                };
                let missing = table.groups_of(&self.name).filter(is_missing);
                let missing: Vec<u32> = missing.map(|group| group.number).collect();
                let data = if missing.len() > MISSING_MAX {
                    RetainedData::Nothing
                } else {
                    RetainedData::AllExcept(missing)
                };
                context.commands.push(DriverCommand::Register { call, seen_rev: table.rev, data });
            }
        }
        if context.needs_refresh && context.can_call(&self.refresh_pacer) {
            context.owner = CallOwner::Table;
            let call = context.call(&mut self.refresh_pacer, ());
            context.commands.push(DriverCommand::Refresh(call));
        }
        let (commands, wake_us) = (context.commands, context.wake_us);
        let overdue_us = self.calls.values().map(|call| call.deadline_us).min();
        (commands, wake_us.min(overdue_us.unwrap_or(u64::MAX)))
    }
}

/// Truncates a note to [`NOTE_MAX`] bytes.
pub(super) fn truncate_note(mut note: String) -> String {
    note.truncate(truncated(&note, NOTE_MAX).len());
    note
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::routes::{GroupReplica, RouteRow, RouteSettings};

    fn table(rev: u64, frozen: bool, replica: &str) -> RouteTable {
        let mut table = RouteTable::default();
        let settings = RouteSettings { shards: 4, frozen, ..RouteSettings::default() };
        table.put(RouteRow::Settings(settings));
        let replica = GroupReplica { node: replica.into(), session: SessionId(1), in_sync: true };
        table.put(RouteRow::Group(GroupRow {
            number: 1,
            name: "g1".into(),
            replicas: vec![replica],
            size: 1,
            min_in_sync: 1,
            ..GroupRow::default()
        }));
        table.rev = rev;
        table
    }

    // I-24.
    #[test]
    fn recovered_table_does_not_delete_group_data() {
        for (rev, frozen) in [(2, true), (2 + RECOVERY_REVISIONS, false), (2, false)] {
            let was_recovered = frozen || rev > 2;
            let mut driver = ShardDriver::new("n1", ShardOptions::default());
            driver.replace(table(1, false, "n1"), 0, 0);
            let is_campaign = |c: &DriverCommand| matches!(c, DriverCommand::Campaign { .. });
            assert!(driver.poll(1).0.iter().any(is_campaign));
            driver.replace(table(rev, frozen, "n2"), 0, 0);
            let is_drop =
                |c: &DriverCommand| matches!(c, DriverCommand::Host(_, HostCall::DropGroup { .. }));
            assert_eq!(driver.poll(2).0.iter().any(is_drop), !was_recovered);
            driver.replace(table(rev + 1, false, "n2"), 0, 0);
            assert!(!driver.poll(3).0.iter().any(is_drop), "no later or repeated deletion");
        }
    }
}
