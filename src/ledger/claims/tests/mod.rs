//! Tests for tick claims: conflicts, retries, limits and snapshots.

use super::super::command::{LogEntry, Op, Request};
use super::super::components::{ComponentOp, ComponentOutcome};
use super::super::outcome::Outcome;
use super::super::{Ledger, LimitKind, LogId, Params, Rejection, Restore, Stamp};
use super::state::{JOBS_MAX, RETAINED_CLAIMS, RETENTION_MS};
use super::{ClaimInfo, ClaimOp, ClaimOutcome, ClaimQuery, JobResult};
use crate::base::{Key, SessionId, Token};

struct ClaimsFixture {
    ledger: Ledger,
    ticks_ms: u64,
}

impl ClaimsFixture {
    fn new() -> ClaimsFixture {
        let params = Params { max_step_ms: u64::MAX, ..Params::default() };
        let mut fixture = ClaimsFixture { ledger: Ledger::new(params), ticks_ms: 0 };
        fixture.apply(vec![Op::Tick]);
        fixture
    }

    fn apply(&mut self, ops: Vec<Op>) -> Vec<Outcome> {
        let at = LogId { term: 1, index: self.ledger.applied().index + 1 };
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: self.ticks_ms };
        let ops = ops.into_iter().map(|op| Request { session: SessionId(0), seq: 0, op });
        let (mut outcomes, entry) =
            (Vec::new(), LogEntry { unix_ms: 0, stamp, ops: ops.collect() });
        self.ledger.apply(at, &entry, None, &mut outcomes, &mut Vec::new());
        outcomes
    }

    fn claim(&mut self, job: &str, tick_ms: i64, nonce: u128) -> Outcome {
        self.apply(vec![claim(job, tick_ms, nonce)])[0]
    }

    fn infos(&self) -> Vec<ClaimInfo> {
        let mut infos: Vec<ClaimInfo> = Vec::new();
        loop {
            let after = infos.last().map(|info| info.job.clone());
            let query = ClaimQuery { prefix: Vec::new(), limit: u64::MAX, after };
            match self.ledger.read(query).unwrap().claims {
                page if page.is_empty() => return infos,
                page => infos.extend(page),
            }
        }
    }
}

fn claim(job: &str, tick_ms: i64, nonce: u128) -> Op {
    let job = Key::new(job.as_bytes()).unwrap();
    Op::Component(ComponentOp::Claims(ClaimOp::Claim { job, tick_ms, nonce }))
}

fn claim_outcome(outcome: ClaimOutcome) -> Outcome {
    Outcome::Component(ComponentOutcome::Claims(outcome))
}

fn claimed(token: u64) -> Outcome {
    claim_outcome(ClaimOutcome::Claimed { token: Token(token) })
}

fn taken(tick_ms: i64, token: u64) -> Outcome {
    claim_outcome(ClaimOutcome::Taken { tick_ms, token: Token(token) })
}

#[test]
fn each_tick_is_claimed_once_with_an_increasing_token() {
    let mut fixture = ClaimsFixture::new();
    assert_eq!(fixture.claim("backup", 100, 1), claimed(1));
    assert_eq!(fixture.claim("backup", 100, 2), taken(100, 1));
    assert_eq!(fixture.claim("backup", 99, 3), taken(100, 1), "an earlier tick is rejected");
    assert_eq!(fixture.claim("report", -5, 4), claimed(2), "jobs are independent");
    assert_eq!(fixture.claim("backup", 101, 5), claimed(3));
    assert_eq!(fixture.claim("backup", 101, 5), claimed(3), "a retry gets the same result");
    assert_eq!(fixture.claim("backup", 102, 6), claimed(4));
}

#[test]
fn retried_claim_succeeds_after_later_ticks_were_claimed() {
    let mut fixture = ClaimsFixture::new();
    fixture.claim("backup", 0, 0);
    for later in 1..RETAINED_CLAIMS as i64 {
        fixture.claim("backup", later, later as u128);
        assert_eq!(fixture.claim("backup", 0, 0), claimed(1), "after {later} later ticks");
    }
    let last = RETAINED_CLAIMS as i64;
    fixture.claim("backup", last, last as u128);
    assert_eq!(fixture.claim("backup", 0, 0), taken(last, last as u64 + 1));
}

#[test]
fn claims_survive_a_snapshot() {
    let mut fixture = ClaimsFixture::new();
    let jobs = (0..1_000).map(|n| claim(&format!("job{n}"), n, n as u128));
    fixture.apply(jobs.chain([claim("job7", 50, 51)]).collect());
    let mut restore = Restore::new();
    fixture.ledger.snapshot(&mut |part| restore.push(part)).unwrap();
    let copy = restore.finish().unwrap();
    assert_eq!(copy.state_hash().unwrap(), fixture.ledger.state_hash().unwrap());
    fixture.ledger = copy;
    assert_eq!(fixture.infos().len(), 1_000);
    assert_eq!(fixture.claim("job7", 7, 7), claimed(8), "earlier claims are restored too");
    assert_eq!(fixture.claim("job7", 50, 52), taken(50, 1_001));
}

#[test]
fn old_jobs_are_evicted_for_new_ones() {
    let mut fixture = ClaimsFixture::new();
    let jobs = |from: u64, to: u64| (from..to).map(|n| claim(&format!("job{n:05}"), 1, n.into()));
    fixture.apply(jobs(0, JOBS_MAX - 1).collect());
    fixture.ticks_ms = RETENTION_MS - 1;
    fixture.apply(jobs(JOBS_MAX - 1, JOBS_MAX).collect());
    let full = Rejection::Limit { kind: LimitKind::Jobs, max: JOBS_MAX };
    assert_eq!(fixture.claim("new", 1, 1 << 64), Outcome::Rejected(full));
    assert!(matches!(fixture.claim("job00003", 2, 1 << 64), Outcome::Component(_)), "a known job");

    fixture.ticks_ms = RETENTION_MS;
    assert!(matches!(fixture.claim("new", 1, 1 << 64), Outcome::Component(_)));
    let remaining = Vec::from_iter(fixture.infos().into_iter().map(|info| info.job));
    let has = |name: &str| remaining.contains(&Key::new(name.as_bytes()).unwrap());
    assert_eq!(["job00000", "job00001", "new"].map(has), [false, true, true], "the oldest goes");

    let newer = (1..JOBS_MAX).map(|n| claim(&format!("newer{n}"), 1, n.into()));
    let outcomes = fixture.apply(newer.collect());
    let rejected = outcomes.iter().filter(|outcome| **outcome == Outcome::Rejected(full));
    assert_eq!(rejected.count(), 2, "job00003 and job16383 are recent");
}

#[test]
fn late_result_does_not_replace_that_of_a_later_tick() {
    let mut fixture = ClaimsFixture::new();
    let finish = |token, exit_status| {
        let job = Key::new(b"job").unwrap();
        Op::from(ClaimOp::Finish { job, token: Token(token), exit_status, duration_ms: 5 })
    };
    (1..=3).for_each(|n| assert_eq!(fixture.claim("job", n as i64, 1), claimed(n)));
    fixture.apply(vec![finish(2, 7), finish(1, 0), finish(9, 0)]);
    let result = JobResult { tick_ms: 2, exit_status: 7, duration_ms: 5 };
    assert_eq!(fixture.infos()[0].result, Some(result));
}
