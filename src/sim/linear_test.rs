//! Tests of the linearizability checker, using histories with known verdicts and a brute-force
//! reference implementation.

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
    // A later grant must have a higher token (I-05).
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
    assert_linearizable(&[grant(1, 0, 1, EXCLUSIVE, 5, 10), grant(2, 9, 12, EXCLUSIVE, 6, 100)]);
    assert_not_linearizable(&[grant(1, 0, 1, EXCLUSIVE, 5, 10), grant(2, 3, 9, EXCLUSIVE, 6, 100)]);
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
    // A release with an unknown outcome may take effect before the next call, after it, or never.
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
    // An acquire with an unknown outcome explains a later rejection or an unknown holder, but not
    // an earlier rejection.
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
    assert_not_linearizable(&[shared(1, 0, 5), shared(2, 3, 6), grant(3, 7, 8, EXCLUSIVE, 7, 100)]);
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
    assert_eq!(check(&calls, 1), Verdict::NotLinearizable(Vec::from_iter(calls.iter().copied())));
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
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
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
            rejected += u32::from(matches!(check(&calls, 1_000_000), Verdict::NotLinearizable(_)));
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
    /// Returns whether the remaining operations can be linearized from this state. Each holder is a
    /// tuple of token, owner and mode.
    fn can_linearize(&self, done: &mut Vec<bool>, holders: &[(u64, u64, Mode)], last: u64) -> bool {
        let is_step = |index: &usize| !matches!(self.calls[*index].op, Op::UnknownAcquire);
        let optional = |index: &usize| matches!(self.calls[*index].op, Op::UnknownRelease { .. });
        let remaining: Vec<usize> =
            (0..self.calls.len()).filter(is_step).filter(|index| !done[*index]).collect();
        if remaining.iter().all(optional) {
            return true;
        }
        let deadline = remaining.iter().map(|index| self.calls[*index].ret).min().unwrap();
        let expiry_of = |token| {
            let until = |c: &Call| match c.op {
                Op::Grant { token: t, earliest_expiry, .. } if t == token => Some(earliest_expiry),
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
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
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
                    if let Op::Grant { token, .. } = c.op { Some((token, c.owner)) } else { None }
                })
                .collect();
            let known =
                (!tokens.is_empty()).then(|| tokens[below(tokens.len().max(1) as u64) as usize]);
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
                    calls.push(call(holder_session, from, u64::MAX, Op::UnknownRelease { token }));
                    continue;
                }
                (7..9, Some((token, _))) => Op::Renew { token, held: below(2) == 0 },
                (9, Some((token, _))) => {
                    Op::Read { token: [None, Some(token), Some(9)][below(3) as usize] }
                }
                (10, _) => Op::UnknownAcquire,
                _ => Op::Rejected,
            };
            calls.push(call(owner, from, if op == Op::UnknownAcquire { u64::MAX } else { to }, op));
        }
        calls.sort_by_key(|c| (c.call, c.ret));
        let first_unknown_acquire = calls
            .iter()
            .filter(|c| c.op == Op::UnknownAcquire)
            .map(|c| c.call)
            .min()
            .unwrap_or(u64::MAX);
        let expected = BruteForceChecker { calls: &calls, first_unknown_acquire }.can_linearize(
            &mut vec![false; calls.len()],
            &[],
            0,
        );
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
