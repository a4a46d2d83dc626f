//! Checks the safety invariants that must hold throughout a simulation run. The checker has a
//! global view: it sees every machine's state and the true time. In this file, a *replica* is a
//! member's copy of the ledger.
//!
//! - Fencing tokens are unique. A grant's token exceeds every token that any holder had received
//!   when the grant was requested.
//! - Each lock respects its mode: one exclusive holder, or a semaphore's limit.
//! - The ledger clock is monotonic and never runs faster than the fastest machine clock.
//! - Replicas have the same state hash at the same log index.
//!
//! The lease invariants assume bounded clock error, so they are checked only if
//! `World::bounded_drift` is set:
//!
//! - The epochs of acknowledged writes never decrease.
//! - No write is acknowledged after any replica has granted the lease to a successor.
//! - No replica removes a grant while the holder still considers that grant valid.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::host::{LEASE_KEY, NodeProcess};
use super::workload::CONTENDED_KEYS;
use super::world::World;
use crate::base::Key;
use crate::ledger::{Ledger, LockMode};

/// A process's state at the previous check.
#[derive(Default)]
struct LastLedgerState {
    clock_ms: u64,
    index: u64,
    last_token: u64,
}

/// Invariant checker for ledgers, grants and gated writes.
#[derive(Default)]
pub struct InvariantChecker {
    /// State hash at each log index, from the first process checked at that index.
    state_hashes: BTreeMap<u64, u64>,
    last_seen: BTreeMap<String, LastLedgerState>,
    /// All tokens granted so far.
    tokens: BTreeSet<u64>,
    /// Highest token that any holder has received.
    max_token: u64,
    /// Epoch and process name of the last acknowledged gated write.
    last_write: (u64, String),
    /// Upper bound on a leader's clock rate, in millionths of real time.
    max_clock_rate: u64,
}

fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).unwrap()
}

/// Calls `visit` with each live process and its ledger.
pub fn for_each_ledger(world: &World, mut visit: impl FnMut(&Arc<NodeProcess>, &Ledger)) {
    for process in world.processes() {
        if process.is_alive() {
            let _ = process.consensus.read_local(|ledger| visit(&process, ledger));
        }
    }
}

impl InvariantChecker {
    pub fn new(max_clock_rate: u64) -> InvariantChecker {
        InvariantChecker { max_clock_rate, ..InvariantChecker::default() }
    }

    /// Checks a grant when its holder receives it. `max_token_at_request` is the highest token
    /// that any holder had received when the request was sent.
    pub fn check_grant(&mut self, token: u64, max_token_at_request: u64) {
        let is_duplicate = !self.tokens.insert(token);
        assert!(!is_duplicate, "token {token} was granted twice");
        assert!(
            token > max_token_at_request,
            "token {token} is not above the earlier token {max_token_at_request}"
        );
        self.max_token = self.max_token.max(token);
    }

    /// Returns the highest token that any holder has received.
    pub fn max_token(&self) -> u64 {
        self.max_token
    }

    /// Checks a write that has just been acknowledged through a gate.
    pub fn check_write(&mut self, world: &World, epoch: u64, writer: &str) {
        world.counts.record("write");
        if !world.bounded_drift {
            return;
        }
        assert!(
            epoch >= self.last_write.0,
            "{writer} wrote under epoch {epoch} after a write with a higher epoch: {:?}",
            self.last_write
        );
        self.last_write = (epoch, writer.to_owned());
        for_each_ledger(world, |process, ledger| {
            let granted =
                ledger.lock(&key(LEASE_KEY)).and_then(|l| l.holders.first().map(|h| h.token.0));
            assert!(
                granted.is_none_or(|token| token <= epoch),
                "{writer} acknowledged a write under epoch {epoch} after {} applied \
                 grant {granted:?}",
                process.name
            );
        });
    }

    /// Checks all live processes. If `compare_hashes` is set, also compares state hashes, which is
    /// expensive.
    pub fn check(&mut self, world: &World, compare_hashes: bool) {
        let elapsed_ms = world.trace.now() / 1_000_000;
        let bound_ms = elapsed_ms * self.max_clock_rate / 1_000_000 + 5;
        for_each_ledger(world, |process, ledger| {
            let last_seen = self.last_seen.entry(process.name.clone()).or_default();
            let (clock_ms, index, last_token) =
                (ledger.clock_ms(), ledger.applied().index, ledger.counts().last_token);
            assert!(
                clock_ms >= last_seen.clock_ms && index >= last_seen.index,
                "the ledger clock or applied index of {} went backwards",
                process.name
            );
            assert!(
                clock_ms <= bound_ms,
                "the ledger clock of {} reads {clock_ms} ms after only {elapsed_ms} ms",
                process.name
            );
            assert!(
                last_token >= last_seen.last_token,
                "the last token of {} regressed",
                process.name
            );
            (last_seen.clock_ms, last_seen.index, last_seen.last_token) =
                (clock_ms, index, last_token);
            if compare_hashes {
                let hash = ledger.state_hash().unwrap();
                let expected = *self.state_hashes.entry(index).or_insert(hash);
                assert_eq!(expected, hash, "{} diverged at index {index}", process.name);
            }
            for name in CONTENDED_KEYS {
                let Some(lock) = ledger.lock(&key(name)) else { continue };
                let exclusive = lock.holders.iter().any(|h| h.mode == LockMode::Exclusive);
                assert!(
                    !exclusive || lock.holders.len() == 1,
                    "an exclusive lock has several holders on {}: {lock:?}",
                    process.name
                );
                let semaphore_units = |h: &crate::ledger::HolderView| {
                    if let LockMode::Semaphore { units, limit } = h.mode {
                        Some((units, limit))
                    } else {
                        None
                    }
                };
                let units_held: u32 =
                    lock.holders.iter().filter_map(semaphore_units).map(|(units, _)| units).sum();
                let limit =
                    lock.holders.iter().filter_map(semaphore_units).map(|(_, limit)| limit).min();
                assert!(
                    limit.is_none_or(|limit| units_held <= limit),
                    "a semaphore exceeds its limit on {}: {lock:?}",
                    process.name
                );
            }
        });
        if world.bounded_drift {
            self.check_held_grants(world);
        }
    }

    /// If a holder considers a grant valid, every replica that has already issued the grant's
    /// token must still contain the grant.
    fn check_held_grants(&self, world: &World) {
        let held_grants = {
            let mut held_grants = world.held_grants.lock().unwrap();
            held_grants.retain(|_, grant| !grant.process.machine.is_dead());
            held_grants.clone()
        };
        for (token, grant) in held_grants {
            if !grant.process.is_alive()
                || !grant.process.machine.is_running()
                || !grant.session.is_held_locally(crate::base::Token(token))
            {
                continue;
            }
            world.counts.record("held grant checked");
            for_each_ledger(world, |process, ledger| {
                let held = ledger
                    .lock(&key(grant.key))
                    .is_some_and(|l| l.holders.iter().any(|h| h.token.0 == token));
                assert!(
                    held || ledger.counts().last_token < token,
                    "{} still holds {} with token {token}, but {} has removed the grant",
                    grant.process.name,
                    grant.key,
                    process.name
                );
            });
        }
    }
}
