//! [`Proposal`], an operation on its way to the log, and [`OperationBatch`], those of one entry.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::{Error, Result, Status};
use crate::consensus::runtime::now;
use crate::ledger::{ENTRY_BUDGET, Op, Outcome, Request};

/// Maximum number of operations per entry.
pub(super) const BATCH_OPS: usize = 1024;
/// Approximate size limit of the operations in one entry, in bytes.
const BATCH_BYTES: usize = 256 << 10;
/// An operation that costs more than this is *costly*. Any other is *cheap*.
pub(super) const CHEAP_MAX: Duration = Duration::from_micros(100);

/// Called once with the result of an operation, on the consensus thread or on the thread that
/// submitted the operation. Must not block.
pub type OutcomeCallback = Box<dyn FnOnce(Result<Outcome>) + Send>;

/// The name of the client or member that has sent an operation. Processes that share a name share
/// their turns, as they share their quota.
pub type ClientName = Arc<str>;

/// The share of a client's quota that an operation may come to use. It is released on drop.
pub type QuotaReservation = Arc<dyn Send + Sync>;

/// How an operation is handled when this member is not the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forwarding {
    /// Forwarded to the leader.
    Plain,
    /// Forwarded to the leader, which may acknowledge a release before it is persisted. The caller
    /// must retry the release if it is lost.
    EarlyRelease,
    /// Dropped without a result. This applies to an operation that another member has forwarded
    /// here. That member retries the operation with the next leader.
    Dropped,
}

/// On whose authority an operation is proposed. The sender's name cannot tell, because a client may
/// have the name of a member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Authority {
    /// A member's own operation, which needs no permission.
    Member,
    /// A client's operation. `checked_in` is the term whose leader has authorized it, if any has.
    Client { checked_in: Option<u64> },
}

/// Who has sent an operation, and how.
#[derive(Clone)]
pub(crate) struct Submitter {
    pub client: ClientName,
    pub authority: Authority,
    pub timeout: Duration,
    pub forwarding: Forwarding,
    pub reservation: Option<QuotaReservation>,
}

pub(super) struct Proposal {
    pub request: Request,
    pub ticket: Ticket,
}

impl Proposal {
    pub fn is_renewal(&self) -> bool {
        self.request.op == Op::RenewSession
    }

    /// Returns the share of [`ENTRY_BUDGET`] that the operation takes, given the ledger's estimate.
    /// The budget thereby limits the number and the size of an entry's operations too.
    pub fn cost(&self, estimate: Duration) -> Duration {
        let for_size = ENTRY_BUDGET * self.ticket.bytes as u32 / BATCH_BYTES as u32;
        estimate.max(for_size).max(ENTRY_BUDGET / BATCH_OPS as u32)
    }
}

/// What the queue knows about an operation.
pub(super) struct Ticket {
    pub client: ClientName,
    pub authority: Authority,
    /// The position in the order of arrival.
    pub number: u64,
    /// The encoded size of the request.
    pub bytes: usize,
    pub deadline: Instant,
    pub forwarding: Forwarding,
    /// `None` once the callback has run.
    pub done: Option<OutcomeCallback>,
    /// Whether an earlier proposal of the operation had an unknown outcome.
    pub maybe_applied: bool,
    /// Outlasts `done`, because an operation that has timed out in flight may still be applied.
    pub reservation: Option<QuotaReservation>,
}

impl Ticket {
    pub fn fail(&mut self, error: &Error) {
        if let Some(done) = self.done.take() {
            done(Err(error.clone()));
        }
    }

    /// Passes the result of the latest proposal of `request` to the caller.
    fn complete(self, request: &Request, result: Result<Outcome>) {
        match self.done {
            Some(done) if self.maybe_applied => done(request.result_of_retry(result)),
            Some(done) => done(result),
            None => {}
        }
    }
}

