//! Runs random commands against the ledger and the reference model, and compares all outcomes,
//! events and views. proptest prints and saves the seed of a failing case.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use proptest::prelude::*;
use tenure::base::{Key, SessionId, Token, VirtualClock};
use tenure::engine::{Backend, EventSink, LedgerReader, MemoryEngine};
use tenure::ledger::{
    Event, HolderChange, IssuedLeaseOp, KeyPattern, Ledger, LockMode, LockView, LogEntry, LogId,
    Op, Outcome, Params, RenewalMode, Request, RequiredLock, Restore, SessionInfo, Spec, Stamp,
};

use super::model::Model;

/// A command whose sessions and tokens are indexes that [`Script`] resolves at run time.
#[derive(Clone, Debug)]
enum Action {
    Open { nonce: u8, ttl: u32 },
    RenewSession { actor: u8 },
    CloseSession { actor: u8 },
    Acquire { actor: u8, key: u8, spec: Spec, wait: Option<u64> },
    AcquireAll { actor: u8, keys: Vec<u8>, spec: Spec, wait: Option<u64> },
    Cancel { actor: u8, keys: Vec<u8>, back: u8 },
    CancelAhead { actor: u8, key: u8, spec: Spec },
    Release { grant: u8, actor: Option<u8> },
    ReleaseAll { actor: u8 },
    Renew { grant: u8, ttl: u32 },
    Force { key: u8, grant: Option<u8>, delay: Option<u32> },
    Revoke { actor: u8, key: u8, grant: Option<u8>, reason: usize, force: Option<u32> },
    Annotate { grant: u8, actor: Option<u8>, meta: usize },
    HandOver { grant: u8, awaited: bool, actor: Option<u8>, to: u8 },
    TakeOver { old: u8, nonce: u8, keep: bool },
    IssuedLease { grant: u8, actor: Option<u8>, lease_key: u8, op_kind: u8, epoch: u64 },
    Retry { back: u8 },
    Tick,
}

#[derive(Clone, Debug)]
struct Step {
    elapsed_ms: u64,
    new_instance: bool,
    new_term: bool,
    stale_term: bool,
    has_seq: bool,
    actions: Vec<Action>,
}

fn spec() -> impl Strategy<Value = Spec> {
    let mode = prop_oneof![
        4 => Just(LockMode::Exclusive),
        2 => Just(LockMode::Shared),
        2 => (0u32..4, 2u32..4)
            .prop_map(|(count, limit)| LockMode::Semaphore { units: count, limit }),
    ];
    (
        mode,
        prop_oneof![Just(50u32), Just(100), Just(300), Just(700), Just(5_000)],
        any::<bool>(),
        0u32..4,
        0usize..10,
    )
        .prop_map(|(mode, ttl_ms, manual, delay, meta)| Spec {
            mode,
            ttl_ms,
            renew: if manual { RenewalMode::Manual } else { RenewalMode::Session },
            lock_delay_ms: if delay == 0 { 250 } else { 0 },
            metadata: vec![7; meta],
        })
}

fn wait() -> impl Strategy<Value = Option<u64>> {
    prop_oneof![
        Just(None),
        Just(Some(0)),
        Just(Some(150)),
        Just(Some(1_000)),
        Just(Some(u64::MAX)),
        Just(Some(u64::MAX))
    ]
}

