//! The log positions that replicas report, and the floor that the ledger derives from them.
//!
//! Positions change several times a second under load. They are therefore stored outside the
//! replication table, and a report changes neither the table's revision nor any node's copy of the
//! table. Primaries and operators read the positions with
//! [`crate::ledger::replication::ReplicationQuery::Progress`].

use std::collections::BTreeMap;
use std::time::Duration;

use super::epochs::{EpochHistory, LogRank};
use crate::base::tagged::{self, Decode, Encode};
use crate::base::{FeatureLevel, LedgerTime, SessionId, Token};
use crate::ledger::replication::change::TableChange;
use crate::ledger::replication::op::ChangeResult;
use crate::ledger::replication::{
    ApplyProgress, EventSummary, FailureKind, GroupId, GroupPhase, GroupRow, LogPosition,
    PositionHistory, PositionReport, ReplicaId, ReplicaPosition, ReplicationRejection, SlowWrites,
};

/// How long after the last write a confirmation time is still shown.
const CONFIRMATION_TIME_MEMORY: Duration = Duration::from_secs(10);
/// From this level on, the ledger keeps [`PositionReport::apply`] and
/// [`PositionReport::refuses_clients`].
pub(super) const HOST_REPORTS: FeatureLevel = FeatureLevel(4);

/// The latest report of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ReplicaProgress {
    /// The position; `None` until the replica's current process has reported.
    #[cbor(n(0), decode_with = "tagged::optional")]
    pub position: Option<ReplicaPosition>,
    /// True if the replica has detached and reported in the current election.
    #[n(1)]
    pub is_detached: bool,
    /// Table revision that the replica had seen when it sent the report.
    #[n(2)]
    pub seen_rev: u64,
    /// Sequence number of the report, which orders the reports of one process.
    #[n(3)]
    pub(crate) seq: u64,
    /// The last position of any of the replica's processes.
    #[cbor(n(4), decode_with = "tagged::optional")]
    pub(crate) last_known: Option<ReplicaPosition>,
    /// True if the process has detached in order to shut down, so that `position` is final.
    #[n(5)]
    pub(crate) is_final: bool,
    /// Table revision at which the replica registered after a clean shutdown in which it was
    /// proven. The new process's first report clears it.
    #[n(6)]
    pub(crate) clean_restart_rev: Option<u64>,
    /// Ledger time of the report.
    #[n(7)]
    pub(crate) reported_at: LedgerTime,
    /// See [`PositionReport::is_ledger_slow`].
    #[n(8)]
    pub(crate) is_ledger_slow: bool,
    /// See [`PositionReport::failed_in`].
    #[n(9)]
    pub(crate) failed_in: Option<Token>,
    /// See [`PositionReport::confirmation_times`]. Kept only for the last primary.
    #[n(10)]
    pub(crate) confirmation_times: BTreeMap<ReplicaId, Duration>,
    /// See [`PositionReport::is_clock_slow`].
    #[n(11)]
    pub(crate) is_clock_slow: bool,
    /// See [`PositionReport::is_failsafe_in_use`].
    #[n(12)]
    pub(crate) is_failsafe_in_use: bool,
    /// See [`PositionReport::slow_writes`].
    #[cbor(n(13), decode_with = "tagged::optional")]
    pub(crate) slow_writes: Option<SlowWrites>,
    /// See [`PositionReport::is_awaiting_writes`].
    #[n(14)]
    pub(crate) is_awaiting_writes: bool,
    /// See [`PositionReport::apply`].
    #[cbor(n(15), decode_with = "tagged::optional")]
    pub(crate) apply: Option<ApplyProgress>,
    /// See [`PositionReport::refuses_clients`].
    #[n(16)]
    pub(crate) refuses_clients: Option<bool>,
}

