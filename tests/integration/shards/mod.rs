//! Replica groups, shard migration and rebalancing.

mod cluster;
mod migration;
mod rebalancing;
mod replica;
mod single_node;
