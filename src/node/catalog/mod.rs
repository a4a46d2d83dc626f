//! The catalog of a node: a host that keeps data by the definitions of the cluster, leases of these
//! definitions for its transactions, and changes of them.

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod catalog_test;
mod change;
mod checks;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod checks_test;
mod core;
mod host;
mod leases;
mod reads;
mod validation;

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

pub use self::change::{CatalogChange, CommittedChange};
pub use self::host::{CatalogBatch, CatalogOptions, SchemaHost};
pub use self::leases::{CatalogLease, LeasedFamily, LeasedObject};
pub use crate::ledger::catalog::{
    CatalogChangeRow, CatalogEffect, CatalogHostRow, CatalogObject, CatalogPosition, CatalogStep,
    CatalogTable, ObjectEdit, ObjectName,
};

pub(super) use self::reads::read_hosts;
pub(super) use self::validation::{handle_check, hanging_checks};

use self::core::{CatalogCore, CatalogFollower};
use self::reads::{query_catalog, read_catalog};
use super::Node;
use super::context::NodeContext;
use super::delivery::check_may_block;
use super::session::Session;
use super::subsystems::NodeSubsystem;
use super::wake::{Deadline, WakeSignal};
use crate::base::sync::lock;
use crate::base::{Error, Result, Status, process};
use crate::ledger::catalog::{CatalogQuery, CatalogQueryResult};

/// The catalog as a host uses it. Clones are the same; any thread may use it. Dropping the last clone
/// closes it without waiting.
#[derive(Clone)]
pub struct Catalog(Arc<OpenCatalog>);

struct OpenCatalog {
    core: Arc<CatalogCore>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl std::fmt::Debug for Catalog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Catalog").field("host", &self.0.core.session.name()).finish_non_exhaustive()
    }
}

fn check_engine(context: &NodeContext) -> Result<()> {
    context.check()?;
    context.engine.check_stores("catalog")
}

impl Node {
    /// Makes this process a host of the cluster's catalog. It is then waited for: a change of an object
    /// goes on only once this host has applied the change before, and its leases on older versions have
    /// ended, or its session has.
    ///
    /// # Errors
    /// [`Status::DataForeign`] for a position of another catalog, or a later one than this catalog has
    /// reached; [`Status::Unsupported`] if there are objects of kinds that the host does not know;
    /// [`Status::InvalidArgument`] for the kinds; [`Status::Misuse`] while the node has a host of the
    /// catalog already, and over a lock service; [`Status::Io`] when the system gives no thread;
    /// [`Status::WouldDeadlock`] inside a callback.
    pub fn catalog_open(
        &self,
        options: &CatalogOptions,
        host: Arc<dyn SchemaHost>,
    ) -> Result<Catalog> {
        self.session().catalog(options, host)
    }

    /// Begins a change of the catalog in a process that need not be a host of it.
    ///
    /// # Errors
    /// [`Status::Misuse`] over a lock service, and the errors common to all calls.
    pub fn catalog_change(&self) -> Result<CatalogChange> {
        check_engine(&self.0.context)?;
        Ok(CatalogChange::new(&self.session(), None))
    }

    /// Returns all objects, and the position that belongs to them.
    ///
    /// # Errors
    /// As [`Node::catalog_change`]; [`Status::Unavailable`] if they change faster than they are read.
    pub fn catalog_objects(&self) -> Result<(CatalogTable, CatalogPosition)> {
        check_engine(&self.0.context)?;
        read_catalog(&self.0.context.engine)
    }

    /// Returns the position of a host that has applied everything.
    ///
    /// # Errors
    /// As [`Node::catalog_change`].
    pub fn catalog_position(&self) -> Result<CatalogPosition> {
        check_engine(&self.0.context)?;
        reads::read_position(&self.0.context.engine)
    }

    /// Returns the hosts of the catalog.
    ///
    /// # Errors
    /// As [`Node::catalog_change`].
    pub fn catalog_hosts(&self) -> Result<Vec<CatalogHostRow>> {
        check_engine(&self.0.context)?;
        read_hosts(&self.0.context.engine)
    }

    /// Names hosts that a change waits for, with the errors of those that cannot apply it.
    pub fn describe_late_hosts(&self, late: &[String]) -> String {
        reads::with_troubles(&self.0.context.engine, late)
    }

    /// Returns the latest changes, the latest first: at most `limit`, and at most 256.
    ///
    /// # Errors
    /// As [`Node::catalog_change`].
    pub fn catalog_changes(&self, limit: usize) -> Result<Vec<CatalogChangeRow>> {
        check_engine(&self.0.context)?;
        match query_catalog(&self.0.context.engine, CatalogQuery::Changes(limit as u64))? {
            CatalogQueryResult::Changes(changes) => Ok(changes),
            other => Err(Error::new(Status::Internal, format!("no changes: {other:?}"))),
        }
    }
}

