//! Checks Raft's safety properties throughout a simulation run. The checker has a global
//! view of all logs, votes and disks, including those of dead machines.
//!
//! - Election safety: each leader ID has at most one leader, with durable votes from a quorum.
//! - Log matching: entries with the same log ID are identical and have the same predecessor.
//! - Leader completeness: a leader's log contains every entry committed by earlier leaders.
//! - State machine safety: all members apply the same entry at each index, in order.
//! - Durability: a committed entry is on a quorum's disks and is never truncated. Persisted votes
//!   and snapshots never regress.
//!
//! The checker observes every entry before the entry is applied. It also inspects each member
//! periodically, and just before the member is killed. After the kill, it reads the member's disk.
//! Logs are read incrementally.
//!
//! A *leader ID* is the pair of term and Raft ID, compared in that order. In openraft, a voter may
//! switch its vote within a term to a candidate with a higher Raft ID. One term can therefore have
//! several leaders, and the checker treats the leader with the higher Raft ID as if it had a later
//! term.
//!
//! A member is identified by its disk: a machine that restarts with an empty disk is a new member.
//! The voter sets are derived from the membership entries in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use super::counts::Counts;
use super::world::World;
use crate::consensus::{
    LogView, MachineObserver, ObservedDisk, ObservedEntry, ObservedMember, ObservedPosition,
    ObservedVote,
};

/// A log under inspection: either a real member's log or a test fixture.
pub trait InspectedLog: Send + Sync {
    /// Returns the state that is known to be durable.
    fn durable_state(&self) -> ObservedDisk;
    /// Returns the entries starting at index `from`, or `None` if they cannot be read.
    fn entries(&self, from: u64) -> Option<Vec<ObservedEntry>>;
    fn position(&self, index: u64) -> Option<ObservedPosition>;
    /// Returns the index of the first entry.
    fn first_index(&self) -> u64;
}

impl InspectedLog for LogView {
    fn durable_state(&self) -> ObservedDisk {
        LogView::durable_state(self)
    }
    fn entries(&self, from: u64) -> Option<Vec<ObservedEntry>> {
        LogView::entries(self, from)
    }
    fn position(&self, index: u64) -> Option<ObservedPosition> {
        LogView::position(self, index)
    }
    fn first_index(&self) -> u64 {
        LogView::start(self)
    }
}

pub type Log = Arc<dyn InspectedLog>;

/// A leader ID: term and Raft ID.
type LeaderId = (u64, u64);

fn leader_id(vote: ObservedVote) -> LeaderId {
    (vote.term, vote.node)
}

/// Voters by Raft ID: one set, or two during joint consensus.
type Voters = Vec<BTreeSet<u64>>;

/// Properties of an entry that must match in every log.
struct Entry {
    digest: u32,
    /// The leader that proposed the preceding entry.
    previous_leader: Option<LeaderId>,
}

/// Current state of a member's storage.
enum StorageState {
    /// The member has never been started.
    Empty,
    /// The log of a running process, or the log that a dead process left on disk.
    Log(Log),
    /// The disk was corrupted, so the member may have lost any data.
    Corrupted,
}

struct Member {
    storage: StorageState,
    /// Raft ID, or 0 before the first start.
    raft_id: u64,
    /// The last vote known to be durable. The fields `vote`, `purged` and `snapshot` must never
    /// decrease.
    vote: ObservedVote,
    purged: u64,
    snapshot: u64,
    /// One past the index of the last committed entry that the member has persisted.
    committed_end: u64,
}

impl Member {
    fn new() -> Member {
        Member {
            storage: StorageState::Empty,
            raft_id: 0,
            vote: ObservedVote::default(),
            purged: 0,
            snapshot: 0,
            committed_end: 0,
        }
    }

    /// Returns whether the member has persisted an entry, in its log or in a snapshot. A member
    /// with a corrupted disk is assumed to have persisted every entry.
    fn has_persisted(&self, at: ObservedPosition) -> bool {
        match &self.storage {
            StorageState::Empty => false,
            StorageState::Corrupted => true,
            StorageState::Log(log) => {
                // Entries before the log's start are covered by a snapshot. After a crash, an
                // installed snapshot may also reach beyond the log, because the purge was lost.
                at.index < log.first_index().max(self.snapshot)
                    || (at.index < log.durable_state().end && log.position(at.index) == Some(at))
            }
        }
    }

