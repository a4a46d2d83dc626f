//! Size limits for the fields of operations.

use crate::base::ids::NODE_ID_MAX;
use crate::base::{Error, NodeId, Result};

/// Maximum encoded size of one operation, in bytes.
pub const OPERATION_MAX: usize = 1_000_000;
/// Maximum size of a log entry, in bytes. An entry holds many small operations or one large one.
pub const ENTRY_MAX: usize = 2 << 20;
/// Maximum size of a grant's metadata, in bytes.
pub const METADATA_MAX: usize = 1024;
/// Maximum number of keys in one request.
pub const KEYS_MAX: usize = 256;
/// Maximum total of [`super::Request::names_to_check`] in one message of a client.
pub const REQUEST_NAMES_MAX: usize = 2_048;
/// Maximum number of holders of a shared lock or a semaphore.
pub const HOLDERS_MAX: u32 = 1_024;
/// Maximum number of locks or grants in one client query. This bounds how long a query occupies the
/// member's consensus thread.
pub const PAGE_MAX: u64 = 4_096;
/// Maximum length of a cron expression, in bytes.
pub const CRON_MAX: usize = 1024;
/// Maximum number of labels of a worker.
pub const LABELS_MAX: usize = 64;
/// Maximum number of task kinds that one worker can handle.
pub const KINDS_MAX: usize = 1024;
/// Limits of a task's `retry_on` list: the number of items, and the bytes per item.
pub const RETRY_ON_MAX: (usize, usize) = (64, 256);
/// Maximum length of a message, note or reason in an operation, in bytes. The ledger stores only
/// the first [`super::schedules::MESSAGE_MAX`] bytes.
pub const TEXT_MAX: usize = 64 << 10;

/// Like [`check_count`], for the size of a string.
///
/// # Errors
/// See [`check_count`].
pub fn check_bytes(field: &str, text: &(impl AsRef<[u8]> + ?Sized), max: usize) -> Result<()> {
    match text.as_ref().len() {
        length if length > max => {
            Err(Error::invalid(field, format_args!("{length} bytes exceeds the limit of {max}")))
        }
        _ => Ok(()),
    }
}

/// Checks the name of a session, lease holder or gate. These names have the syntax of a node ID.
pub(super) fn check_node_name(field: &str, name: &str) -> Result<()> {
    check_bytes(field, name, NODE_ID_MAX)?;
    NodeId::from_argument(field, name).map(drop)
}

/// Checks the length of a list. Call it before the items are converted or copied.
///
/// # Errors
/// [`crate::base::Status::InvalidArgument`], naming the field and the limit.
pub fn check_count(field: &str, items: usize, max: usize) -> Result<()> {
    if items > max {
        Err(Error::invalid(field, format_args!("{items} items exceeds the limit of {max}")))
    } else {
        Ok(())
    }
}

/// Converts a query limit to `usize`, saturating on overflow.
pub(crate) fn limit_to_usize(limit: u64) -> usize {
    usize::try_from(limit).unwrap_or(usize::MAX)
}