fn action() -> impl Strategy<Value = Action> {
    let keys = || proptest::collection::vec(0u8..5, 0..4);
    prop_oneof![
        3 => (0u8..8, prop_oneof![Just(99u32), Just(200), Just(1_000), Just(4_000), Just(60_000)])
            .prop_map(|(nonce, ttl)| Action::Open { nonce, ttl }),
        3 => (0u8..6).prop_map(|actor| Action::RenewSession { actor }),
        1 => (0u8..6).prop_map(|actor| Action::CloseSession { actor }),
        12 => (0u8..6, 0u8..5, spec(), wait())
            .prop_map(|(actor, key, spec, wait)| Action::Acquire { actor, key, spec, wait }),
        6 => (0u8..6, keys(), spec(), wait())
            .prop_map(|(actor, keys, spec, wait)| Action::AcquireAll { actor, keys, spec, wait }),
        3 => (0u8..6, keys(), 0u8..6)
            .prop_map(|(actor, keys, back)| Action::Cancel { actor, keys, back }),
        1 => (0u8..6, 0u8..5, spec())
            .prop_map(|(actor, key, spec)| Action::CancelAhead { actor, key, spec }),
        9 => (0u8..8, proptest::option::weighted(0.2, 0u8..6))
            .prop_map(|(grant, actor)| Action::Release { grant, actor }),
        1 => (0u8..6).prop_map(|actor| Action::ReleaseAll { actor }),
        3 => (0u8..8, prop_oneof![Just(99u32), Just(100), Just(2_000)])
            .prop_map(|(grant, ttl)| Action::Renew { grant, ttl }),
        2 => (
            0u8..5,
            proptest::option::of(0u8..8),
            proptest::option::of(prop_oneof![Just(0u32), Just(100), Just(u32::MAX)])
        )
            .prop_map(|(key, grant, delay)| Action::Force { key, grant, delay }),
        3 => (
            0u8..8,
            0u8..5,
            proptest::option::of(0u8..8),
            0usize..40,
            proptest::option::of(prop_oneof![Just(0u32), 1u32..400, Just(u32::MAX)])
        )
            .prop_map(|(actor, key, grant, reason, force)| Action::Revoke {
                actor, key, grant, reason: if reason == 0 { 300 } else { reason }, force
            }),
        2 => (0u8..8, proptest::option::weighted(0.2, 0u8..6), 0usize..10)
            .prop_map(|(grant, actor, meta)| Action::Annotate { grant, actor, meta }),
        3 => (
            0u8..8, proptest::bool::weighted(0.7), proptest::option::weighted(0.1, 0u8..6), 0u8..8
        )
            .prop_map(|(grant, awaited, actor, to)| Action::HandOver { grant, awaited, actor, to }),
        2 => (0u8..8, 0u8..8, any::<bool>())
            .prop_map(|(old, nonce, keep)| Action::TakeOver { old, nonce, keep }),
        2 => (0u8..8, proptest::option::weighted(0.1, 0u8..6), 0u8..2, 0u8..4, 0u64..4)
            .prop_map(|(grant, actor, lease_key, op_kind, epoch)| Action::IssuedLease {
                grant, actor, lease_key, op_kind, epoch
            }),
        3 => (0u8..12).prop_map(|back| Action::Retry { back }),
        1 => Just(Action::Tick),
    ]
}

fn steps(n: usize) -> impl Strategy<Value = Vec<Step>> {
    let elapsed_ms = prop_oneof![
        3 => Just(0u64), 2 => Just(1), 4 => 1u64..120, 2 => 100u64..700, 1 => Just(5_000)
    ];
    let step = (elapsed_ms, 0u8..30, any::<bool>(), proptest::collection::vec(action(), 0..4))
        .prop_map(|(elapsed_ms, fault, has_seq, actions)| Step {
            elapsed_ms,
            new_instance: fault == 0,
            new_term: fault == 1,
            stale_term: fault == 2,
            has_seq,
            actions,
        });
    proptest::collection::vec(step, 1..n).prop_map(|mut steps| {
        // Almost every command needs a session.
        for nonce in 0..3 {
            steps[0].actions.insert(0, Action::Open { nonce, ttl: 60_000 });
        }
        steps
    })
}

fn params(slice: u32) -> Params {
    Params {
        max_step_ms: 2_000,
        expiry_batch_size: slice,
        dedup_window: 4,
        max_locks: 14,
        max_sessions: 5,
        max_waiters_per_key: 3,
        max_metadata: 8,
        max_keys: 3,
        ..Params::default()
    }
}

fn key(n: u8) -> Key {
    Key::new(format!("key-{n}{}", "x".repeat(usize::from(n) * 10)).as_bytes()).unwrap()
}

/// Converts actions to requests, based on earlier outcomes.
#[derive(Default)]
struct Script {
    sessions: Vec<SessionId>,
    grants: Vec<(SessionId, Key, Token)>,
    /// The sessions that are still open.
    alive: Vec<SessionId>,
    held: Vec<(SessionId, Key, Token)>,
    sent: Vec<Request>,
    /// Includes waits that have ended, so that they can be cancelled again.
    waiting: Vec<(SessionId, u64, Vec<Key>)>,
    /// Session and request ID of each request that is currently queued.
    queued: BTreeSet<(SessionId, u64)>,
    req: u64,
    seq: u64,
}

