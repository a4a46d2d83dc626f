//! Tests of grants, heartbeats, epochs and clocks.
//!
//! BOOTTIME is CLOCK_BOOTTIME, and RAW is CLOCK_MONOTONIC_RAW.

use super::*;
use crate::waiting::wait_until;

#[test]
fn closed_until_the_first_grant_and_after_a_restart() {
    let mut r = rig(&[]);
    assert_eq!(r.denial_reason(), DenialReason::NeverGranted);
    r.grant(7, 1_000).unwrap();
    let p = r.enter().unwrap();
    assert_eq!((p.epoch(), p.precommit()), (7, Verdict::Held));
    assert_eq!(p.finish(), Verdict::Held);
    let restarted = rig_on(&[], r.clock.clone(), r.epochs.clone());
    assert_eq!(restarted.denial_reason(), DenialReason::NeverGranted);
    assert_eq!(restarted.status().epoch_seen, 7);
}

#[test]
fn lease_expiry_is_reported_once() {
    let mut r = rig(&[]);
    r.grant(1, 1_000).unwrap();
    let late = r.enter().unwrap();
    assert_eq!(r.events(), [GateEvent::Granted { epoch: 1, remaining_ns: USABLE_1S }]);
    r.advance(500);
    assert_eq!(r.events(), []);
    r.advance(200);
    assert!(matches!(
        r.events()[..],
        [GateEvent::AtRisk { epoch: 1, remaining_ns, heartbeat_interval: None }]
            if remaining_ns <= USABLE_1S / 3
    ));
    // In the last tenth of the TTL, new writes are rejected but in-flight writes may finish.
    r.advance(195);
    assert_eq!(r.denial_reason(), DenialReason::Expired);
    assert_eq!(r.events(), [GateEvent::Lost { epoch: 1, reason: DenialReason::Expired }]);
    assert_eq!(late.precommit(), Verdict::Held);
    r.advance(100);
    assert_eq!(late.finish(), Verdict::Uncertain);
    assert_eq!(
        (r.events(), r.status().uncertain),
        (vec![GateEvent::Overrun { epoch: 1, in_flight: 1 }], 1)
    );
    r.tick();
    assert!(matches!(r.events()[..], [GateEvent::Drained { epoch: 1, .. }]));
}

#[test]
fn stalled_keeper_closes_gate_within_refresh_window() {
    let mut r = rig(&[("gate.refresh_window_ms", "100")]);
    r.grant(1, 60_000).unwrap();
    let permit = r.enter().unwrap();
    r.clock.advance(99 * MS);
    assert!(r.enter().is_ok());
    r.clock.advance(MS);
    assert_eq!(r.denial_reason(), DenialReason::Clock);
    assert_eq!(permit.precommit(), Verdict::Uncertain);
    r.tick();
    assert!(r.enter().is_ok());
    assert_eq!(permit.finish(), Verdict::Held);
    assert_eq!(r.status().longest_gap_us, 100_000);
}

#[test]
fn lease_expires_on_the_faster_clock() {
    // During a suspend, only BOOTTIME advances.
    let mut r = rig(&[("gate.refresh_window_ms", "10000")]);
    r.grant(1, 10_000).unwrap();
    r.clock.suspend(11_000 * MS);
    assert_ne!(r.denial_reason(), DenialReason::NeverGranted);
    // BOOTTIME runs at 1/20 speed, but the lease has expired on RAW. The next tick detects that
    // expiry.
    let mut r = rig(&[]);
    r.grant(1, 10_000).unwrap();
    r.clock.slew(10_000 * MS, 500 * MS);
    r.tick();
    assert_eq!(r.denial_reason(), DenialReason::Expired);
    // BOOTTIME runs about 10% slow, the most that the kernel allows, and the publisher does not
    // tick. The gate still closes before the lease expires on RAW.
    let mut r = rig(&[("gate.refresh_window_ms", "10000")]);
    r.grant(1, 1_000).unwrap();
    r.clock.slew(USABLE_1S, USABLE_1S * 9 / 10 - USABLE_1S / 1_000);
    assert!(r.enter().is_err());
}

