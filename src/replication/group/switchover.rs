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
//! when its own replica is being removed from the group.
//! 1. Wait until the successor has reached the primary's current position. Writes continue, so a
//!    stuck successor causes no pause.
//! 2. Drain the gate (stop admitting writes and wait for those in flight), and then read the final
//!    position.
//! 3. Wait until the successor has reached the final position.
//! 4. Propose the *handover*, the ledger operation that elects the successor. Then release the
//!    lease.
//!
//! On a timeout, the primary cancels the switchover, reopens its gate and keeps the lease. A
//! primary that is closing cannot keep the lease. Instead, it raises the group's floor to its final
//! position, so that no replica is elected without this primary's last writes. In `sync` mode, the
//! primary leaves the floor unchanged if another replica is in sync, because that replica has every
//! acknowledged write.
//!
//! # Why it is safe
//! - The final position is read after the drain, so it covers every acknowledged write.
//! - A handover carries the revision of the group's row, and is rejected if the revision has
//!   changed. A restart of the successor changes the revision, and so does a cancellation. The gate
//!   reopens only after the table shows the cancellation, so a delayed handover cannot apply after
//!   writes have resumed.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use super::in_sync::reached;
use super::sampler::{PositionMark, PositionSample, URGENT_INTERVAL};
use crate::base::mutant::mutant;
use crate::base::{LocalTime, Token};
use crate::ledger::replication::{
    GroupReplica, GroupRow, Migration, MigrationStep, PrimaryOp, ReplicationMode,
};
use crate::replication::calls::{CallCompletion, CallPacer, RETRY_DELAY};
use crate::replication::command::{CallId, DriverCommand};
use crate::replication::context::{PollContext, truncate_note};

/// Maximum number of concurrent switchovers that a node starts by itself.
const MAX_SWITCHOVERS: usize = 16;
/// How long the primary skips a replica as successor after a switchover to it has timed out.
const SUCCESSOR_BACKOFF: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) enum SwitchoverCall {
    Drain,
    Propose,
    RaiseFloor,
}

#[derive(Debug)]
struct SwitchoverAttempt {
    successor: String,
    started_at: LocalTime,
    /// The primary's position at the start of the switchover.
    initial: PositionMark,
}

/// The state of a gate that does not admit writes.
#[derive(Debug)]
struct WritePause {
    started_at: LocalTime,
    /// True once the writes in flight have finished.
    is_drained: bool,
    /// The final position; `None` until the drain is complete.
    last: Option<PositionMark>,
}

