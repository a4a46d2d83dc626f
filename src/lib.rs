//! Leases, write gates and distributed locks with fencing tokens, for embedding in a database
//! process. The core operation is a fast, safe check that this process still holds its lease.
//!
//! A *lease* is a right that expires unless it is renewed. A *gate* admits writes only while its
//! lease is valid. A *fencing token* is a number that increases with each grant of a lock, so that
//! storage can reject the writes of an earlier holder. `docs/concepts/index.md` defines the other
//! terms.
//!
//! Start with [`node::Node`]. `docs/internals/architecture.md` describes the crate's layers and
//! their dependencies.
#![deny(unsafe_code)]
#![cfg_attr(any(test, tenure_fuzz), allow(clippy::disallowed_methods, clippy::disallowed_types))]
// Without the `cluster` feature, many shared items are unused because their callers are not
// compiled. Only builds with that feature therefore check for unused code.
#![cfg_attr(not(feature = "cluster"), allow(dead_code, unused_imports))]

#[cfg(feature = "cluster")]
pub mod admin;
pub mod base;
#[cfg(feature = "cluster")]
pub(crate) mod client;
#[cfg(test)]
mod compat_test;
#[cfg(feature = "cluster")]
pub(crate) mod consensus;
pub mod engine;
pub mod fence;
#[cfg(feature = "capi")]
pub mod ffi;
#[cfg(any(test, tenure_fuzz))]
pub mod fuzz;
pub mod gate;
pub mod ledger;
#[cfg(feature = "cluster")]
pub mod membership;
#[cfg(feature = "cluster")]
pub(crate) mod net;
pub mod node;
#[cfg(feature = "cluster")]
pub mod ops;
#[cfg(feature = "cluster")]
pub mod orchestrator;
pub mod plug;
#[cfg(feature = "cluster")]
pub mod shards;
#[cfg(test)]
mod sim;
pub mod store;
#[cfg(test)]
mod waiting;
