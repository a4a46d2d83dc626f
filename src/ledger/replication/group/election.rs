//! Election of a group's primary from the log positions of its replicas.
//!
//! # Problem
//!
//! A lease prevents two primaries, but does not prove that its holder has the data. Electing a
//! stale or empty replica loses acknowledged writes, and the other replicas then overwrite their
//! good copies with that replica's log.
//!
//! # Algorithm
//!
//! A group cycles through the phases of [`GroupPhase`].
//! 1. `Electing` starts once the lease is free, unless the primary resumes first (see `failsafe`).
//!    Every replica *detaches* (stops accepting and serving log records) and then reports its
//!    position. A restart invalidates the report.
//! 2. Once the reports determine a winner (see `tally`), the ledger waits for the reports that
//!    could improve the result (see `waits`). In the `Elected` phase, only the winner can acquire
//!    the lease.
//! 3. The winner's host becomes the primary, and the winner records the promotion in the ledger.
//!    The phase becomes `Serving`, and only then do the other replicas follow the winner.
//! 4. If the winner is not promoted in time, the ledger voids the result and revokes the lease.
//!    This needs no help from the winner, which may be hung or unaware that it holds the lease.
//!
//! A replica that has failed (see `failure`) wins only if no other can, and only after a backoff.

use std::time::Duration;

use super::tally::ElectionTally;
use super::waits::PendingElection;
use crate::base::{LedgerTime, SessionId, Token};
use crate::ledger::history::HistoryKind;
use crate::ledger::replication::change::TableChange;
use crate::ledger::replication::op::ChangeResult;
use crate::ledger::replication::{
    ElectionResult, ElectionRule, FailureKind, GroupId, GroupPhase, GroupReplica, GroupRow,
    NodeRow, PositionHistory, PrimaryElect, PromiseUse, Promotion, PromotionCause, ReplicaPosition,
    ReplicationMode, ReplicationRejection, TOKEN_JUMP_MAX, UnboundedLoss, cost,
};

/// How long an election waits for enough reports before `unclean_election` takes effect. The wait
/// starts with the first report.
pub const UNSAFE_WAIT: Duration = Duration::from_secs(10);
/// A reported epoch above this one is ignored, so that a corrupt log cannot exhaust the tokens.
const ADOPTED_EPOCH_MAX: u64 = 1 << 62;

/// Returns the time that `winner` has to record its promotion.
fn promotion_timeout(group: &GroupRow, winner: &NodeRow) -> Duration {
    // The winner may first have to wait until the old primary's lease expires. The second TTL lets
    // a winner whose callback times out step down by itself.
    let new_ttl = group.settings.lease_ttl;
    let old_ttl = group.last_promotion.as_ref().map_or(new_ttl, |promotion| promotion.lease_ttl);
    winner.spec.callback_timeout.saturating_add(old_ttl).saturating_add(new_ttl)
}

