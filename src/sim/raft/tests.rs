//! Feeds the checker valid and invalid histories.

use std::collections::BTreeMap;
use std::sync::Mutex;

use super::*;

/// A synthetic log.
#[derive(Default)]
struct FakeLog {
    log: Mutex<BTreeMap<u64, ObservedEntry>>,
    vote: Mutex<ObservedVote>,
    start: Mutex<u64>,
    /// One past the index of the last synced entry, or `None` if all entries are synced.
    synced: Mutex<Option<u64>>,
}

/// Builds an entry whose leader has the Raft ID (numeric member ID) `term % 3`. The entry at
/// index 0 makes `a`, `b` and `c` the voters.
fn entry(term: u64, index: u64, digest: u32) -> ObservedEntry {
    let at = ObservedPosition { term, leader: term % 3, index };
    ObservedEntry { at, digest, voters: (index == 0).then(|| vec![BTreeSet::from([0, 1, 2])]) }
}

impl FakeLog {
    fn put(&self, term: u64, range: std::ops::Range<u64>) {
        for index in range {
            self.log.lock().unwrap().insert(index, entry(term, index, index as u32));
        }
    }

    /// Appends a membership entry.
    fn append_membership(&self, term: u64, voters: &[&[u64]]) {
        let index = self.durable_state().end;
        let voters = voters.iter().map(|set| set.iter().copied().collect()).collect();
        let change = ObservedEntry { voters: Some(voters), ..entry(term, index, index as u32) };
        self.log.lock().unwrap().insert(index, change);
    }

    fn truncate(&self, end: u64) {
        self.log.lock().unwrap().retain(|index, _| *index < end);
    }

    fn set_vote(&self, term: u64) {
        *self.vote.lock().unwrap() = ObservedVote { term, node: term % 3, elected: true };
    }

    fn purge(&self, end: u64) {
        *self.start.lock().unwrap() = end;
        self.log.lock().unwrap().retain(|index, _| *index >= end);
    }
}

impl InspectedLog for FakeLog {
    fn durable_state(&self) -> ObservedDisk {
        let (vote, start) = (*self.vote.lock().unwrap(), self.first_index());
        let end = self.log.lock().unwrap().keys().next_back().map_or(start, |last| last + 1);
        ObservedDisk { vote, purged: start, end: self.synced.lock().unwrap().unwrap_or(end) }
    }
    fn entries(&self, from: u64) -> Option<Vec<ObservedEntry>> {
        Some(self.log.lock().unwrap().range(from..).map(|(_, entry)| entry.clone()).collect())
    }
    fn position(&self, index: u64) -> Option<ObservedPosition> {
        self.log.lock().unwrap().get(&index).map(|entry| entry.at)
    }
    fn first_index(&self) -> u64 {
        *self.start.lock().unwrap()
    }
}

/// A cluster with the members `a`, `b` and `c`. Each log has ten entries, of which six are
/// committed. `b` (Raft ID 1) is the leader of term 1.
struct RaftFixture {
    raft: RaftChecker,
    logs: [Arc<FakeLog>; 3],
    observed: [ObservedMember; 3],
}

const NAMES: [&str; 3] = ["a", "b", "c"];

impl RaftFixture {
    fn new() -> RaftFixture {
        let raft = RaftChecker::new(NAMES.map(str::to_owned), Counts::default());
        let mut fixture =
            RaftFixture { raft, logs: Default::default(), observed: Default::default() };
        for (i, log) in fixture.logs.iter().enumerate() {
            log.put(0, 0..1);
            log.put(1, 1..10);
            log.set_vote(1);
            let member = &mut fixture.observed[i];
            (member.raft_id, member.term, member.vote, member.is_leader) =
                (i as u64, 1, *log.vote.lock().unwrap(), i == 1);
            (member.applied, member.committed, member.end) = (5, 6, 10);
            fixture.raft.on_start(&format!("{}#1", NAMES[i]), i as u64, log.clone());
        }
        fixture.check_all();
        fixture
    }

