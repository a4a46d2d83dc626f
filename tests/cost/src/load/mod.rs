//! Fills every table of the ledger, and names the costliest requests on the result.
//!
//! The benchmark `neighbors` includes this module and runs it against a cluster, so it may use only
//! public items. The areas share one ledger: each uses names of its own, and at most a quarter of
//! the sessions.

pub mod groups;
pub mod locks;
pub mod schedules;

use crate::base::{Result, SessionId};
use crate::ledger::{Op, Outcome, Query, QueryResult, Request};

/// The longest TTL, so that nothing needs renewals.
pub const TTL_MS: u32 = 172_800_000;

/// A client without restrictions.
pub trait Client {
    /// Executes any number of requests, in order.
    fn run(&mut self, requests: Vec<Request>) -> Vec<Result<Outcome>>;

    fn query(&mut self, query: &Query) -> Result<QueryResult>;

    /// Executes one operation, which must not be rejected.
    #[track_caller]
    fn apply(&mut self, session: SessionId, op: Op) -> Outcome {
        match self.run(vec![request(session, op)]).remove(0) {
            Ok(Outcome::Rejected(rejection)) => panic!("{rejection:?}"),
            result => result.unwrap(),
        }
    }

    /// Opens a session. `secret` must be unique.
    fn open(&mut self, name: &str, secret: u128) -> SessionId {
        let open = Op::OpenSession { secret, name: name.into(), ttl_ms: TTL_MS };
        match self.apply(SessionId(0), open) {
            Outcome::Session { id, .. } => id,
            other => panic!("{other:?}"),
        }
    }
}

pub fn request(session: SessionId, op: impl Into<Op>) -> Request {
    Request { session, seq: 0, op: op.into() }
}

/// How full the tables are, in percent of their limits. Less than 100 is for unoptimized builds.
#[derive(Clone, Copy)]
pub struct Scale(pub usize);

impl Scale {
    pub fn of(self, limit: usize) -> usize {
        (limit * self.0).div_ceil(100)
    }
}

/// The costliest requests of each kind. They keep their cost when they are repeated in this order.
#[derive(Default)]
pub struct Attack {
    pub requests: Vec<Request>,
    pub queries: Vec<Query>,
}

/// Fills the tables of one area.
pub type Fill = fn(&mut dyn Client, Scale) -> Attack;

pub const AREAS: [(&str, Fill); 3] =
    [("locks", locks::fill), ("schedules", schedules::fill), ("groups", groups::fill)];

/// Fills every table, and returns one attack for each area.
pub fn fill(client: &mut dyn Client, scale: Scale) -> Vec<Attack> {
    AREAS.map(|(_, fill)| fill(client, scale)).into()
}
