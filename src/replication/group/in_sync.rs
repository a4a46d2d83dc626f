//! [`InSyncSet`]: how a primary maintains its group's in-sync set and membership.
//!
//! The primary *admits* a replica to the set, or *excludes* a replica, by proposing the change to
//! the ledger. A *learner* is a replica outside the set (not a Raft learner). The primary learns a
//! replica's position from the host's confirmations in `sync` mode, and from the replica's reports
//! to the ledger in `async` mode. A replica is *unproven* after a restart, a resynchronization or a
//! rollback, until the primary admits it again. This admission is needed even if the replica is
//! still in the set.
//!
//! # Why it is safe
//! - Writes keep waiting for a lagging replica until the ledger has committed its exclusion.
//! - In `sync` mode, writes start waiting for a learner before its admission is proposed. The
//!   primary then reads its own position, the *required position*, which covers all earlier writes.
//!   It proposes the admission only after the learner has reached that position.
//! - The required position is in the current epoch, so a replica that has never connected to this
//!   primary cannot reach it.
//! - The required position is read after the replica last became unproven, so it covers everything
//!   that the replica may have lost. The replica's own process must report to the ledger that it
//!   has reached that position.
//! - In `async` mode, the primary samples its own position periodically. A replica's lag is the age
//!   of the newest sample that the replica has reached. A missing sample or report makes the lag
//!   look larger, so it can only hasten an exclusion.

use std::collections::BTreeMap;

use super::sampler::{PositionMark, PositionSample};
use crate::base::mutant::mutant;
use crate::base::{SessionId, Token};
use crate::ledger::replication::{
    AbortReason, GroupReplica, GroupRow, LogPosition, MigrationKind, MigrationStep,
    PositionHistory, PrimaryOp, ReplicaPosition, ReplicationMode,
};
use crate::replication::calls::CallPacer;
use crate::replication::context::PollContext;

/// Backoff after an admission has timed out because the replica did not catch up.
const ADMISSION_RETRY_US: u64 = 1_000_000;

/// An admission in progress. In `sync` mode, writes wait for the replica from the start of its
/// admission.
#[derive(Debug)]
struct ReplicaAdmission {
    replica: GroupReplica,
    started_us: u64,
    required: PositionMark,
    /// True once the replica has reached `required`. From then on a proposal may be in flight, so
    /// writes must keep waiting for the replica until the table shows the ledger's decision.
    is_caught_up: bool,
}

#[derive(Debug)]
pub(crate) struct InSyncSet {
    epoch: Token,
    pub(crate) pacer: CallPacer<()>,
    promoted_us: u64,
    /// The primary's own positions.
    history: PositionHistory,
    /// No replica is excluded for lag in `sync` mode before this time.
    tolerant_until_us: u64,
    admissions: BTreeMap<String, ReplicaAdmission>,
    /// Earliest time of each replica's next admission.
    next_admission_us: BTreeMap<String, u64>,
    /// For the membership change in progress: the previous replicas, and the primary's position
    /// when it saw the change.
    membership_change: Option<(Vec<String>, PositionMark)>,
    /// ID of the replica migration whose new replica has no session, and the time at which the
    /// primary first noticed the missing session.
    learner_down: Option<(u64, u64)>,
}

/// Returns the position that a replica has reported since it last became unproven.
fn reported(
    group: &GroupRow,
    replica: &GroupReplica,
    context: &PollContext<'_>,
) -> Option<LogPosition> {
    let progress = context.progress(group, replica.unproven_rev)?;
    progress.position(&replica.node).and_then(ReplicaPosition::log)
}

/// Returns the position that a replica has reached, as far as the primary knows.
pub(crate) fn reached(
    group: &GroupRow,
    replica: &GroupReplica,
    context: &PollContext<'_>,
) -> Option<LogPosition> {
    let position = match group.mode {
        ReplicationMode::Sync => (context.confirmations)(&group.name, replica.session),
        ReplicationMode::Async => reported(group, replica, context),
    };
    position.filter(|position| position.epoch == group.epoch.0)
}

impl InSyncSet {
    pub(crate) fn new(epoch: Token, now_us: u64) -> InSyncSet {
        InSyncSet {
            epoch,
            pacer: CallPacer::default(),
            promoted_us: now_us,
            history: PositionHistory::default(),
            tolerant_until_us: 0,
            admissions: BTreeMap::new(),
            next_admission_us: BTreeMap::new(),
            membership_change: None,
            learner_down: None,
        }
    }

