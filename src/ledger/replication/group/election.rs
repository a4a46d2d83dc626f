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
//! 2. When there are enough reports, the ledger waits up to [`REPORT_WAIT`] for more, and elects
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
//! - `async`: the floor trails the primary by at most the lag limit, and
//!   the primary accepts writes for at most one lease TTL after it loses contact with the ledger.
//!   A failover therefore loses at most the writes of one lag limit plus one lease TTL.
//! - The furthest log contains every acknowledged write that any reporting replica has. Within an
//!   epoch, logs are prefixes of one another, and each epoch starts from a log that an election has
//!   validated.
//!
//! The in-sync set comes from Kafka, and the treatment of restarted replicas from its KIP-903 and
//! KIP-966.

use std::fmt;
use std::time::Duration;

use crate::base::mutant::mutant;
use crate::base::time::{micros, millis};
use crate::base::{SessionId, Token};
use crate::ledger::history::{HistoryEvent, HistoryKind};
use crate::ledger::replication::op::RouteOpResult;
use crate::ledger::replication::state::RouteChange;
use crate::ledger::replication::{
    ElectionBasis, GroupId, GroupPhase, GroupProgress, GroupReplica, GroupRow, LogPosition,
    NodeRow, PositionHistory, PrimaryElect, Promotion, PromotionCause, ReplicaPosition,
    ReplicationMode, RouteRejection, RouteTable, group_lock_key,
};

