//! Checks Raft's safety properties (I-15) throughout a simulation run. The checker has a global
//! view of all logs, votes and disks, including those of dead machines.
//!
//! - Election safety: each leader ID has at most one leader, with durable votes from a quorum.
//! - Log matching: entries with the same log ID are identical and have the same predecessor.
//! - Leader completeness: a leader's log contains every entry committed by earlier leaders.
//! - State machine safety: all members apply the same entry at each index, in order.
//! - Durability: a committed entry is on a quorum's disks and is never truncated. Persisted votes
//!   and snapshots never regress.
//!
//! The checker observes every entry before it is applied. It inspects each member periodically and
//! just before the member is killed, and reads the member's disk afterwards. Logs are read
//! incrementally.
//!
//! A leader ID is the pair of term and Raft ID, compared in that order. In openraft, a voter may
//! switch its vote within a term to a candidate with a higher Raft ID, whose leadership then acts
//! like a later term.
//!
//! A member is identified by its disk: a machine that restarts with an empty disk is a new member.
//! The voter sets are derived from the membership entries in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use super::counts::Counts;
use super::world::World;
use crate::consensus::{
    LogView, ObservedDisk, ObservedEntry, ObservedMember, ObservedPosition, ObservedVote, Witness,
};

/// A log under inspection: either a real member's log or a test fixture.
pub trait Entries: Send + Sync {
    /// Returns the state that is known to be durable.
    fn held(&self) -> ObservedDisk;
    /// Returns the entries starting at index `from`, or `None` if they cannot be read.
    fn entries(&self, from: u64) -> Option<Vec<ObservedEntry>>;
    fn place(&self, index: u64) -> Option<ObservedPosition>;
    /// Returns the index of the first entry.
    fn start(&self) -> u64;
}

impl Entries for LogView {
    fn held(&self) -> ObservedDisk {
        LogView::held(self)
    }
    fn entries(&self, from: u64) -> Option<Vec<ObservedEntry>> {
        LogView::entries(self, from)
    }
    fn place(&self, index: u64) -> Option<ObservedPosition> {
        LogView::place(self, index)
    }
    fn start(&self) -> u64 {
        LogView::start(self)
    }
}

pub type Log = Arc<dyn Entries>;

/// A leader ID: term and Raft ID.
type Leader = (u64, u64);

fn of(vote: ObservedVote) -> Leader {
    (vote.term, vote.node)
}

/// Voters by Raft ID: one set, or two during joint consensus.
type Voters = Vec<BTreeSet<u64>>;

/// Properties of an entry that must match in every log.
struct Entry {
    digest: u32,
    /// The leader that proposed the preceding entry.
    before: Option<Leader>,
}

/// Current state of a member's storage.
enum Now {
    /// The member has never been started.
    Nothing,
    /// The log of a running process, or the log that a dead process left on disk.
    Log(Log),
    /// The disk was corrupted, so the member may have lost any data.
    Damaged,
}

struct Member {
    now: Now,
    /// Raft ID, or 0 before the first start.
    number: u64,
    /// The last vote known to be durable. It never decreases, nor do `purged` and `snapshot`.
    vote: ObservedVote,
    purged: u64,
    snapshot: u64,
    /// One past the index of the last committed entry that the member has persisted.
    had: u64,
}

impl Member {
    fn new() -> Member {
        Member {
            now: Now::Nothing,
            number: 0,
            vote: ObservedVote::default(),
            purged: 0,
            snapshot: 0,
            had: 0,
        }
    }

    /// Returns whether the member has persisted an entry, in its log or in a snapshot. A corrupted
    /// member is assumed to have had it.
    fn has(&self, at: ObservedPosition) -> bool {
        match &self.now {
            Now::Nothing => false,
            Now::Damaged => true,
            Now::Log(log) => {
                // Entries before the log's start are covered by a snapshot. If the purge failed,
                // they are also still in the log.
                at.index < log.start()
                    || (at.index < log.held().end && log.place(at.index) == Some(at))
            }
        }
    }

    fn has_voted(&self, vote: ObservedVote) -> bool {
        match &self.now {
            Now::Nothing => false,
            Now::Damaged => true,
            Now::Log(log) => log.held().vote >= vote,
        }
    }
}