fn nth<T: Clone>(list: &[T], n: u8) -> Option<T> {
    // Prefer recent items.
    list.iter().rev().nth(usize::from(n)).cloned()
}

/// Picks a live item two times out of three, because most requests for dead ones are rejected.
fn prefer_live<T: Clone>(live: &[T], all: &[T], n: u8) -> Option<T> {
    if live.is_empty() || n % 3 == 2 {
        nth(all, n)
    } else {
        live.get(usize::from(n) % live.len()).cloned()
    }
}

impl Script {
    fn request(&mut self, action: &Action, has_seq: bool) -> Vec<Request> {
        let session =
            |actor: u8| prefer_live(&self.alive, &self.sessions, actor).unwrap_or(SessionId(12));
        let grant_of = |n: u8| prefer_live(&self.held, &self.grants, n);
        let mut follow_up = None;
        let (actor, op) = match action {
            Action::Open { nonce, ttl } => {
                let name = if *nonce == 7 { String::new() } else { format!("n{nonce}") };
                (SessionId(0), Op::OpenSession { secret: u128::from(*nonce), name, ttl_ms: *ttl })
            }
            Action::RenewSession { actor } => (session(*actor), Op::RenewSession),
            Action::CloseSession { actor } => (session(*actor), Op::CloseSession),
            Action::Acquire { actor, key: k, spec, wait } => {
                self.req += 1;
                (
                    session(*actor),
                    Op::Acquire { key: key(*k), spec: spec.clone(), wait_ms: *wait, req: self.req },
                )
            }
            Action::AcquireAll { actor, keys, spec, wait } => {
                self.req += 1;
                let keys = keys.iter().map(|k| key(*k)).collect();
                (
                    session(*actor),
                    Op::AcquireAll { keys, spec: spec.clone(), wait_ms: *wait, req: self.req },
                )
            }
            Action::Cancel { actor, keys, back } => match nth(&self.waiting, *back) {
                Some((actor, req, keys)) => (actor, Op::Cancel { keys, req }),
                None => (
                    session(*actor),
                    Op::Cancel { keys: keys.iter().map(|k| key(*k)).collect(), req: self.req },
                ),
            },
            Action::CancelAhead { actor, key: k, spec } => {
                self.req += 1;
                follow_up = Some(Op::Acquire {
                    key: key(*k),
                    spec: spec.clone(),
                    wait_ms: None,
                    req: self.req,
                });
                (session(*actor), Op::Cancel { keys: vec![key(*k)], req: self.req })
            }
            Action::Release { grant, actor } => match grant_of(*grant) {
                Some((owner, key, token)) => {
                    (actor.map_or(owner, session), Op::Release { key, token })
                }
                None => (session(0), Op::Release { key: key(0), token: Token(3) }),
            },
            Action::ReleaseAll { actor } => (session(*actor), Op::ReleaseAll),
            Action::Renew { grant, ttl } => match grant_of(*grant) {
                Some((owner, key, token)) => (owner, Op::Renew { key, token, ttl_ms: *ttl }),
                None => (session(0), Op::Renew { key: key(0), token: Token(3), ttl_ms: *ttl }),
            },
            Action::Force { key: k, grant, delay } => match grant.and_then(grant_of) {
                Some((_, key, token)) => {
                    (SessionId(0), Op::ForceRelease { key, token: Some(token), delay_ms: *delay })
                }
                None => {
                    (SessionId(0), Op::ForceRelease { key: key(*k), token: None, delay_ms: *delay })
                }
            },
            Action::Revoke { actor, key: k, grant, reason, force } => {
                let reason = "w".repeat(*reason);
                let (key, token) = match grant.and_then(grant_of) {
                    Some((_, key, token)) => (key, Some(token)),
                    None => (key(*k), None),
                };
                (session(*actor), Op::Revoke { key, token, reason, force_after_ms: *force })
            }
            Action::Annotate { grant, actor, meta } => {
                let metadata = vec![9; *meta];
                match grant_of(*grant) {
                    Some((owner, key, token)) => {
                        (actor.map_or(owner, session), Op::Annotate { key, token, metadata })
                    }
                    None => (session(0), Op::Annotate { key: key(0), token: Token(3), metadata }),
                }
            }
            Action::HandOver { grant, awaited, actor, to } => {
                match self.awaited(*grant).filter(|_| *awaited).or_else(|| grant_of(*grant)) {
                    Some((owner, key, token)) => (
                        actor.map_or(owner, session),
                        Op::HandOver { key, token, to: format!("n{to}") },
                    ),
                    None => (
                        session(0),
                        Op::HandOver { key: key(0), token: Token(3), to: format!("n{to}") },
                    ),
                }
            }
            Action::TakeOver { old, nonce, keep } => {
                let (old, nonce, name) =
                    (u128::from(*old), u128::from(*nonce), format!("n{nonce}"));
                (
                    SessionId(0),
                    Op::TakeOver {
                        old_secret: old,
                        secret: nonce,
                        name,
                        ttl_ms: 1_000,
                        keep_locks: *keep,
                        predecessor_exited: false,
                    },
                )
            }
            Action::IssuedLease { grant, actor, lease_key, op_kind, epoch } => {
                let (owner, lock, term) =
                    grant_of(*grant).unwrap_or((session(0), key(0), Token(3)));
                let (by, lease_key, epoch) =
                    (RequiredLock { key: lock, token: term }, key(*lease_key), *epoch);
                let op = match op_kind {
                    0 | 1 => IssuedLeaseOp::Promote {
                        by,
                        lease_key,
                        holder: format!("h{epoch}"),
                        epoch: if *op_kind == 0 { 0 } else { epoch },
                    },
                    2 => IssuedLeaseOp::Extend {
                        by,
                        lease_key,
                        epoch,
                        ttl_ms: 100 + epoch as u32 * 300,
                    },
                    _ => IssuedLeaseOp::Acknowledge { by, lease_key, epoch },
                };
                (actor.map_or(owner, session), Op::from(op))
            }
            Action::Retry { back } => return nth(&self.sent, *back).into_iter().collect(),
            Action::Tick => (SessionId(0), Op::Tick),
        };
        let requests = std::iter::once(op).chain(follow_up).map(|op| {
            self.seq += 1;
            Request { session: actor, seq: if has_seq { self.seq } else { 0 }, op }
        });
        requests.collect()
    }

