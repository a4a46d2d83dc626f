//! Replica groups in the ledger: their servers, reported positions, elections and membership.

pub(super) mod election;
pub(super) mod placement;
pub(super) mod position;
pub(super) mod primary;
pub(super) mod progress;
pub(super) mod registration;