/// A process's state at the previous check.
#[derive(Default)]
struct Shown {
    sight: ObservedMember,
    /// Last entry of the process's log.
    last: Option<ObservedPosition>,
    /// Index of the entry that the process must apply next.
    next: Option<u64>,
    /// The process's commits have been checked up to this index.
    committed: u64,
    /// The process's leader ID, and the index up to which leader completeness has been checked.
    complete: (Leader, u64),
}

/// Checks Raft's safety properties for one simulation run.
pub struct Raft {
    counts: Counts,
    members: BTreeMap<String, Member>,
    entries: BTreeMap<ObservedPosition, Entry>,
    /// Committed entries by index, each with the latest leader that may have committed it.
    committed: BTreeMap<u64, (ObservedPosition, Leader)>,
    /// The voters of each membership entry, keyed by the entry's index and leader.
    changes: BTreeMap<(u64, Leader), Voters>,
    /// Voter sets that a leader used for a commit before their membership entry reached any disk,
    /// with the index of that commit.
    proposed: BTreeMap<Leader, (u64, Voters)>,
    leaders: BTreeMap<Leader, String>,
    shown: BTreeMap<String, Shown>,
}

/// Maps a process name to its member name: `a#3` to `a`, and `a.2#1` to `a.2`.
fn member(who: &str) -> &str {
    who.split('#').next().unwrap_or(who)
}

impl Raft {
    pub fn new(names: impl IntoIterator<Item = String>, counts: Counts) -> Raft {
        let members = names.into_iter().map(|name| (name, Member::new())).collect();
        let (entries, committed, changes, proposed, leaders, shown) = Default::default();
        Raft { counts, members, entries, committed, changes, proposed, leaders, shown }
    }

    /// Adds a member with an empty disk.
    pub fn adds(&mut self, host: &str) {
        self.members.insert(host.to_owned(), Member::new());
    }

    /// Records that a process has started. `number` is its Raft ID.
    pub fn rises(&mut self, who: &str, number: u64, log: Log) {
        if let Some(member) = self.members.get_mut(member(who)) {
            (member.now, member.number) = (Now::Log(log), number);
        }
    }

    /// Records that a machine's disk was corrupted. It may have lost any data, and may fail to
    /// start.
    pub fn damaged(&mut self, host: &str) {
        let number = self.members.get(host).map_or(0, |member| member.number);
        self.members.insert(host.to_owned(), Member { now: Now::Damaged, number, ..Member::new() });
    }

    /// Checks the log and snapshot that a dead process left on disk.
    pub fn falls(&mut self, host: &str, log: Log, snapshot: u64) {
        let (held, start) = (log.held(), log.start());
        let Some(member) = self.members.get_mut(host) else { return };
        if matches!(member.now, Now::Damaged) {
            return;
        }
        member.now = Now::Log(log.clone());
        assert!(
            held.vote >= member.vote,
            "I-15: {host} persisted vote {:?}, but its disk has {:?}",
            member.vote,
            held.vote
        );
        assert!(
            held.purged >= member.purged,
            "I-15: {host} purged up to {}, but its disk has {}",
            member.purged,
            held.purged
        );
        assert!(
            snapshot >= member.snapshot,
            "I-15: {host} had a snapshot up to {}, but its disk has {snapshot}",
            member.snapshot
        );
        assert!(
            held.purged <= snapshot,
            "I-15: {host} purged up to {}, beyond its snapshot at {snapshot}",
            held.purged
        );
        self.keeps(host);
        if let Some(entries) = log.entries(start) {
            self.learn(host, None, &entries);
        }
        self.counts.done("crashed disk checked");
    }

    /// Checks that a member has not lost any committed entry that it had persisted.
    fn keeps(&self, host: &str) {
        let Some(member) = self.members.get(host) else { return };
        if let Some((at, _)) =
            member.had.checked_sub(1).and_then(|index| self.committed.get(&index))
        {
            let there = |log: &Log| (log.held(), log.start(), log.place(at.index));
            let there = if let Now::Log(log) = &member.now { Some(there(log)) } else { None };
            assert!(
                member.has(*at),
                "I-15: {host} lost committed entry {at:?} after persisting it: {there:?}"
            );
        }
    }

