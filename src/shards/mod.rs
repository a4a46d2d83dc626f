//! Replica group and sharding logic of a node: failover, switchover, shard migration, rebalancing
//! and reads on replicas.
//!
//! This module has no threads, clocks or I/O. [`ShardDriver`] takes routing table rows, call
//! results and the time as inputs, and returns commands. The same code therefore runs in a real
//! node and in a simulation that kills primaries at every step.

mod acks;
mod balance;
mod bins;
mod calls;
mod cleanup;
mod command;
mod context;
mod driver;
mod explain;
mod failover;
mod in_sync;
mod load;
mod migration;
mod options;
mod primary;
mod reads;
mod registration;
mod sampler;
mod spread;
mod switchover;
#[cfg(test)]
mod tests;

pub use acks::{AckRule, AckTracker, WriteKind};
pub use balance::{BalancePlan, Balancer};
pub use command::{
    CallId, CallResult, CopyOutcome, CopyProgress, DriverCommand, HostCall, MigrationEvent,
    MigrationNotice, ShardCopy, Upstream,
};
pub use context::GroupPrimary;
pub use driver::{ImportTicket, ShardDriver};
pub use explain::{explain, explain_group};
pub use load::{LoadReport, LoadWeights, NodeLoad, ShardLoad};
pub use options::ShardOptions;
pub use reads::{ReadDecision, ReadIndexCache, ReadLevel};