#[test]
fn wall_clock_jump_has_no_effect() {
    let mut r = rig(&[]);
    r.grant(1, 1_000).unwrap();
    r.clock.set_realtime(u64::MAX / 2);
    r.advance(500);
    assert!(r.enter().is_ok());
}

#[test]
fn ttl_counts_from_send_time() {
    let mut r = rig(&[]);
    let sent = r.now();
    r.clock.advance(900 * MS);
    let now = r.now();
    let reply = r.publisher.grant(1, 1_000 * MS, sent, now, &mut r.events).unwrap();
    assert_eq!((reply.accepted, reply.remaining_ns), (true, USABLE_1S - 900 * MS));
    assert_eq!(r.status().round_trip_us, Some(900_000));
    r.clock.advance(200 * MS);
    let now = r.now();
    let reply = r.publisher.grant(2, 1_000 * MS, sent, now, &mut r.events).unwrap();
    assert_eq!((reply.accepted, reply.rejection), (false, Some(HeartbeatRejection::Expired)));
}

fn is_rejected(r: &mut GateRig, epoch: u64, nonce: Option<u64>, cause: HeartbeatRejection) -> bool {
    r.heartbeat(epoch, 1_000, nonce) == Err(cause.into_error())
}

#[test]
fn rejected_heartbeat_leaves_an_open_gate_open() {
    let mut r = rig(&[]);
    let nonce = r.nonce();
    r.heartbeat(1, 1_000, Some(nonce)).unwrap();
    assert!(is_rejected(&mut r, 1, None, HeartbeatRejection::NoNonce));
    assert!(r.enter().is_ok());
}

#[test]
fn delayed_heartbeat_does_not_renew() {
    let mut r = rig(&[]);
    let nonce = r.nonce();
    assert!(r.heartbeat(1, 1_000, Some(nonce)).is_ok());
    // The process is paused and a new primary is promoted. The paused process then resumes and
    // reads a queued heartbeat.
    r.clock.advance(10_000 * MS);
    let is_late = |r: &mut GateRig| is_rejected(r, 1, Some(nonce), HeartbeatRejection::Expired);
    assert!(is_late(&mut r));
    r.tick();
    assert_eq!(r.denial_reason(), DenialReason::Expired);
    assert!(is_late(&mut r));
    assert_eq!(r.denial_reason(), DenialReason::HeartbeatRejected);
    let nonce = r.nonce();
    r.heartbeat(1, 1_000, Some(nonce)).unwrap();
    assert!(r.enter().is_ok());
}

#[test]
fn heartbeat_requires_a_known_nonce() {
    let mut r = rig(&[]);
    let nonce = r.nonce();
    assert!(is_rejected(&mut r, 1, None, HeartbeatRejection::NoNonce));
    assert!(is_rejected(&mut r, 1, Some(nonce ^ 1), HeartbeatRejection::UnknownNonce));
    assert_eq!(r.denial_reason(), DenialReason::HeartbeatRejected);
    assert_eq!(r.status().rejected_grants, 2);
}

#[test]
fn reset_invalidates_nonces_and_keeps_the_epoch() {
    let mut r = rig(&[]);
    let nonce = r.nonce();
    r.heartbeat(5, 1_000, Some(nonce)).unwrap();
    r.publisher.reset(&mut r.events).unwrap();
    assert_eq!(r.denial_reason(), DenialReason::Reset);
    assert!(is_rejected(&mut r, 5, Some(nonce), HeartbeatRejection::UnknownNonce));
    let e = r.heartbeat(4, 1_000, None).unwrap_err();
    assert_eq!(
        (e.status(), e.message(), e.token()),
        (Status::Fenced, "election version mismatch: local=5, received=4", 5)
    );
    assert!(r.publisher.cell().enter_class(WriteClass::Replication).is_ok());
}

