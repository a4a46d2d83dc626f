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
//! 1. `Electing` starts once the lease is free. Every replica *detaches* (stops accepting and
//!    serving log records) and then reports its position. A restart invalidates the report.
//! 2. When there are enough reports, the ledger waits up to [`REPORT_WAIT_MS`] for more, and elects
//!    the *furthest* replica, the one with the highest position. In the `Elected` phase, only that
//!    replica can acquire the lease.
//! 3. The winner's host becomes the primary, and the winner records the promotion in the ledger.
//!    The phase becomes `Serving`, and only then do the other replicas follow the winner.
//! 4. If the winner is not promoted in time, the ledger voids the result and revokes the lease.
//!    This needs no help from the winner, which may be hung or unaware that it holds the lease.
//!
//! A replica is *unproven* after a restart, a resynchronization or a rollback, until the primary
//! has seen it catch up again; otherwise it is *proven*. An unproven replica may have lost records
//! that it confirmed earlier, so its report does not show that it has every acknowledged write.
//! There are enough reports in any of these cases:
//! - `sync` mode: a proven in-sync replica has reported, or all in-sync replicas have.
//! - `async` mode: at least half of the replicas are proven and have reported, and at least one of
//!   them is in sync; or all replicas have reported.
//!
//! The winner must also have reached the group's *floor*, the highest position that all in-sync
//! replicas have reported reaching. This check blocks the election if the disks of all reporting
//! replicas were rolled back to an older state.
//!
//! # Why it is safe
//! - A detached replica cannot confirm further writes of the old primary, so its report stays true.
//! - `sync`: every in-sync replica has confirmed every acknowledged write, and a proven replica
//!   still has those writes. Without a proven replica, the election waits for all in-sync replicas.
//!   If at least one of them has kept its data, that replica's report covers those writes.
//! - `async`: any half of the replicas intersects every majority, so a write that the host has
//!   replicated to a majority is on at least one reporting replica. After a membership change, half
//!   of the previous membership must report as well. This requirement ends once a majority of the
//!   new membership holds the log up to the change.
//! - `async`: the floor trails the primary by at most the *lag limit* (the `lag_ms` option), and
//!   the primary accepts writes for at most one lease TTL after it loses contact with the ledger.
//!   A failover therefore loses at most the writes of one lag limit plus one lease TTL.
//! - The furthest log contains every acknowledged write that any reporting replica has. Within an
//!   epoch, logs are prefixes of one another, and each epoch starts from a log that an election has
//!   validated.
//!
//! The in-sync set comes from Kafka, and the treatment of restarted replicas from its KIP-903 and
//! KIP-966.

use std::fmt;

use super::position::{LogPosition, PositionHistory, ReplicaPosition};
use super::progress::GroupProgress;
use crate::base::mutant::mutant;
use crate::base::{SessionId, Token};
use crate::ledger::history::{HistoryEvent, HistoryKind};
use crate::ledger::replication::group_lock_key;
use crate::ledger::replication::op::{RouteOpResult, RouteRejection};
use crate::ledger::replication::row::{
    ElectionBasis, GroupPhase, GroupReplica, GroupRow, PrimaryElect, PromotionCause,
    ReplicationMode,
};
use crate::ledger::replication::state::RouteChange;
use crate::ledger::replication::table::RouteTable;

/// How long an election that has enough reports waits for the remaining ones, in ms.
pub const REPORT_WAIT_MS: u64 = 200;
/// How long an election waits for enough reports before an unsafe option takes effect, in ms. The
/// wait starts with the first report.
pub const UNSAFE_WAIT_MS: u64 = 10_000;

/// The reason why an election cannot choose a primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ElectionBlocker {
    /// Too few replicas have reported a position. Lists the replicas whose position is missing or
    /// unknown.
    MissingReports(Vec<String>),
    /// The furthest replica is behind the group's floor, which is the given position.
    BehindFloor(LogPosition),
    /// The group is new, and these replicas have data.
    NeedsFirstPrimary(Vec<String>),
    /// The operator named this replica as the first primary, but it has no data while other
    /// replicas have data.
    EmptyFirstPrimary(String),
}

