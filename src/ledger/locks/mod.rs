//! The lock table.
//!
//! - Each key has a list of holders and a FIFO wait queue. Each grant or waiter is one *record*,
//!   and belongs to a session.
//! - A grant is identified by its fencing *token*, and a waiter by its *ticket*. Both come from one
//!   increasing counter, so a later grant always has a larger token. A resource that compares
//!   tokens can thus reject a former holder, even before that holder notices the loss.
//! - A grant is invalid from its deadline onwards, even before a timer removes it. Renewals check
//!   the deadline, so they cannot revive an expired grant.
//! - When a grant is lost rather than released, its *lock-delay* keeps the key unavailable for a
//!   while. This protects resources that do not check tokens.
//! - A multi-key request (`group` in identifiers) is granted only when it is at the head of the
//!   queue of each of its keys. The request joins all those queues atomically. Any two such
//!   requests are therefore in the same order in every queue that they share, so they cannot
//!   deadlock with each other.
//!
//! An operation that is made on behalf of a session requires that the session is live.
//!
//! This module and `sessions` can be read without the components. [`Hooks`] has the four calls that
//! lead to them, and `tests/integration/layering.rs` forbids any other.

mod charges;
mod hooks;
mod index;
mod key_table;
mod lock_ops;
mod multi_key;
mod query;
mod queue;
mod revocation;
mod session_records;
mod short_grants;
mod slab;
mod snapshot;
mod table;
mod timer;
mod watch;

pub(super) use charges::{LOCK_BYTES, request_bytes};
pub(super) use hooks::{Eligibility, Hooks, LockChange, LockEffect, LockHolder};
pub(super) use index::HolderSelection;
pub(super) use short_grants::EXPIRIES_PER_RENEWAL;
pub(super) use slab::OUTCOME_CACHED;
pub(super) use snapshot::{DelayImage, KeyGroupImage, LockRecordImage};
pub(super) use table::{LockTable, Requester};
