//! Sessions in virtual time, whose requests are lost, rejected or delayed on their way to the
//! ledger.

#![allow(clippy::unwrap_used)]

use std::cell::Cell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::base::clock::NS_PER_MS;
use crate::base::interrupt::{InterruptPoll, interruptible};
use crate::base::sync::lock;
use crate::base::{Config, Key, NodeId, Result, SeededRng, Status, Token, VirtualClock};
use crate::engine::{
    Backend, Completion, Engine, EngineKind, KeyWatch, LedgerReader, LocalRead, MemoryEngine,
    QueryCompletion,
};
use crate::ledger::{
    GrantStatus, KeyPattern, LockView, Op, Outcome, Params, Query, QueryResult, Request,
};
use crate::node::{Env, LockOptions, Node, Renew};

#[derive(Default)]
struct Faults {
    /// Number of upcoming releases that the backend acknowledges but does not execute.
    lost_releases: u32,
    /// Number of upcoming queries that return `GrantStatus::Unknown`, as a lagging member
    /// would.
    lagging_queries: u32,
    releases_seen: u32,
    /// Number of upcoming releases and cancellations that a full queue rejects.
    rejected_cleanups: u32,
    /// If set, the next acquire or component operation is executed, but fails with this status.
    next_error: Option<Status>,
    /// If set, responses to acquires are kept here instead of being delivered.
    withheld: Option<Vec<(Completion, Result<Outcome>)>>,
}

struct LossyBackend(MemoryEngine, Arc<Mutex<Faults>>);

impl std::fmt::Debug for LossyBackend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

fn take_one(count: &mut u32) -> bool {
    std::mem::replace(count, count.saturating_sub(1)) > 0
}

impl LedgerReader for LossyBackend {
    fn query(&self, query: Query) -> Result<QueryResult> {
        self.0.query(query)
    }
}

impl Backend for LossyBackend {
    fn kind(&self) -> EngineKind {
        EngineKind::Standalone
    }

    fn submit(&self, request: &Request, done: Completion) {
        let is_release = matches!(request.op, Op::Release { .. });
        lock(&self.1).releases_seen += u32::from(is_release);
        if is_release && take_one(&mut lock(&self.1).lost_releases) {
            return done(Ok(Outcome::Released));
        }
        let is_cleanup = is_release || matches!(request.op, Op::Cancel { .. });
        if is_cleanup && take_one(&mut lock(&self.1).rejected_cleanups) {
            return done(Err(Status::Limit.into()));
        }
        if matches!(request.op, Op::Acquire { .. } | Op::Component(_)) {
            let error = lock(&self.1).next_error.take();
            if let Some(status) = error {
                self.0.submit(request, Box::new(drop));
                return done(Err(status.into()));
            }
            if let Some(withheld) = &mut lock(&self.1).withheld {
                return withheld.push((done, self.0.execute(request)));
            }
        }
        self.0.submit(request, done);
    }

    fn query_async(&self, query: Query, done: QueryCompletion) {
        if let Query::Grants(grants) = &query
            && take_one(&mut lock(&self.1).lagging_queries)
        {
            return done(Ok(QueryResult::Grants(vec![GrantStatus::Unknown; grants.len()])));
        }
        self.0.query_async(query, done);
    }

    fn close(&self) {
        self.0.close();
    }

    fn lock_local(&self, key: &Key) -> Result<LocalRead<Option<LockView>>> {
        self.0.lock_local(key)
    }

    fn watch(&self, pattern: KeyPattern) -> Result<KeyWatch> {
        self.0.watch(pattern)
    }
}

struct LossyNode {
    node: Node,
    clock: VirtualClock,
    faults: Arc<Mutex<Faults>>,
}

impl LossyNode {
    fn open(faults: Faults) -> LossyNode {
        let (faults, clock) = (Arc::new(Mutex::new(faults)), VirtualClock::new(1_000_000_000_000));
        let rng = Box::new(SeededRng::new(7));
        let env = Env { clock: Arc::new(clock.clone()), rng, manual: true };
        let node = Node::open_with_engine(&Config::new(), env, |sink| {
            let memory = MemoryEngine::new(Params::default(), Arc::new(clock.clone()), sink);
            Ok((Engine::boxed(LossyBackend(memory, faults.clone())), NodeId::new("n")?))
        });
        LossyNode { node: node.unwrap(), clock, faults }
    }

