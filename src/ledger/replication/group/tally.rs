//! [`ElectionTally`]: who may win an election, and what that loses. `election` decides when.
//!
//! A replica is *unproven* after a crash, a resynchronization or a rollback, until the primary has
//! seen it catch up again; otherwise it is *proven*. An unproven replica may have lost records that
//! it confirmed earlier. A *witness* is a proven in-sync replica that has reported. Logs are
//! compared by their [`LogRank`].
//!
//! # Rules
//!
//! 1. An election needs a witness, or reports from all in-sync replicas, or a log that has reached
//!    the last write of a primary that drained its gate.
//! 2. The winner is a witness, has reached that last write, or is behind no reporter. It has
//!    also reached the *floor*, the highest position that all in-sync replicas have reported.
//! 3. A replica that is not eligible cannot win, but its report counts.
//! 4. If every replica that could have the best copy has reported and these rules find no winner,
//!    waiting cannot find more data. The group's persistence then decides whether it elects the
//!    best remaining log.
//!
//! # Why it is safe
//! - A detached replica cannot confirm further writes of the old primary, so its report stays true.
//! - `sync`: every in-sync replica has confirmed every acknowledged write, and a witness still has
//!   those writes. Without a witness, all in-sync replicas report. If at least one of them has kept
//!   its data, that replica's report covers those writes.
//! - `async`: the writes that an in-sync replica lacks span at most the lag limit. The primary
//!   acknowledges writes for at most one more lease TTL if it cannot exclude that replica.
//! - `async`: any half of the replicas intersects every majority. A write that the host has
//!   replicated to a majority therefore survives if half of the replicas are proven reporters, and
//!   the winner is behind none. During a membership change, this must hold for both memberships.
//!   The final position of a replica that has shut down counts like a report, if the winner has
//!   reached it. Otherwise the result says that such writes may be lost.
//!
//! The in-sync set comes from Kafka, and the treatment of restarted replicas from its KIP-903 and
//! KIP-966.

use std::cmp::Reverse;
use std::fmt;
use std::time::Duration;

use super::epochs::LogRank;
#[cfg(test)]
use crate::base::simulated_machine::SimulatedRelease;
use crate::ledger::replication::{
    ElectionResult, ElectionRule, GroupProgress, GroupReplica, GroupRow, LogPosition,
    OperatorChoice, Persistence, PromiseUse, ReplicaPosition, ReplicationMode, ReplicationTable,
};

/// The reason why an election cannot choose a primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ElectionBlocker {
    /// Too few replicas have reported a position. Lists the replicas that have not reported or, if
    /// all have, those whose position is unknown.
    MissingReports(Vec<String>),
    /// The furthest replica is behind the group's floor, which is the given position.
    BehindFloor(LogPosition),
    /// The group is new, and these replicas have data.
    NeedsFirstPrimary(Vec<String>),
    /// An operator's choice would overwrite a better copy.
    BetterCopy {
        /// The replica that the operator has named.
        chosen: String,
        /// The replica with the best copy.
        better: String,
    },
    /// Only these replicas have the data, and none of them is eligible.
    NoEligibleReplica(Vec<String>),
    /// The group is paused, and its last primary cannot resume.
    Paused,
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
            ElectionBlocker::BetterCopy { chosen, better } => {
                write!(f, "electing {chosen} could erase a better copy on {better}")
            }
            ElectionBlocker::NoEligibleReplica(nodes) => write!(
                f,
                "the replicas that have the data ({}) are unhealthy or have priority 0",
                nodes.join(", ")
            ),
            ElectionBlocker::Paused => {
                f.write_str("the group is paused, so only its last primary can be elected")
            }
        }
    }
}

/// A replica, and the position that it has reported.
#[derive(Clone, Copy)]
pub(super) struct Reporter<'a> {
    pub(super) replica: &'a GroupReplica,
    pub(super) position: ReplicaPosition,
    pub(super) rank: LogRank,
}

impl Reporter<'_> {
    fn is_proven(&self) -> bool {
        self.replica.is_proven() && self.rank.is_exact()
    }

    fn is_witness(&self) -> bool {
        self.replica.in_sync && self.is_proven()
    }

    fn lacks_offset(&self) -> bool {
        matches!(self.position, ReplicaPosition::Unknown { .. })
    }
}