impl fmt::Display for ElectionBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ElectionBlocker::MissingReports(nodes) => {
                write!(f, "waiting for the log position of {}", nodes.join(", "))
            }
            ElectionBlocker::BehindFloor(floor) => write!(
                f,
                "no reporting replica has reached position {floor}, which the group once held"
            ),
            ElectionBlocker::NeedsFirstPrimary(nodes) => write!(
                f,
                "the group is new and there is data on {}; name the first primary",
                nodes.join(", ")
            ),
            ElectionBlocker::EmptyFirstPrimary(node) => write!(
                f,
                "the first primary, {node}, has no data and would erase the other replicas; name \
                 another primary"
            ),
        }
    }
}

/// The result of counting an election's reports.
struct ElectionWinner<'a> {
    replica: &'a GroupReplica,
    position: ReplicaPosition,
    /// Upper bound on the time span of the lost writes, in ms; `None` if there is no bound.
    max_loss_ms: Option<u64>,
    /// True if only `unclean_election` allows the result.
    is_unclean: bool,
}

/// The reports of the current election.
struct ElectionReports<'a> {
    table: &'a RouteTable,
    group: &'a GroupRow,
    progress: &'a GroupProgress,
}

impl<'a> ElectionReports<'a> {
    /// Returns the position that a replica reported after it detached.
    fn position(&self, replica: &GroupReplica) -> Option<ReplicaPosition> {
        let report = self.progress.replicas.get(&replica.node)?;
        let position = report.position.filter(|_| report.is_detached && replica.session.0 != 0)?;
        // `winners` lists the replicas that were elected since the last recorded promotion. Only
        // they can have a log whose epoch is above the group's epoch. On any other replica, such a
        // log belongs to another group, and must not win the election by its higher epoch.
        let is_foreign = position.log().is_some_and(|log| log.epoch > self.group.epoch.0)
            && !self.progress.winners.contains(&replica.node);
        Some(if is_foreign { ReplicaPosition::Unknown } else { position })
    }

    fn names(&self, filter: impl Fn(&GroupReplica) -> bool) -> Vec<String> {
        self.group.replicas.iter().filter(|r| filter(r)).map(|r| r.node.clone()).collect()
    }

    /// Returns whether a replica has reported a position other than `Unknown`. A replica with an
    /// unknown position does not count, because it may be the only one with the latest writes.
    fn is_accounted_for(&self, replica: &GroupReplica) -> bool {
        self.position(replica).is_some_and(|position| position != ReplicaPosition::Unknown)
    }

    fn missing_reports(&self) -> ElectionBlocker {
        ElectionBlocker::MissingReports(self.names(|replica| !self.is_accounted_for(replica)))
    }

    /// Returns whether a replica has reported and is proven. With `trusts_disks`, a restarted
    /// replica also counts, provided that its position is at least the last position that it
    /// reported before the restart.
    fn is_proven(&self, replica: &GroupReplica, trusts_disks: bool) -> bool {
        let Some(position) = self.position(replica).filter(|p| p.is_exact()) else { return false };
        let before = self.progress.replicas.get(&replica.node).and_then(|r| r.before_restart);
        let is_intact = |before| position >= before || mutant!("rolled-back-disk-trusted");
        replica.is_proven() || trusts_disks && before.is_some_and(is_intact)
    }

    fn has_enough(&self, trusts_disks: bool) -> bool {
        let group = self.group;
        let proven = self.names(|replica| self.is_proven(replica, trusts_disks));
        let has_in_sync = group.replicas.iter().any(|r| r.in_sync && proven.contains(&r.node));
        let has_half = |members: &[String]| {
            let reported = members.iter().filter(|node| proven.contains(node)).count();
            2 * reported + usize::from(mutant!("minority-elects")) >= members.len()
        };
        let (has_proof, needs_all) = match group.mode {
            ReplicationMode::Sync => (has_in_sync, false),
            ReplicationMode::Async => {
                let has_old = has_half(&group.previous_members) || mutant!("old-members-ignored");
                (has_in_sync && has_half(&group.members()) && has_old, true)
            }
        };
        let mut required = group.replicas.iter().filter(|replica| replica.in_sync || needs_all);
        has_proof
            || required.all(|replica| self.is_accounted_for(replica))
            || mutant!("any-report-elects")
    }