    fn record_outcome(&mut self, request: &Request, outcome: &Outcome) {
        self.sent.push(request.clone());
        let (keys, req) = match &request.op {
            Op::Acquire { key, req, .. } => (vec![key.clone()], *req),
            Op::AcquireAll { keys, req, .. } => (keys.clone(), *req),
            _ => (Vec::new(), 0),
        };
        match outcome {
            Outcome::Session { id, .. } | Outcome::TakenOver { id, .. }
                if !self.sessions.contains(id) =>
            {
                self.sessions.push(*id)
            }
            Outcome::Granted { token, .. } => self.granted(request.session, keys, *token),
            Outcome::Queued { .. } => {
                self.queued.insert((request.session, req));
                self.waiting.push((request.session, req, keys));
            }
            _ => {}
        }
    }

    fn record_state(&mut self, sessions: &[SessionInfo], locks: &[LockView]) {
        self.alive = sessions.iter().map(|s| s.id).collect();
        let holders = locks
            .iter()
            .flat_map(|l| l.holders.iter().map(|h| (h.session, l.key.clone(), h.token)));
        self.held = holders.collect();
    }

    /// Picks a grant that another session is waiting for.
    fn awaited(&self, n: u8) -> Option<(SessionId, Key, Token)> {
        let wanted = |key: &Key, by: SessionId| {
            self.waiting.iter().any(|(actor, req, keys)| {
                *actor != by && keys.contains(key) && self.queued.contains(&(*actor, *req))
            })
        };
        let grants: Vec<_> =
            self.held.iter().filter(|(owner, key, _)| wanted(key, *owner)).cloned().collect();
        nth(&grants, n)
    }

    /// Whether a request with the same session and ID is queued. An engine must not receive such a
    /// duplicate.
    fn is_queued(&self, request: &Request) -> bool {
        matches!(
            request.op,
            Op::Acquire { req, .. } | Op::AcquireAll { req, .. }
                if self.queued.contains(&(request.session, req))
        )
    }

    fn granted(&mut self, session: SessionId, keys: Vec<Key>, token: Token) {
        self.grants.extend(
            keys.into_iter().enumerate().map(|(i, k)| (session, k, Token(token.0 + i as u64))),
        );
    }

