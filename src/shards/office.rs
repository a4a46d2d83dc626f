//! Failover of a replica group. [`GroupDuty`] drives one node's replica of one group.
//!
//! # Problem
//!
//! When a primary fails, a replica must take over without losing an acknowledged write, and two
//! primaries must never acknowledge writes at the same time. The host replicates the data; the
//! ledger stores only the lease and the in-sync set. The design resembles Kafka's in-sync replicas
//! (ISR).
//!
//! # Algorithm
//!
//! Every replica campaigns for the group's lock, and the ledger grants it only to an in-sync
//! replica. The winner then:
//! 1. Refreshes the routing table with a linearizable read, to see the current in-sync set and any
//!    migration fence.
//! 2. Calls the host to apply its log and replicate it to the other in-sync replicas. Meanwhile it
//!    excludes unresponsive replicas, such as the failed primary.
//! 3. Opens the gate. If the host fails or exceeds `lead_ms`, it releases the lease instead.
//!
//! The primary maintains the in-sync set. It excludes a replica that has lagged for `lag_ms` or
//! lost its session, but never goes below `min_in_sync`. It admits a learner that has caught up.
//! For a switchover, it drains its gate and transfers the lease.
//!
//! # Why it is safe
//! - A write is acknowledged only after all in-sync replicas have it, so any replica that can be
//!   elected has every acknowledged write.
//! - Writes keep waiting for a lagging replica until the ledger has committed its exclusion.
//! - Writes start waiting for a learner before its admission is proposed. The proposal is sent only
//!   after the learner has also acknowledged all earlier writes.
//! - The gate closes before the lease expires in the ledger, so a deposed primary cannot
//!   acknowledge a write. The ledger rejects its proposals, because they carry its old epoch.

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

/// Backoff after a failed call.
const RETRY_US: u64 = 200_000;
/// Backoff before retrying `Lead` on a host that is not ready yet.
const LEAD_RETRY_US: u64 = 20_000;
/// Maximum number of concurrent switchovers per node.
const HANDOVERS: usize = 16;
/// Backoff after a failed admission or deletion.
const LATER_US: u64 = 1_000_000;
/// After a switchover has timed out, the old primary delays its campaign by this much, so that
/// another replica can take over.
const REST_US: u64 = 1_000_000;
/// A replica is skipped as successor while the time since its first failed switchover is in this
/// range. Before that, the switchover is retried.
const UNWILLING_US: Range<u64> = 2_000_000..12_000_000;
/// Maximum number of shard ranges per `DropShards` call.
const DROPPED: usize = 1_024;
/// Number of replication polls per `lag_ms`.
const LOOKS: u32 = 4;

/// This node's role in the group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum OfficePhase {
    /// Another replica is primary, or none is.
    #[default]
    Follower,
    /// This node holds the lease and is preparing. The gate is closed.
    Elected {
        epoch: Token,
        /// Time of the election.
        since_us: u64,
        /// ID of the last call issued before the election.
        after: CallId,
    },
    /// This node holds the lease but cannot serve as primary.
    Unfit(Token),
    /// The host is ready, and the gate is being opened.
    Ready(Token),
    /// The gate is open.
    Leading(Token),
    /// A switchover closed the gate, but the writes in flight did not finish in time.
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

#[derive(Debug)]
pub(super) enum GroupCall {
    Follow,
    Lead,
    /// Polls the acknowledged positions of these replicas.
    Look(Vec<String>),
    Open,
    /// Transfers the lease to this replica.
    HandOver(String),
    Change,
    Forget,
}

/// An admission in progress. The learner is already in the acknowledgement set.
#[derive(Debug)]
struct LearnerAdmission {
    member: GroupMember,
    began_us: u64,
    /// Position that the learner must acknowledge. It covers all writes that did not wait for the
    /// learner.
    want: Option<u64>,
    /// True once the learner has acknowledged `required`. From then on it has every acknowledged
    /// write, and writes must keep waiting for it until the ledger has decided on the admission.
    confirmed: bool,
}

/// A replica to which a switchover has failed.
#[derive(Debug)]
struct UnwillingHeir {
    node: String,
    /// Time of the first failure.
    since_us: u64,
}