impl Session {
    /// As [`Node::catalog_open`], under this session.
    ///
    /// # Errors
    /// As [`Node::catalog_open`].
    pub fn catalog(&self, options: &CatalogOptions, host: Arc<dyn SchemaHost>) -> Result<Catalog> {
        check_may_block()?;
        check_engine(&self.context)?;
        let has_catalog = &self.state.has_catalog;
        if has_catalog.swap(true, SeqCst) {
            let text = format!("{} is a host of the catalog already", self.name());
            return Err(Error::new(Status::Misuse, text));
        }
        let core = Arc::new(CatalogCore::new(self, host, options));
        let opened = CatalogFollower::new(&core).and_then(|follower| {
            let (weak, wake) = (Arc::downgrade(&core), core.wake.clone());
            let state = self.state.clone();
            process::spawn("tenure-catalog", move || {
                follow(&weak, &wake, follower);
                // Another host may begin only once this one is not called any more.
                state.has_catalog.store(false, SeqCst);
            })
        });
        let thread = opened.inspect_err(|_| {
            // It may be registered, and nobody would report for it.
            core.leave();
            has_catalog.store(false, SeqCst);
        })?;
        let opened = Arc::new(OpenCatalog { core, thread: Mutex::new(Some(thread)) });
        let subsystem: Weak<OpenCatalog> = Arc::downgrade(&opened);
        self.context.subsystems.add(subsystem);
        Ok(Catalog(opened))
    }
}

/// Body of the thread. It holds the core only while it works.
fn follow(core: &Weak<CatalogCore>, wake: &WakeSignal, mut follower: CatalogFollower) {
    loop {
        let next = {
            let Some(core) = core.upgrade() else { return };
            if core.session.context.check().is_err() || core.is_closed.load(SeqCst) {
                core.wake_callers();
                return;
            }
            follower.round(&core)
        };
        if !wake.wait(next) {
            return;
        }
    }
}

impl Catalog {
    /// Opens a lease for a transaction. It takes no lock of the ledger and sends nothing, and waits only
    /// while the host is behind: after its start, or after its session has ended.
    ///
    /// # Errors
    /// [`Status::Unavailable`] if the host is still behind after the setting `request_timeout_ms`, at
    /// once inside a callback; [`Status::Closed`], and the errors common to all calls.
    #[inline]
    pub fn lease(&self) -> Result<CatalogLease> {
        match self.0.core.leases.open() {
            Some(lease) => Ok(lease),
            None => self.0.core.wait_lease(),
        }
    }

    /// Opens a lease like [`Catalog::lease`], but never waits. Returns `None` while the host is behind.
    pub fn try_lease(&self) -> Option<CatalogLease> {
        self.0.core.leases.open()
    }

    /// Begins a change.
    pub fn change(&self) -> CatalogChange {
        CatalogChange::new(&self.0.core.session, Some(self.0.core.clone()))
    }

    /// Returns the position of the host, as [`SchemaHost::apply_batch`] had it last; `None` before it has
    /// applied anything.
    pub fn position(&self) -> Option<CatalogPosition> {
        self.0.core.position()
    }

    /// Closes the catalog. Nobody waits for its leases any more, so that they fail when they finish.
    /// Waits for a call of the host for at most `timeout`; until it has returned, no other catalog can be
    /// opened under this session. Closing twice is no error.
    ///
    /// # Errors
    /// [`Status::WouldDeadlock`] inside a callback.
    pub fn close(&self, timeout: Duration) -> Result<()> {
        check_may_block()?;
        self.0.end(timeout);
        Ok(())
    }

    /// As [`Node::poison`], for the node of this catalog.
    pub fn poison_node(&self, why: &str) {
        self.0.core.session.poison_node(why);
    }
}

impl OpenCatalog {
    fn end(&self, timeout: Duration) {
        let core = &self.core;
        let context = &core.session.context;
        // A forked child has none of the threads, and their locks may be taken for ever.
        if context.forked() || core.is_closed.swap(true, SeqCst) {
            return;
        }
        // First, so that no lease is believed in once the ledger does not wait for it.
        core.leases.close();
        let deadline = Deadline::after(timeout);
        core.checks.stop();
        core.wake.stop();
        core.wake_callers();
        let thread = lock(&self.thread).take();
        // A thread that still waits for the host ends after its call.
        deadline.wait_for_thread(thread);
        core.checks.wait(deadline.left());
        if context.check().is_ok() {
            core.leave();
        }
    }
}

impl NodeSubsystem for OpenCatalog {
    fn close(self: Arc<Self>, timeout: Duration) -> Result<()> {
        self.end(timeout);
        Ok(())
    }
}

impl Drop for OpenCatalog {
    fn drop(&mut self) {
        self.end(Duration::ZERO);
    }
}
