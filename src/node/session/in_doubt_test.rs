//! Virtual-time tests of releases that a leader acknowledges and then loses.
#![allow(clippy::unwrap_used)]

use std::sync::Mutex;

use super::*;
use crate::base::{Config, NodeId, SeededRng, VirtualClock};
use crate::engine::{
    Backend, Engine, EngineKind, GrantsCompletion, KeyWatch, LedgerReader, LocalRead, MemoryEngine,
};
use crate::ledger::{KeyPattern, LockView, Params, Query, QueryResult, Request};
use crate::node::{Env, LockOptions, Node};

#[derive(Debug, Default)]
struct Faults {
    /// Number of upcoming releases that the backend acknowledges but does not execute.
    lost_releases: u32,
    /// Number of upcoming queries that return `GrantStatus::Unknown`, as a lagging member would.
    lagging_queries: u32,
    releases_seen: u32,
}

#[derive(Debug)]
struct LossyBackend(MemoryEngine, Arc<Mutex<Faults>>);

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
        self.0.submit(request, done);
    }

    fn query_grants(&self, grants: Vec<GrantId>, done: GrantsCompletion) {
        if take_one(&mut lock(&self.1).lagging_queries) {
            return done(Ok(vec![GrantStatus::Unknown; grants.len()]));
        }
        self.0.query_grants(grants, done);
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

#[test]
fn acknowledged_release_is_retried_until_it_commits() {
    for (lost_releases, lagging_queries) in [(0, 0), (1, 0), (2, 0), (1, 2)] {
        let faults = Faults { lost_releases, lagging_queries, releases_seen: 0 };
        let (faults, clock) = (Arc::new(Mutex::new(faults)), VirtualClock::new(1_000_000_000_000));
        let rng = Box::new(SeededRng::new(7));
        let env = Env { clock: Arc::new(clock.clone()), rng, manual: true };
        let node = Node::open_with_engine(&Config::new(), env, |sink| {
            let memory = MemoryEngine::new(Params::default(), 1, Arc::new(clock.clone()), sink);
            Ok((Engine::boxed(LossyBackend(memory, faults.clone())), NodeId::new("n")?))
        })
        .unwrap();
        let session = node.session();
        let acquire = |key| session.try_acquire_token(key, &LockOptions::default()).unwrap();
        let (released, kept) = (acquire(b"released"), acquire(b"kept"));
        session.release(b"released", released).unwrap();
        for _ in 0..40 {
            node.step();
            clock.advance(100 * NS_PER_MS);
        }
        assert!(session.holder(b"released").unwrap().is_none());
        assert_eq!(session.holder(b"kept").unwrap().unwrap().token, kept);
        assert_eq!(lock(&faults).releases_seen, lost_releases + 1);
    }
}
