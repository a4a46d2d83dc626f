//! Unit tests of `ledger::replication`.

mod commands;
mod election;
mod fixture;
mod permissions;
mod topology;
