//! Shards: what a node has to do for the groups of which it is a member, and for their moves.
//!
//! Nothing here has threads, clocks or I/O. [`ShardDriver`] takes the rows of the ledger's table,
//! the answers of the host and the time, and returns commands. So the same code runs in a node, and
//! in a simulation that kills leaders at every step.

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
