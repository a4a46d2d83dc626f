//! [`ShardDriver`]: a node's copy of the routing table, and the state machines that act on it.
//!
//! A node has one `ReplicaMachine` per replica, and one `MigrationMachine` per shard migration out
//! of a group whose primary it is.

use std::collections::{BTreeMap, BTreeSet};

use super::command::{CallAnswer, CallId, DriverCommand, HostCall};
use super::moving::MoveDuty;
use super::office::GroupDuty;
use super::options::ShardOptions;
use crate::base::mutant::mutant;
use crate::base::text::truncated;
use crate::base::{Error, Result, SessionId, Status, Token};
use crate::ledger::routes::{
    DriveOp, GroupRow, KeptData, MISSING_MAX, MoveKind, MoveRow, MoveStep, NOTE_MAX,
    RECOVERY_REVISIONS, RouteOutcome, RoutePage, RouteTable, ShardRun,
};

/// Backoff after a failed table read or `Unpark` call.
const READ_RETRY_US: u64 = 50_000;
/// Backoff after a failed registration.
const JOIN_RETRY_US: u64 = 2_000_000;
/// Minimum interval between successful registrations.
const JOIN_PAUSE_US: u64 = 200_000;
/// A call counts as failed once it has overrun its own timeout by this much.
const OVERDUE_US: u64 = 1_000_000;

/// A group's primary: the holder of the group's lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupLeader {
    /// Name of the node.
    pub node: String,
    /// The primary's epoch, which is the lock's fencing token.
    pub epoch: Token,
}

/// The recipient of a pending call's result.
#[derive(Clone, Debug)]
enum CallOwner {
    Table,
    Node,
    Group(String),
    Move(u64),
    /// The `Unpark` call for this migration.
    Parked(u64),
}

#[derive(Debug)]
struct PendingCall {
    owner: CallOwner,
    /// Deadline after which the call counts as failed.
    until_us: u64,
}

/// Shards that a migration has fenced, tracked until their parked requests have been retried.
#[derive(Debug)]
struct ParkedShards {
    runs: Vec<ShardRun>,
    /// True if requests may have been parked since the last `Unpark` call was issued.
    is_due: bool,
    pace: DutyPace<()>,
}

/// Flow control for a state machine: at most one call in flight, and no new call until the local
/// table reflects the machine's last change. `K` identifies the kind of call.
#[derive(Debug)]
pub(super) struct DutyPace<K> {
    /// The call in flight. Its kind is `None` if the result is to be ignored.
    call: Option<(CallId, Option<K>)>,
    /// Revision that the local table must reach before the next call.
    pub(super) rev: u64,
    /// Earliest time of the next call.
    pub(super) retry_us: u64,
}

impl<K> Default for DutyPace<K> {
    fn default() -> DutyPace<K> {
        DutyPace { call: None, rev: 0, retry_us: 0 }
    }
}

impl<K> DutyPace<K> {
    /// Returns the kind of the call in flight.
    pub(super) fn kind(&self) -> Option<&K> {
        self.call.as_ref().and_then(|(_, kind)| kind.as_ref())
    }

    /// Completes a call. Returns its kind, unless the result is to be ignored.
    pub(super) fn answered(&mut self, call: CallId) -> Option<K> {
        self.call.take_if(|(id, _)| *id == call).and_then(|(_, kind)| kind)
    }

    /// Ignores the result of the call in flight. The next call still waits for it to complete.
    pub(super) fn ignore_answer(&mut self) {
        if let Some((_, kind)) = &mut self.call {
            *kind = None;
        }
    }
}

/// Context of one poll: the state that the machines read, and the commands that they issue.
pub(super) struct DriverView<'a> {
    pub(super) name: &'a str,
    pub(super) options: &'a ShardOptions,
    pub(super) table: &'a RouteTable,
    pub(super) leaders: &'a BTreeMap<String, GroupLeader>,
    pub(super) now_us: u64,
    /// Local estimate of the ledger clock.
    pub(super) clock_ms: u64,
    /// Number of switchovers in progress on this node.
    pub(super) handovers: usize,
    pub(super) commands: Vec<DriverCommand>,
    /// The state machine that is currently running.
    owner: CallOwner,
    calls: &'a mut BTreeMap<CallId, PendingCall>,
    last_call: &'a mut CallId,
    /// ID of the last successful `Refresh` call.
    read: CallId,
    /// True if a state machine is waiting for a `Refresh`.
    wants_table: bool,
    /// Earliest wake-up time that any state machine has requested.
    wake_us: u64,
}

