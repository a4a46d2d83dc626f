//! Sharding logic of a node: `failover`, shard `migration`, rebalancing
//! (`balance`) and reads on replicas (`reads`).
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
mod load;
mod moving;
mod office;
mod options;
mod reads;
mod reasons;
mod spread;

pub use balance::{BalancePlan, Balancer};
pub use command::{
    CallAnswer, CallId, CopyProgress, DriverCommand, HostCall, MoveEvent, MoveNews, Replication,
    ShardCopy,
};
pub use driver::{GroupLeader, ShardDriver};
pub use load::{LoadReport, LoadWeights, NodeLoad, ShardLoad};
pub use options::ShardOptions;
pub use reads::{ReadDecision, ReadLevel, ReadPoints};
pub use reasons::reasons;
