//! Queries that know their result type: `engine.read(HandoverRecordOf(key))`.
//!
//! Each component's own query type is a [`TypedQuery`]. If that type is an enum, a struct in this
//! module pairs one of its variants with the matching variant of the result.

use crate::base::{Error, Key, Result, Status};

use super::acl::{AclQuery, AclQueryResult};
use super::catalog::{
    CatalogBatches, CatalogChangeRow, CatalogHostRow, CatalogObjects, CatalogPosition,
    CatalogQuery, CatalogQueryResult, ReloadVerdict,
};
use super::gates::{CampaignedLease, GateQuery, GateQueryResult};
use super::reads::{Query, QueryResult};
use super::replication::{
    GroupId, PageCursor, ProgressPage, ReplicationQuery, ReplicationQueryResult, TablePage,
    TableScope, TopologyPage, TopologyQuery,
};
use super::view::ClientUsage;

/// A query with a known result type.
pub trait TypedQuery {
    /// The result.
    type Output;

    /// Passes the query to `run` in its wire form, and extracts the result.
    ///
    /// # Errors
    /// Any error from `run`; [`Status::Internal`] if it answers another query.
    fn execute(self, run: impl FnOnce(Query) -> Result<QueryResult>) -> Result<Self::Output>;
}

/// Returns the error for a result that does not match its query.
pub(crate) fn unexpected(result: &impl std::fmt::Debug) -> Error {
    Error::new(Status::Internal, format!("unexpected query result: {result:?}"))
}

/// Implements [`TypedQuery`] from a component's query and the results that answer it.
macro_rules! typed_query {
    (|$this:tt: $name:ty| -> $output:ty { $query:expr; $($result:pat => $value:expr,)+ }) => {
        impl TypedQuery for $name {
            type Output = $output;

            fn execute(self, run: impl FnOnce(Query) -> Result<QueryResult>) -> Result<$output> {
                let $this = self;
                match $query.execute(run)? {
                    $($result => Ok($value),)+
                    other => Err(unexpected(&other)),
                }
            }
        }
    };
}

/// Returns the client ACL as text.
pub struct AclText;

typed_query!(|_: AclText| -> String {
    AclQuery::Text;
    AclQueryResult::Text(text) => text,
});

/// Returns a page of the resource usage of the clients after this name.
pub struct AclUsage(pub String);

typed_query!(|query: AclUsage| -> Vec<ClientUsage> {
    AclQuery::Usage(query.0);
    AclQueryResult::Usage(usage) => usage,
});

/// Returns a lease's handover record.
pub struct HandoverRecordOf(pub Key);

typed_query!(|query: HandoverRecordOf| -> Vec<u8> {
    GateQuery::Record(query.0);
    GateQueryResult::Record(record) => record,
});

/// Returns a page of [`GateQuery::Leases`].
pub struct GateLeases {
    /// Pagination cursor: only keys after this one are returned.
    pub after: Option<Key>,
    /// Maximum number of leases.
    pub limit: u64,
}

typed_query!(|query: GateLeases| -> Vec<CampaignedLease> {
    GateQuery::Leases { after: query.after, limit: query.limit };
    GateQueryResult::Leases(leases) => leases,
});

/// Returns a page of the catalog's batches after a schema version, or `None` if they are compacted.
pub struct BatchesAfter(pub u64);

typed_query!(|query: BatchesAfter| -> Option<CatalogBatches> {
    CatalogQuery::Batches(query.0);
    CatalogQueryResult::Batches(batches) => Some(batches),
    CatalogQueryResult::Compacted => None,
});

/// Returns a page of the catalog's objects after an object ID.
pub struct ObjectsAfter(pub u64);

typed_query!(|query: ObjectsAfter| -> CatalogObjects {
    CatalogQuery::Objects(query.0);
    CatalogQueryResult::Objects(page) => page,
});

/// Returns the kinds that have at least one object in the catalog.
pub struct ObjectKinds;

typed_query!(|_: ObjectKinds| -> Vec<String> {
    CatalogQuery::Kinds;
    CatalogQueryResult::Names(kinds) => kinds,
});

/// Returns the result of [`CatalogQuery::PendingHosts`].
pub struct PendingHosts {
    /// The schema version of the changes.
    pub version: u64,
    /// The family of the changes.
    pub family: u64,
}

typed_query!(|query: PendingHosts| -> Vec<String> {
    CatalogQuery::PendingHosts { version: query.version, family: query.family };
    CatalogQueryResult::Names(names) => names,
});

/// Returns the live catalog hosts.
pub struct LiveCatalogHosts;

typed_query!(|_: LiveCatalogHosts| -> Vec<CatalogHostRow> {
    CatalogQuery::Hosts;
    CatalogQueryResult::Hosts(hosts) => hosts,
});

/// Returns up to this many recent catalog changes, newest first.
pub struct RecentChanges(pub u64);

typed_query!(|query: RecentChanges| -> Vec<CatalogChangeRow> {
    CatalogQuery::Changes(query.0);
    CatalogQueryResult::Changes(changes) => changes,
});

/// Returns the position of a catalog host that has applied every change.
pub struct LatestCatalogPosition;

typed_query!(|_: LatestCatalogPosition| -> CatalogPosition {
    CatalogQuery::Position;
    CatalogQueryResult::Position(position) => position,
});

/// Returns the result of [`CatalogQuery::Reload`].
pub struct ReloadFrom(pub CatalogPosition);

typed_query!(|query: ReloadFrom| -> ReloadVerdict {
    CatalogQuery::Reload(query.0);
    CatalogQueryResult::Reload(verdict) => verdict,
});

/// Returns the names of the members whose hosts validate proposed catalog changes.
pub struct CatalogCheckers;

typed_query!(|_: CatalogCheckers| -> Vec<String> {
    CatalogQuery::Checkers;
    CatalogQueryResult::Names(names) => names,
});

/// Returns the page of the replication table that starts after a cursor; `None` for the first page.
pub struct TableChangesAfter(pub Option<PageCursor>);

typed_query!(|query: TableChangesAfter| -> TablePage {
    ReplicationQuery::Page(query.0);
    ReplicationQueryResult::Rows(page) => page,
});

/// Returns the rows of the replication table that changed after a revision; `None` if the caller
/// must read the whole table.
pub struct RouteChanges(pub u64);

typed_query!(|query: RouteChanges| -> Option<TablePage> {
    ReplicationQuery::Changes(query.0);
    ReplicationQueryResult::Rows(page) => Some(page),
    ReplicationQueryResult::Compacted => None,
});

// `None` if the caller must read the whole table.
typed_query!(|scope: TableScope| -> Option<TablePage> {
    ReplicationQuery::Scope(scope);
    ReplicationQueryResult::Rows(page) => Some(page),
    ReplicationQueryResult::Compacted => None,
});

// `None` if the caller must read all matching groups.
typed_query!(|query: TopologyQuery| -> Option<TopologyPage> {
    ReplicationQuery::Topologies(query);
    ReplicationQueryResult::Topologies(page) => Some(page),
    ReplicationQueryResult::Compacted => None,
});

/// Returns an empty page, which carries the replication table's revision and the ledger time.
pub struct TableRevision;

typed_query!(|_: TableRevision| -> TablePage {
    ReplicationQuery::Revision;
    ReplicationQueryResult::Rows(page) => page,
});

/// Returns the reported positions of some groups.
pub struct ProgressOf(pub Vec<GroupId>);

typed_query!(|query: ProgressOf| -> ProgressPage {
    ReplicationQuery::Progress(query.0);
    ReplicationQueryResult::Progress(page) => page,
});
