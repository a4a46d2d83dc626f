//! Failover of a replica group. [`ReplicaMachine`] drives one node's replica of one group.
//!
//! The ledger chooses the primary; `ledger::replication::group::election` describes the rules and
//! why they are safe. This module keeps the host in the role that the group's phase requires:
//!
//! - `Serving`: the replica follows the primary. When the lease is free, the replica opens an
//!   election.
//! - `Electing`: the replica *detaches* (stops accepting and serving log records), then reads its
//!   position, then reports it.
//! - `Elected`: the winner acquires the lease, checks its position, promotes the host, checks that
//!   the log ends in the new epoch, records the promotion and opens the gate.
//!
//! A winner or primary whose host fails *steps down*: it releases the lease and abstains from
//! elections for `ABSTAIN_US`, so that another replica can win.
//!
//! A group's *round* is the routing table revision at which its current phase started.
//!
//! # Why it is safe
//! - For each group, this module runs the `follow`, `promote` and `position` callbacks one at a
//!   time, even if a callback misses its deadline. A position that is reported in an election was
//!   therefore read after the host finished detaching.
//! - A process that is not registered in the routing table detaches. A cloned or replaced process
//!   is not registered, so it neither serves nor confirms records.
//! - The gate opens only once the local routing table includes this node's promotion. The table
//!   then also includes every change by the previous primaries: the replicas that they admitted to
//!   the in-sync set, and the write fences that they set for shard migrations.
//! - The gate closes before the lease expires in the ledger, so a deposed primary cannot
//!   acknowledge a write. The ledger rejects a deposed primary's proposals, because they carry an
//!   old epoch.

use super::primary::PrimaryMachine;
use super::sampler::{PositionSample, PositionSampler, SentReport};
use crate::base::mutant::mutant;
use crate::base::{Status, Token};
use crate::ledger::replication::{
    GroupPhase, GroupRow, PrimaryElect, PrimaryOp, ReplicaPosition, ReplicationMode, RouteOp,
    RouteOutcome,
};
use crate::replication::calls::{CallCompletion, CallPacer, RETRY_US};
use crate::replication::command::{CallId, CallResult, DriverCommand, HostCall, Upstream};
use crate::replication::context::PollContext;

/// How long a replica abstains from elections after it has failed as winner or primary.
const ABSTAIN_US: u64 = 1_000_000;
/// How long the replicas wait for the winner of an election to acquire the lease.
const ACQUIRE_TIMEOUT_US: u64 = 500_000;

/// The host's current replication role.
#[derive(Clone, Debug, PartialEq, Eq)]
enum HostRole {
    /// No `follow` or `promote` callback has been issued yet. The host starts detached.
    Initial,
    /// A `follow` or `promote` callback is running or has failed.
    Changing,
    Detached,
    Following(Upstream, Token),
    Promoted(Token),
}

/// This node's relationship to the group's lease.
#[derive(Debug)]
enum LeaseRole {
    None,
    /// This node holds the lease, and is promoting the host. The gate is closed.
    Winner {
        epoch: Token,
        since_us: u64,
    },
    Primary(Box<PrimaryMachine>),
}

#[derive(Debug)]
enum ReplicaCall {
    /// Changes the host's role to this one.
    Role(HostRole),
    /// Reads the position. Holds the time at which the call was issued.
    Position(u64),
    /// Records the promotion under this epoch in the ledger.
    Promoted(Token),
    Open(Token),
    DropGroup,
    Dropped,
}

