//! Operations on the catalog, their answers, and queries.

use std::sync::Arc;

use serde::Serialize;

use super::super::schedules::{OrchOp, Schedule};
use super::SCHEDULE;
use super::host::CatalogHostRow;
use super::object::{CatalogObject, CatalogPosition, CatalogRecord, FamilyVersion, ObjectName};
use crate::base::SessionId;
use crate::base::codec::{self, Decode, Encode};

/// Operation on the catalog. One that arrives late or twice has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CatalogOp {
    /// Registers the process of the asking session as a host.
    Open {
        /// Number of the registration. Each one of a session has a larger number than those before.
        number: u64,
        /// Kinds of objects that the host knows.
        kinds: Vec<String>,
        /// Position of the host's data; `None` for a host without any.
        position: Option<CatalogPosition>,
        /// Random number that becomes the lineage of a catalog without one.
        seed: u128,
        /// True if the host checks changes, and the member with the session's name can ask it to.
        checks: bool,
    },
    /// Reports how far the host is.
    Seen {
        /// Number of the host's registration.
        opened: u64,
        /// Number of the report. Each one of a registration has a larger number than those before.
        number: u64,
        /// Last schema version that the host has applied.
        applied: u64,
        /// Older versions that its leases still use.
        old: Vec<FamilyVersion>,
        /// Error because of which the host does not get on; empty for none.
        trouble: String,
    },
    /// Ends the part of the host. Nobody waits for its leases any more.
    Close {
        /// Number of the host's registration.
        opened: u64,
    },
    /// Changes objects, all or nothing.
    Commit {
        /// Random number of the batch, by which a repetition is known.
        id: u128,
        /// The steps, each judged on what those before it leave.
        steps: Vec<CatalogStep>,
        /// As in [`CatalogOp::Open`].
        seed: u128,
    },
}

/// Step of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CatalogStep {
    /// Creates an object.
    Create {
        /// Its name.
        name: ObjectName,
        /// Object without a parent under which it is created; `None` for none. An empty kind stands
        /// for any.
        parent: Option<ObjectName>,
        /// Its payload.
        payload: Arc<[u8]>,
        /// Leaves an object of this name as it is. Without this it is an error.
        if_not_exists: bool,
    },
    /// Changes an object.
    Alter {
        /// Its name.
        name: ObjectName,
        /// The change.
        edit: ObjectEdit,
        /// Version that the object has to have before the batch.
        expected: Option<u64>,
        /// Does nothing if there is no such object. Without this it is an error.
        if_exists: bool,
    },
    /// Drops an object.
    Drop {
        /// Its name.
        name: ObjectName,
        /// Drops its children too. Without this they are an error.
        cascade: bool,
        /// As in [`CatalogStep::Alter`].
        if_exists: bool,
    },
    /// Creates, changes or removes a schedule of the orchestrator. Hosts of the catalog do not get
    /// it, and it raises no schema version.
    Schedule {
        /// The kind [`SCHEDULE`], and the id of the schedule.
        name: ObjectName,
        /// Operation of the orchestrator, which defines or removes the schedule.
        op: Box<OrchOp>,
        /// True if the schedule has to exist, false if it must not.
        exists: bool,
        /// Does nothing if that is otherwise. Without this it is an error.
        is_lenient: bool,
    },
}

/// Change of an object.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ObjectEdit {
    /// Gives it this payload.
    Payload(Arc<[u8]>),
    /// Gives it this name in its kind.
    Rename(String),
}

impl CatalogStep {
    fn schedule(id: &str, op: OrchOp, exists: bool, is_lenient: bool) -> CatalogStep {
        let (name, op) = (ObjectName::new(SCHEDULE, id), Box::new(op));
        CatalogStep::Schedule { name, op, exists, is_lenient }
    }

    /// Makes a step that creates a schedule. `now_ms` is the wall clock of this process, UTC ms.
    pub fn create_schedule(schedule: Schedule, if_not_exists: bool, now_ms: i64) -> CatalogStep {
        let id = schedule.id.clone();
        let op = OrchOp::Define { schedule: Box::new(schedule), expected: None, now_ms };
        CatalogStep::schedule(&id, op, false, if_not_exists)
    }

    /// Makes a step that changes a schedule, if it has the revision `expected` or that is `None`.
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

    /// Makes a step that removes a schedule and cancels its runs.
    pub fn drop_schedule(id: &str, if_exists: bool) -> CatalogStep {
        let op = OrchOp::Remove { schedule: id.to_owned(), expected: None };
        CatalogStep::schedule(id, op, true, if_exists)
    }

    /// Returns the name of the object that the step creates, changes or drops.
    pub fn name(&self) -> &ObjectName {
        match self {
            CatalogStep::Create { name, .. }
            | CatalogStep::Alter { name, .. }
            | CatalogStep::Drop { name, .. }
            | CatalogStep::Schedule { name, .. } => name,
        }
    }

    /// Returns the names for which the step needs a right: that of the object, and that of its parent
    /// or its new one.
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

