//! I-17: checks whether a history of lock operations is linearizable. Each key is checked for
//! itself. An operation without an answer may have taken effect or not.
//!
//! The search is that of Wing and Gong with the memory of Lowe. An operation may take effect at
//! any time between its call and its answer. The search tries one order after the other. It does
//! not try a set of operations again from a state of the lock to which that set has already led.
//! Sources: Wing, Gong, "Testing and verifying concurrent objects", 1993; Lowe, "Testing for
//! linearizability", 2017; the tool porcupine.
//!
//! The model includes what the lock does by itself. A lease may expire at any time from
//! [`Op::Grant::lives_until`] on, or never; the search lets it expire only when an operation
//! needs that. An acquisition with an unknown outcome may have been granted for a while. So it
//! can explain why another one was refused, but it cannot explain a second holder.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

/// Mode in which a lock is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mode {
    /// One holder at a time.
    Exclusive {
        /// The holder may take the lock again, and must then release it as often.
        reentrant: bool,
    },
    /// Any number of shared holders.
    Shared,
    /// Permits of a semaphore.
    Permits {
        /// Permits that the grant takes.
        count: u32,
        /// Permits that exist.
        limit: u32,
    },
}

/// An operation and its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// An acquisition that was granted.
    Grant {
        /// Mode of the grant.
        mode: Mode,
        /// Token of the grant.
        token: u64,
        /// Earliest time at which the lease can have expired.
        lives_until: u64,
    },
    /// An acquisition that was refused at once, because others held or wanted the lock.
    Refused,
    /// An acquisition with an unknown outcome.
    Lost,
    /// A release that was answered.
    Release {
        /// Token of the grant.
        token: u64,
        /// Number of times that the lock is still held; `None` if the token held nothing.
        left: Option<u32>,
    },
    /// A release without an answer.
    LostRelease {
        /// Token of the grant.
        token: u64,
    },
    /// A renewal that was answered. One without an answer does not belong in a history.
    Renew {
        /// Token of the grant.
        token: u64,
        /// The answer was that the grant is held.
        held: bool,
    },
    /// A read of the first holder's token.
    Read {
        /// Token in the answer; `None` for a free lock.
        token: Option<u64>,
    },
}

/// An operation on one key, with its times. All times are of one clock, in any unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// Session that made the operation.
    pub owner: u64,
    /// Time of the call.
    pub call: u64,
    /// Time of the answer; `u64::MAX` if there was none.
    pub ret: u64,
    /// The operation and its answer.
    pub op: Op,
}

/// Result of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is an order of the operations.
    Linearizable,
    /// There is no order. The one that got furthest could not go on with any of these
    /// operations.
    Refused(Vec<Call>),
    /// The search was given up. That proves nothing, so it must not count as a success.
    Undecided,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Holding {
    token: u64,
    owner: u64,
    mode: Mode,
    depth: u32,
}

/// State of the lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Lock {
    holders: Vec<Holding>,
    /// The largest token so far (I-05).
    last: u64,
}

