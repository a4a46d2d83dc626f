//! Test support.

#[allow(clippy::unwrap_used)]
pub(crate) mod audit;