    /// Returns the sessions that must confirm a write in `sync` mode; `None` if too few replicas
    /// are in sync to acknowledge any write.
    pub(crate) fn ack_set(&self, group: &GroupRow) -> Option<Vec<SessionId>> {
        let must_confirm = |replica: &&GroupReplica| {
            let is_admitting = self.admissions.contains_key(&replica.node);
            replica.node != group.primary && (replica.in_sync || is_admitting)
        };
        let sessions = group.replicas.iter().filter(must_confirm).map(|replica| replica.session);
        (group.in_sync() >= group.min_in_sync as usize).then(|| sessions.collect())
    }

    /// Returns whether an admission or a membership change is waiting for a sample of the primary's
    /// position.
    pub(crate) fn needs_sample(&self) -> bool {
        let admissions = self.admissions.values().map(|admission| &admission.required);
        let change = self.membership_change.iter().map(|(_, mark)| mark);
        admissions.chain(change).any(|mark| mark.position.is_none())
    }

    /// Records the primary's position, and requests the replicas' reports if they are needed.
    pub(crate) fn on_sample(
        &mut self,
        group: &GroupRow,
        sample: &PositionSample,
        context: &mut PollContext<'_>,
    ) {
        let Some(position) = sample.position.log() else { return };
        let interval_us = context.options.report_interval_us(group.mode);
        if self.history.last().is_some_and(|(at_us, _)| context.now_us > at_us + 2 * interval_us) {
            // This process has stalled, and has probably not read the replicas' confirmations yet.
            // Wait one reporting interval before excluding a replica for lag.
            self.tolerant_until_us = context.now_us + interval_us;
        }
        self.history.push(sample.issued_us, position);
        let lag_us = context.options.lag_us(group.mode);
        self.history.forget_before(context.now_us.saturating_sub(2 * lag_us));
        self.admissions.values_mut().for_each(|admission| admission.required.observe(sample));
        self.membership_change.iter_mut().for_each(|(_, mark)| mark.observe(sample));

        let is_async = group.mode == ReplicationMode::Async;
        let is_behind = |replica: &GroupReplica| {
            !(replica.in_sync && replica.is_proven())
                || is_async && reached(group, replica, context) < Some(position)
        };
        let floor = context.progress(group, 0).and_then(|progress| progress.floor);
        if others(group).any(|replica| replica.session.0 != 0 && is_behind(replica))
            || is_async && floor < Some(position)
        {
            context.request_progress(group);
        }
    }

    /// Proposes the next change.
    pub(crate) fn step(&mut self, group: &GroupRow, context: &mut PollContext<'_>) {
        self.update_admissions(group, context);
        let change = self.confirm_membership(group, context);
        if !context.can_call(&self.pacer) {
            return;
        }
        let admitted = self.admissions.values().find(|admission| admission.is_caught_up);
        // A repeated report of an earlier regression can arrive after the promotion, and mark the
        // primary as unproven. Its log is intact, or it would have stepped down.
        let unproven_primary = group.replica(&group.primary).filter(|local| !local.is_proven());
        let admit = unproven_primary
            .or(admitted.map(|admission| &admission.replica))
            .map(|replica| PrimaryOp::Admit { node: replica.node.clone(), rev: group.rev });
        let exclude = self.laggard(group, context).map(|node| PrimaryOp::Exclude { node });
        let op = exclude.or(admit).or(change).or_else(|| self.change_replica(group, context));
        if let Some(op) = op {
            context.propose(&mut self.pacer, (), &group.name, self.epoch, op);
        }
    }

    /// Returns an in-sync replica that has no session or has exceeded the lag limit. Returns `None`
    /// if the set is already at its minimum size.
    fn laggard(&self, group: &GroupRow, context: &mut PollContext<'_>) -> Option<String> {
        if group.in_sync() <= group.min_in_sync as usize && !mutant!("too-few-in-sync") {
            return None;
        }
        let lag_us = context.options.lag_us(group.mode);
        let exclude_at_us = |replica: &GroupReplica| {
            let position = reached(group, replica, context);
            match group.mode {
                _ if replica.session.0 == 0 => Some(0),
                _ if mutant!("laggard-stays-in-sync") => None,
                ReplicationMode::Sync => {
                    let since_us = self.history.behind_since(position)?;
                    Some((since_us + lag_us).max(self.tolerant_until_us))
                }
                ReplicationMode::Async => {
                    Some(self.history.caught_up_at(position).unwrap_or(self.promoted_us) + lag_us)
                }
            }
        };
        let in_sync = others(group).filter(|replica| replica.in_sync);
        let (at_us, node) = in_sync.filter_map(|r| Some((exclude_at_us(r)?, &r.node))).min()?;
        context.is_due(at_us).then(|| node.clone())
    }

