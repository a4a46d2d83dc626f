//! Failover of a replica group. [`ReplicaMachine`] drives one node's replica of one group.
//!
//! The ledger chooses the primary; `ledger::replication::group::election` describes the rules and
//! why they are safe. This module keeps the host in the role that the group's phase requires:
//!
//! - `Serving`: the replica follows the primary. When the lease is free, the replica may open an
//!   election (see `vacancy`). A primary whose lease lapses is *suspended*, unless promises keep
//!   its gate open. Either way it keeps its role, and *resumes* by acquiring the lock again.
//! - `Electing`: the replica waits out its promise, *detaches* (stops accepting and serving log
//!   records), then reads its position, then reports it. After a proven exit of the primary, an
//!   `async` replica first applies what it has received.
//! - `Elected`: the winner acquires the lease, checks its position, promotes the host, checks that
//!   the log ends in the new epoch, records the promotion and opens the gate.
//!
//! A winner whose host fails *steps down*: it releases the lease, and the ledger prefers another
//! replica in the next election. So does a primary whose log is damaged. The `health` module
//! handles the faults from which a primary may recover.
//!
//! A process that is closing detaches, and reports its *final position*. If the next process
//! returns at exactly that position, the ledger knows that it has lost nothing.
//!
//! # Why it is safe
//! - For each group, this module runs the `follow`, `promote` and `position` callbacks one at a
//!   time, even if a callback misses its deadline. A position that is reported in an election was
//!   therefore read after the host finished detaching.
//! - A host detaches if the replication table shows another host in its place. A cloned or replaced
//!   process thus neither serves nor confirms records. The end of a session changes no role.
//! - The gate opens only once the local replication table includes this node's promotion. The table
//!   then also includes every change by the previous primaries: the replicas that they admitted to
//!   the in-sync set, and the write fences that they set for shard migrations.
//! - The gate closes before the lease and the promises expire, so a deposed primary cannot
//!   acknowledge a write. The ledger rejects a deposed primary's proposals, because they carry an
//!   old epoch.

use std::time::Duration;

use super::health::PrimaryFault;
use super::primary::{PrimaryMachine, step_interval};
use super::promiser::Promiser;
use super::sampler::{PendingRead, PositionSample, PositionSampler, SentReport};
use super::vacancy::{VacancyWatch, silent_at};
use crate::base::{LocalTime, Status, Token};
use crate::ledger::replication::{
    GroupPhase, GroupReplica, GroupRow, PositionReport, PrimaryElect, PrimaryOp, PromotionCause,
    ReplicaPosition, ReplicationMode, ReplicationOp, ReplicationOutcome,
};
use crate::replication::calls::{CallCompletion, CallPacer, RETRY_DELAY};
use crate::replication::command::{
    CallId, CallResult, DriverCommand, HostCall, HostReport, Upstream,
};
use crate::replication::context::{FollowUp, PollContext};
use crate::replication::exchange::PrimaryStanding;
use crate::replication::latency::is_too_slow;
use crate::replication::status::ReplicaRole;

/// A link is reported once it has been down for this long, so that reconnections cost no operation.
/// The report must reach the primary before the default lag limit of a `sync` group.
pub(super) const LINK_REPORT_DELAY: Duration = Duration::from_millis(500);
/// The same for the replica's own probe, which a load balancer acts on.
const LINK_PROBE_DELAY: Duration = Duration::from_secs(1);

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
    /// This node does not campaign.
    Idle,
    /// It campaigns for a lease with this TTL.
    Candidate { ttl: Duration },
    /// It holds the lease, and is promoting the host. The gate is closed.
    Winner { epoch: Token, ttl: Duration, since: LocalTime },
    /// Its promotion is recorded. `grant` is `None` while its lease has lapsed.
    Primary { primary: Box<PrimaryMachine>, ttl: Duration, grant: Option<LockGrant> },
    /// It gives up the lease at the next step.
    SteppingDown { epoch: Token, cause: StepDown },
    /// It has stepped down, and campaigns again in the next round.
    Resigned,
}

/// An epoch in which this node has closed its gate permanently.
#[derive(Clone, Debug)]
struct EndedEpoch {
    epoch: Token,
    cause: Option<StepDown>,
}

/// A grant of the group's lock.
#[derive(Clone, Copy, Debug)]
struct LockGrant {
    token: Token,
    /// True once the gate has opened under it.
    is_active: bool,
}