    fn record_event(&mut self, event: &Event) {
        if let Event::Granted { session, req, .. } | Event::WaitEnded { session, req, .. } = event {
            self.queued.remove(&(*session, *req));
        }
        if let Event::Granted { session, req, token, .. } = event
            && let Some(at) = self.waiting.iter().position(|w| (w.0, w.1) == (*session, *req))
        {
            let (session, _, keys) = self.waiting.remove(at);
            self.granted(session, keys, *token);
        }
    }
}

fn restored(ledger: &Ledger, piece: usize) -> Ledger {
    let mut bytes = Vec::new();
    ledger
        .snapshot(&mut |part| {
            bytes.extend_from_slice(part);
            Ok(())
        })
        .unwrap();
    let mut restore = Restore::new();
    bytes.chunks(piece).for_each(|c| restore.push(c).unwrap());
    restore.finish().unwrap()
}

#[derive(Default)]
struct Stamper {
    stamp: Stamp,
    log_term: u64,
    index: u64,
}

impl Stamper {
    fn next(&mut self, step: &Step) -> (LogId, Stamp) {
        self.stamp.ticks_ms += step.elapsed_ms;
        if step.new_instance {
            self.stamp.instance_id += 1;
        }
        if step.new_term {
            (self.stamp.term, self.log_term) = (self.log_term + 1, self.log_term + 1);
        }
        self.index += 1;
        let term = self.log_term + u64::from(step.stale_term);
        (LogId { term, index: self.index }, self.stamp)
    }
}

fn apply(ledger: &mut Ledger, at: LogId, entry: &LogEntry) -> (Vec<Outcome>, Vec<Event>) {
    let (mut outcomes, mut events) = (Vec::new(), Vec::new());
    ledger.apply(at, entry, None, &mut outcomes, &mut events);
    (outcomes, events)
}

/// The state that a watcher reconstructs from change events.
#[derive(Default)]
struct Watcher {
    revision: u64,
    last: BTreeMap<Key, HolderChange>,
}

type Held = Vec<(Key, Token, String, Vec<u8>, u32)>;

impl Watcher {
    /// Consumes the change events, checks their order, and returns the other events.
    fn without_changes(&mut self, events: Vec<Event>) -> Vec<Event> {
        let mut others = Vec::new();
        for event in events {
            let Event::Changed(change) = event else {
                others.push(event);
                continue;
            };
            assert!(change.revision > self.revision);
            self.revision = change.revision;
            self.last.insert(change.key.clone(), *change);
        }
        others
    }

    fn held(&self) -> Held {
        let one = |(key, c): (&Key, &HolderChange)| {
            c.holder.clone().map(|h| (key.clone(), h.token, h.name, h.metadata, h.holders))
        };
        self.last.iter().filter_map(one).collect()
    }
}

fn held(infos: &[LockView]) -> Held {
    let one = |i: &LockView| {
        let first = i.holders.first()?.clone();
        Some((i.key.clone(), first.token, first.name, first.metadata, i.holders.len() as u32))
    };
    infos.iter().filter_map(one).collect()
}

