//! Tests of the history's retention, paging and attribution.
#![allow(clippy::unwrap_used)]

use super::retention::{BYTES_MAX, STREAM_MAX};
use super::state::{BURST_ENTRIES_MAX, NOTE_BYTES};
use super::*;
use crate::base::{Key, LedgerTime, tagged};
use crate::ledger::component::Component;
use crate::ledger::replication::{ReplicationCommand, ReplicationOp, group_lock_key};
use crate::ledger::testing::bounds_probe::{session_request, setup_requests};
use crate::ledger::{AclOp, Ledger, LogEntry, LogId, Op, Params, Request, TerminationReason};

const UNBOUNDED: HistoryKind = HistoryKind::Failover { max_loss_ms: None };
const DAY_MS: u64 = 86_400_000;

fn add(history: &mut History, event: HistoryEvent, now_ms: u64) {
    history.add(event, None, LedgerTime::from_millis(now_ms), now_ms);
}

fn lost(name: &str, holder: &str) -> HistoryEvent {
    let kind = HistoryKind::LockLost(TerminationReason::SessionExpired);
    let name = Key::new(name.as_bytes()).ok();
    HistoryEvent { holder: Some(holder.to_owned()), ..HistoryEvent::new(kind, name) }
}

fn in_group(group: &str, kind: HistoryKind) -> HistoryEvent {
    HistoryEvent { note: Some("é".repeat(300)), ..HistoryEvent::new(kind, group_lock_key(group)) }
}

fn command(caller: &str, text: &str) -> HistoryEvent {
    HistoryEvent {
        source: Some(CommandSource::local(caller)),
        note: Some(text.to_owned()),
        ..HistoryEvent::new(HistoryKind::Command, None)
    }
}

fn bytes(history: &History) -> usize {
    history.retained.entries.values().map(|entry| tagged::length(&entry.event)).sum()
}

#[test]
fn burst_of_losses_is_coalesced() {
    let mut history = History::default();
    add(&mut history, lost("k", "first"), 5);
    (0..10_000).for_each(|n| add(&mut history, lost(&n.to_string(), "worker"), 6));
    add(&mut history, lost("k", "last"), 6);
    let entries: Vec<_> = history.retained.entries.values().collect();
    assert_eq!(entries.len(), 2 + BURST_ENTRIES_MAX);
    assert_eq!(entries[BURST_ENTRIES_MAX].coalesced, 10_000 - BURST_ENTRIES_MAX as u64);
    // Losses outside the burst window get their own entries.
    (1..10).for_each(|n| add(&mut history, lost("k", "worker"), 10_000 * n));
    assert_eq!(history.retained.entries.len(), 11 + BURST_ENTRIES_MAX);
}

#[test]
fn frequent_events_do_not_evict_rare_ones() {
    let mut history = History::default();
    let rare = [
        in_group("g0", UNBOUNDED),
        in_group("g0", HistoryKind::Command),
        in_group("quiet", HistoryKind::FirstPrimary),
        command("alice", "acl remove"),
    ];
    rare.into_iter().for_each(|event| add(&mut history, event, 0));
    let flood = |history: &mut History, rounds: std::ops::Range<u64>| {
        for now_ms in rounds.map(|round| 2_000 * round) {
            add(history, lost("k", "worker"), now_ms);
            add(history, command("alice", "schedule run s"), now_ms);
            add(history, command("bob", "acl remove"), now_ms);
            for group in (0..10).map(|n| format!("g{n}")) {
                add(history, in_group(&group, HistoryKind::GroupChanged), now_ms);
                add(history, in_group(&group, HistoryKind::ElectionStarted), now_ms);
            }
        }
    };
    flood(&mut history, 0..1_100);
    let entries = &history.retained.entries;
    assert!(entries.keys().copied().take(4).eq(1..=4));
    assert_eq!(entries[&1].event.note.as_ref().unwrap().len(), NOTE_BYTES);
    assert_eq!(entries.values().filter(|e| e.event.holder.is_some()).count(), STREAM_MAX);
    assert!((BYTES_MAX - 1_000..=BYTES_MAX).contains(&bytes(&history)));

    // A copy that is restored from a snapshot must evict the same entries.
    let mut copy = History::default();
    let mut load = |part| {
        copy.load_snapshot_part(part);
        Ok(())
    };
    history.write_snapshot(&mut load).unwrap();
    flood(&mut history, 1_100..1_120);
    flood(&mut copy, 1_100..1_120);
    assert!(copy.retained.entries == history.retained.entries);
}

