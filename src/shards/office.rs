//! [`GroupDuty`]: the part that a node takes in one group: follower, elected, or leader.

use std::collections::BTreeMap;
use std::ops::Range;

use super::command::{CallAnswer, CallId, DriverCommand, HostCall, Replication};
use super::driver::{DriverView, DutyPace};
use crate::base::mutant::mutant;
use crate::base::{Error, Status, Token};
use crate::ledger::routes::{
    AbortReason, DriveOp, GroupMember, GroupRow, MoveKind, MoveStep, NodeState, RouteOutcome,
    RouteTable, ShardRun,
};

/// Pause before a call is repeated that has failed, us.
const RETRY_US: u64 = 200_000;
/// Pause before a host is asked again that is not ready to lead, us.
const LEAD_RETRY_US: u64 = 20_000;
/// Most hand-overs at a time.
const HANDOVERS: usize = 16;
/// Pause after a failed attempt to admit a learner, us.
const LATER_US: u64 = 1_000_000;
/// Time for which a leader whose writes did not end in time leaves the office to others, us.
const REST_US: u64 = 1_000_000;
/// Time since its first refusal during which a member is not asked to lead, us.
const UNWILLING_US: Range<u64> = 2_000_000..12_000_000;
/// Most runs of shards whose data are deleted by one call.
const DROPPED: usize = 1_024;
/// Looks at the replication within the time for which writes wait for a member that lags.
const LOOKS: u32 = 4;

/// Part that the node takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum OfficePhase {
    /// Another member leads, or nobody.
    #[default]
    Follower,
    /// The office is won, and the gate is closed.
    Elected {
        epoch: Token,
        /// Time of the election, us.
        since_us: u64,
        /// Last call before the election.
        after: CallId,
    },
    /// The node cannot lead.
    Unfit(Token),
    /// The host is ready, and the gate opens.
    Ready(Token),
    /// The gate is open.
    Leading(Token),
    /// The gate was closed for a hand-over, and writes did not end in time.
    Drained(Token),
}

impl OfficePhase {
    fn epoch(self) -> Option<Token> {
        match self {
            OfficePhase::Follower => None,
            OfficePhase::Elected { epoch, .. }
            | OfficePhase::Unfit(epoch)
            | OfficePhase::Ready(epoch)
            | OfficePhase::Leading(epoch)
            | OfficePhase::Drained(epoch) => Some(epoch),
        }
    }
}

/// Kind of a call.
#[derive(Debug)]
pub(super) enum GroupCall {
    Follow,
    Lead,
    /// Asks for the confirmations of these members.
    Look(Vec<String>),
    Open,
    /// Hands the office to this member.
    HandOver(String),
    Change,
    Forget,
}

/// Admission of a learner. Writes wait for it already.
#[derive(Debug)]
struct LearnerAdmission {
    member: GroupMember,
    /// Start, us.
    began_us: u64,
    /// Position that it has to confirm: all writes that did not wait for it come before.
    want: Option<u64>,
    /// True once it has confirmed that position. From then on it has every acknowledged write, and
    /// writes wait for it until the ledger has decided.
    confirmed: bool,
}

/// Member that does not take the office.
#[derive(Debug)]
struct UnwillingHeir {
    node: String,
    /// Time of the first refusal, us.
    since_us: u64,
}

/// Confirmations of one member.
#[derive(Clone, Copy, Debug)]
struct AckWatch {
    /// Position that it has to confirm.
    want: u64,
    /// Looks in a row that have not found it confirmed. Stalls of this process do not count.
    missed: u32,
}