/// The reported positions of a group, and the timers of its election.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct GroupProgress {
    /// Group ID.
    #[n(0)]
    pub group: GroupId,
    /// The *floor*: the highest position that all in-sync replicas have reported. A replica that is
    /// behind it is not elected automatically.
    #[cbor(n(1), decode_with = "tagged::optional")]
    pub floor: Option<LogPosition>,
    /// The reports, by node name.
    #[n(2)]
    pub replicas: BTreeMap<String, ReplicaProgress>,
    /// The end of the last primary's client writes, at the ledger times of its reports.
    #[n(3)]
    pub(crate) history: PositionHistory<LedgerTime>,
    /// Where the recent epochs began.
    #[n(4)]
    pub(crate) epochs: EpochHistory,
    /// Ledger time since which the current election has had at least one report.
    #[cbor(n(5), decode_with = "tagged::optional")]
    pub(crate) first_report_at: Option<LedgerTime>,
    /// Ledger time since which the current election has had enough reports.
    #[cbor(n(6), decode_with = "tagged::optional")]
    pub(crate) enough_since: Option<LedgerTime>,
    /// Ledger time at which to evaluate the election again.
    #[cbor(n(7), decode_with = "tagged::optional")]
    pub(crate) timer: Option<LedgerTime>,
    /// The highest position that the current or former primary has reported in its epoch.
    #[cbor(n(8), decode_with = "tagged::optional")]
    pub primary_position: Option<LogPosition>,
    /// Ledger time at which an election ended the last primary's epoch.
    #[cbor(n(9), decode_with = "tagged::optional")]
    pub(crate) vacant_since: Option<LedgerTime>,
    /// The end of the last lock-delay of the group's lock.
    #[cbor(n(10), decode_with = "tagged::optional")]
    pub(crate) lock_delayed_until: Option<LedgerTime>,
    /// A summary of the group's events.
    #[n(11)]
    pub events: EventSummary,
}

impl GroupProgress {
    /// Returns the last position that a replica's current process has reported.
    pub fn position(&self, node: &str) -> Option<ReplicaPosition> {
        self.replicas.get(node)?.position
    }

    /// Returns the last [`PositionReport::apply`] of a replica's current process.
    pub fn apply(&self, node: &str) -> Option<ApplyProgress> {
        self.replicas.get(node)?.apply
    }

    /// Returns [`ApplyProgress::lag`]; `None` if the replica's host does not say.
    pub fn apply_lag(&self, node: &str) -> Option<Duration> {
        self.apply(node).map(|apply| apply.lag)
    }

    /// See [`ReplicaProgress::is_detached`].
    pub(super) fn is_detached(&self, node: &str) -> bool {
        self.replicas.get(node).is_some_and(|report| report.is_detached)
    }

    /// Returns how long a replica has lacked a client's write at ledger time `now`; `None` if the
    /// replica or the primary has not reported. The result can be too low by about the intervals
    /// between routine reads and reports: by default 2 s in `sync` mode, and otherwise 1.25 s.
    pub fn lag(&self, group: &GroupRow, node: &str, now: LedgerTime) -> Option<Duration> {
        self.history.last()?;
        let shared = match self.epochs.compare(node, self.position(node)?) {
            LogRank::Shares(position) => Some(position),
            _ => None,
        };
        let since = self.history.behind_since(shared);
        // Until its next report is overdue, the replica has probably advanced.
        let reported_at = self.replicas.get(node)?.reported_at;
        let next_report =
            reported_at + group.settings.routine_interval() + group.settings.read_interval();
        let until = if now < next_report { reported_at } else { now };
        // The position may have been read well before it was reported.
        let age = group.settings.read_interval() - group.settings.report_interval();
        Some(since.map_or(Duration::ZERO, |since| (until - since).saturating_sub(age)))
    }

    /// Returns the primary's [`PositionReport::slow_writes`].
    pub fn slow_writes(&self, group: &GroupRow) -> Option<SlowWrites> {
        self.replicas.get(&group.serving()?.node)?.slow_writes
    }

    /// Returns whether a switchover is waiting for a long write.
    pub fn is_awaiting_writes(&self, group: &GroupRow) -> bool {
        let primary = group.serving().and_then(|promotion| self.replicas.get(&promotion.node));
        group.successor.is_some() && primary.is_some_and(|report| report.is_awaiting_writes)
    }

