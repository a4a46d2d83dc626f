//! Shard routing and rebalancing.

mod rebalancing;
mod single_node;
