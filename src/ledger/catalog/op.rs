//! Catalog operations, queries and their results.
//!
//! An *effect* is the resulting change to one object. A host's *position* consists of the
//! incarnation and the last schema version that the host has applied.

use std::sync::Arc;

use serde::Serialize;

use super::super::schedules::{OrchOp, Schedule};
use super::SCHEDULE_KIND;
use super::host::CatalogHostRow;
use super::object::{CatalogObject, CatalogPosition, CatalogRecord, FamilyVersion, ObjectName};
use crate::base::SessionId;
use crate::base::tagged::{self, Decode, Encode};

/// A catalog operation. Duplicate and stale operations have no effect.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CatalogOp {
    /// Registers the calling session's process as a host.
    #[n(0)]
    Open {
        /// Registration number. Must increase with each registration under the same session.
        #[n(0)]
        seq: u64,
        /// Object kinds that the host supports.
        #[n(1)]
        kinds: Vec<String>,
        /// Position stored with the host's data; `None` if the host has no data.
        #[cbor(n(2), decode_with = "tagged::optional")]
        position: Option<CatalogPosition>,
        /// Random value that becomes the incarnation if the catalog has no incarnation yet.
        #[cbor(n(3), with = "tagged::adapted")]
        seed: u128,
        /// True if the host validates proposed changes. Such a host is reached through the cluster
        /// member whose name equals the session's name.
        #[n(4)]
        checks: bool,
    },
    /// Reports the host's progress.
    #[n(1)]
    Report {
        /// The host's registration number.
        #[n(0)]
        registration: u64,
        /// Sequence number. Must increase with each report under the same registration.
        #[n(1)]
        seq: u64,
        /// Last schema version that the host has applied.
        #[n(2)]
        applied: u64,
        /// Superseded versions that the host's leases still use.
        #[n(3)]
        old_versions: Vec<FamilyVersion>,
        /// The error that prevents the host from applying the next batch; empty if none.
        #[n(4)]
        error: String,
    },
    /// Deregisters the host. Schema changes can then converge without waiting for its leases.
    #[n(2)]
    Close {
        /// The host's registration number.
        #[n(0)]
        registration: u64,
    },
    /// Commits a batch atomically.
    #[n(3)]
    Commit {
        /// Random batch ID, used to deduplicate retries.
        #[cbor(n(0), with = "tagged::adapted")]
        id: u128,
        /// The steps. Each step sees the effects of the steps before it.
        #[n(1)]
        steps: Vec<CatalogStep>,
        /// As in [`CatalogOp::Open`].
        #[cbor(n(2), with = "tagged::adapted")]
        seed: u128,
    },
}

/// One step of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CatalogStep {
    /// Creates an object.
    #[n(0)]
    Create {
        /// Name of the new object.
        #[n(0)]
        name: ObjectName,
        /// Parent, which must be a root object; `None` to create a root object. If the parent's
        /// kind is empty, the name matches an object of any kind.
        #[cbor(n(1), decode_with = "tagged::optional")]
        parent: Option<ObjectName>,
        /// The object's definition.
        #[cbor(n(2), with = "tagged::adapted")]
        payload: Arc<[u8]>,
        /// If true, an existing object with this name makes the step a no-op instead of an error.
        #[n(3)]
        if_not_exists: bool,
    },
    /// Modifies an object.
    #[n(1)]
    Alter {
        /// Name of the object.
        #[n(0)]
        name: ObjectName,
        /// The modification.
        #[n(1)]
        edit: ObjectEdit,
        /// If set, the version that the object must have had before this batch.
        #[n(2)]
        expected: Option<u64>,
        /// If true, a missing object makes the step a no-op instead of an error.
        #[n(3)]
        if_exists: bool,
    },
    /// Drops an object.
    #[n(2)]
    Drop {
        /// Name of the object.
        #[n(0)]
        name: ObjectName,
        /// If true, the children are dropped too. Otherwise the step fails if any exist.
        #[n(1)]
        cascade: bool,
        /// As in [`CatalogStep::Alter`].
        #[n(2)]
        if_exists: bool,
    },
    /// Creates, alters or removes a schedule. The step is not delivered to catalog hosts and does
    /// not increment the schema version.
    #[n(3)]
    Schedule {
        /// The kind [`SCHEDULE_KIND`] and the schedule ID.
        #[n(0)]
        name: ObjectName,
        /// The orchestrator operation that defines or removes the schedule.
        #[n(1)]
        op: Box<OrchOp>,
        /// Precondition: true if the schedule must exist, false if it must not.
        #[n(2)]
        exists: bool,
        /// If true, a failed `exists` precondition makes the step a no-op instead of an error.
        #[n(3)]
        is_lenient: bool,
    },
}