    /// Returns how long the host `replica` takes to confirm a write; `None` unless the primary of a
    /// `sync` group has recently waited for it.
    pub fn confirmation_time(
        &self,
        group: &GroupRow,
        replica: ReplicaId,
        now: LedgerTime,
    ) -> Option<Duration> {
        let (written_at, _) = self.history.last()?;
        if now - written_at > CONFIRMATION_TIME_MEMORY {
            return None;
        }
        self.replicas.get(&group.serving()?.node)?.confirmation_times.get(&replica).copied()
    }

    /// Like [`GroupProgress::position`], but falls back to an earlier process of the replica.
    pub fn last_known(&self, node: &str) -> Option<ReplicaPosition> {
        self.replicas.get(node)?.last_known
    }

    /// Returns the age of [`GroupProgress::last_known`]; `None` if the replica keeps it current.
    pub(crate) fn report_age(
        &self,
        group: &GroupRow,
        node: &str,
        now: LedgerTime,
    ) -> Option<Duration> {
        let report = self.replicas.get(node).filter(|report| report.last_known.is_some())?;
        let is_reporting = report.is_detached || group.lease.is_some() && report.position.is_some();
        let is_current = is_reporting && group.replica(node)?.session.is_some();
        (!is_current && !group.is_new()).then(|| now - report.reported_at)
    }

    /// Returns how much of the last primary's log a replica has. The epoch of an unknown position
    /// counts only against it.
    pub(super) fn rank(&self, node: &str, position: ReplicaPosition) -> LogRank {
        let rank = self.epochs.rank(node, position);
        let ReplicaPosition::Unknown { epoch: Some(epoch) } = position else { return rank };
        let is_stale = self.floor.is_some_and(|floor| epoch < floor.epoch);
        if is_stale || matches!(rank, LogRank::Foreign(_)) { rank } else { LogRank::Unknown }
    }

    /// Formats a position for an operator, with a remark if the numbers alone would mislead.
    pub fn describe(&self, node: &str, position: ReplicaPosition) -> String {
        match self.epochs.compare(node, position) {
            LogRank::Shares(shared) if position.log().is_some_and(|log| log != shared) => {
                format!("{position} (diverged at {shared})")
            }
            LogRank::Foreign(_) => format!("{position} (foreign epoch)"),
            _ => position.to_string(),
        }
    }

    /// Returns whether a log has records that the last primary's log lacks.
    pub fn has_diverged(&self, node: &str, position: LogPosition) -> bool {
        match self.epochs.compare(node, ReplicaPosition::At(position)) {
            LogRank::Shares(shared) => shared != position,
            rank => matches!(rank, LogRank::Foreign(_)),
        }
    }

    /// Returns the reports of the replicas that have a session, by node name.
    pub(crate) fn of_running<'a>(
        &'a self,
        group: &'a GroupRow,
    ) -> impl Iterator<Item = (&'a str, &'a ReplicaProgress)> {
        let running = group.replicas.iter().filter(|replica| replica.session.is_some());
        running.filter_map(|r| Some((r.node.as_str(), self.replicas.get(&r.node)?)))
    }

    /// Returns whether anything shows that a primary without a lease still serves. Sessions do not,
    /// because they outlast their processes. A slow ledger gets no timely report, but explains the
    /// lapse.
    pub(crate) fn confirms_failsafe(&self, group: &GroupRow) -> bool {
        self.of_running(group).any(|(_, report)| report.is_failsafe_in_use || report.is_ledger_slow)
    }

    /// Returns whether the ledger is so slow that no successor may be able to keep its lease.
    pub(crate) fn is_lease_too_short(&self, group: &GroupRow) -> bool {
        let mut others =
            self.of_running(group).filter(|(node, _)| !group.is_last_primary(node)).peekable();
        others.peek().is_some() && others.all(|(_, report)| report.is_ledger_slow)
    }

    /// Returns whether the primary of `epoch` has opened its gate. Only then does it report writes.
    pub(crate) fn has_opened_gate(&self, epoch: Token) -> bool {
        self.history.last().is_some_and(|(_, written)| Token(written.epoch) == epoch)
    }

    /// Returns whether the last primary has a slow connection, and has not reported an open gate.
    pub(super) fn was_too_slow_to_serve(&self, group: &GroupRow) -> bool {
        let Some(promotion) = &group.last_promotion else { return false };
        self.replicas.get(&promotion.node).is_some_and(|report| report.is_ledger_slow)
            && !self.has_opened_gate(promotion.epoch)
    }

    /// Raises the floor to `position`, but keeps it from covering records that nobody would miss.
    pub(super) fn move_floor(&mut self, position: Option<LogPosition>) {
        self.floor = self.floor.max(position).map(|floor| self.epochs.trim(floor));
    }

    pub(super) fn known_positions(&self) -> impl Iterator<Item = ReplicaPosition> {
        self.replicas.values().filter_map(|report| report.last_known)
    }
}