/// Why a winner or a primary gives up.
#[derive(Clone, Debug)]
enum StepDown {
    /// Its host has failed, which the next election holds against it.
    Failed(String),
    /// Its promotion has failed although the host's `promote` succeeded: the gate could not open,
    /// or the log does not end in the new epoch. The next election holds that against it too.
    BadPromotion(String),
    /// It could not serve, which the next election holds against it only while the fault lasts.
    Fault(PrimaryFault),
    /// The ledger has voided the election.
    Voided,
}

#[derive(Debug)]
enum LeaseCall {
    Open { epoch: Token, token: Token },
    Resume,
}

#[derive(Debug)]
enum ReplicaCall {
    /// Changes the host's role to this one.
    Role(HostRole),
    /// Reads the position. Holds the time at which the call was issued.
    Position(LocalTime),
    /// Records the promotion under this epoch in the ledger.
    Promoted(Token),
    DropGroup,
    Dropped,
}

#[derive(Debug)]
pub(crate) struct ReplicaMachine {
    name: String,
    pacer: CallPacer<ReplicaCall>,
    /// Separate from `pacer`, so that a slow `position` callback cannot keep the gate closed.
    lease_pacer: CallPacer<LeaseCall>,
    vacancy: VacancyWatch,
    pub(crate) promiser: Promiser,
    host: HostRole,
    /// Earliest time of the next `follow` call. This backoff does not delay `position` calls.
    next_follow: LocalTime,
    lease: LeaseRole,
    ended: Option<EndedEpoch>,
    read: Option<PendingRead>,
    /// True if the last step has issued a routine read, and has set the timer for the next. Nothing
    /// else waits for that read to return.
    pub(crate) is_read_routine: bool,
    /// The last round (see [`GroupRow::round`]) that this node has seen.
    round: Option<u64>,
    /// Time at which the host reported that it cannot reach its current primary.
    link_down_since: Option<LocalTime>,
    /// True once the host has reported that it reaches that primary, or has advanced.
    has_connected: bool,
    /// How many of this node's writes the group's floor is known to cover, counted like
    /// `WriteActivity::finished`. An election could lose the later ones. `None` if no election can
    /// lose a write of this node, as in a `sync` group.
    pub(crate) writes_covered_by_floor: Option<u64>,
    /// True once a closing node has nothing left to do for this group.
    pub(crate) has_stopped: bool,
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
            lease_pacer: CallPacer::default(),
            vacancy: VacancyWatch::default(),
            promiser: Promiser::default(),
            host: HostRole::Initial,
            next_follow: LocalTime::default(),
            lease: LeaseRole::Idle,
            ended: None,
            read: None,
            is_read_routine: false,
            round: None,
            link_down_since: None,
            has_connected: false,
            writes_covered_by_floor: None,
            has_stopped: false,
            sampler: PositionSampler::default(),
            is_dropped: false,
            is_done: false,
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Records a newly acquired lease.
    pub(crate) fn on_elected(&mut self, token: Token, now: LocalTime) {
        match &mut self.lease {
            LeaseRole::Candidate { ttl } | LeaseRole::Winner { ttl, .. } => {
                self.lease = LeaseRole::Winner { epoch: token, ttl: *ttl, since: now };
            }
            // A primary cannot have won an election, because it has reported in none.
            LeaseRole::Primary { grant, .. } => {
                *grant = Some(LockGrant { token, is_active: false })
            }
            // The withdrawal of the campaign releases this lease.
            LeaseRole::Idle | LeaseRole::SteppingDown { .. } | LeaseRole::Resigned => {}
        }
    }

    pub(crate) fn on_lease_lost(&mut self, token: Token) {
        match &mut self.lease {
            LeaseRole::Winner { epoch, ttl, .. } if *epoch == token => {
                self.lease = LeaseRole::Candidate { ttl: *ttl };
            }
            LeaseRole::Primary { grant, .. } => _ = grant.take_if(|grant| grant.token == token),
            _ => {}
        }
    }

    /// Returns the standing of the group's primary, as far as this node knows it without the
    /// ledger.
    pub(crate) fn standing(&self, group: &GroupRow, now: LocalTime) -> Option<PrimaryStanding> {
        match self.primary() {
            Some(primary) => Some(primary.standing),
            None => self.promiser.standing(group, now),
        }
    }

    /// Returns whether this node is the primary, but has neither a lease nor enough promises.
    pub(crate) fn is_suspended(&self) -> bool {
        match &self.lease {
            LeaseRole::Primary { primary, grant: None, .. } => !primary.lag.activity.is_open,
            _ => false,
        }
    }