    fn has_voted(&self, vote: ObservedVote) -> bool {
        match &self.storage {
            StorageState::Empty => false,
            StorageState::Corrupted => true,
            StorageState::Log(log) => log.durable_state().vote >= vote,
        }
    }
}

/// A process's state at the previous check.
#[derive(Default)]
struct LastProcessState {
    observed: ObservedMember,
    /// Last entry of the process's log.
    last: Option<ObservedPosition>,
    /// Index of the entry that the process must apply next.
    next_to_apply: Option<u64>,
    /// The process's commits have been checked up to this index.
    committed: u64,
    /// The leader ID under which the process last led, and the index up to which leader
    /// completeness has been checked for that ID.
    completeness_checked: (LeaderId, u64),
}

/// Checks Raft's safety properties for one simulation run.
pub struct RaftChecker {
    counts: Counts,
    members: BTreeMap<String, Member>,
    entries: BTreeMap<ObservedPosition, Entry>,
    /// Committed entries by index, each with the highest leader ID under which the entry may have
    /// been committed.
    committed: BTreeMap<u64, (ObservedPosition, LeaderId)>,
    /// The voters of each membership entry, keyed by the entry's index and leader.
    memberships: BTreeMap<(u64, LeaderId), Voters>,
    /// A leader may count a quorum of a new voter set before the membership entry for that set
    /// reaches any disk. For each such leader, this map holds the index of the last entry committed
    /// in that way, and the Raft IDs of the members that had persisted it.
    proposed: BTreeMap<LeaderId, (u64, BTreeSet<u64>)>,
    leaders: BTreeMap<LeaderId, String>,
    last_seen: BTreeMap<String, LastProcessState>,
}

/// Maps a process name to its member name: `a#3` to `a`, and `a.2#1` to `a.2`. The number after `#`
/// distinguishes the successive processes of one member.
fn member_of(process: &str) -> &str {
    process.split('#').next().unwrap_or(process)
}

impl RaftChecker {
    pub fn new(names: impl IntoIterator<Item = String>, counts: Counts) -> RaftChecker {
        let members = names.into_iter().map(|name| (name, Member::new())).collect();
        let (entries, committed, memberships, proposed, leaders, last_seen) = Default::default();
        RaftChecker {
            counts,
            members,
            entries,
            committed,
            memberships,
            proposed,
            leaders,
            last_seen,
        }
    }

    /// Adds a member with an empty disk.
    pub fn add_member(&mut self, name: &str) {
        self.members.insert(name.to_owned(), Member::new());
    }

    /// Records that a process has started.
    pub fn on_start(&mut self, process: &str, raft_id: u64, log: Log) {
        if let Some(member) = self.members.get_mut(member_of(process)) {
            (member.storage, member.raft_id) = (StorageState::Log(log), raft_id);
        }
    }

    /// Records that a machine's disk was corrupted. The member may have lost any of its data, and
    /// may fail to start.
    pub fn on_corruption(&mut self, name: &str) {
        let raft_id = self.members.get(name).map_or(0, |member| member.raft_id);
        self.members.insert(
            name.to_owned(),
            Member { storage: StorageState::Corrupted, raft_id, ..Member::new() },
        );
    }

    /// Checks the log and snapshot that a dead process left on disk.
    pub fn on_crash(&mut self, name: &str, log: Log, snapshot: u64) {
        let (durable, start) = (log.durable_state(), log.first_index());
        let Some(member) = self.members.get_mut(name) else { return };
        if matches!(member.storage, StorageState::Corrupted) {
            return;
        }
        member.storage = StorageState::Log(log.clone());
        assert!(
            durable.vote >= member.vote,
            "{name} persisted vote {:?}, but its disk has {:?}",
            member.vote,
            durable.vote
        );
        assert!(
            durable.purged >= member.purged,
            "{name} purged up to {}, but its disk has {}",
            member.purged,
            durable.purged
        );
        assert!(
            snapshot >= member.snapshot,
            "{name} had a snapshot up to {}, but its disk has {snapshot}",
            member.snapshot
        );
        assert!(
            durable.purged <= snapshot,
            "{name} purged up to {}, beyond its snapshot at {snapshot}",
            durable.purged
        );
        member.snapshot = snapshot;
        self.check_no_committed_entry_lost(name);
        if let Some(entries) = log.entries(start) {
            self.check_log_matching(name, None, &entries);
        }
        self.counts.record("crashed disk checked");
    }

