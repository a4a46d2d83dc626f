//! I-15: tests of the Raft checker. Each safety property is violated in a synthetic log, and the
//! checker must report it. Similar but valid histories must pass.

use std::collections::BTreeMap;
use std::sync::Mutex;

use super::*;

/// A synthetic log.
#[derive(Default)]
struct Made {
    log: Mutex<BTreeMap<u64, ObservedEntry>>,
    vote: Mutex<ObservedVote>,
    start: Mutex<u64>,
    /// One past the index of the last synced entry, or `None` if all entries are synced.
    synced: Mutex<Option<u64>>,
}

/// Builds an entry. The entry at index 0 makes `a`, `b` and `c` the voters.
fn entry(term: u64, index: u64, digest: u32) -> ObservedEntry {
    let at = ObservedPosition { term, leader: term % 3, index };
    ObservedEntry { at, digest, voters: (index == 0).then(|| vec![BTreeSet::from([0, 1, 2])]) }
}

impl Made {
    fn put(&self, term: u64, range: std::ops::Range<u64>) {
        for index in range {
            self.log.lock().unwrap().insert(index, entry(term, index, index as u32));
        }
    }

    /// Appends a membership entry.
    fn seat(&self, term: u64, voters: &[&[u64]]) {
        let index = self.held().end;
        let voters = voters.iter().map(|set| set.iter().copied().collect()).collect();
        let change = ObservedEntry { voters: Some(voters), ..entry(term, index, index as u32) };
        self.log.lock().unwrap().insert(index, change);
    }

    fn cut(&self, end: u64) {
        self.log.lock().unwrap().retain(|index, _| *index < end);
    }

    fn votes(&self, term: u64) {
        *self.vote.lock().unwrap() = ObservedVote { term, node: term % 3, won: true };
    }

    fn purge(&self, end: u64) {
        *self.start.lock().unwrap() = end;
        self.log.lock().unwrap().retain(|index, _| *index >= end);
    }
}

impl Entries for Made {
    fn held(&self) -> ObservedDisk {
        let (vote, start) = (*self.vote.lock().unwrap(), self.start());
        let end = self.log.lock().unwrap().keys().next_back().map_or(start, |last| last + 1);
        ObservedDisk { vote, purged: start, end: self.synced.lock().unwrap().unwrap_or(end) }
    }
    fn entries(&self, from: u64) -> Option<Vec<ObservedEntry>> {
        Some(self.log.lock().unwrap().range(from..).map(|(_, entry)| entry.clone()).collect())
    }
    fn place(&self, index: u64) -> Option<ObservedPosition> {
        self.log.lock().unwrap().get(&index).map(|entry| entry.at)
    }
    fn start(&self) -> u64 {
        *self.start.lock().unwrap()
    }
}

/// Members `a`, `b` and `c`, each with ten entries, of which six are committed. `b` (node 1) is the
/// leader of term 1.
struct Scene {
    raft: Raft,
    logs: [Arc<Made>; 3],
    sights: [ObservedMember; 3],
}

const NAMES: [&str; 3] = ["a", "b", "c"];

impl Scene {
    fn new() -> Scene {
        let raft = Raft::new(NAMES.map(str::to_owned), Counts::default());
        let mut scene = Scene { raft, logs: Default::default(), sights: Default::default() };
        for (i, log) in scene.logs.iter().enumerate() {
            log.put(0, 0..1);
            log.put(1, 1..10);
            log.votes(1);
            let s = &mut scene.sights[i];
            (s.number, s.term, s.vote, s.leads) = (i as u64, 1, *log.vote.lock().unwrap(), i == 1);
            (s.applied, s.committed, s.end) = (5, 6, 10);
            scene.raft.rises(&format!("{}#1", NAMES[i]), i as u64, log.clone());
        }
        scene.look();
        scene
    }

    fn look(&mut self) {
        for (i, name) in NAMES.iter().enumerate() {
            self.raft.look(&format!("{name}#1"), &self.sights[i], true);
        }
    }

    fn falls(&mut self, i: usize, snapshot: u64) {
        self.raft.falls(NAMES[i], self.logs[i].clone(), snapshot);
    }

    /// Makes `c` (node 2) the leader of the next term.
    fn next_leader(&mut self) {
        for (log, s) in self.logs.iter().zip(&mut self.sights) {
            log.votes(2);
            (s.term, s.vote, s.leads) = (2, *log.vote.lock().unwrap(), s.number == 2);
        }
    }
}