    fn check_all(&mut self) {
        for (i, name) in NAMES.iter().enumerate() {
            self.raft.check_process(&format!("{name}#1"), &self.observed[i], true);
        }
    }

    fn crash(&mut self, i: usize, snapshot: u64) {
        self.raft.on_crash(NAMES[i], self.logs[i].clone(), snapshot);
    }

    /// Makes `c` (Raft ID 2) the leader of the next term.
    fn elect_next_leader(&mut self) {
        for (log, member) in self.logs.iter().zip(&mut self.observed) {
            log.set_vote(2);
            (member.term, member.vote, member.is_leader) =
                (2, *log.vote.lock().unwrap(), member.raft_id == 2);
        }
    }
}

#[test]
fn valid_history_passes() {
    let mut fixture = RaftFixture::new();
    // Only `b` has entries 10 and 11, and the next leader overwrites those entries.
    fixture.logs[1].put(1, 10..12);
    fixture.observed[1].end = 12;
    fixture.check_all();
    fixture.elect_next_leader();
    fixture.logs[2].put(2, 10..11);
    fixture.check_all();
    fixture.logs[1].truncate(10);
    fixture.logs.iter().for_each(|log| log.put(2, 10..11));
    for member in &mut fixture.observed {
        (member.applied, member.committed, member.end) = (10, 11, 11);
    }
    fixture.check_all();
    // One machine dies with its log fully synced. Another takes a snapshot and purges its log.
    fixture.crash(0, 0);
    fixture.logs[2].purge(4);
    (fixture.observed[2].snapshot, fixture.observed[2].purged) = (8, 4);
    fixture.check_all();
    fixture.crash(2, 8);
    let count = |result| fixture.raft.counts.result_count(result);
    assert_eq!(
        (count("leader checked"), count("commit on quorum"), count("crashed disk checked")),
        (2, 11, 2)
    );
    assert!(count("entry compared") >= 20 && count("commit compared") >= 20);
}

#[test]
fn corrupted_disk_may_lose_data() {
    let mut fixture = RaftFixture::new();
    fixture.raft.on_corruption("a");
    let empty = Arc::new(FakeLog::default());
    fixture.raft.on_crash("a", empty.clone(), 0);
    fixture.raft.on_start("a#2", 0, empty);
    fixture.raft.check_process("a#2", &ObservedMember::default(), true);
}

#[test]
#[should_panic(expected = "leader ID (1, 1) has two leaders")]
fn detects_two_leaders() {
    let mut fixture = RaftFixture::new();
    fixture.raft.on_start("b#2", 1, fixture.logs[1].clone());
    fixture.raft.check_process("b#2", &fixture.observed[1], true);
}

#[test]
#[should_panic(expected = "c#1 is leader (2, 2) with votes from only [\"c\"]")]
fn detects_leader_without_quorum() {
    let mut fixture = RaftFixture::new();
    fixture.elect_next_leader();
    fixture.logs[0].set_vote(1);
    fixture.logs[1].set_vote(1);
    fixture.raft.check_process("c#1", &fixture.observed[2], true);
}

#[test]
#[should_panic(expected = "b#1 has a conflicting entry at \
                ObservedPosition { term: 1, leader: 1, index: 10 }")]
fn detects_mismatched_entry() {
    let mut fixture = RaftFixture::new();
    fixture.logs[0].put(1, 10..11);
    fixture.logs[1].log.lock().unwrap().insert(10, entry(1, 10, 77));
    fixture.check_all();
}

#[test]
#[should_panic(expected = "on b#1, the entry before ObservedPosition { term: 3, leader: 0, \
                index: 11 } is from leader Some((1, 1))")]
fn detects_mismatched_predecessor() {
    let mut fixture = RaftFixture::new();
    fixture.logs[0].put(2, 10..11);
    fixture.logs[1].put(1, 10..11);
    fixture.logs[0].put(3, 11..12);
    fixture.logs[1].put(3, 11..12);
    fixture.check_all();
}

