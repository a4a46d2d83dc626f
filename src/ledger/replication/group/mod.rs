//! Replica groups in the ledger: their servers, reported positions, elections and membership.

pub(super) mod command;
pub(super) mod election;
pub(super) mod placement;
pub(super) mod position;
mod primary;
pub(super) mod progress;
mod registration;
pub(super) mod row;
pub(super) mod server;
pub(super) mod settings;