impl TableChange<'_> {
    /// Records the position reports of the node `name`.
    pub(crate) fn report(
        &mut self,
        (session, name): (SessionId, &str),
        process: u64,
        seq: u64,
        seen_rev: u64,
        reports: &[PositionReport],
    ) -> ChangeResult {
        let node = self.table().nodes.get(name);
        if !node
            .is_some_and(|node| node.session == Some(session) && node.spec.process.id == process)
        {
            return Err(ReplicationRejection::NoNode);
        }
        for report in reports {
            // A later report makes up for a check that is left out.
            if self.has_budget() {
                self.depose_forbidden_primary(report.group);
            }
            let group = self.table().groups.get(&report.group);
            let Some(mut group) = group.filter(|group| group.replica(name).is_some()).cloned()
            else {
                continue;
            };
            if self.table().host(&group, name).is_none_or(|host| host.id != report.replica_id)
                || self.table().is_forbidden(&group, name)
            {
                continue;
            }
            let now = self.now;
            let keeps_host_report = self.level() >= HOST_REPORTS;
            let apply = report.apply.filter(|_| keeps_host_report);
            let progress = self.progress(group.id);
            let replica = progress.replicas.entry(name.to_owned()).or_default();
            if seq <= replica.seq {
                continue;
            }
            replica.seq = seq;
            replica.reported_at = now;
            replica.seen_rev = seen_rev;
            replica.position = Some(report.position);
            replica.is_final = report.is_final;
            if group.is_last_primary(name) {
                replica.confirmation_times.clone_from(&report.confirmation_times);
            }
            replica.is_ledger_slow = report.is_ledger_slow;
            replica.is_clock_slow = report.is_clock_slow;
            replica.is_failsafe_in_use = report.is_failsafe_in_use;
            replica.slow_writes = report.slow_writes;
            replica.is_awaiting_writes = report.is_awaiting_writes;
            replica.apply = apply;
            replica.refuses_clients = report.refuses_clients.filter(|_| keeps_host_report);
            let had_failed_in = std::mem::replace(&mut replica.failed_in, report.failed_in);
            let is_intact = replica.last_known == Some(report.position);
            // A server that has forgotten its position in a restart still has the foreign data.
            let rank = replica.last_known.map(|last| progress.epochs.rank(name, last));
            let is_foreign = matches!(rank, Some(LogRank::Foreign(_)));
            if !is_foreign || report.position != (ReplicaPosition::Unknown { epoch: None }) {
                replica.last_known = Some(report.position);
            }
            let clean_restart_rev = replica.clean_restart_rev.take();
            if group.phase == GroupPhase::Electing {
                // A report from an earlier election is only a position update: the replica may have
                // followed a primary since.
                replica.is_detached = report.detached_in == Some(group.round);
            }
            if group.is_last_primary(name) {
                let position = report.position.log().filter(|log| group.is_in_epoch(*log));
                progress.primary_position = progress.primary_position.max(position);
                if let Some(written) = report.written.filter(|log| group.is_in_epoch(*log))
                    && progress.history.last().is_none_or(|(_, last)| last < written)
                {
                    progress.history.push(now, written);
                }
            }
            if report.failed_in.is_some()
                && report.failed_in >= group.epoch()
                && !group.has_failed(name)
            {
                group.record_failure(name, FailureKind::Unable(1), now);
            } else if had_failed_in.is_some()
                && report.failed_in.is_none()
                && report.ended_in == had_failed_in
                && report.detached_in == Some(group.round)
            {
                group.record_end_of_fault(name);
            }
            if group.is_last_primary(name)
                && report.ended_in == group.epoch()
                && self.progress(group.id).epochs.has_promotion()
            {
                group.end_promises();
                if group.phase == GroupPhase::Serving {
                    group.revoke();
                }
            }
            let is_link_down = report.link_down_in.is_some_and(|epoch| group.is_serving_in(epoch));
            if let Some(replica) = group.replica_mut(name) {
                replica.is_link_down = is_link_down;
                replica.readiness = apply.map(|apply| apply.is_ready);
                // Another revision means that the replica has become unproven for another reason.
                if is_intact
                    && report.position.is_exact()
                    && replica.unproven_rev == clean_restart_rev
                {
                    replica.unproven_rev = None;
                }
            }
            if report.has_regressed {
                group.mark_unproven(name, self.rev);
            }
            if self.table().groups.get(&group.id) != Some(&group) {
                self.put_group(group.clone());
            }
            self.raise_floor(&group);
            if self.has_budget() {
                self.evaluate_election(group.id);
            } else if group.phase == GroupPhase::Electing || group.is_dropping {
                self.unsettle(group.id);
            }
        }
        Ok(self.done())
    }

    /// Raises the floor to the highest position that all in-sync replicas have reported.
    pub(crate) fn raise_floor(&mut self, group: &GroupRow) {
        let progress = self.progress(group.id);
        let log_of = |node: &str| progress.position(node).and_then(ReplicaPosition::log);
        let in_sync = group.replicas.iter().filter(|replica| replica.in_sync);
        let held = in_sync.map(|replica| log_of(&replica.node)).min().flatten();
        let slowest = group.replicas.iter().map(|replica| log_of(&replica.node)).min().flatten();
        // A position in another epoch may belong to a log that has diverged from the primary's.
        if group.serving().is_some() && held.is_some_and(|held| group.is_in_epoch(held)) {
            progress.move_floor(held);
        }
        if let Some(slowest) = slowest {
            progress.history.forget_up_to(slowest);
        }
    }
}