impl DriverView<'_> {
    /// Returns whether a machine may issue a call now. Schedules a wake-up if it is backing off.
    pub(super) fn is_free<K>(&mut self, pace: &DutyPace<K>) -> bool {
        if pace.retry_us > self.now_us {
            self.wake_at(pace.retry_us);
            return false;
        }
        pace.call.is_none() && pace.rev <= self.table.rev
    }

    /// Registers a call without a timeout and returns its ID.
    pub(super) fn call<K>(&mut self, pace: &mut DutyPace<K>, kind: K) -> CallId {
        self.call_until(pace, kind, u64::MAX)
    }

    /// Like [`DriverView::call`], for a call that must complete within `timeout_ms`.
    pub(super) fn call_within<K>(
        &mut self,
        pace: &mut DutyPace<K>,
        kind: K,
        timeout_ms: u64,
    ) -> CallId {
        self.call_until(pace, kind, self.now_us + timeout_ms * 1_000 + OVERDUE_US)
    }

    fn call_until<K>(&mut self, pace: &mut DutyPace<K>, kind: K, until_us: u64) -> CallId {
        *self.last_call += 1;
        self.calls.insert(*self.last_call, PendingCall { owner: self.owner.clone(), until_us });
        pace.call = Some((*self.last_call, Some(kind)));
        *self.last_call
    }

    pub(super) fn host<K>(&mut self, pace: &mut DutyPace<K>, kind: K, call: HostCall) {
        let number = match call {
            HostCall::Lead { timeout_ms, .. } | HostCall::CopyFinish { timeout_ms, .. } => {
                self.call_within(pace, kind, timeout_ms)
            }
            _ => self.call(pace, kind),
        };
        self.commands.push(DriverCommand::Host(number, call));
    }

    pub(super) fn propose<K>(
        &mut self,
        pace: &mut DutyPace<K>,
        kind: K,
        group: &str,
        epoch: Token,
        step: DriveOp,
    ) {
        let (call, group) = (self.call(pace, kind), group.to_owned());
        self.commands.push(DriverCommand::Propose { call, group, epoch, step });
    }

    /// Returns whether a `Refresh` issued after `call` has succeeded. If not, requests one.
    pub(super) fn is_read_after(&mut self, call: CallId) -> bool {
        let read = self.read > call || mutant!("lead-by-old-table");
        self.wants_table |= !read;
        read
    }

    /// Requests a poll no later than `at_us`.
    pub(super) fn wake_at(&mut self, at_us: u64) {
        self.wake_us = self.wake_us.min(at_us);
    }

    /// Returns the number of groups whose primary is `node`.
    pub(super) fn leads(&self, node: &str) -> usize {
        self.leaders.values().filter(|leader| leader.node == node).count()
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
    leaders: BTreeMap<String, GroupLeader>,
    groups: BTreeMap<String, GroupDuty>,
    /// Groups whose data this node has.
    kept: BTreeSet<String>,
    moves: BTreeMap<u64, MoveDuty>,
    /// Shards that may have parked requests on this node, by migration ID.
    parked: BTreeMap<u64, ParkedShards>,
    /// Highest source epoch seen for each incoming migration.
    sources: BTreeMap<u64, Token>,
    calls: BTreeMap<CallId, PendingCall>,
    last_call: CallId,
    /// The node's session; 0 while none is open.
    session: SessionId,
    /// Session under which this driver last registered the node.
    joined: SessionId,
    joiner: DutyPace<SessionId>,
    reader: DutyPace<()>,
    /// ID of the last successful `Refresh` call.
    read: CallId,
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
            let raised = table.rev - self.table.rev;
            if self.table.rev != 0 && raised > RECOVERY_REVISIONS / 2 {
                // A forced recovery, and its confirmation, happened since the last read.
                self.groups.values_mut().for_each(GroupDuty::doubt_table);
            }
            (self.table, self.clock) = (table, Some((clock_ms, now_us)));
        }
    }

    /// Applies the changes since a revision that the local table has already reached. Ignores a
    /// page that is older than the local table.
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
    pub fn keep(&mut self, group: &str) {
        self.groups.entry(group.to_owned()).or_insert_with(|| GroupDuty::new(group));
        self.kept.insert(group.to_owned());
    }

    /// Sets a group's current primary; `None` if it has none.
    pub fn set_leader(&mut self, group: &str, leader: Option<GroupLeader>) {
        match leader {
            Some(leader) => drop(self.leaders.insert(group.to_owned(), leader)),
            None => drop(self.leaders.remove(group)),
        }
    }

    /// Returns the primaries known to this node, by group name.
    pub fn leaders(&self) -> &BTreeMap<String, GroupLeader> {
        &self.leaders
    }

    /// Returns a group's primary, if this node knows it.
    #[cfg(test)]
    pub fn leader(&self, group: &str) -> Option<&GroupLeader> {
        self.leaders.get(group)
    }

    /// Records that this node has acquired a group's lease. The gate is still closed.
    pub fn elected(&mut self, group: &str, epoch: Token, now_us: u64) {
        if let Some(duty) = self.groups.get_mut(group) {
            duty.elected(epoch, self.last_call, now_us);
        }
    }

    /// Records that this node has lost a group's lease.
    pub fn lost(&mut self, group: &str, epoch: Token) {
        if let Some(duty) = self.groups.get_mut(group) {
            duty.lost(epoch);
        }
    }

    /// Returns this node's epoch as the group's primary, once the gate is open.
    #[cfg(test)]
    pub fn office(&self, group: u32) -> Option<Token> {
        self.groups.get(self.table.group_name(group)).and_then(GroupDuty::leads)
    }

    /// Returns the replicas that must acknowledge a write before the client is acknowledged: the
    /// in-sync replicas and any learner being admitted, excluding the primary. Returns `None` if
    /// too few replicas are in sync to acknowledge any write.
    ///
    /// A writer calls this after its write has a log position, and again while it waits.
    pub fn ack_set(&self, group: &str) -> Option<Vec<String>> {
        let row = self.table.group(group)?;
        let duty = self.groups.get(group);
        // A primary that is still preparing acknowledges no writes, so the minimum does not apply.
        let prepares = duty.is_some_and(GroupDuty::is_preparing);
        if row.in_sync() < row.min_in_sync as usize && !prepares {
            return None;
        }
        let admitted = duty.and_then(GroupDuty::admitted);
        let counts =
            |node: &str, in_sync: bool| node != self.name && (in_sync || admitted == Some(node));
        let members = row.members.iter().filter(|member| counts(&member.node, member.in_sync));
        Some(members.map(|member| member.node.clone()).collect())
    }

    /// Checks, on the target, a batch of copied data that the source primary sent under `epoch`.
    /// Until the batch is written, the caller must not check another batch of the same migration or
    /// delete the shards' data.
    ///
    /// # Errors
    /// [`Status::Fenced`] if the migration no longer accepts data or the source has a newer
    /// primary. [`Status::Timeout`] if this node has not seen the migration yet, in which case
    /// retry.
    pub fn may_copy(&mut self, id: u64, epoch: Token) -> Result<()> {
        let table = &self.table;
        let fenced = |why: &str| {
            Err(Error::new(Status::Fenced, format!("cannot accept data for migration {id}: {why}")))
        };
        let Some(row) = table.moves.get(&id) else {
            if table.last_move() >= id {
                return fenced("it has finished");
            }
            return Err(Error::new(
                Status::Timeout,
                format!("this node has not seen migration {id} yet; retry"),
            ));
        };
        if !matches!(row.step, MoveStep::Copy | MoveStep::Fence) {
            return fenced("it has already cut over");
        }
        let leader = self.leaders.get(table.group_name(row.group()));
        let latest = self.sources.entry(id).or_default();
        *latest = epoch.max(*latest).max(leader.map_or(Token(0), |leader| leader.epoch));
        if epoch < *latest && !mutant!("former-source-copies") {
            return fenced("the source group has a newer primary");
        }
        Ok(())
    }

    /// Delivers the result of a call.
    pub fn answer(&mut self, call: CallId, answer: CallAnswer, now_us: u64) {
        match self.calls.remove(&call).map(|call| call.owner) {
            Some(CallOwner::Table) => {
                self.reader.answered(call);
                match answer {
                    CallAnswer::Failed(_) => self.reader.retry_us = now_us + READ_RETRY_US,
                    _ => self.read = call,
                }
            }
            Some(CallOwner::Node) => {
                let session = self.joiner.answered(call).unwrap_or_default();
                if let CallAnswer::Proposed(RouteOutcome::Done { rev }) = answer {
                    (self.joined, self.joiner.rev) = (session, rev);
                    self.joiner.retry_us = now_us + JOIN_PAUSE_US;
                } else {
                    self.joiner.retry_us = now_us + JOIN_RETRY_US;
                }
            }
            Some(CallOwner::Group(name)) => {
                if let Some(duty) = self.groups.get_mut(&name) {
                    duty.answer(call, answer, now_us);
                }
            }
            Some(CallOwner::Move(id)) => {
                if let Some(duty) = self.moves.get_mut(&id) {
                    duty.answer(call, answer, now_us);
                }
            }
            Some(CallOwner::Parked(id)) => {
                if let Some(parked) = self.parked.get_mut(&id) {
                    parked.pace.answered(call);
                    if let CallAnswer::Failed(_) = answer {
                        (parked.is_due, parked.pace.retry_us) = (true, now_us + READ_RETRY_US);
                    } else if !parked.is_due {
                        self.parked.remove(&id);
                    }
                }
            }
            None => {}
        }
    }

    /// Returns the commands due at `now_us`, and the latest time at which to poll again.
    ///
    /// The caller must publish the current routing entries and acknowledgement sets before it
    /// executes the commands.
    pub fn poll(&mut self, now_us: u64) -> (Vec<DriverCommand>, u64) {
        let overdue = self.calls.iter().filter(|(_, call)| call.until_us <= now_us);
        for call in overdue.map(|(id, _)| *id).collect::<Vec<_>>() {
            let error = Error::new(Status::Timeout, "the host callback timed out");
            self.answer(call, CallAnswer::Failed(error), now_us);
        }
        if self.table.settings.frozen {
            self.groups.values_mut().for_each(GroupDuty::doubt_table);
            let overdue_us = self.calls.values().map(|call| call.until_us).min();
            return (Vec::new(), overdue_us.unwrap_or(u64::MAX));
        }
        let table = &self.table;
        let dropping = self.groups.iter().filter(|(_, duty)| duty.drops());
        dropping.for_each(|(name, _)| _ = self.kept.remove(name));
        self.groups.retain(|_, duty| !duty.is_over());
        self.moves.retain(|_, duty| !duty.is_over());
        self.sources.retain(|id, _| table.moves.contains_key(id));
        for group in table.groups_of(&self.name) {
            if !self.groups.contains_key(&group.name) {
                self.groups.insert(group.name.clone(), GroupDuty::new(&group.name));
            }
        }
        if self.joined == self.session && self.session.0 != 0 {
            // From now on this process has the data, even if its session ends.
            let has_data = |group: &&GroupRow| {
                let own = group.member(&self.name);
                own.is_some_and(|member| member.in_sync && member.session == self.session)
            };
            let groups = table.groups_of(&self.name).filter(has_data);
            self.kept.extend(groups.map(|group| group.name.clone()));
        }
        let clock_ms = self.clock_ms(now_us);
        let mut view = DriverView {
            name: &self.name,
            options: &self.options,
            table,
            leaders: &self.leaders,
            now_us,
            clock_ms,
            handovers: self.groups.values().filter(|duty| duty.is_handing_over()).count(),
            commands: Vec::new(),
            owner: CallOwner::Table,
            calls: &mut self.calls,
            last_call: &mut self.last_call,
            read: self.read,
            wants_table: false,
            wake_us: u64::MAX,
        };
        for (name, duty) in &mut self.groups {
            view.owner = CallOwner::Group(name.clone());
            if view.is_free(&duty.pace) {
                duty.step(&mut view);
            }
        }
        let office_of = |group: u32| self.groups.get(table.group_name(group))?.leads();
        for row in table.moves.values() {
            if let MoveKind::Shards { from, .. } = row.kind
                && let Some(epoch) = office_of(from)
            {
                self.moves.entry(row.id).or_insert_with(|| MoveDuty::new(row, epoch));
            }
        }
        for (id, duty) in &mut self.moves {
            view.owner = CallOwner::Move(*id);
            if view.is_free(&duty.pace) {
                duty.step(office_of(duty.group), &mut view);
            }
        }
        let is_fenced = |row: &MoveRow| row.step == MoveStep::Fence;
        for row in table.moves.values().filter(|row| is_fenced(row)) {
            // Only replicas of the source group park requests.
            if self.groups.contains_key(table.group_name(row.group())) {
                let parked = self.parked.entry(row.id).or_insert_with(|| ParkedShards {
                    runs: row.runs().to_vec(),
                    is_due: true,
                    pace: DutyPace::default(),
                });
                parked.is_due = true;
            }
        }
        for (id, parked) in &mut self.parked {
            view.owner = CallOwner::Parked(*id);
            if !table.moves.get(id).is_some_and(is_fenced) && view.is_free(&parked.pace) {
                parked.is_due = false;
                let call = HostCall::Unpark { runs: parked.runs.clone() };
                view.host(&mut parked.pace, (), call);
            }
        }
        if self.session.0 != 0 && self.clock.is_some() && view.is_free(&self.joiner) {
            let node = table.nodes.get(&self.name);
            let own = table.groups_of(&self.name).flat_map(|group| &group.members);
            let mut own = own.filter(|member| member.node == self.name);
            let is_known = self.joined == self.session
                && node.is_some_and(|node| node.session == self.session)
                && own.all(|member| member.session == self.session);
            // Activate a new replica only after the data of its predecessor on this node is
            // deleted.
            let is_dropping = |duty: &GroupDuty| duty.drops_own(&self.name, table);
            if !is_known && !self.groups.values().any(is_dropping) {
                view.owner = CallOwner::Node;
                let call = view.call(&mut self.joiner, self.session);
                let is_missing = |group: &&GroupRow| {
                    let is_in_sync = group.member(&self.name).is_some_and(|member| member.in_sync);
                    is_in_sync && !self.kept.contains(&group.name)
                };
                let missing = table.groups_of(&self.name).filter(is_missing);
                let missing: Vec<u32> = missing.map(|group| group.number).collect();
                let data = if missing.len() > MISSING_MAX {
                    KeptData::Nothing
                } else {
                    KeptData::AllBut(missing)
                };
                view.commands.push(DriverCommand::Join { call, seen: table.rev, data });
            }
        }
        if view.wants_table && view.is_free(&self.reader) {
            view.owner = CallOwner::Table;
            let call = view.call(&mut self.reader, ());
            view.commands.push(DriverCommand::Refresh(call));
        }
        let (commands, wake_us) = (view.commands, view.wake_us);
        let overdue_us = self.calls.values().map(|call| call.until_us).min();
        (commands, wake_us.min(overdue_us.unwrap_or(u64::MAX)))
    }
}

