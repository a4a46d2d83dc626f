//! [`PrimaryMachine`]: the duties of a promoted primary, for one epoch.
//!
//! Five state machines share these duties: one maintains the in-sync set, one watches the
//! primary's health, one collects promises, one reports lapses of the lease, and one runs
//! switchovers.
//!
//! A `sync` primary is *steady* while none of them waits for anything. It then needs no step
//! between the reads of its position, but only looks, which check its gate and renew its promises.

use std::time::Duration;

use super::acks::AckRule;
use super::health::{PrimaryFault, PrimaryHealth};
use super::in_sync::{InSyncSet, LossExposure};
use super::lag::{LagMeter, is_link_up, reached};
use super::lapse::LapseReporter;
use super::promises::PromiseCollector;
use super::sampler::{PendingRead, PositionSample, is_awaited};
use super::switchover::SwitchoverMachine;
use crate::base::{LocalTime, Token};
use crate::ledger::replication::{
    GroupReplica, GroupRow, Migration, MigrationStep, ReplicationMode, SlowWrites,
};
use crate::replication::calls::CallCompletion;
use crate::replication::command::CallId;
use crate::replication::context::{FollowUp, PollContext};
use crate::replication::exchange::{PrimaryStanding, PromiseExchange};

/// A primary is saturated if an ordinary write takes this long.
const SLOW_WRITE: Duration = Duration::from_secs(2);

/// A write's timeout, and the loss of a lease, are noticed at most this late.
const STEP_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Returns the longest time between the steps or looks of a lease's holder. Writers do not wake the
/// driver, and neither does a lost lease, or a `position` callback that hangs.
pub(super) fn step_interval(group: &GroupRow) -> Duration {
    let settings = &group.settings;
    settings.report_interval().min(settings.failure_timeout / 4).min(STEP_INTERVAL_MAX)
}

#[derive(Debug)]
pub(crate) struct PrimaryMachine {
    pub(crate) epoch: Token,
    /// True once the gate has opened.
    pub(crate) is_open: bool,
    pub(crate) is_steady: bool,
    pub(crate) lag: LagMeter,
    in_sync: InSyncSet,
    health: PrimaryHealth,
    promises: PromiseCollector,
    lapses: LapseReporter,
    /// The time since which some writes have been waiting for a change in the ledger.
    needs_ledger_since: Option<LocalTime>,
    /// What the primary tells its replicas.
    pub(crate) standing: PrimaryStanding,
    pub(crate) switchover: SwitchoverMachine,
    /// The primary's latest log position, which is kept here until `step` passes it to `in_sync`
    /// and `switchover`.
    pub(crate) sample: Option<PositionSample>,
}

impl PrimaryMachine {
    pub(crate) fn new(epoch: Token, context: &PollContext<'_>) -> PrimaryMachine {
        let now = context.now;
        let lag = LagMeter::new(context);
        PrimaryMachine {
            epoch,
            is_open: false,
            is_steady: false,
            in_sync: InSyncSet::new(epoch, now),
            switchover: SwitchoverMachine::new(epoch),
            health: PrimaryHealth::new(epoch, &lag, now),
            lag,
            sample: None,
            needs_ledger_since: None,
            promises: PromiseCollector::new(epoch, now),
            lapses: LapseReporter::default(),
            standing: PrimaryStanding::Unable,
        }
    }

    pub(crate) fn fault(&self) -> Option<&PrimaryFault> {
        self.health.fault.as_ref()
    }

    /// Returns what deserves a warning. A time is rounded, so that it rarely needs a new report.
    pub(crate) fn slow_writes(&self) -> Option<SlowWrites> {
        if self.health.has_lone_permit {
            return Some(SlowWrites::Unfinished);
        }
        let time = self.lag.activity.ordinary_write;
        let rounded = Duration::from_secs(time.as_secs_f64().round() as u64);
        (time >= SLOW_WRITE).then_some(SlowWrites::Ordinary(rounded))
    }

    pub(crate) fn ack_rule(&self, group: &GroupRow, context: &PollContext<'_>) -> AckRule {
        AckRule {
            epoch: self.epoch,
            mode: group.settings.mode,
            replicas: self.in_sync.ack_set(group, context),
            is_at_bound: self.in_sync.exposure == LossExposure::AtBound,
            floor: context.progress(group, None).and_then(|progress| progress.floor),
        }
    }

    /// Returns whether a new reading of the primary's log position is needed at once.
    pub(crate) fn needs_sample(&mut self) -> bool {
        self.lag.end().is_none() && self.sample.is_none()
            || self.in_sync.needs_sample()
            || self.switchover.needs_sample()
    }

    /// Takes a look. Returns false if that shows that a step is needed.
    pub(crate) fn look(&mut self, group: &GroupRow, context: &mut PollContext<'_>) -> bool {
        context.look_at(context.now.next_multiple(step_interval(group)));
        let activity = context.writes.activity();
        self.is_steady
            && activity.is_open
            && !activity.has_permits
            && activity.storage_failures == self.lag.activity.storage_failures
            && self.in_sync.skip_step(group, context.now)
            && self.promises.look(group, self.lag.written(), context)
    }

