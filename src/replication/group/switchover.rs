//! [`SwitchoverMachine`]: the planned transfer of the primary role, on the old primary.
//!
//! # Problem
//!
//! A replica may be lagging when a switchover is requested. Handing over the lease immediately
//! would lose the tail of the log.
//!
//! # Algorithm
//!
//! The group's row names the *successor*, the replica that is to become primary. An operator or the
//! rebalancer chooses the successor. The primary chooses a successor itself when its node is being
//! evacuated, is draining or is *closing* (shutting down gracefully). It also chooses a successor
//! when its own replica is being removed from the group, or when it cannot serve.
//! 1. Wait until the successor has reached the primary's current position. Writes continue, so a
//!    stuck successor causes no pause.
//! 2. Wait for a short grace period, which shows that the drain would be short too. Writes
//!    continue, so a long write causes no pause either. While there is one, start over. What
//!    counts as long grows with the time that the switchover has waited.
//! 3. Drain the gate (stop admitting writes and wait for those in flight), and then read the final
//!    position. If a new write outlasts the drain, reopen the gate and start over.
//! 4. Wait until the successor has reached the final position.
//! 5. Propose the *handover*, the ledger operation that elects the successor. Then release the
//!    lease.
//!
//! If the successor's host says how far it has applied its log, a planned switchover that is not
//! forced counts a position as reached only once it is applied. The promotion would have to wait
//! for that anyway, and by then the group would have lost its primary.
//!
//! If the successor does not catch up in time, the primary cancels the switchover, reopens its gate
//! and keeps the lease. The wait for long writes lasts until the request is withdrawn.
//!
//! A primary that cannot serve skips step 2 and never starts over. If its switchover fails, it asks
//! the ledger to depose it.
//!
//! A primary that is closing cannot keep the lease, so it drains first. It raises the group's floor
//! to its last write, so that no replica is elected without that write, and serves its log until a
//! replica has caught up. In `sync` mode, it leaves the floor unchanged if another replica is in
//! sync, because that replica has every acknowledged write.
//!
//! # Why it is safe
//! - The final position is read after the drain, so it covers every acknowledged write.
//! - A handover carries the revision of the group's row, and is rejected if the revision has
//!   changed. A restart of the successor changes the revision, and so does a cancellation. Once a
//!   handover is proposed, the gate reopens only after the table shows the cancellation, so a
//!   delayed handover cannot apply after writes have resumed.

use std::time::Duration;

use super::health::PrimaryFault;
use super::lag::{LagMeter, applied, reached};
use super::sampler::{PositionMark, PositionSample, URGENT_INTERVAL};
use crate::base::{LocalTime, Status, Token};
use crate::gate::{planned_drain_timeout, planned_grace_timeout};
use crate::ledger::replication::{
    CatchUp, Drawback, FailureKind, GroupReplica, GroupRow, HostStage, LogPosition, Migration,
    Persistence, PrimaryOp, ReplicationMode,
};
use crate::replication::calls::{CallCompletion, CallPacer, RETRY_DELAY};
use crate::replication::command::{CallId, CallResult, DriverCommand};
use crate::replication::context::{CloseDeadlines, PollContext, SharedInput, truncate_note};

/// Maximum number of concurrent switchovers that a node starts by itself.
pub(crate) const MAX_SWITCHOVERS: usize = 16;
/// Timeout of a switchover that is unlikely to complete, while there is a quicker alternative.
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval at which a primary that cannot serve asks the ledger to depose it.
const STEP_DOWN_INTERVAL: Duration = Duration::from_secs(1);

/// The floor that a closing primary sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClosingFloor {
    position: LogPosition,
    is_final: bool,
}

#[derive(Debug)]
pub(crate) enum SwitchoverCall {
    GracePeriod,
    Drain,
    Propose,
    RaiseFloor(ClosingFloor),
}

