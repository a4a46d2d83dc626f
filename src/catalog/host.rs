//! The callbacks and options of a catalog host: a database that applies the catalog's schema.

use std::sync::Arc;

use crate::base::Result;
use crate::ledger::catalog::{CatalogEffect, CatalogObject, CatalogPosition, CatalogStep};

/// A committed batch for the host to apply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CatalogBatch {
    /// The host's position after this batch. Store [`CatalogPosition::to_bytes`] with the data.
    pub position: CatalogPosition,
    /// True if the batch recreates the whole catalog. The host must discard its existing objects
    /// first.
    pub is_reset: bool,
    /// The effects, in order.
    pub effects: Vec<CatalogEffect>,
}

/// A database that applies the catalog's schema to its data.
///
/// [`SchemaHost::apply_batch`] and [`SchemaHost::replaced`] run on the thread `tenure-catalog`, one
/// call at a time. Inside them, blocking library calls fail with
/// [`crate::base::Status::WouldDeadlock`].
pub trait SchemaHost: Send + Sync {
    /// Applies a batch. Must persist the effects and [`CatalogBatch::position`] atomically before
    /// returning.
    ///
    /// The batch is already committed and cannot be rejected. The batch is delivered again after an
    /// error, and also if the host crashes before it has persisted the position.
    ///
    /// # Errors
    /// Any error. The error is shown to operators, and the batch is retried with exponential
    /// backoff from 0.1 s to 10 s.
    fn apply_batch(&self, batch: &CatalogBatch) -> Result<()>;

    /// Returns whether the host implements [`SchemaHost::check_batch`]. Called often, and must
    /// always return the same value.
    fn has_check(&self) -> bool {
        false
    }

    /// Validates a change before it is proposed. Called only if [`SchemaHost::has_check`] is true.
    ///
    /// Each change that hosts must apply is checked before it is committed. The check runs on the
    /// host in the process that created the change or received it from a client. If that host
    /// cannot check the change, the host of another member checks it.
    ///
    /// For a change created through this catalog, the check runs on the thread that calls
    /// [`super::CatalogChange::commit`]. Other changes are checked on library threads, concurrently
    /// and possibly more than once.
    ///
    /// # Errors
    /// Any error rejects the change: nothing is committed, and the committer receives the error.
    fn check_batch(&self, _steps: &[CatalogStep]) -> Result<()> {
        Ok(())
    }

    /// Called when a batch supersedes a family version that transactions still use. Each such
    /// transaction holds a *lease* on the version, and `leases` is their number. These leases block
    /// the next change to the family, so the host may want to abort long transactions. `object` is
    /// the family's root object at the superseded version.
    fn replaced(&self, _object: &Arc<CatalogObject>, _leases: u64) {}
}

/// Options of a catalog host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CatalogOptions {
    /// The position that the host has persisted; `None` if the host has no data.
    pub position: Option<CatalogPosition>,
    /// Object kinds that the host supports, such as `collection`: at most 64, each consisting of
    /// `a` to `z` and `_`. Objects of other kinds cannot be created while the host is open.
    pub kinds: Vec<String>,
}
