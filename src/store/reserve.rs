//! Disk space reserve, and admission control that rejects new sessions and locks when space is low.
//!
//! The reserve is the *ballast file*, a placeholder that only occupies space. The file is deleted
//! when the write-ahead log needs the space. Existing sessions and locks keep working while space
//! is low: renewals and releases need little space, and the log recycles its segments after each
//! snapshot.

use std::sync::Arc;

use super::disk::Disk;
use crate::base::{Error, Result, Status};

/// Name of the placeholder file that holds the reserved space.
pub(super) const BALLAST: &str = "ballast";
/// Minimum interval between free space checks.
const CHECK_INTERVAL_NS: u64 = 500_000_000;
/// Extra space, in bytes, that the state store needs to save a snapshot, in addition to the size of
/// the snapshot itself.
const STATE_STORE_OVERHEAD: u64 = 1 << 20;

/// Returns whether `errno` indicates exhausted disk space, file descriptors or memory. The failed
/// operation may be retried later.
pub fn is_shortage(errno: i32) -> bool {
    is_out_of_space(errno) || [libc::EMFILE, libc::ENFILE, libc::ENOMEM].contains(&errno)
}

/// Returns whether `errno` indicates a full disk or an exceeded disk quota.
pub(super) fn is_out_of_space(errno: i32) -> bool {
    [libc::ENOSPC, libc::EDQUOT].contains(&errno)
}

/// Monitors a data directory's free space and manages its ballast file. Used by one thread at a
/// time.
#[derive(Debug)]
pub struct SpaceReserve {
    disk: Arc<dyn Disk>,
    segment_bytes: u64,
    /// Size of the latest snapshot, in bytes.
    pub snapshot_bytes: u64,
    has_ballast: bool,
    last_check_ns: Option<u64>,
    full: bool,
    /// The last shortage error, if the exhausted resource was not disk space.
    other_shortage: Option<Error>,
}

impl SpaceReserve {
    /// Creates the reserve for `disk`. `segment_bytes` is the log segment size.
    pub fn new(disk: Arc<dyn Disk>, segment_bytes: u64) -> SpaceReserve {
        let has_ballast = disk.open(BALLAST).is_ok();
        SpaceReserve {
            disk,
            segment_bytes,
            snapshot_bytes: 0,
            has_ballast,
            last_check_ns: None,
            full: false,
            other_shortage: None,
        }
    }

    /// Returns the free space, in bytes, below which new sessions and locks are rejected: two log
    /// segments, two snapshots, and state store overhead.
    fn required_bytes(&self) -> u64 {
        2 * self.segment_bytes + 2 * self.snapshot_bytes + STATE_STORE_OVERHEAD
    }

    /// Returns whether new sessions and locks must be rejected. Polls the free space at most twice
    /// per second. `now_ns` may come from any monotonic clock.
    pub fn poll_is_full(&mut self, now_ns: u64) -> bool {
        let was_full = self.full;
        if self.last_check_ns.is_some_and(|at| now_ns.saturating_sub(at) < CHECK_INTERVAL_NS) {
            return was_full;
        }
        self.last_check_ns = Some(now_ns);
        let Ok(free) = self.disk.free_bytes() else { return was_full };
        let needed = self.required_bytes();
        // Hysteresis prevents flapping: once the disk counts as full, it stays full until the free
        // space is 25% above `needed`.
        let full = if was_full && self.other_shortage.is_none() {
            free < needed + needed / 4
        } else {
            free < needed
        };
        if full != was_full {
            self.full = full;
            let path = self.disk.path().display();
            if full {
                tracing::warn!(
                    directory = %path,
                    free,
                    needed,
                    "low disk space; rejecting new sessions and locks"
                );
            } else {
                tracing::info!(
                    directory = %path,
                    free,
                    "accepting new sessions and locks again"
                );
            }
        }
        self.other_shortage = None;
        full
    }

    /// Records the resource shortage reported by `error`. New sessions and locks are rejected at
    /// least until [`SpaceReserve::poll_is_full`] next polls the free space.
    pub fn report_shortage(&mut self, error: &Error, now_ns: u64) {
        self.other_shortage =
            (!is_out_of_space(error.os_errno()) && error.os_errno() != 0).then(|| error.clone());
        if !std::mem::replace(&mut self.full, true) {
            tracing::warn!(%error, "resource shortage; rejecting new sessions and locks");
        }
        self.last_check_ns = Some(now_ns);
    }

    /// Returns the error with which to reject a new session or lock during a shortage.
    pub fn rejection(&self) -> Error {
        let path = self.disk.path().display();
        let reason = match &self.other_shortage {
            None => format!("{path}: low disk space"),
            Some(error) => error.message().to_owned(),
        };
        let errno = self.other_shortage.as_ref().map_or(libc::ENOSPC, Error::os_errno);
        Error::new(
            Status::Limit,
            format!("cannot add a session or lock: {reason}; existing ones are not affected"),
        )
        .with_errno(errno)
    }

    /// Records `shortage` and deletes the ballast file to free its space. Returns `false` if there
    /// is no ballast file, or if the exhausted resource is not disk space.
    ///
    /// # Errors
    /// [`Status::Io`].
    pub fn release_ballast(&mut self, shortage: &Error, now_ns: u64) -> Result<bool> {
        self.report_shortage(shortage, now_ns);
        if self.other_shortage.is_some() || !std::mem::take(&mut self.has_ballast) {
            return Ok(false);
        }
        let removed = self.disk.remove(BALLAST).and_then(|()| self.disk.sync_dir());
        removed.map_err(|e| {
            Error::io(
                format_args!("cannot remove {}", self.disk.path().join(BALLAST).display()),
                &e,
            )
        })?;
        Ok(true)
    }

    /// Creates the ballast file if it is missing and there is enough free space for it.
    ///
    /// # Errors
    /// [`Status::Io`].
    pub fn ensure_ballast(&mut self) -> Result<()> {
        let size = self.segment_bytes + STATE_STORE_OVERHEAD;
        if self.has_ballast
            || self.disk.free_bytes().unwrap_or(0) < size + self.required_bytes() * 5 / 4
        {
            return Ok(());
        }
        let failed = |e: std::io::Error| {
            Error::io(
                format_args!("cannot create {}", self.disk.path().join(BALLAST).display()),
                &e,
            )
        };
        let is_exhausted = |e: &std::io::Error| e.raw_os_error().is_some_and(is_shortage);
        match self.disk.create(BALLAST) {
            Ok(file) => match file.set_len(size) {
                Ok(()) => self.has_ballast = true,
                Err(e) if is_exhausted(&e) => self.disk.remove(BALLAST).map_err(failed)?,
                Err(e) => return Err(failed(e)),
            },
            Err(e) if is_exhausted(&e) => {}
            Err(e) => return Err(failed(e)),
        }
        Ok(())
    }
}