#[derive(Debug)]
struct SwitchoverAttempt {
    successor: String,
    started_at: LocalTime,
    /// True if this node had to leave its role when the attempt began.
    is_leaving: bool,
    /// True from the discovery of a long write until a drain has been short enough.
    is_awaiting_writes: bool,
    /// `None` while a long write is known to be in flight.
    round: Option<SwitchoverRound>,
}

/// One pass through the steps of a switchover.
#[derive(Clone, Copy, Debug)]
struct SwitchoverRound {
    /// The start of the successor's timeout. A wait for writes does not count.
    started_at: LocalTime,
    /// The primary's position at the start of the round.
    initial: PositionMark,
    has_passed_grace_period: bool,
}

impl SwitchoverAttempt {
    /// Returns how long a planned switchover may pause the writes in order to drain the gate.
    fn drain_timeout(&self, group: &GroupRow, now: LocalTime) -> Duration {
        planned_drain_timeout(now - self.started_at, group.settings.switchover_timeout)
    }

    fn await_writes(&mut self) {
        self.is_awaiting_writes = true;
        self.round = None;
    }
}

/// The state of a gate that does not admit writes.
#[derive(Debug)]
struct WritePause {
    started_at: LocalTime,
    /// True once the writes in flight have finished.
    is_drained: bool,
    /// True if they have outlasted the last drain.
    has_timed_out: bool,
    /// The final position; `None` until the drain is complete.
    last: Option<PositionMark>,
    /// True once a handover has been proposed. Only the table can then show that it has failed.
    is_proposed: bool,
}

#[derive(Debug)]
pub(crate) struct SwitchoverMachine {
    epoch: Token,
    pub(crate) pacer: CallPacer<SwitchoverCall>,
    attempt: Option<SwitchoverAttempt>,
    pause: Option<WritePause>,
    /// Earliest time of the next read of the successor's position.
    next_read: LocalTime,
    next_step_down: LocalTime,
    floor: Option<ClosingFloor>,
    /// True once a closing primary has nothing left to do but release its lease.
    pub(crate) is_closed: bool,
}

impl SwitchoverMachine {
    pub(crate) fn new(epoch: Token) -> SwitchoverMachine {
        SwitchoverMachine {
            epoch,
            pacer: CallPacer::default(),
            attempt: None,
            pause: None,
            next_read: LocalTime::default(),
            next_step_down: LocalTime::default(),
            floor: None,
            is_closed: false,
        }
    }