    /// Checks that a member has not lost any committed entry that it had persisted.
    fn check_no_committed_entry_lost(&self, name: &str) {
        let Some(member) = self.members.get(name) else { return };
        if let Some((at, _)) =
            member.committed_end.checked_sub(1).and_then(|index| self.committed.get(&index))
        {
            let log_state =
                |log: &Log| (log.durable_state(), log.first_index(), log.position(at.index));
            let log_state = if let StorageState::Log(log) = &member.storage {
                Some(log_state(log))
            } else {
                None
            };
            assert!(
                member.has_persisted(*at),
                "{name} lost committed entry {at:?} after persisting it: {log_state:?}"
            );
        }
    }

    /// Log matching: checks that each entry and its predecessor are the same in every log.
    fn check_log_matching(
        &mut self,
        process: &str,
        mut previous: Option<ObservedPosition>,
        entries: &[ObservedEntry],
    ) {
        for ObservedEntry { at, digest, voters } in entries {
            if let Some(voters) = voters {
                let leader = (at.term, at.leader);
                if let Some((after, holders)) = self.proposed.get(&leader)
                    && at.index > *after
                {
                    assert!(
                        voters.iter().all(|set| set.intersection(holders).count() * 2 > set.len()),
                        "entry {after} was committed on {holders:?}, not a quorum of {voters:?}"
                    );
                    self.proposed.remove(&leader);
                    self.counts.record("voters counted early");
                }
                self.memberships.insert((at.index, (at.term, at.leader)), voters.clone());
            }
            let prior = previous.filter(|b| b.index + 1 == at.index).map(|b| (b.term, b.leader));
            match self.entries.get_mut(at) {
                Some(known) => {
                    assert_eq!(
                        known.digest, *digest,
                        "{process} has a conflicting entry at {at:?}"
                    );
                    let same = known.previous_leader.is_none()
                        || prior.is_none()
                        || known.previous_leader == prior;
                    assert!(
                        same,
                        "on {process}, the entry before {at:?} is from leader {prior:?}, \
                         but other logs have {:?}",
                        known.previous_leader
                    );
                    known.previous_leader = known.previous_leader.or(prior);
                    self.counts.record("entry compared");
                }
                None => drop(
                    self.entries.insert(*at, Entry { digest: *digest, previous_leader: prior }),
                ),
            }
            previous = Some(*at);
        }
    }

    /// Returns whether the members that satisfy `agrees` form a majority of every voter set.
    fn has_quorum(&self, voters: &Voters, agrees: impl Fn(&Member) -> bool) -> bool {
        voters.iter().all(|set| {
            let voters = self.members.values().filter(|m| set.contains(&m.raft_id));
            voters.filter(|m| agrees(m)).count() * 2 > set.len()
        })
    }

    /// Returns whether a quorum has persisted an entry. The quorum may be from the membership in
    /// effect at that entry, or from a later membership that the leader proposed before the commit.
    fn is_on_quorum(&self, at: ObservedPosition) -> bool {
        let position = (at.index, (at.term, at.leader));
        let is_before = |(index, proposer): &(u64, LeaderId)| match self.committed.get(index) {
            Some((known, _)) => (known.term, known.leader) == *proposer,
            None => (*index, *proposer) == position,
        };
        let current =
            self.memberships.range(..=position).rev().find(|(change, _)| is_before(change));
        let later = self.memberships.range((at.index + 1, (0, 0))..);
        current
            .into_iter()
            .chain(later)
            .any(|(_, voters)| self.has_quorum(voters, |m| m.has_persisted(at)))
    }