    /// Log matching: checks that each entry and its predecessor are the same in every log.
    fn learn(
        &mut self,
        who: &str,
        mut before: Option<ObservedPosition>,
        entries: &[ObservedEntry],
    ) {
        for ObservedEntry { at, digest, voters } in entries {
            if let Some(voters) = voters {
                let leader = (at.term, at.leader);
                if let Some((after, next)) = self.proposed.get(&leader)
                    && at.index > *after
                {
                    assert_eq!(voters, next, "I-15: {who} has unexpected voters");
                    self.proposed.remove(&leader);
                    self.counts.done("voters counted early");
                }
                self.changes.insert((at.index, (at.term, at.leader)), voters.clone());
            }
            let prior = before.filter(|b| b.index + 1 == at.index).map(|b| (b.term, b.leader));
            match self.entries.get_mut(at) {
                Some(known) => {
                    assert_eq!(
                        known.digest, *digest,
                        "I-15: {who} has a conflicting entry at {at:?}"
                    );
                    let same = known.before.is_none() || prior.is_none() || known.before == prior;
                    assert!(
                        same,
                        "I-15: on {who}, the entry before {at:?} is from leader {prior:?}, \
                         but other logs have {:?}",
                        known.before
                    );
                    known.before = known.before.or(prior);
                    self.counts.done("entry compared");
                }
                None => drop(self.entries.insert(*at, Entry { digest: *digest, before: prior })),
            }
            before = Some(*at);
        }
    }

    /// Returns whether the members that satisfy `agrees` form a majority of every voter set.
    fn decides(&self, voters: &Voters, agrees: impl Fn(&Member) -> bool) -> bool {
        voters.iter().all(|set| {
            let voters = self.members.values().filter(|m| set.contains(&m.number));
            voters.filter(|m| agrees(m)).count() * 2 > set.len()
        })
    }

    /// Returns whether a quorum has persisted an entry. The quorum may be from the membership in
    /// effect at that entry, or from a later one that the leader proposed before the commit.
    fn is_on_a_majority(&self, at: ObservedPosition) -> bool {
        let place = (at.index, (at.term, at.leader));
        let is_before = |(index, by): &(u64, Leader)| match self.committed.get(index) {
            Some((known, _)) => (known.term, known.leader) == *by,
            None => (*index, *by) == place,
        };
        let present = self.changes.range(..=place).rev().find(|(change, _)| is_before(change));
        let later = self.changes.range((at.index + 1, (0, 0))..);
        present.into_iter().chain(later).any(|(_, voters)| self.decides(voters, |m| m.has(at)))
    }

    /// Returns whether the entry is on a quorum of a membership that the leader may have proposed
    /// but that is not on any disk yet: the new voter set of a committed joint configuration.
    /// [`Raft::learn`] checks that the leader's next membership entry contains exactly that set.
    fn is_on_the_next_majority(&mut self, at: ObservedPosition) -> bool {
        let leader = (at.term, at.leader);
        // An earlier leader may have proposed the joint configuration and failed before leaving it.
        let is_committed = |(index, by): &(u64, Leader)| {
            self.committed.get(index).is_some_and(|(known, _)| (known.term, known.leader) == *by)
        };
        let mut changes = self.changes.range(..(at.index, (0, 0))).rev();
        let Some((_, joint)) = changes.find(|(change, _)| is_committed(change)) else {
            return false;
        };
        let [_, next] = &joint[..] else { return false };
        let next = vec![next.clone()];
        let decides = self.decides(&next, |m| m.has(at));
        if decides {
            self.proposed.insert(leader, (at.index, next));
        }
        decides
    }

    /// Returns the voters that elected a leader: those of the last membership entry in its log that
    /// another leader proposed.
    fn electorate(&self, leader: Leader, log: &Log) -> Option<&Voters> {
        let purged = |index: &u64| {
            self.committed.get(index).map(|(at, _)| *at).filter(|at| at.index < log.start())
        };
        let in_log = |(index, (term, by)): &(u64, Leader)| {
            let at = ObservedPosition { term: *term, leader: *by, index: *index };
            log.place(*index).or_else(|| purged(index)) == Some(at)
        };
        let mut changes = self.changes.iter().rev();
        changes.find(|(at, _)| at.1 != leader && in_log(at)).map(|(_, voters)| voters)
    }