#[derive(Debug)]
pub(crate) struct ReplicaMachine {
    name: String,
    pacer: CallPacer<ReplicaCall>,
    election_pacer: CallPacer<()>,
    host: HostRole,
    /// Earliest time of the next `follow` call. This backoff does not delay `position` calls.
    next_follow_us: u64,
    lease: LeaseRole,
    /// Why this node must step down; `None` if nothing has failed.
    failure: Option<String>,
    /// Time since which the `position` callback has been failing; 0 after a timeout, so that the
    /// failure counts as long-lasting at once.
    failing_since_us: Option<u64>,
    /// Time of the first `position` call since the last successful one.
    reading_since_us: Option<u64>,
    is_campaigning: bool,
    /// The group's last seen round (`GroupRow::round`), and the time at which it was first seen.
    round: (u64, u64),
    /// The round in which this node was elected. Cleared when the round ends.
    won_round: Option<u64>,
    /// The round in which this node last stepped down.
    failed_round: Option<u64>,
    abstains_until_us: u64,
    pub(crate) sampler: PositionSampler,
    /// True once the host has deleted the data of the removed replica.
    is_dropped: bool,
    pub(crate) is_done: bool,
}

impl ReplicaMachine {
    pub(crate) fn new(name: &str) -> ReplicaMachine {
        ReplicaMachine {
            name: name.to_owned(),
            pacer: CallPacer::default(),
            election_pacer: CallPacer::default(),
            host: HostRole::Initial,
            next_follow_us: 0,
            lease: LeaseRole::None,
            failure: None,
            failing_since_us: None,
            reading_since_us: None,
            is_campaigning: false,
            round: (0, 0),
            won_round: None,
            failed_round: None,
            abstains_until_us: 0,
            sampler: PositionSampler::default(),
            is_dropped: false,
            is_done: false,
        }
    }

    /// Records a newly acquired lease.
    pub(crate) fn on_elected(&mut self, epoch: Token, now_us: u64) {
        // Ignore a grant that arrives after the campaign was withdrawn: the withdrawal has already
        // released that lease.
        if self.is_campaigning {
            (self.lease, self.failure) = (LeaseRole::Winner { epoch, since_us: now_us }, None);
        }
    }

    pub(crate) fn on_lease_lost(&mut self, epoch: Token) {
        if self.lease_epoch() == Some(epoch) {
            self.lease = LeaseRole::None;
        }
    }

    /// Returns the epoch of the lease that this node holds.
    pub(crate) fn lease_epoch(&self) -> Option<Token> {
        match &self.lease {
            LeaseRole::None => None,
            LeaseRole::Winner { epoch, .. } => Some(*epoch),
            LeaseRole::Primary(primary) => Some(primary.epoch),
        }
    }

    pub(crate) fn primary(&self) -> Option<&PrimaryMachine> {
        match &self.lease {
            LeaseRole::Primary(primary) => Some(primary),
            _ => None,
        }
    }

    /// Returns the epoch if this node is primary and has opened its gate.
    pub(crate) fn primary_epoch(&self) -> Option<Token> {
        self.primary().filter(|primary| primary.is_open).map(|primary| primary.epoch)
    }

    pub(crate) fn on_result(&mut self, call: CallId, completion: CallCompletion, now_us: u64) {
        if self.election_pacer.awaits(call) {
            self.election_pacer.complete(call, completion, now_us);
        } else if self.pacer.awaits(call) {
            if let Some((kind, result)) = self.pacer.complete(call, completion, now_us) {
                self.on_own_result((call, kind), result, now_us);
            }
        } else if let LeaseRole::Primary(primary) = &mut self.lease {
            primary.on_result(call, completion, now_us);
        }
    }

