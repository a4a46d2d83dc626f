//! Tests of the linearizability checker, using histories with known verdicts and a brute-force
//! reference implementation.

use super::*;

const EXCLUSIVE: Mode = Mode::Exclusive;

fn call(owner: u64, call: u64, ret: u64, op: Op) -> Call {
    Call { owner, call, ret, op }
}

fn grant(owner: u64, from: u64, to: u64, mode: Mode, token: u64, lives_until: u64) -> Call {
    call(owner, from, to, Op::Grant { mode, token, lives_until })
}

fn release(owner: u64, from: u64, to: u64, token: u64, held: bool) -> Call {
    call(owner, from, to, Op::Release { token, held })
}

fn good(calls: &[Call]) {
    assert_eq!(check(calls, 10_000), Verdict::Linearizable, "{calls:?}");
}

fn bad(calls: &[Call]) {
    assert!(matches!(check(calls, 10_000), Verdict::Refused(_)), "{calls:?}");
}

#[test]
fn one_holder_after_the_other() {
    good(&[
        grant(1, 0, 1, EXCLUSIVE, 5, 100),
        release(1, 2, 3, 5, true),
        grant(2, 4, 5, EXCLUSIVE, 6, 100),
    ]);
    // The release overlaps the next grant, so it can be ordered first.
    good(&[
        grant(1, 0, 1, EXCLUSIVE, 5, 100),
        release(1, 2, 9, 5, true),
        grant(2, 3, 5, EXCLUSIVE, 6, 100),
    ]);
    bad(&[
        grant(1, 0, 1, EXCLUSIVE, 5, 100),
        grant(2, 3, 5, EXCLUSIVE, 6, 100),
        release(1, 6, 9, 5, true),
    ]);
    // A smaller token after a larger one (I-05).
    bad(&[
        grant(1, 0, 1, EXCLUSIVE, 5, 100),
        release(1, 2, 3, 5, true),
        grant(2, 4, 5, EXCLUSIVE, 4, 100),
    ]);
    bad(&[
        grant(1, 0, 1, EXCLUSIVE, 5, 100),
        release(1, 2, 3, 5, true),
        grant(2, 4, 5, EXCLUSIVE, 5, 100),
    ]);
}

#[test]
fn a_lease_ends_when_it_may_and_not_before() {
    good(&[grant(1, 0, 1, EXCLUSIVE, 5, 10), grant(2, 9, 12, EXCLUSIVE, 6, 100)]);
    bad(&[grant(1, 0, 1, EXCLUSIVE, 5, 10), grant(2, 3, 9, EXCLUSIVE, 6, 100)]);
    // An expired grant cannot be renewed, released or revived.
    bad(&[
        grant(1, 0, 1, EXCLUSIVE, 5, 10),
        grant(2, 11, 12, EXCLUSIVE, 6, 100),
        call(1, 13, 14, Op::Renew { token: 5, held: true }),
    ]);
    good(&[
        grant(1, 0, 1, EXCLUSIVE, 5, 10),
        grant(2, 11, 12, EXCLUSIVE, 6, 100),
        release(1, 13, 14, 5, false),
    ]);
    bad(&[grant(1, 0, 1, EXCLUSIVE, 5, 100), release(1, 13, 14, 5, false)]);
    bad(&[release(1, 0, 1, 5, true), grant(1, 2, 3, EXCLUSIVE, 5, 100)]);
}

#[test]
fn what_nobody_was_told_stays_open() {
    // A release with an unknown outcome may take effect before the next call, after it, or never.
    let lost = call(1, 2, u64::MAX, Op::LostRelease { token: 5 });
    good(&[grant(1, 0, 1, EXCLUSIVE, 5, 100), lost, grant(2, 30, 31, EXCLUSIVE, 6, 200)]);
    good(&[grant(1, 0, 1, EXCLUSIVE, 5, 100), lost, call(2, 30, 31, Op::Refused)]);
    bad(&[
        grant(1, 10, 11, EXCLUSIVE, 5, 100),
        call(1, 40, u64::MAX, Op::LostRelease { token: 5 }),
        grant(2, 30, 31, EXCLUSIVE, 6, 200),
    ]);
    // An acquire with an unknown outcome explains a later rejection or an unknown holder, but not
    // an earlier rejection.
    bad(&[call(2, 30, 31, Op::Refused)]);
    good(&[call(1, 20, u64::MAX, Op::Lost), call(2, 30, 31, Op::Refused)]);
    bad(&[call(1, 32, u64::MAX, Op::Lost), call(2, 30, 31, Op::Refused)]);
    good(&[call(1, 20, u64::MAX, Op::Lost), call(2, 30, 31, Op::Read { token: Some(9) })]);
    bad(&[call(2, 30, 31, Op::Read { token: Some(9) })]);
    // Nor does it explain a second holder.
    bad(&[
        call(1, 0, u64::MAX, Op::Lost),
        grant(1, 0, 1, EXCLUSIVE, 5, 100),
        grant(2, 3, 5, EXCLUSIVE, 6, 100),
    ]);
}

