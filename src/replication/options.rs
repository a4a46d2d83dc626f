//! Options of a node that stores replicas.
//!
//! A migration copies shards to another group, and then briefly pauses their writes for the
//! *cutover*, which transfers ownership. A cutover attempt that exceeds its maximum pause is
//! abandoned and retried.

use std::collections::BTreeMap;

use super::shard::load::LoadWeights;
use crate::ledger::replication::ReplicationMode;

/// Options of a node that stores replicas. A host without shards uses only `address`, `labels`,
/// `lease_ttl_ms`, `lag_ms`, `unreachable_ms`, `replace_after_ms` and the timeouts
/// `callback_timeout_ms` and `switchover_timeout_ms`.
#[derive(Clone, Debug, serde::Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ShardOptions {
    /// Address at which the host's clients reach this node. Other nodes also replicate from it.
    pub address: String,
    /// Node labels. A group's replicas are spread across distinct values of `zone`.
    pub labels: BTreeMap<String, String>,
    /// Relative capacity of this node; an ordinary node has 1000.
    pub weight: u32,
    /// Maximum number of groups with a replica on this node; 0 for no limit. The default of 1 suits
    /// a host with a single log.
    pub max_groups: u32,
    /// Maximum number of shard ranges in a migration from or to this node; 0 selects the built-in
    /// limit of 64.
    pub max_ranges: u32,
    /// TTL of a primary's lease, in ms.
    pub lease_ttl_ms: u64,
    /// Maximum number of concurrent shard copies out of a group, and into a group.
    pub copies: usize,
    /// Maximum write pause of the first cutover attempt, in ms.
    pub pause_ms: u64,
    /// Maximum write pause of later cutover attempts, in ms. The allowed pause starts at `pause_ms`
    /// and doubles after every three failed attempts, up to this value.
    pub pause_max_ms: u64,
    /// A shard migration is aborted after this long without progress, in ms.
    pub abort_after_ms: u64,
    /// A migration is aborted after its target has been unreachable for this long, in ms.
    pub unreachable_ms: u64,
    /// The *lag limit*: how far a replica may lag before it is removed from the in-sync set, in ms.
    /// 0 selects 1 s for `sync` groups and 5 s for `async` groups. In a `sync` group, a lagging
    /// replica can block writes for up to the lag limit.
    pub lag_ms: u64,
    /// Deadline of a host callback, including the retries after it returns `Again` (not ready yet),
    /// in ms.
    pub callback_timeout_ms: u64,
    /// A switchover is cancelled if the successor has not caught up within this time, in ms.
    pub switchover_timeout_ms: u64,
    /// A node's replicas are replaced after the node has had no session for this long, in ms.
    pub replace_after_ms: u64,
    /// Weights of the metrics that make up a shard's load.
    pub balance_weights: LoadWeights,
    /// Interval between load reports and between rebalancing rounds, in ms.
    pub balance_ms: u64,
    /// Imbalance above which load balancing starts: the difference between the highest and the
    /// lowest load, as a fraction of the mean load.
    pub balance_start: f64,
    /// Imbalance at which load balancing stops. Must not exceed `balance_start`.
    pub balance_stop: f64,
    /// Maximum number of concurrent migrations from a node, and to a node.
    pub balance_max_migrations: u32,
    /// How long the rebalancer leaves a shard, replica or primary role in place after a move, in
    /// multiples of `balance_ms`.
    pub balance_cooldown: u32,
    /// CPU utilization, from 0 to 1, above which a node receives no more load.
    pub balance_cpu: f32,
}

impl Default for ShardOptions {
    fn default() -> ShardOptions {
        ShardOptions {
            address: String::new(),
            labels: BTreeMap::new(),
            weight: 1_000,
            max_groups: 1,
            max_ranges: 0,
            lease_ttl_ms: 2_000,
            copies: 2,
            pause_ms: 200,
            pause_max_ms: 2_000,
            abort_after_ms: 3_600_000,
            unreachable_ms: 30_000,
            lag_ms: 0,
            callback_timeout_ms: 10_000,
            switchover_timeout_ms: 5_000,
            replace_after_ms: 300_000,
            balance_weights: LoadWeights::default(),
            balance_ms: 30_000,
            balance_start: 0.20,
            balance_stop: 0.10,
            balance_max_migrations: 4,
            balance_cooldown: 10,
            balance_cpu: 0.80,
        }
    }
}

impl ShardOptions {
    /// Returns the lag limit for a group, in microseconds.
    pub(super) fn lag_us(&self, mode: ReplicationMode) -> u64 {
        1_000
            * match (self.lag_ms, mode) {
                (0, ReplicationMode::Sync) => 1_000,
                (0, ReplicationMode::Async) => 5_000,
                (lag_ms, _) => lag_ms,
            }
    }

    /// Returns the *reporting interval*, at which a replica reads and reports its position: 250 ms
    /// by default. In `async` mode, positions reach the primary through the ledger. The primary may
    /// therefore overestimate a replica's lag by up to three intervals.
    pub(super) fn report_interval_us(&self, mode: ReplicationMode) -> u64 {
        let reports_per_lag = if mode == ReplicationMode::Sync { 4 } else { 20 };
        (self.lag_us(mode) / reports_per_lag).max(1_000)
    }

    /// Returns an upper bound on the time span of the writes that are lost if this node fails as
    /// primary, in ms.
    pub(super) fn max_loss_ms(&self, mode: ReplicationMode) -> u64 {
        match mode {
            ReplicationMode::Sync => 0,
            ReplicationMode::Async => self.lag_us(mode) / 1_000 + self.lease_ttl_ms,
        }
    }

    /// Returns the maximum write pause of any cutover attempt. The result is never below
    /// `pause_ms`.
    pub(super) fn max_pause_ms(&self) -> u64 {
        self.pause_max_ms.max(self.pause_ms)
    }

    /// Returns the rebalancing cooldown, in ms.
    pub(super) fn cooldown_ms(&self) -> u64 {
        u64::from(self.balance_cooldown) * self.balance_ms
    }
}
