//! Runs the local host's check for changes that were not created through this process's catalog:
//! changes from clients, SQL statements and other members.
//!
//! The *check* is the callback `SchemaHost::check_batch`, with which the host accepts or rejects a
//! schema change before the change is committed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::host::SchemaHost;
use crate::base::sync::lock;
use crate::base::worker_pool::WorkerPool;
use crate::base::{Error, Result, Status};
use crate::ledger::catalog::CatalogStep;
use crate::node::delivery::run_callback;
use crate::node::wake::Deadline;

/// Maximum number of concurrent checks. A hung check occupies its thread.
const MAX_THREADS: usize = 16;
/// Maximum number of queued or running checks. The same limit applies to the callers that wait for
/// one check.
const MAX_PENDING: usize = 64;

/// Receives the result of the host's check. Called at most once, on a pool thread.
type CheckCallback = Box<dyn FnOnce(Result<()>) + Send>;

/// A queued or running check.
struct PendingCheck {
    id: u128,
    steps: Vec<CatalogStep>,
    /// Callers waiting for the result. A caller that times out and retries joins the same check.
    callers: Vec<CheckCallback>,
    /// Deadline after which the check counts as hung; `None` until the check starts.
    deadline: Option<Deadline>,
}

impl PendingCheck {
    fn matches(&self, (id, steps): (u128, &[CatalogStep])) -> bool {
        self.id == id && self.steps == steps
    }

    fn is_hung(&self) -> bool {
        self.deadline.as_ref().is_some_and(|deadline| deadline.remaining().is_zero())
    }
}

/// A dedicated thread pool for the host's checks, so that a hung check blocks no other work.
pub(crate) struct HostChecks {
    pool: Arc<WorkerPool>,
    pending: Arc<Mutex<Vec<PendingCheck>>>,
    /// Time after which a running check counts as hung.
    hang_timeout: Duration,
}

/// Runs the host's check on the calling thread.
///
/// # Errors
/// The host's rejection; [`Status::ServiceFailed`] if the check panics.
pub(super) fn run_check(host: &dyn SchemaHost, steps: &[CatalogStep]) -> Result<()> {
    run_callback(|| host.check_batch(steps)).unwrap_or_else(|_| {
        Err(Error::new(Status::ServiceFailed, "the host's check callback panicked"))
    })
}

/// Removes a check and returns the callers waiting for it.
fn remove_check(
    pending: &Mutex<Vec<PendingCheck>>,
    change: (u128, &[CatalogStep]),
) -> Vec<CheckCallback> {
    let mut pending = lock(pending);
    let index = pending.iter().position(|check| check.matches(change));
    index.map_or_else(Vec::new, |index| pending.swap_remove(index).callers)
}

impl HostChecks {
    /// Creates the pool. A check that runs longer than `hang_timeout` counts as hung.
    pub fn new(hang_timeout: Duration) -> HostChecks {
        HostChecks {
            pool: WorkerPool::new("tenure-check", MAX_THREADS),
            pending: Arc::default(),
            hang_timeout,
        }
    }

    /// Runs the host's check of `change` (its ID and its steps) on a pool thread. If the same
    /// change is already being checked, `done` receives that check's result.
    ///
    /// # Errors
    /// [`Status::Unavailable`] if too many checks are pending, all threads are hung, or another
    /// change with identical steps has a hung check; [`Status::Io`] if no thread can be spawned.
    pub fn submit(
        &self,
        host: &Arc<dyn SchemaHost>,
        change: (u128, &[CatalogStep]),
        done: CheckCallback,
    ) -> Result<()> {
        let reject = |message: String| Err(Error::new(Status::Unavailable, message));
        let (id, steps) = change;
        let mut pending = lock(&self.pending);
        let existing = pending.iter().position(|check| check.matches(change));
        if existing.map_or(pending.len(), |index| pending[index].callers.len()) >= MAX_PENDING {
            return reject(format!(
                "cannot check the change: {MAX_PENDING} requests are already waiting for the \
                 host's check; retry later"
            ));
        }
        if let Some(index) = existing {
            pending[index].callers.push(done);
            return Ok(());
        }
        let hung = || pending.iter().filter(|check| check.is_hung());
        if hung().count() >= MAX_THREADS {
            return reject(format!(
                "all {MAX_THREADS} check threads are hung; restart the host process"
            ));
        }
        if hung().any(|check| check.steps == steps) {
            return reject("an earlier check of the same change is hung in the host".to_owned());
        }
        pending.push(PendingCheck {
            id,
            steps: steps.to_vec(),
            callers: vec![done],
            deadline: None,
        });
        drop(pending);
        let (host, steps, pending) = (host.clone(), steps.to_vec(), self.pending.clone());
        let hang_timeout = self.hang_timeout;
        let check = Box::new(move || {
            let started =
                lock(&pending).iter_mut().find(|check| check.matches((id, &steps))).map(|check| {
                    check.deadline = Some(Deadline::after(hang_timeout));
                });
            if started.is_none() {
                return; // The catalog has been closed.
            }
            let verdict = run_check(&*host, &steps);
            drop(host);
            remove_check(&pending, (id, &steps)).into_iter().for_each(|done| done(verdict.clone()));
        });
        self.pool.submit(check).inspect_err(|_| drop(remove_check(&self.pending, change)))
    }

    /// For each hung check, returns the name of the first object in the change being checked.
    pub fn hung(&self) -> Vec<String> {
        let pending = lock(&self.pending);
        let hung = pending.iter().filter(|check| check.is_hung());
        hung.filter_map(|check| Some(check.steps.first()?.name().to_string())).collect()
    }

    /// Stops starting checks, and drops the callbacks of all waiting callers.
    pub fn stop(&self) {
        self.pool.stop();
        let dropped = std::mem::take(&mut *lock(&self.pending));
        drop(dropped);
    }

    /// Waits up to `timeout` for running checks to finish.
    pub fn wait(&self, timeout: Duration) {
        self.pool.wait(timeout);
    }
}