    /// Returns whether a quorum of the next voter set may have persisted the entry.
    ///
    /// A leader uses the voters that it has proposed before the proposal reaches any disk. That is
    /// safe only if the old voters cannot elect a leader without the entry.
    /// [`RaftChecker::check_log_matching`] later checks the quorum, against the leader's next
    /// membership entry.
    fn is_on_proposed_quorum(&mut self, at: ObservedPosition) -> bool {
        // The next membership is proposed only after this one has been committed.
        if self.memberships.contains_key(&(at.index, (at.term, at.leader))) {
            return false;
        }
        // An earlier leader may have proposed the old membership.
        let is_committed = |(index, proposer): &(u64, LeaderId)| {
            self.committed
                .get(index)
                .is_some_and(|(known, _)| (known.term, known.leader) == *proposer)
        };
        let mut changes = self.memberships.range(..(at.index, (0, 0))).rev();
        let Some((_, old)) = changes.find(|(change, _)| is_committed(change)) else {
            return false;
        };
        let holders = self.members.values().filter(|m| m.has_persisted(at));
        let holders: BTreeSet<u64> = holders.map(|m| m.raft_id).collect();
        if old.iter().all(|set| set.difference(&holders).count() * 2 > set.len()) {
            return false;
        }
        self.proposed.insert((at.term, at.leader), (at.index, holders));
        true
    }

    /// Returns the voters at the time of a leader's election. They come from the last membership
    /// entry in the leader's log, ignoring the entries that this leader proposed itself.
    fn electorate(&self, leader: LeaderId, log: &Log) -> Option<&Voters> {
        let purged = |index: &u64| {
            self.committed.get(index).map(|(at, _)| *at).filter(|at| at.index < log.first_index())
        };
        let in_log = |(index, (term, proposer)): &(u64, LeaderId)| {
            let at = ObservedPosition { term: *term, leader: *proposer, index: *index };
            log.position(*index).or_else(|| purged(index)) == Some(at)
        };
        let mut changes = self.memberships.iter().rev();
        changes.find(|(at, _)| at.1 != leader && in_log(at)).map(|(_, voters)| voters)
    }

    /// Checks an entry that a process considers committed. The entry was committed by
    /// `latest_leader` or by an earlier leader.
    fn check_commit(&mut self, process: &str, at: ObservedPosition, latest_leader: LeaderId) {
        if let Some((known, _)) = self.committed.get(&at.index) {
            assert_eq!(*known, at, "{process} committed a conflicting entry");
            return self.counts.record("commit compared");
        }
        let persisted_on: Vec<String> = self
            .members
            .iter()
            .filter(|(_, m)| m.has_persisted(at))
            .map(|(name, _)| name.clone())
            .collect();
        assert!(
            self.is_on_quorum(at) || self.is_on_proposed_quorum(at),
            "{process} committed {at:?}, but only {persisted_on:?} persisted it, not a quorum"
        );
        for name in persisted_on {
            if let Some(member) =
                self.members.get_mut(&name).filter(|m| matches!(m.storage, StorageState::Log(_)))
            {
                member.committed_end = member.committed_end.max(at.index + 1);
            }
        }
        self.committed.insert(at.index, (at, latest_leader));
        self.counts.record("commit on quorum");
    }

    /// Returns the latest leader from which a member may have learned of commits.
    fn latest_known_leader(&self, name: &str) -> LeaderId {
        match self.members.get(name).map(|m| &m.storage) {
            Some(StorageState::Log(log)) => leader_id(log.durable_state().vote),
            _ => (u64::MAX, u64::MAX),
        }
    }

    /// Checks an entry that a process applies.
    fn check_apply(&mut self, process: &str, entry: &ObservedEntry) {
        let at = entry.at;
        let next = &mut self.last_seen.entry(process.to_owned()).or_default().next_to_apply;
        assert!(
            next.is_none_or(|next| next == at.index),
            "{process} applied {at:?}, expected index {next:?}"
        );
        *next = Some(at.index + 1);
        self.check_log_matching(process, None, std::slice::from_ref(entry));
        self.check_commit(process, at, self.latest_known_leader(member_of(process)));
    }

