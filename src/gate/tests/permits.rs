//! Tests of permits, write classes, modes, drains and closing.

use super::*;
use crate::base::testing::holds_in_child;
use crate::gate::writer::{enter, finish, leave, precommit};

#[test]
fn mode_change_is_immediate_and_log_only_counts() {
    let mut r = rig(&[("gate.mode", "log-only")]);
    let permit = r.enter().unwrap();
    assert_eq!((r.status().passed, permit.epoch()), (1, 0));
    r.publisher.set_mode(GateMode::Block).unwrap();
    assert_eq!(r.denial_reason(), DenialReason::NeverGranted);
    assert_eq!(permit.finish(), Verdict::Uncertain, "admitted under the previous mode");
    r.publisher.set_mode(GateMode::Disabled).unwrap();
    let permit = r.enter().unwrap();
    assert_eq!((r.publisher.cell().check(), r.status().in_flight), (Ok(0), 0));
    r.publisher.set_mode(GateMode::Block).unwrap();
    r.grant(1, 1_000).unwrap();
    assert_eq!(permit.finish(), Verdict::Held, "the write would be admitted now");
    r.publisher.set_mode(GateMode::LogOnly).unwrap();
    let counted = r.enter().unwrap();
    r.advance(2_000);
    assert_eq!((counted.finish(), r.status().uncertain), (Verdict::Held, 2));
}

#[test]
fn start_open_lasts_until_the_first_grant() {
    let mut r = rig(&[("gate.start_open", "true")]);
    r.advance(60_000);
    let early = r.enter().unwrap();
    assert_eq!(early.epoch(), 0);
    assert!(r.publisher.cell().enter_class(WriteClass::Replication).is_ok());
    r.grant(1, 1_000).unwrap();
    r.advance(2_000);
    assert_eq!((r.denial_reason(), early.finish()), (DenialReason::Expired, Verdict::Uncertain));
    let mut reset = rig(&[("gate.start_open", "true")]);
    reset.publisher.reset(&mut reset.events).unwrap();
    reset.advance(10);
    assert_eq!(reset.denial_reason(), DenialReason::Reset);
}

#[test]
fn admission_depends_on_write_class() {
    let mut r = rig(&[]);
    let cell = r.publisher.cell();
    let enter = |class| cell.enter_class(class).map(Permit::finish);
    for class in [WriteClass::Replication, WriteClass::Bootstrap] {
        assert_eq!(enter(class), Ok(Verdict::Held), "a replica admits replicated writes");
    }
    assert_eq!(enter(WriteClass::Deferrable), Err(DenialReason::NeverGranted));
    assert_eq!(r.status().rejected, [], "deferred writes are not counted");
    let replicated = cell.enter_class(WriteClass::Replication).unwrap();
    r.grant(1, 1_000).unwrap();
    for class in [WriteClass::Replication, WriteClass::Bootstrap] {
        assert_eq!(enter(class), Err(DenialReason::Superseded), "a primary rejects them");
    }
    assert_eq!(enter(WriteClass::Deferrable), Ok(Verdict::Held));
    r.publisher.close(&mut r.events);
    assert_eq!(enter(WriteClass::Replication), Err(DenialReason::Closed));
    assert_eq!(replicated.finish(), Verdict::Uncertain);
}

#[test]
fn drain_waits_for_permits_and_retires_the_epoch() {
    let mut r = rig(&[]);
    r.grant(1, 2_000).unwrap();
    let (first, second) = (r.enter().unwrap(), r.enter().unwrap());
    r.publisher.begin_drain(r.now(), &mut Vec::new()).unwrap();
    assert_eq!(
        (r.denial_reason(), r.publisher.phase()),
        (DenialReason::Draining, GatePhase::Draining)
    );
    let mut polls = 0;
    let expired = || {
        polls += 1;
        polls > 3
    };
    assert!(!r.publisher.cell().wait_idle(expired));
    let now = r.now();
    assert_eq!(r.publisher.end_drain(now, &mut r.events).unwrap_err().status(), Status::Timeout);
    // Renewal continues during a drain, so in-flight writes can be acknowledged. One of the writes
    // finishes on another thread.
    r.advance(100);
    assert!(r.grant(1, 2_000).unwrap().accepted);
    assert_eq!(first.finish(), Verdict::Held);
    assert_eq!(std::thread::spawn(|| second.finish()).join().unwrap(), Verdict::Held);
    assert!(r.publisher.cell().wait_idle(|| true));
    let now = r.now();
    r.publisher.end_drain(now, &mut r.events).unwrap();
    assert_eq!(r.events().pop(), Some(GateEvent::Drained { epoch: 1, took_ns: 100 * MS }));
    assert_eq!(
        r.grant(1, 2_000).unwrap().rejection,
        Some(HeartbeatRejection::Draining),
        "the epoch was drained"
    );
    assert_eq!(r.denial_reason(), DenialReason::Draining);
    r.grant(2, 2_000).unwrap();
    assert!(r.enter().is_ok());
    assert_eq!(r.status().drains, 1);
}