/// Truncates a note to [`NOTE_MAX`] bytes.
pub(super) fn clip(mut note: String) -> String {
    note.truncate(truncated(&note, NOTE_MAX).len());
    note
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::routes::{GroupMember, RouteRow, RouteSettings};

    fn table(rev: u64, frozen: bool, member: &str) -> RouteTable {
        let mut table = RouteTable::default();
        let settings = RouteSettings { shards: 4, frozen, ..RouteSettings::default() };
        table.put(RouteRow::Settings(settings));
        let member = GroupMember { node: member.into(), session: SessionId(1), in_sync: true };
        table.put(RouteRow::Group(GroupRow {
            number: 1,
            name: "g1".into(),
            members: vec![member],
            size: 1,
            min_in_sync: 1,
            ..GroupRow::default()
        }));
        table.rev = rev;
        table
    }

    // I-24.
    #[test]
    fn a_table_that_was_frozen_deletes_nothing() {
        for (rev, frozen) in [(2, true), (2 + RECOVERY_REVISIONS, false), (2, false)] {
            let was_recovered = frozen || rev > 2;
            let mut driver = ShardDriver::new("n1", ShardOptions::default());
            driver.replace(table(1, false, "n1"), 0, 0);
            let campaigns = |c: &DriverCommand| matches!(c, DriverCommand::Campaign { .. });
            assert!(driver.poll(1).0.iter().any(campaigns));
            driver.replace(table(rev, frozen, "n2"), 0, 0);
            let deletes =
                |c: &DriverCommand| matches!(c, DriverCommand::Host(_, HostCall::DropGroup { .. }));
            assert_eq!(driver.poll(2).0.iter().any(deletes), !was_recovered);
            driver.replace(table(rev + 1, false, "n2"), 0, 0);
            assert!(!driver.poll(3).0.iter().any(deletes), "no later or repeated deletion");
        }
    }
}
