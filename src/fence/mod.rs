//! Epoch fencing at the storage layer, using the epoch as a fencing token. A *resource* is anything
//! that receives the host's writes, such as a storage engine or a file.
//!
//! A lease alone cannot protect a resource. A holder can pause after its lease check, and its write
//! can then arrive after a successor has taken over.
//!
//! Each write therefore carries its epoch. The resource persists the highest epoch it has accepted
//! and rejects writes with a lower one. The check and the write are atomic, so no stale write can
//! follow a write from a newer epoch. This guarantee does not depend on clocks.
//!
//! A host with transactions calls [`admit`] and stores the [`EpochRecord`] in the same transaction
//! as the write. A host without transactions uses [`EpochFence`], which keeps the epochs in a file
//! and provides a guard to hold during each write.

mod file;
mod record;
#[cfg(test)]
mod tests;

pub use file::{EpochFence, FenceGuard};
pub use record::{EpochAdmission, EpochRecord, RECORD_BYTES, admit, read};
