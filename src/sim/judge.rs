//! Checks the safety invariants that must hold throughout a simulation run. The checker has a
//! global view: it sees every machine's state and the true time.
//!
//! - Tokens are unique, and exceed every token received before they were requested (I-05).
//! - Each lock respects its mode: one exclusive holder, or a semaphore's limit (I-07).
//! - The ledger clock is monotonic and never runs faster than the fastest machine clock (I-12).
//! - Replicas have the same state hash at the same log index (I-13).
//!
//! The lease invariants assume bounded clock error, so they are checked only if `World::calm` is
//! set:
//!
//! - The epochs of acknowledged writes never decrease (I-01).
//! - No write is acknowledged after any replica has granted the lease to a successor (I-02).
//! - A grant that its holder considers valid has not been removed from any replica (I-03).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::host::{OFFICE, Up};
use super::load::KEYS;
use super::world::World;
use crate::base::Key;
use crate::ledger::{Ledger, LockMode};

/// A process's state at the previous check.
#[derive(Default)]
struct Shown {
    clock_ms: u64,
    index: u64,
    last_token: u64,
}

/// Invariant checker for ledgers, grants and gated writes.
#[derive(Default)]
pub struct Judge {
    /// State hash at each log index, from the first process checked at that index.
    states: BTreeMap<u64, u64>,
    shown: BTreeMap<String, Shown>,
    /// All tokens granted so far.
    tokens: BTreeSet<u64>,
    /// Highest token that any holder has received.
    told: u64,
    /// Epoch and process name of the last acknowledged gated write.
    written: (u64, String),
    /// Upper bound on a leader's clock rate, in millionths of real time.
    fastest: u64,
}

fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).unwrap()
}

/// Calls `look` with each live process and its ledger.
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

    /// Checks a grant when its holder receives it. `told` is the highest token that any holder had
    /// received when the request was sent. Set `again` if the holder may already have this grant.
    pub fn granted(&mut self, token: u64, told: u64) {
        let known = !self.tokens.insert(token);
        assert!(!known, "I-05: token {token} was granted twice");
        assert!(token > told, "I-05: token {token} was asked for when {told} had been told");
        self.told = self.told.max(token);
    }

    /// Returns the highest token that any holder has received.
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
                "I-02: {by} acknowledged a write under epoch {epoch} after {} applied \
                 grant {granted:?}",
                up.name
            );
        });
    }

    /// Checks all live processes. If `whole` is set, also compares state hashes, which is
    /// expensive.
    pub fn look(&mut self, world: &World, whole: bool) {
        let passed_ms = world.trace.now() / 1_000_000;
        let bound_ms = passed_ms * self.fastest / 1_000_000 + 5;
        ledgers(world, |up, ledger| {
            let shown = self.shown.entry(up.name.clone()).or_default();
            let (clock_ms, index, last) =
                (ledger.clock_ms(), ledger.applied().index, ledger.counts().last_token);
            assert!(
                clock_ms >= shown.clock_ms && index >= shown.index,
                "I-12: the ledger of {} regressed",
                up.name
            );
            assert!(
                clock_ms <= bound_ms,
                "I-12: the ledger clock of {} reads {clock_ms} ms after only {passed_ms} ms",
                up.name
            );
            assert!(last >= shown.last_token, "I-05: the last token of {} regressed", up.name);
            (shown.clock_ms, shown.index, shown.last_token) = (clock_ms, index, last);
            if whole {
                let hash = ledger.state_hash().unwrap();
                let known = *self.states.entry(index).or_insert(hash);
                assert_eq!(known, hash, "I-13: {} diverged at index {index}", up.name);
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

    /// I-03: if a holder considers a grant valid, every replica that has issued its token must
    /// still contain the grant.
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
            world.counts.done("held grant checked");
            ledgers(world, |up, ledger| {
                let held = ledger
                    .lock(&key(belief.key))
                    .is_some_and(|l| l.holders.iter().any(|h| h.token.0 == token));
                assert!(
                    held || ledger.counts().last_token < token,
                    "I-03: {} still holds {} with token {token}, but {} has removed the grant",
                    belief.up.name,
                    belief.key,
                    up.name
                );
            });
        }
    }
}
