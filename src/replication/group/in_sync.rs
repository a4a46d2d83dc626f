//! [`InSyncSet`]: how a primary maintains its group's in-sync set and membership.
//!
//! The primary *admits* a replica to the set, or *excludes* a replica, by proposing the change to
//! the ledger. The primary learns a replica's position from the host's confirmations in `sync`
//! mode, and from the replica's promises and reports to the ledger in `async` mode. A replica is
//! *unproven* after a restart, a resynchronization or a rollback, until the primary admits it
//! again. This admission is needed even if the replica is still in the set.
//!
//! # Why it is safe
//! - Writes keep waiting for a lagging replica until the ledger has committed its exclusion.
//! - In `sync` mode, writes start waiting for a replica before its admission is proposed. The
//!   primary then reads its own position, the *required position*, which covers all earlier writes.
//!   It proposes the admission only after the replica has reached that position.
//! - The required position is in the current epoch, so a replica that has never connected to this
//!   primary cannot reach it.
//! - The required position is read after the replica last became unproven, so it covers everything
//!   that the replica may have lost. The replica's own process must report to the ledger that it
//!   has reached that position.
//! - An admission can stay in doubt for as long as an outage lasts. Every wait and every check of
//!   lag includes such a replica, whereas only a recorded member counts as a copy.
//! - In `async` mode, a replica that has exceeded the lag limit stays in the set only while no
//!   further write is acknowledged. The writes that it lacks thus stay within the loss bound.
//!
//! # Why the group keeps its candidates
//!
//! If all replicas fall behind, the primary is the likely cause, and excluding them would leave
//! nobody to replace it. A `sync` primary therefore excludes a running replica only if that lets
//! writes complete. In either mode, a primary keeps its last candidates until the next write shows
//! that clients still reach it. A primary that has stalled gives its replicas time to catch up.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::lag::{LagMeter, is_link_up, reached, reported};
use super::sampler::{PendingRead, PositionMark, PositionSample};
use crate::base::{LocalTime, Token};
use crate::ledger::replication::{
    AbortReason, GroupReplica, GroupRow, PrimaryOp, PromiseUse, ReplicaId, ReplicationMode,
};
use crate::replication::calls::CallPacer;
use crate::replication::context::PollContext;

/// Backoff after an admission has timed out because the replica did not catch up.
const ADMISSION_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Number of reporting intervals that the replicas get to catch up after their primary has stalled.
const INTERVALS_AFTER_STALL: u32 = 4;

/// An admission in progress. In `sync` mode, writes wait for the replica from the start of its
/// admission.
#[derive(Debug)]
struct ReplicaAdmission {
    replica: GroupReplica,
    started_at: LocalTime,
    required: PositionMark,
    /// True once the replica has reached `required`. From then on a proposal may be in flight, so
    /// writes must keep waiting for the replica until the table shows the ledger's decision.
    is_caught_up: bool,
}

/// How much an `async` group could lose now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LossExposure {
    WithinLimit,
    /// A replica that may be in sync exceeds the lag limit.
    OverLimit,
    /// See [`super::acks::AckRule::is_at_bound`].
    AtBound,
}

#[derive(Debug)]
pub(crate) struct InSyncSet {
    epoch: Token,
    pub(crate) pacer: CallPacer<()>,
    pub(crate) polled_at: LocalTime,
    /// Time at which the replicas' reports were last considered for a new read.
    read_at: LocalTime,
    pub(crate) exposure: LossExposure,
    /// True while writes cannot complete until the ledger has changed the in-sync set.
    pub(crate) needs_ledger: bool,
    /// The latest period in which this process or its host has stalled.
    stall: Option<Range<LocalTime>>,
    admissions: BTreeMap<String, ReplicaAdmission>,
    /// Earliest time of each replica's next admission.
    next_admission: BTreeMap<String, LocalTime>,
    /// For the membership change in progress: the previous replicas, and the primary's position
    /// when it saw the change.
    membership_change: Option<(Vec<String>, PositionMark)>,
    /// ID of the replica migration whose new replica has no session, and the time at which the
    /// primary first noticed the missing session.
    new_replica_down: Option<(u64, LocalTime)>,
}

