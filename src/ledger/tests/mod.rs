//! Unit tests of `ledger`.

mod bounds;