#[derive(Debug)]
pub(super) struct GroupDuty {
    name: String,
    pub(super) pace: DutyPace<GroupCall>,
    phase: OfficePhase,
    /// True while the node campaigns for the group's lock.
    campaigns: bool,
    /// Time before which it does not campaign unless another member leads, us.
    rest_us: u64,
    /// Leader that the host follows, and its office.
    followed: Option<(String, Token)>,
    admission: Option<LearnerAdmission>,
    /// Time of the next attempt to admit a learner, us.
    admit_us: u64,
    acks: BTreeMap<String, AckWatch>,
    /// Member to which the office could not be handed over last.
    unwilling: Option<UnwillingHeir>,
    /// Time of the next look at the replication, us.
    look_us: u64,
    /// Move whose learner is away, and the time since which it is, us.
    away: Option<(u64, u64)>,
    /// Shards that are being copied to this group, by the number of the move.
    incoming: BTreeMap<u64, Vec<ShardRun>>,
    /// Shards whose data have to be deleted if another group owns them.
    litter: Vec<ShardRun>,
    /// Pace of the deletion, which may take long. The kind of a call is what it deletes.
    cleaner: DutyPace<Vec<ShardRun>>,
    /// True once the table has shown the group.
    is_known: bool,
    /// True if the table was frozen since it last showed the node as a member.
    is_in_doubt: bool,
    /// True from the start of deleting all data.
    is_dropping: bool,
    over: bool,
}

impl GroupDuty {
    pub(super) fn new(name: &str) -> GroupDuty {
        GroupDuty {
            name: name.to_owned(),
            pace: DutyPace::default(),
            phase: OfficePhase::Follower,
            campaigns: false,
            rest_us: 0,
            followed: None,
            admission: None,
            admit_us: 0,
            acks: BTreeMap::new(),
            unwilling: None,
            look_us: 0,
            away: None,
            incoming: BTreeMap::new(),
            litter: Vec::new(),
            cleaner: DutyPace::default(),
            is_known: false,
            is_in_doubt: false,
            is_dropping: false,
            over: false,
        }
    }

    /// Takes an office. `after` is the last call that was made before.
    pub(super) fn elected(&mut self, epoch: Token, after: CallId, now_us: u64) {
        self.pace.ignore_answer();
        *self = GroupDuty {
            name: std::mem::take(&mut self.name),
            pace: std::mem::take(&mut self.pace),
            phase: OfficePhase::Elected { epoch, since_us: now_us, after },
            campaigns: self.campaigns,
            cleaner: std::mem::take(&mut self.cleaner),
            is_known: self.is_known,
            ..GroupDuty::new("")
        };
        self.pace.retry_us = 0;
    }

    /// Notes that the table is frozen. The host's data of the group stay, even if the table shows
    /// afterwards that the node is no member.
    pub(super) fn doubt_table(&mut self) {
        self.is_in_doubt = true;
    }

    pub(super) fn lost(&mut self, epoch: Token) {
        if self.phase.epoch() == Some(epoch) {
            (self.phase, self.admission) = (OfficePhase::Follower, None);
        }
    }

    /// Returns the office once the gate is open.
    pub(super) fn leads(&self) -> Option<Token> {
        match self.phase {
            OfficePhase::Leading(epoch) => Some(epoch),
            _ => None,
        }
    }

    /// Returns whether the host is being prepared for leading.
    pub(super) fn is_preparing(&self) -> bool {
        matches!(self.phase, OfficePhase::Elected { .. })
    }

    /// Returns the learner for which writes wait already.
    pub(super) fn admitted(&self) -> Option<&str> {
        self.admission.as_ref().map(|admission| admission.member.node.as_str())
    }

    pub(super) fn is_handing_over(&self) -> bool {
        matches!(self.pace.kind(), Some(GroupCall::HandOver(_)))
    }

    /// Returns whether data of a former membership are being deleted while the node is a member
    /// again.
    pub(super) fn drops_own(&self, node: &str, table: &RouteTable) -> bool {
        self.is_dropping
            && table.group(&self.name).is_some_and(|group| group.member(node).is_some())
    }

    pub(super) fn is_over(&self) -> bool {
        self.over
    }

    /// Returns whether the host has begun to delete all data of the group.
    pub(super) fn drops(&self) -> bool {
        self.is_dropping
    }

