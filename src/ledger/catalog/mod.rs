//! The catalog: replicated schema objects of the host database, such as collections and indexes.
//!
//! # Problem
//!
//! Every *host* (here, a database process that uses the catalog) caches the schema and applies
//! changes at its own pace. An online schema change, such as adding an index in stages, is correct
//! only if concurrent transactions are at most one stage apart. Transactions should not pay for a
//! network round trip to guarantee that.
//!
//! # Protocol
//!
//! A root object (one without a parent) and its children form a *family*. A family has one version,
//! and a transaction *leases* whole families: it pins the versions that it uses, locally on its
//! host. A *batch* is a list of *steps*, such as create, alter or drop. A batch is applied
//! atomically and increments the *schema version*, a single counter for the whole catalog.
//!
//! Each host registers under a session and applies the batches in order. The host reports the last
//! schema version that it has applied. It also reports the superseded family versions that its
//! leases still use. A change has *converged* once every live host has applied it and uses no older
//! version. The ledger rejects the next change to a family until that family's previous change has
//! converged. This is the two-version rule of F1 (Rae et al., "Online, Asynchronous Schema Change
//! in F1", VLDB 2013).
//!
//! # Why it is safe
//!
//! Once a host has applied a change, it never grants a new lease on the older version, so a
//! converged change stays converged. A new host grants no leases until it has applied the schema
//! version at which it registered. The ledger stops waiting for a host when the host closes the
//! catalog or its session ends. It is safe to stop waiting after session expiry, because each lease
//! checks the host's local deadline for the session. That deadline passes before the session
//! expires in the ledger, so the leases are already invalid by then. `catalog` implements the
//! host side.
//!
//! Invariants after every operation:
//! - A batch is applied atomically, and a retry with the same ID is not applied again.
//! - A family changes only after its previous change has converged, so live hosts use at most two
//!   consecutive versions of the family.
//! - A name freed by a drop or rename stays reserved until that change has converged.
//! - The previous two rules also apply within a batch. While any host is live, a batch cannot reuse
//!   a name that it has freed, or set two payloads for one object of an existing family.
//! - Every live host supports the kind of every object.
//! - Versions only increase, even across a forced recovery (a restart of the cluster from an
//!   outdated state).

mod batch;
mod bounds;
mod convergence;
mod history;
mod host;
mod object;
mod op;
mod state;
mod table;
#[cfg(test)]
mod tests;

pub use host::CatalogHostRow;
pub use object::{
    CatalogEffect, CatalogObject, CatalogPosition, CatalogRecord, FamilyVersion, ObjectName,
};
pub use op::{
    CatalogBatches, CatalogChangeRow, CatalogObjects, CatalogOp, CatalogOutcome, CatalogQuery,
    CatalogQueryResult, CatalogRejection, CatalogStep, ObjectEdit, ReloadVerdict,
};
#[cfg(test)]
pub(super) use state::CatalogImage;
pub use state::CatalogState;
pub use table::CatalogTable;

/// Watch key that fires on every batch and whenever a change converges. A client with permission to
/// lock this key may register as a catalog host.
pub const CATALOG_WATCH_KEY: &[u8] = b"tenure/catalog";

/// The kind that identifies schedules in a batch. No catalog object has this kind.
pub const SCHEDULE_KIND: &str = "schedule";
/// Maximum length of a kind (an object type, such as `collection`), in bytes.
pub const KIND_MAX: usize = 32;
/// Maximum number of kinds that a host supports.
pub const HOST_KINDS_MAX: usize = 64;
/// Maximum length of an object name, in bytes.
pub const OBJECT_NAME_MAX: usize = 255;
/// Maximum size of an object payload, in bytes.
pub const PAYLOAD_MAX: usize = 64 << 10;
/// Maximum number of steps in a batch.
pub const STEPS_MAX: usize = 1_000;
/// Maximum total size of the names and payloads in a batch, in bytes.
pub const BATCH_MAX: usize = 512 << 10;
/// Maximum number of effects (changes to single objects) in a batch. Each child dropped by a
/// cascade counts as one.
pub const EFFECTS_MAX: usize = 2_000;
/// Maximum number of registered hosts.
pub const HOSTS_MAX: usize = 2_048;
/// Maximum number of superseded family versions in a host's report. If a host uses more versions
/// than this, it postpones its report.
pub const OLD_VERSIONS_MAX: usize = 2_048;
/// Maximum length of the error message in a host's report, in bytes.
pub const HOST_ERROR_MAX: usize = 256;
/// Maximum total size of all objects, in bytes, including [`OBJECT_BYTES`] per object.
pub const CATALOG_MAX: u64 = 256 << 20;
/// Overhead charged to each object in addition to its name and payload, in bytes.
pub const OBJECT_BYTES: u64 = 256;