impl InSyncSet {
    pub(crate) fn new(epoch: Token, now: LocalTime) -> InSyncSet {
        InSyncSet {
            epoch,
            pacer: CallPacer::default(),
            polled_at: now,
            read_at: now,
            exposure: LossExposure::WithinLimit,
            needs_ledger: false,
            stall: None,
            admissions: BTreeMap::new(),
            next_admission: BTreeMap::new(),
            membership_change: None,
            new_replica_down: None,
        }
    }

    /// Returns the other replicas that the ledger may have in the in-sync set.
    fn possible_members<'a>(&self, group: &'a GroupRow) -> impl Iterator<Item = &'a GroupReplica> {
        group.others().filter(|replica| {
            let is_in_doubt = self.admissions.get(&replica.node).is_some_and(|a| a.is_caught_up);
            replica.in_sync || is_in_doubt
        })
    }

    /// Returns the replicas that must confirm a write in `sync` mode; `None` if no write can be
    /// acknowledged, because too few replicas are in sync.
    pub(crate) fn ack_set(
        &self,
        group: &GroupRow,
        context: &PollContext<'_>,
    ) -> Option<Vec<ReplicaId>> {
        if group.in_sync() < group.settings.min_in_sync as usize {
            return None;
        }
        let must_confirm = |replica: &&GroupReplica| {
            let is_admitting = self.admissions.contains_key(&replica.node);
            !group.is_last_primary(&replica.node) && (replica.in_sync || is_admitting)
        };
        group
            .replicas
            .iter()
            .filter(must_confirm)
            .map(|replica| Some(context.host(group, &replica.node)?.id))
            .collect()
    }

    /// Returns whether an admission or a membership change is waiting for a sample of the primary's
    /// position.
    pub(crate) fn needs_sample(&self) -> bool {
        let admissions = self.admissions.values().map(|admission| &admission.required);
        let change = self.membership_change.iter().map(|(_, mark)| mark);
        admissions.chain(change).any(|mark| mark.position.is_none())
    }

    /// Records the primary's position.
    pub(crate) fn on_sample(
        &mut self,
        group: &GroupRow,
        sample: &PositionSample,
        lag: &LagMeter,
        context: &mut PollContext<'_>,
    ) {
        self.admissions.values_mut().for_each(|admission| admission.required.observe(sample));
        self.membership_change.iter_mut().for_each(|(_, mark)| mark.observe(sample));
        self.request_reports(group, lag, context);
    }

    /// Requests the replicas' reports if they are needed.
    fn request_reports(&mut self, group: &GroupRow, lag: &LagMeter, context: &mut PollContext<'_>) {
        self.read_at = context.now;
        let is_async = group.settings.mode == ReplicationMode::Async;
        let is_behind = |replica: &GroupReplica| {
            let position = reached(group, replica, context);
            !replica.is_proven_in_sync() || position.is_none() || is_async && position < lag.end()
        };
        let floor = context.progress(group, None).and_then(|progress| progress.floor);
        if group.others().any(|replica| replica.session.is_some() && is_behind(replica))
            || is_async && floor < lag.end()
        {
            context.request_progress(group);
        }
    }

    /// Records a look in place of a step. Returns false if it is so late that a step must notice
    /// the stall.
    pub(crate) fn skip_step(&mut self, group: &GroupRow, now: LocalTime) -> bool {
        let is_on_time = now - self.polled_at <= 2 * group.settings.report_interval();
        if is_on_time {
            self.polled_at = now;
        }
        is_on_time
    }

    /// Proposes the next change.
    pub(crate) fn step(
        &mut self,
        group: &GroupRow,
        lag: &LagMeter,
        read: Option<PendingRead>,
        context: &mut PollContext<'_>,
    ) {
        let interval = group.settings.report_interval();
        let polled_at = self.polled_at;
        self.polled_at = polled_at.max(context.now);
        // An `async` primary that acknowledges writes owes its loss bound, however slow it is.
        let may_wait =
            group.settings.mode == ReplicationMode::Sync || lag.is_idle(group, context.now);
        let unanswered = read.filter(|_| may_wait);
        let silent_since = unanswered.map_or(polled_at, |read| read.since.min(polled_at));
        if context.now - silent_since > 2 * interval {
            self.stall = Some(silent_since..context.now);
        }
        if context.now - self.read_at > 2 * interval {
            // The `position` callback is slow.
            self.request_reports(group, lag, context);
        }
        self.update_admissions(group, lag, context);
        let laggard = self.laggard(group, lag, read, context);
        // A replica that cannot be excluded yet blocks `sync` writes until another is admitted.
        let behind_since = |replica| lag.behind_since(group, reached(group, replica, context));
        let since = self.possible_members(group).filter_map(behind_since).min();
        let is_blocked = group.settings.mode == ReplicationMode::Sync
            && since.is_some_and(|since| context.now - since >= group.lag_limit());
        self.needs_ledger = laggard.is_some()
            || is_blocked
            || group.in_sync() < group.settings.min_in_sync as usize;
        let change = self.confirm_membership(group, context);
        if !context.can_call(&self.pacer) {
            return;
        }
        let admitted = self.admissions.values().find(|admission| admission.is_caught_up);
        // A repeated report of an earlier regression can arrive after the promotion, and mark the
        // primary as unproven. Its log is intact, or it would have stepped down.
        let unproven_primary = group.replica(context.name).filter(|local| !local.is_proven());
        let admit = unproven_primary
            .or(admitted.map(|admission| &admission.replica))
            .map(|replica| PrimaryOp::Admit { node: replica.node.clone(), rev: group.rev });
        let exclude = laggard.map(|node| PrimaryOp::Exclude { node });
        // An exclusion cannot undo an admission that is still in doubt, so resolve that first.
        let op = admit.or(exclude).or(change).or_else(|| self.change_replica(group, context));
        if let Some(op) = op {
            context.propose(&mut self.pacer, (), &group.name, self.epoch, op);
        }
    }

    /// Returns the next replica to exclude, because it is not running or has exceeded the lag
    /// limit.
    fn laggard(
        &mut self,
        group: &GroupRow,
        lag: &LagMeter,
        read: Option<PendingRead>,
        context: &mut PollContext<'_>,
    ) -> Option<String> {
        let lagging = match group.settings.mode {
            ReplicationMode::Sync => self.sync_laggard(group, lag, context),
            ReplicationMode::Async => self.async_laggard(group, lag, read, context),
        };
        let remaining = self.possible_members(group).count();
        if remaining < group.settings.min_in_sync as usize {
            return None;
        }
        if let Some(lagging) = lagging
            && self.is_delaying_writes(group, lag, context)
        {
            return Some(lagging.node.clone());
        }
        let down = self.possible_members(group).find(|replica| !context.is_running(group, replica));
        let laggard = down.or(lagging)?;
        // After an outage, a replica gets as long as its primary to register and report again.
        if !context.relies_on_promises(group, laggard)
            && let Some(unleased_at) = lag.unleased_at
            && !context.is_due(unleased_at + group.serving()?.lease_ttl)
        {
            return None;
        }
        Some(laggard.node.clone())
    }

    /// Returns whether clients wait for a lagging replica, rather than for the first reports after
    /// an outage. Until those are due, every replica of an `async` group seems to lag.
    fn is_delaying_writes(
        &self,
        group: &GroupRow,
        lag: &LagMeter,
        context: &PollContext<'_>,
    ) -> bool {
        let is_within_limit = |replica| {
            let since = lag.behind_since(group, reached(group, replica, context));
            since.is_none_or(|since| context.now - since < group.lag_limit())
        };
        let catch_up = INTERVALS_AFTER_STALL * group.settings.report_interval();
        let has_news = group.promise_use() == PromiseUse::Possible
            || lag.unleased_at.is_none_or(|at| context.now - at >= catch_up)
            || self.possible_members(group).any(is_within_limit);
        group.settings.mode == ReplicationMode::Sync
            || self.exposure == LossExposure::AtBound && has_news
    }

    /// Returns when to exclude a replica that exceeds the lag limit at `due_at`. A stalled primary
    /// neither sends records nor learns which ones its replicas have. Only a stall that began
    /// before `due_at` counts, so that repeated stalls cannot keep a replica in the set.
    fn exclusion_time(&self, group: &GroupRow, due_at: LocalTime) -> LocalTime {
        match &self.stall {
            Some(stall) if stall.start < due_at => {
                due_at.max(stall.end + INTERVALS_AFTER_STALL * group.settings.report_interval())
            }
            _ => due_at,
        }
    }

    fn sync_laggard<'a>(
        &self,
        group: &'a GroupRow,
        lag: &LagMeter,
        context: &mut PollContext<'_>,
    ) -> Option<&'a GroupReplica> {
        let in_sync = || self.possible_members(group);
        let behind = in_sync()
            .filter_map(|r| Some((lag.behind_since(group, reached(group, r, context))?, r)));
        let (since, laggard) = behind.min_by_key(|(since, _)| *since)?;
        let is_confirming = |replica: &&GroupReplica| {
            let position = reached(group, replica, context);
            let is_advancing =
                position.is_some() && lag.stalled_for(replica, context.now) < group.lag_limit() / 2;
            replica.node != laggard.node && (is_advancing || position >= lag.written())
        };
        let confirming = in_sync().filter(is_confirming).count();
        let helps = confirming + 1 >= group.settings.min_in_sync as usize;
        // Writes wait meanwhile, so the candidate must be running, and about to take over.
        let keeps_candidate = confirming == 0
            && lag.idle_for(context.now) >= group.settings.report_interval()
            && is_link_up(group, laggard, context) == Some(false)
            && context.table.can_take_over(group, laggard)
            && group.may_replace_primary(context.clock);
        (helps
            && !keeps_candidate
            && context.is_due(self.exclusion_time(group, since + group.lag_limit())))
        .then_some(laggard)
    }

    /// Also decides whether writes must wait.
    fn async_laggard<'a>(
        &mut self,
        group: &'a GroupRow,
        lag: &LagMeter,
        read: Option<PendingRead>,
        context: &mut PollContext<'_>,
    ) -> Option<&'a GroupReplica> {
        let table = context.table;
        let is_candidate = |replica: &GroupReplica| table.can_take_over(group, replica);
        let mut overdue = Vec::new();
        let mut has_complete_candidate = false;
        for replica in self.possible_members(group) {
            match lag.behind_since(group, reached(group, replica, context)) {
                None => has_complete_candidate |= is_candidate(replica),
                Some(since) if context.is_due(since + group.lag_limit()) => {
                    overdue.push((since + group.lag_limit(), replica));
                }
                Some(_) => {}
            }
        }
        let Some(due_at) = overdue.iter().map(|(due_at, _)| *due_at).min() else {
            self.exposure = LossExposure::WithinLimit;
            return None;
        };
        // The loss bound allows one lease TTL for an exclusion. Renewals can succeed while it
        // fails.
        let is_late = context.is_due(due_at + group.serving()?.lease_ttl / 4 * 3);
        self.exposure = if is_late { LossExposure::AtBound } else { LossExposure::OverLimit };
        if !context.is_due(self.exclusion_time(group, due_at)) {
            return None;
        }
        // If the position is unreadable, writes wait while the primary recovers or is replaced. A
        // callback that is merely slow may itself be waiting for such a write.
        let is_failing = read.is_some_and(|read| read.has_failed)
            && context.now - due_at < 2 * group.settings.failure_timeout;
        let keeps_candidates =
            (lag.is_idle(group, context.now) || is_failing) && !has_complete_candidate;
        let mut replicas = overdue.into_iter().map(|(_, replica)| replica);
        replicas.find(|replica| !keeps_candidates || !is_candidate(replica))
    }

    /// Starts, advances and abandons admissions.
    fn update_admissions(
        &mut self,
        group: &GroupRow,
        lag: &LagMeter,
        context: &mut PollContext<'_>,
    ) {
        let now = context.now;
        // Drop the admission of a replica that has been admitted or removed, or whose session or
        // log has changed.
        self.admissions.retain(|_, admission| group.replicas.contains(&admission.replica));
        self.next_admission.retain(|_, at| *at > now);
        for replica in group
            .others()
            .filter(|r| r.session.is_some() && !r.is_joining && !r.is_proven_in_sync())
        {
            let position = reached(group, replica, context);
            let behind_by = now - lag.behind_since(group, position).unwrap_or(now);
            if let Some(admission) = self.admissions.get_mut(&replica.node) {
                admission.is_caught_up |= behind_by < group.lag_limit()
                    && admission.required.is_reached_by(position)
                    && admission.required.is_reached_by(reported(group, replica, context));
                let timeout = 2 * group.lag_limit();
                if !admission.is_caught_up && context.is_due(admission.started_at + timeout) {
                    self.admissions.remove(&replica.node);
                    self.next_admission.insert(replica.node.clone(), now + ADMISSION_RETRY_DELAY);
                }
                continue;
            }
            // In `sync` mode, writes wait for a replica from the start of its admission, so start
            // only when the replica has almost caught up.
            let max_lag = match group.settings.mode {
                ReplicationMode::Sync => 2 * group.settings.report_interval(),
                ReplicationMode::Async => group.lag_limit() / 2,
            };
            let is_close = position.is_some() && behind_by <= max_lag;
            if is_close && !self.next_admission.contains_key(&replica.node) {
                let admission = ReplicaAdmission {
                    replica: replica.clone(),
                    started_at: now,
                    required: PositionMark::now(context),
                    is_caught_up: false,
                };
                self.admissions.insert(replica.node.clone(), admission);
            }
        }
    }

    /// Returns the operation that completes a membership change (the addition or removal of a
    /// replica). Returns `None` until a majority of the replicas, or all in-sync replicas, have
    /// reached the position that the primary read when it saw the change.
    fn confirm_membership(
        &mut self,
        group: &GroupRow,
        context: &PollContext<'_>,
    ) -> Option<PrimaryOp> {
        let change = self.membership_change.take();
        let previous = group.previous_members.as_ref()?;
        let change = change.filter(|(members, _)| members == previous);
        let new = || (previous.clone(), PositionMark::now(context));
        let (_, mark) = self.membership_change.insert(change.unwrap_or_else(new));
        let is_holder = |replica: &GroupReplica| {
            group.is_last_primary(&replica.node)
                || mark.is_reached_by(reached(group, replica, context))
        };
        let holders = group.replicas.iter().filter(|replica| is_holder(replica));
        let holders: Vec<String> = holders.map(|replica| replica.node.clone()).collect();
        let is_complete = 2 * holders.len() > group.replicas.len()
            || group.replicas.iter().all(|replica| !replica.in_sync || is_holder(replica));
        is_complete.then_some(PrimaryOp::ConfirmMembership { holders, rev: group.rev })
    }

    /// Returns the next operation of the group's replica migration. If the replica to remove is the
    /// primary, the `switchover` module transfers the primary role first.
    fn change_replica(
        &mut self,
        group: &GroupRow,
        context: &mut PollContext<'_>,
    ) -> Option<PrimaryOp> {
        let row = context.table.replica_migration(group.id)?;
        let Some(removed) = row.departing() else {
            return self.abort_if_down(group, row.id, row.replica_change()?.added()?, context);
        };
        let can_remove = !group.is_last_primary(removed)
            && group.in_sync_without(removed) >= group.settings.min_in_sync as usize
            && group.previous_members.is_none();
        can_remove.then_some(PrimaryOp::RemoveReplica(row.id))
    }

    /// Aborts a replica migration whose new replica has had no session for too long.
    fn abort_if_down(
        &mut self,
        group: &GroupRow,
        id: u64,
        node: &str,
        context: &mut PollContext<'_>,
    ) -> Option<PrimaryOp> {
        let down = self.new_replica_down.take().filter(|(existing, _)| *existing == id);
        if group.replica(node).is_some_and(|replica| context.is_running(group, replica)) {
            return None;
        }
        let (_, since) = *self.new_replica_down.insert(down.unwrap_or((id, context.now)));
        let timeout = context.options.unreachable;
        let note = format!("node {node} has been down for {} s", timeout.as_secs());
        let abort = PrimaryOp::Abort { id, reason: AbortReason::Unreachable, note };
        context.is_due(since + timeout).then_some(abort)
    }
}
