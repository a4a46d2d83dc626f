//! Replica groups in the ledger: their servers, reported positions, elections and membership.

mod choice;
pub(super) mod command;
mod deposal;
pub(super) mod election;
mod epochs;
pub(super) mod events;
pub(super) mod exit;
pub(super) mod failsafe;
pub(super) mod failure;
mod invariants;
pub(super) mod outlook;
pub(super) mod placement;
pub(super) mod position;
mod primary;
pub(super) mod progress;
mod registration;
pub(super) mod row;
pub(super) mod server;
pub(super) mod settings;
pub(super) mod successor;
pub(super) mod tally;
pub(super) mod waits;
