//! [`ShardDriver`]: the duties of one node, with its copy of the table.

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

/// Pause before the table is read again after a failure, us.
const READ_RETRY_US: u64 = 50_000;
/// Pause before the node registers again after a refusal, us.
const JOIN_RETRY_US: u64 = 2_000_000;
/// Pause after each registration, us.
const JOIN_PAUSE_US: u64 = 200_000;
/// Time by which a call may exceed its own limit before it counts as failed, us.
const OVERDUE_US: u64 = 1_000_000;

/// Leader of a group: the holder of its lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupLeader {
    /// Name of the node.
    pub node: String,
    /// Its office.
    pub epoch: Token,
}

/// Subject of a call that has no answer yet.
#[derive(Clone, Debug)]
enum CallOwner {
    Table,
    Node,
    Group(String),
    Move(u64),
    /// Requests that were parked during the fence of a move.
    Parked(u64),
}

/// Call that has no answer yet.
#[derive(Debug)]
struct PendingCall {
    owner: CallOwner,
    /// Time at which it counts as failed, us.
    until_us: u64,
}

/// Shards whose writes are held back by a move, or were until now.
#[derive(Debug)]
struct ParkedShards {
    runs: Vec<ShardRun>,
    /// True if requests may be parked that have not run again.
    is_due: bool,
    pace: DutyPace<()>,
}

/// Pace of a duty: one call at a time, and none while the table does not show the last change.
/// `K` is the kind of the call.
#[derive(Debug)]
pub(super) struct DutyPace<K> {
    /// Call that has no answer yet. Its kind is `None` if the answer no longer matters.
    call: Option<(CallId, Option<K>)>,
    /// Revision that the copy of the table has to reach.
    pub(super) rev: u64,
    /// Time before which nothing is tried again, us.
    pub(super) retry_us: u64,
}

impl<K> Default for DutyPace<K> {
    fn default() -> DutyPace<K> {
        DutyPace { call: None, rev: 0, retry_us: 0 }
    }
}

impl<K> DutyPace<K> {
    /// Returns the kind of the call that is under way.
    pub(super) fn kind(&self) -> Option<&K> {
        self.call.as_ref().and_then(|(_, kind)| kind.as_ref())
    }

    /// Ends a call. Returns its kind if the answer matters.
    pub(super) fn answered(&mut self, call: CallId) -> Option<K> {
        self.call.take_if(|(id, _)| *id == call).and_then(|(_, kind)| kind)
    }

    /// Ignores the answer to the call that is under way. The next call still waits for it.
    pub(super) fn ignore_answer(&mut self) {
        if let Some((_, kind)) = &mut self.call {
            *kind = None;
        }
    }
}

/// View that the duties have while they decide, and the commands that they give.
pub(super) struct DriverView<'a> {
    pub(super) name: &'a str,
    pub(super) options: &'a ShardOptions,
    pub(super) table: &'a RouteTable,
    pub(super) leaders: &'a BTreeMap<String, GroupLeader>,
    pub(super) now_us: u64,
    /// The ledger's clock, as far as it is known here, ms.
    pub(super) clock_ms: u64,
    /// Hand-overs that are under way.
    pub(super) handovers: usize,
    pub(super) commands: Vec<DriverCommand>,
    /// Duty that decides now.
    owner: CallOwner,
    calls: &'a mut BTreeMap<CallId, PendingCall>,
    last_call: &'a mut CallId,
    /// Call by which the table was last read anew.
    read: CallId,
    /// True if a duty waits until the table is read anew.
    wants_table: bool,
    /// Earliest time at which a duty wants to be asked again, us.
    wake_us: u64,
}