    /// Records the state of the link to the primary. Returns whether that has changed.
    pub(crate) fn set_link(&mut self, is_up: bool, now: LocalTime) -> bool {
        let was_up = self.link_down_since.is_none();
        self.has_connected |= is_up;
        self.link_down_since = if is_up { None } else { self.link_down_since.or(Some(now)) };
        was_up != is_up
    }

    /// Returns whether the link to the primary has been down for longer than a reconnection takes,
    /// plus `grace`.
    pub(crate) fn is_link_down(&self, grace: Duration, now: LocalTime) -> bool {
        self.link_down_since.is_some_and(|since| now - since >= LINK_PROBE_DELAY + grace)
    }

    /// Returns whether the link to the primary is up; `None` unless the host follows and answers.
    pub(crate) fn is_link_up(&self) -> Option<bool> {
        let is_following = matches!(self.host, HostRole::Following(..));
        (is_following && self.sampler.position().is_some())
            .then_some(self.link_down_since.is_none())
    }

    /// Returns this replica's lag, if the primary's requests for promises show it.
    pub(crate) fn lag(&self, group: &GroupRow, now: LocalTime) -> Option<Duration> {
        let position = self.sampler.position()?.log();
        let since = self.promiser.written(group, now)?.behind_since(position);
        // Until the next read of its position is overdue, the replica has probably advanced.
        let read_at = self.sampler.issued_at?;
        let until = if now - read_at < 2 * group.settings.read_interval() { read_at } else { now };
        Some(since.map_or(Duration::ZERO, |since| until - since))
    }

    /// Returns the epoch in which this node is the winner or the primary.
    pub(crate) fn lease_epoch(&self) -> Option<Token> {
        match &self.lease {
            LeaseRole::Idle | LeaseRole::Candidate { .. } | LeaseRole::Resigned => None,
            LeaseRole::Winner { epoch, .. } | LeaseRole::SteppingDown { epoch, .. } => Some(*epoch),
            LeaseRole::Primary { primary, .. } => Some(primary.epoch),
        }
    }

    pub(crate) fn is_awaiting_writes(&self) -> bool {
        self.primary().is_some_and(|primary| primary.switchover.is_awaiting_writes())
    }

    pub(crate) fn primary(&self) -> Option<&PrimaryMachine> {
        match &self.lease {
            LeaseRole::Primary { primary, .. } => Some(primary),
            _ => None,
        }
    }

    pub(crate) fn role(&self) -> ReplicaRole {
        match self.host {
            _ if self.primary_epoch().is_some() => ReplicaRole::Primary,
            HostRole::Following(..) => ReplicaRole::Replica,
            _ => ReplicaRole::Detached,
        }
    }

    /// Returns the epoch if this node is primary and has opened its gate.
    pub(crate) fn primary_epoch(&self) -> Option<Token> {
        self.primary().filter(|primary| primary.is_open).map(|primary| primary.epoch)
    }

    /// Checks the inputs that wake nobody, renews a steady primary's promises, and requests the
    /// next look. Returns false if a step is needed now.
    pub(crate) fn look(&mut self, group: &GroupRow, context: &mut PollContext<'_>) -> bool {
        if let LeaseRole::Primary { primary, .. } = &mut self.lease {
            return self.read.is_none() && primary.look(group, context);
        }
        let silent_at = silent_at(group, self.promiser.serving_until(group));
        silent_at.filter(|at| *at > context.now).map(|at| context.look_at(at)).is_some()
    }

    /// Completes a call. Returns what that requires of the next poll.
    pub(in crate::replication) fn on_result(
        &mut self,
        call: CallId,
        completion: CallCompletion,
        now: LocalTime,
    ) -> FollowUp {
        let follow_up = match (&completion, self.sampler.position()) {
            (CallCompletion::Finished(CallResult::Position(report)), Some(last))
                if self.is_read_routine =>
            {
                match (last.log(), report.position.log()) {
                    _ if self.sampler.is_unchanged(report) => FollowUp::Nothing,
                    _ if report.position == last => FollowUp::Report,
                    (Some(old), Some(new)) if old.epoch == new.epoch && old < new => {
                        FollowUp::Report
                    }
                    _ => FollowUp::Step,
                }
            }
            _ => FollowUp::Step,
        };
        if self.vacancy.pacer.awaits(call) {
            self.vacancy.pacer.complete(call, completion, now);
        } else if self.lease_pacer.awaits(call) {
            if let Some((LeaseCall::Open { epoch, token }, result)) =
                self.lease_pacer.complete(call, completion, now)
            {
                self.on_opened(epoch, token, result);
            }
        } else if self.pacer.awaits(call) {
            if let Some((kind, result)) = self.pacer.complete(call, completion, now) {
                self.on_own_result(call, kind, result, now);
            }
        } else if let LeaseRole::Primary { primary, .. } = &mut self.lease {
            primary.on_result(call, completion, now);
        }
        follow_up
    }

