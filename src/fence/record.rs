//! Epoch records: a resource's highest epoch, serialized for the host to store with its own data.

use crate::base::{Error, Result, Status};

/// Length of an [`EpochRecord`], in bytes.
pub const RECORD_BYTES: usize = 24;
/// A serialized epoch: the magic `"TNRepoch"`, the epoch (u64), a CRC-32C of the magic and the
/// epoch (u32), and four zero bytes. Integers are little-endian.
pub type EpochRecord = [u8; RECORD_BYTES];

const MAGIC: &[u8; 8] = b"TNRepoch";
/// Exclusive upper bound on epochs and fencing tokens.
pub(super) const EPOCH_END: u64 = 1 << 63;

/// Result of a successful [`admit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochAdmission {
    /// Record to store in the same transaction as the write. If `raised` is false, this record
    /// equals the stored record and need not be written again.
    pub record: EpochRecord,
    /// True if the epoch is higher than the stored one, in which case `record` must be stored.
    pub raised: bool,
}

/// # Errors
/// [`Status::InvalidArgument`] for an `epoch` outside `1..2^63`.
pub(super) fn check_range(epoch: u64) -> Result<()> {
    if epoch == 0 || epoch >= EPOCH_END {
        return Err(Error::invalid("epoch", format_args!("{epoch} is not between 1 and 2^63 - 1")));
    }
    Ok(())
}

pub(super) fn fenced(epoch: u64, highest: u64) -> Error {
    Error::new(
        Status::Fenced,
        format!("epoch {epoch} is stale: this resource has already admitted epoch {highest}"),
    )
    .with_token(highest)
}

/// Checks whether a write under `epoch` is allowed. `stored` is the resource's current record, or
/// empty if none has ever been stored. The caller must read `stored` and perform the write in one
/// transaction, or under a lock shared by all writers. No other writer may change the record before
/// that transaction commits, so lock the record, for example with `SELECT ... FOR UPDATE`.
///
/// # Errors
/// [`Status::Fenced`], carrying the higher epoch; [`Status::DataCorrupt`] if `stored` is not a
/// valid record; [`Status::InvalidArgument`] for an epoch outside `1..2^63`. Do not perform the
/// write after any error.
pub fn admit(stored: &[u8], epoch: u64) -> Result<EpochAdmission> {
    check_range(epoch)?;
    let highest = read(stored)?;
    if epoch < highest {
        return Err(fenced(epoch, highest));
    }
    let mut record = [0; RECORD_BYTES];
    record[..8].copy_from_slice(MAGIC);
    record[8..16].copy_from_slice(&epoch.to_le_bytes());
    let crc = crc32c::crc32c(&record[..16]);
    record[16..20].copy_from_slice(&crc.to_le_bytes());
    Ok(EpochAdmission { record, raised: epoch > highest })
}

/// Returns the epoch in a record, or 0 if `stored` is empty.
///
/// # Errors
/// [`Status::DataCorrupt`].
pub fn read(stored: &[u8]) -> Result<u64> {
    if stored.is_empty() {
        return Ok(0);
    }
    let corrupt =
        |reason: &str| Error::new(Status::DataCorrupt, format!("the epoch record {reason}"));
    let Ok(record) = EpochRecord::try_from(stored) else {
        return Err(corrupt(&format!("has {} bytes, expected {RECORD_BYTES}", stored.len())));
    };
    let word = |at: usize| {
        u32::from_le_bytes([record[at], record[at + 1], record[at + 2], record[at + 3]])
    };
    if record[..8] != *MAGIC || word(20) != 0 {
        return Err(corrupt("has an unknown format"));
    }
    if word(16) != crc32c::crc32c(&record[..16]) {
        return Err(corrupt("has a checksum mismatch"));
    }
    Ok(u64::from(word(8)) | u64::from(word(12)) << 32)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn lower_epoch_is_fenced() {
        let first = admit(b"", 7).unwrap();
        assert!(first.raised);
        assert_eq!(admit(&first.record, 7).unwrap(), EpochAdmission { raised: false, ..first });
        let e = admit(&first.record, 6).unwrap_err();
        assert_eq!((e.status(), e.token()), (Status::Fenced, 7));
        let second = admit(&first.record, u64::from(u32::MAX) + 9).unwrap();
        assert_eq!((second.raised, read(&second.record).unwrap()), (true, u64::from(u32::MAX) + 9));
        for epoch in [0, 1 << 63, u64::MAX] {
            assert_eq!(admit(&first.record, epoch).unwrap_err().status(), Status::InvalidArgument);
        }
    }

    #[test]
    fn corrupt_record_is_rejected() {
        let valid = admit(b"", 7).unwrap().record;
        for bit in 0..RECORD_BYTES * 8 {
            let mut bad = valid;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(
                admit(&bad, 1 << 62).unwrap_err().status(),
                Status::DataCorrupt,
                "bit {bit}"
            );
        }
        for length in 1..RECORD_BYTES {
            assert_eq!(read(&valid[..length]).unwrap_err().status(), Status::DataCorrupt);
        }
    }

    #[test]
    fn record_format_is_stable() {
        let golden = [84, 78, 82, 101, 112, 111, 99, 104, 1, 2, 0, 0, 0, 0, 0, 0];
        let record = admit(b"", 513).unwrap().record;
        assert_eq!(record[..16], golden);
        assert_eq!(record[16..20], crc32c::crc32c(&golden).to_le_bytes());
    }
}
