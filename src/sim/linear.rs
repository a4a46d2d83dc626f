//! I-17: linearizability checker for histories of lock operations. Each key is checked
//! independently.
//!
//! An operation may take effect at any point between its invocation and its response. An operation
//! without a response may or may not have taken effect. The checker searches for a valid order with
//! Wing and Gong's backtracking algorithm. It uses Lowe's memoization to skip any pair of
//! linearized set and lock state that it has already visited. Sources: Wing and Gong, "Testing and
//! verifying concurrent objects", 1993; Lowe, "Testing for linearizability", 2017; the Porcupine
//! checker.
//!
//! The model includes lease expiry. A lease may expire at any time from
//! [`Op::Grant::lives_until`] onwards, or never. The search expires it only when an operation
//! requires that. An acquire with an unknown outcome may have held the lock temporarily, so it can
//! explain a rejected acquire, but never a second holder.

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
    Permits {
        /// Units held by the grant.
        count: u32,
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
        lives_until: u64,
    },
    /// An acquire that was rejected immediately, because the lock had other holders or waiters.
    Refused,
    /// An acquire with an unknown outcome.
    Lost,
    /// A release that received a response.
    Release {
        /// Token of the grant.
        token: u64,
        /// Whether the token held the lock.
        held: bool,
    },
    /// A release with an unknown outcome.
    LostRelease {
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
    /// A read of the first holder's token.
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
    /// No valid order exists. Contains the pending operations at the point where the longest
    /// partial order got stuck.
    Refused(Vec<Call>),
    /// The search exhausted its budget. This proves nothing and must not count as a success.
    Undecided,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Holding {
    token: u64,
    owner: u64,
    mode: Mode,
}

/// Sequential model of the lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Lock {
    holders: Vec<Holding>,
    /// Highest token granted so far (I-05).
    last: u64,
}

impl Lock {
    fn admits(&self, mode: Mode) -> bool {
        match mode {
            Mode::Exclusive => self.holders.is_empty(),
            Mode::Shared => self.holders.iter().all(|h| h.mode == Mode::Shared),
            Mode::Permits { count, limit } => {
                let taken = |h: &Holding| {
                    if let Mode::Permits { count, .. } = h.mode { count } else { limit }
                };
                self.holders.iter().map(taken).sum::<u32>() + count <= limit
            }
        }
    }

    fn at(&self, token: u64) -> Option<usize> {
        self.holders.iter().position(|h| h.token == token)
    }
}

struct Search {
    /// Sorted by invocation time.
    steps: Vec<Call>,
    names: Vec<u128>,
    /// Invocation time of the first acquire with an unknown outcome.
    lost: u64,
    /// Tokens of the acknowledged grants.
    told: BTreeSet<u64>,
    /// For each token, the earliest time at which its grant may disappear implicitly, through
    /// expiry or a release with an unknown outcome.
    ends: BTreeMap<u64, u64>,
    /// For each token, the number of remaining steps that require the grant to be held.
    owed: BTreeMap<u64, u32>,
    seen: HashSet<u128>,
    left: u64,
    deepest: (usize, Vec<Call>),
}

