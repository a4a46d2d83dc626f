//! Sharding logic of a node: failover, shard migration, rebalancing and reads on replicas.
//!
//! This module has no threads, clocks or I/O. [`ShardDriver`] takes routing table rows, call
//! results and the time as inputs, and returns commands. The same code therefore runs in a real
//! node and in a simulation that kills primaries at every step.

mod balance;
#[cfg(test)]
mod balance_test;
mod bins;
mod command;
mod driver;
mod explain;
mod failover;
mod load;
mod migration;
mod options;
mod reads;
mod spread;

pub use balance::{BalancePlan, Balancer};
pub use command::{
    CallId, CallResult, CopyProgress, DriverCommand, HostCall, MigrationEvent, MigrationNotice,
    Replication, ShardCopy,
};
pub use driver::{GroupPrimary, ShardDriver};
pub use explain::explain;
pub use load::{LoadReport, LoadWeights, NodeLoad, ShardLoad};
pub use options::ShardOptions;
pub use reads::{ReadDecision, ReadIndexCache, ReadLevel};
