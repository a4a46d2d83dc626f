//! Checks that every admitted operation can be decoded, applied, included in a snapshot and
//! restored. An operation is *admitted* if it passes `Request::admit`, the validation that precedes
//! the log append.
#![allow(clippy::unwrap_used, clippy::panic)]

use proptest::prelude::*;

use crate::base::Status;
use crate::base::codec::{self, EnvelopeKind};
use crate::ledger::parts::PART_BYTES;
use crate::ledger::testing::bounds_probe::{FIELDS, session_request, setup_requests};
use crate::ledger::{
    ENTRY_MAX, Ledger, LogEntry, LogId, OPERATION_MAX, Op, Params, Request, Restore, Stamp,
};

/// Proposes and applies a request. Returns false if admission rejects it.
fn propose(ledger: &mut Ledger, request: Request, field_name: &str) -> bool {
    if let Err(error) = request.admit() {
        assert_eq!(error.status(), Status::InvalidArgument);
        assert!(error.message().starts_with(field_name), "{error} does not name {field_name}");
        return false;
    }
    let index = ledger.applied().index + 1;
    let entry = LogEntry {
        unix_ms: 0,
        stamp: Stamp { term: 1, instance_id: 1, ticks_ms: index },
        ops: vec![request],
    };
    let mut logged = Vec::new();
    entry.encode_into(&mut logged).unwrap();
    let decoded: LogEntry =
        codec::decode_logged(EnvelopeKind::Entry, &logged, ENTRY_MAX).unwrap().unwrap();
    assert_eq!(decoded, entry);
    ledger.apply(LogId { term: 1, index }, &decoded, None, &mut Vec::new(), &mut Vec::new());
    true
}

fn prepared_ledger() -> Ledger {
    let mut ledger = Ledger::new(Params::default());
    for request in setup_requests() {
        assert!(propose(&mut ledger, request, ""));
    }
    assert_eq!(
        (ledger.counts().sessions, ledger.last_token().0),
        (1, 2),
        "expected one session, one lock and one run"
    );
    ledger
}

#[test]
fn fields_are_admitted_at_their_limit_and_rejected_above_it() {
    for field in FIELDS {
        for length in [1, field.max] {
            let request = session_request((field.op)(length));
            assert!(request.admit().is_ok(), "{} of {length}: {:?}", field.name, request.admit());
        }
        for length in [field.max + 1, 3 * field.max + 2, 70_000.max(field.max + 5)] {
            let request = session_request((field.op)(length));
            let error = request.admit().unwrap_err();
            assert_eq!(error.status(), Status::InvalidArgument, "{error}");
            assert!(
                error.message().starts_with(field.name),
                "{error} does not name {} of {length}",
                field.name
            );
        }
    }
}

// Each field is within its limit, but the operation exceeds the total size limit.
#[test]
fn total_operation_size_is_limited() {
    let Some(Op::Component(crate::ledger::ComponentOp::Schedules(
        crate::ledger::schedules::OrchOp::Define { schedule, .. },
    ))) = FIELDS.iter().find(|f| f.name == "tasks").map(|f| (f.op)(f.max))
    else {
        panic!("no schedule with many tasks");
    };
    let admit_with_params = |bytes: usize| {
        let mut schedule = schedule.clone();
        schedule.tasks.iter_mut().for_each(|task| task.params = "p".repeat(bytes));
        session_request(Op::from(crate::ledger::schedules::OrchOp::Define {
            schedule,
            expected: None,
            now_ms: 1,
        }))
        .admit()
    };
    assert!(admit_with_params(15_000).unwrap() > 950_000);
    let error = admit_with_params(16_000).unwrap_err();
    assert!(error.message().contains(&OPERATION_MAX.to_string()), "{error}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn admitted_operations_survive_log_and_snapshot(
        chosen in prop::collection::vec((0..FIELDS.len(), 0..6usize), 1..40)
    ) {
        let mut ledger = prepared_ledger();
        for (at, offset) in chosen {
            let field = &FIELDS[at];
            let length = (field.max + 3).saturating_sub(offset).max(1);
            let admitted = propose(&mut ledger, session_request((field.op)(length)), field.name);
            prop_assert_eq!(admitted, length <= field.max, "{} of {}", field.name, length);
        }
        let mut restore = Restore::new();
        ledger.snapshot(&mut |part| {
            assert!(part.len() <= PART_BYTES + 64, "a part of {} bytes", part.len());
            restore.push(part)
        }).unwrap();
        let restored = restore.finish().unwrap();
        prop_assert_eq!(restored.state_hash().unwrap(), ledger.state_hash().unwrap());
    }
}