#[test]
fn reads_see_what_was_answered_before() {
    let read = |from, to, token| call(9, from, to, Op::Read { token });
    good(&[grant(1, 0, 10, EXCLUSIVE, 5, 100), read(1, 2, None), read(3, 4, Some(5))]);
    bad(&[grant(1, 0, 10, EXCLUSIVE, 5, 100), read(1, 2, Some(5)), read(3, 4, None)]);
    bad(&[grant(1, 0, 10, EXCLUSIVE, 5, 100), release(1, 11, 12, 5, true), read(13, 14, Some(5))]);
}

#[test]
fn shared_holders_and_permits() {
    let shared = |owner, from, token| grant(owner, from, from + 1, Mode::Shared, token, 100);
    good(&[shared(1, 0, 5), shared(2, 3, 6), call(3, 5, 6, Op::Refused)]);
    bad(&[shared(1, 0, 5), shared(2, 3, 6), grant(3, 7, 8, EXCLUSIVE, 7, 100)]);
    bad(&[grant(3, 0, 1, EXCLUSIVE, 4, 100), shared(1, 2, 5)]);
    let permits = |owner, from, count, token| {
        grant(owner, from, from + 1, Mode::Permits { count, limit: 3 }, token, 100)
    };
    good(&[permits(1, 0, 2, 5), permits(2, 2, 1, 6), call(3, 5, 6, Op::Refused)]);
    bad(&[permits(1, 0, 2, 5), permits(2, 2, 2, 6)]);
    good(&[
        permits(1, 0, 2, 5),
        permits(2, 2, 1, 6),
        release(1, 4, 5, 5, true),
        permits(3, 6, 2, 7),
    ]);
}

#[test]
fn session_cannot_release_the_grant_of_another() {
    good(&[
        grant(1, 0, 1, EXCLUSIVE, 5, 100),
        release(2, 2, 3, 5, false),
        call(9, 4, 5, Op::Read { token: Some(5) }),
    ]);
    bad(&[grant(1, 0, 1, EXCLUSIVE, 5, 100), release(2, 2, 3, 5, true)]);
}

#[test]
fn a_search_that_is_given_up_says_so() {
    let calls: Vec<Call> = (0..40).map(|i| call(i, 0, 100, Op::Refused)).collect();
    assert_eq!(check(&calls, 1), Verdict::Refused(Vec::from_iter(calls.iter().copied())));
    let calls: Vec<Call> = (1..40).map(|i| grant(i, 0, 100, Mode::Shared, i, 200)).collect();
    assert_eq!(check(&calls, 10), Verdict::Undecided);
    good(&calls);
}

/// Histories generated from a valid order must be accepted, and rejected once a release is removed.
#[test]
fn made_up_histories_are_accepted_and_falsified_ones_refused() {
    let mut state = 7u64;
    let mut below = |bound: u64| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % bound
    };
    let mut refused = 0;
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
                Some((by, held)) if by == owner => {
                    calls.push(release(owner, from, to, held, true));
                    holder = None;
                }
                Some((_, held)) if below(2) == 0 => {
                    calls.push(call(owner, from, to, Op::Read { token: Some(held) }))
                }
                Some(_) => calls.push(call(owner, from, to, Op::Refused)),
            }
        }
        assert_eq!(check(&calls, 1_000_000), Verdict::Linearizable);
        // Without one of the releases, two sessions hold the lock at once.
        let releases: Vec<usize> =
            (0..calls.len()).filter(|i| matches!(calls[*i].op, Op::Release { .. })).collect();
        if releases.len() > 2 {
            calls.remove(releases[releases.len() / 2]);
            refused += u32::from(matches!(check(&calls, 1_000_000), Verdict::Refused(_)));
        }
    }
    assert!(refused > 150, "{refused} of the falsified histories were refused");
}

/// Brute-force reference checker: tries every order and every possible expiry time, without
/// memoization.
struct Naive<'a> {
    calls: &'a [Call],
    lost: u64,
}