    /// Checks an entry that a process considers committed. `by` is the latest leader that may have
    /// committed it.
    fn commit(&mut self, who: &str, at: ObservedPosition, by: Leader) {
        if let Some((known, _)) = self.committed.get(&at.index) {
            assert_eq!(*known, at, "I-15: {who} committed a conflicting entry");
            return self.counts.done("commit compared");
        }
        let having: Vec<String> =
            self.members.iter().filter(|(_, m)| m.has(at)).map(|(name, _)| name.clone()).collect();
        assert!(
            self.is_on_a_majority(at) || self.is_on_the_next_majority(at),
            "I-15: {who} committed {at:?}, but only {having:?} persisted it"
        );
        for name in having {
            if let Some(member) =
                self.members.get_mut(&name).filter(|m| matches!(m.now, Now::Log(_)))
            {
                member.had = member.had.max(at.index + 1);
            }
        }
        self.committed.insert(at.index, (at, by));
        self.counts.done("commit on quorum");
    }

    /// Returns the latest leader from which a member may have learned of commits.
    fn heard(&self, host: &str) -> Leader {
        match self.members.get(host).map(|m| &m.now) {
            Some(Now::Log(log)) => of(log.held().vote),
            _ => (u64::MAX, u64::MAX),
        }
    }

    /// Checks an entry that a process applies.
    fn applies(&mut self, who: &str, entry: &ObservedEntry) {
        let at = entry.at;
        let next = &mut self.shown.entry(who.to_owned()).or_default().next;
        assert!(
            next.is_none_or(|next| next == at.index),
            "I-15: {who} applied {at:?}, expected index {next:?}"
        );
        *next = Some(at.index + 1);
        self.learn(who, None, std::slice::from_ref(entry));
        self.commit(who, at, self.heard(member(who)));
    }

    /// Checks a snapshot that a process installs from the leader.
    fn installs(&mut self, who: &str, at: ObservedPosition) {
        let next = &mut self.shown.entry(who.to_owned()).or_default().next;
        assert!(
            next.is_none_or(|next| next <= at.index),
            "I-15: {who} installed a stale snapshot at {at:?}, expected index {next:?}"
        );
        *next = Some(at.index + 1);
        self.commit(who, at, self.heard(member(who)));
        self.counts.done("snapshot installed");
    }

    /// Checks a process. `works` is false if the process is paused or has stopped.
    pub fn look(&mut self, who: &str, s: &ObservedMember, works: bool) {
        let Some(Member { now: Now::Log(log), .. }) = self.members.get(member(who)) else {
            return;
        };
        let (log, mut shown) = (log.clone(), self.shown.remove(who).unwrap_or_default());
        let held = log.held();
        self.forward(who, &shown.sight, s, held);
        self.keeps(member(who));
        self.follow(who, &log, &mut shown);
        let start = log.start();
        let there = s.applied <= start || log.place(s.applied - 1).is_some();
        assert!(
            there,
            "I-15: {who} applied an entry that is not in its log, which starts at {start}: \
             {s:?}"
        );
        shown.committed = shown.committed.max(start.min(s.committed));
        // A paused or stopped process may have accepted the leader's entries without writing them
        // to its log yet.
        while shown.committed < s.committed
            && let Some(at) = log.place(shown.committed)
        {
            self.commit(who, at, of(held.vote.max(s.vote)));
            shown.committed += 1;
        }
        let lacking = works && shown.committed < s.committed;
        assert!(
            !lacking,
            "I-15: {who} committed entry {}, which is not in its log: {s:?}",
            shown.committed
        );
        if s.leads && held.vote == (ObservedVote { node: s.number, won: true, ..held.vote }) {
            self.leads(who, of(held.vote), &log, &mut shown);
        }
        // By log matching, a log that contains a committed entry contains all earlier ones.
        let known = self.committed.range(..held.end).next_back().map(|(_, (at, _))| *at);
        if let (Some(at), Some(member)) = (known, self.members.get_mut(member(who))) {
            let end = if log.place(at.index) == Some(at) {
                at.index + 1
            } else {
                held.end.min(s.committed)
            };
            member.had = member.had.max(end);
        }
        shown.sight = *s;
        self.shown.insert(who.to_owned(), shown);
    }

