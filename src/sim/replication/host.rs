//! Model of the host database: its callbacks, and one replicated log per group. The callbacks are
//! invoked by the shard driver.
//!
//! A replica whose log has diverged from the primary's log either truncates its own log or
//! resynchronizes in full. Replication is always asynchronous; the group's mode decides only when a
//! write is acknowledged.

use std::collections::{BTreeMap, VecDeque};

use super::cluster::{Cluster, SHARDS};
use super::process::Pid;
use super::tree::EntryId;
use crate::base::{Error, LocalTime, Rng, Status, Token};
use crate::ledger::replication::{GroupRow, LogPosition, ReplicaId, ReplicaPosition};
use crate::replication::{CallId, CallResult, HostCall, HostReport, Upstream};

/// Name under which a server stores data that belongs to no group.
pub const OWN_DATA: &str = "own";
const MESSAGE_DELAY_MAX_US: u64 = 600;
const LINK_CHECK_INTERVAL_US: u64 = 250_000;

/// The last client write to each shard; 0 if the shard has no data.
pub type ShardData = [EntryId; SHARDS as usize];

/// A log record. Its offset is its depth in the tree of records.
#[derive(Clone, Copy, Debug, Default)]
pub struct Record {
    pub epoch: u64,
    pub written_us: u64,
    /// The data after the record has been applied.
    pub shards: ShardData,
}

/// A group's data on a disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disk {
    /// The last record; 0 if there is none.
    pub head: EntryId,
    pub is_resyncing: bool,
    /// True if the host has lost track of its offset.
    pub is_unknown: bool,
}

/// A replica's connection to its primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    machine: usize,
    epoch: Token,
    replica_id: ReplicaId,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HostRole {
    #[default]
    Detached,
    Replica(Connection),
    Primary(Token),
}

/// A host's replication state for one group.
#[derive(Debug, Default)]
pub struct HostGroup {
    pub role: HostRole,
    /// On the primary, the offset that each replica has confirmed.
    confirmed: BTreeMap<ReplicaId, u64>,
    /// On the primary, the offset and ID of each client write that a majority of the replicas has
    /// yet to confirm, as with Redis's `WAIT`. The writes keep waiting after the lease has expired.
    pub waiting: VecDeque<(u64, EntryId)>,
    /// The replicas of which a majority is counted.
    members: Vec<String>,
    /// A full resynchronization completes with the first message from the primary that arrives at
    /// or after this time.
    resynced_us: u64,
    /// If set, the next `position` call finds that the running host has lost records.
    pub rolls_back: bool,
    /// True once a replica has read the end of its stream, or was refused one.
    pub is_link_closed: bool,
    /// True while a timer checks a replica's link.
    pub is_watching_link: bool,
}

impl HostGroup {
    /// Lets a primary follow the membership of its own epoch, but not that of a later one.
    pub fn update_members(&mut self, row: &GroupRow) {
        if let HostRole::Primary(epoch) = self.role
            && (row.epoch() <= Some(epoch) || self.members.is_empty())
        {
            self.members = row.replica_names();
        }
    }
}

/// How a callback misbehaves.
#[derive(Clone, Copy, Debug)]
pub enum CallbackFault {
    Fail,
    Again,
    /// The callback waits for this many microseconds, and then takes effect and returns.
    Slow(u64),
    /// The callback takes effect at once, and returns after this many microseconds.
    LateReturn(u64),
    /// The callback takes effect, and then fails.
    FailAfterEffect,
}

/// How a machine's storage fails. The `position` callback keeps answering from memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageFault {
    Hung,
    Full,
}

/// Parameters of the host model.
#[derive(Clone, Copy, Debug)]
pub struct HostParams {
    /// Maximum time for a write to reach the log.
    pub write_us: u64,
    /// Time to copy the existing data of a migration.
    pub copy_us: u64,
    /// Interval between copy batches.
    pub batch_us: u64,
    /// Constant extra delay of each copy batch. It models writes that outpace the shard copy.
    pub copy_lag_us: u64,
    /// If set, an idle primary writes a keep-alive record every second.
    pub writes_keep_alives: bool,
    /// If set, replicas report the state of their link.
    pub reports_link: bool,
    /// If set, hosts report a record as applied this long after it was written.
    pub apply_delay_us: Option<u64>,
}

