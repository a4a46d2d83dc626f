//! Checks of changes that were not begun with the catalog of this process: those of clients,
//! statements and other members.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::host::SchemaHost;
use crate::base::sync::lock;
use crate::base::worker_pool::WorkerPool;
use crate::base::{Error, Result, Status};
use crate::ledger::catalog::CatalogStep;
use crate::node::delivery::run_callback;
use crate::node::wake::Deadline;

/// Most checks at once. One that hangs keeps its thread.
const THREADS: usize = 16;
/// Most changes that the host has to check, and most callers that wait for one of them.
const WAITING_MAX: usize = 64;

/// Receives the host's verdict, once, on a thread of the pool.
type CheckCallback = Box<dyn FnOnce(Result<()>) + Send>;

/// Change that a host has to check.
struct OpenCheck {
    id: u128,
    steps: Vec<CatalogStep>,
    /// Callers that wait for the result. One that got none in time asks again.
    callers: Vec<CheckCallback>,
    /// Time from which the check hangs; `None` before it has begun.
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

/// Threads on which a host checks changes. One that does not return holds up no other work.
pub(super) struct HostChecks {
    pool: Arc<WorkerPool>,
    open: Arc<Mutex<Vec<OpenCheck>>>,
    /// Time after which a check hangs.
    limit: Duration,
}

/// Has a host check steps, on this thread.
///
/// # Errors
/// The host's objection; [`Status::ServiceFailed`] if it panicked.
pub(super) fn call(host: &dyn SchemaHost, steps: &[CatalogStep]) -> Result<()> {
    run_callback(|| host.check_batch(steps)).unwrap_or_else(|_| {
        Err(Error::new(Status::ServiceFailed, "the callback that checks changes panicked"))
    })
}

/// Ends a check. Returns the callers that wait for it.
fn end(open: &Mutex<Vec<OpenCheck>>, change: (u128, &[CatalogStep])) -> Vec<CheckCallback> {
    let mut open = lock(open);
    let at = open.iter().position(|check| check.is_of(change));
    at.map_or_else(Vec::new, |at| open.swap_remove(at).callers)
}

impl HostChecks {
    /// Prepares checks that hang if they take longer than `limit`.
    pub fn new(limit: Duration) -> HostChecks {
        HostChecks { pool: WorkerPool::new("tenure-check", THREADS), open: Arc::default(), limit }
    }

    /// Has the host check a change on another thread: its number and its steps. If that is being
    /// checked already, the caller gets the same result.
    ///
    /// # Errors
    /// [`Status::Unavailable`] if too many changes wait, if all threads have checks that hang, or if
    /// the check of the same steps in another change hangs; [`Status::Io`] if the system provides no
    /// thread.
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
            return refuse(format!("{WAITING_MAX} changes wait for its host's check: the limit"));
        }
        if let Some(at) = same {
            open[at].callers.push(done);
            return Ok(());
        }
        let hanging = || open.iter().filter(|check| check.hangs());
        if hanging().count() >= THREADS {
            return refuse(format!("{THREADS} checks of its host hang: end its process"));
        }
        if hanging().any(|check| check.steps == steps) {
            return refuse("an earlier check of the same change hangs in its host".to_owned());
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

    /// Returns the names of the first objects in changes whose checks hang.
    pub fn hanging(&self) -> Vec<String> {
        let open = lock(&self.open);
        let hanging = open.iter().filter(|check| check.hangs());
        hanging.filter_map(|check| Some(check.steps.first()?.name().to_string())).collect()
    }

    /// Begins no more checks, and forgets all callers.
    pub fn stop(&self) {
        self.pool.stop();
        let forgotten = std::mem::take(&mut *lock(&self.open));
        drop(forgotten);
    }

    /// Waits at most `timeout` for checks to end.
    pub fn wait(&self, timeout: Duration) {
        self.pool.wait(timeout);
    }
}