    /// Returns the furthest replica among those whose position passes `filter`.
    fn furthest(
        &self,
        filter: impl Fn(ReplicaPosition) -> bool,
    ) -> Option<(&'a GroupReplica, ReplicaPosition)> {
        let reported = self.group.replicas.iter().filter_map(|r| Some((r, self.position(r)?)));
        let rank = |(replica, position): &(&GroupReplica, ReplicaPosition)| {
            let position = match *position {
                _ if mutant!("position-ignored") => ReplicaPosition::Empty,
                ReplicaPosition::At(log) if mutant!("epoch-ignored") => {
                    ReplicaPosition::At(LogPosition { epoch: 0, ..log })
                }
                position => position,
            };
            let is_available = self.table.is_available(&replica.node);
            (position, is_available, replica.node == self.group.primary, replica.in_sync)
        };
        // `max_by_key` returns the last of equal elements, so reverse to prefer the first replica.
        reported.filter(|(_, position)| filter(*position)).rev().max_by_key(rank)
    }

    /// Determines the winner from the reports. `allows_unsafe` is true once [`UNSAFE_WAIT_MS`] has
    /// elapsed.
    fn count(&self, allows_unsafe: bool) -> Result<ElectionWinner<'a>, ElectionBlocker> {
        match &self.group.basis {
            ElectionBasis::AllEmpty => self.count_empty(),
            ElectionBasis::FirstPrimary(node) => {
                let winner = self.named(node)?;
                if winner.position != ReplicaPosition::Empty {
                    return Ok(winner);
                }
                self.count_empty().map(|_| winner).map_err(|blocker| match blocker {
                    ElectionBlocker::MissingReports(_) => blocker,
                    _ => ElectionBlocker::EmptyFirstPrimary(node.clone()),
                })
            }
            ElectionBasis::AcceptedLoss(node) => {
                self.avoid_accepted_loss().map_or_else(|| self.named(node), Ok)
            }
            ElectionBasis::Positions | ElectionBasis::Unclean => {
                self.count_positions(allows_unsafe).or_else(|blocker| {
                    let (replica, position) = self
                        .furthest(|position| position != ReplicaPosition::Resyncing)
                        .filter(|_| allows_unsafe && self.group.unclean_election)
                        .ok_or(blocker)?;
                    Ok(ElectionWinner { replica, position, max_loss_ms: None, is_unclean: true })
                })
            }
        }
    }

    /// An operator may accept a data loss that becomes unnecessary because the missing replicas
    /// come back. In that case, returns the winner of a regular election. Returns `None` once the
    /// operator's choice has been elected. That replica's log may then be in a later epoch, so it
    /// would win a regular election too, although it lacks the lost writes.
    fn avoid_accepted_loss(&self) -> Option<ElectionWinner<'a>> {
        let is_revocable = matches!(self.group.basis, ElectionBasis::AcceptedLoss(_))
            && self.group.epoch.0 != 0
            && self.progress.winners.is_empty();
        is_revocable.then(|| self.count_positions(false).ok()).flatten()
    }

    /// Elects the replica that an operator has named, once that replica has detached.
    fn named(&self, node: &str) -> Result<ElectionWinner<'a>, ElectionBlocker> {
        let reported = self.group.replica(node).and_then(|r| Some((r, self.position(r)?)));
        let missing = || ElectionBlocker::MissingReports(vec![node.to_owned()]);
        let (replica, position) = reported.ok_or_else(missing)?;
        Ok(ElectionWinner { replica, position, max_loss_ms: None, is_unclean: false })
    }

    /// Elects the first primary of a group that has no data.
    fn count_empty(&self) -> Result<ElectionWinner<'a>, ElectionBlocker> {
        let has_data = |position| position != ReplicaPosition::Empty;
        let with_data = self.names(|replica| self.position(replica).is_some_and(has_data));
        if !with_data.is_empty() && !mutant!("bootstrap-with-data") {
            return Err(ElectionBlocker::NeedsFirstPrimary(with_data));
        }
        let is_complete = self.group.replicas.iter().all(|r| self.position(r).is_some());
        let winner = self.furthest(|_| is_complete);
        let (replica, position) = winner.ok_or_else(|| self.missing_reports())?;
        Ok(ElectionWinner { replica, position, max_loss_ms: Some(0), is_unclean: false })
    }

    fn count_positions(&self, allows_unsafe: bool) -> Result<ElectionWinner<'a>, ElectionBlocker> {
        let group = self.group;
        let is_safe = self.has_enough(false);
        let trusts_disks = allows_unsafe && group.durable && group.trust_restarted_disks
            || mutant!("restarted-disks-always-trusted");
        if !is_safe && !self.has_enough(trusts_disks) {
            return Err(self.missing_reports());
        }
        let furthest = self.furthest(ReplicaPosition::is_exact);
        let reached = furthest.and_then(|(_, position)| position.log());
        if let Some(floor) = self.progress.floor.filter(|floor| reached < Some(*floor))
            && !mutant!("floor-ignored")
        {
            return Err(ElectionBlocker::BehindFloor(floor));
        }
        let (replica, position) =
            furthest.ok_or_else(|| ElectionBlocker::MissingReports(group.members()))?;
        // A log whose epoch is above the group's epoch comes from a winner whose promotion the
        // ledger never recorded. That log wins by its epoch, but contains only the writes that the
        // winner had when it was first elected.
        let is_unrecorded = reached.is_some_and(|log| log.epoch > group.epoch.0)
            && !mutant!("unrecorded-promotion-hides-loss");
        let is_bounded = is_safe && !(is_unrecorded && group.trust_restarted_disks);
        // If the former primary is proven and has reported, the winner is at least as far as the
        // primary's complete log, so nothing is lost. After an unrecorded promotion this does not
        // hold, because the winner may be further only by its epoch.
        let has_whole_log = !is_unrecorded
            && group.replica(&group.primary).is_some_and(|r| self.is_proven(r, false));
        let max_loss_ms = is_bounded.then_some(if has_whole_log { 0 } else { group.max_loss_ms });
        Ok(ElectionWinner { replica, position, max_loss_ms, is_unclean: false })
    }
}