    /// Returns what a replica's renewal of its promise requires.
    pub(in crate::replication) fn on_renewal(
        &self,
        group: &GroupRow,
        exchange: &PromiseExchange,
    ) -> FollowUp {
        if !self.is_steady || !group.is_armed() {
            FollowUp::Step
        } else if self.promises.lacks_promise(group, exchange) {
            FollowUp::Nothing
        } else {
            FollowUp::Look
        }
    }

    pub(crate) fn on_result(&mut self, call: CallId, completion: CallCompletion, now: LocalTime) {
        if self.in_sync.pacer.awaits(call) {
            self.in_sync.pacer.complete(call, completion, now);
        } else if self.promises.pacer.awaits(call) {
            self.promises.pacer.complete(call, completion, now);
        } else if self.lapses.pacer.awaits(call) {
            self.lapses.on_result(call, completion, now);
        } else if self.health.pacer.awaits(call) {
            self.health.pacer.complete(call, completion, now);
        } else {
            self.switchover.on_result(call, completion, now);
        }
    }

    /// Issues the next calls. The state machines must not block each other. For example, a
    /// switchover's drain may wait for writes that are stuck on a lagging replica. Those writes
    /// complete only after `in_sync` has removed that replica from the in-sync set.
    pub(crate) fn step(
        &mut self,
        group: &GroupRow,
        has_lease: bool,
        read: Option<PendingRead>,
        context: &mut PollContext<'_>,
    ) {
        debug_assert!(
            group.is_serving_in(self.epoch),
            "a primary must not act, or resume writes, after its handover or replacement"
        );
        context.look_at(context.now.next_multiple(step_interval(group)));
        if !has_lease {
            self.lag.unleased_at = Some(context.now);
        }
        if self.is_steady {
            self.lag.extend_reception(self.in_sync.polled_at);
        }
        self.lag.observe(group, self.sample.as_ref(), read, context);
        if let Some(sample) = self.sample.take() {
            self.in_sync.on_sample(group, &sample, &self.lag, context);
            self.switchover.on_sample(&sample);
        }
        self.in_sync.step(group, &self.lag, read, context);
        let was_paused = self.switchover.is_pausing_writes();
        self.health.step(group, &self.lag, read.map(|read| read.since), was_paused, context);
        let is_due = group.primary_fault.is_some() && group.may_replace_primary(context.clock);
        let fault = self.health.fault.as_ref().filter(|_| is_due);
        self.switchover.step(group, &self.lag, fault, context);
        self.update_standing(group, has_lease, context);
        if self.is_open {
            self.lapses.step(group, self.epoch, has_lease, self.standing, context);
        }
        let is_lagging = self.in_sync.exposure != LossExposure::WithinLimit;
        self.promises.step(group, self.standing, self.lag.written(), is_lagging, context);
        self.is_steady = self.has_nothing_to_await(group, context);
    }

    fn has_nothing_to_await(&self, group: &GroupRow, context: &PollContext<'_>) -> bool {
        let is_gone = |r: &GroupReplica| r.session.is_none() && !r.in_sync && !r.is_joining;
        let is_current = |replica: &GroupReplica| {
            let position = reached(group, replica, context);
            replica.session.is_some()
                && replica.is_proven_in_sync()
                && is_link_up(group, replica, context) == Some(true)
                && position >= self.lag.end()
                && self.lag.behind_since(group, position).is_none()
        };
        group.settings.mode == ReplicationMode::Sync
            && self.standing == PrimaryStanding::Leased
            && !self.lag.activity.has_permits
            && !self.in_sync.needs_ledger
            && self.health.is_sound()
            && context.closing.is_none()
            && context.is_available()
            && !is_awaited(group, context)
            && group.others().all(|replica| is_gone(replica) || is_current(replica))
    }

    /// A primary that is cut off from the ledger keeps its role only while it does not need the
    /// ledger.
    fn update_standing(&mut self, group: &GroupRow, has_lease: bool, context: &PollContext<'_>) {
        let is_fenced =
            |row: &Migration| row.step == MigrationStep::Fence && row.group() == group.id;
        let needs_ledger =
            self.in_sync.needs_ledger || context.table.migrations.values().any(is_fenced);
        self.needs_ledger_since =
            needs_ledger.then_some(self.needs_ledger_since.unwrap_or(context.now));
        // A successor could do no better if the ledger is merely slow.
        let is_stuck = self.fault().is_some_and(PrimaryFault::allows_deposal)
            || self
                .needs_ledger_since
                .is_some_and(|since| context.now - since >= group.settings.failure_timeout);
        let standing = if !self.lag.activity.is_open || is_stuck {
            PrimaryStanding::Unable
        } else if has_lease {
            PrimaryStanding::Leased
        } else {
            PrimaryStanding::Promised
        };
        if std::mem::replace(&mut self.standing, standing) != standing
            && standing == PrimaryStanding::Promised
        {
            // The status shows no primary until a replica has passed this on.
            self.promises.next_request = context.now;
            tracing::warn!(
                group = group.name,
                "failsafe is in use: serving on the replicas' promises"
            );
        }
    }

    /// Returns whether the floor covers every write so far, so that no election can lose one.
    pub(crate) fn is_secured(&self, group: &GroupRow, context: &PollContext<'_>) -> bool {
        let floor = context.progress(group, None).and_then(|progress| progress.floor);
        let floor = floor.max(self.switchover.raised_floor());
        self.lag.last_write_at.is_none()
            || self.lag.all_written().is_some_and(|written| floor >= Some(written))
    }
}