#[test]
fn what_may_be_is_let_pass() {
    let mut scene = Scene::new();
    // Only one member has an entry, and the next leader overwrites it.
    scene.logs[1].put(1, 10..12);
    scene.sights[1].end = 12;
    scene.look();
    scene.next_leader();
    scene.logs[2].put(2, 10..11);
    scene.look();
    scene.logs[1].cut(10);
    scene.logs.iter().for_each(|log| log.put(2, 10..11));
    for s in &mut scene.sights {
        (s.applied, s.committed, s.end) = (10, 11, 11);
    }
    scene.look();
    // One machine dies with its log fully synced. Another takes a snapshot and purges its log.
    scene.falls(0, 0);
    scene.logs[2].purge(4);
    (scene.sights[2].snapshot, scene.sights[2].purged) = (8, 4);
    scene.look();
    scene.falls(2, 8);
    let of = |what| scene.raft.counts.of_done(what);
    assert_eq!(
        (of("leader checked"), of("commit on quorum"), of("crashed disk checked")),
        (2, 11, 2)
    );
    assert!(of("entry compared") >= 20 && of("commit compared") >= 20);
}

#[test]
fn a_damaged_disk_may_have_lost_anything() {
    let mut scene = Scene::new();
    scene.raft.damaged("a");
    let empty = Arc::new(Made::default());
    scene.raft.falls("a", empty.clone(), 0);
    scene.raft.rises("a#2", 0, empty);
    scene.raft.look("a#2", &ObservedMember::default(), true);
}

#[test]
#[should_panic(expected = "I-15, I-20: leader ID (1, 1) has two leaders")]
fn election_safety_two_leaders() {
    let mut scene = Scene::new();
    scene.raft.rises("b#2", 1, scene.logs[1].clone());
    scene.raft.look("b#2", &scene.sights[1], true);
}

#[test]
#[should_panic(expected = "I-15: c#1 is leader (2, 2) with votes from only [\"c\"]")]
fn election_safety_no_majority() {
    let mut scene = Scene::new();
    scene.next_leader();
    scene.logs[0].votes(1);
    scene.logs[1].votes(1);
    scene.raft.look("c#1", &scene.sights[2], true);
}

#[test]
#[should_panic(
    expected = "I-15: b#1 has a conflicting entry at \
                ObservedPosition { term: 1, leader: 1, index: 10 }"
)]
fn log_matching_of_an_entry() {
    let mut scene = Scene::new();
    scene.logs[0].put(1, 10..11);
    scene.logs[1].log.lock().unwrap().insert(10, entry(1, 10, 77));
    scene.look();
}

#[test]
#[should_panic(
    expected = "I-15: on b#1, the entry before ObservedPosition { term: 3, leader: 0, index: 11 } \
                is from leader Some((1, 1))"
)]
fn log_matching_of_what_is_before() {
    let mut scene = Scene::new();
    scene.logs[0].put(2, 10..11);
    scene.logs[1].put(1, 10..11);
    scene.logs[0].put(3, 11..12);
    scene.logs[1].put(3, 11..12);
    scene.look();
}

#[test]
#[should_panic(expected = "I-15: c#1 is leader (2, 2) but lacks a committed entry")]
fn leader_completeness() {
    let mut scene = Scene::new();
    scene.next_leader();
    scene.logs[2].cut(5);
    // Pretend that the member never had the entry.
    for member in scene.raft.members.values_mut() {
        member.had = 0;
    }
    scene.raft.shown.clear();
    scene.sights[2].committed = 5;
    scene.raft.look("c#1", &scene.sights[2], true);
}

#[test]
#[should_panic(expected = "I-15: a#1 committed a conflicting entry")]
fn what_is_committed_stays_the_same() {
    let mut scene = Scene::new();
    scene.logs[0].put(2, 6..7);
    (scene.sights[0].committed, scene.sights[1].committed) = (7, 7);
    scene.raft.look("b#1", &scene.sights[1], true);
    scene.raft.look("a#1", &scene.sights[0], true);
}

#[test]
#[should_panic(
    expected = "I-15: a lost committed entry ObservedPosition { term: 1, leader: 1, index: 5 }"
)]
fn what_is_committed_is_not_overwritten() {
    let mut scene = Scene::new();
    scene.logs[0].put(2, 5..6);
    scene.look();
}