    fn on_own_result(
        &mut self,
        (call, kind): (CallId, ReplicaCall),
        result: CallResult,
        now_us: u64,
    ) {
        match (kind, result) {
            (ReplicaCall::Role(HostRole::Promoted(epoch)), CallResult::Failed(error)) => {
                self.fail(epoch, format!("promote failed: {}", error.message()));
            }
            (ReplicaCall::Role(_), CallResult::Failed(_)) => {
                (self.next_follow_us, self.pacer.retry_us) = (now_us + RETRY_US, now_us);
            }
            (ReplicaCall::Role(role), _) => {
                self.host = role;
                self.sampler.invalidate();
            }
            (ReplicaCall::Position(issued_us), CallResult::Position(position)) => {
                (self.failing_since_us, self.reading_since_us) = (None, None);
                if self.sampler.on_read(Some(position), issued_us)
                    && let Some(epoch) = self.lease_epoch()
                    && !mutant!("regressed-primary-keeps-lease")
                {
                    // The log has lost records. Step down, or this primary would write different
                    // records at offsets that its replicas already have.
                    self.fail(epoch, format!("the log has gone back to \"{position}\""));
                }
                if let LeaseRole::Primary(primary) = &mut self.lease {
                    primary.sample = Some(PositionSample { position, call, issued_us });
                }
            }
            (ReplicaCall::Position(issued_us), result) => {
                self.sampler.on_read(None, issued_us);
                let has_timed_out =
                    matches!(result, CallResult::Failed(e) if e.status() == Status::Timeout);
                let since_us = self.failing_since_us.unwrap_or(issued_us);
                self.failing_since_us = Some(if has_timed_out { 0 } else { since_us });
            }
            (ReplicaCall::Promoted(epoch), CallResult::Submitted(RouteOutcome::Rejected(_))) => {
                self.fail(epoch, "the election is no longer valid".to_owned());
            }
            // This node may be unable to persist the epoch. Step down so that another replica can
            // try.
            (ReplicaCall::Open(epoch), CallResult::Failed(error)) => {
                self.fail(epoch, error.message().to_owned());
            }
            (ReplicaCall::Open(epoch), _) => {
                if let LeaseRole::Primary(primary) = &mut self.lease {
                    primary.is_open |= primary.epoch == epoch;
                }
            }
            (ReplicaCall::DropGroup, result) => self.is_dropped = result.is_success(),
            (ReplicaCall::Promoted(_) | ReplicaCall::Dropped, _) => {}
        }
    }

    fn fail(&mut self, epoch: Token, reason: String) {
        if self.lease_epoch() == Some(epoch) {
            self.failure = Some(reason);
        }
    }

    /// Issues the next calls.
    pub(crate) fn step(&mut self, context: &mut PollContext<'_>) {
        let table = context.table;
        let group = table.group(&self.name).filter(|group| group.replica(context.name).is_some());
        let Some(group) = group.filter(|_| context.session.0 != 0) else {
            return self.retire(group.is_none(), context);
        };
        self.is_dropped = false;
        self.track_round(group, context);
        self.update_lease(group, context);
        let wants_lease = match context.closing {
            Some(_) => self.primary().is_some(),
            None => self.failed_round != Some(group.round),
        };
        self.set_campaign(wants_lease, context);
        if let LeaseRole::Primary(primary) = &mut self.lease
            && primary.is_open
        {
            primary.step(group, context);
            if primary.switchover.is_closed {
                self.set_campaign(false, context);
            }
        }
        if context.closing.is_some() && self.primary().is_none() {
            return;
        }
        self.open_election(group, context);
        if context.can_call(&self.pacer) {
            self.drive_host(group, context);
        }
    }

