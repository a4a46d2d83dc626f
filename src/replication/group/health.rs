//! [`PrimaryHealth`]: detects a primary that holds its lease but cannot serve.
//!
//! The lease is renewed by a library thread, which keeps running when the host's disk hangs or its
//! port is unreachable. So the primary is judged by its write path. A *fault* is a condition that
//! has lasted for the group's `failure_timeout`, or the host's own verdict. The primary records the
//! fault in the ledger, which raises an alert, and the `switchover` module then gives up the role
//! if it can.
//!
//! A permit that does not end may be a long request, such as an index build at night. It is a hang
//! only if other requests are *failing* beside it: they keep waiting or giving up, and no write is
//! stored.

use std::fmt;
use std::time::Duration;

use super::lag::{LagMeter, Reception, reached, reported};
use crate::base::{LocalTime, Token};
use crate::ledger::replication::{GroupReplica, GroupRow, PrimaryOp, ReplicaPosition};
use crate::replication::calls::CallPacer;
use crate::replication::context::{PollContext, truncate_note};

/// How long a failed write counts against a primary, in addition to the time for one switchover.
/// Clients may avoid a primary that has a fault, so a successful write cannot be its only end.
const STORAGE_FAILURE_MEMORY: Duration = Duration::from_secs(30);

/// Why a primary cannot serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PrimaryFault {
    Unhealthy {
        reason: String,
        /// True after `failure_timeout`.
        has_lasted: bool,
    },
    StorageFailing,
    WriteStuck,
    NoPosition,
    Unreachable,
}

impl PrimaryFault {
    /// Returns false if a client's next write may well succeed. Such a primary must keep receiving
    /// clients for as long as nobody replaces it.
    pub(crate) fn prevents_writes(&self) -> bool {
        !matches!(self, PrimaryFault::WriteStuck | PrimaryFault::Unreachable)
    }

    /// Returns whether the fault may persist on a former primary that has since read its position.
    pub(crate) fn outlasts_role(&self, group: &GroupRow, context: &PollContext<'_>) -> bool {
        match self {
            PrimaryFault::WriteStuck => {
                context.writes.activity().oldest_permit >= group.settings.failure_timeout / 2
            }
            // Only another term as primary could show that these have ended.
            PrimaryFault::StorageFailing | PrimaryFault::Unreachable => true,
            // A host is not eligible while it is unhealthy.
            PrimaryFault::Unhealthy { .. } | PrimaryFault::NoPosition => false,
        }
    }

    /// Returns false while the fault justifies only a switchover, which loses no write.
    pub(crate) fn allows_deposal(&self) -> bool {
        !matches!(self, PrimaryFault::Unhealthy { has_lasted: false, .. })
    }

    /// Returns false if a switchover can complete only by luck, or if the primary recovers.
    pub(crate) fn allows_switchover(&self) -> bool {
        matches!(self, PrimaryFault::Unhealthy { .. } | PrimaryFault::StorageFailing)
    }
}

impl fmt::Display for PrimaryFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PrimaryFault::Unhealthy { reason, .. } => write!(f, "its host is unhealthy: {reason}"),
            PrimaryFault::StorageFailing => f.write_str("its writes fail in storage"),
            PrimaryFault::WriteStuck => f.write_str("its writes do not finish"),
            PrimaryFault::NoPosition => f.write_str("its position callback fails or hangs"),
            PrimaryFault::Unreachable => f.write_str("its replicas cannot reach it"),
        }
    }
}

/// A series of failed requests, with no successful write among them.
#[derive(Clone, Copy, Debug)]
struct Failures {
    first_at: LocalTime,
    last_at: LocalTime,
}

#[derive(Debug)]
pub(crate) struct PrimaryHealth {
    epoch: Token,
    pub(crate) pacer: CallPacer<()>,
    pub(crate) fault: Option<PrimaryFault>,
    /// True while a permit has outlasted `failure_timeout`, but no other requests are failing.
    pub(crate) has_lone_permit: bool,
    unhealthy_since: Option<LocalTime>,
    /// The gate's count of storage failures at the last poll.
    failure_count: u64,
    failures: Option<Failures>,
    /// The gate's count of dropped permits at the last poll.
    drop_count: u64,
    /// The age of the second oldest permit at the last poll.
    waited: Duration,
    /// The requests that have failed beside a stuck permit.
    blocked: Option<Failures>,
    polled_at: LocalTime,
    /// How long switchovers have kept the gate closed since storage last completed a write.
    paused_for: Duration,
}