    /// Returns whether a switchover is making progress, or its request is in flight.
    pub(crate) fn is_active(&self) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.round.is_some())
            || matches!(self.pacer.call, Some((_, SwitchoverCall::Propose)))
    }

    /// Returns whether a switchover is waiting for a long write.
    pub(crate) fn is_awaiting_writes(&self) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.is_awaiting_writes)
    }

    /// Returns whether this machine keeps the gate closed.
    pub(crate) fn is_pausing_writes(&self) -> bool {
        self.pause.is_some()
    }

    /// Returns whether the gate is closed and has no writes in flight.
    pub(crate) fn is_drained(&self) -> bool {
        self.pause.as_ref().is_some_and(|pause| pause.is_drained)
    }

    /// Returns the floor that this primary has set while closing.
    pub(crate) fn raised_floor(&self) -> Option<LogPosition> {
        self.floor.map(|floor| floor.position)
    }

    fn marks(&mut self) -> impl Iterator<Item = &mut PositionMark> {
        let last = self.pause.iter_mut().filter_map(|pause| pause.last.as_mut());
        let rounds = self.attempt.iter_mut().filter_map(|attempt| attempt.round.as_mut());
        rounds.map(|round| &mut round.initial).chain(last)
    }

    /// Returns whether the primary still has to read its initial or final position.
    pub(crate) fn needs_sample(&mut self) -> bool {
        self.marks().any(|mark| mark.position.is_none())
    }

    pub(crate) fn on_sample(&mut self, sample: &PositionSample) {
        self.marks().for_each(|mark| mark.observe(sample));
    }

    pub(crate) fn on_result(&mut self, call: CallId, completion: CallCompletion, now: LocalTime) {
        let Some((kind, result)) = self.pacer.complete(call, completion, now) else { return };
        let has_timed_out =
            matches!(&result, CallResult::Failed(error) if error.status() == Status::Timeout);
        match (kind, &mut self.pause) {
            (SwitchoverCall::GracePeriod, _) => {
                self.pacer.retry_at = now;
                let Some(attempt) = &mut self.attempt else { return };
                if has_timed_out {
                    attempt.await_writes();
                } else if let Some(round) = &mut attempt.round {
                    // Any other failure means that the gate's mode has no grace period.
                    round.has_passed_grace_period = true;
                    round.started_at = now;
                }
            }
            (SwitchoverCall::Drain, Some(pause)) => {
                pause.is_drained = result.is_success();
                pause.has_timed_out = has_timed_out;
                if pause.is_drained
                    && let Some(attempt) = &mut self.attempt
                    && let Some(round) = &mut attempt.round
                    && round.has_passed_grace_period
                {
                    round.started_at = now;
                    attempt.is_awaiting_writes = false;
                }
                // Writes are paused, so shorten the backoff.
                self.pacer.retry_at = self.pacer.retry_at.min(now + URGENT_INTERVAL);
            }
            (SwitchoverCall::RaiseFloor(floor), _) if result.is_success() => {
                self.floor = Some(floor)
            }
            _ => {}
        }
    }

    fn propose(&mut self, group: &GroupRow, op: PrimaryOp, context: &mut PollContext<'_>) {
        context.propose(&mut self.pacer, SwitchoverCall::Propose, &group.name, self.epoch, op);
    }

    /// Issues the next call. `fault` is set if the primary should be replaced because of it.
    pub(crate) fn step(
        &mut self,
        group: &GroupRow,
        lag: &LagMeter,
        fault: Option<&PrimaryFault>,
        context: &mut PollContext<'_>,
    ) {
        let has_long_write = self.attempt.as_ref().is_some_and(|attempt| {
            lag.activity.oldest_permit >= attempt.drain_timeout(group, context.now)
        });
        if let Some((_, SwitchoverCall::GracePeriod)) = self.pacer.call
            && (fault.is_some()
                || context.closing.is_some()
                || has_long_write
                || group.successor.is_none())
        {
            // Its result no longer matters.
            self.pacer.call = None;
        }
        if !context.can_call(&self.pacer) {
            return;
        }
        if let Some(deadlines) = context.closing
            && !self.secure_writes(group, lag, deadlines, context)
        {
            return;
        }
        if let Some(successor) = &group.successor {
            // A handover whose outcome is unknown would keep the gate closed for the whole outage.
            let is_cut_off = lag.unleased_at == Some(context.now) || context.session.is_none();
            let is_leaving = fault.is_some_and(PrimaryFault::allows_deposal);
            if is_cut_off && !is_leaving && context.closing.is_none() {
                let reason = "the primary cannot renew its lease".to_owned();
                return self.cancel(group, reason, context);
            }
            return self.switch_over(group, successor, lag, fault, context);
        }
        self.attempt = None;
        let is_replaceable = fault.is_some()
            && group.others().any(|replica| context.table.can_take_over(group, replica));
        // A primary that could be deposed tries one switchover, not one for each replica.
        let may_depose = is_replaceable && fault.is_some_and(PrimaryFault::allows_deposal);
        let has_cancelled = group
            .others()
            .filter_map(|replica| replica.recent_failure(context.clock))
            .any(|failure| failure.kind == FailureKind::SlowCatchUp);
        let may_try = is_replaceable && !(may_depose && has_cancelled);
        let must_leave = self.must_leave(group, may_try, context);
        let has_slot = context.switchovers < MAX_SWITCHOVERS;
        // The choice costs a pass over the candidates' groups, so it waits for the slot too.
        let is_queued = must_leave && !has_slot && fault.is_none();
        let is_planned = fault.is_none() && context.closing.is_none();
        let successor = (must_leave && !is_queued)
            .then(|| choose_successor(group, lag, is_planned, context))
            .flatten();
        // A switchover that can complete only by luck is worth its time only if it saves writes.
        let has_every_write = |replica: &GroupReplica| {
            context.table.can_take_over(group, replica)
                && (group.has_complete_replica()
                    || lag.behind_since(group, reached(group, replica, context)).is_none())
        };
        let is_futile = fault.is_some_and(|fault| !fault.allows_switchover())
            && group.others().any(has_every_write);
        let has_tried = successor.is_none() || has_cancelled || is_futile;
        if context.closing.is_none() {
            if may_depose && has_tried && context.is_due(self.next_step_down) {
                self.next_step_down = context.now + STEP_DOWN_INTERVAL;
                return self.propose(group, PrimaryOp::StepDown, context);
            }
            if self.pause.take().is_some() {
                context.commands.push(DriverCommand::Resume { group: group.name.clone() });
            }
        }
        if is_queued || successor.is_some() && !has_slot {
            return context.awaited.push(SharedInput::SwitchoverSlot);
        }
        match (successor, context.closing) {
            (Some(successor), _) => {
                self.propose(group, PrimaryOp::RequestSwitchover(successor), context);
            }
            (None, Some(deadlines)) => self.serve_log(group, lag, deadlines, context),
            (None, None) => {}
        }
    }

    /// Returns whether this node should hand over its role without a request.
    fn must_leave(
        &self,
        group: &GroupRow,
        is_failing: bool,
        context: &mut PollContext<'_>,
    ) -> bool {
        if let Some(deadlines) = context.closing {
            return self.is_drained() && !group.is_paused && !context.is_due(deadlines.switchover);
        }
        let removed = context.table.replica_migration(group.id).and_then(Migration::departing);
        is_failing || removed == Some(context.name) || !context.is_available()
    }

    /// Advances the switchover to the successor that the group's row names.
    fn switch_over(
        &mut self,
        group: &GroupRow,
        name: &str,
        lag: &LagMeter,
        fault: Option<&PrimaryFault>,
        context: &mut PollContext<'_>,
    ) {
        let now = context.now;
        let candidate =
            group.replica(name).filter(|r| context.table.is_primary_candidate(group, r));
        let Some(successor) = candidate else {
            let reason = format!("{name} is down, draining, unhealthy or no longer in sync");
            return self.cancel(group, reason, context);
        };
        let is_planned = fault.is_none() && context.closing.is_none();
        let is_leaving = self.must_leave(group, false, context);
        let existing = self.attempt.take().filter(|attempt| attempt.successor == name);
        let attempt = self.attempt.insert(existing.unwrap_or_else(|| SwitchoverAttempt {
            successor: name.to_owned(),
            started_at: now,
            is_leaving,
            is_awaiting_writes: false,
            round: None,
        }));
        let drain_timeout = attempt.drain_timeout(group, now);
        if is_planned {
            if self.pause.take_if(|pause| pause.has_timed_out).is_some() {
                context.commands.push(DriverCommand::Resume { group: group.name.clone() });
                attempt.await_writes();
            }
            let has_long_write =
                self.pause.is_none() && lag.activity.oldest_permit >= drain_timeout;
            if has_long_write {
                attempt.await_writes();
            }
            if attempt.is_awaiting_writes && attempt.is_leaving && !is_leaving {
                let withdrawal = PrimaryOp::RequestSwitchover(context.name.to_owned());
                return self.propose(group, withdrawal, context);
            }
            if has_long_write {
                return context.wake_at(now + RETRY_DELAY);
            }
        }
        let SwitchoverRound { started_at, initial, has_passed_grace_period } =
            *attempt.round.get_or_insert_with(|| SwitchoverRound {
                started_at: now,
                initial: PositionMark::now(context),
                has_passed_grace_period: false,
            });
        let mut deadline = started_at + group.settings.switchover_timeout;
        let mut has_alternative = fault.is_some_and(|fault| !fault.allows_switchover());
        if let Some(closing) = context.closing {
            deadline = deadline.min(closing.switchover);
            let last = self.pause.as_ref().and_then(|pause| pause.last);
            let has_caught_up = |replica: &GroupReplica| {
                replica.node != name
                    && context.table.is_primary_candidate(group, replica)
                    && last.is_some_and(|last| last.is_reached_by(reached(group, replica, context)))
            };
            has_alternative |= group.others().any(has_caught_up);
        }
        if has_alternative {
            deadline = deadline.min(started_at + SHORT_TIMEOUT);
        }
        let received =
            if successor.is_proven() { reached(group, successor, context) } else { None };
        let must_apply =
            is_planned && successor.readiness.is_some() && group.is_switchover_forced.is_none();
        let position =
            if must_apply { received.min(applied(group, successor, context)) } else { received };
        if context.is_due(deadline) {
            let waited = (now - started_at).as_millis();
            let mark = self.pause.as_ref().and_then(|pause| pause.last).unwrap_or(initial);
            let reason = match &self.pause {
                Some(pause) if !pause.is_drained => {
                    format!("the writes in flight did not finish within {waited} ms")
                }
                _ if must_apply && mark.is_reached_by(received) => {
                    format!("{name} did not apply the log within {waited} ms")
                }
                _ => format!("{name} did not catch up within {waited} ms"),
            };
            return self.cancel(group, reason, context);
        }
        let is_reached = |mark: &PositionMark| mark.is_reached_by(position);
        // A successor that applies more slowly than the primary writes can reach the initial
        // position in time, and yet be far from the final one.
        let may_pause = is_reached(&initial) && (successor.is_ready() || !must_apply);
        if self.pause.is_some() || may_pause {
            if is_planned && self.pause.is_none() && !has_passed_grace_period {
                let (kind, timeout) =
                    (SwitchoverCall::GracePeriod, planned_grace_timeout(drain_timeout));
                return context.wait_grace_period(&mut self.pacer, kind, &group.name, timeout);
            }
            let drain_end = if is_planned { now + drain_timeout } else { deadline };
            let Some((paused_at, last)) = self.drain(group, drain_end, context) else { return };
            if is_reached(&last)
                && let Some(position) = last.position
            {
                debug_assert!(self.is_drained(), "the final position is read after the drain");
                debug_assert!(
                    successor.is_proven_in_sync(),
                    "the successor must have every acknowledged write"
                );
                let pause = now - paused_at;
                let rev = group.rev;
                self.pause.iter_mut().for_each(|pause| pause.is_proposed = true);
                let written = lag.all_written().unwrap_or(position);
                let last_write = lag.last_write_at.map(|_| written);
                let op = PrimaryOp::HandOver { position, last_write, pause, rev };
                return self.propose(group, op, context);
            }
        }
        // This node is not notified when the successor confirms or reports a new position, so poll.
        if context.is_due(self.next_read) {
            self.next_read = now + URGENT_INTERVAL;
            context.wake_at(self.next_read);
            if group.settings.mode == ReplicationMode::Async || must_apply {
                context.request_progress(group);
            }
        }
    }

    /// Cancels the switchover. Writes need not wait for the ledger unless a handover is in doubt.
    fn cancel(&mut self, group: &GroupRow, reason: String, context: &mut PollContext<'_>) {
        if context.closing.is_none() && self.pause.take_if(|pause| !pause.is_proposed).is_some() {
            context.commands.push(DriverCommand::Resume { group: group.name.clone() });
        }
        self.propose(group, PrimaryOp::CancelSwitchover(truncate_note(reason)), context);
    }

    /// Drains the gate. Once the drain is complete, returns the start of the write pause and the
    /// `PositionMark` that will hold the primary's final position.
    fn drain(
        &mut self,
        group: &GroupRow,
        deadline: LocalTime,
        context: &mut PollContext<'_>,
    ) -> Option<(LocalTime, PositionMark)> {
        let started_at = context.now;
        let pause = self.pause.get_or_insert(WritePause {
            started_at,
            is_drained: false,
            has_timed_out: false,
            last: None,
            is_proposed: false,
        });
        if pause.is_drained {
            return Some((pause.started_at, *pause.last.get_or_insert(PositionMark::now(context))));
        }
        let timeout = deadline - context.now;
        let group = group.name.clone();
        let command = |call| DriverCommand::Drain { call, group, timeout };
        context.call(&mut self.pacer, SwitchoverCall::Drain, command);
        None
    }

    /// Drains the gate of a closing primary, and raises the floor. Returns true once that is done.
    fn secure_writes(
        &mut self,
        group: &GroupRow,
        lag: &LagMeter,
        deadlines: CloseDeadlines,
        context: &mut PollContext<'_>,
    ) -> bool {
        let is_late = context.is_due(deadlines.drain);
        let keeps_draining = !is_late || self.pause.is_none();
        if keeps_draining && self.drain(group, deadlines.drain, context).is_none() {
            return false;
        }
        // A floor cannot save writes that end with this process.
        let is_volatile = group.settings.persistence == Persistence::None;
        if group.has_complete_replica() || is_volatile {
            return true;
        }
        let is_final = self.is_drained() && lag.all_written().is_some();
        // Raise the floor even if the drain has timed out. Otherwise one slow write would allow the
        // election of a replica that lacks the finished writes.
        if !is_final && !is_late {
            return false;
        }
        let Some(position) = lag.written() else { return true };
        let floor = ClosingFloor { position, is_final };
        if self.floor == Some(floor) {
            return true;
        }
        let op =
            PrimaryOp::RaiseFloor { position, is_final, has_writes: lag.last_write_at.is_some() };
        let kind = SwitchoverCall::RaiseFloor(floor);
        context.propose(&mut self.pacer, kind, &group.name, self.epoch, op);
        false
    }

    /// Keeps the role of a closing primary that has no successor, while a replica may still reach
    /// the floor. That replica can then win the election.
    fn serve_log(
        &mut self,
        group: &GroupRow,
        lag: &LagMeter,
        deadlines: CloseDeadlines,
        context: &mut PollContext<'_>,
    ) {
        let is_staying = |replica: &&GroupReplica| {
            let host = context.host(group, &replica.node);
            context.table.is_eligible(group, &replica.node)
                && replica.session.is_some()
                && host.is_some_and(|host| host.stage == HostStage::Open)
        };
        let furthest = group.others().filter(is_staying).map(|r| reached(group, r, context)).max();
        let is_needed = !group.has_complete_replica()
            && furthest.is_some_and(|position| position < lag.written());
        self.is_closed = !is_needed || context.is_due(deadlines.switchover);
    }
}

