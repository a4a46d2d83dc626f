//! Tokens follow cluster time from one leader to the next.
#![allow(clippy::unwrap_used, clippy::panic)]

use crate::base::ids::RESTORED_TOKENS;
use crate::base::{FeatureLevel, Key, SessionId, Token};
use crate::ledger::token_clock::{CLOCK_TOKENS, bootstrap_token};
use crate::ledger::*;

/// 2027-01-15.
const START_MS: u64 = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;

struct Leader {
    ledger: Ledger,
    term: u64,
    stamp: Stamp,
    unix_ms: u64,
    session: SessionId,
}

impl Leader {
    /// Returns the first leader of a ledger that starts at token 1.
    fn new(level: FeatureLevel) -> Leader {
        Leader::of(Ledger::at_level(Params::default(), level))
    }

    fn of(ledger: Ledger) -> Leader {
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: 0 };
        let mut leader =
            Leader { ledger, term: 1, stamp, unix_ms: START_MS, session: SessionId(0) };
        let open = Op::OpenSession { secret: 1, name: "a".into(), ttl_ms: 10_000 };
        let Outcome::Session { id, .. } = leader.apply(open) else { panic!("no session") };
        Leader { session: id, ..leader }
    }

    fn apply(&mut self, op: Op) -> Outcome {
        let at = LogId { term: self.term, index: self.ledger.applied().index + 1 };
        let ops = vec![Request { session: self.session, seq: 0, op }];
        let entry = LogEntry { stamp: self.stamp, unix_ms: self.unix_ms, ops };
        let mut outcomes = Vec::new();
        self.ledger.apply(at, &entry, None, &mut outcomes, &mut Vec::new());
        outcomes[0]
    }

    fn elect(&mut self, unix_ms: u64) {
        self.term += 1;
        (self.stamp.term, self.unix_ms) = (self.term, unix_ms);
    }

    fn acquire(&mut self, key: Key) -> u64 {
        let req = self.ledger.applied().index;
        match self.apply(Op::Acquire { key, spec: Spec::default(), wait_ms: None, req }) {
            Outcome::Granted { token, .. } => token.0,
            other => panic!("{other:?}"),
        }
    }

    fn next_token(&mut self) -> u64 {
        self.acquire(key(&format!("k{}", self.ledger.applied().index)))
    }
}

fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).unwrap()
}

#[test]
fn first_grant_of_each_leader_is_above_cluster_time() {
    let changes: [fn(&mut Leader); 3] = [
        |leader| leader.elect(leader.unix_ms),
        // The entry was stamped before the election.
        |leader| leader.term += 1,
        |leader| leader.stamp.instance_id += 1,
    ];
    for change in changes {
        let mut leader = Leader::new(CLOCK_TOKENS);
        assert_eq!(leader.next_token(), 1);
        change(&mut leader);
        assert_eq!(leader.next_token(), START_MS * 1_000 + 1);
    }
}

#[test]
fn clock_moves_no_lock_token_within_a_term_and_lowers_none() {
    let mut leader = Leader::new(CLOCK_TOKENS);
    leader.elect(START_MS);
    let first = leader.next_token();
    leader.unix_ms += HOUR_MS;
    assert_eq!(leader.next_token(), first + 1);
    leader.elect(START_MS - HOUR_MS);
    assert_eq!(leader.next_token(), first + 2);
}

#[test]
fn implausible_clock_raises_nothing() {
    let (first_ms, end_ms) = (RESTORED_TOKENS.start / 1_000 + 1, RESTORED_TOKENS.end / 1_000 + 1);
    let cases = [0, first_ms - 1, end_ms, u64::MAX / 1_000 + START_MS].map(|ms| (ms, 0));
    for (unix_ms, start) in cases.into_iter().chain([first_ms, end_ms - 1].map(|t| (t, t * 1_000)))
    {
        let mut leader = Leader::new(CLOCK_TOKENS);
        leader.elect(unix_ms);
        assert_eq!(leader.next_token(), start + 1, "{unix_ms}");
        assert_eq!(bootstrap_token(unix_ms) == 0, start == 0, "{unix_ms}");
    }
}

