//! The history: a bounded log of cluster events for operators. It has every administrative command,
//! every decision about a replica group, lost locks and failed runs.
//!
//! The ledger appends each event while applying the log entry that causes it, so all members have
//! the same events with the same sequence numbers and times. Releasing a lock or closing a session
//! is not recorded.

mod audit;
mod command_line;
mod entry;
mod retention;
mod state;
#[cfg(test)]
mod tests;

pub(super) use audit::has_succeeded;
pub use audit::{AuditedOp, CommandSource};
pub use entry::{
    HistoryEntry, HistoryEvent, HistoryKind, HistoryOp, HistoryOutcome, HistoryPage, HistoryQuery,
    HistoryRange, TIMELINES_MAX,
};
pub use state::History;
#[cfg(test)]
pub(super) use state::HistoryImage;

/// The watch key for new history events. Watchers receive the latest event's sequence number in
/// place of a fencing token.
pub const HISTORY_WATCH_KEY: &[u8] = b"tenure/history";
