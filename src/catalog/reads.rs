//! Catalog queries, and conversion of the ledger's rejections into errors.

use crate::base::suggestions::did_you_mean;
use crate::base::{Error, Result, Status};
use crate::engine::{Engine, LedgerReader, LocalLedger};
use crate::ledger::catalog::{
    CatalogBatches, CatalogPosition, CatalogRejection, CatalogStep, CatalogTable, EFFECTS_MAX,
    ObjectEdit, ObjectName,
};
use crate::ledger::queries::{
    BatchesAfter, LatestCatalogPosition, LiveCatalogHosts, ObjectKinds, ObjectsAfter, PendingHosts,
};

/// Maximum number of children listed in an error message.
const MAX_LISTED_CHILDREN: usize = 10;

/// Returns the node's own copy of the ledger; `None` on a client.
fn local_replica(engine: &Engine) -> Option<LocalLedger<'_>> {
    (!engine.is_client()).then_some(LocalLedger(engine))
}

/// Returns the names of the hosts on which the selected changes have not converged. `version`
/// selects the change with that schema version, and `family` selects the changes to that family. A
/// value of 0 disables that filter.
///
/// # Errors
/// Any engine error.
pub(super) fn read_pending_hosts(
    ledger: &impl LedgerReader,
    version: u64,
    family: u64,
) -> Result<Vec<String>> {
    ledger.read(PendingHosts { version, family })
}

/// Returns the names of the hosts on which a committed change has not converged. Reads this node's
/// copy of the ledger if that copy contains the change. The copy may be stale, but a converged
/// change stays converged, so a stale read may list too many hosts but never too few.
///
/// # Errors
/// Any engine error.
pub(super) fn read_lagging_hosts(engine: &Engine, version: u64) -> Result<Vec<String>> {
    let has_change = |replica: &LocalLedger<'_>| {
        replica.read(LatestCatalogPosition).is_ok_and(|position| position.version >= version)
    };
    match local_replica(engine).filter(has_change) {
        Some(replica) => read_pending_hosts(&replica, version, 0),
        None => read_pending_hosts(engine, version, 0),
    }
}

/// Reads one page of the batches after `position`. The read may be stale, in which case the host is
/// notified of the missing batches later. Returns `None` if the host must reload the whole catalog.
///
/// # Errors
/// Any engine error.
pub(super) fn read_batches(
    engine: &Engine,
    position: CatalogPosition,
) -> Result<Option<CatalogBatches>> {
    let is_same_catalog = |batches: &CatalogBatches| batches.incarnation == position.incarnation;
    if let Some(replica) = local_replica(engine)
        && let Some(batches) = replica.read(BatchesAfter(position.version))?.filter(is_same_catalog)
    {
        return Ok(Some(batches));
    }
    // This node's copy of the ledger may lack the host's position merely because that copy has not
    // caught up yet. Confirm with a linearizable read before forcing a reload.
    Ok(engine.read(BatchesAfter(position.version))?.filter(is_same_catalog))
}

/// Reads a consistent snapshot of all objects, and its position.
///
/// # Errors
/// Any engine error; [`Status::Unavailable`] if the catalog changes faster than it can be read.
pub(super) fn read_catalog(ledger: &impl LedgerReader) -> Result<(CatalogTable, CatalogPosition)> {
    let (mut table, mut first, mut after) = (CatalogTable::default(), None, 0);
    loop {
        let page = ledger.read(ObjectsAfter(after))?;
        first.get_or_insert(page.version);
        page.objects.into_iter().for_each(|object| drop(table.put(object)));
        let Some(next) = page.next else { break };
        after = next;
    }
    // The pages may have been read at different schema versions. Replaying all batches since the
    // first page makes the table consistent.
    let mut version = first.unwrap_or(0);
    loop {
        let Some(batches) = ledger.read(BatchesAfter(version))? else {
            let message =
                "cannot read a catalog snapshot: the catalog is changing too quickly; retry";
            return Err(Error::new(Status::Unavailable, message));
        };
        for record in &batches.records {
            table.apply(record);
            version = record.version;
        }
        if version >= batches.version || batches.records.is_empty() {
            return Ok((table, CatalogPosition { incarnation: batches.incarnation, version }));
        }
    }
}