    fn on_own_result(
        &mut self,
        call: CallId,
        kind: ReplicaCall,
        result: CallResult,
        now: LocalTime,
    ) {
        match (kind, result) {
            (ReplicaCall::Role(HostRole::Promoted(epoch)), CallResult::Failed(error)) => {
                self.fail(epoch, format!("promote failed: {}", error.message()));
            }
            (ReplicaCall::Role(_), CallResult::Failed(_)) => {
                self.next_follow = now + RETRY_DELAY;
                self.pacer.retry_at = now;
            }
            (ReplicaCall::Role(role), _) => {
                self.host = role;
                self.read.iter_mut().for_each(|read| read.has_failed = false);
                self.sampler.invalidate();
            }
            (ReplicaCall::Position(issued_at), CallResult::Position(report)) => {
                let position = report.position;
                // A primary applies what it writes, whatever its host still says of that.
                let is_promoted = matches!(self.host, HostRole::Promoted(_));
                let applied = report.applied.filter(|_| !is_promoted);
                self.read = None;
                self.has_connected |= self.sampler.position().is_some_and(|last| last < position);
                if self.sampler.on_read(Some(HostReport { applied, ..report }), issued_at)
                    && let Some(epoch) = self.lease_epoch()
                {
                    // The log has lost records. Step down, or this primary would write different
                    // records at offsets that its replicas already have.
                    self.fail(epoch, format!("the log has gone back to \"{position}\""));
                }
                if let LeaseRole::Primary { primary, .. } = &mut self.lease {
                    primary.sample = Some(PositionSample { position, call, issued_at });
                }
            }
            (ReplicaCall::Position(issued_at), _) => {
                self.sampler.on_read(None, issued_at);
                self.read.iter_mut().for_each(|read| read.has_failed = true);
            }
            (
                ReplicaCall::Promoted(epoch),
                CallResult::Submitted(ReplicationOutcome::Rejected(_)),
            ) => self.step_down(epoch, StepDown::Voided),
            (ReplicaCall::DropGroup, result) => self.is_dropped = result.is_success(),
            (ReplicaCall::Promoted(_) | ReplicaCall::Dropped, _) => {}
        }
    }

    fn on_opened(&mut self, epoch: Token, token: Token, result: CallResult) {
        match result {
            // The lease has lapsed again.
            CallResult::Failed(error) if error.status() == Status::NotHolder => {}
            // This node may be unable to persist the epoch. Step down so that another replica can
            // try.
            CallResult::Failed(error) => {
                self.step_down(epoch, StepDown::BadPromotion(error.message().to_owned()));
            }
            _ => {
                if let LeaseRole::Primary { primary, grant, .. } = &mut self.lease {
                    primary.is_open |= primary.epoch == epoch;
                    if let Some(grant) = grant {
                        grant.is_active |= grant.token == token;
                    }
                }
            }
        }
    }

    fn fail(&mut self, epoch: Token, reason: String) {
        self.step_down(epoch, StepDown::Failed(reason));
    }

    /// Gives up the lease of `epoch`. The first cause counts.
    fn step_down(&mut self, epoch: Token, cause: StepDown) {
        let is_first = !matches!(self.lease, LeaseRole::SteppingDown { .. });
        if is_first && self.lease_epoch() == Some(epoch) {
            self.lease = LeaseRole::SteppingDown { epoch, cause };
        }
    }