#[test]
#[should_panic(
    expected = "I-15: a#1 truncated committed entry \
                ObservedPosition { term: 1, leader: 1, index: 7 }"
)]
fn what_is_committed_is_not_cut_off() {
    let mut scene = Scene::new();
    // Commit the entry without inspecting `a`.
    for i in [1, 2] {
        scene.sights[i].committed = 8;
        scene.raft.look(&format!("{}#1", NAMES[i]), &scene.sights[i], true);
    }
    scene.raft.members.values_mut().for_each(|member| member.had = 0);
    scene.logs[0].cut(7);
    scene.look();
}

#[test]
#[should_panic(
    expected = "I-15: b#1 committed ObservedPosition { term: 1, leader: 1, index: 10 }, \
                but only [\"b\"] persisted it"
)]
fn committed_without_a_majority() {
    let mut scene = Scene::new();
    scene.logs[1].put(1, 10..11);
    // An unsynced entry does not count towards the quorum.
    scene.logs[0].put(1, 10..11);
    *scene.logs[0].synced.lock().unwrap() = Some(10);
    (scene.sights[1].committed, scene.sights[1].end) = (11, 11);
    scene.raft.look("b#1", &scene.sights[1], true);
}

#[test]
#[should_panic(
    expected = "I-15: b#1 committed ObservedPosition { term: 1, leader: 1, index: 10 }, \
                but only [\"b\"] persisted it"
)]
fn applied_without_a_majority() {
    let mut scene = Scene::new();
    scene.logs[1].put(1, 10..11);
    scene.raft.applies("b#1", &entry(1, 10, 10));
}

#[test]
#[should_panic(expected = "but only [\"a\", \"b\"] persisted it")]
fn committed_without_a_majority_of_the_new_voters() {
    let mut scene = Scene::new();
    // A joint configuration replaces `b` and `c` with members that have empty logs.
    for log in &scene.logs[..2] {
        log.seat(1, &[&[0, 1, 2], &[0, 3, 4]]);
    }
    (scene.sights[1].committed, scene.sights[1].end) = (11, 11);
    scene.raft.look("b#1", &scene.sights[1], true);
}

#[test]
#[should_panic(
    expected = "I-15: c#1 is leader (2, 2) with votes from only [\"a\", \"b\", \"c\"]"
)]
fn election_safety_no_majority_of_the_present_voters() {
    let mut scene = Scene::new();
    scene.logs.iter().for_each(|log| log.seat(1, &[&[2, 3, 4]]));
    scene.next_leader();
    scene.raft.look("c#1", &scene.sights[2], true);
}

#[test]
fn voters_come_and_go() {
    let mut scene = Scene::new();
    let changes: [&[&[u64]]; 2] = [&[&[0, 1, 2], &[1, 2]], &[&[1, 2]]];
    for voters in changes {
        scene.logs.iter().for_each(|log| log.seat(1, voters));
        for s in &mut scene.sights {
            (s.committed, s.end) = (s.committed.max(10) + 1, s.end + 1);
        }
        scene.look();
    }
    // `a` is no longer a voter, so its vote and disk are not needed.
    scene.next_leader();
    scene.logs[0].votes(1);
    (scene.sights[0].term, scene.sights[0].vote) = (1, *scene.logs[0].vote.lock().unwrap());
    scene.logs[1..].iter().for_each(|log| log.put(2, 12..13));
    (scene.sights[2].committed, scene.sights[2].end) = (13, 13);
    scene.look();
    assert_eq!(scene.raft.counts.of_done("leader checked"), 2);
}

#[test]
#[should_panic(expected = "I-15: b#1 has a conflicting entry")]
fn applied_is_what_is_in_the_log() {
    let mut scene = Scene::new();
    scene.raft.applies("b#1", &entry(1, 3, 77));
}

#[test]
#[should_panic(
    expected = "I-15: b#1 applied ObservedPosition { term: 1, leader: 1, index: 3 }, \
                expected index Some(2)"
)]
fn applied_in_order() {
    let mut scene = Scene::new();
    for index in [0, 1, 3] {
        scene.raft.applies("b#1", &entry(index.min(1), index, index as u32));
    }
}