    pub(super) fn answer(&mut self, call: CallId, answer: CallAnswer, now_us: u64) {
        if let Some(runs) = self.cleaner.answered(call) {
            if let CallAnswer::Failed(_) = answer {
                self.litter.extend(runs);
                self.cleaner.retry_us = now_us + LATER_US;
            }
            return;
        }
        let Some(kind) = self.pace.answered(call) else { return };
        match (kind, answer) {
            (kind, CallAnswer::Failed(error)) => self.failed(&kind, &error, now_us),
            (GroupCall::Lead, _) => {
                if let OfficePhase::Elected { epoch, .. } = self.phase {
                    self.phase = OfficePhase::Ready(epoch);
                }
            }
            (GroupCall::Open, _) => {
                if let OfficePhase::Ready(epoch) = self.phase {
                    self.phase = OfficePhase::Leading(epoch);
                    // Former leaders may have left data of any shard.
                    self.litter = vec![ShardRun { first: 0, last: u32::MAX }];
                }
            }
            (GroupCall::Look(members), CallAnswer::Replication(state)) => {
                self.looked(members, &state);
            }
            (GroupCall::HandOver(_), _) => {
                (self.phase, self.admission) = (OfficePhase::Follower, None);
            }
            (GroupCall::Change, CallAnswer::Proposed(outcome)) => match outcome {
                RouteOutcome::Done { rev } => self.pace.rev = rev,
                RouteOutcome::Moving { .. } => {}
                RouteOutcome::Refused(_) => self.pace.retry_us = now_us + RETRY_US,
            },
            (GroupCall::Forget, _) => self.over = true,
            _ => {}
        }
    }

    fn failed(&mut self, kind: &GroupCall, error: &Error, now_us: u64) {
        self.pace.retry_us = now_us + RETRY_US;
        let is_late = error.status() == Status::Timeout;
        match (kind, self.phase) {
            (GroupCall::Follow, _) => self.followed = None,
            (GroupCall::Lead, _) if is_late => self.pace.retry_us = now_us + LEAD_RETRY_US,
            (GroupCall::Lead, OfficePhase::Elected { epoch, .. }) => {
                self.phase = OfficePhase::Unfit(epoch);
            }
            // Another member may be able to store the epoch.
            (GroupCall::Open, OfficePhase::Ready(epoch)) => self.phase = OfficePhase::Unfit(epoch),
            (GroupCall::HandOver(_), OfficePhase::Leading(epoch)) if is_late => {
                self.phase = OfficePhase::Drained(epoch);
            }
            // It may not campaign, for instance because an operator has drained its gate.
            (GroupCall::HandOver(heir), _) => {
                let lasts = |u: &UnwillingHeir| now_us < u.since_us + UNWILLING_US.end;
                let known = self.unwilling.take().filter(|u| u.node == *heir && lasts(u));
                let is_first = || UnwillingHeir { node: heir.clone(), since_us: now_us };
                self.unwilling = Some(known.unwrap_or_else(is_first));
            }
            _ => {}
        }
    }

    /// Takes the confirmations of the members.
    fn looked(&mut self, members: Vec<String>, state: &Replication) {
        let position = state.position;
        for (node, acked) in members.into_iter().zip(&state.acked) {
            if let Some(admission) = self.admission.as_mut().filter(|a| a.member.node == node) {
                let want = *admission.want.get_or_insert(position);
                admission.confirmed |= *acked >= want || mutant!("admit-unconfirmed");
            }
            let watch = self.acks.entry(node).or_insert(AckWatch { want: position, missed: 0 });
            if *acked >= watch.want {
                *watch = AckWatch { want: position, missed: 0 };
            } else {
                watch.missed += 1;
            }
        }
    }

    fn change(&mut self, epoch: Token, step: DriveOp, view: &mut DriverView<'_>) {
        view.propose(&mut self.pace, GroupCall::Change, &self.name, epoch, step);
    }