#[test]
#[should_panic(expected = "c#1 is leader (2, 2) but lacks a committed entry")]
fn detects_leader_missing_committed_entry() {
    let mut fixture = RaftFixture::new();
    fixture.elect_next_leader();
    fixture.logs[2].truncate(5);
    // Make the checker forget that `c` had entry 5. Otherwise the check for lost entries would
    // fail before the check under test.
    for member in fixture.raft.members.values_mut() {
        member.committed_end = 0;
    }
    fixture.raft.last_seen.clear();
    fixture.observed[2].committed = 5;
    fixture.raft.check_process("c#1", &fixture.observed[2], true);
}

#[test]
#[should_panic(expected = "a#1 committed a conflicting entry")]
fn detects_conflicting_commits() {
    let mut fixture = RaftFixture::new();
    fixture.logs[0].put(2, 6..7);
    (fixture.observed[0].committed, fixture.observed[1].committed) = (7, 7);
    fixture.raft.check_process("b#1", &fixture.observed[1], true);
    fixture.raft.check_process("a#1", &fixture.observed[0], true);
}

/// A power cut has stopped `a` after it accepted the leader's entry, and before it replaced its
/// own.
#[test]
fn stopped_process_with_a_conflicting_tail_passes() {
    let mut fixture = RaftFixture::new();
    fixture.logs[0].put(1, 10..11);
    fixture.logs[1..].iter().for_each(|log| log.put(2, 10..11));
    for member in &mut fixture.observed {
        (member.committed, member.end) = (11, 11);
    }
    fixture.raft.check_process("b#1", &fixture.observed[1], true);
    fixture.raft.check_process("a#1", &fixture.observed[0], false);
    fixture.crash(0, 0);
}

#[test]
#[should_panic(
    expected = "a lost committed entry ObservedPosition { term: 1, leader: 1, index: 5 }"
)]
fn detects_overwritten_committed_entry() {
    let mut fixture = RaftFixture::new();
    fixture.logs[0].put(2, 5..6);
    fixture.check_all();
}

#[test]
#[should_panic(expected = "a#1 truncated committed entry \
                ObservedPosition { term: 1, leader: 1, index: 7 }")]
fn detects_truncated_committed_entry() {
    let mut fixture = RaftFixture::new();
    // Commit entry 7 without letting the checker inspect `a`.
    for i in [1, 2] {
        fixture.observed[i].committed = 8;
        fixture.raft.check_process(&format!("{}#1", NAMES[i]), &fixture.observed[i], true);
    }
    fixture.raft.members.values_mut().for_each(|member| member.committed_end = 0);
    fixture.logs[0].truncate(7);
    fixture.check_all();
}

#[test]
#[should_panic(expected = "b#1 committed ObservedPosition { term: 1, leader: 1, index: 10 }, \
                but only [\"b\"] persisted it")]
fn detects_commit_without_quorum() {
    let mut fixture = RaftFixture::new();
    fixture.logs[1].put(1, 10..11);
    // An unsynced entry does not count towards the quorum.
    fixture.logs[0].put(1, 10..11);
    *fixture.logs[0].synced.lock().unwrap() = Some(10);
    (fixture.observed[1].committed, fixture.observed[1].end) = (11, 11);
    fixture.raft.check_process("b#1", &fixture.observed[1], true);
}

#[test]
#[should_panic(expected = "b#1 committed ObservedPosition { term: 1, leader: 1, index: 10 }, \
                but only [\"b\"] persisted it")]
fn detects_apply_without_quorum() {
    let mut fixture = RaftFixture::new();
    fixture.logs[1].put(1, 10..11);
    fixture.raft.check_apply("b#1", &entry(1, 10, 10));
}

#[test]
#[should_panic(expected = "but only [\"a\", \"b\"] persisted it")]
fn detects_commit_without_joint_quorum() {
    let mut fixture = RaftFixture::new();
    // A joint configuration replaces `b` and `c` with members that have empty logs.
    for log in &fixture.logs[..2] {
        log.append_membership(1, &[&[0, 1, 2], &[0, 3, 4]]);
    }
    (fixture.observed[1].committed, fixture.observed[1].end) = (11, 11);
    fixture.raft.check_process("b#1", &fixture.observed[1], true);
}