    fn run_for_seconds(&self, seconds: u32) {
        for _ in 0..10 * seconds {
            self.node.step();
            self.clock.advance(100 * NS_PER_MS);
        }
    }

    fn acquire(&self, key: &[u8]) -> Result<Token> {
        self.node.session().try_acquire_token(key, &LockOptions::default())
    }

    fn holder(&self, key: &[u8]) -> Option<Token> {
        self.node.session().holder(key).unwrap().map(|holder| holder.token)
    }
}

#[test]
fn acknowledged_release_is_retried_until_it_commits() {
    for (lost_releases, lagging_queries) in [(0, 0), (1, 0), (2, 0), (1, 2)] {
        let rig = LossyNode::open(Faults { lost_releases, lagging_queries, ..Faults::default() });
        let (released, kept) = (rig.acquire(b"released").unwrap(), rig.acquire(b"kept").unwrap());
        rig.node.session().release(b"released", released).unwrap();
        rig.run_for_seconds(4);
        assert_eq!(rig.holder(b"released"), None);
        assert_eq!(rig.holder(b"kept"), Some(kept));
        assert_eq!(lock(&rig.faults).releases_seen, lost_releases + 1);
    }
}

#[test]
fn cleanup_is_retried_after_a_full_queue_rejects_it() {
    let abandonments: [fn(&LossyNode); 3] = [
        |rig| rig.node.session().release_later(b"a", rig.acquire(b"a").unwrap()),
        |rig| _ = rig.node.session().release(b"a", rig.acquire(b"a").unwrap()).unwrap_err(),
        |rig| {
            lock(&rig.faults).next_error = Some(Status::Unavailable);
            rig.acquire(b"a").unwrap_err();
        },
    ];
    for abandon in abandonments {
        let rig = LossyNode::open(Faults { rejected_cleanups: 2, ..Faults::default() });
        abandon(&rig);
        assert!(rig.holder(b"a").is_some());
        rig.run_for_seconds(1);
        assert_eq!(rig.holder(b"a"), None);
    }
}

#[test]
fn audit_releases_only_grants_without_an_owner() {
    for status in [Status::Limit, Status::Forbidden, Status::Internal] {
        let rig = LossyNode::open(Faults { next_error: Some(status), ..Faults::default() });
        rig.acquire(b"orphan").unwrap_err();
        let owned = rig.acquire(b"owned").unwrap();
        lock(&rig.faults).withheld = Some(Vec::new());
        let options = LockOptions::default();
        rig.node.session().submit_acquire(b"in flight", &options, None, Box::new(drop)).unwrap();
        assert!(rig.holder(b"orphan").is_some());
        rig.run_for_seconds(11);
        assert_eq!(rig.holder(b"orphan"), None);
        assert_eq!(rig.holder(b"owned"), Some(owned));
        assert!(rig.holder(b"in flight").is_some());
    }
}

#[test]
fn inherited_locks_are_released_unless_the_host_collects_them() {
    for collects in [false, true] {
        let (rig, ttl) = (LossyNode::open(Faults::default()), Duration::from_secs(10));
        let old = rig.node.open_session("old", ttl).unwrap();
        old.try_acquire_token(b"a", &LockOptions::default()).unwrap();
        let new = rig.node.take_over("new", ttl, old.secret().unwrap(), true).unwrap();
        rig.run_for_seconds(55);
        assert!(rig.holder(b"a").is_some());
        if collects {
            assert_eq!(new.inherited().unwrap().len(), 1);
        }
        rig.run_for_seconds(20);
        assert_eq!(rig.holder(b"a").is_some(), collects);
    }
}

#[test]
fn release_all_keeps_the_grant_that_it_passes_to_a_waiter() {
    let rig = LossyNode::open(Faults::default());
    let session = rig.node.session();
    lock(&rig.faults).next_error = Some(Status::Limit);
    rig.acquire(b"starts the audits").unwrap_err();
    rig.acquire(b"a").unwrap();
    session.submit_acquire(b"a", &LockOptions::default(), None, Box::new(drop)).unwrap();
    assert_eq!(session.release_all().unwrap(), 1);
    rig.run_for_seconds(11);
    assert!(session.is_held_locally(rig.holder(b"a").unwrap()));
}