    /// Returns the bytes that count towards [`super::BATCH_MAX`].
    pub(super) fn bytes(&self) -> usize {
        let name = |name: &ObjectName| name.kind.len() + name.name.len();
        let rest = match self {
            CatalogStep::Create { parent, payload, .. } => {
                parent.as_ref().map_or(0, name) + payload.len()
            }
            CatalogStep::Alter { edit: ObjectEdit::Payload(payload), .. } => payload.len(),
            CatalogStep::Alter { edit: ObjectEdit::Rename(to), .. } => to.len(),
            CatalogStep::Drop { .. } => 0,
            CatalogStep::Schedule { op, .. } => codec::length(op),
        };
        name(self.name()) + rest
    }
}

/// Objection to an operation, which has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CatalogObjection {
    /// An object has this name.
    Exists,
    /// There is no such object.
    NotFound,
    /// There is no such parent.
    NoParent,
    /// Objects of several kinds have the name of the parent.
    SeveralParents,
    /// The parent has a parent itself.
    ParentIsChild,
    /// The last change of the family is not settled.
    Unsettled {
        /// The family.
        family: u64,
    },
    /// The name was that of an object whose last change is not settled.
    NameTaken {
        /// Family of that object.
        family: u64,
    },
    /// The object has another version.
    Changed {
        /// Its version.
        version: u64,
    },
    /// The object has children.
    HasChildren {
        /// Their number.
        count: u64,
    },
    /// A living host does not know the kind.
    UnknownKind {
        /// Session of the host.
        host: SessionId,
    },
    /// The host does not know a kind of which there are objects.
    MissingKind,
    /// The position is not one of this catalog, or one that it has not reached.
    Foreign,
    /// The host is not registered under this session, or was registered anew.
    NotOpen,
    /// The catalog has as many bytes, kinds or hosts as it may have.
    Full {
        /// The limit.
        max: u64,
    },
    /// The orchestrator cannot have the schedule.
    InvalidSchedule,
    /// The batch drops too many objects with their parents.
    TooManyEffects {
        /// Most effects of a batch.
        max: u64,
    },
}

/// Answer to an operation on the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CatalogOutcome {
    /// The host is registered.
    Opened {
        /// Present schema version. The host must not give leases before it has applied it: other
        /// hosts wait for this one only from there on.
        version: u64,
        /// True if the host has to replace all that it has.
        reset: bool,
    },
    /// The report counts, or is older than one that counts.
    Noted,
    /// The batch has happened, now or when it was asked for the first time.
    Committed {
        /// Schema version with all its effects.
        version: u64,
    },
    /// Nothing was done.
    Refused {
        /// Index of the step that is refused; 0 for an operation without steps.
        step: u32,
        /// The objection.
        why: CatalogObjection,
    },
}

/// Query of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CatalogQuery {
    /// Batches after this schema version, in order, as many as fit into an answer.
    Batches(u64),
    /// Objects with a number above this one, by number, as many as fit into an answer.
    Objects(u64),
    /// Kinds of which there are objects.
    Kinds,
    /// Names of the hosts for which changes are not settled, at most 256.
    WaitsFor {
        /// Schema version of the changes; 0 for all.
        version: u64,
        /// Family that they concern; 0 for all.
        family: u64,
    },
    /// The hosts.
    Hosts,
    /// The latest batches, at most this many, the latest first.
    Changes(u64),
    /// Position of a host that has everything.
    Position,
    /// The names of the members whose hosts check changes.
    Checkers,
}

/// Batches in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CatalogBatches {
    /// Lineage of the catalog.
    pub lineage: u128,
    /// Present schema version.
    pub version: u64,
    /// The records.
    pub records: Vec<Arc<CatalogRecord>>,
}

/// Objects as they are at one schema version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CatalogObjects {
    /// The schema version.
    pub version: u64,
    /// The objects.
    pub objects: Vec<Arc<CatalogObject>>,
    /// True if no objects follow.
    pub is_last: bool,
}

/// Batch as operators see it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct CatalogChangeRow {
    /// Schema version that the batch has made.
    pub version: u64,
    /// Number of the batch, in hexadecimal digits.
    pub id: String,
    /// Name of the session that committed it; empty for none.
    pub by: String,
    /// Time since then, ms.
    pub age_ms: u64,
    /// Number of its effects.
    pub steps: u64,
    /// True once no host uses an older version of what it has changed.
    pub settled: bool,
    /// Names of the hosts that delay this, at most 16.
    pub waits_for: Vec<String>,
}

/// Result of a [`CatalogQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CatalogQueryResult {
    /// Batches.
    Batches(CatalogBatches),
    /// The batches are not remembered, or of another lineage: all objects have to be read.
    Forgotten,
    /// Objects.
    Objects(CatalogObjects),
    /// Names of kinds or hosts.
    Names(Vec<String>),
    /// The hosts.
    Hosts(Vec<CatalogHostRow>),
    /// Batches as operators see them.
    Changes(Vec<CatalogChangeRow>),
    /// The position. Its lineage is 0 before the first host or batch.
    Position(CatalogPosition),
}