fn cases(n: u32) -> ProptestConfig {
    ProptestConfig { cases: n, max_shrink_iters: 4_000, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(cases(600))]

    /// Checks three ledgers: a plain one, a watched one, and one that is often restored from a
    /// snapshot. All must match the model's outcomes, events, locks and sessions, and have the same
    /// state hash.
    #[test]
    #[ignore = "slow"]
    fn ledger_matches_the_model(steps in steps(60)) {
        let params = params(u32::MAX);
        let mut model = Model::new(params);
        let (mut one, mut with_watch) = (Ledger::new(params), Ledger::new(params));
        let mut copy = Ledger::new(params);
        let mut watches = tenure::ledger::WatchRegistry::default();
        watches.add(&KeyPattern::Prefix(Vec::new()));
        let (mut script, mut stamper) = (Script::default(), Stamper::default());
        let mut watched = Watcher::default();
        for (i, step) in steps.iter().enumerate() {
            let (at, stamp) = stamper.next(step);
            let mut ops: Vec<Request> =
                step.actions.iter().flat_map(|a| script.request(a, step.has_seq)).collect();
            // The model has no components. The replica comparison below covers them.
            ops.retain(|r| !matches!(r.op, Op::Component(_)));
            let entry = LogEntry { unix_ms: 0, stamp, ops };
            let want = model.apply(at.term, &stamp, &entry.ops);
            let got = apply(&mut one, at, &entry);
            prop_assert_eq!(&got, &want, "step {}: {:?}", i, &entry);
            let (mut outcomes, mut events) = (Vec::new(), Vec::new());
            with_watch.apply(at, &entry, Some(&mut watches), &mut outcomes, &mut events);
            prop_assert_eq!(
                &(outcomes, watched.without_changes(events)),
                &want,
                "step {}, watched: {:?}",
                i,
                &entry
            );
            prop_assert_eq!(
                watched.held(), held(&model.lock_views()), "watcher state, step {}: {:?}", i, &entry
            );
            prop_assert_eq!(
                &apply(&mut copy, at, &entry), &want, "step {}, restored: {:?}", i, &entry
            );
            prop_assert_eq!(one.clock_ms(), model.now);
            prop_assert_eq!(one.locks(b"", None, 100), model.lock_views(), "step {}", i);
            prop_assert_eq!(one.sessions(), model.session_infos(), "step {}", i);
            prop_assert_eq!(one.counts().locks, model.locks_in_use(), "step {}", i);
            prop_assert_eq!(one.counts().last_token, model.counter, "step {}", i);
            let hash = one.state_hash().unwrap();
            prop_assert_eq!(with_watch.state_hash().unwrap(), hash, "watched, step {}", i);
            prop_assert_eq!(copy.state_hash().unwrap(), hash, "snapshot, step {}", i);
            if step.elapsed_ms % 3 == 0 {
                copy = restored(&copy, 1 + i * 37);
                prop_assert_eq!(copy.state_hash().unwrap(), hash, "restored at step {}", i);
            }
            entry.ops.iter().zip(&want.0).for_each(|(r, o)| script.record_outcome(r, o));
            want.1.iter().for_each(|e| script.record_event(e));
            script.record_state(&model.session_infos(), &model.lock_views());
        }
    }

    /// With small slices, expired items stay in the state for a while. Snapshots must not
    /// affect the result, an expired lock must not appear held, no key may have two exclusive
    /// holders, and everything must be removed eventually.
    #[test]
    #[ignore = "slow"]
    fn replicas_agree_with_small_slices(steps in steps(60), slice in 1u32..4) {
        let params = params(slice);
        let (mut one, mut copy) = (Ledger::new(params), Ledger::new(params));
        let (mut script, mut stamper) = (Script::default(), Stamper::default());
        let mut last_token = 0;
        for (i, step) in steps.iter().enumerate() {
            let (at, stamp) = stamper.next(step);
            let ops: Vec<Request> =
                step.actions.iter().flat_map(|a| script.request(a, step.has_seq)).collect();
            let entry = LogEntry { unix_ms: 0, stamp, ops };
            let want = apply(&mut one, at, &entry);
            prop_assert_eq!(
                &apply(&mut copy, at, &entry), &want, "step {}, restored: {:?}", i, &entry
            );
            let hash = one.state_hash().unwrap();
            prop_assert_eq!(copy.state_hash().unwrap(), hash, "snapshot, step {}", i);
            if step.elapsed_ms % 3 == 0 {
                copy = restored(&copy, 1 + i * 37);
            }
            for lock in one.locks(b"", None, 100) {
                let exclusive =
                    lock.holders.iter().filter(|h| h.mode == LockMode::Exclusive).count();
                prop_assert!(exclusive == 0 || lock.holders.len() == 1, "two holders: {:?}", lock);
                let alive = one.sessions();
                prop_assert!(
                    lock.holders.iter().all(|h| alive.iter().any(|s| s.id == h.session)),
                    "a dead session has a grant: {:?}",
                    lock
                );
            }
            for outcome in &want.0 {
                if let Outcome::Granted { token, .. } = outcome {
                    let again = script.grants.iter().any(|g| g.2 == *token);
                    prop_assert!(again || token.0 > last_token, "tokens strictly increase");
                }
            }
            last_token =
                one.counts().last_token.min(script.grants.iter().map(|g| g.2.0).max().unwrap_or(0));
            entry.ops.iter().zip(&want.0).for_each(|(r, o)| script.record_outcome(r, o));
            want.1.iter().for_each(|e| script.record_event(e));
            script.record_state(&one.sessions(), &one.locks(b"", None, 100));
        }
        // Let all sessions expire.
        for _ in 0..1_000 {
            if one.next_deadline().is_none() {
                break;
            }
            let quiet = Step {
                elapsed_ms: 500, new_instance: false, new_term: false, stale_term: false,
                has_seq: false, actions: vec![]
            };
            let (at, stamp) = stamper.next(&quiet);
            apply(&mut one, at, &LogEntry { unix_ms: 0, stamp, ops: vec![] });
        }
        let counts = one.counts();
        prop_assert_eq!((counts.locks, counts.keys, counts.sessions), (0, 0, 0));
    }

    /// Drives the engine from one thread, with a tick before each step.
    #[test]
    #[ignore = "slow"]
    fn memory_engine_matches_the_model(steps in steps(60)) {
        let params = params(u32::MAX);
        let mut model = Model::new(params);
        let (clock, log) = (VirtualClock::new(1), Arc::new(Log::default()));
        let engine = MemoryEngine::new(params, Arc::new(clock.clone()), log.clone());
        let mut script = Script::default();
        for (i, step) in steps.iter().enumerate() {
            clock.advance(step.elapsed_ms * 1_000_000);
            engine.tick().unwrap();
            let events = model.advance(step.elapsed_ms);
            prop_assert_eq!(&log.take(), &events, "step {}", i);
            events.iter().for_each(|e| script.record_event(e));
            script.record_state(&model.session_infos(), &model.lock_views());
            for request in
                step.actions.iter().flat_map(|a| script.request(a, false)).collect::<Vec<_>>() {
                if matches!(request.op, Op::Tick | Op::Component(_)) || script.is_queued(&request) {
                    continue;
                }
                let want = model.execute(&request);
                let got = run(&engine, &log, &request);
                prop_assert!(
                    got == Some(want) || (got.is_none() && matches!(want, Outcome::Queued { .. })),
                    "{:?}: {:?}, {:?}",
                    request,
                    got,
                    want
                );
                let events = model.take_events();
                let (recorded, others): (Vec<_>, Vec<_>) =
                    log.take().into_iter().partition(|event| matches!(event, Event::Recorded(_)));
                prop_assert_eq!(&others, &events, "step {}: {:?}", i, &request);
                // The model has no history, but each accepted command must add one event to it.
                let is_command = matches!(request.op, Op::ForceRelease { .. } | Op::Revoke { .. });
                let is_recorded = is_command && !matches!(want, Outcome::Rejected(_));
                prop_assert_eq!(recorded.len(), usize::from(is_recorded), "{:?}", &request);
                script.record_outcome(&request, &want);
                events.iter().for_each(|e| script.record_event(e));
                prop_assert_eq!(engine.counts().unwrap().locks, model.locks_in_use());
                script.record_state(&model.session_infos(), &model.lock_views());
            }
            prop_assert_eq!(
                engine.locks(b"", None, 100).unwrap(), model.lock_views(), "step {}", i
            );
            prop_assert_eq!(engine.sessions().unwrap(), model.session_infos(), "step {}", i);
        }
    }
}