    /// Issues the next calls. `group` is the group's row.
    pub(crate) fn step(&mut self, group: Option<&GroupRow>, context: &mut PollContext<'_>) {
        self.is_read_routine = false;
        let group = group.filter(|group| group.replica(context.name).is_some());
        let Some(group) = group else { return self.retire(true, context) };
        if context.replica_id.is_none() {
            return self.retire(false, context);
        }
        self.promiser.track_session(context);
        self.is_dropped = false;
        self.track_round(group, context);
        self.update_lease(group, context);
        let has_given_up = matches!(self.lease, LeaseRole::Resigned)
            || group.is_served_by(context.name) && self.lease_epoch().is_none();
        if self.primary().is_some() || context.closing.is_none() && !has_given_up {
            self.campaign(group, context);
        } else {
            self.withdraw(context);
        }
        if let LeaseRole::Primary { primary, grant, .. } = &mut self.lease
            && primary.is_open
        {
            primary.step(group, grant.is_some(), self.read, context);
            if group.settings.mode == ReplicationMode::Sync || group.replicas.len() == 1 {
                self.writes_covered_by_floor = None;
            } else if primary.is_secured(group, context) {
                self.writes_covered_by_floor = Some(primary.lag.activity.finished);
            } else {
                self.writes_covered_by_floor.get_or_insert_default();
            }
            if primary.switchover.is_closed {
                self.withdraw(context);
            }
        }
        if let Some(deadlines) = context.closing
            && self.primary().is_none()
        {
            return self.stop(deadlines.detach, context);
        }
        if !group.is_last_primary(context.name) {
            self.writes_covered_by_floor = None;
        }
        if let LeaseRole::Primary { primary, grant, .. } = &self.lease {
            self.open_gate(group, primary.epoch, *grant, context);
        } else if self.lease_epoch().is_none() {
            self.vacancy.step(group, self.promiser.serving_until(group), has_given_up, context);
        }
        if context.can_call(&self.pacer) {
            self.drive_host(group, context);
        }
    }

    /// Opens the primary's gate under its grant, or asks the ledger for another grant.
    fn open_gate(
        &mut self,
        group: &GroupRow,
        epoch: Token,
        grant: Option<LockGrant>,
        context: &mut PollContext<'_>,
    ) {
        debug_assert!(
            group.is_serving_in(epoch) && group.is_last_primary(context.name),
            "the gate opens only once the table shows this node's promotion"
        );
        debug_assert!(
            self.host == HostRole::Promoted(epoch),
            "the gate opens only on a promoted host"
        );
        if !context.can_call(&self.lease_pacer) {
            return;
        }
        let resumer = group.serving().and_then(|promotion| promotion.resumer);
        match grant {
            Some(LockGrant { token, is_active: false }) => {
                let command =
                    |call| DriverCommand::Open { call, group: group.name.clone(), epoch, token };
                context.call(&mut self.lease_pacer, LeaseCall::Open { epoch, token }, command);
            }
            None if group.lease.is_none() && resumer != context.session => {
                let (kind, op) = (LeaseCall::Resume, PrimaryOp::Resume);
                context.propose(&mut self.lease_pacer, kind, &group.name, epoch, op);
            }
            _ => {}
        }
    }

    /// Detaches a closing host and reads its final position. Gives up if the host fails.
    fn stop(&mut self, deadline: LocalTime, context: &mut PollContext<'_>) {
        let has_failed =
            self.read.is_some_and(|read| read.has_failed) || self.next_follow > context.now;
        self.has_stopped |=
            self.sampler.is_final_recorded() || has_failed || context.is_due(deadline);
        if self.has_stopped || !context.can_call(&self.pacer) {
            return;
        }
        if self.host != HostRole::Detached {
            self.change_role(HostRole::Detached, context);
        } else if self.sampler.position().is_none() {
            self.read_position(context);
        }
    }

