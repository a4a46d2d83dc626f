//! Removes from query results what a client may not read.
//!
//! A lint forbids wildcard match arms in this file, so every new query must be handled here
//! explicitly.
#![deny(clippy::wildcard_enum_match_arm)]

use std::sync::Arc;

use super::super::catalog::{CATALOG_WATCH_KEY, CatalogEffect, CatalogQueryResult, CatalogRecord};
use super::super::claims::{ClaimPage, ClaimQuery};
use super::super::components::{ComponentQuery, ComponentResult};
use super::super::gates::{GateQuery, GateQueryResult};
use super::super::issued_leases::{IssuedLeasePage, IssuedLeaseQuery};
use super::super::reads::{Query, QueryResult, page_rows};
use super::super::replication::{REPLICATION_WATCH_KEY, ReplicationQuery};
use super::super::state::Ledger;
use super::check::ALL;
use super::groups::VisibleRows;
use super::table::{AclTable, Permission};

impl Ledger {
    /// Executes a query that has passed [`AclTable::check_query`]. Lists contain only the items
    /// that the client may read, plus its own sessions.
    pub(crate) fn query_as(
        &self,
        acl: &AclTable,
        client: Option<&str>,
        query: &Query,
    ) -> QueryResult {
        let mut result =
            self.query_readable(acl, client, query).unwrap_or_else(|| self.query(query));
        if !acl.allows(client, Permission::Read, ALL) {
            remove_unreadable(acl, client, &mut result);
        }
        if let Query::Component(ComponentQuery::Replication(query)) = query
            && let QueryResult::Component(ComponentResult::Replication(result)) = &mut result
            && !acl.allows(client, Permission::Read, REPLICATION_WATCH_KEY)
        {
            let replication = &self.components.replication;
            let readable = acl.groups(client, Permission::Read);
            VisibleRows { table: replication.table(), client, readable }.filter(query, result);
        }
        result
    }

    /// Executes a query that must skip unreadable items while it scans, because those items would
    /// otherwise count against the query's limit. Returns `None` for other queries.
    fn query_readable(
        &self,
        acl: &AclTable,
        client: Option<&str>,
        query: &Query,
    ) -> Option<QueryResult> {
        let (components, now) = (&self.components, self.clock_ms());
        Some(match query {
            Query::Locks { prefix, after, limit } => {
                let readable = acl.readable(client, prefix).after(after.as_ref());
                self.page_of_locks(&readable, *limit)
            }
            Query::Component(ComponentQuery::IssuedLeases(IssuedLeaseQuery {
                prefix,
                limit,
                after,
            })) => {
                let readable = acl.readable(client, prefix).after(after.as_ref());
                let infos = components.issued_leases.infos(&readable, page_rows(*limit), now);
                QueryResult::Component(ComponentResult::IssuedLeases(IssuedLeasePage {
                    leases: infos,
                }))
            }
            Query::Component(ComponentQuery::Claims(ClaimQuery { prefix, limit, after })) => {
                let readable = acl.readable(client, prefix).after(after.as_ref());
                let infos = components.claims.infos(&readable, page_rows(*limit), now);
                QueryResult::Component(ComponentResult::Claims(ClaimPage { claims: infos }))
            }
            Query::Component(ComponentQuery::Gates(GateQuery::Leases { after, limit })) => {
                let (readable, limit) = (acl.readable(client, ALL), page_rows(*limit));
                let leases = components.gates.leases(&readable, after.as_ref(), limit);
                QueryResult::Component(ComponentResult::Gates(GateQueryResult::Leases(leases)))
            }
            Query::Component(ComponentQuery::Replication(ReplicationQuery::Topologies(query))) => {
                let readable = acl.readable_groups(client);
                let result = components.replication.topologies(query, &readable);
                QueryResult::Component(ComponentResult::Replication(result))
            }
            Query::Lock(_)
            | Query::Holder(_)
            | Query::Sessions { .. }
            | Query::Counts
            | Query::LastIssued
            | Query::Held { .. }
            | Query::Component(_)
            | Query::Busiest { .. }
            | Query::Grants(_)
            | Query::Waits(_) => return None,
        })
    }
}

fn remove_unreadable(acl: &AclTable, client: Option<&str>, result: &mut QueryResult) {
    let can_read = |name: &[u8]| acl.allows(client, Permission::Read, name);
    match result {
        QueryResult::Sessions(sessions, _) => {
            sessions.retain(|s| client == Some(&s.name) || can_read(s.name.as_bytes()));
        }
        QueryResult::Held(grants) => grants.retain(|grant| can_read(grant.key.as_bytes())),
        QueryResult::Component(ComponentResult::History(page)) => {
            page.entries.retain(|entry| {
                entry.event.name.as_ref().is_some_and(|name| can_read(name.as_bytes()))
            });
        }
        QueryResult::Component(ComponentResult::Catalog(result)) => {
            // A catalog host must apply every change, so it reads all objects.
            if !acl.allows(client, Permission::Lock, CATALOG_WATCH_KEY) {
                remove_unreadable_objects(result, &|name| can_read(name.as_bytes()));
            }
        }
        // Filtered by `query_readable`.
        QueryResult::Locks(..)
        | QueryResult::Component(
            ComponentResult::IssuedLeases(_)
            | ComponentResult::Claims(_)
            | ComponentResult::Gates(GateQueryResult::Leases(_)),
        )
        // Authorized as a whole by `check_query`.
        | QueryResult::Lock(_)
        | QueryResult::Holder(_)
        | QueryResult::Busiest(_)
        | QueryResult::Grants(_)
        | QueryResult::Waits(_)
        | QueryResult::Component(
            ComponentResult::Schedules(_)
            | ComponentResult::Acl(_)
            | ComponentResult::Gossip(_)
            | ComponentResult::Gates(GateQueryResult::Record(_)),
        )
        // Filtered by `query_as`.
        | QueryResult::Component(ComponentResult::Replication(_))
        // These contain no names.
        | QueryResult::Counts(_)
        | QueryResult::LastIssued(_) => {}
    }
}

fn remove_unreadable_objects(result: &mut CatalogQueryResult, can_read: &dyn Fn(&str) -> bool) {
    match result {
        CatalogQueryResult::Objects(page) => page.objects.retain(|o| can_read(&o.name.name)),
        CatalogQueryResult::Batches(page) => {
            for record in &mut page.records {
                remove_unreadable_effects(Arc::make_mut(record), can_read);
            }
        }
        // These results describe the catalog and its hosts, and name no objects.
        CatalogQueryResult::Compacted
        | CatalogQueryResult::Names(_)
        | CatalogQueryResult::Hosts(_)
        | CatalogQueryResult::Changes(_)
        | CatalogQueryResult::Position(_)
        | CatalogQueryResult::Reload(_) => {}
    }
}

fn remove_unreadable_effects(record: &mut CatalogRecord, can_read: &dyn Fn(&str) -> bool) {
    record.effects.retain(|effect| can_read(&effect.name().name));
    for effect in &mut record.effects {
        if let CatalogEffect::Alter { former_name, .. } = effect {
            former_name.take_if(|name| !can_read(name));
        }
    }
}
