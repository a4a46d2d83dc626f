//! The node's catalog API: registering a host, leasing schema objects for transactions, and
//! committing schema changes. `ledger::catalog` describes the protocol.
//!
//! An object's *kind* is its type, such as `collection`.

mod change;
mod checks;
mod core;
mod host;
mod leases;
pub(crate) mod reads;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

pub use self::change::{CatalogChange, CommittedChange};
pub use self::host::{CatalogBatch, CatalogOptions, SchemaHost};
pub use self::leases::{CatalogLease, LeasedFamily, LeasedObject};
pub use crate::ledger::catalog::{
    CatalogChangeRow, CatalogEffect, CatalogHostRow, CatalogObject, CatalogPosition, CatalogStep,
    CatalogTable, ObjectEdit, ObjectName,
};

use self::core::{CatalogCore, CatalogFollower};
use self::reads::read_catalog;
use crate::base::sync::lock;
use crate::base::thread::JoinHandle;
use crate::base::{Error, Result, Status, process};
use crate::engine::LedgerReader;
use crate::ledger::queries::{LatestCatalogPosition, LiveCatalogHosts, RecentChanges};
use crate::node::Node;
use crate::node::context::NodeContext;
use crate::node::delivery::check_may_block;
use crate::node::session::Session;
use crate::node::subsystems::{CheckReceiver, NodeSubsystem};
use crate::node::wake::{Deadline, WakeSignal};

/// A host's handle to the catalog. Clones share the same state and may be used from any thread.
/// Dropping the last clone closes the catalog without waiting.
#[derive(Clone)]
pub struct Catalog(Arc<OpenCatalog>);

pub(crate) struct OpenCatalog {
    pub(crate) core: Arc<CatalogCore>,
    thread: Mutex<Option<JoinHandle>>,
}

impl std::fmt::Debug for Catalog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Catalog").field("host", &self.0.core.session.name()).finish_non_exhaustive()
    }
}

fn check_engine(context: &NodeContext) -> Result<()> {
    context.check()?;
    context.engine.check_can_store("catalog")
}

impl Node {
    /// Registers this process as a host of the cluster's catalog.
    ///
    /// From then on, a change to an object can commit only after this host has applied the previous
    /// change to that object and released its leases on the object's older versions. Changes stop
    /// waiting for this host when the host's session ends.
    ///
    /// # Errors
    /// [`Status::DataForeign`] if the position belongs to another catalog or is ahead of this
    /// catalog; [`Status::Unsupported`] if the catalog contains kinds that the host does not
    /// support, or on a lock service; [`Status::InvalidArgument`] for invalid kinds;
    /// [`Status::Misuse`] if the node already has a catalog host; [`Status::Io`] if no thread can
    /// be spawned; [`Status::WouldDeadlock`] inside a callback.
    pub fn catalog_open(
        &self,
        options: &CatalogOptions,
        host: Arc<dyn SchemaHost>,
    ) -> Result<Catalog> {
        self.session().catalog(options, host)
    }

    /// Starts a catalog change. The process need not be a catalog host.
    ///
    /// # Errors
    /// [`Status::Unsupported`] on a lock service; the common errors listed at `Node`.
    pub fn catalog_change(&self) -> Result<CatalogChange> {
        check_engine(&self.0.context)?;
        Ok(CatalogChange::new(&self.session(), None))
    }

    /// Returns a consistent snapshot of all objects, and its position.
    ///
    /// # Errors
    /// As [`Node::catalog_change`]; [`Status::Unavailable`] if the catalog changes faster than it
    /// can be read.
    pub fn catalog_objects(&self) -> Result<(CatalogTable, CatalogPosition)> {
        check_engine(&self.0.context)?;
        read_catalog(&self.0.context.engine)
    }

    /// Returns the catalog's latest position, which a host reaches once it has applied every
    /// change.
    ///
    /// # Errors
    /// As [`Node::catalog_change`].
    pub fn catalog_position(&self) -> Result<CatalogPosition> {
        check_engine(&self.0.context)?;
        self.0.context.engine.read(LatestCatalogPosition)
    }

    /// Returns the live catalog hosts.
    ///
    /// # Errors
    /// As [`Node::catalog_change`].
    pub fn catalog_hosts(&self) -> Result<Vec<CatalogHostRow>> {
        check_engine(&self.0.context)?;
        self.0.context.engine.read(LiveCatalogHosts)
    }

    /// Formats the host names in `lagging` as a list. If a host cannot apply a change, its error
    /// follows its name.
    pub fn describe_lagging_hosts(&self, lagging: &[String]) -> String {
        reads::describe_lagging_hosts(&self.0.context.engine, lagging)
    }

    /// Returns up to `limit` recent changes, newest first. `limit` is capped at 256.
    ///
    /// # Errors
    /// As [`Node::catalog_change`].
    pub fn catalog_changes(&self, limit: usize) -> Result<Vec<CatalogChangeRow>> {
        check_engine(&self.0.context)?;
        self.0.context.engine.read(RecentChanges(limit as u64))
    }
}