#[test]
fn ttls_are_bounded_and_never_wrap() {
    let mut r = rig(&[("gate.ttl_max_ms", "2000")]);
    let nonce = Some(r.nonce());
    for (ttl, message) in [(0, "must be greater than 0"), (99, "below the minimum")] {
        let e = r.heartbeat(1, ttl, nonce).unwrap_err();
        assert!(e.status() == Status::InvalidArgument && e.message().contains(message), "{e}");
    }
    assert_eq!(r.denial_reason(), DenialReason::HeartbeatRejected);
    for ttl in [u64::MAX, u64::MAX / MS, 2_001] {
        assert!(r.heartbeat(1, ttl, nonce).unwrap_err().message().contains("gate.ttl_max_ms"));
    }
    let reply = r.heartbeat(1, 2_000, nonce).unwrap();
    assert_eq!(reply.remaining_ns, crate::base::clock::holder_ttl(2_000 * MS));
}

#[test]
fn renewal_never_shortens_the_lease() {
    let mut r = rig(&[]);
    r.grant(1, 10_000).unwrap();
    let before = r.publisher.remaining_ns(r.now());
    assert_eq!(r.grant(1, 200).unwrap().remaining_ns, before);
    assert!(r.grant(1, 20_000).unwrap().remaining_ns > before);
    assert_eq!(r.status().min_remaining_us, Some(before / 1_000));
}

#[test]
fn epoch_order_decides_between_fence_renewal_and_grant() {
    let mut r = rig(&[]);
    r.grant(5, 1_000).unwrap();
    let permit = r.enter().unwrap();
    let before = r.publisher.remaining_ns(r.now());
    assert_eq!(r.grant(4, 60_000).unwrap_err().status(), Status::Fenced);
    assert_eq!(r.publisher.remaining_ns(r.now()), before);
    r.clock.advance(100 * MS);
    assert!(r.grant(5, 1_000).unwrap().accepted);
    r.grant(6, 1_000).unwrap();
    assert_eq!((r.status().grants, r.status().renewals), (2, 1));
    assert_eq!(permit.finish(), Verdict::Uncertain, "the permit's epoch was superseded");
    assert_eq!(r.enter().unwrap().epoch(), 6);
    assert_eq!(*r.epochs.writes.lock().unwrap(), [5, 6]);
    assert_eq!(
        (r.publisher.cell().check_epoch(6), r.publisher.cell().check_epoch(5)),
        (Ok(()), Err(6))
    );
}

#[test]
fn excessive_epoch_jump_is_rejected() {
    let mut r = rig(&[("gate.epoch_jump_max", "10")]);
    let nonce = Some(r.nonce());
    for invalid in [0, 11, 1 << 63, u64::MAX] {
        assert_eq!(
            r.heartbeat(invalid, 1_000, nonce).unwrap_err().status(),
            Status::InvalidArgument,
            "{invalid}"
        );
        assert_eq!(
            r.publisher.observe(invalid, "b", &mut r.events).is_err(),
            invalid != 0,
            "{invalid}"
        );
    }
    assert!(r.heartbeat(10, 1_000, nonce).is_ok());
    assert_eq!(r.grant(1 << 63, 1_000).unwrap_err().status(), Status::InvalidArgument);
    // Grants from the node's own ledger are trusted, so the epoch increase is not limited.
    assert!(r.grant(1 << 40, 1_000).unwrap().accepted);
}

#[test]
fn unpersisted_epoch_does_not_open_the_gate() {
    let mut r = rig(&[]);
    r.grant(1, 1_000).unwrap();
    r.epochs.broken.store(true, SeqCst);
    assert_eq!(r.grant(2, 1_000).unwrap_err().status(), Status::Io);
    assert_eq!(r.enter().unwrap().epoch(), 1);
    assert!(r.grant(1, 1_000).unwrap().accepted, "a renewal stores nothing");
    // Another node's epoch closes the gate without having to be persisted first.
    r.publisher.observe(3, "b", &mut r.events).unwrap();
    assert_eq!(r.denial_reason(), DenialReason::Superseded);
    assert_eq!(r.grant(3, 1_000).unwrap_err().status(), Status::Fenced);
}

