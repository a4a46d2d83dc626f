//! Lease expiry while a sole voter, whose timestamps drive the ledger clock, restarts repeatedly.
//!
//! No session or grant outlives its TTL, counted from its last renewal, by more than the documented
//! delay, and none expires before its TTL has elapsed.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::clock::NS_PER_MS;
use crate::base::{Key, Rng, SeededRng, SessionId, Token, VirtualClock};
use crate::consensus::proposals::stamper::Stamper;
use crate::ledger::{
    Event, Ledger, LogEntry, LogId, Op, Outcome, Params, RenewalMode, Request, Spec,
};
use crate::store::ClockMarkFile;
use crate::store::disk::OsDisk;

/// Tolerated expiry delays, in ms: `RESOLUTION_MS` for the clock's millisecond resolution, plus
/// `RESTART_ROUNDING_MS` per restart for rounding.
const RESOLUTION_MS: u64 = 2;
const RESTART_ROUNDING_MS: u64 = 3;

/// Send time and TTL of a lease's last renewal, in ms. The send time is read from the machine's
/// clock, not from the ledger clock.
#[derive(Clone, Copy, Debug)]
struct TestLease {
    sent_ms: u64,
    ttl_ms: u64,
    /// Number of restarts since the renewal.
    restarts: u64,
}

struct RestartRun {
    disk: OsDisk,
    clock: VirtualClock,
    ledger: Ledger,
    stamper: Stamper,
    instance_id: u64,
    index: u64,
    req: u64,
    sessions: BTreeMap<SessionId, TestLease>,
    grants: BTreeMap<Token, (SessionId, Spec, TestLease)>,
    /// Numbers of expired grants and of restarts.
    expired: u64,
    restarts: u64,
}

impl RestartRun {
    fn new(dir: &std::path::Path, seed: u64) -> RestartRun {
        let (disk, clock) = (OsDisk::open(dir).unwrap(), VirtualClock::new(seed * 1_000_000_000));
        let stamper = Stamper::new(Arc::new(clock.clone()), 1, ClockMarkFile::open(&disk));
        let ledger = Ledger::new(Params { min_ttl_ms: 1, ..Params::default() });
        let (sessions, grants) = Default::default();
        RestartRun {
            disk,
            clock,
            ledger,
            stamper,
            instance_id: 1,
            index: 0,
            req: 0,
            sessions,
            grants,
            expired: 0,
            restarts: 0,
        }
    }

    fn now_ms(&self) -> u64 {
        use crate::base::Clock;
        self.clock.raw_ns() / NS_PER_MS
    }

    fn apply(&mut self, session: SessionId, op: Op) -> Outcome {
        let sent_ms = self.now_ms();
        self.index += 1;
        let entry = LogEntry {
            unix_ms: 0,
            stamp: self.stamper.stamp_as_sole_voter(1),
            ops: vec![Request { session, seq: 0, op: op.clone() }],
        };
        let (mut outcomes, mut events) = (Vec::new(), Vec::new());
        self.ledger.apply(
            LogId { term: 1, index: self.index },
            &entry,
            None,
            &mut outcomes,
            &mut events,
        );
        for event in events {
            if let Event::Lost { token, .. } = event {
                self.expired += u64::from(self.grants.remove(&token).is_some());
            }
        }
        let lease = |ttl_ms: u32| TestLease { sent_ms, ttl_ms: ttl_ms.into(), restarts: 0 };
        match (&op, &outcomes[0]) {
            (Op::OpenSession { ttl_ms, .. }, Outcome::Session { id, .. }) => {
                self.sessions.insert(*id, lease(*ttl_ms));
            }
            (Op::RenewSession, Outcome::Renewed { .. }) => {
                let renewed = self.sessions.get_mut(&session).unwrap();
                (renewed.sent_ms, renewed.restarts) = (sent_ms, 0);
                for (_, spec, lease) in self.grants.values_mut().filter(|(owner, spec, _)| {
                    *owner == session && spec.renew == RenewalMode::Session
                }) {
                    *lease = TestLease { sent_ms, ttl_ms: spec.ttl_ms.into(), restarts: 0 };
                }
            }
            (Op::Acquire { spec, .. }, Outcome::Granted { token, .. }) => {
                self.grants.insert(*token, (session, spec.clone(), lease(spec.ttl_ms)));
            }
            (Op::Renew { token, ttl_ms, .. }, Outcome::Renewed { .. }) => {
                self.grants.get_mut(token).unwrap().2 = lease(*ttl_ms)
            }
            (Op::Release { token, .. }, Outcome::Released) => {
                self.grants.remove(token);
            }
            _ => {}
        }
        self.check();
        outcomes.remove(0)
    }

