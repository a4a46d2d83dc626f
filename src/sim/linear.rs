//! Linearizability checker for histories of lock operations. Each key is checked
//! independently.
//!
//! An operation may take effect at any point between its invocation and its response. An operation
//! without a response may or may not have taken effect. The checker searches for a valid order with
//! Wing and Gong's backtracking algorithm. It uses Lowe's memoization to skip states that it has
//! already visited. A state is the set of operations ordered so far, together with the resulting
//! lock state. Sources: Wing and Gong, "Testing and verifying concurrent objects", 1993; Lowe,
//! "Testing for linearizability", 2017; the Porcupine checker.
//!
//! The model includes lease expiry. A lease may expire at any time from
//! [`Op::Grant::earliest_expiry`] onwards, or never. The search expires a lease only when an
//! operation needs the lease to be gone. An acquire with an unknown outcome may have held the lock
//! temporarily. The checker may therefore use such an acquire to explain why another acquire was
//! rejected, but never to justify two conflicting holders.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

/// Mode in which a lock is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mode {
    /// One holder at a time.
    Exclusive,
    /// Any number of shared holders.
    Shared,
    /// Units of a semaphore.
    Semaphore {
        /// Units held by the grant.
        units: u32,
        /// Capacity of the semaphore.
        limit: u32,
    },
}

/// An operation and its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// A successful acquire.
    Grant {
        /// Mode of the grant.
        mode: Mode,
        /// Token of the grant.
        token: u64,
        /// Earliest time at which the lease may expire.
        earliest_expiry: u64,
    },
    /// An acquire that was rejected immediately, because the lock had other holders or waiters.
    Rejected,
    /// An acquire with an unknown outcome.
    UnknownAcquire,
    /// A release that received a response.
    Release {
        /// Token of the grant.
        token: u64,
        /// Whether the token held the lock.
        held: bool,
    },
    /// A release with an unknown outcome.
    UnknownRelease {
        /// Token of the grant.
        token: u64,
    },
    /// A renewal that received a response. Renewals without a response must be omitted.
    Renew {
        /// Token of the grant.
        token: u64,
        /// Whether the response confirmed that the grant is held.
        held: bool,
    },
    /// A read of the first holder's token. The *first holder* is the holder with the lowest token.
    Read {
        /// The token returned, or `None` if the lock was free.
        token: Option<u64>,
    },
}

/// A timed operation on one key. All times must come from the same clock, in any unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// The calling session.
    pub owner: u64,
    /// Invocation time.
    pub call: u64,
    /// Response time, or `u64::MAX` if there was no response.
    pub ret: u64,
    /// The operation and its result.
    pub op: Op,
}

/// Result of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A valid order exists.
    Linearizable,
    /// No valid order exists. Contains the pending operations at the point where the longest valid
    /// sequence of operations could not be extended.
    NotLinearizable(Vec<Call>),
    /// The search exhausted its budget. This proves nothing and must not count as a success.
    Undecided,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ModelHolder {
    token: u64,
    owner: u64,
    mode: Mode,
}

/// Sequential model of the lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Lock {
    holders: Vec<ModelHolder>,
    /// Highest token granted so far.
    last_token: u64,
}

impl Lock {
    fn admits(&self, mode: Mode) -> bool {
        match mode {
            Mode::Exclusive => self.holders.is_empty(),
            Mode::Shared => self.holders.iter().all(|h| h.mode == Mode::Shared),
            Mode::Semaphore { units, limit } => {
                let units_held = |h: &ModelHolder| {
                    if let Mode::Semaphore { units, .. } = h.mode { units } else { limit }
                };
                self.holders.iter().map(units_held).sum::<u32>() + units <= limit
            }
        }
    }

    fn position(&self, token: u64) -> Option<usize> {
        self.holders.iter().position(|h| h.token == token)
    }
}

