//! The state machines of a replica group: registration, failover, the in-sync set and switchover.

pub(super) mod acks;
pub(super) mod failover;
pub(super) mod in_sync;
pub(super) mod primary;
pub(super) mod registration;
pub(super) mod sampler;
pub(super) mod switchover;