#[test]
fn bootstrapped_ledger_starts_at_the_clock_even_if_it_comes_back_unused() {
    let mut ledger = Ledger::at_level(Params::default(), CLOCK_TOKENS);
    ledger.skip_lost_tokens(bootstrap_token(START_MS - HOUR_MS));
    assert_eq!(ledger.last_token().0, (START_MS - HOUR_MS) * 1_000);
    assert_eq!(Leader::of(ledger).next_token(), START_MS * 1_000 + 1);
}

#[test]
fn tokens_follow_the_clock_only_from_the_end_of_the_upgrade() {
    for level in 1..CLOCK_TOKENS.0 {
        let mut leader = Leader::new(FeatureLevel(level));
        leader.elect(START_MS);
        assert_eq!(leader.next_token(), 1);
        leader.ledger.raise_level(CLOCK_TOKENS);
        assert_eq!(leader.next_token(), START_MS * 1_000 + 1);
    }
}

#[test]
fn election_leaves_the_leases_and_epochs_of_a_granter_alone() {
    let mut leader = Leader::new(CLOCK_TOKENS);
    let by = RequiredLock { key: key("granter"), token: Token(leader.acquire(key("granter"))) };
    let promote = |name| {
        let (by, lease_key) = (by.clone(), key(name));
        IssuedLeaseOp::Promote { by, lease_key, holder: "db".into(), epoch: 0 }
    };
    let apply = |leader: &mut Leader, op| match leader
        .apply(Op::Component(ComponentOp::IssuedLeases(op)))
    {
        Outcome::Component(ComponentOutcome::IssuedLeases(outcome)) => outcome,
        other => panic!("{other:?}"),
    };
    assert_eq!(apply(&mut leader, promote("x")), IssuedLeaseOutcome::Promoted { epoch: 1 });
    leader.elect(START_MS);
    let extend = IssuedLeaseOp::Extend { by: by.clone(), lease_key: key("x"), epoch: 1, ttl_ms: 9 };
    assert!(matches!(apply(&mut leader, extend), IssuedLeaseOutcome::Extended { .. }));
    assert_eq!(apply(&mut leader, promote("y")), IssuedLeaseOutcome::Promoted { epoch: 1 });
    assert_eq!(leader.ledger.last_token().0, START_MS * 1_000);
}

#[test]
fn random_jump_does_not_overtake_the_clock() {
    let (clock, old) = (START_MS * 1_000, FeatureLevel(3));
    for (level, from, expected) in [
        (CLOCK_TOKENS, clock - 900, clock - 400),
        (CLOCK_TOKENS, clock - 100, clock),
        // The logs of another cluster can have such an epoch.
        (CLOCK_TOKENS, clock + 100, clock + 600),
        (CLOCK_TOKENS, 7, 507),
        (old, clock - 100, clock + 400),
    ] {
        let mut ledger = Leader::new(level).ledger;
        ledger.common.jump_tokens(Token(from), 500, ledger.clock_ms());
        assert_eq!(ledger.last_token().0, expected, "{level:?} {from}");
    }
}

#[test]
fn recovery_leaves_the_tokens_less_than_two_hours_ahead_of_the_clock() {
    let gap = |level, steps| {
        let mut ledger = Leader::new(level).ledger;
        ledger.recover(START_MS * 1_000, steps, START_MS * 1_000);
        ledger.last_token().0 - START_MS * 1_000
    };
    let [first, second, last] = [1, 2, 128].map(|steps| gap(CLOCK_TOKENS, steps));
    assert!(1 << 32 <= first && first + 1_000_000 < second && last < 2 * HOUR_MS * 1_000);
    assert_eq!(gap(FeatureLevel(3), 128), 128 << 32);
}
