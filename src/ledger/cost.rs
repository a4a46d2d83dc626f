//! Estimates of the time that operations take to apply.
//!
//! Every member applies an entry whole, on the thread that also sends heartbeats and renews leases.
//! The leader therefore ends an entry when the estimates of its operations reach [`ENTRY_BUDGET`].
//! Estimates only decide how operations are batched, so members need not agree on them.
//! `tests/cost` compares them with the work that is done.

use std::time::Duration;

use crate::base::text::variant_names;

use super::bounds::{HOLDERS_MAX, KEYS_MAX};
use super::budget::{INSPECTIONS_PER_ITEM, ITEM_COST, TRACKED_CHANGE_ITEMS, items_for_key};
use super::command::{Op, Request};
use super::locks::EXPIRIES_PER_RENEWAL;
use super::spec::WaitLimit;
use super::state::Ledger;
use crate::base::key::KEY_MAX;
use crate::base::{Key, SessionId};

/// The estimated cost at which a log entry is full. A costlier operation gets an entry of its own.
pub const ENTRY_BUDGET: Duration = Duration::from_millis(10);

/// The cost of an operation that touches one lock or one session.
const SIMPLE: Duration = Duration::from_micros(10);
/// The cost of stepping from one waiter to the next.
const QUEUE_STEP: Duration = Duration::from_nanos(40);
/// The cost of finding that a multi-key request must keep waiting.
const GROUP_CHECK: Duration = ITEM_COST.saturating_mul(KEYS_MAX as u32 / INSPECTIONS_PER_ITEM);
/// The cost of moving one timer.
const TIMER: Duration = Duration::from_micros(1);
/// The number of a session's records that an estimate inspects. Beyond that, it assumes the worst.
const INSPECTED_RECORDS: usize = 16;

/// Returns the cost of writing a component's row with this key, and of charging it to a client.
pub(super) fn row_cost(key: &Key) -> Duration {
    2 * SIMPLE * items_for_key(key.as_bytes().len())
}

/// Returns the cost of creating or removing one grant or waiter of `key`.
fn record_cost(key: &Key) -> Duration {
    let tracking = if key.is_reserved() { TRACKED_CHANGE_ITEMS } else { 0 };
    ITEM_COST * (items_for_key(key.as_bytes().len()) + tracking)
}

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
        name.or_else(|| self.sessions.name_of(request.session).map(str::to_owned))
    }

    /// Returns an upper bound on the time that applying `request` takes in an optimized build.
    ///
    /// The operations in flight are applied between the estimate and the request. An operation that
    /// leaves work for a later one must therefore include that work in its own estimate.
    pub fn cost(&self, request: &Request) -> Duration {
        match &request.op {
            Op::Component(op) => self.components.cost(op),
            Op::Client(client) => self.components.cost(&client.op),
            // A batch may be a single session, with the most registrations that one can have.
            Op::EndSessions { .. } | Op::EndSessionsUpTo { .. } => Duration::from_millis(15),
            Op::Audited(audited) => SIMPLE + self.cost(&request.unwrapped(audited)),
            Op::OpenSession { .. } | Op::Tick => SIMPLE,
            Op::RenewSession => self.renewal_cost(request.session),
            Op::CloseSession | Op::ReleaseAll => {
                self.ending_cost(request.session, self.batch_cost())
            }
            Op::TakeOver { old_secret, .. } => {
                let predecessor = self.sessions.with_secret(*old_secret);
                SIMPLE + 2 * self.ending_cost(predecessor.unwrap_or_default(), ENTRY_BUDGET / 2)
            }
            Op::Acquire { key, wait_ms, .. } => self.acquisition_cost(key, *wait_ms),
            Op::AcquireAll { keys, wait_ms, .. } => {
                keys.iter().fold(SIMPLE, |sum, key| sum + self.acquisition_cost(key, *wait_ms))
            }
            Op::Renew { key, .. } | Op::Annotate { key, .. } => 2 * record_cost(key),
            Op::Release { key, .. } => 2 * record_cost(key) + self.queue_cost(key),
            Op::Cancel { keys, .. } => {
                let own: Duration = keys.iter().map(record_cost).sum();
                let queues: Duration = keys.iter().map(|key| self.queue_cost(key)).sum();
                2 * own + queues.min(self.batch_cost()) + GROUP_CHECK
            }
            // These can be repeated at full cost, and the operations in flight may add holders and
            // waiters. They are rare, so assume that the lock has as many as it can have.
            Op::HandOver { key, .. } => {
                let search = QUEUE_STEP * self.params().max_waiters_per_key;
                4 * record_cost(key) + search + self.queue_cost(key)
            }
            Op::ForceRelease { key, token, .. } | Op::Revoke { key, token, .. } => {
                self.revocation_cost(key, if token.is_some() { 1 } else { HOLDERS_MAX })
            }
            Op::ForceReleaseUpTo { key, .. } | Op::RevokeUpTo { key, .. } => {
                self.revocation_cost(key, HOLDERS_MAX)
            }
        }
    }

    fn revocation_cost(&self, key: &Key, holders: u32) -> Duration {
        ITEM_COST * holders + record_cost(key) + self.queue_cost(key) + GROUP_CHECK
    }

    /// A request that may wait pays for its later grant.
    fn acquisition_cost(&self, key: &Key, wait: WaitLimit) -> Duration {
        let records = if wait.is_some_and(|ms| ms != 0) { 3 } else { 2 };
        record_cost(key) * records + QUEUE_STEP * self.queue_length(key) as u32
    }

    /// Returns the cost of serving the wait queue of `key`, and the queues that this unblocks.
    fn queue_cost(&self, key: &Key) -> Duration {
        let waiters = self.locks.waiters_behind(key);
        let all = record_cost(key) * u32::try_from(waiters).unwrap_or(u32::MAX);
        all.min(self.batch_cost())
    }

    /// Returns the cost of a whole budget. A multi-key request is atomic, and so can exceed it.
    fn batch_cost(&self) -> Duration {
        let has_groups = self.locks.has_groups();
        let excess = if has_groups { KEYS_MAX as u32 * items_for_key(KEY_MAX) } else { 0 };
        ITEM_COST * self.params().expiry_batch_size.saturating_add(excess)
    }

    fn renewal_cost(&self, session: SessionId) -> Duration {
        let classes = self.locks.classes_of(session);
        let (timers, grants) = classes.fold((0, 0), |(n, sum), (_, size)| (n + 1, sum + size));
        SIMPLE + TIMER * timers + ITEM_COST * grants.min(EXPIRIES_PER_RENEWAL as usize) as u32
    }

    /// Returns the cost of ending a session. `many` is the cost of its records if it has many.
    fn ending_cost(&self, session: SessionId, many: Duration) -> Duration {
        let keys = self.locks.keys_of(&self.sessions, session);
        let keys = Vec::from_iter(keys.take(INSPECTED_RECORDS + 1));
        let records = match keys.len() {
            0..=INSPECTED_RECORDS => {
                keys.iter().map(|key| record_cost(key) + self.queue_cost(key)).sum()
            }
            _ => many,
        };
        2 * SIMPLE + records.min(many) + self.components.session_cost(session)
    }
}
