//! The C API. Each function validates its arguments, calls the Rust API in `tenure::node` and
//! reports the result. The headers in `include/tenure` are generated from these modules.
//!
//! Every function runs inside a [`guard`], so no panic reaches C. Except on the write path, objects
//! are identified by handles from [`table`], so an invalid handle is never dereferenced.
//! `docs/reference/c-api.md` is the user guide.

#![allow(non_camel_case_types)]
// Each function's contract is in its Doxygen comment, not under `# Safety`.
#![allow(clippy::missing_safety_doc)]
// Without the `cluster` feature, some helpers have no callers.
#![cfg_attr(not(feature = "cluster"), allow(dead_code, unused_imports))]

mod args;
mod base;
mod callback;
#[cfg(feature = "cluster")]
mod catalog;
#[cfg(feature = "cluster")]
mod catalog_host;
#[cfg(feature = "cluster")]
mod cluster;
mod dispatch;
mod election;
mod error;
mod event;
mod fence;
mod fence_file;
mod foreign;
mod gate;
mod granter;
#[cfg(feature = "cluster")]
mod group_watch;
#[cfg(feature = "cluster")]
mod groups;
mod guard;
mod handover;
mod hazard;
mod heartbeat_receiver;
mod holders;
mod host_slot;
mod inject;
mod lock;
mod lock_service;
mod log;
mod node;
#[cfg(feature = "cluster")]
mod ops;
#[cfg(feature = "cluster")]
mod orchestrator;
#[cfg(feature = "cluster")]
mod orchestrator_extensions;
#[cfg(feature = "cluster")]
mod orchestrator_host;
mod owned;
mod ownership;
#[cfg(feature = "cluster")]
mod peers;
mod permit;
mod permit_args;
mod reason;
#[cfg(feature = "cluster")]
mod replica;
#[cfg(feature = "cluster")]
mod replica_host;
#[cfg(feature = "cluster")]
mod replica_writes;
mod route;
#[cfg(feature = "cluster")]
mod schedule;
#[cfg(feature = "cluster")]
mod servers;
mod session;
#[cfg(feature = "cluster")]
mod shard_commands;
#[cfg(feature = "cluster")]
mod shard_host;
#[cfg(feature = "cluster")]
mod shard_reads;
#[cfg(feature = "cluster")]
mod shard_routing;
#[cfg(feature = "cluster")]
mod shard_writes;
#[cfg(feature = "cluster")]
mod shards;
mod shared_gate;
#[cfg(feature = "cluster")]
mod statements;
mod table;
mod takeover;
#[cfg(feature = "cluster")]
mod task;
#[cfg(all(test, feature = "cluster"))]
mod tests;
#[cfg(feature = "cluster")]
mod themis;
#[cfg(not(feature = "cluster"))]
mod unsupported;
#[cfg(feature = "cluster")]
mod upgrade;
