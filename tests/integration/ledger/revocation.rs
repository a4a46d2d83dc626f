//! Revoking a gate's lease never creates two holders.

use tenure::base::{SessionId, Token};
use tenure::ledger::{
    Event, GrantId, GrantStatus, Op, Outcome, Params, RenewalMode, Spec, TerminationReason,
};

use super::harness::{Harness, key};

const LEASE: &str = "primary";
const TTL_MS: u32 = 10_000;
const SECRET: u128 = 1;

/// A primary that holds a gate's lease, and a replica that waits for it.
struct Pair {
    harness: Harness,
    primary: SessionId,
    replica: SessionId,
    token: Token,
}

impl Pair {
    fn new() -> Pair {
        let mut harness = Harness::new(Params::default());
        let (primary, replica) = (harness.open(SECRET, TTL_MS), harness.open(2, 3_600_000));
        let spec = Spec { ttl_ms: TTL_MS, renew: RenewalMode::Gate, ..Spec::default() };
        let token = harness.hold(primary, LEASE, &spec);
        harness.wait(replica, LEASE, 1);
        Pair { harness, primary, replica, token }
    }

    /// Returns the time until the replica receives the lease, ms. With `renew` the primary keeps
    /// renewing its session; the second value is the time of its last successful renewal.
    fn wait_for_failover(&mut self, renew: bool) -> (u32, u32) {
        let mut last_renewal = 0;
        for elapsed in (0..10 * TTL_MS).step_by(100) {
            if self.harness.holders(LEASE) == [self.replica] {
                return (elapsed, last_renewal);
            }
            if renew
                && matches!(
                    self.harness.request(self.primary, Op::RenewSession),
                    Outcome::Renewed { .. }
                )
            {
                last_renewal = elapsed;
            }
            self.harness.advance(100);
        }
        panic!("the lease was never reassigned");
    }

    fn losses(&mut self) -> Vec<TerminationReason> {
        let reason = |event| match event {
            Event::Lost { reason: why, .. } => Some(why),
            _ => None,
        };
        self.harness.events().into_iter().filter_map(reason).collect()
    }
}

fn force_release() -> Op {
    Op::ForceRelease { key: key(LEASE), token: None, delay_ms: Some(0) }
}

fn revoke() -> Op {
    Op::Revoke { key: key(LEASE), token: None, reason: String::new(), force_after_ms: Some(500) }
}

fn end_sessions(name: &str, from: SessionId) -> Op {
    Op::EndSessions { name: name.into(), from }
}

/// Returns the bounded forms of the three commands above, with bounds that spare nobody.
fn bounded_commands() -> [Op; 3] {
    let (max_token, max_session) = (Token(u64::MAX), SessionId(u64::MAX));
    let (reason, force_after_ms) = (String::new(), Some(500));
    [
        Op::ForceReleaseUpTo { key: key(LEASE), max_token, delay_ms: 0 },
        Op::RevokeUpTo { key: key(LEASE), max_token, reason, force_after_ms },
        Op::EndSessionsUpTo { name: "s1".into(), from: SessionId(0), max_session },
    ]
}

fn take_over(keep: bool, predecessor_exited: bool) -> Op {
    let name = "successor".to_owned();
    Op::TakeOver {
        old_secret: SECRET,
        secret: 3,
        name,
        ttl_ms: 3_600_000,
        keep_locks: keep,
        predecessor_exited,
    }
}

#[test]
fn partitioned_primary_keeps_its_lease_until_it_expires() {
    let end = end_sessions("s1", SessionId(0));
    let ops = [force_release(), revoke(), take_over(true, false), take_over(false, false), end];
    for op in ops.into_iter().chain(bounded_commands()) {
        let mut pair = Pair::new();
        pair.harness.request(SessionId(0), op.clone());
        let (elapsed, _) = pair.wait_for_failover(false);
        assert!((TTL_MS..TTL_MS + 500).contains(&elapsed), "{op:?}: {elapsed} ms");
        assert_eq!(pair.losses().len(), 1, "{op:?}");
    }
}