struct Search {
    /// The *steps*: the operations that the search must order, sorted by invocation time.
    steps: Vec<Call>,
    step_hashes: Vec<u128>,
    /// Invocation time of the first acquire with an unknown outcome.
    first_unknown_acquire: u64,
    /// Tokens of the acknowledged grants.
    granted_tokens: BTreeSet<u64>,
    /// For each token, the earliest time at which its grant may disappear implicitly, through
    /// expiry or a release with an unknown outcome.
    earliest_expiries: BTreeMap<u64, u64>,
    /// For each token, the number of remaining steps that require the grant to be held.
    pending_uses: BTreeMap<u64, u32>,
    visited: HashSet<u128>,
    remaining_budget: u64,
    deepest: (usize, Vec<Call>),
}

/// Hashes a step index, so that a set of steps can be identified by the sum of their hashes.
fn step_hash(index: usize) -> u128 {
    let part = |salt: u64| {
        let mut z = (index as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ salt;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        u128::from(z ^ (z >> 31))
    };
    part(0x51) << 64 | part(0xa7)
}

fn digest(lock: &Lock) -> u128 {
    let part = |salt: u64| {
        let mut hasher = DefaultHasher::new();
        (salt, lock).hash(&mut hasher);
        u128::from(hasher.finish())
    };
    part(1) << 64 | part(2)
}

impl Search {
    fn new(calls: &[Call], budget: u64) -> Search {
        let first_unknown_acquire = calls
            .iter()
            .filter(|c| c.op == Op::UnknownAcquire)
            .map(|c| c.call)
            .min()
            .unwrap_or(u64::MAX);
        let mut steps: Vec<Call> =
            calls.iter().copied().filter(|c| c.op != Op::UnknownAcquire).collect();
        steps.sort_by_key(|c| (c.call, c.ret));
        let mut granted_tokens = BTreeSet::new();
        let mut earliest_expiries: BTreeMap<u64, u64> = BTreeMap::new();
        for call in &steps {
            if let Op::Grant { token, earliest_expiry, .. } = call.op {
                granted_tokens.insert(token);
                earliest_expiries.insert(token, earliest_expiry);
            }
        }
        // After a release with an unknown outcome, the grant may disappear at any time or never,
        // just like a lease that can expire. Such a release therefore only lowers the grant's
        // earliest expiry, and needs no step of its own.
        steps.retain(|call| match call.op {
            Op::UnknownRelease { token } => {
                earliest_expiries.entry(token).and_modify(|until| *until = call.call.min(*until));
                false
            }
            _ => true,
        });
        let step_hashes = (0..steps.len()).map(step_hash).collect();
        let mut search = Search {
            steps,
            step_hashes,
            first_unknown_acquire,
            granted_tokens,
            earliest_expiries,
            pending_uses: BTreeMap::new(),
            visited: HashSet::new(),
            remaining_budget: budget,
            deepest: (0, Vec::new()),
        };
        for index in 0..search.steps.len() {
            if let Some(token) = search.required_token(index) {
                *search.pending_uses.entry(token).or_default() += 1;
            }
        }
        search
    }

    /// Returns the token that must be held for this step to be valid, if any.
    fn required_token(&self, index: usize) -> Option<u64> {
        match self.steps[index].op {
            Op::Release { token, held: true } | Op::Renew { token, held: true } => Some(token),
            Op::Read { token: Some(token) } if self.granted_tokens.contains(&token) => Some(token),
            _ => None,
        }
    }

    fn pending_uses(&self, token: u64) -> u32 {
        self.pending_uses.get(&token).copied().unwrap_or(0)
    }

    /// Removes the holders that match `should_expire`. Returns whether the removal is valid: each
    /// removed grant can expire by `deadline`, and no remaining step requires that grant to be
    /// held.
    ///
    /// Expiry is lazy: a holder stays until a step needs it gone. This misses no valid order,
    /// because a holder that may expire now may also expire later. Branching on every possible
    /// expiry time would make the search intractable.
    fn expire(
        &self,
        lock: &mut Lock,
        deadline: u64,
        should_expire: impl Fn(&ModelHolder) -> bool,
    ) -> bool {
        let can_expire = |h: &ModelHolder| {
            self.earliest_expiries.get(&h.token).is_some_and(|end| *end <= deadline)
                && self.pending_uses(h.token) == 0
        };
        let is_valid = lock.holders.iter().filter(|h| should_expire(h)).all(can_expire);
        lock.holders.retain(|h| !should_expire(h));
        is_valid
    }

    /// Expires holders until the lock can be granted in `mode`. Returns whether that is possible.
    fn admit(&self, lock: &mut Lock, deadline: u64, mode: Mode) -> bool {
        match mode {
            Mode::Exclusive => self.expire(lock, deadline, |_| true),
            Mode::Shared => self.expire(lock, deadline, |h| h.mode != Mode::Shared),
            Mode::Semaphore { .. } => {
                // Remove the holder with the most units first. This leaves as many holders as
                // possible to explain later rejections.
                while !lock.admits(mode) {
                    let can_expire = |h: &&ModelHolder| {
                        self.expire(&mut lock.clone(), deadline, |other| other.token == h.token)
                    };
                    let size = |h: &&ModelHolder| {
                        if let Mode::Semaphore { units, .. } = h.mode { units } else { u32::MAX }
                    };
                    let Some(largest) =
                        lock.holders.iter().filter(can_expire).max_by_key(size).map(|h| h.token)
                    else {
                        return false;
                    };
                    lock.holders.retain(|h| h.token != largest);
                }
                true
            }
        }
    }

    /// Applies a step to the model. Returns `None` if the step cannot take effect by `deadline`.
    fn apply(&self, lock: &Lock, index: usize, deadline: u64) -> Option<Lock> {
        let mut next = lock.clone();
        let call = self.steps[index];
        let possible = match call.op {
            Op::Grant { mode, token, .. } => {
                let possible = self.admit(&mut next, deadline, mode) && token > lock.last_token;
                next.last_token = next.last_token.max(token);
                // Keep holders sorted by token, so that equivalent states hash equally.
                let position = next.holders.partition_point(|h| h.token < token);
                next.holders.insert(position, ModelHolder { token, owner: call.owner, mode });
                possible
            }
            Op::Rejected => !lock.holders.is_empty() || self.first_unknown_acquire < call.ret,
            // A session cannot release another session's grant.
            Op::Release { token, held }
                if lock.position(token).is_some_and(|h| lock.holders[h].owner != call.owner) =>
            {
                !held
            }
            Op::Release { token, held: false } => {
                self.expire(&mut next, deadline, |h| h.token == token)
            }
            // After the release, no remaining step may require the grant.
            Op::Release { token, held: true } => {
                next.holders.remove(lock.position(token)?);
                self.pending_uses(token) == 1
            }
            Op::Renew { token, held: true } => lock.position(token).is_some(),
            Op::Renew { token, held: false } => {
                self.expire(&mut next, deadline, |h| h.token == token)
            }
            Op::Read { token: None } => self.expire(&mut next, deadline, |_| true),
            Op::Read { token: Some(token) } if lock.position(token).is_some() => {
                self.expire(&mut next, deadline, |h| h.token < token)
            }
            Op::Read { token: Some(token) } => {
                // The holder may come from an acquire with an unknown outcome.
                let unknown =
                    !self.granted_tokens.contains(&token) && self.first_unknown_acquire < call.ret;
                unknown && self.expire(&mut next, deadline, |h| matches!(h.mode, Mode::Exclusive))
            }
            Op::UnknownAcquire | Op::UnknownRelease { .. } => false,
        };
        possible.then_some(next)
    }

    /// Chooses the next step. Returns its index, the resulting state, and whether that step is the
    /// only choice that needs exploring.
    ///
    /// Prefers a step that leaves the state unchanged. Taking such a step immediately rules out no
    /// valid order, so the search need not try alternatives. If there is no such step, returns the
    /// first valid step whose index is at least `from`.
    fn choose_step(
        &self,
        lock: &Lock,
        candidates: &[usize],
        from: usize,
        deadline: u64,
    ) -> Option<(usize, Lock, bool)> {
        if from == 0 {
            let no_op = candidates.iter().find(|index| {
                self.apply(lock, **index, deadline).is_some_and(|next| next == *lock)
            });
            if let Some(index) = no_op {
                return Some((*index, lock.clone(), true));
            }
        }
        candidates
            .iter()
            .filter(|index| **index >= from)
            .find_map(|index| self.apply(lock, *index, deadline).map(|next| (*index, next, false)))
    }

    fn run(&mut self) -> Verdict {
        // Use an explicit stack, because histories are too long for recursion.
        struct Frame {
            lock: Lock,
            chosen: Option<usize>,
            /// Steps with a lower index have already been tried from this state.
            tried: usize,
        }
        let total = self.steps.len();
        let mut done = vec![false; self.steps.len()];
        let (mut linearized, mut sum, mut first) = (0, 0u128, 0);
        let mut frames = vec![Frame { lock: Lock::default(), chosen: None, tried: 0 }];
        while linearized < total {
            while first < done.len() && done[first] {
                first += 1;
            }
            // The next step must take effect before the earliest response of any pending step.
            let (mut deadline, mut candidates) = (u64::MAX, Vec::new());
            for (index, call) in self.steps.iter().enumerate().skip(first) {
                if call.call > deadline {
                    break;
                }
                if !done[index] {
                    deadline = deadline.min(call.ret);
                    candidates.push(index);
                }
            }
            candidates.retain(|index| self.steps[*index].call <= deadline);
            let Some(frame) = frames.last_mut() else { break };
            if let Some((index, next, is_only_choice)) =
                self.choose_step(&frame.lock, &candidates, frame.tried, deadline)
            {
                if self.remaining_budget == 0 {
                    return Verdict::Undecided;
                }
                self.remaining_budget -= 1;
                frame.tried = if is_only_choice { self.steps.len() } else { index + 1 };
                let next_sum = sum.wrapping_add(self.step_hashes[index]);
                if self.visited.insert(next_sum.wrapping_mul(3) ^ digest(&next)) {
                    (done[index], sum) = (true, next_sum);
                    linearized += 1;
                    self.update_pending_uses(index, false);
                    frames.push(Frame { lock: next, chosen: Some(index), tried: 0 });
                }
                continue;
            }
            // Dead end. Remember the deepest dead end for the error report, then backtrack.
            if linearized >= self.deepest.0 {
                self.deepest =
                    (linearized, candidates.iter().map(|index| self.steps[*index]).collect());
            }
            let Some(Frame { chosen: Some(index), .. }) = frames.pop() else {
                return Verdict::NotLinearizable(std::mem::take(&mut self.deepest.1));
            };
            done[index] = false;
            linearized -= 1;
            sum = sum.wrapping_sub(self.step_hashes[index]);
            self.update_pending_uses(index, true);
            first = first.min(index);
        }
        Verdict::Linearizable
    }

    /// Updates `pending_uses` when a step is taken or undone.
    fn update_pending_uses(&mut self, index: usize, is_undo: bool) {
        if let Some(pending_uses) =
            self.required_token(index).and_then(|token| self.pending_uses.get_mut(&token))
        {
            *pending_uses = if is_undo { *pending_uses + 1 } else { *pending_uses - 1 };
        }
    }
}

/// Checks whether the operations on one key are linearizable. Returns [`Verdict::Undecided`] after
/// `budget` search steps.
pub fn check(calls: &[Call], budget: u64) -> Verdict {
    Search::new(calls, budget).run()
}

/// Tests of the linearizability checker, using histories with known verdicts and a brute-force
/// reference implementation.
#[cfg(test)]
mod tests {
    use super::*;

    const EXCLUSIVE: Mode = Mode::Exclusive;

    fn call(owner: u64, call: u64, ret: u64, op: Op) -> Call {
        Call { owner, call, ret, op }
    }

    fn grant(owner: u64, from: u64, to: u64, mode: Mode, token: u64, earliest_expiry: u64) -> Call {
        call(owner, from, to, Op::Grant { mode, token, earliest_expiry })
    }

    fn release(owner: u64, from: u64, to: u64, token: u64, held: bool) -> Call {
        call(owner, from, to, Op::Release { token, held })
    }

    fn assert_linearizable(calls: &[Call]) {
        assert_eq!(check(calls, 10_000), Verdict::Linearizable, "{calls:?}");
    }

    fn assert_not_linearizable(calls: &[Call]) {
        assert!(matches!(check(calls, 10_000), Verdict::NotLinearizable(_)), "{calls:?}");
    }

    #[test]
    fn exclusive_grants_must_not_overlap() {
        assert_linearizable(&[
            grant(1, 0, 1, EXCLUSIVE, 5, 100),
            release(1, 2, 3, 5, true),
            grant(2, 4, 5, EXCLUSIVE, 6, 100),
        ]);
        // The release overlaps the next grant, so it can be ordered first.
        assert_linearizable(&[
            grant(1, 0, 1, EXCLUSIVE, 5, 100),
            release(1, 2, 9, 5, true),
            grant(2, 3, 5, EXCLUSIVE, 6, 100),
        ]);
        assert_not_linearizable(&[
            grant(1, 0, 1, EXCLUSIVE, 5, 100),
            grant(2, 3, 5, EXCLUSIVE, 6, 100),
            release(1, 6, 9, 5, true),
        ]);
        // A later grant must have a higher token.
        assert_not_linearizable(&[
            grant(1, 0, 1, EXCLUSIVE, 5, 100),
            release(1, 2, 3, 5, true),
            grant(2, 4, 5, EXCLUSIVE, 4, 100),
        ]);
        assert_not_linearizable(&[
            grant(1, 0, 1, EXCLUSIVE, 5, 100),
            release(1, 2, 3, 5, true),
            grant(2, 4, 5, EXCLUSIVE, 5, 100),
        ]);
    }

    #[test]
    fn lease_cannot_expire_early() {
        assert_linearizable(&[
            grant(1, 0, 1, EXCLUSIVE, 5, 10),
            grant(2, 9, 12, EXCLUSIVE, 6, 100),
        ]);
        assert_not_linearizable(&[
            grant(1, 0, 1, EXCLUSIVE, 5, 10),
            grant(2, 3, 9, EXCLUSIVE, 6, 100),
        ]);
        // An expired grant cannot be renewed, released or revived.
        assert_not_linearizable(&[
            grant(1, 0, 1, EXCLUSIVE, 5, 10),
            grant(2, 11, 12, EXCLUSIVE, 6, 100),
            call(1, 13, 14, Op::Renew { token: 5, held: true }),
        ]);
        assert_linearizable(&[
            grant(1, 0, 1, EXCLUSIVE, 5, 10),
            grant(2, 11, 12, EXCLUSIVE, 6, 100),
            release(1, 13, 14, 5, false),
        ]);
        assert_not_linearizable(&[grant(1, 0, 1, EXCLUSIVE, 5, 100), release(1, 13, 14, 5, false)]);
        assert_not_linearizable(&[release(1, 0, 1, 5, true), grant(1, 2, 3, EXCLUSIVE, 5, 100)]);
    }

    #[test]
    fn unknown_outcomes_may_or_may_not_take_effect() {
        // A release with an unknown outcome may take effect before the next call, after it, or
        // never.
        let unknown_release = call(1, 2, u64::MAX, Op::UnknownRelease { token: 5 });
        assert_linearizable(&[
            grant(1, 0, 1, EXCLUSIVE, 5, 100),
            unknown_release,
            grant(2, 30, 31, EXCLUSIVE, 6, 200),
        ]);
        assert_linearizable(&[
            grant(1, 0, 1, EXCLUSIVE, 5, 100),
            unknown_release,
            call(2, 30, 31, Op::Rejected),
        ]);
        assert_not_linearizable(&[
            grant(1, 10, 11, EXCLUSIVE, 5, 100),
            call(1, 40, u64::MAX, Op::UnknownRelease { token: 5 }),
            grant(2, 30, 31, EXCLUSIVE, 6, 200),
        ]);
        // An acquire with an unknown outcome explains a later rejection or an unknown holder, but
        // not an earlier rejection.
        assert_not_linearizable(&[call(2, 30, 31, Op::Rejected)]);
        assert_linearizable(&[
            call(1, 20, u64::MAX, Op::UnknownAcquire),
            call(2, 30, 31, Op::Rejected),
        ]);
        assert_not_linearizable(&[
            call(1, 32, u64::MAX, Op::UnknownAcquire),
            call(2, 30, 31, Op::Rejected),
        ]);
        assert_linearizable(&[
            call(1, 20, u64::MAX, Op::UnknownAcquire),
            call(2, 30, 31, Op::Read { token: Some(9) }),
        ]);
        assert_not_linearizable(&[call(2, 30, 31, Op::Read { token: Some(9) })]);
        // An acquire with an unknown outcome does not explain a second holder either.
        assert_not_linearizable(&[
            call(1, 0, u64::MAX, Op::UnknownAcquire),
            grant(1, 0, 1, EXCLUSIVE, 5, 100),
            grant(2, 3, 5, EXCLUSIVE, 6, 100),
        ]);
    }

    #[test]
    fn reads_observe_completed_operations() {
        let read = |from, to, token| call(9, from, to, Op::Read { token });
        assert_linearizable(&[
            grant(1, 0, 10, EXCLUSIVE, 5, 100),
            read(1, 2, None),
            read(3, 4, Some(5)),
        ]);
        assert_not_linearizable(&[
            grant(1, 0, 10, EXCLUSIVE, 5, 100),
            read(1, 2, Some(5)),
            read(3, 4, None),
        ]);
        assert_not_linearizable(&[
            grant(1, 0, 10, EXCLUSIVE, 5, 100),
            release(1, 11, 12, 5, true),
            read(13, 14, Some(5)),
        ]);
    }

    #[test]
    fn shared_locks_and_semaphores() {
        let shared = |owner, from, token| grant(owner, from, from + 1, Mode::Shared, token, 100);
        assert_linearizable(&[shared(1, 0, 5), shared(2, 3, 6), call(3, 5, 6, Op::Rejected)]);
        assert_not_linearizable(&[
            shared(1, 0, 5),
            shared(2, 3, 6),
            grant(3, 7, 8, EXCLUSIVE, 7, 100),
        ]);
        assert_not_linearizable(&[grant(3, 0, 1, EXCLUSIVE, 4, 100), shared(1, 2, 5)]);
        let semaphore = |owner, from, units, token| {
            grant(owner, from, from + 1, Mode::Semaphore { units, limit: 3 }, token, 100)
        };
        assert_linearizable(&[
            semaphore(1, 0, 2, 5),
            semaphore(2, 2, 1, 6),
            call(3, 5, 6, Op::Rejected),
        ]);
        assert_not_linearizable(&[semaphore(1, 0, 2, 5), semaphore(2, 2, 2, 6)]);
        assert_linearizable(&[
            semaphore(1, 0, 2, 5),
            semaphore(2, 2, 1, 6),
            release(1, 4, 5, 5, true),
            semaphore(3, 6, 2, 7),
        ]);
    }

    #[test]
    fn session_cannot_release_the_grant_of_another() {
        assert_linearizable(&[
            grant(1, 0, 1, EXCLUSIVE, 5, 100),
            release(2, 2, 3, 5, false),
            call(9, 4, 5, Op::Read { token: Some(5) }),
        ]);
        assert_not_linearizable(&[grant(1, 0, 1, EXCLUSIVE, 5, 100), release(2, 2, 3, 5, true)]);
    }

    #[test]
    fn exhausted_budget_is_undecided() {
        let calls: Vec<Call> = (0..40).map(|i| call(i, 0, 100, Op::Rejected)).collect();
        assert_eq!(
            check(&calls, 1),
            Verdict::NotLinearizable(Vec::from_iter(calls.iter().copied()))
        );
        let calls: Vec<Call> = (1..40).map(|i| grant(i, 0, 100, Mode::Shared, i, 200)).collect();
        assert_eq!(check(&calls, 10), Verdict::Undecided);
        assert_linearizable(&calls);
    }

    /// The checker must accept a history that was generated from a valid order. It must reject that
    /// history once a release is removed.
    #[test]
    fn generated_histories_pass_until_a_release_is_removed() {
        let mut state = 7u64;
        let mut below = |bound: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % bound
        };
        let mut rejected = 0;
        for _ in 0..200 {
            let (mut calls, mut now, mut holder, mut token) = (Vec::new(), 1_000, None, 0);
            for _ in 0..120 {
                now += 1 + below(10);
                let owner = below(5);
                let span = |a: u64, b: u64| (now - a, now + b);
                let (from, to) = span(below(15), below(15));
                match holder {
                    None => {
                        token += 1 + below(2);
                        calls.push(grant(owner, from, to, EXCLUSIVE, token, u64::MAX - 1));
                        holder = Some((owner, token));
                    }
                    Some((holder_session, held)) if holder_session == owner => {
                        calls.push(release(owner, from, to, held, true));
                        holder = None;
                    }
                    Some((_, held)) if below(2) == 0 => {
                        calls.push(call(owner, from, to, Op::Read { token: Some(held) }))
                    }
                    Some(_) => calls.push(call(owner, from, to, Op::Rejected)),
                }
            }
            assert_eq!(check(&calls, 1_000_000), Verdict::Linearizable);
            // Without one of the releases, two sessions hold the lock at once.
            let releases: Vec<usize> =
                (0..calls.len()).filter(|i| matches!(calls[*i].op, Op::Release { .. })).collect();
            if releases.len() > 2 {
                calls.remove(releases[releases.len() / 2]);
                rejected +=
                    u32::from(matches!(check(&calls, 1_000_000), Verdict::NotLinearizable(_)));
            }
        }
        assert!(rejected > 150, "only {rejected} invalid histories were rejected");
    }

    /// Brute-force reference checker: tries every order and every possible expiry time, without
    /// memoization.
    struct BruteForceChecker<'a> {
        calls: &'a [Call],
        first_unknown_acquire: u64,
    }

    impl BruteForceChecker<'_> {
        /// Returns whether the remaining operations can be linearized from this state. Each holder
        /// is a tuple of token, owner and mode.
        fn can_linearize(
            &self,
            done: &mut Vec<bool>,
            holders: &[(u64, u64, Mode)],
            last: u64,
        ) -> bool {
            let is_step = |index: &usize| !matches!(self.calls[*index].op, Op::UnknownAcquire);
            let optional =
                |index: &usize| matches!(self.calls[*index].op, Op::UnknownRelease { .. });
            let remaining: Vec<usize> =
                (0..self.calls.len()).filter(is_step).filter(|index| !done[*index]).collect();
            if remaining.iter().all(optional) {
                return true;
            }
            let deadline = remaining.iter().map(|index| self.calls[*index].ret).min().unwrap();
            let expiry_of = |token| {
                let until = |c: &Call| match c.op {
                    Op::Grant { token: t, earliest_expiry, .. } if t == token => {
                        Some(earliest_expiry)
                    }
                    _ => None,
                };
                self.calls.iter().filter_map(until).max().unwrap()
            };
            for (index, holder) in holders.iter().enumerate() {
                let mut without = holders.to_vec();
                without.remove(index);
                if expiry_of(holder.0) <= deadline && self.can_linearize(done, &without, last) {
                    return true;
                }
            }
            for index in remaining.into_iter().filter(|index| self.calls[*index].call <= deadline) {
                let call = self.calls[index];
                let held = |token| holders.iter().position(|h| h.0 == token);
                let (mut after, mut newest) = (holders.to_vec(), last);
                let possible = match call.op {
                    Op::Grant { mode, token, .. } => {
                        newest = token;
                        after.push((token, call.owner, mode));
                        let units_held = |h: &(u64, u64, Mode)| {
                            if let Mode::Semaphore { units, .. } = h.2 { units } else { 99 }
                        };
                        token > last
                            && match mode {
                                Mode::Exclusive => holders.is_empty(),
                                Mode::Shared => holders.iter().all(|h| h.2 == Mode::Shared),
                                Mode::Semaphore { limit, .. } => {
                                    after.iter().map(units_held).sum::<u32>() <= limit
                                }
                            }
                    }
                    Op::Rejected => !holders.is_empty() || self.first_unknown_acquire < call.ret,
                    Op::Release { token, held: was_held } => match held(token) {
                        Some(i) if holders[i].1 == call.owner => {
                            after.remove(i);
                            was_held
                        }
                        _ => !was_held,
                    },
                    Op::UnknownRelease { token } => {
                        after.retain(|h| h.0 != token);
                        held(token).is_some()
                    }
                    Op::Renew { token, held: was_held } => held(token).is_some() == was_held,
                    Op::Read { token } => {
                        let first = holders.iter().min_by_key(|h| h.0);
                        let known = |t| {
                            self.calls
                                .iter()
                                .any(|c| matches!(c.op, Op::Grant { token, .. } if token == t))
                        };
                        first.map(|h| h.0) == token
                            || token.is_some_and(|t| {
                                !known(t)
                                    && self.first_unknown_acquire < call.ret
                                    && first.is_none_or(|h| !matches!(h.2, Mode::Exclusive))
                            })
                    }
                    Op::UnknownAcquire => false,
                };
                if possible {
                    done[index] = true;
                    let is_linearizable = self.can_linearize(done, &after, newest);
                    done[index] = false;
                    if is_linearizable {
                        return true;
                    }
                }
            }
            false
        }
    }

    #[test]
    fn search_agrees_with_brute_force() {
        let seed = std::env::var("TENURE_SEED").ok().map_or(11, |seed| seed.parse().unwrap());
        println!("TENURE_SEED={seed}");
        let mut state: u64 = seed;
        let mut below = |bound: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % bound
        };
        let (mut accepted, mut rejected) = (0, 0);
        for round in 0..6_000 {
            let mode = |choice: u64| match round % 4 {
                0 | 1 => EXCLUSIVE,
                2 if choice == 0 => EXCLUSIVE,
                2 => Mode::Shared,
                _ => Mode::Semaphore { units: 1 + choice as u32, limit: 3 },
            };
            let mut calls: Vec<Call> = Vec::new();
            for _ in 0..3 + below(5) {
                let from = below(30);
                let (owner, to) = (1 + below(2), from + below(12));
                let tokens: Vec<(u64, u64)> = calls
                    .iter()
                    .filter_map(|c| {
                        if let Op::Grant { token, .. } = c.op {
                            Some((token, c.owner))
                        } else {
                            None
                        }
                    })
                    .collect();
                let known = (!tokens.is_empty())
                    .then(|| tokens[below(tokens.len().max(1) as u64) as usize]);
                let op = match (below(12), known) {
                    (0..4, _) | (_, None) => {
                        let token = 1 + below(4);
                        let earliest_expiry = [from + 5, from + 15, 100][below(3) as usize];
                        // A token is granted only once.
                        if tokens.iter().any(|(granted, _)| *granted == token) {
                            continue;
                        }
                        Op::Grant { mode: mode(below(2)), token, earliest_expiry }
                    }
                    (4..6, Some((token, holder_session))) => {
                        calls.push(call(
                            holder_session,
                            from,
                            to,
                            Op::Release { token, held: below(3) != 0 },
                        ));
                        continue;
                    }
                    (6, Some((token, holder_session))) => {
                        calls.push(call(
                            holder_session,
                            from,
                            u64::MAX,
                            Op::UnknownRelease { token },
                        ));
                        continue;
                    }
                    (7..9, Some((token, _))) => Op::Renew { token, held: below(2) == 0 },
                    (9, Some((token, _))) => {
                        Op::Read { token: [None, Some(token), Some(9)][below(3) as usize] }
                    }
                    (10, _) => Op::UnknownAcquire,
                    _ => Op::Rejected,
                };
                calls.push(call(
                    owner,
                    from,
                    if op == Op::UnknownAcquire { u64::MAX } else { to },
                    op,
                ));
            }
            calls.sort_by_key(|c| (c.call, c.ret));
            let first_unknown_acquire = calls
                .iter()
                .filter(|c| c.op == Op::UnknownAcquire)
                .map(|c| c.call)
                .min()
                .unwrap_or(u64::MAX);
            let expected = BruteForceChecker { calls: &calls, first_unknown_acquire }
                .can_linearize(&mut vec![false; calls.len()], &[], 0);
            match check(&calls, 1_000_000) {
                Verdict::Linearizable => assert!(expected, "{calls:#?}"),
                Verdict::NotLinearizable(_) => assert!(!expected, "{calls:#?}"),
                Verdict::Undecided => panic!("undecided: {calls:#?}"),
            }
            *(if expected { &mut accepted } else { &mut rejected }) += 1;
        }
        println!("{accepted} linearizable, {rejected} not");
        assert!(accepted > 500 && rejected > 500, "{accepted} linearizable, {rejected} not");
    }
}
