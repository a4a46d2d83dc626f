//! Tests for snapshots of large states and for snapshot headers that overstate their item counts.
#![allow(clippy::unwrap_used, clippy::panic)]

use super::*;
use crate::ledger::schedules::{
    DEFINITION_BYTES_MAX, OrchOp, OrchOutcome, RunScope, Schedule, Task,
};
use crate::ledger::{ComponentOutcome, LogEntry, Op, Outcome, Request, Stamp};

/// Returns operations that define `count` schedules of about 950 KB each.
fn large_schedules(count: usize) -> impl Iterator<Item = Request> {
    let task = |n: usize| Task {
        name: format!("t{n}"),
        kind: "t".into(),
        params: "p".repeat(14_900),
        ..Task::default()
    };
    let tasks: Vec<Task> = (0..64).map(task).collect();
    (0..count).map(move |n| {
        let schedule = Schedule {
            id: format!("s{n}"),
            scope: Some(RunScope::Singleton),
            tasks: tasks.clone(),
            ..Schedule::default()
        };
        let op =
            Op::from(OrchOp::Define { schedule: Box::new(schedule), expected: None, now_ms: 1 });
        Request { session: SessionId(0), seq: 0, op }
    })
}

#[test]
fn snapshot_records_its_feature_level() {
    let restored = |ledger: &Ledger| {
        let mut restore = Restore::new();
        ledger.snapshot(&mut |part| restore.push(part))?;
        restore.finish()
    };
    let mut ledger = Ledger::new(Params::default());
    assert_eq!(restored(&ledger).unwrap().level(), FeatureLevel::FIRST);
    let metadata = crate::ledger::LATEST_LEVEL_MARKER.to_vec();
    let key = Key::new(b"k").unwrap();
    let op = Op::Annotate { key, token: crate::base::Token(1), metadata };
    let entry = LogEntry {
        stamp: Stamp { term: 1, instance_id: 1, ticks_ms: 1 },
        ops: vec![Request { session: SessionId(0), seq: 0, op }],
    };
    ledger.apply(LogId { term: 1, index: 1 }, &entry, &mut Vec::new(), &mut Vec::new());
    assert_eq!(restored(&ledger).unwrap().level(), FeatureLevel::CURRENT);
    ledger.level = FeatureLevel(FeatureLevel::CURRENT.0 + 1);
    let rejected = restored(&ledger).unwrap_err();
    assert_eq!(rejected.status(), Status::DataVersion, "{rejected}");
}

fn ledger_with(requests: impl Iterator<Item = Request>) -> Ledger {
    let mut ledger = Ledger::new(Params::default());
    for (request, index) in requests.zip(1..) {
        let entry = LogEntry {
            stamp: Stamp { term: 1, instance_id: 1, ticks_ms: index },
            ops: vec![request],
        };
        ledger.apply(LogId { term: 1, index }, &entry, &mut Vec::new(), &mut Vec::new());
    }
    ledger
}

#[test]
fn parts_are_split_by_size() {
    let ledger = ledger_with(large_schedules(36));
    let (mut longest, mut restore) = (0, Restore::new());
    ledger
        .snapshot(&mut |part| {
            longest = longest.max(part.len());
            restore.push(part)
        })
        .unwrap();
    assert!((900_000..=PART_BYTES + 64).contains(&longest), "the longest part has {longest} bytes");
    assert_eq!(restore.finish().unwrap().state_hash().unwrap(), ledger.state_hash().unwrap());
}

// The job scheduler's budgets (named semaphores) are stored in global lists, not per schedule.
// Those lists must also be split into parts.
#[test]
fn budgets_are_split_into_parts() {
    let budget = |n: u32| Op::from(OrchOp::Budget { name: format!("{n:0>128}"), limit: 1 });
    let ledger =
        ledger_with((0..40_000).map(|n| Request { session: SessionId(0), seq: 0, op: budget(n) }));
    let (mut parts, mut restore) = (0, Restore::new());
    ledger
        .snapshot(&mut |part| {
            assert!(part.len() <= PART_BYTES + 64);
            parts += 1;
            restore.push(part)
        })
        .unwrap();
    assert!(parts > 3, "{parts} parts");
    assert_eq!(restore.finish().unwrap().state_hash().unwrap(), ledger.state_hash().unwrap());
}