/// How long an election that has enough reports waits for the remaining ones.
pub const REPORT_WAIT: Duration = Duration::from_millis(200);
/// How long an election waits for enough reports before an unsafe option takes effect. The wait
/// starts with the first report.
pub const UNSAFE_WAIT: Duration = Duration::from_secs(10);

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
    /// Upper bound on the time span of the lost writes; `None` if there is no bound.
    max_loss: Option<Duration>,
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
        if !report.is_detached || replica.session.is_none() {
            return None;
        }
        let position = report.position?;
        // `winners` lists the replicas that were elected since the last recorded promotion. Only
        // they can have a log whose epoch is above the group's epoch. On any other replica, such a
        // log belongs to another group, and must not win the election by its higher epoch.
        let is_foreign = position.log().is_some_and(|log| self.group.is_beyond_epoch(log))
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
        if replica.is_proven() {
            return true;
        }
        if mutant!("rolled-back-disk-trusted") {
            return trusts_disks && before.is_some();
        }
        trusts_disks && before.is_some_and(|before| position >= before)
    }

    fn has_enough(&self, trusts_disks: bool) -> bool {
        if mutant!("any-report-elects") {
            return true;
        }
        let group = self.group;
        let proven = self.names(|replica| self.is_proven(replica, trusts_disks));
        let has_in_sync = group.replicas.iter().any(|r| r.in_sync && proven.contains(&r.node));
        let has_half = |members: &[String]| {
            let reported = members.iter().filter(|node| proven.contains(node)).count();
            if mutant!("minority-elects") {
                return 2 * reported + 1 >= members.len();
            }
            2 * reported >= members.len()
        };
        let mut missing = group.replicas.iter().filter(|replica| !self.is_accounted_for(replica));
        match group.settings.mode {
            ReplicationMode::Sync => has_in_sync || missing.all(|replica| !replica.in_sync),
            ReplicationMode::Async => {
                let mut previous = group.previous_members.as_deref();
                if mutant!("old-members-ignored") {
                    previous = None;
                }
                let has_halves = has_half(&group.members()) && previous.is_none_or(has_half);
                has_in_sync && has_halves || missing.next().is_none()
            }
        }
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
            (position, is_available, self.group.is_last_primary(&replica.node), replica.in_sync)
        };
        // `max_by_key` returns the last of equal elements, so reverse to prefer the first replica.
        reported.filter(|(_, position)| filter(*position)).rev().max_by_key(rank)
    }

    /// Determines the winner from the reports. `allows_unsafe` is true once [`UNSAFE_WAIT`] has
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
                    if !allows_unsafe || !self.group.settings.unclean_election {
                        return Err(blocker);
                    }
                    let (replica, position) = self
                        .furthest(|position| position != ReplicaPosition::Resyncing)
                        .ok_or(blocker)?;
                    Ok(ElectionWinner { replica, position, max_loss: None, is_unclean: true })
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
            && self.group.last_promotion.is_some()
            && self.progress.winners.is_empty();
        if is_revocable { self.count_positions(false).ok() } else { None }
    }

    /// Elects the replica that an operator has named, once that replica has detached.
    fn named(&self, node: &str) -> Result<ElectionWinner<'a>, ElectionBlocker> {
        let reported = self.group.replica(node).and_then(|r| Some((r, self.position(r)?)));
        let missing = || ElectionBlocker::MissingReports(vec![node.to_owned()]);
        let (replica, position) = reported.ok_or_else(missing)?;
        Ok(ElectionWinner { replica, position, max_loss: None, is_unclean: false })
    }

    /// Elects the first primary of a group that has no data.
    fn count_empty(&self) -> Result<ElectionWinner<'a>, ElectionBlocker> {
        let has_data = |position| position != ReplicaPosition::Empty;
        let with_data = self.names(|replica| self.position(replica).is_some_and(has_data));
        if !with_data.is_empty() && !mutant!("bootstrap-with-data") {
            return Err(ElectionBlocker::NeedsFirstPrimary(with_data));
        }
        if self.group.replicas.iter().any(|replica| self.position(replica).is_none()) {
            return Err(self.missing_reports());
        }
        let winner = self.furthest(|_| true);
        let (replica, position) = winner.ok_or_else(|| self.missing_reports())?;
        Ok(ElectionWinner { replica, position, max_loss: Some(Duration::ZERO), is_unclean: false })
    }

    fn count_positions(&self, allows_unsafe: bool) -> Result<ElectionWinner<'a>, ElectionBlocker> {
        let group = self.group;
        let is_safe = self.has_enough(false);
        let mut trusts_disks =
            allows_unsafe && group.settings.durable && group.settings.trust_restarted_disks;
        if mutant!("restarted-disks-always-trusted") {
            trusts_disks = true;
        }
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
        let mut is_unrecorded = reached.is_some_and(|log| group.is_beyond_epoch(log));
        if mutant!("unrecorded-promotion-hides-loss") {
            is_unrecorded = false;
        }
        let is_bounded = is_safe && !(is_unrecorded && group.settings.trust_restarted_disks);
        // If the former primary is proven and has reported, the winner is at least as far as the
        // primary's complete log, so nothing is lost. After an unrecorded promotion this does not
        // hold, because the winner may be further only by its epoch.
        let former = group.last_primary().and_then(|node| group.replica(node));
        let has_whole_log = !is_unrecorded && former.is_some_and(|r| self.is_proven(r, false));
        let max_loss = match &group.last_promotion {
            _ if !is_bounded => None,
            Some(promotion) if !has_whole_log => Some(promotion.max_loss),
            _ => Some(Duration::ZERO),
        };
        Ok(ElectionWinner { replica, position, max_loss, is_unclean: false })
    }
}