impl Default for HostParams {
    fn default() -> HostParams {
        HostParams {
            write_us: 300,
            copy_us: 200_000,
            batch_us: 40_000,
            copy_lag_us: 0,
            writes_keep_alives: false,
            reports_link: false,
            apply_delay_us: None,
        }
    }
}

pub fn failure(status: Status) -> CallResult {
    CallResult::Failed(Error::new(status, "simulated failure"))
}

impl Cluster {
    pub fn disk(&self, machine: usize, group: &str) -> Disk {
        self.machines[machine].disks.get(group).copied().unwrap_or_default()
    }

    pub fn data(&self, machine: usize, group: &str) -> ShardData {
        self.records[self.disk(machine, group).head].shards
    }

    pub fn set_disk(&mut self, machine: usize, group: &str, disk: Disk) {
        self.needs_check = true;
        self.machines[machine].disks.insert(group.to_owned(), disk);
    }

    /// Replaces a disk with `disk`, which may lack some of the old disk's records.
    pub fn replace_disk(&mut self, machine: usize, group: &str, disk: Disk) {
        self.checks.record_destruction(self.data(machine, group), self.records[disk.head].shards);
        self.set_disk(machine, group, disk);
    }

    /// Discards the records that were written to a disk after `time_us`.
    pub fn roll_back_disk(&mut self, machine: usize, group: &str, time_us: u64) {
        let disk = self.disk(machine, group);
        let head = self.records.iter(disk.head).find(|id| self.records[*id].written_us <= time_us);
        if head != Some(disk.head) {
            self.checks.damaged_groups.insert(group.to_owned());
            self.replace_disk(machine, group, Disk { head: head.unwrap_or(0), ..disk });
        }
    }

    pub fn host(&mut self, pid: Pid, group: &str) -> &mut HostGroup {
        self.process_mut(pid).unwrap().hosts.entry(group.to_owned()).or_default()
    }

    pub fn role(&self, pid: Pid, group: &str) -> HostRole {
        let host = self.process(pid).and_then(|process| process.hosts.get(group));
        host.map_or(HostRole::Detached, |host| host.role)
    }

    pub fn log_position(&self, head: EntryId) -> LogPosition {
        LogPosition { epoch: self.records[head].epoch, offset: self.records.depth(head) }
    }

    pub fn position(&self, machine: usize, group: &str) -> ReplicaPosition {
        match self.disk(machine, group) {
            Disk { is_resyncing: true, .. } => ReplicaPosition::Resyncing,
            Disk { is_unknown: true, head, .. } => {
                // Only some hosts know their epoch.
                let epoch = Some(self.records[head].epoch).filter(|_| machine.is_multiple_of(2));
                ReplicaPosition::Unknown { epoch: epoch.filter(|_| head != 0) }
            }
            Disk { head: 0, .. } => ReplicaPosition::Empty,
            Disk { head, .. } => ReplicaPosition::At(self.log_position(head)),
        }
    }

    /// Sends a message between hosts. It is dropped if either host is partitioned.
    pub fn send(
        &mut self,
        (from, to): (Pid, Pid),
        extra_delay_us: u64,
        action: impl FnOnce(&mut Cluster) + 'static,
    ) {
        let delay_us = self.random_between(50, MESSAGE_DELAY_MAX_US) + extra_delay_us;
        let is_cut = |pid: Pid| self.machines[pid.machine].host_partition_until_us > self.now_us;
        if !is_cut(from) && !is_cut(to) {
            self.schedule_on(to, delay_us, action);
        }
    }

