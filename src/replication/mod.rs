//! Replica groups and shards.
//!
//! [`Replica`] gives a database automatic failover within one group. [`Shards`] also divides the
//! data into *shards*, numbered partitions that migrate between groups. The *replication table* in
//! the ledger records the groups and the shards that they own. [`Groups`] and [`Servers`]
//! administer them. The "common errors" are listed on [`crate::Node`].
//!
//! Only `runtime` has threads, clocks and I/O. The driver takes replication table rows, call
//! results and the time as inputs, and returns commands. The same code therefore runs in a real
//! node and in a simulation that kills primaries at every step.

mod batch;
mod calls;
mod command;
mod context;
mod driver;
pub(crate) mod exchange;
mod explain;
mod group;
mod latency;
mod options;
mod remedy;
mod runtime;
mod shard;
mod status;
#[cfg(test)]
mod tests;

#[doc(inline)]
pub use crate::gate::{
    GroupGate, GroupPermit, LogAccess, RouteDenial, RoutePermit, RouteRef, WriteCallback,
};
pub use crate::ledger::replication::{
    AbortReason, CallbackError, DEFAULT_PRIORITY, ExitDetection, GROUP_SETTINGS, GroupConfig,
    GroupCounts, GroupSetting, GroupSettingKind, GroupSettings, GroupSpec, LogPosition,
    MigrationOutcome, MigrationStep, NodeState, Persistence, ReplicaPosition, ReplicationMode,
    ShardOwner, ShardRange, format_ranges, parse_ranges,
};
#[doc(hidden)]
pub use command::{CallId, CallResult, DriverCommand, HostCall, MigrationEvent, MigrationNotice};
pub use command::{CopyOutcome, CopyProgress, HostReport, ShardCopy, Upstream};
pub use context::GroupPrimary;
#[cfg(test)]
pub(crate) use driver::testing::audit::WakeupAudit;
#[doc(hidden)]
pub use driver::{ImportTicket, ReplicationDriver, SteppedGroup};
pub use explain::ExplainSubject;
#[cfg(test)]
pub(crate) use group::acks::NoWrites;
#[doc(hidden)]
pub use group::acks::{AckRule, AckTracker, WriteActivity, WriteKind, WritePath, WritePaths};
pub use options::{ReplicaOptions, ReplicationOptions};
pub use runtime::*;
#[doc(hidden)]
pub use shard::balance::{BalancePlan, Balancer};
pub use shard::load::{LoadReport, LoadWeights, NodeLoad, ShardLoad};
pub use shard::reads::{ReadDecision, ReadIndexCache, ReadLevel, ReadTicket};
pub(crate) use status::TableView;
pub use status::{
    Explanation, FailsafeState, GroupService, GroupState, GroupStatus, LossStatus, MigrationStatus,
    MigrationSubject, Migrations, Problem, ProblemCode, RangeStatus, RecentEvents, ReplicaData,
    ReplicaRole, ReplicaState, ReplicaStatus, ServerStatus,
};
