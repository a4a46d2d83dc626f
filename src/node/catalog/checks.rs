//! Runs the local host's check for changes that were not created through this process's catalog:
//! changes from clients, SQL statements and other members.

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
const THREADS: usize = 16;
/// Maximum number of pending checks, and of callers waiting for any one check.
const WAITING_MAX: usize = 64;

/// Receives the host's verdict. Called at most once, on a pool thread.
type CheckCallback = Box<dyn FnOnce(Result<()>) + Send>;

/// A queued or running check.
struct OpenCheck {
    id: u128,
    steps: Vec<CatalogStep>,
    /// Callers waiting for the verdict. A caller that times out and retries joins the same check.
    callers: Vec<CheckCallback>,
    /// Deadline after which the check counts as hung; `None` until it starts.
    due: Option<Deadline>,
}

impl OpenCheck {
    fn is_of(&self, (id, steps): (u128, &[CatalogStep])) -> bool {
        self.id == id && self.steps == steps
    }

    fn hangs(&self) -> bool {
        self.due.as_ref().is_some_and(|due| due.left().is_zero())
    }
}

/// A dedicated thread pool for the host's checks, so that a hung check blocks no other work.
pub(super) struct HostChecks {
    pool: Arc<WorkerPool>,
    open: Arc<Mutex<Vec<OpenCheck>>>,
    /// Time after which a running check counts as hung.
    limit: Duration,
}

/// Runs the host's check on the calling thread.
///
/// # Errors
/// The host's rejection; [`Status::ServiceFailed`] if the check panics.
pub(super) fn call(host: &dyn SchemaHost, steps: &[CatalogStep]) -> Result<()> {
    run_callback(|| host.check_batch(steps)).unwrap_or_else(|_| {
        Err(Error::new(Status::ServiceFailed, "the host's check callback panicked"))
    })
}

/// Removes a check and returns the callers waiting for it.
fn end(open: &Mutex<Vec<OpenCheck>>, change: (u128, &[CatalogStep])) -> Vec<CheckCallback> {
    let mut open = lock(open);
    let at = open.iter().position(|check| check.is_of(change));
    at.map_or_else(Vec::new, |at| open.swap_remove(at).callers)
}

impl HostChecks {
    /// Creates the pool. A check that runs longer than `hang_timeout` counts as hung.
    pub fn new(limit: Duration) -> HostChecks {
        HostChecks { pool: WorkerPool::new("tenure-check", THREADS), open: Arc::default(), limit }
    }

    /// Runs the host's check of `change` (batch ID and steps) on a pool thread. If the same change
    /// is already being checked, `done` receives that check's verdict.
    ///
    /// # Errors
    /// [`Status::Unavailable`] if too many checks are pending, all threads are hung, or a check of
    /// identical steps under another batch ID is hung; [`Status::Io`] if no thread can be spawned.
    pub fn submit(
        &self,
        host: &Arc<dyn SchemaHost>,
        change: (u128, &[CatalogStep]),
        done: CheckCallback,
    ) -> Result<()> {
        let refuse = |text: String| Err(Error::new(Status::Unavailable, text));
        let (id, steps) = change;
        let mut open = lock(&self.open);
        let same = open.iter().position(|check| check.is_of(change));
        if same.map_or(open.len(), |at| open[at].callers.len()) >= WAITING_MAX {
            return refuse(format!("too many pending checks (limit {WAITING_MAX})"));
        }
        if let Some(at) = same {
            open[at].callers.push(done);
            return Ok(());
        }
        let hanging = || open.iter().filter(|check| check.hangs());
        if hanging().count() >= THREADS {
            return refuse(format!(
                "all {THREADS} check threads are hung; restart the host process"
            ));
        }
        if hanging().any(|check| check.steps == steps) {
            return refuse("an earlier check of the same change is hung in the host".to_owned());
        }
        open.push(OpenCheck { id, steps: steps.to_vec(), callers: vec![done], due: None });
        drop(open);
        let (host, steps, open) = (host.clone(), steps.to_vec(), self.open.clone());
        let limit = self.limit;
        let check = Box::new(move || {
            let begun =
                lock(&open).iter_mut().find(|check| check.is_of((id, &steps))).map(|check| {
                    check.due = Some(Deadline::after(limit));
                });
            if begun.is_none() {
                return; // The catalog has been closed.
            }
            let verdict = call(&*host, &steps);
            drop(host);
            end(&open, (id, &steps)).into_iter().for_each(|done| done(verdict.clone()));
        });
        self.pool.submit(check).inspect_err(|_| drop(end(&self.open, change)))
    }

    /// Returns the name of the first object in each change whose check is hung.
    pub fn hanging(&self) -> Vec<String> {
        let open = lock(&self.open);
        let hanging = open.iter().filter(|check| check.hangs());
        hanging.filter_map(|check| Some(check.steps.first()?.name().to_string())).collect()
    }

    /// Stops starting checks, and drops the callbacks of all waiting callers.
    pub fn stop(&self) {
        self.pool.stop();
        let forgotten = std::mem::take(&mut *lock(&self.open));
        drop(forgotten);
    }

    /// Waits up to `timeout` for running checks to finish.
    pub fn wait(&self, timeout: Duration) {
        self.pool.wait(timeout);
    }
}