/// The call that the ledger rejected.
pub(super) enum RejectedCall<'a> {
    /// Registration of a host that supports these kinds.
    Open(&'a [String]),
    /// A commit. `step` is the rejected step, and `number` is its index in the batch, counted from
    /// 1.
    Commit { step: &'a CatalogStep, number: usize },
}

impl RejectedCall<'_> {
    /// Describes the call's subject for an error message.
    fn name(&self) -> String {
        let step = match self {
            RejectedCall::Open(_) => return "the catalog".to_owned(),
            RejectedCall::Commit { step, .. } => step,
        };
        match step {
            CatalogStep::Alter { name, edit: ObjectEdit::Rename(to), .. } => {
                format!("{name} (renaming to {to:?})")
            }
            _ => step.name().to_string(),
        }
    }

    /// Describes the call's parent object for an error message.
    fn parent(&self) -> String {
        match self {
            RejectedCall::Commit {
                step: CatalogStep::Create { parent: Some(ObjectName { kind, name }), .. },
                ..
            } => ObjectName::new(kind, name).to_string(),
            _ => "the parent".to_owned(),
        }
    }
}

/// Returns the names of an object's first [`MAX_LISTED_CHILDREN`] children, for an error message.
fn child_names(engine: &Engine, name: &ObjectName) -> Vec<String> {
    let Ok((table, _)) = read_catalog(engine) else { return Vec::new() };
    let parent = table.find(name).map(|object| object.id);
    let children = parent.into_iter().flat_map(|id| table.children(id));
    children.take(MAX_LISTED_CHILDREN).map(|child| child.name.to_string()).collect()
}

/// Returns a "did you mean" hint for an object that was not found.
fn suggestion(engine: &Engine, call: &RejectedCall<'_>) -> String {
    let RejectedCall::Commit { step, .. } = call else { return String::new() };
    let wanted = step.name();
    if let CatalogStep::Schedule { .. } = step {
        return engine.similar_schedule(&wanted.name);
    }
    let Ok((table, _)) = read_catalog(engine) else { return String::new() };
    let objects = table.after(0).map(|object| &object.name);
    let of_kind = objects.filter(|name| wanted.kind.is_empty() || name.kind == wanted.kind);
    did_you_mean(&wanted.name, of_kind.map(|name| name.name.as_str()))
}

/// Formats the host names in `lagging` as a list. If a host cannot apply a change, its error
/// follows its name. Such a host blocks further changes until it is stopped or repaired.
pub(super) fn describe_lagging_hosts(engine: &Engine, lagging: &[String]) -> String {
    let hosts = engine.read(LiveCatalogHosts).unwrap_or_default();
    let describe = |name: &String| {
        let stalled = hosts.iter().find(|row| row.node == *name && !row.stalled.is_empty());
        match stalled {
            Some(row) => format!("{name} (cannot apply a change: {})", row.stalled),
            None => name.clone(),
        }
    };
    lagging.iter().map(describe).collect::<Vec<_>>().join(", ")
}

