//! Bounds the work that one operation, or one round of expiry, does for other requests.
//!
//! # Problem
//!
//! One release can grant a lock to every waiter in its queue. Each multi-key request among them
//! unblocks further queues, so the chain of grants has no bound.
//!
//! # Algorithm
//!
//! Each operation has a budget of [`super::Params::expiry_batch_size`] *items*. Granting or
//! removing a record spends one item, or more if its key is long or a component tracks it. A queue
//! that the budget does not reach is *deferred*: its key gets a lock-delay that has already
//! elapsed, and the expiry of a later entry serves the queue as it does after any lock-delay.
//!
//! # Why it is safe
//!
//! A deferred queue keeps its order, and no new request overtakes a waiter, so deferral only delays
//! grants. The budget depends only on replicated state, and snapshots contain the lock-delays, so
//! all members defer the same queues.

use std::time::Duration;

/// The time that one item may take, including the delivery of its events. It converts the cost of a
/// session to items, and so decides in which entry a lease ends. Like all weights in this file, it
/// is thus a rule: a change needs a feature level.
pub(super) const ITEM_COST: Duration = Duration::from_micros(5);
/// The items that a component spends on one change of a lock that it tracks.
pub(super) const TRACKED_CHANGE_ITEMS: u32 = 4;
/// The number of records or keys that can be inspected for one item.
pub(super) const INSPECTIONS_PER_ITEM: u32 = 8;

/// Returns the items that one record spends. Long keys are slow to compare and to copy.
pub(super) fn items_for_key(bytes: usize) -> u32 {
    1 + bytes as u32 / 256
}