impl TableChange<'_> {
    /// Starts an election. `round` identifies the phase that the caller saw: it is the table
    /// revision at which that phase started. Does nothing if the phase has changed or an election
    /// is in progress. Fails if the group's lease is held.
    pub(crate) fn open_election(
        &mut self,
        id: GroupId,
        round: u64,
        is_held: bool,
        is_ledger_slow: bool,
    ) -> ChangeResult {
        let mut group =
            self.table().groups.get(&id).cloned().ok_or(ReplicationRejection::NoGroup)?;
        if group.round != round || group.phase == GroupPhase::Electing {
            return Ok(self.done());
        }
        if is_held {
            return Err(ReplicationRejection::HasPrimary);
        }
        if let Some(successor) = group.successor.take() {
            let reason = "the group lost its primary".to_owned();
            group.switchover_error = Some(reason.clone());
            self.record_switchover(&group, HistoryKind::SwitchoverFailed, successor, reason);
        }
        if group.phase == GroupPhase::Serving {
            self.progress(id).vacant_since = Some(self.now);
        }
        let delayed_until = self.progress(id).lock_delayed_until;
        if let GroupPhase::Elected(elect) = group.phase.clone() {
            let is_excused = is_ledger_slow || delayed_until > Some(elect.since);
            if !is_excused {
                group.record_missed_promotion(&elect.node, elect.since, self.now);
            }
        } else if group.primary_fault.is_some() {
            group.record_primary_failure(FailureKind::Interrupted, self.now);
        } else if !is_ledger_slow && self.progress(id).was_too_slow_to_serve(&group) {
            // Its promotion has made its log the furthest, so it would win every election.
            group.record_primary_failure(FailureKind::Unable(1), self.now);
        }
        self.progress(id).replicas.values_mut().for_each(|report| report.is_detached = false);
        self.set_phase(group, GroupPhase::Electing);
        Ok(self.done())
    }

    pub(crate) fn set_phase(&mut self, mut group: GroupRow, phase: GroupPhase) {
        debug_assert!(
            phase != GroupPhase::Serving || matches!(group.phase, GroupPhase::Elected(_)),
            "only an elected replica becomes the primary"
        );
        // Every token from here to the promotion may become an epoch of the winner. If the counter
        // lagged, a new leader's jump would add days to that range, and with them the epochs of
        // other clusters.
        if matches!(phase, GroupPhase::Elected(_)) {
            self.catch_up_tokens();
        }
        let (now, last_token) = (self.now, self.last_token());
        let progress = self.progress(group.id);
        progress.first_report_at = None;
        progress.enough_since = None;
        progress.events.waits.switch(None, now);
        let mut deadline = None;
        match &phase {
            GroupPhase::Electing => _ = progress.epochs.abandon(last_token),
            GroupPhase::Elected(elect) => {
                group.end_promises();
                let in_use: Vec<_> = progress.known_positions().collect();
                progress.epochs.begin(&elect.node, elect.position, last_token, &in_use);
                let winner = self.table().nodes.get(&elect.node);
                deadline = winner.map(|node| self.now + promotion_timeout(&group, node));
                debug_assert!(deadline.is_some(), "every winner has a deadline");
            }
            GroupPhase::Serving => {}
        }
        self.set_timer(group.id, deadline);
        self.put_group(GroupRow { phase, round: self.rev, ..group });
    }

    /// Handles the expiry of a group's timer.
    pub(crate) fn on_timer(&mut self, id: GroupId) {
        self.set_timer(id, None);
        let Some(mut group) = self.table().groups.get(&id).cloned() else { return };
        let GroupPhase::Elected(elect) = group.phase.clone() else {
            return self.evaluate_election(id);
        };
        // The lease may also be held by a primary that has handed over and then hung. The replicas
        // open the next election once the lease is free.
        self.revoke_lock(&group);
        group.void_election_of(&elect.node);
        self.put_group(group);
    }

    /// Elects a primary if the group's reports allow it. Otherwise, if waiting can change the
    /// result, sets a timer to evaluate the election again.
    pub(crate) fn evaluate_election(&mut self, id: GroupId) {
        let now = self.now;
        let table = self.table();
        if let Some(group) = table.groups.get(&id).filter(|group| group.is_dropping).cloned() {
            return self.finish_drop(&group);
        }
        let group = table.groups.get(&id).filter(|group| group.phase == GroupPhase::Electing);
        let Some(mut group) = group.cloned() else { return };
        if table.settings.frozen {
            return;
        }
        self.spend(cost::tally(&group));
        let old = group.clone();
        group.replicas.iter_mut().for_each(|r| r.failure = old.ranked_failure(r, now));
        if group != old {
            self.put_group(group.clone());
        }
        let progress = self.progress(id).clone();
        let tally = ElectionTally::new(self.table(), &group, &progress);
        let has_report = tally.silent().count() < group.replicas.len();
        let first_report_at = has_report.then_some(progress.first_report_at.unwrap_or(now));
        let unclean_at = first_report_at.map(|first| first + UNSAFE_WAIT);
        let unclean_at = unclean_at.filter(|_| group.settings.unclean_election);
        let (winner, result) = match tally.count(unclean_at.is_some_and(|at| at <= now)) {
            Ok(count) => count,
            Err(blocker) => {
                // Every election lacks reports at first, which is not worth an event.
                let blocked_at = first_report_at.map(|first| first + group.settings.lease_ttl);
                if blocked_at.is_some_and(|at| at <= now) {
                    self.record_blocker(&group, &blocker);
                }
                let progress = self.progress(id);
                progress.first_report_at = first_report_at;
                progress.enough_since = None;
                progress.events.waits.switch(None, now);
                let timers = unclean_at.into_iter().chain(blocked_at);
                return self.set_timer(id, timers.filter(|at| *at > now).min());
            }
        };
        let election = PendingElection {
            change: self,
            group: &group,
            progress: &progress,
            tally: &tally,
            winner: &winner,
            result,
        };
        if let Some((wait, end)) = election.last_wait() {
            let progress = self.progress(id);
            progress.first_report_at = first_report_at;
            progress.enough_since.get_or_insert(now);
            progress.events.waits.switch(Some(wait), now);
            return self.set_timer(id, Some(end));
        }
        let has_data = winner.rank.has_data();
        let elect = PrimaryElect {
            node: winner.replica.node.clone(),
            session: winner.replica.session,
            position: progress.position(&winner.replica.node).unwrap_or(winner.position),
            cause: PromotionCause::Election(result),
            since: now,
        };
        let epochs = progress.known_positions().filter_map(ReplicaPosition::epoch);
        let adopted = Token(epochs.filter(|epoch| *epoch <= ADOPTED_EPOCH_MAX).max().unwrap_or(0));
        if result.rule == ElectionRule::Regular {
            if group.is_new() {
                // The group has no data yet, so every replica is in sync and proven.
                group.replicas.iter_mut().for_each(GroupReplica::admit);
            }
            group.discard_choice();
        } else if matches!(result.rule, ElectionRule::Operator | ElectionRule::Restored) {
            // The logs may come from another cluster. Two different records must never have the
            // same epoch and offset.
            let last_token = self.last_token();
            if group.last_promotion.is_none() && adopted > last_token {
                // That cluster may still be issuing the next epochs, so repeat the random jump.
                self.jump_tokens(adopted, last_token.0 % TOKEN_JUMP_MAX);
            } else {
                self.skip_tokens(adopted);
            }
        }
        if group.last_promotion.is_none() {
            group.is_adopted = has_data;
            // Other clusters may have issued the tokens between the counter and cluster time.
            self.catch_up_tokens();
            let last_token = self.last_token();
            self.progress(id).epochs.start(adopted, last_token);
        }
        self.set_phase(group, GroupPhase::Elected(elect));
    }

    /// Returns until when a server is *in contact* unless the ledger hears from it again; `None` if
    /// it is not in contact now.
    pub(crate) fn in_contact_until(&self, group: &GroupRow, node: &str) -> Option<LedgerTime> {
        let ttl = group.settings.lease_ttl;
        let node = self.table().nodes.get(node)?;
        // A server that holds no lease renews its session only three times per session TTL.
        let renewal_interval = node.spec.session_ttl / 3;
        let end = self.renewed_at(node.session?)? + ttl.max(renewal_interval + ttl / 4);
        (end > self.now).then_some(end)
    }

    /// Records that the elected replica has become the primary under `epoch`.
    pub(crate) fn record_promotion(
        &mut self,
        mut group: GroupRow,
        session: SessionId,
        epoch: Token,
        lease_ttl: Duration,
    ) -> ChangeResult {
        let elect = match &group.phase {
            GroupPhase::Serving if group.is_serving_in(epoch) => return Ok(self.done()),
            GroupPhase::Elected(elect) if elect.session == Some(session) => elect.clone(),
            _ => return Err(ReplicationRejection::Stale),
        };
        debug_assert!(Some(epoch) > group.epoch(), "each promotion has a higher epoch");
        let election = match elect.cause {
            PromotionCause::Election(result) => Some(result),
            PromotionCause::Switchover { .. } => None,
        };
        // The new primary may lack anything, so what the ledger knows about the others is void.
        let is_reset = election.is_some_and(|result| result.rule != ElectionRule::Regular);
        if let Some(ElectionResult { max_loss: None, rule, .. }) = election
            && group.last_promotion.is_some()
        {
            group.last_loss = Some(UnboundedLoss { at: self.now, rule });
        }
        self.record_promotion_event(&group, &elect, epoch);
        let (id, rev) = (group.id, self.rev);
        let progress = self.progress(id);
        let start = progress.epochs.promote(epoch);
        // The loop below shrinks the in-sync set in this order and stops at `min_in_sync`. The
        // replicas to keep must therefore come last. Prefer to keep replicas that are likely to be
        // running, and then replicas that are early in the group's list.
        let mut order: Vec<usize> = (0..group.replicas.len()).rev().collect();
        order.sort_by_key(|index| {
            let GroupReplica { node, session, .. } = &group.replicas[*index];
            (*node != elect.node, session.is_some(), !group.is_last_primary(node))
        });
        for index in order {
            let is_above_min = group.in_sync() > group.settings.min_in_sync as usize;
            let replica = &mut group.replicas[index];
            let report = progress.replicas.entry(replica.node.clone()).or_default();
            let has_reported = std::mem::take(&mut report.is_detached);
            report.confirmation_times.clear();
            replica.is_link_down = false;
            if replica.node == elect.node {
                replica.admit();
                replica.failure = None;
            } else if is_reset {
                replica.in_sync = false;
                replica.unproven_rev = Some(rev);
            } else if election.is_some() && !has_reported {
                // This replica has not reported, so remove it from the in-sync set. Otherwise the
                // first writes would wait for a replica that is down, such as the failed primary.
                // In `sync` mode, keep at least `min_in_sync` replicas in the set.
                replica.in_sync &= group.settings.mode == ReplicationMode::Sync && !is_above_min;
            }
        }
        if is_reset {
            progress.floor = None;
            group.previous_members = None;
        }
        if is_reset || group.settings.mode == ReplicationMode::Async {
            // Replica lag is measured from zero again under the new primary. Raise the floor to the
            // winner's position. Otherwise a second failover could lose twice the lag limit: once
            // from the old primary's writes and once from the new primary's.
            progress.move_floor(start.filter(|start| start.epoch < epoch.0));
        }
        progress.history = PositionHistory::default();
        progress.vacant_since = None;
        group.last_promotion = Some(Promotion {
            node: elect.node.clone(),
            epoch,
            lease_ttl,
            max_loss: group.settings.max_loss(lease_ttl),
            is_revoked: false,
            resumer: None,
            promises: PromiseUse::Unused,
            exit_deadline: None,
        });
        group.choice = None;
        group.successor = None;
        group.primary_fault = None;
        self.set_phase(group, GroupPhase::Serving);
        self.finish_catch_up(id, &elect.node);
        Ok(self.done())
    }
}
