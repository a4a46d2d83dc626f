//! Unit tests of `ledger::replication`.

mod backlog;
mod commands;
mod election;
mod fixture;
mod permissions;
mod topology;