impl Lock {
    fn admits(&self, mode: Mode) -> bool {
        match mode {
            Mode::Exclusive { .. } => self.holders.is_empty(),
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

    /// Releases this grant once. Returns how often it is still held; `None` if it was not held.
    fn release(&mut self, token: u64) -> Option<u32> {
        let at = self.at(token)?;
        self.holders[at].depth -= 1;
        let left = self.holders[at].depth;
        if left == 0 {
            self.holders.remove(at);
        }
        Some(left)
    }
}

/// Returns whether a history can be complete without this step.
fn optional(call: &Call) -> bool {
    matches!(call.op, Op::LostRelease { .. })
}

fn again(call: &Call) -> bool {
    matches!(call.op, Op::Grant { mode: Mode::Exclusive { reentrant: true }, .. })
}

struct Search {
    /// Ordered by the times of their calls.
    steps: Vec<Call>,
    names: Vec<u128>,
    /// Time of the first acquisition with an unknown outcome.
    lost: u64,
    /// Tokens of grants that their owners cannot have held before they knew of them.
    told: BTreeSet<u64>,
    /// Time from which a grant may be gone without an operation: its lease has expired, or a
    /// release without an answer was sent.
    ends: BTreeMap<u64, u64>,
    /// Number of steps still to be done that find this grant held.
    owed: BTreeMap<u64, u32>,
    seen: HashSet<u128>,
    left: u64,
    deepest: (usize, Vec<Call>),
}

/// Returns a number for a step, so that a set of steps can be identified by its sum.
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
        let (mut told, mut twice) = (BTreeSet::new(), BTreeSet::new());
        let mut ends: BTreeMap<u64, u64> = BTreeMap::new();
        for call in &steps {
            if let Op::Grant { token, lives_until, .. } = call.op {
                if again(call) {
                    twice.insert(token)
                } else {
                    told.insert(token)
                };
                // The lease lives until the latest time that any grant of this token proves.
                let until = ends.entry(token).or_default();
                *until = (*until).max(lives_until);
            }
        }
        // For a lock that is not reentrant, a release without an answer is only one more way for
        // the grant to be gone. It needs no step of its own.
        steps.retain(|call| match call.op {
            Op::LostRelease { token } if !twice.contains(&token) => {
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

    /// Returns the grant that must be held for this step to be possible.
    fn finds_held(&self, at: usize) -> Option<u64> {
        match self.steps[at].op {
            Op::Release { token, left: Some(_) } | Op::Renew { token, held: true } => Some(token),
            Op::Read { token: Some(token) } if self.told.contains(&token) => Some(token),
            _ => None,
        }
    }

    fn owed(&self, token: u64) -> u32 {
        self.owed.get(&token).copied().unwrap_or(0)
    }

    /// Removes the picked holders. Returns whether all of them may be gone at `latest` and no
    /// step still to be done finds them held.
    ///
    /// A holder that may be gone stays until a step needs it gone. No order is missed by that,
    /// because the holder may go at any later time as well. A search that had to choose a time
    /// for each holder would not end.
    fn gone(&self, lock: &mut Lock, latest: u64, picked: impl Fn(&Holding) -> bool) -> bool {
        let may = |h: &Holding| {
            self.ends.get(&h.token).is_some_and(|end| *end <= latest) && self.owed(h.token) == 0
        };
        let all = lock.holders.iter().filter(|h| picked(h)).all(may);
        lock.holders.retain(|h| !picked(h));
        all
    }

    /// Removes holders until the lock admits this mode. Returns whether that is possible.
    fn admit(&self, lock: &mut Lock, latest: u64, mode: Mode) -> bool {
        match mode {
            Mode::Exclusive { .. } => self.gone(lock, latest, |_| true),
            Mode::Shared => self.gone(lock, latest, |h| h.mode != Mode::Shared),
            Mode::Permits { .. } => {
                // Removes the largest holder first. So one is left to explain later refusals, if
                // that is possible at all.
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

    /// Returns the lock after this step, if the step is possible no later than `latest`.
    fn after(&self, lock: &Lock, at: usize, latest: u64) -> Option<Lock> {
        let mut next = lock.clone();
        let call = self.steps[at];
        let possible = match call.op {
            Op::Grant { mode, token, .. } if again(&call) && lock.at(token).is_some() => {
                let holding = &mut next.holders[lock.at(token)?];
                holding.depth += 1;
                holding.owner == call.owner && holding.mode == mode
            }
            Op::Grant { mode, token, .. } => {
                // The owner may have held the lock already, without knowing it.
                let had = again(&call) && self.lost < call.ret;
                let possible = self.admit(&mut next, latest, mode) && (token > lock.last || had);
                next.last = next.last.max(token);
                // Ordered by token, so that the order of the grants makes no difference to the
                // state.
                let place = next.holders.partition_point(|h| h.token < token);
                next.holders.insert(place, Holding { token, owner: call.owner, mode, depth: 1 });
                possible
            }
            Op::Refused => !lock.holders.is_empty() || self.lost < call.ret,
            // A session cannot release the grant of another one.
            Op::Release { token, left }
                if lock.at(token).is_some_and(|h| lock.holders[h].owner != call.owner) =>
            {
                left.is_none()
            }
            Op::Release { token, left: None } => self.gone(&mut next, latest, |h| h.token == token),
            // After the last release, no step still to be done may find the grant held.
            Op::Release { token, left } => {
                next.release(token) == left && (left != Some(0) || self.owed(token) == 1)
            }
            Op::LostRelease { token } => {
                next.release(token).is_some_and(|left| left > 0 || self.owed(token) == 0)
            }
            Op::Renew { token, held: true } => lock.at(token).is_some(),
            Op::Renew { token, held: false } => self.gone(&mut next, latest, |h| h.token == token),
            Op::Read { token: None } => self.gone(&mut next, latest, |_| true),
            Op::Read { token: Some(token) } if lock.at(token).is_some() => {
                self.gone(&mut next, latest, |h| h.token < token)
            }
            Op::Read { token: Some(token) } => {
                // The holder may be an acquisition with an unknown outcome.
                let unknown = !self.told.contains(&token) && self.lost < call.ret;
                unknown
                    && self.gone(&mut next, latest, |h| matches!(h.mode, Mode::Exclusive { .. }))
            }
            Op::Lost => false,
        };
        possible.then_some(next)
    }

    /// Returns the next step to take from this lock, and the lock after it. A step that changes
    /// nothing comes first: no order is missed by taking it at once, so the result is marked as
    /// the only choice. Otherwise it is the first possible step from `from` on.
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
        // The choices are kept in a list instead of by recursion, because histories are long.
        struct Frame {
            lock: Lock,
            chosen: Option<usize>,
            /// Steps before this one have been tried from here.
            tried: usize,
        }
        let needed = self.steps.iter().filter(|call| !optional(call)).count();
        let mut done = vec![false; self.steps.len()];
        let (mut count, mut sum, mut first) = (0, 0u128, 0);
        let mut frames = vec![Frame { lock: Lock::default(), chosen: None, tried: 0 }];
        while count < needed {
            while first < done.len() && done[first] {
                first += 1;
            }
            // No step can come later than the earliest answer that is still open.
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
                    count += usize::from(!optional(&self.steps[at]));
                    self.owe(at, false);
                    frames.push(Frame { lock: next, chosen: Some(at), tried: 0 });
                }
                continue;
            }
            if count >= self.deepest.0 {
                self.deepest = (count, open.iter().map(|at| self.steps[*at]).collect());
            }
            let Some(Frame { chosen: Some(at), .. }) = frames.pop() else {
                return Verdict::Refused(std::mem::take(&mut self.deepest.1));
            };
            done[at] = false;
            count -= usize::from(!optional(&self.steps[at]));
            sum = sum.wrapping_sub(self.names[at]);
            self.owe(at, true);
            first = first.min(at);
        }
        Verdict::Linearizable
    }

    /// Counts a step as still to be done if `more` is set, and as done otherwise.
    fn owe(&mut self, at: usize, more: bool) {
        if let Some(owed) = self.finds_held(at).and_then(|token| self.owed.get_mut(&token)) {
            *owed = if more { *owed + 1 } else { *owed - 1 };
        }
    }
}

/// Checks whether there is an order of these operations on one key. Gives up after `budget`
/// choices.
pub fn check(calls: &[Call], budget: u64) -> Verdict {
    Search::new(calls, budget).run()
}

#[cfg(test)]
#[path = "linear_test.rs"]
mod tests;