impl PrimaryHealth {
    pub(crate) fn new(epoch: Token, lag: &LagMeter, now: LocalTime) -> PrimaryHealth {
        PrimaryHealth {
            epoch,
            pacer: CallPacer::default(),
            fault: None,
            has_lone_permit: false,
            unhealthy_since: None,
            failure_count: lag.activity.storage_failures,
            failures: None,
            drop_count: lag.activity.dropped,
            waited: Duration::ZERO,
            blocked: None,
            polled_at: now,
            paused_for: Duration::ZERO,
        }
    }

    /// Updates the fault, here and in the ledger. `reading_since` is the time of the first
    /// `position` call since the last successful one. `was_paused` is true if a switchover has kept
    /// the gate closed since the last step.
    pub(crate) fn step(
        &mut self,
        group: &GroupRow,
        lag: &LagMeter,
        reading_since: Option<LocalTime>,
        was_paused: bool,
        context: &mut PollContext<'_>,
    ) {
        self.observe(lag, was_paused, context);
        self.observe_blocked(group, lag, context);
        let fault = self.diagnose(group, lag, reading_since, context);
        let has_lone_permit =
            fault.is_none() && self.is_stuck_for(group.settings.failure_timeout, lag, context.now);
        if has_lone_permit && !self.has_lone_permit {
            tracing::warn!(group = group.name, "a request has not finished within failure_timeout");
        }
        self.has_lone_permit = has_lone_permit;
        match (&self.fault, &fault) {
            (None, Some(fault)) => {
                tracing::error!(group = group.name, %fault, "the primary cannot serve");
            }
            (Some(_), None) => tracing::info!(group = group.name, "the primary can serve again"),
            _ => {}
        }
        self.fault = fault;
        let fault = self.fault.as_ref().map(|fault| truncate_note(fault.to_string()));
        if fault != group.primary_fault && context.can_call(&self.pacer) {
            let op = PrimaryOp::SetFault(fault);
            context.propose(&mut self.pacer, (), &group.name, self.epoch, op);
        }
    }

    /// Returns whether nothing could turn into a fault by merely lasting.
    pub(crate) fn is_sound(&self) -> bool {
        self.fault.is_none() && self.failures.is_none()
    }

    fn observe(&mut self, lag: &LagMeter, was_paused: bool, context: &PollContext<'_>) {
        let now = context.now;
        let polled_at = std::mem::replace(&mut self.polled_at, now);
        if lag.last_stored_at == Some(now) {
            self.paused_for = Duration::ZERO;
        } else if was_paused {
            self.paused_for += now - polled_at;
        }
        self.unhealthy_since = context.unhealthy.as_ref().and(self.unhealthy_since.or(Some(now)));
        self.failures.take_if(|failures| lag.last_stored_at > Some(failures.first_at));
        if self.failure_count != lag.activity.storage_failures {
            self.failure_count = lag.activity.storage_failures;
            let first_at = self.failures.map_or(now, |failures| failures.first_at);
            self.failures = Some(Failures { first_at, last_at: now });
        }
    }

    /// Tracks the requests that fail beside a stuck permit. A request has failed if it has waited
    /// for half of `failure_timeout`, or has given up. Its wait is then part of the series.
    fn observe_blocked(&mut self, group: &GroupRow, lag: &LagMeter, context: &PollContext<'_>) {
        let (now, half) = (context.now, group.settings.failure_timeout / 2);
        let drop_count = std::mem::replace(&mut self.drop_count, lag.activity.dropped);
        if !self.is_stuck_for(half / 2, lag, now) {
            self.waited = Duration::ZERO;
            self.blocked = None;
            return;
        }
        let waiting = context.writes.second_oldest_permit(half);
        let waited = std::mem::replace(&mut self.waited, waiting);
        if waiting >= half || drop_count != self.drop_count {
            let started_at = LocalTime(now.0.saturating_sub(waiting.max(waited)));
            let series = self.blocked.filter(|series| started_at - series.last_at <= half);
            let first_at = series.map_or(started_at, |series| series.first_at.min(started_at));
            self.blocked = Some(Failures { first_at, last_at: now });
        }
    }

