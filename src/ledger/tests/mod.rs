//! Unit tests of `ledger`.

mod bounds;
pub(crate) mod kinds;
pub(crate) mod scenes;
mod token_clock;
