//! [`DiskSpace`]: keeps a member running on a full disk. The member rejects new sessions and locks,
//! and its disk writes block until space is available.
//!
//! A write that fails for lack of space, file descriptors or memory has not started, so retrying
//! it is safe. The failure must not be fatal: the disks of all members tend to fill up together,
//! so a brief shortage would stop the whole cluster.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::base::sync::lock;
use crate::base::{Error, Result, Status};
use crate::consensus::runtime::now;
use crate::store::disk::Disk;
use crate::store::{SpaceReserve, is_shortage};

/// Delay before retrying a write that failed for lack of resources.
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Minimum interval between two searches of a leader with a full disk for a successor with space.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a leader with a full disk keeps accepting new work during its first search.
const TRANSFER_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// Delay before retrying a log segment preallocation that failed for lack of space.
const PREALLOCATION_RETRY_DELAY: Duration = Duration::from_millis(500);

struct DiskSpaceState {
    created_at: Instant,
    reserve: Mutex<SpaceReserve>,
    /// When segment preallocation last failed for lack of space. A successful preallocation clears
    /// it.
    preallocation_failed_at: Mutex<Option<Instant>>,
    /// `None` unless this member has led since its disk became full.
    search: Mutex<Option<SuccessorSearch>>,
    stopped: Mutex<bool>,
    stop: Condvar,
    segment_bytes: u64,
}

/// Free-space monitor for a member's data directory. Clones share their state.
///
/// The default value never checks or waits for space. It is meant for single-threaded simulations.
#[derive(Clone, Default)]
pub struct DiskSpace(Option<Arc<DiskSpaceState>>);

/// Returns whether an operation failed to start for lack of space, file descriptors or memory.
pub(crate) fn is_resource_shortage(error: &Error) -> bool {
    error.status() == Status::Limit && is_shortage(error.os_errno())
}

/// The latest search of a leader with a full disk for a successor with space.
struct SuccessorSearch {
    term: u64,
    started_at: Instant,
    is_first: bool,
    is_running: bool,
}

impl DiskSpaceState {
    fn now_ns(&self) -> u64 {
        now().saturating_duration_since(self.created_at).as_nanos() as u64
    }
}

impl DiskSpace {
    /// Monitors the data directory `disk`. `segment_bytes` is the size of a log segment.
    pub fn new(disk: Arc<dyn Disk>, segment_bytes: u64) -> DiskSpace {
        let reserve = SpaceReserve::new(disk, segment_bytes).into();
        let (preallocation_failed_at, search, stopped, stop) = Default::default();
        DiskSpace(Some(Arc::new(DiskSpaceState {
            created_at: now(),
            reserve,
            preallocation_failed_at,
            search,
            stopped,
            stop,
            segment_bytes,
        })))
    }

    /// Returns the error with which to reject new sessions and locks, if free space is too low.
    pub(crate) fn rejection(&self, snapshot_bytes: u64) -> Option<Error> {
        let inner = self.0.as_ref()?;
        let mut reserve = lock(&inner.reserve);
        reserve.snapshot_bytes = snapshot_bytes;
        if reserve.poll_is_full(inner.now_ns()) {
            return Some(reserve.rejection());
        }
        *lock(&inner.search) = None;
        None
    }

    /// Returns whether free space is too low for new sessions and locks.
    pub(crate) fn is_full(&self) -> bool {
        self.0.as_ref().is_some_and(|inner| lock(&inner.reserve).poll_is_full(inner.now_ns()))
    }

    /// On the leader of `term`, whose disk is full: returns whether to search for a successor now.
    /// If so, the caller must call [`DiskSpace::finish_search`] afterwards.
    pub(crate) fn start_search(&self, term: u64) -> bool {
        let Some(inner) = &self.0 else { return false };
        let mut search = lock(&inner.search);
        search.take_if(|last| last.term != term);
        if let Some(last) = &*search
            && (last.is_running || last.started_at.elapsed() < SEARCH_INTERVAL)
        {
            return false;
        }
        let is_first = search.is_none();
        *search = Some(SuccessorSearch { term, started_at: now(), is_first, is_running: true });
        true
    }

    pub(crate) fn finish_search(&self) {
        if let Some(inner) = &self.0
            && let Some(search) = &mut *lock(&inner.search)
        {
            search.is_running = false;
        }
    }

    /// Returns whether a leader with a full disk still accepts new work, because another member is
    /// likely to take over in a moment.
    pub(crate) fn expects_successor(&self) -> bool {
        let Some(inner) = &self.0 else { return false };
        lock(&inner.search).as_ref().is_some_and(|search| {
            search.is_first
                && search.is_running
                && search.started_at.elapsed() < TRANSFER_GRACE_PERIOD
        })
    }

    /// Runs `body`, and retries on a resource shortage until the member stops. Blocks, so it must
    /// not be called on the consensus thread.
    pub(crate) fn retry_while_full<T>(&self, mut body: impl FnMut() -> Result<T>) -> Result<T> {
        loop {
            let shortage = match (body(), &self.0) {
                (Err(error), Some(inner)) if is_resource_shortage(&error) => (error, inner),
                (result, _) => return result,
            };
            let (error, inner) = shortage;
            // The ballast file is a placeholder that reserves disk space for this case. If deleting
            // it freed space, retry immediately. Otherwise wait first.
            if !lock(&inner.reserve).release_ballast(&error, inner.now_ns())? {
                let waited = inner.stop.wait_timeout_while(
                    lock(&inner.stopped),
                    WRITE_RETRY_DELAY,
                    |stopped| !*stopped,
                );
                if *waited.unwrap_or_else(PoisonError::into_inner).0 {
                    return Err(error);
                }
            }
        }
    }

    /// Aborts all waits for space. Called when the member stops.
    pub(crate) fn stop(&self) {
        if let Some(inner) = &self.0 {
            *lock(&inner.stopped) = true;
            inner.stop.notify_all();
        }
    }

    /// Returns whether the next log segment may be preallocated now.
    pub(crate) fn may_preallocate(&self) -> bool {
        self.0.as_ref().is_none_or(|inner| {
            lock(&inner.preallocation_failed_at)
                .is_none_or(|at| now().saturating_duration_since(at) >= PREALLOCATION_RETRY_DELAY)
        })
    }

    /// Records the result of preallocating the next log segment.
    pub(crate) fn record_preallocation(&self, result: &Result<()>) {
        let Some(inner) = &self.0 else { return };
        let shortage = result.as_ref().err().filter(|error| is_resource_shortage(error));
        *lock(&inner.preallocation_failed_at) = shortage.map(|_| now());
        let mut reserve = lock(&inner.reserve);
        match shortage {
            Some(error) => reserve.report_shortage(error, inner.now_ns()),
            None => {
                if let Err(error) = reserve.ensure_ballast() {
                    tracing::warn!(%error, "cannot create the ballast file");
                }
            }
        }
    }

    /// Returns whether the last segment preallocation failed for lack of space. Such a failure
    /// triggers an early snapshot. The snapshot makes old entries obsolete, so the log can reuse
    /// their segment file.
    pub(crate) fn preallocation_failed(&self) -> bool {
        self.0.as_ref().is_some_and(|inner| lock(&inner.preallocation_failed_at).is_some())
    }

    /// Returns the log growth since the last snapshot, in bytes, that makes an early snapshot
    /// worthwhile.
    pub(crate) fn early_snapshot_threshold(&self) -> u64 {
        self.0.as_ref().map_or(u64::MAX, |inner| inner.segment_bytes / 4)
    }
}