    /// Decides on the next call.
    pub(super) fn step(&mut self, view: &mut DriverView<'_>) {
        let group = view.table.group(&self.name);
        self.is_known |= group.is_some();
        let own = group.filter(|group| group.member(view.name).is_some() && !self.is_dropping);
        let Some(group) = own else { return self.leave(view) };
        self.is_in_doubt = false;
        if !self.campaigns {
            let is_led = view.leaders.get(&self.name).is_some_and(|l| l.node != view.name);
            if is_led || view.now_us >= self.rest_us {
                self.campaigns = true;
                view.commands.push(DriverCommand::Campaign { group: self.name.clone() });
            } else {
                view.wake_at(self.rest_us);
            }
        }
        match self.phase {
            OfficePhase::Follower => self.follow(group, view),
            OfficePhase::Elected { epoch, since_us, after } => {
                if view.is_read_after(after) {
                    self.prepare(group, epoch, since_us, view);
                }
            }
            OfficePhase::Unfit(epoch) => self.decline(group, epoch, view),
            OfficePhase::Ready(epoch) => {
                let call = view.call(&mut self.pace, GroupCall::Open);
                view.commands.push(DriverCommand::Open { call, group: self.name.clone(), epoch });
            }
            OfficePhase::Leading(epoch) => self.lead(group, epoch, view),
            OfficePhase::Drained(_) => {
                // The office is given back when the last write has ended. Others come first then; if
                // nobody takes it, this member opens the gate under a new one.
                (self.phase, self.campaigns) = (OfficePhase::Follower, false);
                self.rest_us = view.now_us + REST_US;
                view.commands.push(DriverCommand::Withdraw { group: self.name.clone() });
                view.wake_at(self.rest_us);
            }
        }
    }

    /// Ends the part in a group of which the node is no longer a member.
    fn leave(&mut self, view: &mut DriverView<'_>) {
        let group = self.name.clone();
        if std::mem::take(&mut self.campaigns) {
            view.commands.push(DriverCommand::Withdraw { group: group.clone() });
        }
        (self.phase, self.followed, self.admission) = (OfficePhase::Follower, None, None);
        if !self.is_known || self.is_in_doubt {
            // Another ledger may have the group, or the table may lack changes. The data stay.
            tracing::warn!(group, "the host keeps data of a group that the table does not give it");
            self.over = true;
            return;
        }
        self.is_dropping = true;
        view.host(&mut self.pace, GroupCall::Forget, HostCall::DropGroup { group });
    }

    fn follow(&mut self, group: &GroupRow, view: &mut DriverView<'_>) {
        let Some(leader) = view.leaders.get(&group.name).filter(|l| l.node != view.name) else {
            return;
        };
        let told = (leader.node.clone(), leader.epoch);
        if self.followed.as_ref() == Some(&told) {
            return;
        }
        let address = view.table.nodes.get(&leader.node).map(|node| node.address.clone());
        let call = HostCall::Follow {
            group: group.name.clone(),
            leader: leader.node.clone(),
            address: address.unwrap_or_default(),
            epoch: leader.epoch,
        };
        let (group, epoch, node) = (group.name.clone(), leader.epoch, leader.node.clone());
        view.commands.push(DriverCommand::Observe { group, epoch, node });
        self.followed = Some(told);
        view.host(&mut self.pace, GroupCall::Follow, call);
    }

    /// Prepares the host for leading, before the gate opens.
    fn prepare(
        &mut self,
        group: &GroupRow,
        epoch: Token,
        since_us: u64,
        view: &mut DriverView<'_>,
    ) {
        let late = view.now_us.saturating_sub(since_us) > view.options.lead_ms * 1_000;
        if late || group.member(view.name).is_none_or(|member| !member.in_sync) {
            self.phase = OfficePhase::Unfit(epoch);
            return self.decline(group, epoch, view);
        }
        // A former leader that has died is a member in sync, and confirms nothing. It cannot be
        // excluded while too few are in sync, so learners are admitted already.
        if self.exclude_laggard(group, epoch, 1, view)
            || self.look(group, view)
            || self.admit(group, epoch, view)
        {
            return;
        }
        let (group, timeout_ms) = (self.name.clone(), view.options.lag_ms / u64::from(LOOKS));
        view.host(&mut self.pace, GroupCall::Lead, HostCall::Lead { group, epoch, timeout_ms });
    }

    /// Gives an office back under which the gate was never open.
    fn decline(&mut self, group: &GroupRow, epoch: Token, view: &mut DriverView<'_>) {
        if group.successor == view.name {
            // Otherwise the next leader would hand the office over to this node again.
            return self.change(epoch, DriveOp::Led, view);
        }
        self.phase = OfficePhase::Follower;
        view.commands.push(DriverCommand::Decline { group: self.name.clone(), epoch });
    }

    fn lead(&mut self, group: &GroupRow, epoch: Token, view: &mut DriverView<'_>) {
        let _ = self.exclude_laggard(group, epoch, LOOKS, view)
            || self.look(group, view)
            || self.pass_on(group, epoch, view)
            || self.admit(group, epoch, view);
        self.clean_up(group, view);
    }

