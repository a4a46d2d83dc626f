//! The state machines that shards add to groups: migration, rebalancing and reads on replicas.

pub(super) mod balance;
pub(super) mod bins;
pub(super) mod cleanup;
pub(super) mod load;
pub(super) mod migration;
pub(super) mod reads;
pub(super) mod spread;
