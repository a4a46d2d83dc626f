//! Reads what was stored in *format 0*, the layout of commit b0061f3f. The rest of the ledger does
//! not know this module; `consensus::migration` calls it once for a directory or a backup.
//!
//! Format 0 has no number of its own, so only decoding tells it from format 1. Its snapshots differ
//! in a few rows (`snapshot`), and its entries in one operation (`entry`). Its rules did at once
//! what format 1 may postpone, which `replay` imitates. Where a log reaches another rule that has
//! changed (`rules`), its outcome cannot be reproduced, and the replay says so.

mod entry;
mod replay;
mod rules;
mod snapshot;
#[cfg(test)]
mod tests;

pub(crate) use entry::{Entry, Origin};
pub(crate) use replay::{agrees, replay};
pub(crate) use rules::ChangedRule;
pub(crate) use snapshot::{convert_snapshot, is_numbered};
