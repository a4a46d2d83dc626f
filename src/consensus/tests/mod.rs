//! Tests with all members in one process, on one thread, in virtual time.

#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout)]

mod addresses;
mod admission;
mod authorization;
mod basics;
mod changes;
mod commit_demand;
mod discovery;
mod early_releases;
mod fairness;
mod fast_failover;
mod forwarding;
mod full_disks;
mod health;
mod installing;
mod leases;
mod ledger_restarts;
mod levels;
mod migration;
mod poison;
mod queue;
pub(crate) mod recovery;
mod restarts;
pub(crate) mod rig;
mod scale;
mod slow_members;
mod snapshots;
mod storage_suite;
