//! The log positions that replicas report, and the floor that the ledger derives from them.
//!
//! Positions change several times a second under load. They are therefore stored outside the
//! routing table, and a report changes neither the table's revision nor any node's copy of the
//! table. Primaries and operators read the positions with
//! [`crate::ledger::replication::RouteQuery::Progress`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::mutant::mutant;
use crate::base::tagged::{self, Decode, Encode};
use crate::base::{LedgerTime, SessionId};
use crate::ledger::replication::op::RouteOpResult;
use crate::ledger::replication::state::RouteChange;
use crate::ledger::replication::{
    GroupId, GroupPhase, GroupRow, LogPosition, PositionHistory, PositionReport, ReplicaPosition,
    RouteRejection,
};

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
    /// The replica's last position before it restarted. Set only if that restart is the sole reason
    /// why the replica is unproven (may have lost writes).
    #[cbor(n(4), decode_with = "tagged::optional")]
    pub(crate) before_restart: Option<ReplicaPosition>,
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
    /// The positions that the last promoted primary has reported, each with its ledger time.
    #[n(3)]
    pub(crate) history: PositionHistory<LedgerTime>,
    /// The replicas that have been chosen as primary since the last recorded promotion. No other
    /// replica of the group can have written log records in a later epoch than that promotion.
    #[n(4)]
    pub(crate) winners: BTreeSet<String>,
    /// Ledger time since which the current election has had at least one report.
    #[cbor(n(5), decode_with = "tagged::optional")]
    pub(crate) first_report_at: Option<LedgerTime>,
    /// Ledger time since which the current election has had enough reports.
    #[cbor(n(6), decode_with = "tagged::optional")]
    pub(crate) enough_since: Option<LedgerTime>,
    /// Ledger time at which to evaluate the election again.
    #[cbor(n(7), decode_with = "tagged::optional")]
    pub(crate) timer: Option<LedgerTime>,
}

impl GroupProgress {
    /// Returns the last position that a replica's current process has reported.
    pub fn position(&self, node: &str) -> Option<ReplicaPosition> {
        self.replicas.get(node)?.position
    }

    /// Returns how long a replica has been behind the primary at ledger time `now`; `None` if the
    /// replica or the primary has not reported. The result is accurate to about one reporting
    /// interval (250 ms by default).
    pub fn lag(&self, node: &str, now: LedgerTime) -> Option<Duration> {
        self.history.last()?;
        let since = self.history.behind_since(self.position(node)?.log());
        Some(since.map_or(Duration::ZERO, |since| now - since))
    }

    /// Returns the last position that the group's current or former primary has reported.
    pub fn primary_position(&self) -> Option<LogPosition> {
        self.history.last().map(|(_, position)| position)
    }
}

impl RouteChange<'_> {
    /// Records the position reports of the node `name`.
    pub(crate) fn report(
        &mut self,
        (session, name): (SessionId, &str),
        process: u64,
        seq: u64,
        seen_rev: u64,
        reports: &[PositionReport],
    ) -> RouteOpResult {
        let node = self.table().nodes.get(name);
        if !node
            .is_some_and(|node| node.session == Some(session) && node.spec.process.id == process)
        {
            return Err(RouteRejection::NoNode);
        }
        for report in reports {
            let group = self.table().groups.get(&report.group);
            let Some(mut group) = group.filter(|group| group.replica(name).is_some()).cloned()
            else {
                continue;
            };
            let now = self.now;
            let progress = self.progress(group.id);
            let replica = progress.replicas.entry(name.to_owned()).or_default();
            if seq <= replica.seq {
                continue;
            }
            replica.seq = seq;
            replica.seen_rev = seen_rev;
            replica.position = Some(report.position);
            if group.phase == GroupPhase::Electing {
                // A report from an earlier election is only a position update: the replica may have
                // followed a primary since.
                replica.is_detached = report.detached_in == Some(group.round);
            }
            if report.has_regressed {
                replica.before_restart = None;
            }
            if let Some(position) = report.position.log()
                && group.is_served_by(name)
                && group.is_in_epoch(position)
                && progress.primary_position() < Some(position)
            {
                progress.history.push(now, position);
            }
            if report.has_regressed && !mutant!("regressed-replica-stays-proven") {
                group.mark_unproven(name, self.rev);
                self.put_group(group.clone());
            }
            self.raise_floor(&group);
            self.evaluate_election(group.id);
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
            progress.floor = progress.floor.max(held);
        }
        if let Some(slowest) = slowest {
            progress.history.forget_up_to(slowest);
        }
    }

    /// Discards the reports of a replica whose process has restarted, and marks it as unproven.
    pub(crate) fn record_restart(&mut self, group: &mut GroupRow, name: &str) {
        let was_proven = group.replica(name).is_some_and(|replica| replica.is_proven());
        let replica = self.progress(group.id).replicas.entry(name.to_owned()).or_default();
        let before = replica.before_restart.or(was_proven.then_some(ReplicaPosition::Empty));
        let before_restart = before.map(|before| before.max(replica.position.unwrap_or(before)));
        if mutant!("restart-keeps-report") {
            *replica = ReplicaProgress { before_restart, seq: 0, ..replica.clone() };
        } else {
            *replica = ReplicaProgress { before_restart, ..ReplicaProgress::default() };
        }
        if !mutant!("restarted-replica-stays-proven") {
            group.mark_unproven(name, self.rev);
        }
    }
}
