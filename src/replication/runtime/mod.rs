//! The public API, and the threads and I/O that run the driver.

mod admin;
mod balance;
mod core;
mod execute;
mod exits;
mod gates;
mod group_watch;
mod groups;
mod hints;
mod host;
mod open_host;
mod probe;
mod reads;
mod refresh;
mod replica;
mod routing;
mod service;
mod shards;
mod snapshot;
mod survey;
#[cfg(test)]
mod tests;
mod verdicts;
mod writes;

pub use self::admin::{BalanceMode, Groups, PlanScenario, PlannedChange, Servers, ShardPlan};
pub use self::group_watch::GroupChange;
pub use self::host::{ReplicaHost, ShardHost};
pub(crate) use self::probe::ReplicaHealth;
pub use self::replica::Replica;
pub use self::routing::{Redirect, RouteGroup, RouteRange, Routing, ShardLocation};
pub use self::shards::Shards;
pub(crate) use self::snapshot::RoutingSnapshot;
pub use self::survey::SurveyedGroup;
pub use self::writes::CopyPermit;
pub use crate::ledger::replication::RouteReplica;
