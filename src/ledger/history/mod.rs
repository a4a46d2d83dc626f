//! The history: a bounded log of recent cluster events for operators, such as lock losses and their
//! causes.
//!
//! The ledger appends each event while applying the log entry that causes it, so all members have
//! the same events with the same sequence numbers. Releasing a lock or closing a session is not
//! recorded.

mod entry;
mod state;

pub use entry::{HistoryEntry, HistoryEvent, HistoryKind, HistoryOp, HistoryPage, HistoryQuery};
pub use state::History;

/// The watch key for new history events. Watchers receive the latest event's sequence number in
/// place of a fencing token.
pub const HISTORY_WATCH_KEY: &[u8] = b"tenure/history";
