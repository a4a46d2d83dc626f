//! Thread pools for calls to the host's lock service. A hung call occupies one thread and does not
//! block the rest of its pool.

use std::sync::Arc;
use std::time::Duration;

use crate::base::Result;
use crate::base::worker_pool::{PoolJob, WorkerPool};

/// Each kind of call has its own pool, so that hung calls of one kind cannot starve the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallKind {
    /// Non-blocking acquires, releases and queries.
    Calls,
    Renewals,
    /// Blocking acquires.
    Waits,
}

pub(super) struct CallThreadPools {
    calls: Arc<WorkerPool>,
    renewals: Arc<WorkerPool>,
    waits: Arc<WorkerPool>,
}

impl CallThreadPools {
    pub(super) fn new() -> CallThreadPools {
        CallThreadPools {
            calls: WorkerPool::new("tenure-plug", 64),
            renewals: WorkerPool::new("tenure-plug-rnw", 32),
            waits: WorkerPool::new("tenure-plug-wt", 128),
        }
    }

    fn pool(&self, kind: CallKind) -> &Arc<WorkerPool> {
        match kind {
            CallKind::Calls => &self.calls,
            CallKind::Renewals => &self.renewals,
            CallKind::Waits => &self.waits,
        }
    }

    /// Queues a job on the pool for `kind`.
    ///
    /// # Errors
    /// [`crate::base::Status::Io`] if the pool has no threads and cannot spawn one.
    pub(super) fn submit(&self, kind: CallKind, job: PoolJob) -> Result<()> {
        self.pool(kind).submit(job)
    }

    /// Returns whether a thread is free for another blocking acquire.
    pub(super) fn may_wait(&self) -> bool {
        self.waits.has_capacity()
    }

    /// Stops accepting calls of the kind [`CallKind::Calls`], and waits up to `timeout` for those
    /// that are queued.
    pub(super) fn finish_calls(&self, timeout: Duration) {
        self.calls.finish(timeout);
    }

    pub(super) fn stop(&self) {
        [&self.calls, &self.renewals, &self.waits].into_iter().for_each(|pool| pool.stop());
    }

    /// Waits up to `timeout` per pool for in-flight calls. Call [`CallThreadPools::stop`] first.
    pub(super) fn wait(&self, timeout: Duration) {
        [&self.calls, &self.renewals, &self.waits].into_iter().for_each(|pool| pool.wait(timeout));
    }
}
