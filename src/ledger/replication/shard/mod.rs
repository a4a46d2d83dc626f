//! Shards in the ledger: which group owns them, and how they migrate.

mod command;
mod cutover;
pub(super) mod range;