    /// Schedules an action that needs the machine's storage, and so waits while that is hung.
    pub fn schedule_on_storage(
        &mut self,
        pid: Pid,
        delay_us: u64,
        action: impl FnOnce(&mut Cluster) + 'static,
    ) {
        self.schedule_on(pid, delay_us, move |c| match c.machines[pid.machine].storage_fault {
            Some(StorageFault::Hung) => c.schedule_on_storage(pid, 500_000, action),
            _ => action(c),
        });
    }

    // ---- callbacks -----------------------------------------------------------------------------

    pub fn call_host(&mut self, pid: Pid, call: CallId, host_call: HostCall) {
        let name = host_call.name_and_group().0;
        let fault = self.machines[pid.machine].callback_faults.get(name).copied();
        let fault = match (self.machines[pid.machine].storage_fault, name) {
            (Some(StorageFault::Full), "promote") => Some(CallbackFault::Fail),
            (Some(StorageFault::Hung), "promote" | "follow") => {
                return self
                    .schedule_on_storage(pid, 0, move |c| c.call_host(pid, call, host_call));
            }
            _ => fault,
        };
        let fault = fault.or_else(|| self.random_callback_fault(&host_call));
        let extra_us = if let Some(CallbackFault::Slow(slow_us)) = fault { slow_us } else { 0 };
        let wait_us = self.random_between(10, 500) + extra_us;
        self.schedule_on(pid, wait_us, move |c| {
            if let (None, HostCall::Position { group }) = (fault, &host_call) {
                c.lose_records(pid, group.as_deref().unwrap_or_default());
            }
            let result = match fault {
                Some(CallbackFault::Fail) => failure(Status::ServiceFailed),
                Some(CallbackFault::Again) => failure(Status::Again),
                _ => c.run_callback(pid, host_call),
            };
            match fault {
                Some(CallbackFault::LateReturn(late_us)) => {
                    c.schedule_on(pid, late_us, move |c| c.complete_call(pid, call, result));
                }
                Some(CallbackFault::FailAfterEffect) => {
                    c.complete_call(pid, call, failure(Status::ServiceFailed));
                }
                _ => c.complete_call(pid, call, result),
            }
        });
    }

    fn random_callback_fault(&mut self, call: &HostCall) -> Option<CallbackFault> {
        let is_frequent = matches!(call, HostCall::Position { .. } | HostCall::CopyPoll(_));
        let one_in = if is_frequent { 300 } else { 12 };
        if !self.is_injecting_faults || self.rng.below(one_in) != 0 {
            return None;
        }
        // Some delays exceed the callback timeout.
        let max_us = 1 << self.random_between(14, 25);
        let delay_us = self.random_between(0, max_us);
        Some(match self.rng.below(5) {
            0 => CallbackFault::Fail,
            1 => CallbackFault::Again,
            2 => CallbackFault::Slow(delay_us),
            3 => CallbackFault::LateReturn(delay_us),
            _ => CallbackFault::FailAfterEffect,
        })
    }

    fn run_callback(&mut self, pid: Pid, call: HostCall) -> CallResult {
        match call {
            HostCall::Position { group } => {
                let group = group.unwrap_or_default();
                let position = self.read_position(pid, &group);
                let applied = self.applied_offset(pid.machine, &group);
                return CallResult::Position(HostReport { applied, ..position.into() });
            }
            HostCall::Follow { group, primary, epoch } => {
                self.follow(pid, group, primary, epoch.unwrap_or_default())
            }
            HostCall::Promote { group, epoch } => {
                if self.role(pid, &group) != HostRole::Primary(epoch) {
                    self.set_role(pid, &group, HostRole::Primary(epoch));
                    self.append(pid, &group, |_| {});
                    self.checks.initial_data.insert(epoch, self.data(pid.machine, &group));
                }
            }
            HostCall::CopyBegin(copy) => self.begin_copy(pid, copy),
            HostCall::CopyPoll(copy) => return self.poll_copy(pid, copy.id),
            HostCall::CopyFinish { copy, offset } => return self.finish_copy(pid, copy.id, offset),
            HostCall::CopyEnd(copy, _) => {
                self.process_mut(pid).unwrap().copies.remove(&copy.id);
            }
            HostCall::DropShards { group, ranges } => {
                if !matches!(self.role(pid, &group), HostRole::Primary(_)) {
                    return failure(Status::NotHolder);
                }
                let shards = ranges.iter().flat_map(|range| range.shards());
                self.append(pid, &group, |data| shards.for_each(|shard| data[shard as usize] = 0));
            }
            HostCall::DropGroup { group } => {
                assert_eq!(self.role(pid, &group), HostRole::Detached, "{group} is in use");
                self.machines[pid.machine].disks.remove(&group);
                self.needs_check = true;
            }
            HostCall::Load => {}
        }
        CallResult::Done
    }