#[test]
fn drain_can_be_cancelled() {
    let mut r = rig(&[]);
    assert_eq!(
        r.publisher.cancel_drain(Moment::default(), &mut r.events).unwrap_err().status(),
        Status::Misuse
    );
    assert_eq!(
        r.publisher.end_drain(Moment::default(), &mut r.events).unwrap_err().status(),
        Status::Misuse
    );
    r.grant(1, 1_000).unwrap();
    let permit = r.enter().unwrap();
    r.publisher.begin_drain(r.now(), &mut Vec::new()).unwrap();
    assert_eq!(r.grant(2, 1_000).unwrap().rejection, Some(HeartbeatRejection::Draining));
    let now = r.now();
    r.publisher.cancel_drain(now, &mut r.events).unwrap();
    assert!(r.enter().is_ok());
    assert_eq!(permit.finish(), Verdict::Held);
}

#[test]
fn idle_result_does_not_carry_over_to_the_next_drain() {
    let mut r = rig(&[]);
    r.grant(1, 1_000).unwrap();
    r.publisher.begin_drain(r.now(), &mut Vec::new()).unwrap();
    assert!(r.publisher.cell().wait_idle(|| true));
    let now = r.now();
    r.publisher.cancel_drain(now, &mut r.events).unwrap();
    let permit = r.enter().unwrap();
    r.publisher.begin_drain(now, &mut Vec::new()).unwrap();
    assert_eq!(r.publisher.end_drain(now, &mut r.events).unwrap_err().status(), Status::Timeout);
    assert_eq!(permit.finish(), Verdict::Held);
    r.publisher.end_drain(now, &mut r.events).unwrap();
}

#[test]
fn close_and_poison_are_permanent_in_every_mode() {
    for (mode, poisoned) in
        [("block-write", false), ("disabled", true), ("log-only", true), ("disabled", false)]
    {
        let mut r = rig(&[("gate.mode", mode)]);
        r.grant(1, 1_000).unwrap();
        let permit = r.enter().unwrap();
        let (reason, status) = if poisoned {
            (DenialReason::Poisoned, Status::Poisoned)
        } else {
            (DenialReason::Closed, Status::Closed)
        };
        if poisoned {
            r.publisher.poison(&mut r.events)
        } else {
            r.publisher.close(&mut r.events)
        }
        assert_eq!(
            (r.denial_reason(), r.publisher.cell().check().unwrap_err()),
            (reason, reason),
            "{mode}"
        );
        assert_eq!(permit.finish(), Verdict::Uncertain, "{mode}");
        assert_eq!(r.grant(2, 1_000).unwrap_err().status(), status);
        assert_eq!(r.publisher.set_mode(GateMode::Disabled).unwrap_err().status(), status);
        assert_eq!(r.publisher.begin_drain(r.now(), &mut Vec::new()).unwrap_err().status(), status);
        r.advance(10);
        assert_eq!(r.denial_reason(), reason, "{mode}");
        assert!(r.events().contains(&GateEvent::Lost { epoch: 1, reason }));
    }
}

#[test]
fn rejections_are_reported_at_most_once_a_second() {
    let mut r = rig(&[]);
    let mut summaries = 0;
    for _ in 0..100 {
        r.enter().unwrap_err();
        r.clock.advance(50 * MS);
        r.tick();
        for event in r.events() {
            let GateEvent::Rejected(counts) = event else { panic!("{event:?}") };
            assert_eq!(
                (counts.by_reason.as_slice(), counts.passed),
                (&[(DenialReason::NeverGranted, 20)][..], 0)
            );
            summaries += 1;
        }
    }
    assert_eq!(summaries, 5);
    r.advance(5_000);
    assert_eq!(r.events(), [], "no summary without new rejections");
}

#[test]
fn permit_is_released_exactly_once() {
    let mut r = rig(&[]);
    r.grant(1, 1_000).unwrap();
    let mut raw = enter(r.publisher.cell(), WriteClass::Client).unwrap();
    assert_eq!(
        (finish(&mut raw), finish(&mut raw), precommit(&raw)),
        (Verdict::Held, Verdict::Uncertain, Verdict::Uncertain)
    );
    leave(&mut raw);
    assert_eq!(r.status().in_flight, 0);
    drop(r.enter().unwrap());
    assert_eq!((r.status().in_flight, r.status().permits), (0, 2));
}

#[test]
fn minimum_margin_is_recorded() {
    let mut r = rig(&[("gate.refresh_window_ms", "100")]);
    r.grant(1, 60_000).unwrap();
    assert_eq!(r.status().min_margin_us, None);
    for (ms, minimum) in [(0, 99_999), (60, 39_999), (20, 39_999)] {
        let permit = r.enter().unwrap();
        r.clock.advance(ms * MS);
        assert_eq!(permit.finish(), Verdict::Held);
        assert_eq!(r.status().min_margin_us, Some(minimum));
        r.tick();
    }
}

#[test]
fn gates_are_closed_in_a_forked_child() {
    let mut r = rig(&[]);
    r.grant(1, 60_000).unwrap();
    let mut disabled = rig(&[("gate.mode", "disabled")]);
    let mut permit = enter(r.publisher.cell(), WriteClass::Client).unwrap();
    let (cell, other) = (r.publisher.cell(), disabled.publisher.cell());
    assert!(holds_in_child(|| {
        cell.enter().is_err_and(|r| r == DenialReason::Forked)
            && other.enter().is_err_and(|r| r == DenialReason::Forked)
            && cell.check().is_err_and(|r| r == DenialReason::Forked)
            && finish(&mut permit) == Verdict::Uncertain
    }));
    assert_eq!(finish(&mut permit), Verdict::Held, "the parent is unaffected");
    disabled.publisher.close(&mut Vec::new());
}