#[test]
fn granter_survives_a_promotion_in_doubt_and_releases_its_lock_on_drop() {
    let (rig, ttl) = (LossyNode::open(Faults::default()), Duration::from_secs(10));
    let granter = rig.node.granter(b"granter", ttl, None).unwrap();
    granter.promote(b"lease", "a", None).unwrap();
    lock(&rig.faults).next_error = Some(Status::Unavailable);
    granter.promote(b"lease", "b", None).unwrap_err();
    assert_eq!(granter.heartbeat(b"lease", ttl, Some(1)).unwrap().holder, "b");
    drop(granter);
    assert_eq!(rig.holder(b"granter"), None);
}

#[test]
fn claim_stays_in_doubt_after_a_rejected_retry() {
    let rig = LossyNode::open(Faults::default());
    for status in [Status::Unavailable, Status::Expired] {
        lock(&rig.faults).next_error = Some(status);
        assert_eq!(rig.node.once(b"job", 1).unwrap_err().status(), status);
    }
    rig.node.once(b"job", 1).unwrap();
}

#[test]
fn cancelling_a_nested_acquisition_does_not_release_the_outer_one() {
    let rig = LossyNode::open(Faults::default());
    let (session, options) = (rig.node.session(), LockOptions { owner: 1, ..Default::default() });
    let token = session.try_acquire_token(b"a", &options).unwrap();
    let nested = session.submit_acquire(b"a", &options, None, Box::new(drop)).unwrap();
    assert!(!session.cancel(nested), "the request has already completed");
    session.release(b"a", token).unwrap();
    assert!(session.is_held(b"a", token) && rig.holder(b"a").is_some());
    session.release(b"a", token).unwrap();
    assert_eq!(rig.holder(b"a"), None);
}

thread_local! {
    /// The faults of the node whose responses arrive while its caller is being interrupted.
    static INTERRUPTED: Cell<Option<Arc<Mutex<Faults>>>> = const { Cell::new(None) };
}

fn deliver_withheld(faults: &Mutex<Faults>) {
    let withheld = lock(faults).withheld.take();
    withheld.into_iter().flatten().for_each(|(done, result)| done(result));
}

#[test]
fn interrupted_caller_holds_no_lock() {
    for is_granted_meanwhile in [false, true] {
        let rig = LossyNode::open(Faults { withheld: Some(Vec::new()), ..Faults::default() });
        INTERRUPTED.set(is_granted_meanwhile.then(|| rig.faults.clone()));
        let stop = || {
            INTERRUPTED.take().inspect(|faults| deliver_withheld(faults));
            InterruptPoll::Stop
        };
        let error = interruptible(stop, || rig.acquire(b"a")).unwrap_err();
        assert_eq!(error.status(), Status::Unavailable);
        deliver_withheld(&rig.faults);
        assert_eq!(rig.holder(b"a"), None);
    }
}

#[test]
fn delayed_release_ends_on_time_or_with_a_release() {
    let rig = LossyNode::open(Faults::default());
    let (session, ttl) = (rig.node.session(), Duration::from_secs(9));
    let manual = LockOptions { ttl, renew: Renew::Manual, ..LockOptions::default() };
    let renewed = rig.acquire(b"renewed").unwrap();
    let error = session.release_after(b"renewed", renewed, ttl).unwrap_err();
    assert_eq!(error.status(), Status::InvalidArgument);
    for key in [b"a", b"b"] {
        let token = session.try_acquire_token(key, &manual).unwrap();
        session.release_after(key, token, Duration::from_millis(1_500)).unwrap();
        assert!(!session.is_held(key, token));
    }
    rig.run_for_seconds(1);
    session.release(b"a", rig.holder(b"a").unwrap()).unwrap();
    assert!(rig.holder(b"a").is_none() && rig.holder(b"b").is_some());
    rig.run_for_seconds(1);
    assert_eq!(rig.holder(b"b"), None);
}