    fn applied_offset(&self, machine: usize, group: &str) -> Option<u64> {
        let until_us = self.now_us.saturating_sub(self.host_params.apply_delay_us?);
        let mut records = self.records.iter(self.disk(machine, group).head);
        let last = records.find(|id| self.records[*id].written_us <= until_us);
        Some(last.map_or(0, |id| self.records.depth(id)))
    }

    fn read_position(&mut self, pid: Pid, group: &str) -> ReplicaPosition {
        if group.is_empty() {
            let has_data = self.machines[pid.machine].disks.values().any(|disk| disk.head != 0);
            return if has_data {
                ReplicaPosition::Unknown { epoch: None }
            } else {
                ReplicaPosition::Empty
            };
        }
        // The shard driver polls the position periodically, so this call also serves as the timer
        // for retransmissions.
        self.replicate(pid, group);
        self.check_link(pid, group);
        self.watch_link(pid, group);
        self.position(pid.machine, group)
    }

    /// Keeps checking a replica's link. A host cannot rely on the rate of `position` for that.
    fn watch_link(&mut self, pid: Pid, group: &str) {
        if !self.host_params.reports_link
            || !matches!(self.role(pid, group), HostRole::Replica(_))
            || std::mem::replace(&mut self.host(pid, group).is_watching_link, true)
        {
            return;
        }
        let group = group.to_owned();
        self.schedule_on(pid, LINK_CHECK_INTERVAL_US, move |c| {
            c.host(pid, &group).is_watching_link = false;
            if matches!(c.role(pid, &group), HostRole::Replica(_)) {
                c.check_link(pid, &group);
                c.watch_link(pid, &group);
                c.poll(pid);
            }
        });
    }

    /// Writes a keep-alive record or reports the link, if the host does that.
    fn check_link(&mut self, pid: Pid, group: &str) {
        match self.role(pid, group) {
            HostRole::Primary(_) if self.host_params.writes_keep_alives => {
                let idle_us =
                    self.now_us - self.records[self.disk(pid.machine, group).head].written_us;
                if idle_us >= 1_000_000 && self.machines[pid.machine].storage_fault.is_none() {
                    self.append(pid, group, |_| {});
                }
            }
            HostRole::Replica(connection) if self.host_params.reports_link => {
                let is_reachable = |machine: &usize| {
                    self.machines[*machine].host_partition_until_us <= self.now_us
                };
                let is_up = [pid.machine, connection.machine].iter().all(is_reachable)
                    && !self.host(pid, group).is_link_closed;
                let now = LocalTime::from_micros(self.local_us(pid));
                self.process_mut(pid).unwrap().driver.set_link(group, is_up, now);
            }
            _ => {}
        }
    }

    /// Ends the streams of a process that has exited, after the records that it has sent.
    pub fn close_links(&mut self, exited: Pid) {
        let mut links = Vec::new();
        for process in self.machines.iter().filter_map(|machine| machine.process.as_ref()) {
            for (group, host) in &process.hosts {
                if matches!(host.role, HostRole::Replica(link) if link.machine == exited.machine) {
                    links.push((process.pid, group.clone()));
                }
            }
        }
        links.into_iter().for_each(|(pid, group)| self.close_link(pid, group));
    }

