//! The C interface, which `include/tenure.h` declares. It holds no logic: each function checks
//! its arguments, calls the node layer, and reports the result.
//!
//! The body of every function runs in a [`guard`], so that no panic reaches C. Every object is
//! named by a number that [`table`] looks up, so that a wrong handle never reaches memory.
//! Results are written only after success. `docs/c-api.md` says how to use the interface.

#![allow(unsafe_code, non_camel_case_types)]
// The contract of each function stands in its C documentation, not under `# Safety`.
#![allow(clippy::missing_safety_doc)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod args;
mod asynchronous;
mod callback;
#[cfg(feature = "cluster")]
mod catalog;
#[cfg(feature = "cluster")]
mod catalog_host;
#[cfg(feature = "cluster")]
mod cluster;
mod config;
mod error;
mod event;
mod fence;
mod foreign;
mod gate;
mod gate_cold;
mod granter;
mod guard;
mod hazard;
mod inject;
mod lock_service;
mod log;
mod node;
mod once;
#[cfg(feature = "cluster")]
mod ops;
mod options;
#[cfg(feature = "cluster")]
mod orchestrator;
#[cfg(feature = "cluster")]
mod orchestrator_host;
#[cfg(feature = "cluster")]
mod peers;
mod session;
#[cfg(feature = "cluster")]
mod shard_host;
#[cfg(feature = "cluster")]
mod shard_reads;
#[cfg(feature = "cluster")]
mod shards;
#[cfg(feature = "cluster")]
mod statements;
mod table;
#[cfg(feature = "cluster")]
mod task;
mod types;
#[cfg(not(feature = "cluster"))]
mod unsupported;
mod verbs;
mod version;
mod watch;