/// A modification of an object.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ObjectEdit {
    /// Replaces the payload.
    #[n(0)]
    Payload(#[cbor(n(0), with = "tagged::adapted")] Arc<[u8]>),
    /// Renames the object within its kind.
    #[n(1)]
    Rename(#[n(0)] String),
}

impl CatalogStep {
    fn schedule(id: &str, op: OrchOp, exists: bool, is_lenient: bool) -> CatalogStep {
        let (name, op) = (ObjectName::new(SCHEDULE_KIND, id), Box::new(op));
        CatalogStep::Schedule { name, op, exists, is_lenient }
    }

    /// Returns a step that creates a schedule. `now_ms` is this process's wall clock, in Unix ms.
    pub fn create_schedule(schedule: Schedule, if_not_exists: bool, now_ms: i64) -> CatalogStep {
        let id = schedule.id.clone();
        let op = OrchOp::Define { schedule: Box::new(schedule), expected: None, now_ms };
        CatalogStep::schedule(&id, op, false, if_not_exists)
    }

    /// Returns a step that alters a schedule. If `expected` is set, the schedule must be at that
    /// revision.
    pub fn alter_schedule(
        schedule: Schedule,
        expected: Option<u64>,
        if_exists: bool,
        now_ms: i64,
    ) -> CatalogStep {
        let id = schedule.id.clone();
        let op = OrchOp::Define { schedule: Box::new(schedule), expected, now_ms };
        CatalogStep::schedule(&id, op, true, if_exists)
    }

    /// Returns a step that removes a schedule and cancels its runs.
    pub fn drop_schedule(id: &str, if_exists: bool) -> CatalogStep {
        let op = OrchOp::Remove { schedule: id.to_owned(), expected: None };
        CatalogStep::schedule(id, op, true, if_exists)
    }

    /// Returns the name of the object that the step creates, alters or drops.
    pub fn name(&self) -> &ObjectName {
        match self {
            CatalogStep::Create { name, .. }
            | CatalogStep::Alter { name, .. }
            | CatalogStep::Drop { name, .. }
            | CatalogStep::Schedule { name, .. } => name,
        }
    }

    /// Returns the names on which the step requires permission: the object's name, plus its
    /// parent's name or its new name.
    pub(in crate::ledger) fn names(&self) -> impl Iterator<Item = &str> {
        let other = match self {
            CatalogStep::Create { parent, .. } => parent.as_ref().map(|parent| &parent.name),
            CatalogStep::Alter { edit: ObjectEdit::Rename(to), .. } => Some(to),
            CatalogStep::Alter { .. } | CatalogStep::Drop { .. } | CatalogStep::Schedule { .. } => {
                None
            }
        };
        [&self.name().name].into_iter().chain(other).map(String::as_str)
    }

    /// Returns the size that counts towards [`super::BATCH_MAX`].
    pub(super) fn bytes(&self) -> usize {
        let name = |name: &ObjectName| name.kind.len() + name.name.len();
        let payload_bytes = match self {
            CatalogStep::Create { parent, payload, .. } => {
                parent.as_ref().map_or(0, name) + payload.len()
            }
            CatalogStep::Alter { edit: ObjectEdit::Payload(payload), .. } => payload.len(),
            CatalogStep::Alter { edit: ObjectEdit::Rename(to), .. } => to.len(),
            CatalogStep::Drop { .. } => 0,
            CatalogStep::Schedule { op, .. } => tagged::length(op),
        };
        name(self.name()) + payload_bytes
    }
}

/// Reason for rejecting an operation. A rejected operation changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CatalogRejection {
    /// An object with this name already exists.
    #[n(0)]
    Exists,
    /// The object does not exist.
    #[n(1)]
    NotFound,
    /// The parent does not exist.
    #[n(2)]
    NoParent,
    /// The parent name is ambiguous: it matches objects of several kinds.
    #[n(3)]
    AmbiguousParent,
    /// The parent is not a root object.
    #[n(4)]
    ParentIsChild,
    /// The previous change to the family has not converged.
    #[n(5)]
    NotConverged {
        /// Family ID.
        #[n(0)]
        family: u64,
    },
    /// The name was freed by a change that has not converged.
    #[n(6)]
    NameReserved {
        /// Family ID of the object that had the name.
        #[n(0)]
        family: u64,
    },
    /// The object is not at the expected version.
    #[n(7)]
    VersionMismatch {
        /// Current version.
        #[n(0)]
        version: u64,
    },
    /// The object has children, and `cascade` is not set.
    #[n(8)]
    HasChildren {
        /// Number of children, counted up to [`super::EFFECTS_MAX`].
        #[n(0)]
        count: u64,
    },
    /// A live host does not support the kind.
    #[n(9)]
    UnknownKind {
        /// Session of that host.
        #[n(0)]
        host: SessionId,
    },
    /// The catalog contains objects of a kind that the registering host does not support.
    #[n(10)]
    MissingKind,
    /// The position belongs to another catalog, or is ahead of this catalog's schema version.
    #[n(11)]
    ForeignPosition,
    /// The host is not registered under this session, or the host has since registered again.
    #[n(12)]
    NotOpen,
    /// The limit on the catalog's size, number of kinds or number of hosts has been reached.
    #[n(13)]
    Full {
        /// The limit.
        #[n(0)]
        max: u64,
    },
    /// The orchestrator rejects the schedule.
    #[n(14)]
    InvalidSchedule,
    /// The schedules that the batch changes have too many runs and targets.
    #[n(30)]
    SchedulesTooLarge,
    /// A cascading drop would exceed the limit on effects.
    #[n(15)]
    TooManyEffects {
        /// Maximum number of effects of a batch.
        #[n(0)]
        max: u64,
    },
    /// An earlier step of the batch freed the name, and a host may still be using it.
    #[n(16)]
    NameFreedInBatch,
    /// The step sets a payload that an earlier step of the batch already set, so hosts would skip
    /// the first definition. This is allowed only if the batch created the family or no host is
    /// live.
    #[n(17)]
    DefinedTwiceInBatch,
    /// The step affects a parent or child on which the client lacks the `ddl` permission.
    #[n(18)]
    Forbidden,
}

