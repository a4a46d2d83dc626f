//! Fills the tables of locks, sessions and the small components.

use super::{Attack, Client, Scale, TTL_MS, request};
use crate::base::{Key, SessionId, Token};
use crate::ledger::{
    AclQuery, ClaimOp, ClaimQuery, ComponentQuery, GateOp, GateQuery, HOLDERS_MAX, IssuedLeaseOp,
    IssuedLeaseQuery, KEYS_MAX, LockMode, METADATA_MAX, Op, Outcome, PAGE_MAX, Query,
    REVOKE_REASON_MAX, Request, RequiredLock, Spec,
};

const LOCKS: usize = 1_000_000;
const SESSIONS: usize = 16_000;
const WAITERS: usize = 1_024;
/// The limit on jobs, campaigns and handover records, less some room for other clients.
const ROWS: usize = 16_384 - 64;
const ISSUED_LEASES: usize = 65_536 - 64;
const TAKEN_OVER: usize = 2_048;
/// The limit on the campaigns of a session.
const PER_SESSION: usize = 1_024;
const SECRETS: u128 = 1 << 100;

pub const FOREVER: Option<u64> = Some(u64::MAX);

pub fn key(name: &str, n: usize) -> Key {
    Key::new(format!("{name}/{n:07}").as_bytes()).unwrap()
}

/// Returns a key of the maximum length, which differs from its neighbors only at the end.
pub fn long_key(name: &str, n: usize) -> Key {
    key(&format!("{name:-<1016}"), n)
}

pub fn spec(mode: LockMode) -> Spec {
    Spec { mode, ttl_ms: TTL_MS, ..Spec::default() }
}

pub fn acquire(key: Key, spec: Spec, wait_ms: Option<u64>) -> Op {
    Op::Acquire { key, spec, wait_ms, req: 1 }
}

/// Executes requests, none of which may be rejected.
#[track_caller]
pub fn run_all(client: &mut dyn Client, requests: impl Iterator<Item = Request>) -> Vec<Outcome> {
    let outcomes = Vec::from_iter(client.run(requests.collect()).into_iter().map(Result::unwrap));
    assert_eq!(outcomes.iter().find(|outcome| matches!(outcome, Outcome::Rejected(_))), None);
    outcomes
}

/// Acquires free locks, and returns their tokens.
pub fn hold(client: &mut dyn Client, session: SessionId, keys: &[Key], spec: &Spec) -> Vec<Token> {
    let acquire = |keys: &[Key]| {
        let (keys, spec) = (keys.to_vec(), spec.clone());
        request(session, Op::AcquireAll { keys, spec, wait_ms: None, req: 0 })
    };
    let tokens = |outcome| match outcome {
        Outcome::Granted { token, .. } => (token.0..).take(KEYS_MAX).map(Token),
        other => panic!("{other:?}"),
    };
    let outcomes = run_all(client, keys.chunks(KEYS_MAX).map(acquire));
    outcomes.into_iter().flat_map(tokens).take(keys.len()).collect()
}

pub fn keys(key: fn(&str, usize) -> Key, name: &str, count: usize) -> Vec<Key> {
    (0..count).map(|n| key(name, n)).collect()
}

fn fill_components(client: &mut dyn Client, scale: Scale) {
    let leases = keys(long_key, "lease", scale.of(ROWS));
    for (leases, n) in leases.chunks(PER_SESSION).zip(1_000..) {
        let session = client.open("gates", SECRETS + n);
        let tokens = hold(client, session, leases, &spec(LockMode::Exclusive));
        let ops = leases.iter().cloned().zip(tokens).flat_map(|(key, token)| {
            let record = vec![7; 256];
            [
                GateOp::Campaign { lease_key: key.clone(), gate: "g".repeat(64) }.into(),
                GateOp::SetRecord { lease_key: key.clone(), token, sequence: 1, record }.into(),
                Op::from(ClaimOp::Claim { job: key, tick_ms: 1, nonce: 1 }),
            ]
        });
        run_all(client, ops.map(|op| request(session, op)));
    }
    let granter = client.open("granter", SECRETS);
    let token = hold(client, granter, &[key("granter", 0)], &spec(LockMode::Exclusive))[0];
    let promote = |lease_key| {
        let by = RequiredLock { key: key("granter", 0), token };
        request(granter, IssuedLeaseOp::Promote { by, lease_key, holder: "h".repeat(64), epoch: 0 })
    };
    run_all(client, keys(key, "issued", scale.of(ISSUED_LEASES)).into_iter().map(promote));
}