/// With the voters `b` and `c`, commits an entry that `c` lacks. Only then does the leader's
/// next membership reach a disk.
fn commit_ahead_of_membership(voters: &[u64]) {
    let mut fixture = RaftFixture::new();
    fixture.logs.iter().for_each(|log| log.append_membership(1, &[&[1, 2]]));
    fixture.logs[..2].iter().for_each(|log| log.put(1, 11..12));
    (fixture.observed[1].committed, fixture.observed[1].end) = (12, 12);
    fixture.check_all();
    fixture.logs[1].append_membership(1, &[voters]);
    fixture.observed[1].end = 13;
    fixture.check_all();
}

#[test]
fn commit_by_a_voter_that_is_being_added_passes() {
    commit_ahead_of_membership(&[0, 1, 2]);
}

#[test]
#[should_panic(expected = "entry 11 was committed on {0, 1}, not a quorum of [{1, 2}]")]
fn detects_commit_by_a_learner() {
    commit_ahead_of_membership(&[1, 2]);
}

#[test]
#[should_panic(expected = "c#1 is leader (2, 2) with votes from only [\"a\", \"b\", \"c\"]")]
fn detects_leader_without_quorum_of_current_voters() {
    let mut fixture = RaftFixture::new();
    fixture.logs.iter().for_each(|log| log.append_membership(1, &[&[2, 3, 4]]));
    fixture.elect_next_leader();
    fixture.raft.check_process("c#1", &fixture.observed[2], true);
}

#[test]
fn membership_changes_pass() {
    let mut fixture = RaftFixture::new();
    let changes: [&[&[u64]]; 2] = [&[&[0, 1, 2], &[1, 2]], &[&[1, 2]]];
    for voters in changes {
        fixture.logs.iter().for_each(|log| log.append_membership(1, voters));
        for member in &mut fixture.observed {
            (member.committed, member.end) = (member.committed.max(10) + 1, member.end + 1);
        }
        fixture.check_all();
    }
    // `a` is no longer a voter, so its vote and disk are not needed.
    fixture.elect_next_leader();
    fixture.logs[0].set_vote(1);
    (fixture.observed[0].term, fixture.observed[0].vote) =
        (1, *fixture.logs[0].vote.lock().unwrap());
    fixture.logs[1..].iter().for_each(|log| log.put(2, 12..13));
    (fixture.observed[2].committed, fixture.observed[2].end) = (13, 13);
    fixture.check_all();
    assert_eq!(fixture.raft.counts.result_count("leader checked"), 2);
}

#[test]
#[should_panic(expected = "b#1 has a conflicting entry")]
fn detects_applied_entry_differing_from_log() {
    let mut fixture = RaftFixture::new();
    fixture.raft.check_apply("b#1", &entry(1, 3, 77));
}

#[test]
#[should_panic(expected = "b#1 applied ObservedPosition { term: 1, leader: 1, index: 3 }, \
                expected index Some(2)")]
fn detects_out_of_order_apply() {
    let mut fixture = RaftFixture::new();
    for index in [0, 1, 3] {
        fixture.raft.check_apply("b#1", &entry(index.min(1), index, index as u32));
    }
}

#[test]
#[should_panic(expected = "b#1 installed a stale snapshot")]
fn detects_stale_snapshot_install() {
    let mut fixture = RaftFixture::new();
    (0..4).for_each(|index| {
        fixture.raft.check_apply("b#1", &entry(index.min(1), index, index as u32))
    });
    fixture.raft.check_install("b#1", ObservedPosition { term: 1, leader: 1, index: 2 });
}

#[test]
#[should_panic(expected = "c#1 applied an entry that is not in its log")]
fn detects_applied_entry_missing_from_log() {
    let mut fixture = RaftFixture::new();
    (fixture.observed[2].applied, fixture.observed[2].committed, fixture.observed[2].end) =
        (11, 11, 11);
    fixture.check_all();
}

