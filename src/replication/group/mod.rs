//! The state machines of a replica group: registration, failover, the in-sync set, failsafe and
//! switchover.

pub(super) mod acks;
mod apply;
pub(super) mod failover;
mod health;
pub(super) mod in_sync;
mod lag;
mod lapse;
pub(super) mod primary;
pub(super) mod promiser;
pub(super) mod promises;
pub(super) mod registration;
pub(super) mod sampler;
pub(super) mod switchover;
mod vacancy;