    /// Starts, advances and abandons admissions.
    fn update_admissions(&mut self, group: &GroupRow, context: &mut PollContext<'_>) {
        let (now_us, options) = (context.now_us, context.options);
        // Drop the admission of a replica that has been admitted or removed, or whose session or
        // log has changed.
        self.admissions.retain(|_, admission| group.replicas.contains(&admission.replica));
        self.next_admission_us.retain(|_, at_us| *at_us > now_us);
        let is_settled = |replica: &GroupReplica| replica.in_sync && replica.is_proven();
        for replica in others(group).filter(|r| r.session.0 != 0 && !is_settled(r)) {
            let position = reached(group, replica, context);
            if let Some(admission) = self.admissions.get_mut(&replica.node) {
                admission.is_caught_up |= admission.required.is_reached_by(position)
                    && admission.required.is_reached_by(reported(group, replica, context))
                    || mutant!("admit-unconfirmed");
                let timeout_us = 2 * options.lag_us(group.mode);
                if !admission.is_caught_up && context.is_due(admission.started_us + timeout_us) {
                    self.admissions.remove(&replica.node);
                    self.next_admission_us
                        .insert(replica.node.clone(), now_us + ADMISSION_RETRY_US);
                }
                continue;
            }
            // In `sync` mode, writes wait for a replica from the start of its admission, so start
            // only when the replica has almost caught up.
            let max_lag_us = match group.mode {
                ReplicationMode::Sync => 2 * options.report_interval_us(group.mode),
                ReplicationMode::Async => options.lag_us(group.mode) / 2,
            };
            let since_us = self.history.behind_since(position).unwrap_or(now_us);
            let is_close = position.is_some() && now_us.saturating_sub(since_us) <= max_lag_us;
            let is_forced = mutant!("admit-without-epoch-record");
            if (is_close || is_forced) && !self.next_admission_us.contains_key(&replica.node) {
                let admission = ReplicaAdmission {
                    replica: replica.clone(),
                    started_us: now_us,
                    required: PositionMark::now(context),
                    is_caught_up: is_forced,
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
        let change = self.membership_change.take().filter(|(m, _)| *m == group.previous_members);
        if group.previous_members.is_empty() {
            return None;
        }
        let new = || (group.previous_members.clone(), PositionMark::now(context));
        let (_, mark) = self.membership_change.insert(change.unwrap_or_else(new));
        let is_holder = |replica: &GroupReplica| {
            replica.node == group.primary || mark.is_reached_by(reached(group, replica, context))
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
        let row = context.table.replica_migration(group.number)?;
        let MigrationKind::Replica { node, replaces, .. } = &row.kind else { return None };
        let removed = match row.step {
            MigrationStep::Replace => replaces,
            MigrationStep::Rollback => node,
            _ => return self.abort_if_learner_down(group, row.id, node, context),
        };
        let remaining = group.replicas.iter().filter(|r| r.in_sync && r.node != *removed).count();
        let can_remove = *removed != group.primary
            && remaining >= group.min_in_sync as usize
            && group.previous_members.is_empty();
        can_remove.then_some(PrimaryOp::RemoveReplica(row.id))
    }

    /// Aborts a replica migration whose learner has had no session for `unreachable_ms`.
    fn abort_if_learner_down(
        &mut self,
        group: &GroupRow,
        id: u64,
        node: &str,
        context: &mut PollContext<'_>,
    ) -> Option<PrimaryOp> {
        let down = self.learner_down.take().filter(|(existing, _)| *existing == id);
        if group.replica(node).is_some_and(|replica| replica.session.0 != 0) {
            return None;
        }
        let (_, since_us) = *self.learner_down.insert(down.unwrap_or((id, context.now_us)));
        let timeout_ms = context.options.unreachable_ms;
        let note = format!("node {node} has been down for {} s", timeout_ms / 1_000);
        let abort = PrimaryOp::Abort { id, reason: AbortReason::Unreachable, note };
        context.is_due(since_us + 1_000 * timeout_ms).then_some(abort)
    }
}

/// Returns the replicas other than the primary.
pub(crate) fn others(group: &GroupRow) -> impl Iterator<Item = &GroupReplica> {
    group.replicas.iter().filter(|replica| replica.node != group.primary)
}
