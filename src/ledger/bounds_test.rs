//! Checks that every admitted operation can be decoded, applied, included in a snapshot and
//! restored.
#![allow(clippy::unwrap_used, clippy::panic)]

use proptest::prelude::*;

use super::bounds_probe::{FIELDS, asked, preparation};
use super::parts::PART_BYTES;
use super::{
    ENTRY_MAX, Ledger, LogEntry, LogId, OPERATION_MAX, Op, Params, Request, Restore, Stamp,
};
use crate::base::Status;
use crate::base::codec::{self, EnvelopeKind};

/// Proposes and applies a request. Returns false if admission rejects it.
fn propose(ledger: &mut Ledger, request: Request, refused: &str) -> bool {
    if let Err(error) = request.admit() {
        assert_eq!(error.status(), Status::InvalidArgument);
        assert!(error.message().starts_with(refused), "{error} does not name {refused}");
        return false;
    }
    let index = ledger.applied().index + 1;
    let entry =
        LogEntry { stamp: Stamp { term: 1, instance: 1, ticks_ms: index }, ops: vec![request] };
    let mut logged = Vec::new();
    entry.log_into(&mut logged).unwrap();
    let read: LogEntry =
        codec::decode_logged(EnvelopeKind::Entry, &logged, ENTRY_MAX).unwrap().unwrap();
    assert_eq!(read, entry);
    ledger.apply(LogId { term: 1, index }, &read, &mut Vec::new(), &mut Vec::new());
    true
}

fn prepared() -> Ledger {
    let mut ledger = Ledger::new(Params::default());
    for request in preparation() {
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
fn every_field_is_taken_at_its_bound_and_refused_beyond() {
    for field in FIELDS {
        for length in [1, field.most] {
            let request = asked((field.op)(length));
            assert!(request.admit().is_ok(), "{} of {length}: {:?}", field.name, request.admit());
        }
        for length in [field.most + 1, 3 * field.most + 2, 70_000.max(field.most + 5)] {
            let request = asked((field.op)(length));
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
fn an_operation_has_a_bound_as_a_whole() {
    let Some(Op::Component(super::ComponentOp::Schedules(super::schedules::OrchOp::Define {
        schedule,
        ..
    }))) = FIELDS.iter().find(|f| f.name == "tasks").map(|f| (f.op)(f.most))
    else {
        panic!("no schedule with many tasks");
    };
    let with = |bytes: usize| {
        let mut schedule = schedule.clone();
        schedule.tasks.iter_mut().for_each(|task| task.params = "p".repeat(bytes));
        asked(Op::from(super::schedules::OrchOp::Define { schedule, expected: None, now_ms: 1 }))
            .admit()
    };
    assert!(with(15_000).unwrap() > 950_000);
    let error = with(16_000).unwrap_err();
    assert!(error.message().contains(&OPERATION_MAX.to_string()), "{error}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    // I-13, I-14.
    #[test]
    fn what_is_taken_is_read_back(chosen in prop::collection::vec((0..FIELDS.len(), 0..6usize), 1..40)) {
        let mut ledger = prepared();
        for (at, near) in chosen {
            let field = &FIELDS[at];
            let length = (field.most + 3).saturating_sub(near).max(1);
            let taken = propose(&mut ledger, asked((field.op)(length)), field.name);
            prop_assert_eq!(taken, length <= field.most, "{} of {}", field.name, length);
        }
        let mut restore = Restore::with_stripes(4);
        ledger.snapshot(&mut |part| {
            assert!(part.len() <= PART_BYTES + 64, "a part of {} bytes", part.len());
            restore.push(part)
        }).unwrap();
        prop_assert_eq!(restore.finish().unwrap().state_hash().unwrap(), ledger.state_hash().unwrap());
    }
}
