//! Leases, write gates and fencing locks for a database process. They answer one question fast and
//! truthfully: is my lease still valid, that is, *do I still hold office?*
//!
//! A host starts with [`node::Node`]. `docs/architecture.md` lists the layers of the crate and the
//! dependencies between them.
#![deny(unsafe_code)]
#![cfg_attr(any(test, tenure_fuzz), allow(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod admin;
pub mod base;
pub(crate) mod client;
#[cfg(test)]
mod compat_test;
pub(crate) mod consensus;
pub mod engine;
pub mod fence;
#[cfg(feature = "capi")]
pub mod ffi;
#[cfg(any(test, tenure_fuzz))]
pub mod fuzz;
pub mod gate;
pub mod ledger;
pub mod membership;
pub(crate) mod net;
pub mod node;
pub mod ops;
pub mod orchestrator;
pub mod plug;
pub mod shards;
#[cfg(test)]
mod sim;
pub mod store;
#[cfg(test)]
mod waiting;