    /// Checks a snapshot that a process installs from the leader.
    fn check_install(&mut self, process: &str, at: ObservedPosition) {
        let next = &mut self.last_seen.entry(process.to_owned()).or_default().next_to_apply;
        assert!(
            next.is_none_or(|next| next <= at.index),
            "{process} installed a stale snapshot at {at:?}, expected index {next:?}"
        );
        *next = Some(at.index + 1);
        self.check_commit(process, at, self.latest_known_leader(member_of(process)));
        self.counts.record("snapshot installed");
    }

    /// Checks a process. `is_running` is false if the process is paused or has stopped.
    pub fn check_process(&mut self, process: &str, observed: &ObservedMember, is_running: bool) {
        let Some(Member { storage: StorageState::Log(log), .. }) =
            self.members.get(member_of(process))
        else {
            return;
        };
        let (log, mut last_seen) =
            (log.clone(), self.last_seen.remove(process).unwrap_or_default());
        let durable = log.durable_state();
        self.check_monotonicity(process, &last_seen.observed, observed, durable);
        self.check_no_committed_entry_lost(member_of(process));
        self.check_log_changes(process, &log, &mut last_seen);
        let start = log.first_index();
        let is_in_log = observed.applied <= start || log.position(observed.applied - 1).is_some();
        assert!(
            is_in_log,
            "{process} applied an entry that is not in its log, which starts at {start}: \
             {observed:?}"
        );
        // A paused or stopped process may have accepted the leader's entries without writing them
        // to its log yet. Its log then lacks them, or still has the entries that they replace.
        let committed = if is_running { observed.committed } else { observed.applied };
        last_seen.committed = last_seen.committed.max(start.min(committed));
        while last_seen.committed < committed
            && let Some(at) = log.position(last_seen.committed)
        {
            self.check_commit(process, at, leader_id(durable.vote.max(observed.vote)));
            last_seen.committed += 1;
        }
        let is_missing = is_running && last_seen.committed < observed.committed;
        assert!(
            !is_missing,
            "{process} committed entry {}, which is not in its log: {observed:?}",
            last_seen.committed
        );
        if observed.is_leader
            && durable.vote
                == (ObservedVote { node: observed.raft_id, elected: true, ..durable.vote })
        {
            self.check_leader(process, leader_id(durable.vote), &log, &mut last_seen);
        }
        // By log matching, a log that contains a committed entry contains all earlier ones.
        let known = self.committed.range(..durable.end).next_back().map(|(_, (at, _))| *at);
        if let (Some(at), Some(member)) = (known, self.members.get_mut(member_of(process))) {
            let end = if log.position(at.index) == Some(at) {
                at.index + 1
            } else {
                durable.end.min(committed)
            };
            member.committed_end = member.committed_end.max(end);
        }
        last_seen.observed = *observed;
        self.last_seen.insert(process.to_owned(), last_seen);
    }

    /// Checks that a process's term, vote and indexes never decrease, and that its vote is durable.
    /// Also checks that `purged <= snapshot <= applied <= committed <= end`.
    fn check_monotonicity(
        &mut self,
        process: &str,
        previous: &ObservedMember,
        observed: &ObservedMember,
        durable: ObservedDisk,
    ) {
        let indexes = [
            observed.purged,
            observed.snapshot,
            observed.applied,
            observed.committed,
            observed.end,
        ];
        assert!(
            indexes.is_sorted(),
            "purged, snapshot, applied, committed, end of {process} are {indexes:?}, \
             which is not in ascending order"
        );
        let before = [
            previous.term,
            previous.purged,
            previous.snapshot,
            previous.applied,
            previous.committed,
        ];
        let after = [
            observed.term,
            observed.purged,
            observed.snapshot,
            observed.applied,
            observed.committed,
        ];
        let regressed = before.iter().zip(&after).any(|(before, after)| after < before);
        assert!(
            !regressed,
            "term, purged, snapshot, applied, committed of {process} regressed \
             from {before:?} to {after:?}"
        );
        assert!(
            observed.vote >= previous.vote,
            "the vote of {process} regressed from {:?} to {:?}",
            previous.vote,
            observed.vote
        );
        assert!(
            observed.vote.term == 0 || observed.vote <= durable.vote,
            "{process} acts on vote {:?}, but has persisted only {:?}",
            observed.vote,
            durable.vote
        );
        let Some(member) = self.members.get_mut(member_of(process)) else { return };
        assert!(
            durable.vote >= member.vote,
            "the persisted vote of {process} regressed from {:?} to {:?}",
            member.vote,
            durable.vote
        );
        assert!(
            durable.purged >= member.purged,
            "the purge index of {process} regressed from {} to {}",
            member.purged,
            durable.purged
        );
        (member.vote, member.purged) = (durable.vote, durable.purged);
        member.snapshot = member.snapshot.max(observed.snapshot);
    }