impl DriverView<'_> {
    /// Returns whether a duty can go on now. Asks to be woken if it is only too early.
    pub(super) fn is_free<K>(&mut self, pace: &DutyPace<K>) -> bool {
        if pace.retry_us > self.now_us {
            self.wake_at(pace.retry_us);
            return false;
        }
        pace.call.is_none() && pace.rev <= self.table.rev
    }

    /// Takes the number of the next call.
    pub(super) fn call<K>(&mut self, pace: &mut DutyPace<K>, kind: K) -> CallId {
        self.call_until(pace, kind, u64::MAX)
    }

    /// As [`DriverView::call`], for a call that ends within `timeout_ms`.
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

    /// Returns whether the table was read anew after a call. Otherwise has it read.
    pub(super) fn is_read_after(&mut self, call: CallId) -> bool {
        let read = self.read > call || mutant!("lead-by-old-table");
        self.wants_table |= !read;
        read
    }

    /// Asks to be woken at `at_us`.
    pub(super) fn wake_at(&mut self, at_us: u64) {
        self.wake_us = self.wake_us.min(at_us);
    }

    /// Returns the number of groups that a node leads.
    pub(super) fn leads(&self, node: &str) -> usize {
        self.leaders.values().filter(|leader| leader.node == node).count()
    }
}

/// Driver of one node. After every call that tells it something, [`ShardDriver::poll`] has to be
/// called.
#[derive(Debug, Default)]
pub struct ShardDriver {
    name: String,
    options: ShardOptions,
    table: RouteTable,
    /// Reading of the ledger's clock, ms, and the local time at which it arrived, us. `None` until
    /// the table was read.
    clock: Option<(u64, u64)>,
    /// Leaders of the groups, by the groups' names.
    leaders: BTreeMap<String, GroupLeader>,
    groups: BTreeMap<String, GroupDuty>,
    /// Groups whose data the node has.
    kept: BTreeSet<String>,
    moves: BTreeMap<u64, MoveDuty>,
    /// Shards whose requests may be parked here, by the number of their move.
    parked: BTreeMap<u64, ParkedShards>,
    /// Latest office under which each move has copied to this node.
    sources: BTreeMap<u64, Token>,
    calls: BTreeMap<CallId, PendingCall>,
    last_call: CallId,
    /// The node's session; 0 while none is open.
    session: SessionId,
    /// Session under which this driver has registered the node.
    joined: SessionId,
    joiner: DutyPace<SessionId>,
    reader: DutyPace<()>,
    /// Call by which the table was last read anew.
    read: CallId,
}

impl ShardDriver {
    /// Makes the driver of the node `name`.
    pub fn new(name: &str, options: ShardOptions) -> ShardDriver {
        ShardDriver { name: name.to_owned(), options, ..ShardDriver::default() }
    }

    /// Takes the node's present session; 0 while none is open.
    pub fn set_session(&mut self, session: SessionId) {
        self.session = session;
    }

    /// Returns this node's copy of the table.
    pub fn table(&self) -> &RouteTable {
        &self.table
    }

    /// Returns the ledger's clock at `now_us`, as far as it is known here, ms.
    pub fn clock_ms(&self, now_us: u64) -> u64 {
        let (clock_ms, read_us) = self.clock.unwrap_or((0, now_us));
        clock_ms + now_us.saturating_sub(read_us) / 1_000
    }

    /// Replaces the copy of the table. `now_us` is the time at which it was read. An older table
    /// than the present one changes nothing.
    pub fn replace(&mut self, table: RouteTable, clock_ms: u64, now_us: u64) {
        if table.rev >= self.table.rev {
            let raised = table.rev - self.table.rev;
            if self.table.rev != 0 && raised > RECOVERY_REVISIONS / 2 {
                // The cluster was recovered, and the table confirmed, since it was last read.
                self.groups.values_mut().for_each(GroupDuty::doubt_table);
            }
            (self.table, self.clock) = (table, Some((clock_ms, now_us)));
        }
    }

    /// Applies the changes since any revision that the copy of the table has reached. Older changes
    /// than the present table change nothing.
    pub fn update(&mut self, page: RoutePage, now_us: u64) {
        if page.rev < self.table.rev {
            return;
        }
        for row in page.rows {
            self.table.put(row);
        }
        (self.table.rev, self.clock) = (page.rev, Some((page.clock_ms, now_us)));
    }

    /// Takes the name of a group whose data the node has from before its start. They are deleted if
    /// the table has the group, and the node is no longer a member. Without such a group they stay,
    /// because another ledger may have it. The table has to be known.
    pub fn keep(&mut self, group: &str) {
        self.groups.entry(group.to_owned()).or_insert_with(|| GroupDuty::new(group));
        self.kept.insert(group.to_owned());
    }