    fn own_election<'a>(
        group: &'a GroupRow,
        context: &PollContext<'_>,
    ) -> Option<&'a PrimaryElect> {
        match &group.phase {
            GroupPhase::Elected(elect) if elect.session == context.session => Some(elect),
            _ => None,
        }
    }

    fn track_round(&mut self, group: &GroupRow, context: &PollContext<'_>) {
        if self.round.0 == group.round {
            return;
        }
        self.round = (group.round, context.now_us);
        if self.won_round.is_some() && group.phase == GroupPhase::Electing {
            // This node won the previous election, but was not promoted. It must abstain, because a
            // winner that cannot acquire the lease would otherwise win every election.
            self.abstains_until_us = context.now_us + ABSTAIN_US;
        }
        self.won_round = ReplicaMachine::own_election(group, context).map(|_| group.round);
        if self.won_round.is_some() {
            // Read the position again. This replica won with a position that the ledger or the old
            // primary saw earlier, and the host may have lost records since then.
            self.sampler.invalidate();
        }
    }

    /// Turns the winner into the primary once its promotion is recorded. Releases the lease after a
    /// switchover or a failure, or when this node is no longer the group's primary.
    fn update_lease(&mut self, group: &GroupRow, context: &mut PollContext<'_>) {
        let Some(epoch) = self.lease_epoch() else { return };
        let is_serving = group.phase == GroupPhase::Serving && group.epoch == epoch;
        match &self.lease {
            LeaseRole::Winner { .. } if is_serving => {
                self.lease =
                    LeaseRole::Primary(Box::new(PrimaryMachine::new(group, context.now_us)));
            }
            LeaseRole::Winner { since_us, .. } => {
                let timeout_ms = context.options.callback_timeout_ms;
                if context.is_due(since_us + 1_000 * timeout_ms) {
                    self.fail(epoch, format!("the promotion took longer than {timeout_ms} ms"));
                }
                if let Some(elect) = ReplicaMachine::own_election(group, context) {
                    self.check_winner(epoch, elect);
                } else if matches!(&group.phase, GroupPhase::Elected(e) if e.session.0 == 0)
                    && self.won_round == Some(group.round)
                {
                    self.fail(epoch, "the election is no longer valid".to_owned());
                }
            }
            LeaseRole::Primary(primary) if !is_serving && primary.switchover.is_drained() => {
                self.lease = LeaseRole::None;
                return context.commands.push(DriverCommand::Release { group: self.name.clone() });
            }
            LeaseRole::Primary(_) if !is_serving => return self.set_campaign(false, context),
            _ => {}
        }
        if self.host == HostRole::Promoted(epoch) && !mutant!("failing-primary-keeps-lease") {
            self.check_host(group, epoch, context);
        }
        if let Some(reason) = self.failure.take() {
            tracing::warn!(group = self.name, epoch = epoch.0, reason, "stepping down as primary");
            self.failed_round = Some(group.round);
            self.abstains_until_us = context.now_us + ABSTAIN_US;
            self.set_campaign(false, context);
        }
    }

    /// Steps down if the host's log is behind the position with which this replica won the
    /// election, or if the `position` callback fails.
    fn check_winner(&mut self, epoch: Token, elect: &PrimaryElect) {
        match self.sampler.position() {
            Some(position) if position < elect.position && !mutant!("winner-not-verified") => {
                self.fail(
                    epoch,
                    format!("the log is at \"{position}\", expected at least {}", elect.position),
                );
            }
            None if self.failing_since_us.is_some() => {
                self.fail(epoch, "the position callback has failed".to_owned());
            }
            _ => {}
        }
    }

    /// Steps down if the promoted host cannot return its position, or if the last record of the
    /// host's log is not in `epoch`.
    fn check_host(&mut self, group: &GroupRow, epoch: Token, context: &mut PollContext<'_>) {
        let tolerance_us = 1_000 * context.options.lease_ttl_ms;
        if self.failing_since_us.is_some_and(|since_us| context.is_due(since_us + tolerance_us)) {
            self.fail(epoch, "the position callback keeps failing".to_owned());
        }
        // An `async` primary measures lag against its own position. Without that position, every
        // replica appears to lag, and is excluded from the in-sync set at the lag limit. No replica
        // could then be elected, so step down after three quarters of the lag limit.
        let limit_us = context.options.lag_us(group.mode) / 4 * 3;
        if group.mode == ReplicationMode::Async
            && group.in_sync() > 1
            && self.reading_since_us.is_some_and(|since_us| context.is_due(since_us + limit_us))
        {
            let reason = format!("no position within {} ms", limit_us / 1_000);
            context.calls.record_error("position", &self.name, &reason);
            self.fail(epoch, reason);
        }
        let in_epoch =
            |position: &ReplicaPosition| position.log().is_some_and(|p| p.epoch == epoch.0);
        if let Some(position) = self.sampler.position().filter(|position| !in_epoch(position)) {
            let reason = format!(
                "after promote, the log must end in epoch {epoch}, but the position is \
                 \"{position}\""
            );
            context.calls.record_error("promote", &self.name, &reason);
            self.fail(epoch, reason);
        }
    }

    /// Starts or stops the campaign for the lease. Stopping also gives up the lease.
    fn set_campaign(&mut self, is_wanted: bool, context: &mut PollContext<'_>) {
        if std::mem::replace(&mut self.is_campaigning, is_wanted) == is_wanted {
            return;
        }
        let group = self.name.clone();
        if is_wanted {
            context.commands.push(DriverCommand::Campaign { group });
        } else {
            self.lease = LeaseRole::None;
            context.commands.push(DriverCommand::Withdraw { group });
        }
    }

    /// Opens an election if the group's lease appears to be free. The ledger verifies that the
    /// lease is free.
    fn open_election(&mut self, group: &GroupRow, context: &mut PollContext<'_>) {
        if context.holders.contains_key(&self.name) || self.lease_epoch().is_some() {
            return;
        }
        let is_abandoned = match &group.phase {
            GroupPhase::Electing => false,
            GroupPhase::Serving => true,
            GroupPhase::Elected(elect) => {
                elect.session.0 == 0
                    || self.failed_round == Some(group.round)
                    || context.is_due(self.round.1 + ACQUIRE_TIMEOUT_US)
            }
        };
        if is_abandoned && context.can_call(&self.election_pacer) {
            let op = RouteOp::OpenElection { group: group.number, round: group.round };
            context.submit(&mut self.election_pacer, (), op);
        }
    }

    /// Returns the role that the host needs while this node has no lease; `None` to keep its role.
    fn replica_role(&self, group: &GroupRow, context: &PollContext<'_>) -> Option<HostRole> {
        let follow = |node: &str, epoch: Token| {
            let address = context.table.address(node).to_owned();
            let upstream =
                Upstream { node: node.to_owned(), address, replica_id: context.session.0 };
            Some(HostRole::Following(upstream, epoch))
        };
        let is_settled = !matches!(self.host, HostRole::Initial | HostRole::Changing);
        match (&group.phase, context.holders.get(&self.name)) {
            (GroupPhase::Serving, _) if group.primary != context.name => {
                follow(&group.primary, group.epoch)
            }
            (GroupPhase::Serving, _) => Some(HostRole::Detached),
            (GroupPhase::Elected(elect), Some(holder))
                if holder.node == elect.node
                    && holder.node != context.name
                    && mutant!("follow-before-promotion") =>
            {
                follow(&holder.node, holder.epoch)
            }
            (GroupPhase::Electing, _) if is_settled && mutant!("report-without-detaching") => None,
            // Keep the current role until the winner is promoted. In a switchover, the other
            // replicas thus go from the old primary to the new one without detaching.
            (GroupPhase::Elected(_), _) if is_settled => None,
            _ => Some(HostRole::Detached),
        }
    }

    /// Issues the group's next call, such as a role change or a position read.
    fn drive_host(&mut self, group: &GroupRow, context: &mut PollContext<'_>) {
        let name = self.name.clone();
        let mut needs_sample = false;
        match &mut self.lease {
            LeaseRole::None => {
                if let Some(role) = self.replica_role(group, context).filter(|r| *r != self.host)
                    && context.is_due(self.next_follow_us)
                {
                    return self.change_role(role, group.epoch, context);
                }
            }
            // The grant can arrive before the local table shows that this node has won.
            LeaseRole::Winner { .. } if ReplicaMachine::own_election(group, context).is_none() => {
                return;
            }
            LeaseRole::Winner { epoch, .. } => {
                let epoch = *epoch;
                if self.host != HostRole::Promoted(epoch) {
                    if self.sampler.position().is_some() {
                        return self.change_role(HostRole::Promoted(epoch), epoch, context);
                    }
                } else if self.sampler.position().is_some() {
                    let max_loss_ms = context.options.max_loss_ms(group.mode);
                    let (kind, op) =
                        (ReplicaCall::Promoted(epoch), PrimaryOp::Promoted { max_loss_ms });
                    return context.propose(&mut self.pacer, kind, &name, epoch, op);
                }
            }
            LeaseRole::Primary(primary) if !primary.is_open => {
                let epoch = primary.epoch;
                debug_assert!(
                    group.phase == GroupPhase::Serving
                        && group.epoch == epoch
                        && group.primary == context.name,
                    "the gate opens only once the table shows this node's promotion"
                );
                debug_assert!(
                    self.host == HostRole::Promoted(epoch),
                    "the gate opens only on a promoted host"
                );
                let command = |call| DriverCommand::Open { call, group: name, epoch };
                return context.call(&mut self.pacer, ReplicaCall::Open(epoch), command);
            }
            LeaseRole::Primary(primary) => needs_sample = primary.needs_sample(),
        }
        if self.sampler.is_due(group, context) || needs_sample {
            self.reading_since_us.get_or_insert(context.now_us);
            let kind = ReplicaCall::Position(context.now_us);
            context.call_host(&mut self.pacer, kind, HostCall::Position { group: name });
        }
    }

    fn change_role(&mut self, role: HostRole, epoch: Token, context: &mut PollContext<'_>) {
        debug_assert!(
            role == HostRole::Detached || context.session.0 != 0,
            "an unregistered process must detach"
        );
        debug_assert!(
            matches!(role, HostRole::Promoted(_)) == self.lease_epoch().is_some(),
            "only the lease holder is promoted, and it neither follows nor detaches"
        );
        let group = self.name.clone();
        let call = match role.clone() {
            HostRole::Promoted(epoch) => HostCall::Promote { group, epoch },
            HostRole::Following(primary, epoch) => {
                let node = primary.node.clone();
                context.commands.push(DriverCommand::Observe { group: group.clone(), epoch, node });
                HostCall::Follow { group, primary: Some(primary), epoch }
            }
            _ => HostCall::Follow { group, primary: None, epoch },
        };
        self.host = HostRole::Changing;
        context.call_host(&mut self.pacer, ReplicaCall::Role(role), call);
    }

    /// Returns the position report to send, if any.
    pub(crate) fn next_report(&mut self, context: &mut PollContext<'_>) -> Option<SentReport> {
        let group = context.table.group(&self.name)?;
        group.replica(context.name)?;
        let is_detached = self.host == HostRole::Detached || mutant!("report-without-detaching");
        let can_vote = is_detached && context.is_due(self.abstains_until_us);
        debug_assert!(
            self.host != HostRole::Detached || !context.calls.is_changing_role(&self.name),
            "a replica reports in an election only after it has finished detaching"
        );
        self.sampler.next_report(group, can_vote, context)
    }

    /// Detaches the host. Called when this process is not registered, or when its replica has been
    /// removed (`is_removed`). For a removed replica, also deletes the data if the routing table
    /// lists that data for deletion.
    fn retire(&mut self, is_removed: bool, context: &mut PollContext<'_>) {
        self.set_campaign(false, context);
        if context.closing.is_some() || !context.can_call(&self.pacer) {
            return;
        }
        let node = context.table.nodes.get(context.name).filter(|_| context.session.0 != 0);
        let must_drop = is_removed && node.is_some_and(|node| node.is_dropping(&self.name));
        let group = self.name.clone();
        if !matches!(self.host, HostRole::Initial | HostRole::Detached) {
            if context.is_due(self.next_follow_us) {
                let epoch = context.table.group(&group).map_or(Token(0), |row| row.epoch);
                self.change_role(HostRole::Detached, epoch, context);
            }
        } else if !must_drop {
            self.is_done =
                is_removed && !context.calls.running().any(|c| c.name_and_group().1 == group);
        } else if self.is_dropped {
            context.submit(&mut self.pacer, ReplicaCall::Dropped, RouteOp::Dropped(group));
        } else if !context.calls.running().any(|call| call.name_and_group().1 == group) {
            self.sampler = PositionSampler::default();
            context.call_host(
                &mut self.pacer,
                ReplicaCall::DropGroup,
                HostCall::DropGroup { group },
            );
        }
    }
}