pub fn fill(client: &mut dyn Client, scale: Scale) -> Attack {
    let (exclusive, session) = (spec(LockMode::Exclusive), client.open("locks", SECRETS + 1));
    let tokens = hold(client, session, &keys(key, "lock", scale.of(LOCKS)), &exclusive);
    let open = |n| {
        let (secret, name) = (2 * SECRETS + n as u128, format!("{n:064}"));
        request(SessionId(0), Op::OpenSession { secret, name, ttl_ms: TTL_MS })
    };
    run_all(client, (0..scale.of(SESSIONS)).map(open));
    fill_components(client, scale);

    let large = |mode| Spec { metadata: vec![7; METADATA_MAX], ..spec(mode) };
    let crowded = keys(long_key, "crowded", 4);
    for key in &crowded {
        let holder = request(session, acquire(key.clone(), large(LockMode::Shared), None));
        run_all(client, std::iter::repeat_n(holder, scale.of(HOLDERS_MAX as usize)));
    }
    for key in crowded.iter().chain([&key("lock", 0)]) {
        let waiter = request(session, acquire(key.clone(), large(LockMode::Exclusive), FOREVER));
        run_all(client, std::iter::repeat_n(waiter, scale.of(WAITERS)));
    }
    let heir = client.open("heir", SECRETS + 2);
    hold(client, heir, &keys(long_key, "heir", scale.of(TAKEN_OVER)), &large(LockMode::Shared));

    let take_over = |old: u128, new: u128| Op::TakeOver {
        old_secret: SECRETS + old,
        secret: SECRETS + new,
        name: "heir".into(),
        ttl_ms: TTL_MS,
        keep_locks: true,
        predecessor_exited: true,
    };
    let (many, reason) = (keys(long_key, "lease", KEYS_MAX), "r".repeat(REVOKE_REASON_MAX));
    let ops = [
        Op::AcquireAll { keys: many.clone(), spec: exclusive, wait_ms: FOREVER, req: 2 },
        Op::Cancel { keys: many, req: 2 },
        Op::Revoke { key: crowded[0].clone(), token: None, reason, force_after_ms: None },
        Op::HandOver { key: key("lock", 0), token: tokens[0], to: "nobody".into() },
        Op::RenewSession,
    ];
    let mut requests = Vec::from(ops.map(|op| request(session, op)));
    requests.extend([take_over(2, 3), take_over(3, 2)].map(|op| request(SessionId(0), op)));

    let (limit, all) = (u64::MAX, Vec::new);
    let components = [
        ComponentQuery::Acl(AclQuery::Usage(String::new())),
        ComponentQuery::Claims(ClaimQuery { prefix: all(), limit, after: None }),
        ComponentQuery::Gates(GateQuery::Leases { after: None, limit }),
        ComponentQuery::IssuedLeases(IssuedLeaseQuery { prefix: all(), limit, after: None }),
    ];
    let mut queries = Vec::from(components.map(Query::Component));
    for prefix in ["", "crowded", "lease", "lock"] {
        queries.push(Query::Locks { prefix: prefix.into(), after: None, limit: PAGE_MAX });
        queries.push(Query::Busiest { prefix: prefix.into(), limit: PAGE_MAX });
    }
    queries.extend([
        Query::Lock(crowded[0].clone()),
        Query::Sessions { start: 0 },
        Query::Held { session, limit: PAGE_MAX },
    ]);
    Attack { requests, queries }
}