/// Tracks one replica's replication lag.
#[derive(Clone, Copy, Debug)]
struct AckWatch {
    /// Position that the replica must acknowledge.
    want: u64,
    /// Number of consecutive polls in which `required` was unacknowledged. Counting polls instead
    /// of time keeps a stall of this process from being blamed on the replica.
    missed: u32,
}

#[derive(Debug)]
pub(super) struct GroupDuty {
    name: String,
    pub(super) pace: DutyPace<GroupCall>,
    phase: OfficePhase,
    /// True while this node campaigns for the group's lock.
    campaigns: bool,
    /// Earliest time to campaign again, unless another replica has become primary.
    rest_us: u64,
    /// The primary that the host follows, and its epoch.
    followed: Option<(String, Token)>,
    admission: Option<LearnerAdmission>,
    /// Earliest time of the next admission attempt.
    admit_us: u64,
    acks: BTreeMap<String, AckWatch>,
    /// The target of the last failed switchover.
    unwilling: Option<UnwillingHeir>,
    /// Time of the next replication poll.
    look_us: u64,
    /// ID of the migration whose learner has no session, and since when, in microseconds.
    away: Option<(u64, u64)>,
    /// Shards being copied to this group, by migration ID.
    incoming: BTreeMap<u64, Vec<ShardRun>>,
    /// Shards that may have leftover data here, to be deleted if another group owns them.
    litter: Vec<ShardRun>,
    /// Separate flow control for deletions, which may be slow. Holds the ranges being deleted.
    cleaner: DutyPace<Vec<ShardRun>>,
    /// True once the group has appeared in the table.
    is_known: bool,
    /// True if the table has been frozen since it last listed this node as a replica.
    is_in_doubt: bool,
    /// True once deletion of all the group's data has started.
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

    /// Records a newly acquired lease. `after` is the ID of the last call issued before the
    /// election.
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

    /// Records that the table was frozen by a forced recovery. The host then keeps the group's
    /// data, even if the recovered table does not list this node as a replica.
    pub(super) fn doubt_table(&mut self) {
        self.is_in_doubt = true;
    }

    pub(super) fn lost(&mut self, epoch: Token) {
        if self.phase.epoch() == Some(epoch) {
            (self.phase, self.admission) = (OfficePhase::Follower, None);
        }
    }

    /// Returns the epoch if this node is primary and its gate is open.
    pub(super) fn leads(&self) -> Option<Token> {
        match self.phase {
            OfficePhase::Leading(epoch) => Some(epoch),
            _ => None,
        }
    }

    /// Returns whether this node holds the lease and is still preparing the host.
    pub(super) fn is_preparing(&self) -> bool {
        matches!(self.phase, OfficePhase::Elected { .. })
    }

    /// Returns the learner that is being admitted.
    pub(super) fn admitted(&self) -> Option<&str> {
        self.admission.as_ref().map(|admission| admission.member.node.as_str())
    }

    pub(super) fn is_handing_over(&self) -> bool {
        matches!(self.pace.kind(), Some(GroupCall::HandOver(_)))
    }

    /// Returns whether the node has been assigned to the group again while the data of its previous
    /// replica is still being deleted.
    pub(super) fn drops_own(&self, node: &str, table: &RouteTable) -> bool {
        self.is_dropping
            && table.group(&self.name).is_some_and(|group| group.member(node).is_some())
    }

    pub(super) fn is_over(&self) -> bool {
        self.over
    }