/// Converts a rejection into an error. Queries the ledger for the names to include in the message.
pub(super) fn rejection_error(
    engine: &Engine,
    reason: CatalogRejection,
    call: RejectedCall<'_>,
) -> Error {
    let name = call.name();
    let pending_hosts = |family| match read_pending_hosts(engine, 0, family) {
        Ok(hosts) if !hosts.is_empty() => describe_lagging_hosts(engine, &hosts),
        _ => "other nodes".to_owned(),
    };
    let error = |status: Status, message: String| {
        let message = match &call {
            RejectedCall::Commit { number, .. } => format!("step {number}: {message}"),
            RejectedCall::Open(_) => message,
        };
        Error::new(status, message)
    };
    match reason {
        CatalogRejection::Exists => {
            error(Status::Exists, format!("{name}: the name is already in use"))
        }
        CatalogRejection::NotFound => {
            error(Status::NotFound, format!("{name} does not exist{}", suggestion(engine, &call)))
        }
        CatalogRejection::NoParent => error(
            Status::NotFound,
            format!("cannot create {name}: {} does not exist", call.parent()),
        ),
        CatalogRejection::AmbiguousParent => {
            let message = format!(
                "cannot create {name}: {} is ambiguous; specify the parent's kind",
                call.parent()
            );
            error(Status::InvalidArgument, message)
        }
        CatalogRejection::ParentIsChild => error(
            Status::InvalidArgument,
            format!("cannot create {name}: {} is itself a child object", call.parent()),
        ),
        CatalogRejection::NotConverged { family } => {
            let hosts = pending_hosts(family);
            let message = format!(
                "cannot change {name}: the previous change has not converged; waiting for {hosts}"
            );
            error(Status::NotConverged, message)
        }
        CatalogRejection::NameReserved { family } => {
            let hosts = pending_hosts(family);
            let message =
                format!("{name}: {hosts} may still be using a previous object with this name");
            error(Status::NotConverged, message)
        }
        CatalogRejection::Forbidden => {
            let message = format!(
                "cannot change {name}: this client lacks the `ddl` permission on its parent or on \
                 one of its children; an admin can change the ACL with `tenure acl set FILE`"
            );
            error(Status::Forbidden, message)
        }
        CatalogRejection::NameFreedInBatch => {
            let message = format!(
                "cannot use the name of {name}: an earlier step frees it, and transactions may \
                 still be using the previous object; commit that step as a separate change first"
            );
            error(Status::Unsafe, message)
        }
        CatalogRejection::DefinedTwiceInBatch => {
            let message = format!(
                "cannot alter {name}: an earlier step sets its definition, and transactions \
                 would skip that definition; commit that step as a separate change first"
            );
            error(Status::Unsafe, message)
        }
        CatalogRejection::VersionMismatch { version } => {
            let message =
                format!("cannot change {name}: it is now at version {version}; read it again");
            error(Status::Conflict, message).with_token(version)
        }
        CatalogRejection::HasChildren { count } => {
            let names = match &call {
                RejectedCall::Commit { step, .. } => child_names(engine, step.name()),
                RejectedCall::Open(_) => Vec::new(),
            };
            // A client sees only the children that it may read.
            let listed = match count.saturating_sub(names.len() as u64) {
                _ if names.is_empty() => String::new(),
                0 => format!(": {}", names.join(", ")),
                _ if count >= EFFECTS_MAX as u64 => format!(": {} and many more", names.join(", ")),
                more => format!(": {} and {more} more", names.join(", ")),
            };
            let message = format!("cannot drop {name} without CASCADE: it has children{listed}");
            error(Status::Unsafe, message)
        }
        CatalogRejection::UnknownKind { host } => {
            let hosts = engine.read(LiveCatalogHosts).unwrap_or_default();
            let host = hosts.into_iter().find(|row| row.session == host);
            let host = host.map_or("another node".to_owned(), |row| row.node);
            let message = format!(
                "cannot create {name}: {host} does not support this kind; correct the kind \
                 or upgrade that host"
            );
            error(Status::Unsupported, message)
        }
        CatalogRejection::MissingKind => {
            let supported = match &call {
                RejectedCall::Open(kinds) => *kinds,
                RejectedCall::Commit { .. } => &[],
            };
            let missing = match engine.read(ObjectKinds) {
                Ok(mut kinds) => {
                    kinds.retain(|kind| !supported.contains(kind));
                    kinds.join(", ")
                }
                _ => String::new(),
            };
            let message = format!(
                "cannot open the catalog: it contains kinds that this host does not support: \
                 {missing}; add them to the host's kinds, or drop the objects (see SHOW \
                 OBJECTS)"
            );
            error(Status::Unsupported, message)
        }
        CatalogRejection::ForeignPosition => {
            let message = "cannot open the catalog: the host's position belongs to another \
                 catalog, or the catalog was restored from an older backup; back up the host's data, \
                 and start it without its position";
            error(Status::DataForeign, message.to_owned())
        }
        CatalogRejection::NotOpen => {
            error(Status::Unavailable, "the catalog host is re-registering; retry".to_owned())
        }
        CatalogRejection::Full { max } => error(
            Status::Limit,
            format!(
                "cannot add or change {name}: limit of {max} reached (catalog bytes, object kinds, \
                 catalog hosts or schedules); remove unused objects, hosts or schedules"
            ),
        ),
        CatalogRejection::InvalidSchedule => {
            error(Status::InvalidArgument, format!("the definition of {name} is invalid"))
        }
        CatalogRejection::SchedulesTooLarge => {
            let message = format!(
                "cannot change {name}: the schedules of the batch have too many runs and \
                 targets; change it in a batch of its own"
            );
            error(Status::Limit, message)
        }
        CatalogRejection::TooManyEffects { max } => {
            let message = format!(
                "cannot drop {name}: a batch can drop at most {max} objects; \
                 drop some of them first"
            );
            error(Status::Limit, message)
        }
    }
}
