//! Tests of the public Rust API, one module per feature.
//!
//! They form a single binary because every test binary links the whole library, and linking
//! dominates an incremental build.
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
mod rust_example;
mod shards;
#[path = "../../src/testing/sweep.rs"]
mod sweep;
mod virtual_node;
#[allow(dead_code, reason = "only unit tests poll asynchronously")]
#[path = "../../src/testing/waiting.rs"]
mod waiting;

/// Returns the root directory of the repository.
fn root() -> &'static std::path::Path {
    std::path::Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}