    fn close_link(&mut self, pid: Pid, group: String) {
        let role = self.role(pid, &group);
        let delay_us = self.machines[pid.machine].replication_lag_us + MESSAGE_DELAY_MAX_US + 1;
        self.schedule_on(pid, delay_us, move |c| {
            if c.role(pid, &group) == role && c.host_params.reports_link {
                c.host(pid, &group).is_link_closed = true;
                c.check_link(pid, &group);
                c.poll(pid);
            }
        });
    }

    /// Makes a running host lose records, if that fault is pending. The shard driver can detect a
    /// loss only if the `position` callback shows it. This function therefore truncates the log to
    /// below the last reported position, just before the driver calls `position`.
    fn lose_records(&mut self, pid: Pid, group: &str) {
        let (process, role) = (self.process(pid).unwrap(), self.role(pid, group));
        let is_pending = process.hosts.get(group).is_some_and(|host| host.rolls_back);
        let is_member = |row: &&GroupRow| {
            row.replica(&process.name)
                .is_some_and(|replica| replica.session == Some(process.session))
        };
        // Skip the fault during a shard copy. The `position` call may then come from the migration,
        // in which case the replica's state machine would not see the loss.
        if !is_pending || role == HostRole::Detached || !process.copies.is_empty() {
            return;
        }
        let row = self.table.group(group).filter(is_member);
        let reported = row.and_then(|row| self.progress(row).position(&process.name)?.log());
        let Some(reported) = reported else { return };
        let mut records = self.records.iter(self.disk(pid.machine, group).head);
        let head = records.find(|id| self.log_position(*id) < reported).unwrap_or(0);
        drop(records);
        self.checks.damaged_groups.insert(group.to_owned());
        self.replace_disk(pid.machine, group, Disk { head, ..self.disk(pid.machine, group) });
        self.host(pid, group).rolls_back = false;
        if matches!(role, HostRole::Primary(_)) {
            // Stop acting as primary. Otherwise the host would write new records at the offsets of
            // the lost records.
            self.set_role(pid, group, HostRole::Detached);
        }
    }

    fn set_role(&mut self, pid: Pid, group: &str, role: HostRole) {
        *self.host(pid, group) = HostGroup { role, ..HostGroup::default() };
    }

    fn follow(&mut self, pid: Pid, group: String, primary: Option<Upstream>, epoch: Token) {
        let Some(primary) = primary else { return self.set_role(pid, &group, HostRole::Detached) };
        let is_promoted = self.checks.promotions.contains(&epoch);
        assert!(is_promoted, "followed {primary:?} before its promotion in epoch {epoch}");
        let (machine, replica_id) = (primary.address.parse().unwrap(), primary.replica_id);
        let connection = Connection { machine, epoch, replica_id: ReplicaId(replica_id) };
        self.set_role(pid, &group, HostRole::Replica(connection));
        match self.pid(machine) {
            Some(primary) if self.role(primary, &group) == HostRole::Primary(epoch) => {
                self.send((pid, primary), 0, move |c| c.replicate(primary, &group));
            }
            _ => self.close_link(pid, group),
        }
    }

    // ---- replication ---------------------------------------------------------------------------

    /// Appends a record on a group's primary. Returns its offset.
    pub fn append(&mut self, pid: Pid, group: &str, change: impl FnOnce(&mut ShardData)) -> u64 {
        let HostRole::Primary(Token(epoch)) = self.role(pid, group) else { panic!("not primary") };
        let parent = self.disk(pid.machine, group).head;
        let mut record = Record { epoch, written_us: self.now_us, ..self.records[parent] };
        change(&mut record.shards);
        let head = self.records.append(parent, record);
        self.set_disk(pid.machine, group, Disk { head, ..Disk::default() });
        self.replicate(pid, group);
        self.records.depth(head)
    }

