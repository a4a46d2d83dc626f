//! Bounds the work that one operation, or one round of expiry, does for other requests.
//!
//! # Problem
//!
//! One release can grant a lock to every waiter in its queue. Each multi-key request among them
//! unblocks further queues, so the chain of grants has no bound.
//!
//! # Algorithm
//!
//! Each operation has a budget of [`super::super::Params::expiry_batch_size`] *items*. Granting or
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

use super::common::OpContext;
use super::slab::{NONE, PackedKey};
use super::stripe::Stripe;
use super::timer::ExpiryTarget;

/// The time that one item may take, including the delivery of its events.
pub(in crate::ledger) const ITEM_COST: Duration = Duration::from_micros(5);
/// The items that a component spends on one change of a lock that it tracks.
pub(in crate::ledger) const TRACKED_CHANGE_ITEMS: u32 = 4;
/// The number of records or keys that can be inspected for one item.
pub(in crate::ledger) const INSPECTIONS_PER_ITEM: u32 = 8;

/// Returns the items that one record spends. Long keys are slow to compare and to copy.
pub(in crate::ledger) fn items_for_key(bytes: usize) -> u32 {
    1 + bytes as u32 / 256
}

impl OpContext<'_> {
    pub(super) fn reset_budget(&mut self) {
        self.budget = self.common.params.expiry_batch_size.max(1);
    }

    pub(super) fn spend(&mut self, items: u32) {
        self.budget = self.budget.saturating_sub(items);
    }
}

impl Stripe {
    /// Returns the items that one record of this key spends.
    pub(super) fn items(&self, entry: u32) -> u32 {
        match &self.entries[entry].name {
            PackedKey::Long(bytes) => items_for_key(bytes.len()),
            PackedKey::Short(_) | PackedKey::Vacant => 1,
        }
    }

    /// Leaves a key's wait queue to a later entry.
    #[cold]
    pub(super) fn defer_queue(&mut self, cx: &mut OpContext<'_>, entry: u32) {
        let is_due = |first: u32, delay_until: u64| first != NONE && delay_until == 0;
        let Some(details) =
            self.key_details(entry).filter(|x| is_due(x.first_waiter, x.delay_until))
        else {
            return;
        };
        // The time 0 would mean that there is no lock-delay.
        let (until, ticket) = (cx.now().max(1), self.records[details.first_waiter].id);
        let details = self.key_details_mut(entry);
        (details.delay_until, details.delay_id) = (until, ticket);
        self.arm(cx, ExpiryTarget::Delay(self.entries[entry].details), until);
    }
}
