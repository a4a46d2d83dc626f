//! The lock table and the session table.
//!
//! A client may crash or become unreachable while it holds a lock. Every grant therefore belongs to
//! a session, which the client must renew within its TTL. When a session terminates, its grants and
//! waiting requests are removed. Sessions and lock-delays follow the model of Chubby (Burrows,
//! 2006).
//!
//! - Each key has a list of holders and a FIFO wait queue. Each grant or waiter is one *record*.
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
//! The lock table is partitioned into *stripes* by key hash, so that several threads can use an
//! in-memory ledger concurrently. Expiry is ordered by deadline and then by token or ticket, so the
//! results do not depend on the number of stripes.

pub(crate) mod all_stripes;
pub(super) mod budget;
pub(crate) mod common;
mod component_ops;
mod end_sessions;
mod index;
mod key_table;
pub(crate) mod lock_ops;
pub(crate) mod query;
pub(crate) mod queue;
mod revocation;
pub(crate) mod session;
pub(crate) mod session_names;
pub(crate) mod session_ops;
pub(super) mod short_grants;
pub(crate) mod slab;
pub(crate) mod stripe;
pub(crate) mod timer;
mod watch;
pub(crate) mod watch_registry;
