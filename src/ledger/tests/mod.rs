//! Unit tests of `ledger`.

mod bounds;
#[allow(clippy::unwrap_used)]
mod cost;

pub(super) use cost::every_operation;
