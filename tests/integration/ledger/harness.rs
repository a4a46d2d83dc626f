//! A ledger without an engine, for tests that apply log entries directly.

use tenure::base::{Key, SessionId, Token};
use tenure::ledger::{
    Event, Ledger, LogEntry, LogId, Op, Outcome, Params, RenewalMode, Request, Restore, Spec, Stamp,
};

/// A ledger and the clock that stamps its entries.
pub struct Harness {
    pub ledger: Ledger,
    pub at: LogId,
    pub stamp: Stamp,
    pub events: Vec<Event>,
}

impl Harness {
    pub fn new(params: Params) -> Harness {
        Harness {
            ledger: Ledger::new(Params { max_step_ms: u64::MAX, ..params }),
            at: LogId { term: 1, index: 0 },
            stamp: Stamp { term: 1, instance_id: 9, ticks_ms: 0 },
            events: Vec::new(),
        }
        .started()
    }

    fn started(mut self) -> Harness {
        self.apply(vec![]);
        self
    }

    pub fn apply(&mut self, ops: Vec<Request>) -> Vec<Outcome> {
        self.at.index += 1;
        let mut outcomes = Vec::new();
        self.ledger.apply(
            self.at,
            &LogEntry { unix_ms: 0, stamp: self.stamp, ops },
            None,
            &mut outcomes,
            &mut self.events,
        );
        outcomes
    }

    pub fn request(&mut self, session: SessionId, op: Op) -> Outcome {
        self.request_with_seq(session, 0, op)
    }

    pub fn request_with_seq(&mut self, session: SessionId, seq: u64, op: Op) -> Outcome {
        self.apply(vec![Request { session, seq, op }])[0]
    }

    /// Advances the clock and applies an empty entry.
    pub fn advance(&mut self, ms: u64) {
        self.stamp.ticks_ms += ms;
        self.apply(vec![]);
    }

    pub fn open(&mut self, nonce: u128, ttl_ms: u32) -> SessionId {
        match self.request(
            SessionId(0),
            Op::OpenSession { secret: nonce, name: format!("s{nonce}"), ttl_ms },
        ) {
            Outcome::Session { id, .. } => id,
            other => panic!("{other:?}"),
        }
    }

    pub fn try_acquire(&mut self, session: SessionId, name: &str, spec: &Spec) -> Outcome {
        self.request(session, acquire(name, spec, None, 0))
    }

    pub fn hold(&mut self, session: SessionId, name: &str, spec: &Spec) -> Token {
        let outcome = self.try_acquire(session, name, spec);
        granted(outcome)
    }

    pub fn wait(&mut self, session: SessionId, name: &str, req: u64) {
        let outcome = self.request(session, acquire(name, &Spec::default(), Some(u64::MAX), req));
        assert!(matches!(outcome, Outcome::Queued { .. }), "{outcome:?}");
    }

    pub fn release(&mut self, session: SessionId, name: &str, token: Token) -> Outcome {
        self.request(session, Op::Release { key: key(name), token })
    }

    pub fn holders(&self, name: &str) -> Vec<SessionId> {
        self.ledger
            .lock(&key(name))
            .map_or_else(Vec::new, |l| l.holders.iter().map(|h| h.session).collect())
    }

    pub fn events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    pub fn restart(&mut self) {
        let mut restore = Restore::new();
        self.ledger.snapshot(&mut |piece| restore.push(piece)).unwrap();
        self.ledger = restore.finish().unwrap();
    }
}

pub fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).unwrap()
}

pub fn acquire(name: &str, spec: &Spec, wait_ms: Option<u64>, req: u64) -> Op {
    Op::Acquire { key: key(name), spec: spec.clone(), wait_ms, req }
}

pub fn granted(outcome: Outcome) -> Token {
    match outcome {
        Outcome::Granted { token, .. } => token,
        other => panic!("{other:?}"),
    }
}

pub fn manual(ttl_ms: u32) -> Spec {
    Spec { ttl_ms, renew: RenewalMode::Manual, ..Spec::default() }
}