    /// Sends a primary's log to each replica that has not confirmed the whole log.
    fn replicate(&mut self, pid: Pid, group: &str) {
        let HostRole::Primary(epoch) = self.role(pid, group) else { return };
        let head = self.disk(pid.machine, group).head;
        let offset = self.records.depth(head);
        for machine in 0..self.machines.len() {
            let Some(to) = self.pid(machine) else { continue };
            let HostRole::Replica(connection) = self.role(to, group) else { continue };
            let is_current = self.disk(machine, group).head == head
                && self.host(pid, group).confirmed.get(&connection.replica_id) == Some(&offset);
            if (connection.machine, connection.epoch) == (pid.machine, epoch) && !is_current {
                let (group, lag_us) = (group.to_owned(), self.machines[machine].replication_lag_us);
                self.send((pid, to), lag_us, move |c| {
                    c.receive((pid, to), group, connection, head);
                });
            }
        }
    }

    /// Receives the primary's log up to the record `sent`, and confirms the new position.
    fn receive(&mut self, link: (Pid, Pid), group: String, connection: Connection, sent: EntryId) {
        let (primary, pid) = link;
        if self.role(pid, &group) != HostRole::Replica(connection)
            || self.machines[pid.machine].storage_fault.is_some()
        {
            return;
        }
        let (mut disk, now_us) = (self.disk(pid.machine, &group), self.now_us);
        let is_overtaken = self.records[disk.head].epoch == connection.epoch.0
            && self.records.contains(disk.head, sent);
        let has_diverged = !is_overtaken && !self.records.contains(sent, disk.head);
        if has_diverged {
            self.check_overwrite(pid.machine, &group, sent);
        }
        let is_far_behind = self.records.depth(sent) > self.records.depth(disk.head) + 20;
        let may_resync = self.is_injecting_faults && (has_diverged || is_far_behind);
        if !disk.is_resyncing && (disk.is_unknown || may_resync && self.chance(40)) {
            self.host(pid, &group).resynced_us = now_us + self.random_between(0, 700_000);
            let disk = Disk { is_resyncing: true, ..Disk::default() };
            return self.replace_disk(pid.machine, &group, disk);
        }
        if disk.is_resyncing && now_us < self.host(pid, &group).resynced_us {
            return;
        }
        if !is_overtaken {
            // Sometimes only some of the missing records arrive, for example only those of an
            // earlier epoch.
            let is_partial = self.is_injecting_faults && !disk.is_resyncing && self.chance(15);
            let missing =
                if is_partial { self.records.difference(sent, disk.head) } else { vec![] };
            let head = missing.get(missing.len() / 2).copied().unwrap_or(sent);
            disk = Disk { head, ..Disk::default() };
            self.set_disk(pid.machine, &group, disk);
        }
        let position = self.log_position(disk.head);
        self.send((pid, primary), 0, move |c| {
            if c.role(primary, &group) == HostRole::Primary(connection.epoch) {
                let offset = c.host(primary, &group).confirmed.entry(connection.replica_id);
                let offset = offset.or_default();
                *offset = position.offset.max(*offset);
                c.confirm_majority(primary, &group);
                let completed =
                    c.gate(primary, &group).acks.confirm(connection.replica_id, position);
                c.complete_writes(primary, &group, completed);
            }
        });
    }

    /// Tells the checker which waiting writes a majority of the group's replicas have confirmed.
    /// The list of replicas comes from the primary's copy of the routing table, as of its epoch.
    pub fn confirm_majority(&mut self, pid: Pid, group: &str) {
        let process = self.process_mut(pid).unwrap();
        let row = process.driver.table().group(group);
        let (Some(row), Some(host)) = (row, process.hosts.get_mut(group)) else { return };
        let HostRole::Primary(epoch) = host.role else { return };
        host.update_members(row);
        let offsets = host.members.iter().map(|node| match *node == process.name {
            true => u64::MAX,
            false => process
                .driver
                .table()
                .host(row, node)
                .and_then(|spec| host.confirmed.get(&spec.id))
                .copied()
                .unwrap_or(0),
        });
        let mut offsets: Vec<u64> = offsets.collect();
        offsets.sort_unstable();
        let held = offsets[(offsets.len() - 1) / 2];
        let count = host.waiting.partition_point(|(offset, _)| *offset <= held);
        for (_, write) in host.waiting.drain(..count).collect::<Vec<_>>() {
            self.checks.record_majority(write, group, epoch);
            self.needs_check = true;
        }
    }
}