impl RouteTable {
    /// Returns why a group in the phase `Electing` cannot elect a primary without an unsafe option;
    /// `None` if it can.
    pub fn election_blocker(
        &self,
        group: &GroupRow,
        progress: &GroupProgress,
    ) -> Option<ElectionBlocker> {
        ElectionReports { table: self, group, progress }.count(false).err()
    }
}

impl RouteChange<'_> {
    /// Starts an election. `round` identifies the phase that the caller saw: it is the table
    /// revision at which that phase started. Does nothing if the phase has changed or an election
    /// is in progress. Fails if the group's lease is held.
    pub(crate) fn open_election(
        &mut self,
        number: u32,
        round: u64,
        is_held: bool,
    ) -> RouteOpResult {
        let mut group = self.table().groups.get(&number).cloned().ok_or(RouteRejection::NoGroup)?;
        if group.round != round || group.phase == GroupPhase::Electing {
            return Ok(self.done());
        }
        if is_held {
            return Err(RouteRejection::HasPrimary);
        }
        if !std::mem::take(&mut group.successor).is_empty() {
            group.switchover_error = "the group lost its primary".to_owned();
        }
        self.progress(number).replicas.values_mut().for_each(|report| report.is_detached = false);
        self.set_phase(group, GroupPhase::Electing);
        Ok(self.done())
    }

    pub(crate) fn set_phase(&mut self, group: GroupRow, phase: GroupPhase) {
        debug_assert!(
            phase != GroupPhase::Serving || matches!(group.phase, GroupPhase::Elected(_)),
            "only an elected replica becomes the primary"
        );
        let progress = self.progress(group.number);
        (progress.first_report_ms, progress.enough_since_ms) = (None, None);
        match &phase {
            GroupPhase::Electing => {}
            GroupPhase::Elected(elect) => _ = progress.winners.insert(elect.node.clone()),
            GroupPhase::Serving => progress.winners.clear(),
        }
        let deadline_ms = match &phase {
            GroupPhase::Elected(elect) => self
                .table()
                .nodes
                .get(&elect.node)
                .map(|node| self.now.saturating_add(node.spec.promotion_timeout_ms)),
            GroupPhase::Electing | GroupPhase::Serving => None,
        };
        debug_assert!(
            deadline_ms.is_some() == matches!(phase, GroupPhase::Elected(_)),
            "every winner has a deadline"
        );
        self.set_timer(group.number, deadline_ms);
        self.put_group(GroupRow { phase, round: self.rev, ..group });
    }

    /// Handles the expiry of a group's timer.
    pub(crate) fn on_timer(&mut self, number: u32) {
        self.set_timer(number, None);
        let Some(mut group) = self.table().groups.get(&number).cloned() else { return };
        let GroupPhase::Elected(elect) = group.phase.clone() else {
            return self.evaluate_election(number);
        };
        if mutant!("unpromoted-winner-keeps-lease") {
            return;
        }
        // The lease may also be held by a primary that has handed over and then hung. The replicas
        // open the next election once the lease is free.
        self.effects.revoked_locks.extend(group_lock_key(&group.name));
        group.void_election_of(&elect.node);
        self.put_group(group);
    }

    /// Elects a primary if the group's reports allow it. Otherwise, if waiting can change the
    /// result, sets a timer to evaluate the election again.
    pub(crate) fn evaluate_election(&mut self, number: u32) {
        let (now, table) = (self.now, self.table());
        let group = table.groups.get(&number).filter(|group| group.phase == GroupPhase::Electing);
        let Some(mut group) = group.filter(|_| !table.settings.frozen).cloned() else { return };
        let progress = self.progress(number).clone();
        let reports = ElectionReports { table: self.table(), group: &group, progress: &progress };
        let has_reported = |replica: &GroupReplica| reports.position(replica).is_some();
        let first_report_ms = progress.first_report_ms.unwrap_or(now);
        let first_report_ms = group.replicas.iter().any(has_reported).then_some(first_report_ms);
        let unsafe_at_ms = first_report_ms.map(|first_ms| first_ms + UNSAFE_WAIT_MS);
        let winner = reports.count(unsafe_at_ms.is_some_and(|at_ms| at_ms <= now)).ok();
        let enough_since_ms = winner.as_ref().map(|_| progress.enough_since_ms.unwrap_or(now));
        let elect_at_ms = enough_since_ms.map(|since_ms| since_ms + REPORT_WAIT_MS);
        let is_complete = group.replicas.iter().all(|r| r.session.0 == 0 || has_reported(r));
        let is_due = is_complete || elect_at_ms.is_some_and(|at_ms| at_ms <= now);
        let Some(winner) = winner.filter(|_| is_due) else {
            let progress = self.progress(number);
            (progress.first_report_ms, progress.enough_since_ms) =
                (first_report_ms, enough_since_ms);
            let has_unsafe_option = group.unclean_election || group.trust_restarted_disks;
            let unsafe_at_ms = unsafe_at_ms.filter(|at_ms| has_unsafe_option && *at_ms > now);
            return self.set_timer(number, elect_at_ms.or(unsafe_at_ms));
        };
        let elect = PrimaryElect {
            node: winner.replica.node.clone(),
            session: winner.replica.session,
            position: winner.position,
            cause: PromotionCause::Election { max_loss_ms: winner.max_loss_ms },
            since_ms: now,
        };
        if winner.is_unclean {
            // Keep `basis` (the rule for the next election) at `Unclean` until a promotion is
            // recorded. The winner may fail after writing the first record of its epoch. That
            // replica would then win a later election by position, and the later election must
            // still report the data loss.
            group.basis = ElectionBasis::Unclean;
        } else if reports.avoid_accepted_loss().is_some() {
            group.basis = ElectionBasis::Positions;
        } else if group.basis == ElectionBasis::AllEmpty {
            // The group has no data yet, so every replica is in sync and proven.
            group.basis = ElectionBasis::Positions;
            for replica in &mut group.replicas {
                (replica.in_sync, replica.unproven_rev) = (true, 0);
            }
        }
        self.set_phase(group, GroupPhase::Elected(elect));
    }

    /// Records that the elected replica has become the primary under `epoch`. If this primary
    /// fails, the group loses at most the writes of the last `max_loss_ms` milliseconds.
    pub(crate) fn record_promotion(
        &mut self,
        mut group: GroupRow,
        (session, epoch): (SessionId, Token),
        max_loss_ms: u64,
    ) -> RouteOpResult {
        let elect = match &group.phase {
            GroupPhase::Serving if group.epoch == epoch => return Ok(self.done()),
            GroupPhase::Elected(elect) if elect.session == session => elect.clone(),
            _ => return Err(RouteRejection::Stale),
        };
        debug_assert!(epoch > group.epoch, "each promotion has a higher epoch");
        let is_reset = group.basis != ElectionBasis::Positions;
        self.record_promotion_event(&group, &elect, epoch, is_reset);
        let (rev, progress) = (self.rev, self.progress(group.number));
        let is_election = matches!(elect.cause, PromotionCause::Election { .. });
        // The loop below shrinks the in-sync set in this order and stops at `min_in_sync`. The
        // replicas to keep must therefore come last. Prefer to keep replicas that are likely to be
        // running, and then replicas that are early in the group's list.
        let mut order: Vec<usize> = (0..group.replicas.len()).rev().collect();
        order.sort_by_key(|index| {
            let GroupReplica { node, session, .. } = &group.replicas[*index];
            (*node != elect.node, session.0 != 0, *node != group.primary)
        });
        for index in order {
            let is_above_min = group.in_sync() > group.min_in_sync as usize;
            let replica = &mut group.replicas[index];
            let report = progress.replicas.entry(replica.node.clone()).or_default();
            let has_reported = std::mem::take(&mut report.is_detached);
            if replica.node == elect.node {
                (replica.in_sync, replica.unproven_rev, report.before_restart) = (true, 0, None);
            } else if is_reset {
                (replica.in_sync, replica.unproven_rev, report.before_restart) = (false, rev, None);
            } else if is_election && !has_reported && !mutant!("silent-replica-stays-in-sync") {
                // This replica has not reported, so remove it from the in-sync set. Otherwise the
                // first writes would wait for a replica that is down, such as the failed primary.
                // In `sync` mode, keep at least `min_in_sync` replicas in the set.
                replica.in_sync &= group.mode == ReplicationMode::Sync && !is_above_min;
            }
        }
        if is_reset {
            (progress.floor, group.previous_members) = (None, Vec::new());
        }
        if group.mode == ReplicationMode::Async {
            // Replica lag is measured from zero again under the new primary. Raise the floor to the
            // winner's position. Otherwise a second failover could lose twice the lag limit: once
            // from the old primary's writes and once from the new primary's.
            progress.floor = progress.floor.max(elect.position.log().filter(|p| p.epoch < epoch.0));
        }
        progress.history = PositionHistory::default();
        (group.primary, group.epoch) = (elect.node.clone(), epoch);
        (group.basis, group.max_loss_ms) = (ElectionBasis::Positions, max_loss_ms);
        group.successor.clear();
        let number = group.number;
        self.set_phase(group, GroupPhase::Serving);
        self.finish_catch_up(number, &elect.node);
        Ok(self.done())
    }

    fn record_promotion_event(
        &mut self,
        group: &GroupRow,
        elect: &PrimaryElect,
        epoch: Token,
        is_unbounded: bool,
    ) {
        if group.epoch.0 == 0 {
            return;
        }
        let elapsed_us = 1_000 * self.now.saturating_sub(elect.since_ms);
        let kind = match elect.cause {
            PromotionCause::Switchover { pause_us } => {
                HistoryKind::HandedOver { downtime_us: pause_us.saturating_add(elapsed_us) }
            }
            PromotionCause::Election { max_loss_ms } => {
                HistoryKind::Failover { max_loss_ms: max_loss_ms.filter(|_| !is_unbounded) }
            }
        };
        let mut note = match elect.position {
            ReplicaPosition::At(log) => format!("{} is at position {log}", elect.node),
            other => format!("{} reported \"{other}\"", elect.node),
        };
        if let Some(last) = self.progress(group.number).primary_position() {
            note += &format!("; {} last reported {last}", group.primary);
        }
        self.record_event(group, kind, (&elect.node, epoch), note);
    }

    /// Appends an event about a group's primary and its successor to the ledger's history.
    pub(crate) fn record_event(
        &mut self,
        group: &GroupRow,
        kind: HistoryKind,
        (successor, token): (&str, Token),
        note: String,
    ) {
        let (holder, successor) = (group.primary.clone(), successor.to_owned());
        let event = |name| HistoryEvent { kind, name, holder, token, successor, note };
        self.effects.events.extend(group_lock_key(&group.name).map(event));
    }

    /// Makes the election choose `node` regardless of its position. If a regular election becomes
    /// possible first, the regular result applies instead.
    pub(crate) fn accept_loss(&mut self, group: &str, node: &str) -> RouteOpResult {
        let mut row = self.find_group(group)?;
        let replica = row.replica(node).ok_or(RouteRejection::NoReplica)?;
        let progress = self.routes.progress.get(&row.number).cloned().unwrap_or_default();
        match &row.phase {
            GroupPhase::Serving if row.primary == node => return Ok(self.done()),
            GroupPhase::Elected(elect) if elect.node == node => return Ok(self.done()),
            GroupPhase::Electing if self.table().election_blocker(&row, &progress).is_some() => {}
            _ if row.basis == ElectionBasis::AcceptedLoss(node.to_owned()) => {}
            _ => return Err(RouteRejection::HasPrimary),
        }
        if replica.session.0 == 0 {
            return Err(RouteRejection::NoNode);
        }
        row.basis = ElectionBasis::AcceptedLoss(node.to_owned());
        let number = row.number;
        self.put_group(row);
        self.evaluate_election(number);
        Ok(self.done())
    }
}
