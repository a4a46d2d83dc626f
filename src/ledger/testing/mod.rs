//! Test support, which the fuzzer and the cost test use too: operations of every kind and size.

pub(super) mod bounds_probe;
#[cfg(any(test, tenure_cost))]
#[cfg_attr(test, allow(clippy::unwrap_used, dead_code))]
pub(crate) mod samples;