/// Returns the best successor, unless it would probably fail. This node would then be elected
/// again, and retry at once. A planned switchover also waits until a successor is ready.
fn choose_successor(
    group: &GroupRow,
    lag: &LagMeter,
    is_planned: bool,
    context: &mut PollContext<'_>,
) -> Option<String> {
    // A `sync` primary does not read the reports routinely. Use only a read that is at least as
    // new as the rows which make this primary leave.
    let own_rev = context.table.nodes.get(context.name).map(|node| node.rev);
    let progress = context.progress(group, own_rev.max(Some(group.rev)));
    if is_planned && progress.is_none() && group.others().any(|r| r.readiness.is_some()) {
        context.request_progress(group);
        context.wake_at(context.now + RETRY_DELAY);
        return None;
    }
    let catch_up = |replica: &GroupReplica| {
        let position = reached(group, replica, context);
        let since = lag.behind_since(group, position).unwrap_or(context.now);
        let apply_lag = progress.and_then(|progress| progress.apply_lag(&replica.node));
        CatchUp { lag: (context.now - since).max(apply_lag.unwrap_or_default()), position }
    };
    let (best, drawback) =
        context.table.choose_successor(group, context.clock, is_planned, catch_up)?;
    (drawback != Some(Drawback::Unlikely) && (best.is_ready() || !is_planned))
        .then(|| best.node.clone())
}