impl GroupRow {
    /// Discards the reports of a replica whose process has restarted, and marks it as unproven.
    pub(super) fn record_restart(
        &mut self,
        progress: &mut GroupProgress,
        name: &str,
        rev: u64,
        now: LedgerTime,
    ) {
        let was_proven = self.replica(name).is_some_and(|replica| replica.is_proven());
        let report = progress.replicas.entry(name.to_owned()).or_default();
        let is_clean = report.is_final;
        *report = ReplicaProgress {
            last_known: report.last_known,
            clean_restart_rev: (is_clean && was_proven).then_some(rev),
            reported_at: report.reported_at,
            ..ReplicaProgress::default()
        };
        let is_winner = matches!(&self.phase, GroupPhase::Elected(elect) if elect.node == name);
        if !is_clean
            && (is_winner || self.is_last_primary(name))
            && self.failure_kind(name).is_none()
        {
            self.record_failure(name, FailureKind::Interrupted, now);
        }
        if self.is_last_primary(name) {
            self.revoke();
        }
        let is_serving = self.serving().is_some();
        if let Some(replica) = self.replica_mut(name) {
            replica.is_promising = false;
            replica.readiness = None;
            // The new process may well be quicker.
            replica.failure.take_if(|failure| is_serving && !failure.kind.loses_ties());
        }
        self.mark_unproven(name, rev);
    }
}
