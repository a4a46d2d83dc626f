//! Options of a node that keeps shards.

use std::collections::BTreeMap;

use super::load::LoadWeights;

/// Options of a node that keeps shards.
#[derive(Clone, Debug, serde::Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ShardOptions {
    /// Address at which clients of the host reach it. Other nodes replicate from there too.
    pub address: String,
    /// Labels. Members of a group are put into different values of `zone`.
    pub labels: BTreeMap<String, String>,
    /// Share of the load that the node can take, in thousandths of an ordinary node.
    pub weight: u32,
    /// Most groups of which the node can be a member; 0 for any number.
    pub room: u32,
    /// Groups whose data the host has from before. They are deleted if the node is no longer a
    /// member.
    pub groups: Vec<String>,
    /// Time for which the office of a leader outlives its last renewal, ms.
    pub office_ttl_ms: u64,
    /// Copies that run at a time, as the source and as the target.
    pub copies: usize,
    /// Bytes by which a copy may lag when the writes of its shards are held back.
    pub lag_bytes: u64,
    /// Longest time for which the first attempt to hand shards over holds their writes back, ms.
    pub pause_ms: u64,
    /// Longest time for which any attempt does, ms.
    pub pause_max_ms: u64,
    /// Time without progress after which a move is undone, ms.
    pub abort_after_ms: u64,
    /// Time for which the target of a move may not answer, ms.
    pub unreachable_ms: u64,
    /// Time for which writes wait for a member that does not confirm them, ms.
    pub lag_ms: u64,
    /// Longest time that the host may take to prepare for leading, ms.
    pub lead_ms: u64,
    /// Time after which a member that is gone is replaced by another node, ms.
    pub replace_after_ms: u64,
    /// Parts of a shard's load.
    pub balance_weights: LoadWeights,
    /// Interval at which load is measured and spread, ms.
    pub balance_ms: u64,
    /// Difference between the highest and the lowest load above which load is spread, as a part of
    /// the mean load.
    pub balance_begin: f64,
    /// Difference at which it rests again.
    pub balance_end: f64,
    /// Most moves at a time from a node, and to a node.
    pub balance_moves: u32,
    /// Intervals for which a shard, a member or a leader rests after it has moved.
    pub balance_rest: u32,
    /// Use of its processors above which a node gets no more load, 0 to 1.
    pub balance_cpu: f32,
}

impl Default for ShardOptions {
    fn default() -> ShardOptions {
        ShardOptions {
            address: String::new(),
            labels: BTreeMap::new(),
            weight: 1_000,
            room: 0,
            groups: Vec::new(),
            office_ttl_ms: 2_000,
            copies: 2,
            lag_bytes: 1 << 20,
            pause_ms: 200,
            pause_max_ms: 2_000,
            abort_after_ms: 3_600_000,
            unreachable_ms: 30_000,
            lag_ms: 1_000,
            lead_ms: 10_000,
            replace_after_ms: 300_000,
            balance_weights: LoadWeights::default(),
            balance_ms: 30_000,
            balance_begin: 0.20,
            balance_end: 0.10,
            balance_moves: 4,
            balance_rest: 10,
            balance_cpu: 0.80,
        }
    }
}

impl ShardOptions {
    /// Returns the longest time for which an attempt holds writes back, ms. It is never shorter
    /// than the first attempt.
    pub(super) fn longest_pause_ms(&self) -> u64 {
        self.pause_max_ms.max(self.pause_ms)
    }

    /// Returns the time for which something rests after it has moved, ms.
    pub(super) fn rest_ms(&self) -> u64 {
        u64::from(self.balance_rest) * self.balance_ms
    }
}
