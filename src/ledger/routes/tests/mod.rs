//! Unit tests of `ledger::routes`.

mod commands;
mod election;
mod fixture;