impl Naive<'_> {
    /// Returns whether the remaining operations can be linearized from this state. Each holder is a
    /// tuple of token, owner and mode.
    fn explains(&self, done: &mut Vec<bool>, holders: &[(u64, u64, Mode)], last: u64) -> bool {
        let open = |at: &usize| !matches!(self.calls[*at].op, Op::Lost);
        let optional = |at: &usize| matches!(self.calls[*at].op, Op::LostRelease { .. });
        let left: Vec<usize> = (0..self.calls.len()).filter(open).filter(|at| !done[*at]).collect();
        if left.iter().all(optional) {
            return true;
        }
        let latest = left.iter().map(|at| self.calls[*at].ret).min().unwrap();
        let lives = |token| {
            let until = |c: &Call| match c.op {
                Op::Grant { token: t, lives_until, .. } if t == token => Some(lives_until),
                _ => None,
            };
            self.calls.iter().filter_map(until).max().unwrap()
        };
        for (at, holder) in holders.iter().enumerate() {
            let mut without = holders.to_vec();
            without.remove(at);
            if lives(holder.0) <= latest && self.explains(done, &without, last) {
                return true;
            }
        }
        for at in left.into_iter().filter(|at| self.calls[*at].call <= latest) {
            let call = self.calls[at];
            let held = |token| holders.iter().position(|h| h.0 == token);
            let (mut after, mut newest) = (holders.to_vec(), last);
            let possible = match call.op {
                Op::Grant { mode, token, .. } => {
                    newest = token;
                    after.push((token, call.owner, mode));
                    let taken = |h: &(u64, u64, Mode)| {
                        if let Mode::Permits { count, .. } = h.2 { count } else { 99 }
                    };
                    token > last
                        && match mode {
                            Mode::Exclusive => holders.is_empty(),
                            Mode::Shared => holders.iter().all(|h| h.2 == Mode::Shared),
                            Mode::Permits { limit, .. } => {
                                after.iter().map(taken).sum::<u32>() <= limit
                            }
                        }
                }
                Op::Refused => !holders.is_empty() || self.lost < call.ret,
                Op::Release { token, held: was } => match held(token) {
                    Some(i) if holders[i].1 == call.owner => {
                        after.remove(i);
                        was
                    }
                    _ => !was,
                },
                Op::LostRelease { token } => {
                    after.retain(|h| h.0 != token);
                    held(token).is_some()
                }
                Op::Renew { token, held: was } => held(token).is_some() == was,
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
                                && self.lost < call.ret
                                && first.is_none_or(|h| !matches!(h.2, Mode::Exclusive))
                        })
                }
                Op::Lost => false,
            };
            if possible {
                done[at] = true;
                let explained = self.explains(done, &after, newest);
                done[at] = false;
                if explained {
                    return true;
                }
            }
        }
        false
    }
}

#[test]
fn the_search_agrees_with_one_that_tries_everything() {
    let seed = std::env::var("TENURE_SEED").ok().map_or(11, |seed| seed.parse().unwrap());
    println!("TENURE_SEED={seed}");
    let mut state: u64 = seed;
    let mut below = |bound: u64| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % bound
    };
    let (mut yes, mut no) = (0, 0);
    for round in 0..6_000 {
        let mode = |of: u64| match round % 4 {
            0 | 1 => EXCLUSIVE,
            2 if of == 0 => EXCLUSIVE,
            2 => Mode::Shared,
            _ => Mode::Permits { count: 1 + of as u32, limit: 3 },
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
                    let lives_until = [from + 5, from + 15, 100][below(3) as usize];
                    // A token is granted only once.
                    if tokens.iter().any(|(granted, _)| *granted == token) {
                        continue;
                    }
                    Op::Grant { mode: mode(below(2)), token, lives_until }
                }
                (4..6, Some((token, by))) => {
                    calls.push(call(by, from, to, Op::Release { token, held: below(3) != 0 }));
                    continue;
                }
                (6, Some((token, by))) => {
                    calls.push(call(by, from, u64::MAX, Op::LostRelease { token }));
                    continue;
                }
                (7..9, Some((token, _))) => Op::Renew { token, held: below(2) == 0 },
                (9, Some((token, _))) => {
                    Op::Read { token: [None, Some(token), Some(9)][below(3) as usize] }
                }
                (10, _) => Op::Lost,
                _ => Op::Refused,
            };
            calls.push(call(owner, from, if op == Op::Lost { u64::MAX } else { to }, op));
        }
        calls.sort_by_key(|c| (c.call, c.ret));
        let lost =
            calls.iter().filter(|c| c.op == Op::Lost).map(|c| c.call).min().unwrap_or(u64::MAX);
        let naive = Naive { calls: &calls, lost }.explains(&mut vec![false; calls.len()], &[], 0);
        match check(&calls, 1_000_000) {
            Verdict::Linearizable => assert!(naive, "{calls:#?}"),
            Verdict::Refused(_) => assert!(!naive, "{calls:#?}"),
            Verdict::Undecided => panic!("undecided: {calls:#?}"),
        }
        *(if naive { &mut yes } else { &mut no }) += 1;
    }
    println!("{yes} linearizable, {no} not");
    assert!(yes > 500 && no > 500, "{yes} linearizable, {no} not");
}
