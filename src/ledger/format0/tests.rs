//! Holds the replay against what commit b0061f3f has decided in its simulators.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use super::*;
use crate::base::codec::{EnvelopeKind, Reader};
use crate::base::{FeatureLevel, Key, SessionId};
use crate::ledger::{Ledger, LockMode, LogEntry, LogId, Op, Params, Request, Restore, Spec};

fn recorded(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/format-0").join(name)
}

/// Returns the decisions up to the first entry that reaches a changed rule, and that rule.
fn replay_history(path: &Path) -> (String, Option<ChangedRule>) {
    let bytes = fs::read(path).unwrap();
    let mut reader = Reader::open(EnvelopeKind::Entry, &bytes).unwrap();
    let (level, count): (FeatureLevel, u64) = reader.read().unwrap();
    let (mut ledger, mut text) = (Ledger::at_level(Params::default(), level), String::new());
    for _ in 0..count {
        let at: LogId = reader.read().unwrap();
        if let Err(rule) = replay(&mut ledger, at, &Entry::read(&mut reader).unwrap()) {
            return (text, Some(rule));
        }
        for decision in ledger.last_decisions() {
            writeln!(text, "{} {decision:?}", at.index).unwrap();
        }
    }
    writeln!(text, "{:?}", ledger.decision_digest()).unwrap();
    (text, None)
}

#[test]
fn replay_decides_as_format_0_did_until_it_reports_a_changed_rule() {
    let files = fs::read_dir(recorded("logs")).unwrap().map(|file| file.unwrap().path());
    let logs = Vec::from_iter(files.filter(|path| path.extension().unwrap() == "log"));
    let mut refused = Vec::new();
    for log in &logs {
        let (replayed, rule) = replay_history(log);
        let decided = fs::read_to_string(log.with_extension("txt")).unwrap();
        let difference = decided.lines().zip(replayed.lines()).find(|(old, new)| old != new);
        assert_eq!(difference, None, "{}", log.display());
        refused.extend(rule.map(|rule| (log.file_name().unwrap(), rule)));
    }
    // Three of them decommission a server that nothing can replace, and one chooses a successor.
    assert_eq!((logs.len(), refused.len()), (16, 4), "{refused:#?}");
}

#[test]
fn converted_snapshot_loads() {
    let converted = convert_snapshot(&fs::read(recorded("ledger.snapshot")).unwrap()).unwrap();
    let mut restore = Restore::new();
    restore.push(&converted).unwrap();
    let ledger = restore.finish().unwrap();
    assert!(ledger.with_orchestrator(|state| state.workers().count()) > 0);
    ledger.with_orchestrator(|state| state.check_invariants());
}

/// Replays one entry in which a session acquires these locks.
fn acquire_each(locks: impl Iterator<Item = (u32, Spec)>) -> Result<(), ChangedRule> {
    let open = Op::OpenSession { secret: 1, name: "a".into(), ttl_ms: 60_000 };
    let acquire = |(req, (name, spec)): (u64, (u32, Spec))| {
        let key = Key::new(name.to_string().as_bytes()).unwrap();
        let op = Op::Acquire { key, spec, wait_ms: Some(1_000), req };
        Request { session: SessionId(1 << 24), seq: 0, op }
    };
    let open = Request { session: SessionId(0), seq: 0, op: open };
    let operations = [open].into_iter().chain((1..).zip(locks).map(acquire));
    let operations = operations.map(|request| vec![request]).collect();
    let entry = Entry { origin: Origin::Either, head: LogEntry::default(), operations };
    let mut ledger = Ledger::at_level(Params::default(), FeatureLevel::FIRST);
    replay(&mut ledger, LogId { term: 1, index: 1 }, &entry)
}

#[test]
fn log_is_refused_at_a_lower_limit_and_not_before() {
    let shared =
        |count| (0..count).map(|_| (0, Spec { mode: LockMode::Shared, ..Spec::default() }));
    assert!(acquire_each(shared(1_024)).is_ok() && acquire_each(shared(1_025)).is_err());
    let ttls = |count| (0..count).map(|n| (n, Spec { ttl_ms: 1_000 + n, ..Spec::default() }));
    assert!(acquire_each(ttls(16)).is_ok() && acquire_each(ttls(17)).is_err());
}