#[derive(Default)]
struct Log(Mutex<Vec<Event>>);

impl EventSink for Log {
    fn event(&self, event: Event) {
        self.0.lock().unwrap().push(event);
    }
    fn earlier_deadline(&self) {}
}

impl Log {
    fn take(&self) -> Vec<Event> {
        std::mem::take(&mut *self.0.lock().unwrap())
    }
}

/// Returns the outcome if it is immediate. A deferred outcome is logged as an event.
fn run(engine: &MemoryEngine, log: &Arc<Log>, request: &Request) -> Option<Outcome> {
    let now = Arc::new(Mutex::new((true, None)));
    let (shared, log, session) = (now.clone(), log.clone(), request.session);
    let req = if let Op::Acquire { req, .. } | Op::AcquireAll { req, .. } = &request.op {
        *req
    } else {
        0
    };
    engine.submit(
        request,
        Box::new(move |result| {
            let outcome = result.unwrap();
            let mut now = shared.lock().unwrap();
            if now.0 {
                now.1 = Some(outcome);
                return;
            }
            log.event(match outcome {
                Outcome::Granted { token, remaining_ms, .. } => {
                    Event::Granted { session, req, token, remaining_ms }
                }
                Outcome::WaitEnded(reason) => Event::WaitEnded { session, req, reason },
                other => panic!("{other:?}"),
            });
        }),
    );
    let mut now = now.lock().unwrap();
    now.0 = false;
    now.1.take()
}
