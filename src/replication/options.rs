//! Options of a node that stores replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use super::shard::load::LoadWeights;
use crate::base::json::millis;
use crate::ledger::replication::DEFAULT_PRIORITY;

/// Options of a replica host. What all servers must agree on is in [`super::GroupSettings`].
#[derive(Clone, Debug, serde::Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ReplicaOptions {
    /// Address at which the host's clients reach this node. Other nodes also replicate from it.
    pub address: String,
    /// Node labels. A group's replicas are spread across distinct values of `zone`.
    pub labels: BTreeMap<String, String>,
    /// Among replicas with the same data, the highest priority becomes primary. A server with
    /// priority 0 replicates and reports, but is never chosen automatically.
    pub priority: u32,
    /// Deadline of a host callback, including the retries after it returns `Again` (not ready yet).
    #[serde(rename = "callback_timeout_ms", with = "millis")]
    pub callback_timeout: Duration,
    /// The addition of a replica is aborted after the new replica has been down for this long.
    #[serde(rename = "unreachable_ms", with = "millis")]
    pub unreachable: Duration,
}

impl Default for ReplicaOptions {
    fn default() -> ReplicaOptions {
        ReplicaOptions {
            address: String::new(),
            labels: BTreeMap::new(),
            priority: DEFAULT_PRIORITY,
            callback_timeout: Duration::from_secs(10),
            unreachable: Duration::from_secs(30),
        }
    }
}

/// Options of a node's replication service: those of [`ReplicaOptions`], and those of migration and
/// rebalancing, which only a shard host sets.
#[derive(Clone, Debug, serde::Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ReplicationOptions {
    /// Address at which the host's clients reach this node. Other nodes also replicate from it.
    pub address: String,
    /// Node labels. A group's replicas are spread across distinct values of `zone`.
    pub labels: BTreeMap<String, String>,
    /// Among replicas with the same data, the highest priority becomes primary. A server with
    /// priority 0 replicates and reports, but is never chosen automatically.
    pub priority: u32,
    /// Relative capacity of this node; an ordinary node has 1000.
    pub weight: u32,
    /// Maximum number of groups with a replica on this node; `None` for the cluster's limit. The
    /// default of 1 suits a host with a single log.
    pub max_groups: Option<u32>,
    /// Maximum number of shard ranges in a migration from or to this node; `None` selects the
    /// built-in limit of 64.
    pub max_ranges: Option<u32>,
    /// Maximum number of concurrent shard copies out of a group, and into a group.
    pub copies: usize,
    /// Maximum write pause of the first cutover attempt.
    #[serde(rename = "pause_ms", with = "millis")]
    pub pause: Duration,
    /// Maximum write pause of later cutover attempts. The allowed pause starts at `pause` and
    /// doubles after every three failed attempts, up to this value.
    #[serde(rename = "pause_max_ms", with = "millis")]
    pub pause_max: Duration,
    /// A shard migration is aborted after this long without progress.
    #[serde(rename = "abort_after_ms", with = "millis")]
    pub abort_after: Duration,
    /// A migration is aborted after its target has been unreachable for this long.
    #[serde(rename = "unreachable_ms", with = "millis")]
    pub unreachable: Duration,
    /// Deadline of a host callback, including the retries after it returns `Again` (not ready yet).
    #[serde(rename = "callback_timeout_ms", with = "millis")]
    pub callback_timeout: Duration,
    /// Weights of the metrics that make up a shard's load.
    pub balance_weights: LoadWeights,
    /// Interval between load reports and between rebalancing rounds.
    #[serde(rename = "balance_ms", with = "millis")]
    pub balance_interval: Duration,
    /// Imbalance above which load balancing starts: the difference between the highest and the
    /// lowest load, as a fraction of the mean load.
    pub balance_start: f64,
    /// Imbalance at which load balancing stops. Must not exceed `balance_start`.
    pub balance_stop: f64,
    /// Maximum number of concurrent migrations from a node, and to a node.
    pub balance_max_migrations: u32,
    /// How long the rebalancer leaves a shard, replica or primary role in place after a move, in
    /// multiples of `balance_interval`.
    pub balance_cooldown: u32,
    /// CPU utilization, from 0 to 1, above which a node receives no more load.
    pub balance_cpu: f32,
}

impl Default for ReplicationOptions {
    fn default() -> ReplicationOptions {
        ReplicaOptions::default().into()
    }
}

impl From<ReplicaOptions> for ReplicationOptions {
    fn from(replica: ReplicaOptions) -> ReplicationOptions {
        ReplicationOptions {
            address: replica.address,
            labels: replica.labels,
            priority: replica.priority,
            callback_timeout: replica.callback_timeout,
            unreachable: replica.unreachable,
            weight: 1_000,
            max_groups: Some(1),
            max_ranges: None,
            copies: 2,
            pause: Duration::from_millis(200),
            pause_max: Duration::from_secs(2),
            abort_after: Duration::from_secs(3_600),
            balance_weights: LoadWeights::default(),
            balance_interval: Duration::from_secs(30),
            balance_start: 0.20,
            balance_stop: 0.10,
            balance_max_migrations: 4,
            balance_cooldown: 10,
            balance_cpu: 0.80,
        }
    }
}

impl ReplicationOptions {
    /// Returns the maximum write pause of any cutover attempt. The result is never below `pause`.
    pub(super) fn max_pause(&self) -> Duration {
        self.pause_max.max(self.pause)
    }

    /// Returns the rebalancing cooldown.
    pub(super) fn cooldown(&self) -> Duration {
        self.balance_cooldown * self.balance_interval
    }
}