// I-13: the original ledger still has timers for the terminated sessions, but a ledger restored
// from its snapshot has no such timers. The two ledgers must not diverge.
#[test]
fn workers_of_terminated_sessions_are_removed_on_all_replicas() {
    let open = |secret, ttl_ms| Op::OpenSession { secret, name: format!("n{secret}"), ttl_ms };
    let join = || OrchOp::Join {
        kinds: vec!["t".into()],
        labels: Default::default(),
        version: 0,
        capacity: 0,
        now_ms: 1,
    };
    let id = |serial: u64| SessionId(serial << 24 | (serial - 1));
    for end in [
        Op::CloseSession,
        Op::TakeOver {
            old_secret: 1,
            secret: 3,
            name: "n1".into(),
            ttl_ms: 80_000,
            keep_locks: false,
            predecessor_exited: false,
        },
    ] {
        let request = |session, op| Request { session, seq: 0, op };
        let requests = [
            request(SessionId(0), open(1, 1_000)),
            request(SessionId(0), open(2, 80_000)),
            request(id(1), Op::from(OrchOp::Time { now_ms: 1 })),
            request(id(1), Op::from(join())),
            request(id(2), Op::from(join())),
            request(id(1), end),
        ];
        let mut ledger = ledger_with(requests.into_iter());
        let mut restore = Restore::new();
        ledger.snapshot(&mut |part| restore.push(part)).unwrap();
        let mut restored = restore.finish().unwrap();
        for index in 7..10 {
            let entry = LogEntry {
                stamp: Stamp { term: 1, instance_id: 1, ticks_ms: index * 1_000 },
                ops: vec![request(SessionId(0), Op::Tick)],
            };
            for replica in [&mut ledger, &mut restored] {
                replica.apply(LogId { term: 1, index }, &entry, &mut Vec::new(), &mut Vec::new());
            }
            assert_eq!(
                restored.state_hash().unwrap(),
                ledger.state_hash().unwrap(),
                "entry {index}"
            );
        }
        assert_eq!(
            ledger.with_orchestrator(|orch| orch.workers().map(|w| w.session).collect::<Vec<_>>()),
            [id(2)]
        );
    }
}

// I-30.
#[test]
fn header_counts_do_not_preallocate() {
    let header = SnapshotHeader {
        keys: 1 << 24,
        records: 1 << 24,
        sessions: 1 << 24,
        ..Ledger::new(Params::default()).header()
    };
    let mut restore = Restore::new();
    restore.push(&codec::encode(EnvelopeKind::Snapshot, &header).unwrap()).unwrap();
    assert_eq!(restore.ledger.as_ref().unwrap().stripes[0].key_capacity(), 0);
    assert_eq!(restore.finish().unwrap_err().status(), Status::DataCorrupt);
}

// Without a total limit, a client could exhaust every member's memory with schedules that are
// individually within their limits.
#[test]
fn total_size_of_schedules_and_runs_is_limited() {
    let mut ledger = Ledger::new(Params::default());
    let mut index = 0;
    let mut apply = |ledger: &mut Ledger, op: Op| {
        index += 1;
        let ops = vec![Request { session: SessionId(0), seq: 0, op }];
        let mut outcomes = Vec::new();
        let entry = LogEntry { stamp: Stamp::default(), ops };
        ledger.apply(LogId { term: 1, index }, &entry, &mut outcomes, &mut Vec::new());
        outcomes[0]
    };
    let limit = Outcome::Component(ComponentOutcome::Schedules(OrchOutcome::Limit {
        max: DEFINITION_BYTES_MAX,
    }));
    for define in large_schedules(100) {
        assert_ne!(apply(&mut ledger, define.op), limit);
    }
    let trigger = || {
        Op::from(OrchOp::Trigger {
            schedule: "s0".into(),
            target: String::new(),
            key: String::new(),
            tick_ms: None,
            force: true,
            params: None,
            now_ms: 1,
        })
    };
    let mut runs = 0;
    while apply(&mut ledger, trigger()) != limit {
        runs += 1;
        assert!(runs < 100, "the size limit was never reached");
    }
    let more = large_schedules(101).last().unwrap().op;
    assert_eq!(apply(&mut ledger, more.clone()), limit);
    let total_bytes = |ledger: &Ledger| ledger.with_orchestrator(|state| state.definition_bytes());
    let mut restore = Restore::new();
    ledger.snapshot(&mut |part| restore.push(part)).unwrap();
    assert_eq!(total_bytes(&restore.finish().unwrap()), total_bytes(&ledger));

    let remove = Op::from(OrchOp::Remove { schedule: "s0".into(), expected: None });
    apply(&mut ledger, remove);
    assert_ne!(apply(&mut ledger, more), limit, "removing a schedule must free its runs");
}