/// How good a copy is if no copy is provably complete, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CopyQuality {
    Stale(LogRank),
    /// An in-sync replica whose position is unknown.
    Unknown,
    /// At least as far as an in-sync replica that has reached the floor.
    Current(LogRank),
}

/// The winner of an election, or the reason why there is none.
pub(super) type TallyOutcome<'a> = Result<(Reporter<'a>, ElectionResult), ElectionBlocker>;

/// A set of reports.
pub(super) struct ElectionTally<'a> {
    table: &'a ReplicationTable,
    group: &'a GroupRow,
    progress: &'a GroupProgress,
    reporters: Vec<Reporter<'a>>,
}

impl<'a> ElectionTally<'a> {
    /// Collects the reports of the replicas that have detached in the current election.
    pub(super) fn new(
        table: &'a ReplicationTable,
        group: &'a GroupRow,
        progress: &'a GroupProgress,
    ) -> ElectionTally<'a> {
        ElectionTally::of_last_reports(table, group, progress, |replica| {
            progress.is_detached(&replica.node) && replica.session.is_some()
        })
    }

    /// Collects the last known positions of some replicas, even if they have not detached.
    pub(super) fn of_last_reports(
        table: &'a ReplicationTable,
        group: &'a GroupRow,
        progress: &'a GroupProgress,
        includes: impl Fn(&GroupReplica) -> bool,
    ) -> ElectionTally<'a> {
        let reporter = |replica: &'a GroupReplica| {
            let position = progress.last_known(&replica.node)?;
            Some(Reporter { replica, position, rank: progress.rank(&replica.node, position) })
        };
        let reporters = group.replicas.iter().filter(|r| includes(r)).filter_map(reporter);
        ElectionTally { table, group, progress, reporters: reporters.collect() }
    }

    pub(super) fn reporter(&self, node: &str) -> Option<Reporter<'a>> {
        self.reporters.iter().find(|reporter| reporter.replica.node == node).copied()
    }

    /// Returns the replicas that have not reported.
    pub(super) fn silent(&self) -> impl Iterator<Item = &'a GroupReplica> {
        self.group.replicas.iter().filter(|replica| self.reporter(&replica.node).is_none())
    }

    /// Returns the replicas that may have any data: they are silent, or their position is unknown.
    fn unaccounted(&self) -> impl Iterator<Item = &'a GroupReplica> {
        self.group.replicas.iter().filter(|replica| {
            self.reporter(&replica.node).is_none_or(|reporter| reporter.rank == LogRank::Unknown)
        })
    }

    fn missing_reports(&self) -> ElectionBlocker {
        // A replica with an unknown position has nothing more to report.
        let mut missing: Vec<_> = self.silent().collect();
        if missing.is_empty() {
            missing = self.unaccounted().collect();
        }
        ElectionBlocker::MissingReports(missing.iter().map(|r| r.node.clone()).collect())
    }

    fn is_async(&self) -> bool {
        self.group.settings.mode == ReplicationMode::Async
    }

    /// Returns whether a forced recovery has made the group's row unreliable.
    fn is_restored(&self) -> bool {
        self.group.last_promotion.is_some() && !self.progress.epochs.has_promotion()
    }

    fn reaches_floor(&self, reporter: &Reporter<'_>) -> bool {
        self.progress.floor.is_none_or(|floor| reporter.rank.reaches(floor))
    }

    /// Returns the shortest log of an in-sync replica that shows no sign of lost records.
    fn shortest_intact_log(&self) -> Option<LogRank> {
        let in_sync = self.reporters.iter().filter(|r| r.replica.in_sync && self.reaches_floor(r));
        in_sync.map(|r| r.rank).filter(|rank| matches!(rank, LogRank::Shares(_))).min()
    }

    /// Returns whether a reporter provably has every write of the last primary.
    fn has_whole_log(&self, reporter: &Reporter<'_>) -> bool {
        if self.progress.epochs.last_write().is_some_and(|end| reporter.rank.reaches(end)) {
            return true;
        }
        let incumbent = self.group.last_primary().and_then(|node| self.reporter(node));
        let Some(incumbent) = incumbent else { return false };
        incumbent.is_proven() && reporter.rank.is_exact() && reporter.rank >= incumbent.rank
    }

    fn is_behind_none(&self, reporter: &Reporter<'_>) -> bool {
        self.reporters.iter().all(|other| !other.rank.is_exact() || other.rank <= reporter.rank)
    }

    fn has_enough(&self) -> bool {
        if self.reporters.iter().any(|r| r.is_witness() || self.has_whole_log(r)) {
            return true;
        }
        let promises_every_write =
            !self.is_async() && self.group.settings.persistence == Persistence::Fsync;
        if !promises_every_write && !self.is_restored() && self.shortest_intact_log().is_some() {
            // That log has what the group promises, whatever a replica with an unknown position
            // has.
            return self.silent().all(|replica| !replica.in_sync);
        }
        self.unaccounted().all(|replica| !replica.in_sync)
    }

    /// Returns whether a replica has shut down with no record that `winner` lacks. A registration
    /// discards the final position, so it has confirmed nothing since.
    fn has_stopped_behind(&self, node: &str, winner: &Reporter<'_>) -> bool {
        let report = self.progress.replicas.get(node).filter(|report| report.is_final);
        let Some(position) = report.and_then(|report| report.position) else { return false };
        let rank = self.progress.rank(node, position);
        self.group.replica(node).is_some_and(GroupReplica::is_proven)
            && rank.is_exact()
            && rank <= winner.rank
    }

    /// Returns whether every write that a majority of the replicas has confirmed is in a reported
    /// log, if `winner` lacks it.
    pub(super) fn covers_majorities(&self, winner: &Reporter<'_>) -> bool {
        let counts = |node: &&String| {
            self.reporter(node).is_some_and(|reporter| reporter.is_proven())
                || self.has_stopped_behind(node, winner)
        };
        let has_half = |members: &[String]| {
            let proven = members.iter().filter(counts).count();
            2 * proven >= members.len()
        };
        let has_previous = self.group.previous_members.as_deref().is_none_or(has_half);
        has_previous && has_half(&self.group.replica_names())
            || self.unaccounted().all(|replica| self.has_stopped_behind(&replica.node, winner))
            || self.reporters.iter().any(|reporter| self.has_whole_log(reporter))
    }

    fn keeps_confirmed_writes(&self, winner: &Reporter<'_>) -> bool {
        !self.is_async()
            || self.has_whole_log(winner)
            || self.covers_majorities(winner) && self.is_behind_none(winner)
    }

    fn qualifies(&self, reporter: &Reporter<'_>) -> bool {
        if !reporter.rank.is_exact() || !self.reaches_floor(reporter) {
            return false;
        }
        if self.group.settings.require_majority {
            return self.keeps_confirmed_writes(reporter);
        }
        reporter.is_witness() || self.has_whole_log(reporter) || self.is_behind_none(reporter)
    }

    /// Determines the winner. `allows_unclean` is true once `unclean_election` may take effect.
    pub(super) fn count(&self, allows_unclean: bool) -> TallyOutcome<'a> {
        if self.group.may_be_promised(self.progress) {
            return Err(self.missing_reports());
        }
        match self.group.named_primary() {
            None if self.group.is_new() => self.count_empty(),
            Some(node) if self.group.last_promotion.is_none() => self.count_named(node),
            // The loss becomes unnecessary if the missing replicas come back.
            Some(node) => match self.count_regular() {
                Ok((winner, result)) if self.overrides_operator(&winner, node) => {
                    Ok((winner, result))
                }
                _ => self.count_named(node),
            },
            None => {
                let outcome = match self.count_regular() {
                    Err(
                        blocker @ (ElectionBlocker::MissingReports(_)
                        | ElectionBlocker::BehindFloor(_)),
                    ) => self.count_remains().unwrap_or(Err(blocker)),
                    outcome => outcome,
                };
                match outcome {
                    Err(blocker) if allows_unclean => self.count_unclean().ok_or(blocker),
                    outcome => outcome,
                }
            }
        }
    }

    /// Returns whether a regular winner takes precedence over the replica that an operator has
    /// named.
    fn overrides_operator(&self, winner: &Reporter<'_>, named: &str) -> bool {
        // The election waits for the target of a failover, but not forever.
        if self.reporter(named).is_none() || self.group.has_failed(named) {
            return true;
        }
        let node = winner.replica.node.as_str();
        let is_wanted = self.group.failover_target().is_none_or(|target| target == node);
        is_wanted && !self.group.has_failed(node)
    }

    /// Elects a replica that has the data that the group's mode promises.
    pub(super) fn count_regular(&self) -> TallyOutcome<'a> {
        let needs_majority = self.group.settings.require_majority;
        let has_majority = || self.reporters.iter().any(|r| self.covers_majorities(r));
        if !self.has_enough() || needs_majority && !has_majority() {
            return Err(self.missing_reports());
        }
        let qualified: Vec<_> =
            self.reporters.iter().copied().filter(|reporter| self.qualifies(reporter)).collect();
        if qualified.is_empty() {
            return Err(match self.progress.floor {
                Some(floor) => ElectionBlocker::BehindFloor(floor),
                None if self.unaccounted().next().is_some() => self.missing_reports(),
                None => ElectionBlocker::MissingReports(self.group.replica_names()),
            });
        }
        let winner = self.choose(qualified)?;
        if self.is_restored() {
            return Ok((winner, ElectionResult::unbounded(ElectionRule::Restored)));
        }
        Ok((winner, self.result(ElectionRule::Regular, &winner)))
    }

    /// Returns what the election of `winner` loses. Events and advice both come from here.
    pub(super) fn result(&self, rule: ElectionRule, winner: &Reporter<'_>) -> ElectionResult {
        if self.is_restored() || !self.has_enough() || !self.qualifies(winner) {
            return ElectionResult::unbounded(rule);
        }
        ElectionResult {
            rule,
            max_loss: self.max_loss(winner),
            keeps_confirmed_writes: self.keeps_confirmed_writes(winner),
        }
    }

    /// Returns the bound on the lost writes that the reports prove.
    fn max_loss(&self, winner: &Reporter<'_>) -> Option<Duration> {
        let Some(promotion) = &self.group.last_promotion else { return Some(Duration::ZERO) };
        if self.has_whole_log(winner) {
            return Some(Duration::ZERO);
        }
        if self.reporters.iter().any(Reporter::is_witness) {
            return Some(promotion.max_loss);
        }
        self.shortest_intact_log()?;
        if !self.is_async() {
            let is_synced = self.group.settings.persistence == Persistence::Fsync;
            return is_synced.then_some(promotion.max_loss);
        }
        // The bound rests on the floor, which stops rising if the primary cannot read its position.
        // That ends in the exclusion of all other replicas, and then in a fault.
        if self.group.primary_fault.is_some() {
            return None;
        }
        // Nor does the floor rise during an outage, whose length the ledger clock does not show.
        if promotion.promises != PromiseUse::Unused {
            return None;
        }
        self.group.max_loss_in_crash()
    }

    /// Returns the most suitable of the replicas whose data allows them to win.
    fn choose(&self, mut qualified: Vec<Reporter<'a>>) -> Result<Reporter<'a>, ElectionBlocker> {
        let group = self.group;
        let names = qualified.iter().map(|reporter| reporter.replica.node.clone()).collect();
        // A primary that cannot serve is kept if nobody can replace it, even if that becomes clear
        // only after it has stepped down.
        let is_kept = |replica: &GroupReplica| {
            group.primary_fault.is_some()
                && group.is_last_primary(&replica.node)
                && replica.is_proven()
                && replica.failure.is_some()
        };
        qualified
            .retain(|r| self.table.is_eligible(self.group, &r.replica.node) || is_kept(r.replica));
        if qualified.is_empty() {
            return Err(ElectionBlocker::NoEligibleReplica(names));
        }
        if group.is_paused
            && group.choice.is_none()
            && let Some(incumbent) = group.last_primary()
        {
            qualified.retain(|reporter| reporter.replica.node == incumbent);
        }
        #[cfg(test)]
        if SimulatedRelease::current().has_new_rule(self.table.settings.level) {
            qualified.reverse();
        }
        // `max_by_key` returns the last of equal elements, so reverse to prefer the first replica.
        let best = qualified.into_iter().rev().max_by_key(|reporter| self.preference(reporter));
        best.ok_or(ElectionBlocker::Paused)
    }

    /// Returns a key by which the most suitable winner sorts last.
    fn preference(&self, reporter: &Reporter<'_>) -> impl Ord + use<> {
        let replica = reporter.replica;
        let node = replica.node.as_str();
        let is_target = self.group.failover_target() == Some(node);
        let is_incumbent = self.group.is_last_primary(node);
        // Replicas that have failed since the last promotion come last, and take turns.
        let is_last = self.group.has_failed(node) || !self.table.is_eligible(self.group, node);
        let turn = replica.failure.filter(|_| is_last).map(|failure| failure.at);
        // In `sync` mode all witnesses have the same acknowledged writes. A log that seems further
        // may come from another deployment's disk.
        let is_complete = !self.is_async() && reporter.is_witness();
        let data = if is_complete { (true, None) } else { (false, Some(reporter.rank)) };
        // No position shows it, but the last primary had every write.
        let is_likely_furthest = is_incumbent && reporter.rank == LogRank::Unknown;
        let among_equals = (
            is_target,
            self.table.suitability(self.group, replica, replica.failure),
            // A shorter log would make the other replicas truncate theirs.
            reporter.rank.is_exact().then(|| self.progress.epochs.compare(node, reporter.position)),
        );
        let is_forced = is_target && self.group.named_primary().is_some();
        (Reverse(turn), is_forced, data, is_likely_furthest, among_equals)
    }

    fn quality(&self, reporter: &Reporter<'_>) -> CopyQuality {
        if self.shortest_intact_log().is_some_and(|intact| reporter.rank >= intact) {
            CopyQuality::Current(reporter.rank)
        } else if reporter.rank == LogRank::Unknown && reporter.replica.in_sync {
            CopyQuality::Unknown
        } else {
            CopyQuality::Stale(self.progress.epochs.rank(&reporter.replica.node, reporter.position))
        }
    }

    /// Returns the replica with the best copy. Among equals, prefers one that is eligible.
    pub(super) fn best_copy(&self) -> Option<Reporter<'a>> {
        self.reporters.iter().copied().rev().max_by_key(|reporter| {
            let is_eligible = self.table.is_eligible(self.group, &reporter.replica.node);
            (self.quality(reporter), is_eligible, self.preference(reporter))
        })
    }

    /// Returns a replica whose data is, or may be, better than that of `node`.
    pub(super) fn better_copy(&self, node: &str) -> Option<Reporter<'a>> {
        let own = self.reporter(node)?;
        // A new group has no in-sync set, so nothing shows that an unknown position is stale.
        let unknown = self.reporters.iter().find(|reporter| reporter.rank == LogRank::Unknown);
        if self.group.last_promotion.is_none() && own.rank > LogRank::Unknown && unknown.is_some() {
            return unknown.copied();
        }
        let best = self.best_copy()?;
        let is_better = best.rank.has_data() && self.quality(&best) > self.quality(&own);
        is_better.then_some(best)
    }

    /// Returns the best of `reporters`, without those that only an operator may choose.
    fn highest_ranked(&self, mut reporters: Vec<Reporter<'a>>) -> Vec<Reporter<'a>> {
        let best = reporters.iter().map(|reporter| self.quality(reporter)).max();
        reporters.retain(|reporter| {
            Some(self.quality(reporter)) == best
                && !matches!(reporter.rank, LogRank::Resyncing | LogRank::Foreign(_))
        });
        reporters
    }

    /// Elects the best remaining log once waiting cannot find more data, if the group allows that.
    fn count_remains(&self) -> Option<TallyOutcome<'a>> {
        // An in-sync replica whose position is unknown outranks whatever a replica outside the
        // in-sync set could report.
        let has_unknown = self.reporters.iter().any(|r| self.quality(r) == CopyQuality::Unknown);
        if self.silent().any(|replica| replica.in_sync || !has_unknown) {
            return None;
        }
        if self.is_restored() || self.shortest_intact_log().is_some() {
            return None;
        }
        let in_sync = || self.reporters.iter().filter(|r| r.replica.in_sync);
        let allows_cold_start = match self.group.settings.persistence {
            Persistence::Fsync => false,
            Persistence::Buffered => {
                in_sync().any(|r| r.lacks_offset() || r.rank > LogRank::Unknown)
            }
            Persistence::None => true,
        };
        let rule = if self.is_async() && in_sync().all(Reporter::lacks_offset) {
            ElectionRule::UnknownPositions
        } else if allows_cold_start {
            ElectionRule::ColdStart
        } else {
            return None;
        };
        let best = self.highest_ranked(self.reporters.clone());
        if best.is_empty() {
            return None;
        }
        Some(self.choose(best).map(|winner| (winner, ElectionResult::unbounded(rule))))
    }

    fn count_unclean(&self) -> Option<(Reporter<'a>, ElectionResult)> {
        let mut eligible = self.reporters.clone();
        eligible.retain(|reporter| self.table.is_eligible(self.group, &reporter.replica.node));
        let winner = self.choose(self.highest_ranked(eligible)).ok()?;
        Some((winner, ElectionResult::unbounded(ElectionRule::Unclean)))
    }

    /// An accepted loss gives up the copies of the replicas that are down. A new group gives up
    /// none.
    pub(super) fn is_at_stake(&self, replica: &GroupReplica) -> bool {
        self.group.last_promotion.is_none() || replica.session.is_some()
    }

    /// Returns the copies with which an operator's choice is compared.
    pub(super) fn copies_at_stake(&self) -> ElectionTally<'a> {
        ElectionTally::of_last_reports(self.table, self.group, self.progress, |r| {
            self.is_at_stake(r)
        })
    }

    /// Elects the replica that an operator has named, once that replica has detached.
    fn count_named(&self, node: &str) -> TallyOutcome<'a> {
        let missing = || ElectionBlocker::MissingReports(vec![node.to_owned()]);
        let winner = self.reporter(node).ok_or_else(missing)?;
        if matches!(self.group.choice, Some(OperatorChoice::Primary { is_forced: false, .. })) {
            let copies = self.copies_at_stake();
            if let Some(better) = copies.better_copy(node) {
                let better = better.replica.node.clone();
                return Err(ElectionBlocker::BetterCopy { chosen: node.to_owned(), better });
            }
            let silent = copies.silent().filter(|replica| self.is_at_stake(replica));
            let silent: Vec<_> = silent.map(|replica| replica.node.clone()).collect();
            if !silent.is_empty() {
                return Err(ElectionBlocker::MissingReports(silent));
            }
        }
        Ok((winner, self.result(ElectionRule::Operator, &winner)))
    }

    /// Elects the first primary of a group that has no data.
    fn count_empty(&self) -> TallyOutcome<'a> {
        let with_data = self.reporters.iter().filter(|reporter| reporter.rank != LogRank::Empty);
        let with_data: Vec<_> = with_data.map(|reporter| reporter.replica.node.clone()).collect();
        if !with_data.is_empty() {
            return Err(ElectionBlocker::NeedsFirstPrimary(with_data));
        }
        if self.silent().next().is_some() {
            return Err(self.missing_reports());
        }
        let result = ElectionResult {
            rule: ElectionRule::Regular,
            max_loss: Some(Duration::ZERO),
            keeps_confirmed_writes: true,
        };
        Ok((self.choose(self.reporters.clone())?, result))
    }
}

impl ReplicationTable {
    /// Returns why a group in the phase `Electing` cannot elect a primary without an unsafe option;
    /// `None` if it can.
    pub fn election_blocker(
        &self,
        group: &GroupRow,
        progress: &GroupProgress,
    ) -> Option<ElectionBlocker> {
        ElectionTally::new(self, group, progress).count(false).err()
    }
}
