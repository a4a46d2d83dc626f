//! Unit tests of `ledger::replication`.

mod backlog;
mod commands;
mod election;
mod fixture;
mod permissions;
pub(in crate::ledger) mod scenes;
mod topology;
