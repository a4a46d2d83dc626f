//! Estimates of the time that operations take to apply.
//!
//! Every member applies an entry whole, on the thread that also sends heartbeats and renews leases.
//! The leader therefore ends an entry when the estimates of its operations reach [`ENTRY_BUDGET`].
//! Estimates only decide how operations are batched, so members need not agree on them.
//! `tests/cost` compares them with the work that is done.

use std::time::Duration;

use crate::base::text::variant_names;

use super::command::{Op, Request};
use super::component::LedgerAccess;
use super::state::Ledger;

/// The estimated cost at which a log entry is full. A costlier operation gets an entry of its own.
pub const ENTRY_BUDGET: Duration = Duration::from_millis(10);

/// The cost of an operation that touches one lock or one session.
const SIMPLE: Duration = Duration::from_micros(10);

impl Op {
    /// Returns the kind of the operation for the log, such as `Schedules Define`.
    pub fn kind(&self) -> String {
        match self {
            Op::Client(client) => variant_names(&client.op),
            Op::Audited(audited) => audited.to_op().kind(),
            op => variant_names(op),
        }
    }
}

impl Ledger {
    /// Returns the name of the client that has sent a request, if the ledger can tell.
    pub fn sender_of(&self, request: &Request) -> Option<String> {
        let name = match &request.op {
            Op::OpenSession { name, .. } | Op::TakeOver { name, .. } => Some(name.clone()),
            Op::Client(client) => client.caller.name.clone(),
            Op::Audited(audited) => Some(audited.source.name.clone()),
            _ => None,
        };
        name.or_else(|| Some(self.common.session_name(request.session)).filter(|n| !n.is_empty()))
    }

    /// Returns an upper bound on the time that applying `request` takes in an optimized build.
    ///
    /// The operations in flight are applied between the estimate and the request. An operation that
    /// leaves work for a later one must therefore include that work in its own estimate.
    pub fn cost(&self, request: &Request) -> Duration {
        match &request.op {
            Op::Component(op) => self.common.components.cost(op),
            Op::Client(client) => self.common.components.cost(&client.op),
            // A batch may be a single session, with the most registrations that one can have.
            Op::EndSessions { .. } => Duration::from_millis(15),
            Op::Audited(audited) => SIMPLE + self.cost(&request.unwrapped(audited)),
            _ => SIMPLE,
        }
    }
}