#[test]
#[should_panic(expected = "I-15: b#1 installed a stale snapshot")]
fn a_snapshot_is_no_way_back() {
    let mut scene = Scene::new();
    (0..4).for_each(|index| scene.raft.applies("b#1", &entry(index.min(1), index, index as u32)));
    scene.raft.installs("b#1", ObservedPosition { term: 1, leader: 1, index: 2 });
}

#[test]
#[should_panic(expected = "I-15: c#1 applied an entry that is not in its log")]
fn what_is_applied_is_in_the_log() {
    let mut scene = Scene::new();
    (scene.sights[2].applied, scene.sights[2].committed, scene.sights[2].end) = (11, 11, 11);
    scene.look();
}

#[test]
#[should_panic(expected = "I-15: c#1 committed entry 10, which is not in its log")]
fn committed_is_in_the_log() {
    let mut scene = Scene::new();
    (scene.sights[2].committed, scene.sights[2].end) = (11, 11);
    // A paused process may not have written the entry yet.
    scene.raft.look("c#1", &scene.sights[2], false);
    scene.look();
}

#[test]
#[should_panic(
    expected = "I-15: purged, snapshot, applied, committed, end of a#1 are [0, 0, 7, 6, 10]"
)]
fn one_is_not_ahead_of_the_next() {
    let mut scene = Scene::new();
    scene.sights[0].applied = 7;
    scene.look();
}

#[test]
#[should_panic(expected = "I-15: a purged up to 4, beyond its snapshot at 3")]
fn what_is_purged_is_in_the_snapshot_on_disk() {
    let mut scene = Scene::new();
    scene.logs[0].purge(4);
    scene.falls(0, 3);
}

#[test]
#[should_panic(expected = "of a#1 regressed from [1, 0, 0, 5, 6] to [1, 0, 0, 5, 5]")]
fn commits_do_not_go_back() {
    let mut scene = Scene::new();
    scene.sights[0].committed = 5;
    scene.look();
}

#[test]
#[should_panic(expected = "of a#1 regressed from [1, 0, 0, 5, 6] to [0, 0, 0, 5, 6]")]
fn terms_do_not_go_back() {
    let mut scene = Scene::new();
    scene.sights[0].term = 0;
    scene.look();
}

#[test]
#[should_panic(expected = "I-15: the vote of a#1 regressed")]
fn votes_do_not_go_back() {
    let mut scene = Scene::new();
    scene.sights[0].vote.won = false;
    scene.look();
}

#[test]
#[should_panic(expected = "I-15: a#1 acts on vote")]
fn a_vote_is_on_disk_before_it_counts() {
    let mut scene = Scene::new();
    scene.sights[0].vote.term = 2;
    scene.look();
}

#[test]
#[should_panic(expected = "I-15: a persisted vote")]
fn a_vote_outlives_its_process() {
    let mut scene = Scene::new();
    scene.logs[0].vote.lock().unwrap().won = false;
    scene.falls(0, 0);
}

#[test]
#[should_panic(expected = "I-15: the persisted vote of a#2 regressed")]
fn the_next_process_knows_the_vote() {
    let mut scene = Scene::new();
    *scene.logs[0].vote.lock().unwrap() = ObservedVote::default();
    scene.raft.rises("a#2", 0, scene.logs[0].clone());
    scene.raft.look("a#2", &ObservedMember::default(), true);
}

#[test]
#[should_panic(expected = "I-15: a purged up to 4, but its disk has 0")]
fn a_purge_outlives_its_process() {
    let mut scene = Scene::new();
    scene.logs[0].purge(4);
    (scene.sights[0].snapshot, scene.sights[0].purged) = (5, 4);
    scene.look();
    *scene.logs[0].start.lock().unwrap() = 0;
    scene.falls(0, 5);
}

#[test]
#[should_panic(expected = "I-15: a had a snapshot up to 5, but its disk has 4")]
fn a_snapshot_outlives_its_process() {
    let mut scene = Scene::new();
    scene.sights[0].snapshot = 5;
    scene.look();
    scene.falls(0, 4);
}

#[test]
#[should_panic(
    expected = "I-15: a lost committed entry ObservedPosition { term: 1, leader: 1, index: 5 } \
                after persisting it"
)]
fn what_is_committed_outlives_the_process() {
    let mut scene = Scene::new();
    scene.logs[0].cut(5);
    scene.falls(0, 0);
}