    /// Asks for the confirmations of the other members, if it is time.
    fn look(&mut self, group: &GroupRow, view: &mut DriverView<'_>) -> bool {
        if view.now_us < self.look_us {
            view.wake_at(self.look_us);
            return false;
        }
        let others = group.members.iter().filter(|m| m.node != view.name && m.session.0 != 0);
        let members: Vec<String> = others.map(|member| member.node.clone()).collect();
        if members.is_empty() {
            return false;
        }
        self.look_us = view.now_us + view.options.lag_ms * 1_000 / u64::from(LOOKS);
        let call = HostCall::Replication { group: self.name.clone(), members: members.clone() };
        view.host(&mut self.pace, GroupCall::Look(members), call);
        true
    }

    /// Excludes a member in sync that is gone, or that more than `patience` looks in a row have
    /// not found confirmed.
    fn exclude_laggard(
        &mut self,
        group: &GroupRow,
        epoch: Token,
        patience: u32,
        view: &mut DriverView<'_>,
    ) -> bool {
        if group.in_sync() <= group.min_in_sync as usize && !mutant!("too-few-in-sync") {
            return false;
        }
        let missed = |member: &GroupMember| match member.session.0 {
            0 => u32::MAX,
            _ => self.acks.get(&member.node).map_or(0, |watch| watch.missed),
        };
        let others = group.members.iter().filter(|m| m.node != view.name && m.in_sync);
        let worst = others.max_by_key(|member| missed(member));
        let Some(member) = worst.filter(|member| missed(member) > patience) else { return false };
        let node = member.node.clone();
        self.change(epoch, DriveOp::Exclude { node }, view);
        true
    }

    /// Hands the leadership over, or changes the members, if an order asks for it.
    fn pass_on(&mut self, group: &GroupRow, epoch: Token, view: &mut DriverView<'_>) -> bool {
        if !group.successor.is_empty() {
            if self.may_take_over(group, &group.successor, view) {
                return self.hand_over(group.successor.clone(), view);
            }
            self.change(epoch, DriveOp::Led, view);
            return true;
        }
        let node = view.table.nodes.get(view.name);
        self.change_members(group, epoch, view)
            || node.is_some_and(|node| node.state != NodeState::Active)
                && self.hand_over_to_any(group, view)
    }

    /// Takes the next step in the move of a member.
    fn change_members(
        &mut self,
        group: &GroupRow,
        epoch: Token,
        view: &mut DriverView<'_>,
    ) -> bool {
        let Some(row) = view.table.member_move(group.number) else { return false };
        let MoveKind::Member { node, replaces, .. } = &row.kind else { return false };
        let (gone, heir) = match row.step {
            MoveStep::Replace => (replaces, node),
            MoveStep::Undo => (node, replaces),
            _ => return self.give_up_learner(group, row.id, node, epoch, view),
        };
        if gone == view.name {
            return if self.may_take_over(group, heir, view) {
                self.hand_over(heir.clone(), view)
            } else {
                self.hand_over_to_any(group, view)
            };
        }
        let left = group.members.iter().filter(|m| m.in_sync && m.node != *gone).count();
        if left < group.min_in_sync as usize {
            return false;
        }
        self.change(epoch, DriveOp::Remove(row.id), view);
        true
    }

    /// Undoes the move of a new member that has been away for too long.
    fn give_up_learner(
        &mut self,
        group: &GroupRow,
        id: u64,
        node: &str,
        epoch: Token,
        view: &mut DriverView<'_>,
    ) -> bool {
        if group.member(node).is_some_and(|member| member.session.0 != 0) {
            self.away = None;
            return false;
        }
        let since = self.away.filter(|(known, _)| *known == id).unwrap_or((id, view.now_us));
        self.away = Some(since);
        let most_ms = view.options.unreachable_ms;
        let until_us = since.1 + most_ms * 1_000;
        if view.now_us < until_us {
            view.wake_at(until_us);
            return false;
        }
        let note = format!("node {node} has been away for {} s", most_ms / 1_000);
        self.change(epoch, DriveOp::GiveUp { id, reason: AbortReason::Unreachable, note }, view);
        true
    }