/// Result of a catalog operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CatalogOutcome {
    /// The host is registered.
    #[n(0)]
    Opened {
        /// Current schema version. The host must not lease any family until it has applied this
        /// version, because changes up to this version can converge without waiting for this host.
        #[n(0)]
        version: u64,
        /// True if the host must discard its schema and reload the whole catalog.
        #[n(1)]
        reset: bool,
    },
    /// The report or `Close` was recorded, or was ignored because a newer operation of the same
    /// host had been recorded.
    #[n(1)]
    Recorded,
    /// The batch was committed, by this request or by an earlier one with the same ID.
    #[n(2)]
    Committed {
        /// Schema version that includes all effects of the batch.
        #[n(0)]
        version: u64,
    },
    /// The operation was rejected and changed nothing.
    #[n(3)]
    Rejected {
        /// Index of the rejected step; 0 for an operation without steps.
        #[n(0)]
        step: u32,
        /// Reason for the rejection.
        #[n(1)]
        reason: CatalogRejection,
    },
}

/// A catalog query.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CatalogQuery {
    /// One page of the batches after this schema version, oldest first.
    #[n(0)]
    Batches(#[n(0)] u64),
    /// One page of the objects whose ID is greater than the given ID, in ID order.
    #[n(1)]
    Objects(#[n(0)] u64),
    /// The kinds that have at least one object.
    #[n(2)]
    Kinds,
    /// Names of up to 256 hosts on which the selected changes have not converged.
    #[n(3)]
    PendingHosts {
        /// Selects the changes made at this schema version; 0 for all versions.
        #[n(0)]
        version: u64,
        /// Selects the changes to this family; 0 for all families.
        #[n(1)]
        family: u64,
    },
    /// The live hosts.
    #[n(4)]
    Hosts,
    /// Up to this many recent batches, newest first.
    #[n(5)]
    Changes(#[n(0)] u64),
    /// The position of a fully up-to-date host.
    #[n(6)]
    Position,
    /// Names of the cluster members whose hosts validate proposed changes.
    #[n(7)]
    Checkers,
    /// Whether a host whose position is from another incarnation may reload the catalog.
    #[n(8)]
    Reload(#[n(0)] CatalogPosition),
}

/// Whether a host may replace its schema by the catalog's, after a forced recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ReloadVerdict {
    /// The catalog has every change that the host has applied, or an operator has accepted the
    /// loss.
    #[n(0)]
    Allowed,
    /// The host may have changes that the recovery has lost, and no operator has confirmed it yet.
    #[n(1)]
    Unconfirmed,
    /// The position is not from a previous incarnation of this catalog.
    #[n(2)]
    Foreign,
}

/// A page of consecutive batches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CatalogBatches {
    /// The catalog's incarnation.
    #[cbor(n(0), with = "tagged::adapted")]
    pub incarnation: u128,
    /// Current schema version.
    #[n(1)]
    pub version: u64,
    /// The batches, oldest first.
    #[cbor(n(2), with = "tagged::adapted")]
    pub records: Vec<Arc<CatalogRecord>>,
}

/// A page of objects, read at one schema version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CatalogObjects {
    /// Schema version at which the page was read.
    #[n(0)]
    pub version: u64,
    /// The objects, in ID order.
    #[cbor(n(1), with = "tagged::adapted")]
    pub objects: Vec<Arc<CatalogObject>>,
    /// The ID after which the next page starts; `None` on the last page.
    #[n(2)]
    pub next: Option<u64>,
}

