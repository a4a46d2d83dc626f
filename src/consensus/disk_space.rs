//! [`DiskSpace`]: lets a member live with a full disk. The member then accepts no new sessions
//! or locks, and its writes wait until there is space.
//!
//! A write that fails for want of space, file descriptors or memory has not begun, so it can
//! safely be repeated. The member must not end because of it: the disks of all members tend to
//! fill up together, so a short lack of space would end the whole cluster.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::runtime::now;
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};
use crate::store::disk::Disk;
use crate::store::{SpaceReserve, is_shortage};

/// Pause before a write that could not begin is tried again.
const AGAIN: Duration = Duration::from_millis(100);
/// Minimum time between two attempts of a leader with a full disk to hand over. The other disks
/// may be full as well.
const HAND_OVER_AGAIN: Duration = Duration::from_secs(30);
/// Time for which a leader with a full disk goes on as before after it began to hand over.
const HAND_OVER: Duration = Duration::from_secs(1);
/// Pause before a log segment that could not be prepared for want of space is tried again.
const PREPARE_AGAIN: Duration = Duration::from_millis(500);

struct DiskSpaceState {
    began: Instant,
    reserve: Mutex<SpaceReserve>,
    /// Time of the last failure to prepare the log's next segment for want of space; `None`
    /// once a segment was prepared.
    short: Mutex<Option<Instant>>,
    /// Time at which this member last began to hand over the leadership for want of space.
    handed_over: Mutex<Option<Instant>>,
    stopped: Mutex<bool>,
    stop: Condvar,
    segment_bytes: u64,
}

/// Free space for a member's data. Clones share one state. The default value neither checks the
/// space nor waits for it; it is for simulations, which have one thread.
#[derive(Clone, Default)]
pub struct DiskSpace(Option<Arc<DiskSpaceState>>);

/// Returns whether an operation could not begin for want of space, file descriptors or memory.
pub(super) fn lacks_room(error: &Error) -> bool {
    error.status() == Status::Limit && is_shortage(error.os_errno())
}

/// Behaviour of a leader whose disk is full, see [`DiskSpace::as_leader`].
pub(super) enum FullDiskAction {
    /// Hands over to another member.
    HandsOver,
    /// Goes on as before while it hands over.
    GoesOn,
    /// Refuses new sessions and locks, because no other member has taken over.
    Refuses,
}

impl DiskSpaceState {
    fn now_ns(&self) -> u64 {
        now().saturating_duration_since(self.began).as_nanos() as u64
    }
}

impl DiskSpace {
    /// Watches the space of the data directory `disk`, whose log has segments of
    /// `segment_bytes`.
    pub fn new(disk: Arc<dyn Disk>, segment_bytes: u64) -> DiskSpace {
        let reserve = SpaceReserve::new(disk, segment_bytes).into();
        let (short, handed_over, stopped, stop) = Default::default();
        DiskSpace(Some(Arc::new(DiskSpaceState {
            began: now(),
            reserve,
            short,
            handed_over,
            stopped,
            stop,
            segment_bytes,
        })))
    }

    /// Checks the free space. Returns the error for new sessions and locks if there is too
    /// little.
    pub(super) fn refusal(&self, snapshot_bytes: u64) -> Option<Error> {
        let inner = self.0.as_ref()?;
        let mut reserve = lock(&inner.reserve);
        reserve.snapshot_bytes = snapshot_bytes;
        reserve.check_space(inner.now_ns()).then(|| reserve.refusal())
    }

    /// Returns whether there is too little space for new sessions and locks.
    pub(super) fn is_full(&self) -> bool {
        self.0.as_ref().is_some_and(|inner| lock(&inner.reserve).check_space(inner.now_ns()))
    }

    /// Returns how a leader whose disk is full behaves now. It hands over first, because
    /// another member may have space.
    pub(super) fn as_leader(&self) -> FullDiskAction {
        let Some(inner) = &self.0 else { return FullDiskAction::Refuses };
        let mut last = lock(&inner.handed_over);
        match last.map(|at| now().saturating_duration_since(at)) {
            Some(since) if since < HAND_OVER => FullDiskAction::GoesOn,
            Some(since) if since < HAND_OVER_AGAIN => FullDiskAction::Refuses,
            _ => {
                *last = Some(now());
                FullDiskAction::HandsOver
            }
        }
    }

    /// Runs `body`, and repeats it while it fails for want of space and the member has not
    /// ended. Blocks, so it must not be called on the consensus thread.
    pub(super) fn retry_while_full<T>(&self, mut body: impl FnMut() -> Result<T>) -> Result<T> {
        loop {
            let lack = match (body(), &self.0) {
                (Err(error), Some(inner)) if lacks_room(&error) => (error, inner),
                (done, _) => return done,
            };
            let (error, inner) = lack;
            if !lock(&inner.reserve).release_ballast(&error, inner.now_ns())? {
                let waited =
                    inner.stop.wait_timeout_while(lock(&inner.stopped), AGAIN, |stopped| !*stopped);
                if *waited.unwrap_or_else(PoisonError::into_inner).0 {
                    return Err(error);
                }
            }
        }
    }

    /// Ends all waits for space, because the member ends.
    pub(super) fn stop(&self) {
        if let Some(inner) = &self.0 {
            *lock(&inner.stopped) = true;
            inner.stop.notify_all();
        }
    }

    /// Returns whether the log's next segment may be prepared now.
    pub(super) fn may_prepare(&self) -> bool {
        self.0.as_ref().is_none_or(|inner| {
            lock(&inner.short).is_none_or(|at| now().saturating_duration_since(at) >= PREPARE_AGAIN)
        })
    }

    /// Takes note of the result of preparing the log's next segment.
    pub(super) fn prepared(&self, done: &Result<()>) {
        let Some(inner) = &self.0 else { return };
        let lack = done.as_ref().err().filter(|error| lacks_room(error));
        *lock(&inner.short) = lack.map(|_| now());
        let mut reserve = lock(&inner.reserve);
        match lack {
            Some(error) => reserve.report_shortage(error, inner.now_ns()),
            None => {
                if let Err(error) = reserve.keep_ballast() {
                    tracing::warn!(%error, "no disk space could be reserved for the time when the disk is full");
                }
            }
        }
    }

    /// Returns whether there was no space for the log's next segment. A snapshot is then made
    /// early, so that the log can use an old segment again.
    pub(super) fn is_short(&self) -> bool {
        self.0.as_ref().is_some_and(|inner| lock(&inner.short).is_some())
    }

    /// Returns the size of the log since the last snapshot from which on an early snapshot
    /// helps, bytes.
    pub(super) fn helps_after(&self) -> u64 {
        self.0.as_ref().map_or(u64::MAX, |inner| inner.segment_bytes / 4)
    }
}
