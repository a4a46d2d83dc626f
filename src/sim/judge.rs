//! Checks the invariants that hold at every moment of a run. The checker sees all machines at
//! once, and the true time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::host::{OFFICE, Up};
use super::load::KEYS;
use super::world::World;
use crate::base::Key;
use crate::ledger::{Ledger, LockMode};

/// State of a process when it was last checked.
#[derive(Default)]
struct Shown {
    clock_ms: u64,
    index: u64,
    last_token: u64,
}

/// Checker of ledgers, grants and writes.
#[derive(Default)]
pub struct Judge {
    /// Hash of the state at each index, from the first process that reached the index.
    states: BTreeMap<u64, u64>,
    shown: BTreeMap<String, Shown>,
    /// Tokens that were granted.
    tokens: BTreeSet<u64>,
    /// Largest token that a holder has received.
    told: u64,
    /// Epoch of the last write that was acknowledged through a gate, and the name of its
    /// process.
    written: (u64, String),
    /// Highest rate of a leader's clock, in millionths of true time.
    fastest: u64,
}

fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).unwrap()
}

/// Calls `look` with each living process and its ledger.
pub fn ledgers(world: &World, mut look: impl FnMut(&Arc<Up>, &Ledger)) {
    for up in world.processes() {
        if up.lives() {
            let _ = up.access.read_local(|ledger| look(&up, ledger));
        }
    }
}

impl Judge {
    pub fn new(fastest: u64) -> Judge {
        Judge { fastest, ..Judge::default() }
    }

    /// Checks a grant that its holder receives. `told` was the largest token that any holder
    /// knew when the holder asked. `again` is set if the holder may have had this grant already.
    pub fn granted(&mut self, token: u64, told: u64, again: bool) {
        let known = !self.tokens.insert(token);
        assert!(!known || again, "I-05: token {token} was granted twice");
        assert!(
            token > told || again,
            "I-05: token {token} was asked for when {told} had been told"
        );
        self.told = self.told.max(token);
    }

    /// Returns the largest token that a holder has received.
    pub fn told(&self) -> u64 {
        self.told
    }

    /// Checks a write that has just been acknowledged through a gate.
    pub fn written(&mut self, world: &World, epoch: u64, by: &str) {
        world.counts.done("write");
        if !world.calm {
            return;
        }
        assert!(
            epoch >= self.written.0,
            "I-01: {by} wrote under epoch {epoch} after {:?}",
            self.written
        );
        self.written = (epoch, by.to_owned());
        ledgers(world, |up, ledger| {
            let granted =
                ledger.lock(&key(OFFICE)).and_then(|l| l.holders.first().map(|h| h.token.0));
            assert!(
                granted.is_none_or(|token| token <= epoch),
                "I-02: {by} had a write acknowledged under epoch {epoch} when {} had applied the grant of {granted:?}",
                up.name
            );
        });
    }

    /// Checks all living processes. With `whole` also the invariants that are expensive to
    /// check.
    pub fn look(&mut self, world: &World, whole: bool) {
        let passed_ms = world.trace.now() / 1_000_000;
        let bound_ms = passed_ms * self.fastest / 1_000_000 + 5;
        ledgers(world, |up, ledger| {
            let shown = self.shown.entry(up.name.clone()).or_default();
            let (clock_ms, index, last) =
                (ledger.clock_ms(), ledger.applied().index, ledger.counts().last_token);
            assert!(
                clock_ms >= shown.clock_ms && index >= shown.index,
                "I-12: {}'s ledger went back",
                up.name
            );
            assert!(
                clock_ms <= bound_ms,
                "I-12: {}'s ledger says {clock_ms} ms when {passed_ms} have passed",
                up.name
            );
            assert!(last >= shown.last_token, "I-05: {}'s last token went back", up.name);
            (shown.clock_ms, shown.index, shown.last_token) = (clock_ms, index, last);
            if whole {
                let hash = ledger.state_hash().unwrap();
                let known = *self.states.entry(index).or_insert(hash);
                assert_eq!(known, hash, "I-13: {} has another state at index {index}", up.name);
            }
            for name in KEYS {
                let Some(lock) = ledger.lock(&key(name)) else { continue };
                let exclusive = lock.holders.iter().any(|h| h.mode == LockMode::Exclusive);
                assert!(!exclusive || lock.holders.len() == 1, "I-07: {}: {lock:?}", up.name);
                let permits = |h: &crate::ledger::HolderView| {
                    if let LockMode::Permits { count, limit } = h.mode {
                        Some((count, limit))
                    } else {
                        None
                    }
                };
                let taken: u32 =
                    lock.holders.iter().filter_map(permits).map(|(count, _)| count).sum();
                let limit = lock.holders.iter().filter_map(permits).map(|(_, limit)| limit).min();
                assert!(limit.is_none_or(|limit| taken <= limit), "I-07: {}: {lock:?}", up.name);
            }
        });
        if world.calm {
            self.views(world);
        }
    }

    /// I-03: a holder that counts a lock as its own is right, in every copy of the ledger that
    /// knows the token.
    fn views(&self, world: &World) {
        let believed = {
            let mut believed = world.believed.lock().unwrap();
            believed.retain(|_, belief| !belief.up.machine.is_dead());
            believed.clone()
        };
        for (token, belief) in believed {
            if !belief.up.lives()
                || !belief.up.machine.runs()
                || !belief.session.believes(crate::base::Token(token))
            {
                continue;
            }
            world.counts.done("view compared");
            ledgers(world, |up, ledger| {
                let held = ledger
                    .lock(&key(belief.key))
                    .is_some_and(|l| l.holders.iter().any(|h| h.token.0 == token));
                assert!(
                    held || ledger.counts().last_token < token,
                    "I-03: {} believes that it holds {} under {token}, and {} has applied its end",
                    belief.up.name,
                    belief.key,
                    up.name
                );
            });
        }
    }
}