    /// Checks that no grant is held longer than its TTL plus the tolerated delay, and that
    /// no grant has expired early.
    fn check(&self) {
        let now_ms = self.now_ms();
        let held: Vec<Token> = self
            .ledger
            .locks(b"", None, 1_000)
            .iter()
            .flat_map(|l| l.holders.iter().map(|h| h.token))
            .collect();
        for token in &held {
            let (session, _, own) = &self.grants[token];
            for lease in [own, &self.sessions[session]] {
                let bound = lease.ttl_ms + RESOLUTION_MS + RESTART_ROUNDING_MS * lease.restarts;
                assert!(
                    now_ms <= lease.sent_ms + bound,
                    "grant {token} is overdue but still held at {now_ms} ms: {lease:?}"
                );
            }
        }
        for (token, (session, _, own)) in &self.grants {
            let is_live = |lease: &TestLease| now_ms < lease.sent_ms + lease.ttl_ms;
            assert!(
                held.contains(token) || !is_live(own) || !is_live(&self.sessions[session]),
                "grant {token} expired early, at {now_ms} ms: {own:?}"
            );
        }
    }

    /// Advances the machine's clock. Applies an `Op::Tick` at least once per second, so that the
    /// ledger clock follows and leases expire.
    fn advance(&mut self, mut ms: u64) {
        while ms > 0 {
            let step = ms.min(1_000);
            self.clock.advance(step * NS_PER_MS);
            self.apply(SessionId(0), Op::Tick);
            ms -= step;
        }
    }

    fn restart(&mut self, downtime_ms: u64) {
        self.clock.advance(downtime_ms * NS_PER_MS);
        (self.instance_id, self.restarts) = (self.instance_id + 1, self.restarts + 1);
        self.sessions
            .values_mut()
            .chain(self.grants.values_mut().map(|(_, _, lease)| lease))
            .for_each(|lease| lease.restarts += 1);
        self.stamper = Stamper::new(
            Arc::new(self.clock.clone()),
            self.instance_id,
            ClockMarkFile::open(&self.disk),
        );
        let mut more = self.stamper.recover_elapsed(&self.ledger);
        while more {
            // The ledger clock is still catching up, so a grant may still be overdue.
            self.index += 1;
            let entry = LogEntry {
                unix_ms: 0,
                stamp: self.stamper.stamp_as_sole_voter(1),
                ops: Vec::new(),
            };
            let mut events = Vec::new();
            self.ledger.apply(
                LogId { term: 1, index: self.index },
                &entry,
                None,
                &mut Vec::new(),
                &mut events,
            );
            for event in events {
                if let Event::Lost { token, .. } = event {
                    let (owner, _, lease) = &self.grants[&token];
                    let is_expired =
                        |lease: &TestLease| self.now_ms() >= lease.sent_ms + lease.ttl_ms;
                    assert!(
                        is_expired(lease) || is_expired(&self.sessions[owner]),
                        "grant {token} expired early, at {} ms: {lease:?}",
                        self.now_ms()
                    );
                    self.grants.remove(&token);
                    self.expired += 1;
                }
            }
            more = self.stamper.add_missed_time(&self.ledger);
        }
        self.apply(SessionId(0), Op::Tick);
    }
}

#[test]
fn leases_expire_on_time_across_repeated_restarts() {
    let (mut expired, mut restarts) = (0, 0);
    for seed in 1..60 {
        let dir = tempfile::tempdir().unwrap();
        let (mut rng, mut run) = (SeededRng::new(seed), RestartRun::new(dir.path(), seed));
        for _ in 0..150 {
            let sessions: Vec<SessionId> = run.sessions.keys().copied().collect();
            let session = sessions
                .get(rng.below(sessions.len().max(1) as u64) as usize)
                .copied()
                .unwrap_or_default();
            let key = Key::new(&[b'a' + rng.below(4) as u8]).unwrap();
            let grant = run
                .grants
                .iter()
                .nth(rng.below(4) as usize)
                .map(|(token, (owner, _, _))| (*token, *owner));
            match rng.below(12) {
                0 | 1 => {
                    let ttl_ms = 500 + rng.below(9_000) as u32;
                    run.req += 1;
                    run.apply(
                        SessionId(0),
                        Op::OpenSession { secret: run.req.into(), name: "s".into(), ttl_ms },
                    );
                }
                2..5 => {
                    let renew =
                        if rng.below(2) == 0 { RenewalMode::Manual } else { RenewalMode::Session };
                    let spec =
                        Spec { ttl_ms: 200 + rng.below(7_000) as u32, renew, ..Spec::default() };
                    run.req += 1;
                    run.apply(session, Op::Acquire { key, spec, wait_ms: None, req: run.req });
                }
                5 => drop(run.apply(session, Op::RenewSession)),
                6 => {
                    let Some((token, owner)) = grant else { continue };
                    let held = run.ledger.held_by(owner).into_iter().find(|h| h.token == token);
                    if let Some(held) = held.filter(|h| h.renew == RenewalMode::Manual) {
                        run.apply(
                            owner,
                            Op::Renew {
                                key: held.key,
                                token,
                                ttl_ms: 200 + rng.below(7_000) as u32,
                            },
                        );
                    }
                }
                7 => run.advance(rng.below(1_500)),
                _ => run.restart(rng.below(1_200)),
            }
        }
        (expired, restarts) = (expired + run.expired, restarts + run.restarts);
    }
    assert!(expired > 300 && restarts > 1_500, "{expired} grants expired, {restarts} restarts");
}