    /// Checks the log's new entries, and that no truncated entry was committed.
    fn check_log_changes(&mut self, process: &str, log: &Log, last_seen: &mut LastProcessState) {
        let mut at = last_seen.last;
        while let Some(position) =
            at.filter(|p| p.index >= log.first_index() && log.position(p.index) != Some(*p))
        {
            let may_truncate =
                self.committed.get(&position.index).is_none_or(|(known, _)| *known != position);
            assert!(may_truncate, "{process} truncated committed entry {position:?}");
            let before = self.entries.get(&position).and_then(|entry| entry.previous_leader);
            at = before.map(|(term, leader)| ObservedPosition {
                term,
                leader,
                index: position.index - 1,
            });
        }
        let from = at.map_or(0, |p| p.index + 1).max(log.first_index());
        if let Some(entries) = log.entries(from) {
            self.check_log_matching(process, at, &entries);
            last_seen.last = entries.last().map(|entry| entry.at).or(at);
        }
    }

    /// Checks election safety and leader completeness for a process that is leader.
    fn check_leader(
        &mut self,
        process: &str,
        leader: LeaderId,
        log: &Log,
        last_seen: &mut LastProcessState,
    ) {
        let known = self.leaders.entry(leader).or_insert_with(|| process.to_owned());
        assert_eq!(known, process, "leader ID {leader:?} has two leaders");
        if last_seen.completeness_checked.0 != leader {
            last_seen.completeness_checked = (leader, 0);
            let vote = ObservedVote { term: leader.0, node: leader.1, elected: false };
            let voters: Vec<&String> = self
                .members
                .iter()
                .filter(|(_, m)| m.has_voted(vote))
                .map(|(name, _)| name)
                .collect();
            let electorate = self.electorate(leader, log);
            assert!(
                electorate.is_some_and(|all| self.has_quorum(all, |m| m.has_voted(vote))),
                "{process} is leader {leader:?} with votes from only {voters:?}, not a quorum"
            );
            self.counts.record("leader checked");
        }
        for (index, (at, latest_leader)) in
            self.committed.range(last_seen.completeness_checked.1.max(log.first_index())..)
        {
            // A stale leader may lack entries that a later leader committed.
            if *latest_leader <= leader {
                assert_eq!(
                    log.position(*index),
                    Some(*at),
                    "{process} is leader {leader:?} but lacks a committed entry"
                );
            }
            last_seen.completeness_checked.1 = index + 1;
        }
    }
}

/// Reports one process's applied entries and installed snapshots to the checker.
struct CheckerObserver {
    world: Weak<World>,
    process: String,
}

impl CheckerObserver {
    fn with_checker(&self, body: impl FnOnce(&mut RaftChecker)) {
        if let Some(world) = self.world.upgrade() {
            body(&mut world.raft.lock().unwrap());
        }
    }
}

impl MachineObserver for CheckerObserver {
    fn on_apply(&self, entry: &ObservedEntry) {
        self.with_checker(|raft| raft.check_apply(&self.process, entry));
    }
    fn on_install(&self, at: ObservedPosition) {
        self.with_checker(|raft| raft.check_install(&self.process, at));
    }
}

/// Returns an observer that reports a process's applied entries and installed snapshots to the
/// checker in `world`.
pub fn observer(world: &Arc<World>, process: &str) -> Arc<dyn MachineObserver> {
    Arc::new(CheckerObserver { world: Arc::downgrade(world), process: process.to_owned() })
}

/// Tests of the Raft checker. Each safety property is violated in a synthetic log, and the
/// checker must report the violation. Similar but valid histories must pass.
#[cfg(test)]
mod tests;