/// Hashes a step index, so that a set of steps can be identified by the sum of their hashes.
fn name(of: usize) -> u128 {
    let part = |salt: u64| {
        let mut z = (of as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ salt;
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
        let lost =
            calls.iter().filter(|c| c.op == Op::Lost).map(|c| c.call).min().unwrap_or(u64::MAX);
        let mut steps: Vec<Call> = calls.iter().copied().filter(|c| c.op != Op::Lost).collect();
        steps.sort_by_key(|c| (c.call, c.ret));
        let mut told = BTreeSet::new();
        let mut ends: BTreeMap<u64, u64> = BTreeMap::new();
        for call in &steps {
            if let Op::Grant { token, lives_until, .. } = call.op {
                told.insert(token);
                ends.insert(token, lives_until);
            }
        }
        // A release with an unknown outcome is equivalent to an earlier possible expiry, so
        // it needs no step of its own.
        steps.retain(|call| match call.op {
            Op::LostRelease { token } => {
                ends.entry(token).and_modify(|until| *until = call.call.min(*until));
                false
            }
            _ => true,
        });
        let names = (0..steps.len()).map(name).collect();
        let mut search = Search {
            steps,
            names,
            lost,
            told,
            ends,
            owed: BTreeMap::new(),
            seen: HashSet::new(),
            left: budget,
            deepest: (0, Vec::new()),
        };
        for at in 0..search.steps.len() {
            if let Some(token) = search.finds_held(at) {
                *search.owed.entry(token).or_default() += 1;
            }
        }
        search
    }

    /// Returns the token that must be held for this step to be valid, if any.
    fn finds_held(&self, at: usize) -> Option<u64> {
        match self.steps[at].op {
            Op::Release { token, held: true } | Op::Renew { token, held: true } => Some(token),
            Op::Read { token: Some(token) } if self.told.contains(&token) => Some(token),
            _ => None,
        }
    }

    fn owed(&self, token: u64) -> u32 {
        self.owed.get(&token).copied().unwrap_or(0)
    }

    /// Removes the holders that match `picked`. Returns whether that is valid: each may have
    /// expired by `latest`, and no remaining step requires it to be held.
    ///
    /// Expiry is lazy: a holder stays until a step needs it gone. This misses no valid order,
    /// because a holder that may expire now may also expire later. Branching on every possible
    /// expiry time would make the search intractable.
    fn gone(&self, lock: &mut Lock, latest: u64, picked: impl Fn(&Holding) -> bool) -> bool {
        let may = |h: &Holding| {
            self.ends.get(&h.token).is_some_and(|end| *end <= latest) && self.owed(h.token) == 0
        };
        let all = lock.holders.iter().filter(|h| picked(h)).all(may);
        lock.holders.retain(|h| !picked(h));
        all
    }

    /// Expires holders until the lock can be granted in `mode`. Returns whether that is possible.
    fn admit(&self, lock: &mut Lock, latest: u64, mode: Mode) -> bool {
        match mode {
            Mode::Exclusive => self.gone(lock, latest, |_| true),
            Mode::Shared => self.gone(lock, latest, |h| h.mode != Mode::Shared),
            Mode::Permits { .. } => {
                // Remove the largest holder first. This leaves as many holders as possible to
                // explain later rejections.
                while !lock.admits(mode) {
                    let may = |h: &&Holding| {
                        self.gone(&mut lock.clone(), latest, |other| other.token == h.token)
                    };
                    let size = |h: &&Holding| {
                        if let Mode::Permits { count, .. } = h.mode { count } else { u32::MAX }
                    };
                    let Some(largest) =
                        lock.holders.iter().filter(may).max_by_key(size).map(|h| h.token)
                    else {
                        return false;
                    };
                    lock.holders.retain(|h| h.token != largest);
                }
                true
            }
        }
    }

    /// Applies a step to the model. Returns `None` if it cannot take effect by `latest`.
    fn after(&self, lock: &Lock, at: usize, latest: u64) -> Option<Lock> {
        let mut next = lock.clone();
        let call = self.steps[at];
        let possible = match call.op {
            Op::Grant { mode, token, .. } => {
                let possible = self.admit(&mut next, latest, mode) && token > lock.last;
                next.last = next.last.max(token);
                // Keep holders sorted by token, so that equivalent states hash equally.
                let place = next.holders.partition_point(|h| h.token < token);
                next.holders.insert(place, Holding { token, owner: call.owner, mode });
                possible
            }
            Op::Refused => !lock.holders.is_empty() || self.lost < call.ret,
            // A session cannot release another session's grant.
            Op::Release { token, held }
                if lock.at(token).is_some_and(|h| lock.holders[h].owner != call.owner) =>
            {
                !held
            }
            Op::Release { token, held: false } => {
                self.gone(&mut next, latest, |h| h.token == token)
            }
            // After the release, no remaining step may require the grant.
            Op::Release { token, held: true } => {
                next.holders.remove(lock.at(token)?);
                self.owed(token) == 1
            }
            Op::Renew { token, held: true } => lock.at(token).is_some(),
            Op::Renew { token, held: false } => self.gone(&mut next, latest, |h| h.token == token),
            Op::Read { token: None } => self.gone(&mut next, latest, |_| true),
            Op::Read { token: Some(token) } if lock.at(token).is_some() => {
                self.gone(&mut next, latest, |h| h.token < token)
            }
            Op::Read { token: Some(token) } => {
                // The holder may come from an acquire with an unknown outcome.
                let unknown = !self.told.contains(&token) && self.lost < call.ret;
                unknown && self.gone(&mut next, latest, |h| matches!(h.mode, Mode::Exclusive))
            }
            Op::Lost | Op::LostRelease { .. } => false,
        };
        possible.then_some(next)
    }

    /// Chooses the next step. Returns its index, the resulting state, and whether it is the only
    /// choice that needs exploring.
    ///
    /// A step that leaves the state unchanged is preferred, and needs no alternatives, because
    /// taking it immediately rules out no order. Otherwise this returns the first valid step whose
    /// index is at least `from`.
    fn next(
        &self,
        lock: &Lock,
        open: &[usize],
        from: usize,
        latest: u64,
    ) -> Option<(usize, Lock, bool)> {
        if from == 0 {
            let same = open
                .iter()
                .find(|at| self.after(lock, **at, latest).is_some_and(|next| next == *lock));
            if let Some(at) = same {
                return Some((*at, lock.clone(), true));
            }
        }
        open.iter()
            .filter(|at| **at >= from)
            .find_map(|at| self.after(lock, *at, latest).map(|next| (*at, next, false)))
    }

    fn run(&mut self) -> Verdict {
        // Use an explicit stack, because histories are too long for recursion.
        struct Frame {
            lock: Lock,
            chosen: Option<usize>,
            /// Steps with a lower index have already been tried from this state.
            tried: usize,
        }
        let needed = self.steps.len();
        let mut done = vec![false; self.steps.len()];
        let (mut count, mut sum, mut first) = (0, 0u128, 0);
        let mut frames = vec![Frame { lock: Lock::default(), chosen: None, tried: 0 }];
        while count < needed {
            while first < done.len() && done[first] {
                first += 1;
            }
            // The next step must take effect before the earliest response of any pending step.
            let (mut latest, mut open) = (u64::MAX, Vec::new());
            for (at, call) in self.steps.iter().enumerate().skip(first) {
                if call.call > latest {
                    break;
                }
                if !done[at] {
                    latest = latest.min(call.ret);
                    open.push(at);
                }
            }
            open.retain(|at| self.steps[*at].call <= latest);
            let Some(frame) = frames.last_mut() else { break };
            if let Some((at, next, only)) = self.next(&frame.lock, &open, frame.tried, latest) {
                if self.left == 0 {
                    return Verdict::Undecided;
                }
                self.left -= 1;
                frame.tried = if only { self.steps.len() } else { at + 1 };
                let after = sum.wrapping_add(self.names[at]);
                if self.seen.insert(after.wrapping_mul(3) ^ digest(&next)) {
                    (done[at], sum) = (true, after);
                    count += 1;
                    self.owe(at, false);
                    frames.push(Frame { lock: next, chosen: Some(at), tried: 0 });
                }
                continue;
            }
            // Dead end. Remember the deepest one for the error report, then backtrack.
            if count >= self.deepest.0 {
                self.deepest = (count, open.iter().map(|at| self.steps[*at]).collect());
            }
            let Some(Frame { chosen: Some(at), .. }) = frames.pop() else {
                return Verdict::Refused(std::mem::take(&mut self.deepest.1));
            };
            done[at] = false;
            count -= 1;
            sum = sum.wrapping_sub(self.names[at]);
            self.owe(at, true);
            first = first.min(at);
        }
        Verdict::Linearizable
    }

    /// Updates `owed` when a step is undone (`more` is true) or taken (`more` is false).
    fn owe(&mut self, at: usize, more: bool) {
        if let Some(owed) = self.finds_held(at).and_then(|token| self.owed.get_mut(&token)) {
            *owed = if more { *owed + 1 } else { *owed - 1 };
        }
    }
}

/// Checks whether the operations on one key are linearizable. Returns [`Verdict::Undecided`] after
/// `budget` search steps.
pub fn check(calls: &[Call], budget: u64) -> Verdict {
    Search::new(calls, budget).run()
}

#[cfg(test)]
#[path = "linear_test.rs"]
mod tests;