impl Session {
    /// Like [`Node::catalog_open`], but registers the host under this session.
    ///
    /// # Errors
    /// As [`Node::catalog_open`].
    pub fn catalog(&self, options: &CatalogOptions, host: Arc<dyn SchemaHost>) -> Result<Catalog> {
        check_may_block()?;
        check_engine(&self.context)?;
        let has_catalog = &self.state.has_catalog;
        if has_catalog.swap(true, SeqCst) {
            let message =
                format!("cannot open the catalog: {} is already a catalog host", self.name());
            return Err(Error::new(Status::Misuse, message));
        }
        let core = Arc::new(CatalogCore::new(self, host, options));
        let opened = CatalogFollower::new(&core).and_then(|follower| {
            let (weak, wake) = (Arc::downgrade(&core), core.wake.clone());
            let state = self.state.clone();
            process::spawn("tenure-catalog", move || {
                run_loop(&weak, &wake, follower);
                // Allow a new host on this session only after the last callback to the old host has
                // returned.
                state.has_catalog.store(false, SeqCst);
            })
        });
        let thread = opened.inspect_err(|_| {
            // The registration may have committed despite the error. Deregister, because a
            // registered host that never reports its progress would block changes.
            core.deregister();
            has_catalog.store(false, SeqCst);
        })?;
        let opened = Arc::new(OpenCatalog { core, thread: Mutex::new(Some(thread)) });
        let subsystem: Weak<OpenCatalog> = Arc::downgrade(&opened);
        self.context.subsystems.add(subsystem);
        Ok(Catalog(opened))
    }
}

/// Main loop of the catalog thread. Holds a strong reference to `CatalogCore` only during an
/// iteration, so that the thread does not keep a dropped catalog alive.
fn run_loop(core: &Weak<CatalogCore>, wake: &WakeSignal, mut follower: CatalogFollower) {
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
    /// Opens a lease for a transaction. Takes no ledger lock and sends no message. Blocks only
    /// while the host is catching up: after startup, or after its session has ended.
    ///
    /// # Errors
    /// [`Status::Unavailable`] if the host has not caught up within `request_timeout_ms`, or
    /// without any wait if the call is made inside a callback. A host that is ahead of a restored
    /// cluster does not catch up until an operator confirms. Also [`Status::Closed`], and the
    /// common errors listed at `Node`.
    #[inline]
    pub fn lease(&self) -> Result<CatalogLease> {
        match self.0.core.leases.open() {
            Some(lease) => Ok(lease),
            None => self.0.core.wait_lease(),
        }
    }

    /// Like [`Catalog::lease`], but never blocks. Returns `None` while the host is catching up.
    pub fn try_lease(&self) -> Option<CatalogLease> {
        self.0.core.leases.open()
    }

    /// Starts a change.
    pub fn change(&self) -> CatalogChange {
        CatalogChange::new(&self.0.core.session, Some(self.0.core.clone()))
    }

    /// Returns the position of the last batch applied by [`SchemaHost::apply_batch`]; `None` if the
    /// host has not applied anything yet.
    pub fn position(&self) -> Option<CatalogPosition> {
        self.0.core.position()
    }

    /// Closes the catalog. Changes no longer wait for this host, so `finish` fails on each of its
    /// outstanding leases. Idempotent.
    ///
    /// Waits up to `timeout` for a running host callback. Until that callback returns, no other
    /// catalog can be opened under this session.
    ///
    /// # Errors
    /// [`Status::WouldDeadlock`] inside a callback.
    pub fn close(&self, timeout: Duration) -> Result<()> {
        check_may_block()?;
        self.0.shutdown(timeout);
        Ok(())
    }

    /// Calls [`Node::poison`] on the node that owns this catalog.
    pub fn poison_node(&self, reason: &str) {
        self.0.core.session.poison_node(reason);
    }
}

impl OpenCatalog {
    fn shutdown(&self, timeout: Duration) {
        let core = &self.core;
        let context = &core.session.context;
        // A forked child has none of the parent's threads, so a mutex that one of those threads
        // held would stay locked forever.
        if context.is_forked() || core.is_closed.swap(true, SeqCst) {
            return;
        }
        // Invalidate the leases first. Once the host is deregistered, the ledger no longer waits
        // for its leases before accepting a change.
        core.leases.close();
        let deadline = Deadline::after(timeout);
        core.checks.stop();
        core.wake.stop();
        core.wake_callers();
        let thread = lock(&self.thread).take();
        // If the thread is still in a host callback at the deadline, stop waiting. The thread exits
        // when the callback returns.
        if let Some(thread) = thread.filter(|thread| !thread.is_current()) {
            context.wait_for_cluster(&deadline, || thread.is_finished());
            deadline.poll_until(|| !core.is_delivering.load(SeqCst));
        }
        core.checks.wait(deadline.remaining());
        if context.check().is_ok() {
            core.deregister();
        }
    }
}

impl NodeSubsystem for OpenCatalog {
    fn close(self: Arc<Self>, timeout: Duration) -> Result<()> {
        self.shutdown(timeout);
        Ok(())
    }

    fn check_change(&self, change: (u128, &[CatalogStep])) -> Option<Result<CheckReceiver>> {
        let core = &self.core;
        if !core.host.has_check() || core.is_closed.load(SeqCst) {
            return None;
        }
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        let done = Box::new(move |result| drop(sender.send(result)));
        Some(core.checks.submit(&core.host, change, done).map(|()| receiver))
    }

    fn hung_checks(&self) -> Vec<String> {
        self.core.checks.hung()
    }
}

impl Drop for OpenCatalog {
    fn drop(&mut self) {
        self.shutdown(Duration::ZERO);
    }
}