    /// Takes the present leader of a group; `None` for none.
    pub fn set_leader(&mut self, group: &str, leader: Option<GroupLeader>) {
        match leader {
            Some(leader) => drop(self.leaders.insert(group.to_owned(), leader)),
            None => drop(self.leaders.remove(group)),
        }
    }

    /// Returns the leaders of the groups, by the groups' names, as far as this node knows.
    pub fn leaders(&self) -> &BTreeMap<String, GroupLeader> {
        &self.leaders
    }

    /// Returns the leader of a group, as far as this node knows.
    #[cfg(test)]
    pub fn leader(&self, group: &str) -> Option<&GroupLeader> {
        self.leaders.get(group)
    }

    /// Takes an office that this node has won. Its gate is still closed.
    pub fn elected(&mut self, group: &str, epoch: Token, now_us: u64) {
        if let Some(duty) = self.groups.get_mut(group) {
            duty.elected(epoch, self.last_call, now_us);
        }
    }

    /// Takes the loss of an office.
    pub fn lost(&mut self, group: &str, epoch: Token) {
        if let Some(duty) = self.groups.get_mut(group) {
            duty.lost(epoch);
        }
    }

    /// Returns the office under which this node leads a group, once its gate is open.
    #[cfg(test)]
    pub fn office(&self, group: u32) -> Option<Token> {
        self.groups.get(self.table.group_name(group)).and_then(GroupDuty::leads)
    }

    /// Returns the members that have to confirm a write before it is acknowledged: those in sync,
    /// and one that is being admitted. The leader itself is left out. `None` while too few members
    /// are in sync for any acknowledgement.
    ///
    /// A writer asks after its write has a position in the log, and asks again while it waits.
    pub fn ack_set(&self, group: &str) -> Option<Vec<String>> {
        let row = self.table.group(group)?;
        let duty = self.groups.get(group);
        // A leader that is being prepared acknowledges nothing yet.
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

    /// Checks a batch of a copy at the target. `epoch` is the office under which the source sends
    /// it. From this check until the batch is written, no other batch of the same move may be
    /// checked, and the shards' data may not be deleted.
    ///
    /// # Errors
    /// [`Status::Fenced`] when the move takes no data any more, or another leader of the source
    /// copies. [`Status::Timeout`] when the order is not known here yet: ask again.
    pub fn may_copy(&mut self, id: u64, epoch: Token) -> Result<()> {
        let table = &self.table;
        let fenced = |why: &str| Err(Error::new(Status::Fenced, format!("move {id}: {why}")));
        let Some(row) = table.moves.get(&id) else {
            if table.last_move() >= id {
                return fenced("it has ended");
            }
            return Err(Error::new(Status::Timeout, format!("move {id} is not known here yet")));
        };
        if !matches!(row.step, MoveStep::Copy | MoveStep::Fence) {
            return fenced("its shards have been handed over");
        }
        let leader = self.leaders.get(table.group_name(row.group()));
        let latest = self.sources.entry(id).or_default();
        *latest = epoch.max(*latest).max(leader.map_or(Token(0), |leader| leader.epoch));
        if epoch < *latest && !mutant!("former-source-copies") {
            return fenced("another leader of the source copies");
        }
        Ok(())
    }

    /// Takes the answer to a call.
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

    /// Returns what is to be done at `now_us`, and the time at which to ask again at the latest.
    /// Before the commands are carried out, the words of the shards and the members that confirm
    /// writes have to be published as they are now.
    pub fn poll(&mut self, now_us: u64) -> (Vec<DriverCommand>, u64) {
        let overdue = self.calls.iter().filter(|(_, call)| call.until_us <= now_us);
        for call in overdue.map(|(id, _)| *id).collect::<Vec<_>>() {
            let error = Error::new(Status::Timeout, "the host has not returned in time");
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
            // This process has the data from now on, whatever becomes of its session.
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
            // Only members of the source's group park requests.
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
            // A membership counts once the data of a former one are deleted.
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

/// Cuts an explanation to the length that a row has room for.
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
            assert!(!driver.poll(3).0.iter().any(deletes), "not later either, and not twice");
        }
    }
}