/// Status of a committed batch, for operators.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct CatalogChangeRow {
    /// Schema version that the batch created.
    #[n(0)]
    pub version: u64,
    /// Batch ID in hexadecimal.
    #[n(1)]
    pub id: String,
    /// Name of the committing session; empty if none.
    #[n(2)]
    pub by: String,
    /// Time since the commit, in ms.
    #[n(3)]
    pub age_ms: u64,
    /// Number of effects.
    #[n(4)]
    pub steps: u64,
    /// True once the batch has converged: no host uses an older version of the changed families.
    #[n(5)]
    pub converged: bool,
    /// Names of up to 16 hosts on which the batch has not converged.
    #[n(6)]
    pub pending_hosts: Vec<String>,
}

/// Result of a [`CatalogQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CatalogQueryResult {
    /// A page of batches.
    #[n(0)]
    Batches(#[n(0)] CatalogBatches),
    /// The requested batches are not in the history, or belong to another incarnation. The caller
    /// must read all objects instead.
    #[n(1)]
    Compacted,
    /// A page of objects.
    #[n(2)]
    Objects(#[n(0)] CatalogObjects),
    /// Names of kinds or hosts.
    #[n(3)]
    Names(#[n(0)] Vec<String>),
    /// The live hosts.
    #[n(4)]
    Hosts(#[n(0)] Vec<CatalogHostRow>),
    /// Status of recent batches.
    #[n(5)]
    Changes(#[n(0)] Vec<CatalogChangeRow>),
    /// The current position. Its incarnation is 0 until the first registration or batch.
    #[n(6)]
    Position(#[n(0)] CatalogPosition),
    /// Whether the host may reload the catalog.
    #[n(7)]
    Reload(#[n(0)] ReloadVerdict),
}