    fn own_election<'a>(
        group: &'a GroupRow,
        context: &PollContext<'_>,
    ) -> Option<&'a PrimaryElect> {
        match &group.phase {
            GroupPhase::Elected(elect) if elect.session == Some(context.session?) => Some(elect),
            _ => None,
        }
    }

    fn track_round(&mut self, group: &GroupRow, context: &PollContext<'_>) {
        if self.round.replace(group.round) == Some(group.round) {
            return;
        }
        if matches!(self.lease, LeaseRole::Resigned) {
            self.lease = LeaseRole::Idle;
        }
        if ReplicaMachine::own_election(group, context).is_some() {
            // Read the position again. This replica won with a position that the ledger or the old
            // primary saw earlier, and the host may have lost records since then.
            self.sampler.invalidate();
        }
    }

    /// Turns the winner into the primary once its promotion is recorded. Releases the lease after a
    /// switchover or a failure, or when this node is no longer the group's primary.
    fn update_lease(&mut self, group: &GroupRow, context: &mut PollContext<'_>) {
        // The winner's lease may have lapsed while its promotion was being recorded.
        if let Some(promotion) = group.serving()
            && self.host == HostRole::Promoted(promotion.epoch)
            && let LeaseRole::Candidate { ttl } | LeaseRole::Winner { ttl, .. } = self.lease
            && ttl == promotion.lease_ttl
            && self.ended.as_ref().is_none_or(|ended| ended.epoch != promotion.epoch)
        {
            let primary = Box::new(PrimaryMachine::new(promotion.epoch, context));
            let grant = self.lease_epoch().map(|token| LockGrant { token, is_active: false });
            self.lease = LeaseRole::Primary { primary, ttl, grant };
        }
        let Some(epoch) = self.lease_epoch() else { return };
        let is_incumbent = group.incumbent().is_some_and(|promotion| promotion.epoch == epoch);
        match &self.lease {
            LeaseRole::Winner { since, .. } => {
                context.wake_at(context.now + step_interval(group));
                let timeout = context.options.callback_timeout;
                // The rest of the promotion is up to the ledger, which has its own deadline.
                let is_promoted =
                    self.host == HostRole::Promoted(epoch) && self.sampler.position().is_some();
                if !is_promoted && context.is_due(*since + timeout) {
                    let limit = timeout.as_millis();
                    self.fail(epoch, format!("the promotion took longer than {limit} ms"));
                }
                if let Some(elect) = ReplicaMachine::own_election(group, context) {
                    self.check_winner(epoch, elect);
                } else if let GroupPhase::Elected(elect) = &group.phase
                    && elect.node == context.name
                    && elect.session.is_none()
                {
                    self.step_down(epoch, StepDown::Voided);
                }
            }
            LeaseRole::Primary { primary, ttl, grant } if !is_incumbent => {
                let has_handed_over = primary.switchover.is_drained()
                    && matches!(
                        &group.phase,
                        GroupPhase::Elected(PrimaryElect {
                            cause: PromotionCause::Switchover { .. },
                            ..
                        })
                    );
                if has_handed_over {
                    self.writes_covered_by_floor = None;
                    if grant.is_some() {
                        self.lease = LeaseRole::Candidate { ttl: *ttl };
                        return context
                            .commands
                            .push(DriverCommand::Release { group: self.name.clone() });
                    }
                }
                return self.withdraw(context);
            }
            _ => {}
        }
        if self.host == HostRole::Promoted(epoch) {
            self.check_host(epoch);
        }
        let LeaseRole::SteppingDown { cause, .. } = &self.lease else { return };
        if let StepDown::Failed(reason) | StepDown::BadPromotion(reason) = cause {
            tracing::warn!(group = self.name, epoch = epoch.0, reason, "stepping down as primary");
        }
        if let StepDown::BadPromotion(reason) = cause {
            context.calls.record_error("promote", Some(&self.name), reason);
        }
        self.withdraw(context);
        self.lease = LeaseRole::Resigned;
    }

    /// Steps down if the host's log is behind the position with which this replica won the
    /// election, or if the `position` callback fails.
    fn check_winner(&mut self, epoch: Token, elect: &PrimaryElect) {
        match self.sampler.position() {
            Some(position) if position < elect.position => {
                let least = elect.position;
                self.fail(
                    epoch,
                    format!("the log is at \"{position}\", expected at least {least}"),
                );
            }
            None if self.read.is_some_and(|read| read.has_failed) => {
                self.fail(epoch, "the position callback has failed".to_owned());
            }
            _ => {}
        }
    }

    /// Steps down if the last record of the promoted host's log is not in `epoch`.
    fn check_host(&mut self, epoch: Token) {
        let in_epoch =
            |position: &ReplicaPosition| position.log().is_some_and(|p| p.epoch == epoch.0);
        if let Some(position) = self.sampler.position().filter(|position| !in_epoch(position)) {
            let reason = format!(
                "after promote, the log must end in epoch {epoch}, but the position is \
                 \"{position}\""
            );
            self.step_down(epoch, StepDown::BadPromotion(reason));
        }
    }

    /// Campaigns for the lease. A lease keeps the TTL with which it was granted, so only a campaign
    /// that is still waiting adopts a new TTL.
    fn campaign(&mut self, group: &GroupRow, context: &mut PollContext<'_>) {
        // A server may have restarted with a shorter session, which no lease can outlast.
        let ttl = group.settings.lease_ttl.min(context.session_ttl);
        let is_waiting = matches!(self.lease, LeaseRole::Candidate { ttl: own } if own == ttl);
        if is_waiting || self.lease_epoch().is_some() {
            return;
        }
        self.withdraw(context);
        self.lease = LeaseRole::Candidate { ttl };
        context.commands.push(DriverCommand::Campaign { group: self.name.clone(), ttl });
    }

    /// Stops the campaign, and gives up the lease.
    fn withdraw(&mut self, context: &mut PollContext<'_>) {
        let group = context.table.group(&self.name);
        let revoked = group.and_then(GroupRow::serving).filter(|promotion| promotion.is_revoked);
        let is_deposed = revoked.is_some_and(|p| Some(p.epoch) == self.lease_epoch());
        let cause = match &self.lease {
            LeaseRole::Idle | LeaseRole::Resigned => return,
            LeaseRole::Candidate { .. } | LeaseRole::Winner { .. } => None,
            LeaseRole::Primary { primary, .. } => primary.fault().cloned().map(StepDown::Fault),
            LeaseRole::SteppingDown { cause, .. } => Some(cause.clone()),
        };
        if let Some(epoch) = self.lease_epoch() {
            self.ended = Some(EndedEpoch { epoch, cause });
        }
        self.lease = LeaseRole::Idle;
        context.commands.push(DriverCommand::Withdraw { group: self.name.clone(), is_deposed });
    }

    /// Returns the role that the host needs while this node has no lease; `None` to keep its role.
    fn replica_role(&self, group: &GroupRow, context: &mut PollContext<'_>) -> Option<HostRole> {
        let is_following = matches!(self.host, HostRole::Following(..));
        let must_detach = is_following && group.phase == GroupPhase::Electing;
        // The old primary may acknowledge writes until the promise expires.
        if must_detach && self.promiser.is_bound(group, context) {
            return None;
        }
        // A primary that has exited may have sent records that the host has yet to apply. A
        // host that has just restarted may never have reached it.
        let may_have_records =
            self.has_connected || group.replica(context.name).is_some_and(GroupReplica::is_proven);
        if must_detach
            && may_have_records
            && self.link_down_since.is_none()
            && let Some(until) = group.applying_until()
            && !context.is_due(context.now + (until - context.clock))
        {
            return None;
        }
        let has_role = !matches!(self.host, HostRole::Initial | HostRole::Changing);
        match (&group.phase, group.lease) {
            (GroupPhase::Serving, _) if !group.is_last_primary(context.name) => {
                let promotion = group.serving()?;
                if !is_following && promotion.exit_deadline.is_some() {
                    return Some(HostRole::Detached);
                }
                let node = promotion.node.clone();
                let address = context.table.address(group, &node).to_owned();
                let upstream = Upstream { node, address, replica_id: context.replica_id?.0 };
                Some(HostRole::Following(upstream, promotion.epoch))
            }
            (GroupPhase::Serving, _) => Some(HostRole::Detached),
            // Keep the current role until the winner is promoted. In a switchover, the other
            // replicas thus go from the old primary to the new one without detaching.
            (GroupPhase::Elected(_), _) if has_role => None,
            _ => Some(HostRole::Detached),
        }
    }

    /// Issues the group's next call, such as a role change or a position read.
    fn drive_host(&mut self, group: &GroupRow, context: &mut PollContext<'_>) {
        let mut needs_sample = false;
        match &mut self.lease {
            LeaseRole::SteppingDown { .. } => return,
            LeaseRole::Idle | LeaseRole::Candidate { .. } | LeaseRole::Resigned => {
                if let Some(role) = self.replica_role(group, context).filter(|r| *r != self.host)
                    && context.is_due(self.next_follow)
                {
                    return self.change_role(role, context);
                }
            }
            // The grant can arrive before the local table shows that this node has won.
            LeaseRole::Winner { .. } if ReplicaMachine::own_election(group, context).is_none() => {
                return;
            }
            LeaseRole::Winner { epoch, ttl, .. } => {
                let epoch = *epoch;
                if self.sampler.position().is_some() {
                    if self.host != HostRole::Promoted(epoch) {
                        return self.change_role(HostRole::Promoted(epoch), context);
                    }
                    let kind = ReplicaCall::Promoted(epoch);
                    let op = PrimaryOp::Promoted { lease_ttl: *ttl };
                    return context.propose(&mut self.pacer, kind, &self.name, epoch, op);
                }
            }

            LeaseRole::Primary { primary, .. } => needs_sample = primary.needs_sample(),
        }
        let measures_lag = self.primary().is_some_and(|primary| !primary.is_steady);
        if self.sampler.is_due(group, measures_lag, context) || needs_sample {
            self.read_position(context);
            if self.lease_epoch().is_none() && !self.sampler.is_read_awaited(group, context) {
                self.is_read_routine = true;
                context.wake_at(context.now.next_multiple(group.settings.read_interval()));
            }
        }
    }

    fn read_position(&mut self, context: &mut PollContext<'_>) {
        let after = context.calls.last_call;
        self.read.get_or_insert(PendingRead { since: context.now, after, has_failed: false });
        let call = HostCall::Position { group: Some(self.name.clone()) };
        context.call_host(&mut self.pacer, ReplicaCall::Position(context.now), call);
    }

    fn change_role(&mut self, role: HostRole, context: &mut PollContext<'_>) {
        debug_assert!(
            role == HostRole::Detached || context.replica_id.is_some(),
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
                HostCall::Follow { group, primary: Some(primary), epoch: Some(epoch) }
            }
            _ => {
                let epoch = context.table.group(&group).and_then(GroupRow::epoch);
                HostCall::Follow { group, primary: None, epoch }
            }
        };
        self.host = HostRole::Changing;
        self.link_down_since = None;
        self.has_connected = false;
        context.call_host(&mut self.pacer, ReplicaCall::Role(role), call);
    }

    /// Returns the position report to send, if any.
    pub(crate) fn next_report(
        &self,
        group: &GroupRow,
        context: &mut PollContext<'_>,
    ) -> Option<SentReport> {
        group.replica(context.name)?;
        let replica_id = context.session.and(context.replica_id)?;
        let is_detached = self.host == HostRole::Detached;
        let is_fixed = is_detached && self.sampler.position().is_some();
        let is_closing = context.closing.is_some();
        let is_voting = is_fixed
            && !is_closing
            && group.phase == GroupPhase::Electing
            && !self.promiser.is_bound(group, context);
        let report_at = self.link_down_since.map(|since| since + LINK_REPORT_DELAY);
        let link_down_in = match (&self.host, report_at) {
            (HostRole::Following(_, epoch), Some(at)) if context.is_due(at) => Some(*epoch),
            _ => None,
        };
        let is_failsafe_in_use = match self.primary() {
            Some(primary) => primary.standing == PrimaryStanding::Promised,
            None => self.promiser.is_relied_on(group, context),
        };
        let ended_in = self.ended.as_ref().map(|ended| ended.epoch);
        let has_failed = match self.ended.as_ref().and_then(|ended| ended.cause.as_ref()) {
            Some(StepDown::Failed(_) | StepDown::BadPromotion(_)) => true,
            Some(StepDown::Fault(fault)) => is_voting && fault.outlasts_role(group, context),
            Some(StepDown::Voided) | None => false,
        };
        let written = self.primary().and_then(|primary| primary.lag.written());
        debug_assert!(
            self.host != HostRole::Detached || !context.calls.is_changing_role(&self.name),
            "a replica reports in an election only after it has finished detaching"
        );
        self.sampler.next_report(group, context, |report| PositionReport {
            detached_in: is_voting.then_some(group.round),
            is_final: is_fixed && is_closing,
            written,
            link_down_in,
            failed_in: ended_in.filter(|_| has_failed),
            ended_in,
            is_ledger_slow: is_too_slow(context.latency.renewal, group.settings.lease_ttl),
            replica_id,
            confirmation_times: context.writes.confirmation_times(),
            is_clock_slow: context.is_clock_slow,
            slow_writes: self.primary().and_then(PrimaryMachine::slow_writes),
            is_awaiting_writes: self.is_awaiting_writes(),
            is_failsafe_in_use,
            ..report
        })
    }

    /// Detaches the host. Called when another host has registered in its place, or when its replica
    /// has been removed (`is_removed`). For a removed replica, also deletes the data if the
    /// replication table lists that data for deletion.
    fn retire(&mut self, is_removed: bool, context: &mut PollContext<'_>) {
        self.withdraw(context);
        // If this is a copy of a machine, the original may still have its gate open.
        self.ended = None;
        self.promiser.registered = None;
        if is_removed {
            self.writes_covered_by_floor = None;
        }
        self.has_stopped = context.closing.is_some();
        if self.has_stopped || !context.can_call(&self.pacer) {
            return;
        }
        if !matches!(self.host, HostRole::Initial | HostRole::Detached) {
            if context.is_due(self.next_follow) {
                self.change_role(HostRole::Detached, context);
            }
            return;
        }
        let group = self.name.clone();
        let is_idle = !context.calls.running().any(|call| call.name_and_group().1 == Some(&group));
        let may_drop = is_removed && context.session.is_some();
        let node = context.table.nodes.get(context.name).filter(|_| may_drop);
        let Some(&rev) = node.and_then(|node| node.drops.get(&group)) else {
            self.is_done = is_removed && is_idle;
            return;
        };
        if self.is_dropped {
            let op = ReplicationOp::Dropped { group, rev };
            context.submit(&mut self.pacer, ReplicaCall::Dropped, op);
        } else if is_idle {
            self.sampler = PositionSampler::default();
            let call = HostCall::DropGroup { group };
            context.call_host(&mut self.pacer, ReplicaCall::DropGroup, call);
        }
    }
}