    /// Hands the leadership to the member that leads the fewest groups.
    fn hand_over_to_any(&mut self, group: &GroupRow, view: &mut DriverView<'_>) -> bool {
        let others = group.members.iter().filter(|m| self.may_take_over(group, &m.node, view));
        let Some(heir) = others.min_by_key(|member| view.leads(&member.node)) else { return false };
        self.hand_over(heir.node.clone(), view)
    }

    fn hand_over(&mut self, to: String, view: &mut DriverView<'_>) -> bool {
        if view.handovers >= HANDOVERS {
            view.wake_at(view.now_us + RETRY_US);
            return false;
        }
        view.handovers += 1;
        let call = view.call(&mut self.pace, GroupCall::HandOver(to.clone()));
        view.commands.push(DriverCommand::HandOver { call, group: self.name.clone(), to });
        true
    }

    /// Takes the next step in the admission of a learner.
    fn admit(&mut self, group: &GroupRow, epoch: Token, view: &mut DriverView<'_>) -> bool {
        let now_us = view.now_us;
        if let Some(admission) = &self.admission {
            let member = &admission.member;
            if !group.members.contains(member) {
                // It is in sync by now, or has gone.
                self.admission = None;
            } else if admission.confirmed {
                let (node, session, rev) = (member.node.clone(), member.session, group.rev);
                self.change(epoch, DriveOp::Admit { node, session, rev }, view);
                return true;
            } else if now_us.saturating_sub(admission.began_us) > 2_000 * view.options.lag_ms {
                (self.admission, self.admit_us) = (None, now_us + LATER_US);
            }
            return false;
        }
        if now_us < self.admit_us {
            view.wake_at(self.admit_us);
            return false;
        }
        let is_close = |member: &&GroupMember| {
            let watch = self.acks.get(&member.node);
            !member.in_sync && member.session.0 != 0 && watch.is_some_and(|w| w.missed == 0)
        };
        let learner = group.members.iter().find(is_close).cloned();
        self.admission = learner.map(|member| LearnerAdmission {
            member,
            began_us: now_us,
            want: None,
            confirmed: false,
        });
        false
    }

    /// Deletes data that moves have left here, of shards that another group owns.
    fn clean_up(&mut self, group: &GroupRow, view: &mut DriverView<'_>) {
        if !view.is_free(&self.cleaner) {
            return;
        }
        let table = view.table;
        for row in table.moves.values() {
            if let MoveKind::Shards { runs, to, .. } = &row.kind
                && *to == group.number
            {
                self.incoming.entry(row.id).or_insert_with(|| runs.clone());
            }
        }
        self.incoming.retain(|id, runs| {
            let open = table.moves.get(id).is_some_and(|row| row.step != MoveStep::Clean);
            if !open {
                self.litter.append(runs);
            }
            open
        });
        // Shards without a group may have data from before the groups.
        let foreign = table.parts(&self.litter).filter(|(_, o)| *o != group.number && *o != 0);
        let is_incoming = |run: &ShardRun| self.incoming.values().flatten().any(|i| i.meets(*run));
        let (mut later, mut runs): (Vec<_>, Vec<_>) =
            foreign.map(|(run, _)| run).partition(is_incoming);
        later.extend(runs.drain(runs.len().min(DROPPED)..));
        self.litter = later;
        if !runs.is_empty() {
            let (group, upto) = (self.name.clone(), table.last_move());
            let call = HostCall::DropShards { group, runs: runs.clone(), upto };
            view.host(&mut self.cleaner, runs, call);
        }
    }

    /// Returns whether another member can take the leadership over now. One that has refused for a
    /// while is left out for some time.
    fn may_take_over(&self, group: &GroupRow, node: &str, view: &DriverView<'_>) -> bool {
        let refused_us = self.unwilling.as_ref().filter(|unwilling| unwilling.node == node);
        let refused_us = refused_us.map_or(0, |u| view.now_us.saturating_sub(u.since_us));
        node != view.name
            && !UNWILLING_US.contains(&refused_us)
            && group.member(node).is_some_and(|member| view.table.may_lead(member))
    }
}