/// Operations dequeued together, in order.
pub(crate) struct OperationBatch {
    pub requests: Vec<Request>,
    /// One for each request. A tick has none.
    tickets: Vec<Ticket>,
    pub(super) created: Instant,
    /// The total cost of the cheap operations, without the renewals.
    pub(super) cheap: Duration,
    /// The total cost of the costly operations.
    pub(super) costly: Duration,
}

impl OperationBatch {
    pub(super) fn new() -> OperationBatch {
        OperationBatch {
            requests: Vec::new(),
            tickets: Vec::new(),
            created: now(),
            cheap: Duration::ZERO,
            costly: Duration::ZERO,
        }
    }

    /// Creates a batch of one operation without a callback.
    pub fn single(request: Request) -> OperationBatch {
        OperationBatch { requests: vec![request], ..OperationBatch::new() }
    }

    /// Returns whether another operation fits. The first one always does, beside any renewals.
    pub(super) fn has_room(&self, cost: Duration) -> bool {
        let total = self.cheap + self.costly;
        self.requests.len() < BATCH_OPS && (total.is_zero() || total + cost <= ENTRY_BUDGET)
    }

    pub(super) fn push(&mut self, proposal: Proposal, cost: Duration) {
        if cost > CHEAP_MAX {
            self.costly += cost;
        } else {
            self.cheap += cost;
        }
        self.requests.push(proposal.request);
        self.tickets.push(proposal.ticket);
    }

    /// Returns the client of the first operation. A forwarded batch has only one client.
    pub fn client(&self) -> Option<&ClientName> {
        self.tickets.first().map(|ticket| &ticket.client)
    }

    /// Returns the authority of the first operation, which is that of a whole forwarded batch.
    pub fn authority(&self) -> Option<Authority> {
        self.tickets.first().map(|ticket| ticket.authority)
    }

    pub(super) fn into_proposals(self) -> impl Iterator<Item = Proposal> {
        let pairs = self.requests.into_iter().zip(self.tickets);
        pairs.map(|(request, ticket)| Proposal { request, ticket })
    }

    /// Completes each operation with its result.
    pub fn complete(self, results: impl IntoIterator<Item = Result<Outcome>>) {
        let mut results = results.into_iter();
        let missing = || Err(Error::new(Status::Internal, "the applied operation has no result"));
        for Proposal { request, ticket } in self.into_proposals() {
            ticket.complete(&request, results.next().unwrap_or_else(missing));
        }
    }

    pub fn fail(mut self, error: &Error) {
        self.tickets.iter_mut().for_each(|ticket| ticket.fail(error));
    }

    /// Fails and removes the operations for which `rejection_for` returns an error.
    pub fn reject(&mut self, rejection_for: impl Fn(&Request) -> Option<Error>) {
        self.retain(|request, _| rejection_for(request).map_or(Ok(()), Err));
    }

    /// Fails and removes the operations that `check` rejects. A tick always stays.
    pub(super) fn retain(&mut self, check: impl Fn(&mut Request, &mut Ticket) -> Result<()>) {
        let mut tickets = std::mem::take(&mut self.tickets).into_iter();
        self.requests.retain_mut(|request| {
            let Some(mut ticket) = tickets.next() else { return true };
            if let Err(error) = check(request, &mut ticket) {
                ticket.complete(request, Err(error));
                return false;
            }
            self.tickets.push(ticket);
            true
        });
    }

    /// Returns, for each operation, whether its caller allows early acknowledgement.
    pub fn early(&self) -> Vec<bool> {
        self.tickets.iter().map(|ticket| ticket.forwarding == Forwarding::EarlyRelease).collect()
    }

    /// Removes the callbacks of the operations whose deadline has passed.
    pub(super) fn take_overdue(&mut self, now: Instant) -> impl Iterator<Item = OutcomeCallback> {
        let overdue = self.tickets.iter_mut().filter(move |ticket| ticket.deadline <= now);
        overdue.filter_map(|ticket| ticket.done.take())
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let waiting = self.tickets.iter().filter(|ticket| ticket.done.is_some());
        waiting.map(|ticket| ticket.deadline).min()
    }
}
