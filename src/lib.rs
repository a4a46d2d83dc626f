//! Leases, write gates and fencing locks for a database process. They answer one question fast and
//! truthfully: is my lease still valid, that is, *do I still hold office?*
//!
//! The crate is a stack of layers. A layer may use layers above it in this list and none below it:
//!
//! | module | task |
//! |---|---|
//! | [`base`] | ids, the table of statuses, configuration, clocks, randomness, the codec |
//! | [`gate`] | the write gate: may this process acknowledge a write now? |
//! | [`store`] | durable storage: data directory, write-ahead log, snapshots |
//! | [`fence`] | fencing at the resource: writes under lower epochs are refused there |
//! | [`ledger`] | the state machine without I/O: sessions, locks, queues, tokens, time |
//! | [`membership`] | which of the listed processes answer, as a hint: gossip without I/O |
//! | `net` | connections between processes: frames, identities, TLS, reconnecting |
//! | `client` | access to a cluster for a process that is not a member |
//! | `consensus` | replication of one ledger over several nodes: log, members, leader |
//! | [`plug`] | the interface to a lock service that the host already runs |
//! | [`engine`] | execution of operations: in memory, on disk, in a cluster, or by a lock service |
//! | [`orchestrator`] | planning of scheduled work: what is due, and which node does it |
//! | [`node`] | the object that a host opens: sessions, grants, gates, events |
//! | [`ops`] | answers to HTTP requests of probes, load balancers and operators: health, status, metrics |
//! | [`admin`] | statements for operators: `SHOW LOCKS`, `DRAIN NODE db-1` |
//! | `ffi` | feature `capi`: the C interface, `include/tenure.h` |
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