    /// Checks that a process's term, vote and indexes are monotonic, that its indexes are ordered
    /// correctly, and that its vote is durable.
    fn forward(&mut self, who: &str, was: &ObservedMember, s: &ObservedMember, held: ObservedDisk) {
        let order = [s.purged, s.snapshot, s.applied, s.committed, s.end];
        assert!(
            order.is_sorted(),
            "I-15: purged, snapshot, applied, committed, end of {who} are {order:?}"
        );
        let before = [was.term, was.purged, was.snapshot, was.applied, was.committed];
        let after = [s.term, s.purged, s.snapshot, s.applied, s.committed];
        let back = before.iter().zip(&after).any(|(before, after)| after < before);
        assert!(
            !back,
            "I-15: term, purged, snapshot, applied, committed of {who} regressed \
             from {before:?} to {after:?}"
        );
        assert!(
            s.vote >= was.vote,
            "I-15: the vote of {who} regressed from {:?} to {:?}",
            was.vote,
            s.vote
        );
        assert!(
            s.vote.term == 0 || s.vote <= held.vote,
            "I-15: {who} acts on vote {:?}, but has persisted only {:?}",
            s.vote,
            held.vote
        );
        let Some(member) = self.members.get_mut(member(who)) else { return };
        assert!(
            held.vote >= member.vote,
            "I-15: the persisted vote of {who} regressed from {:?} to {:?}",
            member.vote,
            held.vote
        );
        assert!(
            held.purged >= member.purged,
            "I-15: the purge index of {who} regressed from {} to {}",
            member.purged,
            held.purged
        );
        (member.vote, member.purged) = (held.vote, held.purged);
        member.snapshot = member.snapshot.max(s.snapshot);
    }

    /// Checks the log's new entries, and that no truncated entry was committed.
    fn follow(&mut self, who: &str, log: &Log, shown: &mut Shown) {
        let mut at = shown.last;
        while let Some(place) =
            at.filter(|p| p.index >= log.start() && log.place(p.index) != Some(*p))
        {
            let kept = self.committed.get(&place.index).is_none_or(|(known, _)| *known != place);
            assert!(kept, "I-15: {who} truncated committed entry {place:?}");
            let before = self.entries.get(&place).and_then(|entry| entry.before);
            at = before.map(|(term, leader)| ObservedPosition {
                term,
                leader,
                index: place.index - 1,
            });
        }
        let from = at.map_or(0, |p| p.index + 1).max(log.start());
        if let Some(entries) = log.entries(from) {
            self.learn(who, at, &entries);
            shown.last = entries.last().map(|entry| entry.at).or(at);
        }
    }

    /// Checks election safety and leader completeness for a process that is leader.
    fn leads(&mut self, who: &str, leader: Leader, log: &Log, shown: &mut Shown) {
        let known = self.leaders.entry(leader).or_insert_with(|| who.to_owned());
        assert_eq!(known, who, "I-15, I-20: leader ID {leader:?} has two leaders");
        if shown.complete.0 != leader {
            shown.complete = (leader, 0);
            let vote = ObservedVote { term: leader.0, node: leader.1, won: false };
            let voters: Vec<&String> = self
                .members
                .iter()
                .filter(|(_, m)| m.has_voted(vote))
                .map(|(name, _)| name)
                .collect();
            let electorate = self.electorate(leader, log);
            assert!(
                electorate.is_some_and(|all| self.decides(all, |m| m.has_voted(vote))),
                "I-15: {who} is leader {leader:?} with votes from only {voters:?}"
            );
            self.counts.done("leader checked");
        }
        for (index, (at, by)) in self.committed.range(shown.complete.1.max(log.start())..) {
            // A stale leader may lack entries that a later leader committed.
            if *by <= leader {
                assert_eq!(
                    log.place(*index),
                    Some(*at),
                    "I-15: {who} is leader {leader:?} but lacks a committed entry"
                );
            }
            shown.complete.1 = index + 1;
        }
    }
}

/// Reports one process's applied entries and installed snapshots to the checker.
struct Here {
    world: Weak<World>,
    who: String,
}

impl Here {
    fn judge(&self, body: impl FnOnce(&mut Raft)) {
        if let Some(world) = self.world.upgrade() {
            body(&mut world.raft.lock().unwrap());
        }
    }
}

impl Witness for Here {
    fn applies(&self, entry: &ObservedEntry) {
        self.judge(|raft| raft.applies(&self.who, entry));
    }
    fn installs(&self, at: ObservedPosition) {
        self.judge(|raft| raft.installs(&self.who, at));
    }
}

/// Returns an observer that reports process `who`'s applied entries and installed snapshots to the
/// checker in `world`.
pub fn witness(world: &Arc<World>, who: &str) -> Arc<dyn Witness> {
    Arc::new(Here { world: Arc::downgrade(world), who: who.to_owned() })
}

#[path = "raft_test.rs"]
mod tests;