#[test]
#[should_panic(expected = "c#1 committed entry 10, which is not in its log")]
fn detects_committed_entry_missing_from_log() {
    let mut fixture = RaftFixture::new();
    (fixture.observed[2].committed, fixture.observed[2].end) = (11, 11);
    // A paused process may not have written the entry yet.
    fixture.raft.check_process("c#1", &fixture.observed[2], false);
    fixture.check_all();
}

#[test]
#[should_panic(expected = "purged, snapshot, applied, committed, end of a#1 are [0, 0, 7, 6, 10]")]
fn detects_misordered_indexes() {
    let mut fixture = RaftFixture::new();
    fixture.observed[0].applied = 7;
    fixture.check_all();
}

#[test]
#[should_panic(expected = "a purged up to 4, beyond its snapshot at 3")]
fn detects_purge_beyond_snapshot() {
    let mut fixture = RaftFixture::new();
    fixture.logs[0].purge(4);
    fixture.crash(0, 3);
}

#[test]
#[should_panic(expected = "of a#1 regressed from [1, 0, 0, 5, 6] to [1, 0, 0, 5, 5]")]
fn detects_commit_index_regression() {
    let mut fixture = RaftFixture::new();
    fixture.observed[0].committed = 5;
    fixture.check_all();
}

#[test]
#[should_panic(expected = "of a#1 regressed from [1, 0, 0, 5, 6] to [0, 0, 0, 5, 6]")]
fn detects_term_regression() {
    let mut fixture = RaftFixture::new();
    fixture.observed[0].term = 0;
    fixture.check_all();
}

#[test]
#[should_panic(expected = "the vote of a#1 regressed")]
fn detects_vote_regression() {
    let mut fixture = RaftFixture::new();
    fixture.observed[0].vote.elected = false;
    fixture.check_all();
}

#[test]
#[should_panic(expected = "a#1 acts on vote")]
fn detects_unpersisted_vote() {
    let mut fixture = RaftFixture::new();
    fixture.observed[0].vote.term = 2;
    fixture.check_all();
}

#[test]
#[should_panic(expected = "a persisted vote")]
fn detects_vote_lost_in_crash() {
    let mut fixture = RaftFixture::new();
    fixture.logs[0].vote.lock().unwrap().elected = false;
    fixture.crash(0, 0);
}

#[test]
#[should_panic(expected = "the persisted vote of a#2 regressed")]
fn detects_vote_lost_on_restart() {
    let mut fixture = RaftFixture::new();
    *fixture.logs[0].vote.lock().unwrap() = ObservedVote::default();
    fixture.raft.on_start("a#2", 0, fixture.logs[0].clone());
    fixture.raft.check_process("a#2", &ObservedMember::default(), true);
}

#[test]
#[should_panic(expected = "a purged up to 4, but its disk has 0")]
fn detects_purge_lost_in_crash() {
    let mut fixture = RaftFixture::new();
    fixture.logs[0].purge(4);
    (fixture.observed[0].snapshot, fixture.observed[0].purged) = (5, 4);
    fixture.check_all();
    *fixture.logs[0].start.lock().unwrap() = 0;
    fixture.crash(0, 5);
}

#[test]
#[should_panic(expected = "a had a snapshot up to 5, but its disk has 4")]
fn detects_snapshot_lost_in_crash() {
    let mut fixture = RaftFixture::new();
    fixture.observed[0].snapshot = 5;
    fixture.check_all();
    fixture.crash(0, 4);
}

#[test]
#[should_panic(
    expected = "a lost committed entry ObservedPosition { term: 1, leader: 1, index: 5 } \
                after persisting it"
)]
fn detects_committed_entry_lost_in_crash() {
    let mut fixture = RaftFixture::new();
    fixture.logs[0].truncate(5);
    fixture.crash(0, 5);
}

#[test]
fn snapshot_keeps_committed_entries_that_the_log_lacks_after_a_crash() {
    let mut fixture = RaftFixture::new();
    fixture.logs[0].truncate(3);
    fixture.crash(0, 6);
}