#[test]
fn dropped_groups_make_room_for_new_events() {
    let mut history = History::default();
    (0..20_000).for_each(|n| add(&mut history, in_group(&format!("g{n}"), UNBOUNDED), 0));
    (0..100).for_each(|_| add(&mut history, in_group("new", UNBOUNDED), 91 * DAY_MS));
    assert!(bytes(&history) <= BYTES_MAX);
    let range = HistoryRange { group: Some("new".to_owned()), ..HistoryRange::latest(u64::MAX) };
    assert_eq!(history.range(&range).entries.len(), 100);
}

#[test]
fn pages_cover_a_range_once() {
    let mut history = History::default();
    for _ in 0..STREAM_MAX {
        add(&mut history, in_group("g", UNBOUNDED), 0);
        add(&mut history, in_group("g", HistoryKind::GroupChanged), 0);
    }
    for group in [None, Some("g".to_owned())] {
        let mut range = HistoryRange { after: 7, before: Some(1_991), limit: u64::MAX, group };
        let mut seen = Vec::new();
        while range.before.is_some() {
            let page = history.range(&range);
            assert!(tagged::length(&page) < 300 << 10);
            seen.extend(page.entries.iter().rev().map(|entry| entry.seq));
            range.before = page.next;
        }
        assert!(seen.into_iter().rev().eq(8..1_991));
    }
}

/// Applies requests from `alice` at the Unix time 77, and returns the history.
fn audit(requests: &[Request]) -> Vec<HistoryEntry> {
    let mut ledger = Ledger::new(Params::default());
    let mut ops = setup_requests();
    ops.extend(requests.iter().map(|r| r.audited(|| CommandSource::local("alice")).unwrap()));
    let entry = LogEntry { unix_ms: 77, ops, ..LogEntry::default() };
    entry.encode_into(&mut Vec::new()).unwrap();
    ledger.apply(LogId { term: 1, index: 1 }, &entry, None, &mut Vec::new(), &mut Vec::new());
    ledger.read(HistoryQuery::Range(HistoryRange::latest(10))).unwrap().entries
}

#[test]
fn command_precedes_its_effects() {
    let op = Op::ForceRelease { key: Key::new(b"k0").unwrap(), token: None, delay_ms: None };
    let entries = audit(&[session_request(op)]);
    let kinds: Vec<_> = entries.iter().map(|entry| (entry.event.kind, entry.unix_ms)).collect();
    let loss = HistoryKind::LockLost(TerminationReason::Forced);
    assert_eq!(kinds, [(HistoryKind::Command, 77), (loss, 77)]);
    assert_eq!(entries[0].event.source, Some(CommandSource::local("alice")));
}

#[test]
fn retried_and_rejected_commands_add_no_events() {
    let set = Request { seq: 1, ..session_request(AclOp::Set("alice * admin".into()).into()) };
    let command = ReplicationCommand::Pause("missing".into());
    let pause =
        session_request(ReplicationOp::Command { command, expected: None, force: false }.into());
    let notes: Vec<_> =
        audit(&[set.clone(), set, pause]).into_iter().map(|e| e.event.note).collect();
    assert_eq!(notes, [Some("acl set (+ alice * admin)".to_owned())]);
}

#[test]
fn used_sequence_number_does_not_hide_a_forced_release() {
    let release = Op::ForceRelease { key: Key::new(b"k0").unwrap(), token: None, delay_ms: None };
    let ops = [AclOp::Set(String::new()).into(), release];
    let entries = audit(&ops.map(|op| Request { seq: 1, ..session_request(op) }));
    assert_eq!(entries[1].event.note.as_deref(), Some("locks release k0"));
}

#[test]
fn change_to_a_long_acl_is_recorded_in_full() {
    let common: String =
        Vec::from_iter((0..500).map(|n| format!("client{n} prefix{n}/ read\n"))).concat();
    let set = |last| session_request(AclOp::Set(format!("{common}{last} * admin")).into());
    let entries = audit(&[set("alice"), set("eve")]);
    assert!(entries[0].event.note.as_ref().unwrap().ends_with(" ..."));
    assert_eq!(entries[1].event.note.as_deref(), Some("acl set (+ eve * admin; - alice * admin)"));
}
