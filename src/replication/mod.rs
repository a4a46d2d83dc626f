//! Replica group and sharding logic of a node: failover, switchover, shard migration, rebalancing
//! and reads on replicas.
//!
//! This module has no threads, clocks or I/O. [`ShardDriver`] takes routing table rows, call
//! results and the time as inputs, and returns commands. The same code therefore runs in a real
//! node and in a simulation that kills primaries at every step.

mod calls;
mod command;
mod context;
mod driver;
mod explain;
mod group;
mod options;
mod runtime;
mod shard;
#[cfg(test)]
mod tests;

pub use command::{
    CallId, CallResult, CopyOutcome, CopyProgress, DriverCommand, HostCall, MigrationEvent,
    MigrationNotice, ShardCopy, Upstream,
};
pub use context::GroupPrimary;
pub use driver::{ImportTicket, ShardDriver};
pub use explain::{explain, explain_group};
pub use group::acks::{AckRule, AckTracker, WriteKind};
pub use options::ShardOptions;
pub use runtime::*;
pub use shard::balance::{BalancePlan, Balancer};
pub use shard::load::{LoadReport, LoadWeights, NodeLoad, ShardLoad};
pub use shard::reads::{ReadDecision, ReadIndexCache, ReadLevel};
