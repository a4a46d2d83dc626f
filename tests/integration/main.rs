//! Tests of the public Rust API, one module per feature.
//!
//! They form a single binary because every test binary links the whole library, and linking
//! dominates an incremental build.
#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout, clippy::print_stderr)]
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod crash_recovery;
mod etcd;
mod gate;
mod generated;
mod layering;
mod ledger;
mod locks;
mod observability;
mod orchestrator;
mod real_time;
mod shards;
mod virtual_node;
#[allow(dead_code, reason = "only unit tests poll asynchronously")]
#[path = "../../src/waiting.rs"]
mod waiting;
