//! Test support: members that run in a simulator.

#[allow(clippy::panic)]
pub(super) mod simulated;
mod simulated_watch;