#[derive(Debug)]
pub(crate) struct SwitchoverMachine {
    epoch: Token,
    pub(crate) pacer: CallPacer<SwitchoverCall>,
    attempt: Option<SwitchoverAttempt>,
    pause: Option<WritePause>,
    /// For each replica to which a switchover has timed out, the time until which it is not chosen
    /// as successor.
    skipped_until: BTreeMap<String, LocalTime>,
    /// Earliest time of the next read of the successor's position.
    next_read: LocalTime,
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
            skipped_until: BTreeMap::new(),
            next_read: LocalTime::default(),
            is_closed: false,
        }
    }

    /// Returns whether a switchover is in progress, or its request is in flight.
    pub(crate) fn is_active(&self) -> bool {
        self.attempt.is_some() || self.pacer.call.is_some()
    }

    /// Returns whether the gate is closed and has no writes in flight.
    pub(crate) fn is_drained(&self) -> bool {
        self.pause.as_ref().is_some_and(|pause| pause.is_drained)
    }

    fn marks(&mut self) -> impl Iterator<Item = &mut PositionMark> {
        let last = self.pause.iter_mut().filter_map(|pause| pause.last.as_mut());
        self.attempt.iter_mut().map(|attempt| &mut attempt.initial).chain(last)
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
        match (kind, &mut self.pause) {
            (SwitchoverCall::Drain, Some(pause)) => {
                pause.is_drained = result.is_success();
                // Writes are paused, so shorten the backoff.
                self.pacer.retry_at = self.pacer.retry_at.min(now + URGENT_INTERVAL);
            }
            (SwitchoverCall::RaiseFloor, _) => self.is_closed = result.is_success(),
            _ => {}
        }
    }

    fn propose(&mut self, group: &GroupRow, op: PrimaryOp, context: &mut PollContext<'_>) {
        context.propose(&mut self.pacer, SwitchoverCall::Propose, &group.name, self.epoch, op);
    }

    /// Issues the next call.
    pub(crate) fn step(&mut self, group: &GroupRow, context: &mut PollContext<'_>) {
        if !context.can_call(&self.pacer) {
            return;
        }
        if let Some(successor) = &group.successor {
            return self.switch_over(group, successor, context);
        }
        self.attempt = None;
        if context.closing.is_none() && self.pause.take().is_some() {
            context.commands.push(DriverCommand::Resume { group: group.name.clone() });
        }
        let successor = self.choose_successor(group, context);
        match (successor, context.closing) {
            (Some(_), _) if context.switchovers >= MAX_SWITCHOVERS => {
                context.wake_at(context.now + RETRY_DELAY);
            }
            (Some(successor), _) => {
                context.switchovers += 1;
                self.propose(group, PrimaryOp::RequestSwitchover(successor), context);
            }
            (None, Some(deadlines)) => self.close(group, deadlines.drain, context),
            (None, None) => {}
        }
    }

    /// Returns the best successor if this node should give up the primary role; `None` if this node
    /// should stay primary or no replica qualifies.
    fn choose_successor(&self, group: &GroupRow, context: &mut PollContext<'_>) -> Option<String> {
        let table = context.table;
        let migration = table.replica_migration(group.id);
        let removed = migration.and_then(Migration::departing);
        let preferred = migration.and_then(|row| match row.step {
            MigrationStep::Replace => row.replica_change()?.added(),
            MigrationStep::Rollback => row.replica_change()?.removed(),
            _ => None,
        });
        let must_leave = match context.closing {
            Some(deadlines) => !context.is_due(deadlines.switchover),
            None => removed == Some(context.name) || !table.is_available(context.name),
        };
        if !must_leave {
            return None;
        }
        let is_skipped = |replica: &GroupReplica| {
            self.skipped_until.get(&replica.node).is_some_and(|at| *at > context.now)
        };
        let candidates = group.others().filter(|r| table.is_primary_candidate(r) && !is_skipped(r));
        let best = candidates.min_by_key(|replica| {
            let node = replica.node.as_str();
            let roles = context.primary_count(node);
            let position = Reverse(reached(group, replica, context));
            (Some(node) == removed, Some(node) != preferred, !replica.is_proven(), roles, position)
        });
        best.map(|replica| replica.node.clone())
    }

    /// Advances the switchover to the successor that the group's row names.
    fn switch_over(&mut self, group: &GroupRow, name: &str, context: &mut PollContext<'_>) {
        let now = context.now;
        let existing = self.attempt.take().filter(|attempt| attempt.successor == name);
        let attempt = self.attempt.insert(existing.unwrap_or_else(|| SwitchoverAttempt {
            successor: name.to_owned(),
            started_at: now,
            initial: PositionMark::now(context),
        }));
        let started_at = attempt.started_at;
        let initial = attempt.initial;
        let deadline = started_at + group.settings.switchover_timeout;
        let deadline = context.closing.map_or(deadline, |closing| deadline.min(closing.switchover));
        let candidate = group.replica(name).filter(|r| context.table.is_primary_candidate(r));
        let Some(successor) = candidate else {
            let reason = format!("{name} is down, draining or no longer in sync");
            return self.propose(group, PrimaryOp::CancelSwitchover(reason), context);
        };
        let position =
            if successor.is_proven() { reached(group, successor, context) } else { None };
        if context.is_due(deadline) {
            self.skipped_until.insert(name.to_owned(), now + SUCCESSOR_BACKOFF);
            let waited = (now - started_at).as_millis();
            let reason = match &self.pause {
                Some(pause) if !pause.is_drained => {
                    format!("the writes in flight did not finish within {waited} ms")
                }
                _ => format!("{name} did not catch up within {waited} ms"),
            };
            return self.propose(
                group,
                PrimaryOp::CancelSwitchover(truncate_note(reason)),
                context,
            );
        }
        let is_reached = |mark: &PositionMark| {
            if mutant!("switchover-without-catch-up") {
                return true;
            }
            mark.is_reached_by(position)
        };
        if self.pause.is_some() || is_reached(&initial) {
            let Some((paused_at, last)) = self.drain(group, deadline, context) else { return };
            if is_reached(&last)
                && let Some(position) = last.position
            {
                debug_assert!(self.is_drained(), "the final position is read after the drain");
                debug_assert!(
                    successor.in_sync && successor.is_proven(),
                    "the successor must have every acknowledged write"
                );
                let pause = now - paused_at;
                let rev = group.rev;
                return self.propose(group, PrimaryOp::HandOver { position, pause, rev }, context);
            }
        }
        // This node is not notified when the successor confirms or reports a new position, so poll.
        if context.is_due(self.next_read) {
            self.next_read = now + URGENT_INTERVAL;
            context.wake_at(self.next_read);
            if group.settings.mode == ReplicationMode::Async {
                context.request_progress(group);
            }
        }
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
        let pause =
            self.pause.get_or_insert(WritePause { started_at, is_drained: false, last: None });
        if pause.is_drained || mutant!("switchover-without-drain") {
            return Some((pause.started_at, *pause.last.get_or_insert(PositionMark::now(context))));
        }
        let timeout = deadline - context.now;
        let group = group.name.clone();
        let command = |call| DriverCommand::Drain { call, group, timeout };
        context.call(&mut self.pacer, SwitchoverCall::Drain, command);
        None
    }

    /// Gives up the primary role without a successor.
    fn close(&mut self, group: &GroupRow, deadline: LocalTime, context: &mut PollContext<'_>) {
        // In `sync` mode the other in-sync replicas have every acknowledged write. This primary's
        // log may end with unacknowledged writes that those replicas lack. Raising the floor to the
        // end of this log would needlessly prevent their election.
        let is_replicated = group.settings.mode == ReplicationMode::Sync && group.in_sync() > 1;
        if is_replicated || mutant!("close-keeps-floor") {
            self.is_closed = true;
            return;
        }
        let last = match &mut self.pause {
            // The drain has timed out. Raise the floor anyway. Otherwise one slow write would allow
            // the election of a replica that lacks the finished writes.
            Some(pause) if context.is_due(deadline) => {
                Some(*pause.last.get_or_insert(PositionMark::now(context)))
            }
            _ => self.drain(group, deadline, context).map(|(_, last)| last),
        };
        if let Some(position) = last.and_then(|last| last.position) {
            let op = PrimaryOp::RaiseFloor { position, is_final: self.is_drained() };
            context.propose(
                &mut self.pacer,
                SwitchoverCall::RaiseFloor,
                &group.name,
                self.epoch,
                op,
            );
        }
    }
}