#[test]
fn revoked_lease_expires_on_time_in_a_longer_session() {
    let mut pair = Pair::new();
    let spec = Spec { ttl_ms: 2_000, renew: RenewalMode::Gate, ..Spec::default() };
    pair.harness.hold(pair.primary, "short", &spec);
    pair.harness.wait(pair.replica, "short", 2);
    let revoke = Op::Revoke {
        key: key("short"),
        token: None,
        reason: String::new(),
        force_after_ms: Some(500),
    };
    pair.harness.request(SessionId(0), revoke);
    (0..21).for_each(|_| pair.harness.advance(100));
    assert_eq!(pair.harness.holders("short"), [pair.replica]);
}

#[test]
fn lease_is_reassigned_as_soon_as_the_primary_confirms() {
    let mut pair = Pair::new();
    pair.harness.request(SessionId(0), force_release());
    assert_eq!(pair.losses(), [TerminationReason::Forced]);
    let grant = GrantId { session: pair.primary, key: key(LEASE), token: pair.token };
    assert_eq!(pair.harness.ledger.grant_status(&grant), GrantStatus::Revoked);

    pair.harness.release(pair.replica, LEASE, pair.token);
    assert_eq!(pair.harness.holders(LEASE), [pair.primary], "only the holder can confirm");
    pair.harness.release(pair.primary, LEASE, pair.token);
    assert_eq!(pair.harness.holders(LEASE), [pair.replica]);
}

#[test]
fn primary_that_renews_but_never_confirms_loses_its_session_first() {
    let mut pair = Pair::new();
    pair.harness.request(SessionId(0), force_release());
    let (elapsed, last_renewal) = pair.wait_for_failover(true);
    assert!(elapsed >= last_renewal + TTL_MS, "renewed at {last_renewal}, lost at {elapsed} ms");
    assert!(elapsed < 3 * TTL_MS + 500, "{elapsed} ms");
}

#[test]
fn unconfirmed_revocation_survives_a_snapshot() {
    let mut pair = Pair::new();
    pair.harness.request(SessionId(0), force_release());
    pair.harness.restart();
    let grant = GrantId { session: pair.primary, key: key(LEASE), token: pair.token };
    assert_eq!(pair.harness.ledger.grant_status(&grant), GrantStatus::Revoked);
    pair.wait_for_failover(true);
}

#[test]
fn takeover_needs_no_delay_if_the_predecessor_has_exited() {
    let mut pair = Pair::new();
    let outcome = pair.harness.request(SessionId(0), take_over(true, true));
    let Outcome::TakenOver { id, .. } = outcome else { panic!("{outcome:?}") };
    assert_eq!(pair.harness.holders(LEASE), [id]);

    let mut pair = Pair::new();
    pair.harness.request(SessionId(0), take_over(false, true));
    assert_eq!(pair.harness.holders(LEASE), [pair.replica]);
}

#[test]
fn takeover_does_not_cancel_a_revocation() {
    let mut pair = Pair::new();
    pair.harness.request(SessionId(0), revoke());
    pair.harness.request(SessionId(0), take_over(true, true));
    assert_eq!(pair.harness.holders(LEASE), [pair.replica]);
}

#[test]
fn sessions_of_a_client_end_in_batches_that_survive_a_restart() {
    let mut pair = Pair::new();
    let open = |secret| Op::OpenSession { secret, name: "s1".into(), ttl_ms: 3_600_000 };
    (10..4_509).for_each(|secret| _ = pair.harness.request(SessionId(0), open(secret)));
    let (mut counts, mut cursor) = (Vec::new(), Some(SessionId(0)));
    while let Some(from) = cursor {
        let outcome = pair.harness.request(SessionId(0), end_sessions("s1", from));
        let Outcome::SessionsEnded { count, next } = outcome else { panic!("{outcome:?}") };
        counts.push(count);
        cursor = next;
        pair.harness.restart();
    }
    assert_eq!(counts, [2_000, 2_000, 500]);
    let (elapsed, last_renewal) = pair.wait_for_failover(true);
    assert_eq!(last_renewal, 0, "an ended session cannot be renewed");
    assert!((TTL_MS..TTL_MS + 500).contains(&elapsed), "{elapsed} ms");
    assert_eq!(pair.harness.ledger.counts().sessions, 1, "only the replica's session is left");
}