    /// Returns whether deletion of all the group's data has started.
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
                    // Previous primaries may have left data of any shard behind.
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
            // Persisting the epoch may have failed here but succeed on another replica.
            (GroupCall::Open, OfficePhase::Ready(epoch)) => self.phase = OfficePhase::Unfit(epoch),
            (GroupCall::HandOver(_), OfficePhase::Leading(epoch)) if is_late => {
                self.phase = OfficePhase::Drained(epoch);
            }
            // The successor may not be campaigning, for example because an operator drained its
            // gate.
            (GroupCall::HandOver(heir), _) => {
                let lasts = |u: &UnwillingHeir| now_us < u.since_us + UNWILLING_US.end;
                let known = self.unwilling.take().filter(|u| u.node == *heir && lasts(u));
                let is_first = || UnwillingHeir { node: heir.clone(), since_us: now_us };
                self.unwilling = Some(known.unwrap_or_else(is_first));
            }
            _ => {}
        }
    }

    /// Processes the result of a replication poll.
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

    /// Issues the next call.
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
                // An older copy of the table could miss an admission or a fence by the previous
                // primary.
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
                // The lease is released once the last write has finished. Other replicas get the
                // first chance; if none takes over, this node reopens the gate under a new epoch.
                (self.phase, self.campaigns) = (OfficePhase::Follower, false);
                self.rest_us = view.now_us + REST_US;
                view.commands.push(DriverCommand::Withdraw { group: self.name.clone() });
                view.wake_at(self.rest_us);
            }
        }
    }

    /// Stops campaigning and deletes the data, after this node's replica has been removed.
    fn leave(&mut self, view: &mut DriverView<'_>) {
        let group = self.name.clone();
        if std::mem::take(&mut self.campaigns) {
            view.commands.push(DriverCommand::Withdraw { group: group.clone() });
        }
        (self.phase, self.followed, self.admission) = (OfficePhase::Follower, None, None);
        if !self.is_known || self.is_in_doubt {
            // Keep the data: the group may belong to another ledger, or a recovery may have lost
            // changes.
            tracing::warn!(group, "keeping the data of a group that is not assigned to this node");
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

    /// Prepares the host to become primary, before the gate opens.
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
        // A failed primary is still in the in-sync set but acknowledges nothing. Excluding it may
        // first require more in-sync replicas, so learners are admitted even at this stage.
        if self.exclude_laggard(group, epoch, 1, view)
            || self.look(group, view)
            || self.admit(group, epoch, view)
        {
            return;
        }
        let (group, timeout_ms) = (self.name.clone(), view.options.lag_ms / u64::from(LOOKS));
        view.host(&mut self.pace, GroupCall::Lead, HostCall::Lead { group, epoch, timeout_ms });
    }

    /// Releases a lease under which the gate never opened.
    fn decline(&mut self, group: &GroupRow, epoch: Token, view: &mut DriverView<'_>) {
        if group.successor == view.name {
            // Clear the switchover request first, or the next primary would hand the lease back.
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

    /// Polls the other replicas' acknowledged positions if a poll is due. Returns whether it did.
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

    /// Proposes to exclude an in-sync replica that has no session, or has lagged for more than
    /// `max_missed_polls` consecutive polls. Returns whether it did.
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

    /// Advances a requested switchover, replica migration or evacuation. Returns whether it issued
    /// a call.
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

    /// Advances the group's replica migration.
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

    /// Aborts a replica migration whose learner has had no session for `unreachable_ms`.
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
        let note = format!("node {node} has been down for {} s", most_ms / 1_000);
        self.change(epoch, DriveOp::GiveUp { id, reason: AbortReason::Unreachable, note }, view);
        true
    }

    /// Starts a switchover to the eligible replica that is primary of the fewest groups.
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

    /// Starts or advances the admission of a learner. Returns whether it issued a call.
    fn admit(&mut self, group: &GroupRow, epoch: Token, view: &mut DriverView<'_>) -> bool {
        let now_us = view.now_us;
        if let Some(admission) = &self.admission {
            let member = &admission.member;
            if !group.members.contains(member) {
                // The learner is now in sync, was removed, or has a different session.
                self.admission = None;
            } else if admission.confirmed {
                let (node, session, rev) = (member.node.clone(), member.session, group.rev);
                self.change(epoch, DriveOp::Admit { node, session, rev }, view);
                return true;
            } else if now_us.saturating_sub(admission.began_us) > 2_000 * view.options.lag_ms {
                // Not caught up within twice `lag_ms`. Stop making writes wait for it.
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

    /// Deletes data that migrations have left here for shards that another group owns.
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
        // Skip unassigned shards: their data may predate the groups.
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

    /// Returns whether `node` is another replica that can become primary now. A replica to which
    /// switchovers keep failing is skipped for a while.
    fn may_take_over(&self, group: &GroupRow, node: &str, view: &DriverView<'_>) -> bool {
        let refused_us = self.unwilling.as_ref().filter(|unwilling| unwilling.node == node);
        let refused_us = refused_us.map_or(0, |u| view.now_us.saturating_sub(u.since_us));
        node != view.name
            && !UNWILLING_US.contains(&refused_us)
            && group.member(node).is_some_and(|member| view.table.may_lead(member))
    }
}
