//! Test support.

pub(crate) mod simulated_network;