#[test]
fn higher_foreign_epoch_closes_the_gate() {
    let mut r = rig(&[]);
    r.grant(5, 60_000).unwrap();
    let permit = r.enter().unwrap();
    r.publisher.observe(5, "b", &mut r.events).unwrap();
    assert!(r.enter().is_ok(), "an equal epoch is ignored");
    r.publisher.observe(6, "b", &mut r.events).unwrap();
    assert_eq!(
        (r.denial_reason(), permit.finish()),
        (DenialReason::Superseded, Verdict::Uncertain)
    );
    let expected = [
        GateEvent::Lost { epoch: 5, reason: DenialReason::Superseded },
        GateEvent::Overrun { epoch: 5, in_flight: 1 },
    ];
    assert!(r.events().ends_with(&expected));
    let e = r.grant(6, 1_000).unwrap_err();
    assert_eq!((e.status(), e.message()), (Status::Fenced, "epoch 6 belongs to b"));
    assert_eq!(r.status().holder_hint.as_deref(), Some("b"));
    r.grant(7, 1_000).unwrap();
    assert_eq!((r.enter().unwrap().epoch(), r.status().holder_hint), (7, None));
}

#[test]
fn conflicting_settings_are_rejected() {
    let mut config = Config::new();
    config.set("gate.ttl_min_ms", "5000").unwrap().set("gate.ttl_max_ms", "4000").unwrap();
    assert_eq!(GateOptions::from_config(&config).unwrap_err().status(), Status::InvalidArgument);
    assert_eq!("log-only".parse::<GateMode>().unwrap(), GateMode::LogOnly);
    assert!("log_only".parse::<GateMode>().is_err());
}

/// Exercises the fast path.
#[test]
fn gate_opens_and_expires_on_system_clocks() {
    let now = || Moment::now(&crate::base::SystemClock);
    let setup = GateSetup {
        name: "real".to_owned(),
        options: GateOptions::from_config(&Config::new()).unwrap(),
        epochs: Arc::new(MemoryEpochs::default()),
        injected: None,
    };
    let mut events = Vec::new();
    let mut publisher = Publisher::new(setup, now(), &mut events).unwrap();
    let start = now();
    publisher.grant(3, 200 * MS, start, start, &mut events).unwrap();
    let reason = wait_until("the gate closes", || {
        publisher.tick(now(), &mut events);
        publisher.cell().enter().err()
    });
    let at = start.elapsed_ns(now());
    assert_eq!(reason, DenialReason::Expired);
    assert!(at > 100 * MS, "closed after {at} ns");
}

#[test]
fn check_counts_nothing() {
    for mode in ["block-write", "log-only"] {
        let r = rig(&[("gate.mode", mode)]);
        let before = r.status();
        assert_eq!(r.publisher.cell().check().is_ok(), mode == "log-only");
        assert_eq!(r.status(), before);
    }
}

/// The TTL and the interval of docs/guides/gate-your-database.md.
#[test]
fn one_lost_heartbeat_is_harmless_at_the_documented_interval() {
    for is_reply_lost in [false, true] {
        let mut r = rig(&[]);
        let mut nonce = r.nonce();
        for beat in 0..12 {
            if beat != 5 {
                nonce = r.heartbeat(1, 3_000, Some(nonce)).unwrap().next_nonce;
            } else if is_reply_lost {
                r.heartbeat(1, 3_000, Some(nonce)).unwrap();
            }
            for _ in 0..30 {
                r.advance(20);
                assert_eq!(r.enter().unwrap().finish(), Verdict::Held);
            }
        }
        assert!(matches!(r.events()[..], [GateEvent::Granted { .. }]));
    }
}

#[test]
fn warning_names_the_heartbeat_interval_that_would_do() {
    let mut r = rig(&[]);
    let mut nonce = r.nonce();
    for _ in 0..3 {
        nonce = r.heartbeat(1, 3_000, Some(nonce)).unwrap().next_nonce;
        r.advance(1_000);
    }
    let warning = r.events().pop().unwrap().to_string();
    assert!(warning.ends_with("send a heartbeat at least every 600 ms"), "{warning}");
}