/// Returns the time that `winner` has to record its promotion.
fn promotion_timeout(group: &GroupRow, winner: &NodeRow) -> Duration {
    // The winner may first have to wait until the old primary's lease expires. The second TTL lets
    // a winner whose callback times out step down by itself.
    let new_ttl = group.settings.lease_ttl;
    let old_ttl = group.last_promotion.as_ref().map_or(new_ttl, |promotion| promotion.lease_ttl);
    winner.spec.callback_timeout.saturating_add(old_ttl).saturating_add(new_ttl)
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
        id: GroupId,
        round: u64,
        is_held: bool,
    ) -> RouteOpResult {
        let mut group = self.table().groups.get(&id).cloned().ok_or(RouteRejection::NoGroup)?;
        if group.round != round || group.phase == GroupPhase::Electing {
            return Ok(self.done());
        }
        if is_held {
            return Err(RouteRejection::HasPrimary);
        }
        if group.successor.take().is_some() {
            group.switchover_error = Some("the group lost its primary".to_owned());
        }
        self.progress(id).replicas.values_mut().for_each(|report| report.is_detached = false);
        self.set_phase(group, GroupPhase::Electing);
        Ok(self.done())
    }

    pub(crate) fn set_phase(&mut self, group: GroupRow, phase: GroupPhase) {
        debug_assert!(
            phase != GroupPhase::Serving || matches!(group.phase, GroupPhase::Elected(_)),
            "only an elected replica becomes the primary"
        );
        let progress = self.progress(group.id);
        progress.first_report_at = None;
        progress.enough_since = None;
        match &phase {
            GroupPhase::Electing => {}
            GroupPhase::Elected(elect) => _ = progress.winners.insert(elect.node.clone()),
            GroupPhase::Serving => progress.winners.clear(),
        }
        let deadline = match &phase {
            GroupPhase::Elected(elect) => self
                .table()
                .nodes
                .get(&elect.node)
                .map(|node| self.now + promotion_timeout(&group, node)),
            GroupPhase::Electing | GroupPhase::Serving => None,
        };
        debug_assert!(
            deadline.is_some() == matches!(phase, GroupPhase::Elected(_)),
            "every winner has a deadline"
        );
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
    pub(crate) fn evaluate_election(&mut self, id: GroupId) {
        let now = self.now;
        let table = self.table();
        let group = table.groups.get(&id).filter(|group| group.phase == GroupPhase::Electing);
        let Some(mut group) = group.cloned() else { return };
        if table.settings.frozen {
            return;
        }
        let progress = self.progress(id).clone();
        let reports = ElectionReports { table: self.table(), group: &group, progress: &progress };
        let has_reported = |replica: &GroupReplica| reports.position(replica).is_some();
        let first_report_at = progress.first_report_at.unwrap_or(now);
        let first_report_at = group.replicas.iter().any(has_reported).then_some(first_report_at);
        let unsafe_at = first_report_at.map(|first| first + UNSAFE_WAIT);
        let winner = reports.count(unsafe_at.is_some_and(|at| at <= now)).ok();
        let enough_since = winner.as_ref().map(|_| progress.enough_since.unwrap_or(now));
        let elect_at = enough_since.map(|since| since + REPORT_WAIT);
        let is_complete = group.replicas.iter().all(|r| r.session.is_none() || has_reported(r));
        let is_due = is_complete || elect_at.is_some_and(|at| at <= now);
        let winner = if is_due { winner } else { None };
        let Some(winner) = winner else {
            let progress = self.progress(id);
            progress.first_report_at = first_report_at;
            progress.enough_since = enough_since;
            let has_unsafe_option =
                group.settings.unclean_election || group.settings.trust_restarted_disks;
            let unsafe_at = unsafe_at.filter(|at| has_unsafe_option && *at > now);
            return self.set_timer(id, elect_at.or(unsafe_at));
        };
        let elect = PrimaryElect {
            node: winner.replica.node.clone(),
            session: winner.replica.session,
            position: winner.position,
            cause: PromotionCause::Election { max_loss: winner.max_loss },
            since: now,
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
            group.replicas.iter_mut().for_each(GroupReplica::admit);
        }
        self.set_phase(group, GroupPhase::Elected(elect));
    }

    /// Records that the elected replica has become the primary under `epoch`.
    pub(crate) fn record_promotion(
        &mut self,
        mut group: GroupRow,
        session: SessionId,
        epoch: Token,
        lease_ttl: Duration,
    ) -> RouteOpResult {
        let elect = match &group.phase {
            GroupPhase::Serving if group.is_serving_in(epoch) => return Ok(self.done()),
            GroupPhase::Elected(elect) if elect.session == Some(session) => elect.clone(),
            _ => return Err(RouteRejection::Stale),
        };
        debug_assert!(Some(epoch) > group.epoch(), "each promotion has a higher epoch");
        let is_reset = group.basis != ElectionBasis::Positions;
        self.record_promotion_event(&group, &elect, epoch, is_reset);
        let rev = self.rev;
        let progress = self.progress(group.id);
        let is_election = matches!(elect.cause, PromotionCause::Election { .. });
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
            if replica.node == elect.node {
                replica.admit();
                report.before_restart = None;
            } else if is_reset {
                replica.in_sync = false;
                replica.unproven_rev = Some(rev);
                report.before_restart = None;
            } else if is_election && !has_reported && !mutant!("silent-replica-stays-in-sync") {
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
        if group.settings.mode == ReplicationMode::Async {
            // Replica lag is measured from zero again under the new primary. Raise the floor to the
            // winner's position. Otherwise a second failover could lose twice the lag limit: once
            // from the old primary's writes and once from the new primary's.
            progress.floor = progress.floor.max(elect.position.log().filter(|p| p.epoch < epoch.0));
        }
        progress.history = PositionHistory::default();
        let max_loss = group.settings.max_loss(lease_ttl);
        group.last_promotion =
            Some(Promotion { node: elect.node.clone(), epoch, lease_ttl, max_loss });
        group.basis = ElectionBasis::Positions;
        group.successor = None;
        let id = group.id;
        self.set_phase(group, GroupPhase::Serving);
        self.finish_catch_up(id, &elect.node);
        Ok(self.done())
    }

    fn record_promotion_event(
        &mut self,
        group: &GroupRow,
        elect: &PrimaryElect,
        epoch: Token,
        is_unbounded: bool,
    ) {
        let Some(former) = group.last_primary() else { return };
        let kind = match elect.cause {
            PromotionCause::Switchover { pause } => {
                let downtime = pause.saturating_add(self.now - elect.since);
                HistoryKind::HandedOver { downtime_us: micros(downtime) }
            }
            PromotionCause::Election { .. } if is_unbounded => {
                HistoryKind::Failover { max_loss_ms: None }
            }
            PromotionCause::Election { max_loss } => {
                HistoryKind::Failover { max_loss_ms: max_loss.map(millis) }
            }
        };
        let mut note = match elect.position {
            ReplicaPosition::At(log) => format!("{} is at position {log}", elect.node),
            other => format!("{} reported \"{other}\"", elect.node),
        };
        if let Some(last) = self.progress(group.id).primary_position() {
            note += &format!("; {former} last reported {last}");
        }
        self.record_event(group, kind, &elect.node, epoch, note);
    }

    /// Appends an event about a group's primary and its successor to the ledger's history.
    pub(crate) fn record_event(
        &mut self,
        group: &GroupRow,
        kind: HistoryKind,
        successor: &str,
        token: Token,
        note: String,
    ) {
        let Some(holder) = group.last_primary().map(str::to_owned) else { return };
        let successor = successor.to_owned();
        let event = |name| HistoryEvent { kind, name, holder, token, successor, note };
        self.effects.events.extend(group_lock_key(&group.name).map(event));
    }

    /// Makes the election choose `node` regardless of its position. If a regular election becomes
    /// possible first, the regular result applies instead.
    pub(crate) fn accept_loss(&mut self, group: &str, node: &str) -> RouteOpResult {
        let mut row = self.find_group(group)?;
        let replica = row.replica(node).ok_or(RouteRejection::NoReplica)?;
        let progress = self.routes.progress.get(&row.id).cloned().unwrap_or_default();
        match &row.phase {
            GroupPhase::Serving if row.is_last_primary(node) => return Ok(self.done()),
            GroupPhase::Elected(elect) if elect.node == node => return Ok(self.done()),
            GroupPhase::Electing if self.table().election_blocker(&row, &progress).is_some() => {}
            _ if row.basis == ElectionBasis::AcceptedLoss(node.to_owned()) => {}
            _ => return Err(RouteRejection::HasPrimary),
        }
        if replica.session.is_none() {
            return Err(RouteRejection::NoNode);
        }
        row.basis = ElectionBasis::AcceptedLoss(node.to_owned());
        let id = row.id;
        self.put_group(row);
        self.evaluate_election(id);
        Ok(self.done())
    }
}