    /// A server that finishes other writes is serving, however long one transaction takes. A write
    /// that waits for replicas may hold a lock that the other requests need, and a closed gate
    /// admits none.
    fn is_stuck_for(&self, time: Duration, lag: &LagMeter, now: LocalTime) -> bool {
        lag.activity.oldest_permit >= time
            && lag.idle_for(now) >= time + self.paused_for
            && !lag.activity.is_write_waiting
    }

    fn diagnose(
        &self,
        group: &GroupRow,
        lag: &LagMeter,
        reading_since: Option<LocalTime>,
        context: &PollContext<'_>,
    ) -> Option<PrimaryFault> {
        let timeout = group.settings.failure_timeout;
        let has_lasted = |since: LocalTime| context.now - since >= timeout;
        let unhealthy = context.unhealthy.clone().map(|reason| PrimaryFault::Unhealthy {
            reason,
            has_lasted: self.unhealthy_since.is_some_and(has_lasted),
        });
        if unhealthy.as_ref().is_some_and(PrimaryFault::allows_deposal) {
            return unhealthy;
        }
        let memory = STORAGE_FAILURE_MEMORY.saturating_add(group.settings.switchover_timeout);
        // One failed write on an idle server is not evidence that the next one would fail.
        if let Some(failures) = self.failures
            && failures.last_at - failures.first_at >= timeout
            && context.now - failures.last_at < memory
        {
            return Some(PrimaryFault::StorageFailing);
        }
        let seems_hung = self.blocked.is_some_and(|series| {
            series.last_at - series.first_at >= timeout / 2
                && context.now - series.last_at <= timeout / 2
        });
        let is_unreachable = is_unreachable(group, lag, context);
        // If all storage stalls, the replicas may merely have stalled first.
        if seems_hung && (is_unreachable || self.is_stuck_for(timeout, lag, context.now)) {
            return Some(PrimaryFault::WriteStuck);
        }
        if reading_since.is_some_and(has_lasted) {
            return Some(PrimaryFault::NoPosition);
        }
        if is_unreachable {
            return Some(PrimaryFault::Unreachable);
        }
        unhealthy
    }
}

/// Returns whether too few replicas receive the log, and the primary is the likely cause.
fn is_unreachable(group: &GroupRow, lag: &LagMeter, context: &PollContext<'_>) -> bool {
    let needed = group.settings.min_in_sync as usize - 1;
    let reception = |replica: &GroupReplica| lag.reception(group, replica, context);
    let receiving = group.others().filter(|replica| reception(replica) == Reception::Receiving);
    if receiving.count() >= needed.max(1) {
        return false;
    }
    // An unhealthy or resynchronizing replica has its own reason not to advance.
    let mut stalled = Vec::new();
    for replica in group.others().filter(|r| context.table.unhealthy(group, &r.node).is_none()) {
        let position = context.progress(group, None).and_then(|p| p.position(&replica.node));
        match reception(replica) {
            Reception::Stalled { is_link_up: false } => return true,
            Reception::Stalled { .. } if position != Some(ReplicaPosition::Resyncing) => {
                stalled.push(replica);
            }
            _ => {}
        }
    }
    let awaited = lag.activity.awaited.filter(|last| group.is_in_epoch(*last));
    let blocks_writes =
        needed > 0 && stalled.iter().any(|replica| reached(group, replica, context) < awaited);
    // Any other replica that has never reached this epoch may be waiting for a snapshot.
    let needs_only_the_log = |replica: &GroupReplica| {
        let has_log = reported(group, replica, context).is_some();
        reached(group, replica, context).is_some() || replica.is_proven_in_sync() && has_log
    };
    // One stalled replica is as likely to be at fault as its primary.
    blocks_writes || stalled.iter().filter(|replica| needs_only_the_log(replica)).count() >= 2
}
