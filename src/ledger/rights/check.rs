//! Authorization: the permission that each operation and query requires.

use crate::base::mutant::mutant;
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};

use super::super::bounds::entries;
use super::super::catalog::{self, CatalogOp, CatalogStep};
use super::super::claims::{ClaimOp, ClaimQuery};
use super::super::command::{Op, Request};
use super::super::components::{ComponentOp, ComponentQuery, ComponentResult};
use super::super::gates::{GATES_WATCHED, GateOp, GateQueryResult};
use super::super::gossip::{GOSSIP_WATCHED, GossipOp};
use super::super::history::HISTORY_WATCHED;
use super::super::offices::{OfficeQuery, PromiseOp};
use super::super::reads::{Query, QueryResult};
use super::super::routes::{OFFICES, RouteOp, RouteQuery, WATCHED};
use super::super::schedules::{OrchOp, OrchQuery};
use super::super::state::Ledger;
use super::super::view::KeyPattern;
use super::op::RightsOp;
use super::table::{RightsTable, Verb};

/// The empty prefix, which denotes all names.
const ALL: &[u8] = b"";

impl RightsTable {
    /// Checks that a client has `permission` on `name`. An empty name requires the permission
    /// on all names.
    ///
    /// # Errors
    /// [`Status::Forbidden`], identifying the client, the permission and the name.
    pub(crate) fn require(&self, client: Option<&str>, verb: Verb, name: &[u8]) -> Result<()> {
        if self.allows(client, verb, name) || mutant!("right-not-checked") {
            return Ok(());
        }
        let on = match name {
            _ if verb == Verb::Operate => String::new(),
            ALL => " on all names".to_owned(),
            name => format!(" on {:?}", String::from_utf8_lossy(name)),
        };
        Err(forbidden(client, &format!("lacks the `{}` permission{on}", verb.as_str())))
    }

    /// Authorizes a request. A client may always renew and release what it already holds.
    ///
    /// # Errors
    /// Same as [`RightsTable::require`].
    pub(crate) fn check_request(&self, client: Option<&str>, request: &Request) -> Result<()> {
        if let Op::Component(ComponentOp::Rights(RightsOp::Set(text))) = &request.op {
            self.require(client, Verb::Operate, ALL)?;
            return check_change(client, text);
        }
        if self.allows_all() {
            return Ok(());
        }
        match &request.op {
            Op::OpenSession { .. } | Op::TakeOver { .. } if !self.knows(client) => {
                Err(forbidden(client, "has no permissions in this cluster"))
            }
            Op::OpenSession { .. } | Op::TakeOver { .. } => Ok(()),
            Op::Acquire { key, .. } | Op::HandOver { key, .. } => {
                self.require(client, Verb::Lock, key.as_bytes())
            }
            Op::AcquireAll { keys, .. } => {
                keys.iter().try_for_each(|key| self.require(client, Verb::Lock, key.as_bytes()))
            }
            Op::Component(ComponentOp::Offices(
                PromiseOp::Promote { office, .. }
                | PromiseOp::Extend { office, .. }
                | PromiseOp::Settle { office, .. },
            )) => self.require(client, Verb::Lock, office.as_bytes()),
            Op::ForceRelease { key, .. } | Op::Revoke { key, .. } => {
                self.require(client, Verb::Revoke, key.as_bytes())
            }
            Op::Component(ComponentOp::Schedules(op)) => {
                self.require(client, Verb::Schedule, schedule(op).as_bytes())
            }
            Op::Component(ComponentOp::Rights(_)) => self.require(client, Verb::Operate, ALL),
            Op::Component(ComponentOp::Routes(op)) => match op {
                RouteOp::Join { .. } => self.require(client, Verb::Lock, OFFICES),
                RouteOp::Order { .. } => self.require(client, Verb::Operate, ALL),
                // Authorized on apply, by the token of the group's lock or the rebalancer's lock.
                RouteOp::Drive { .. } | RouteOp::Rebalance { .. } => Ok(()),
            },
            Op::Component(ComponentOp::Claims(ClaimOp::Claim { job, .. })) => {
                self.require(client, Verb::Lock, job.as_bytes())
            }
            Op::Component(ComponentOp::Gossip(op)) => match op {
                GossipOp::Join { .. } => self.require(client, Verb::Lock, GOSSIP_WATCHED),
                GossipOp::Keys(_) => self.require(client, Verb::Operate, ALL),
            },
            Op::Component(ComponentOp::History(op)) => match *op {},
            Op::Component(ComponentOp::Gates(op)) => match op {
                GateOp::Campaign { office, .. } => {
                    self.require(client, Verb::Lock, office.as_bytes())
                }
                GateOp::Switch { .. } => self.require(client, Verb::Operate, ALL),
                // On apply, the ledger checks that the command is addressed to this session.
                GateOp::Accept { .. } | GateOp::Report { .. } => Ok(()),
            },
            Op::Component(ComponentOp::Catalog(op)) => match op {
                CatalogOp::Open { .. } | CatalogOp::Close { .. } => {
                    self.require(client, Verb::Lock, catalog::WATCHED)
                }
                // The ledger ignores this unless the session is a catalog host.
                CatalogOp::Seen { .. } => Ok(()),
                CatalogOp::Commit { steps, .. } => steps.iter().try_for_each(|step| {
                    let is_schedule = matches!(step, CatalogStep::Schedule { .. });
                    let verb = if is_schedule { Verb::Schedule } else { Verb::Define };
                    step.names().try_for_each(|name| self.require(client, verb, name.as_bytes()))
                }),
            },
            Op::RenewSession
            | Op::CloseSession
            | Op::Cancel { .. }
            | Op::Release { .. }
            | Op::ReleaseAll
            | Op::Renew { .. }
            | Op::Annotate { .. }
            | Op::Tick => Ok(()),
        }
    }

    /// Returns whether the lock's current holder must be redacted from the outcome of `op`.
    pub(crate) fn hides_holder(&self, client: Option<&str>, op: &Op) -> bool {
        let key = match op {
            Op::Release { key, .. } | Op::Renew { key, .. } | Op::Annotate { key, .. } => key,
            Op::Component(ComponentOp::Offices(
                PromiseOp::Promote { by, .. }
                | PromiseOp::Extend { by, .. }
                | PromiseOp::Settle { by, .. },
            )) => &by.key,
            _ => return false,
        };
        !self.allows(client, Verb::Read, key.as_bytes())
    }

    /// Authorizes a query. Most list queries are always allowed, and [`Ledger::query_as`] filters
    /// their results instead.
    ///
    /// # Errors
    /// Same as [`RightsTable::require`].
    pub(crate) fn check_query(&self, client: Option<&str>, query: &Query) -> Result<()> {
        match query {
            Query::Lock(key) => self.require(client, Verb::Read, key.as_bytes()),
            Query::Grants(grants) => grants
                .iter()
                .try_for_each(|grant| self.require(client, Verb::Read, grant.key.as_bytes())),
            Query::Component(ComponentQuery::Schedules(
                OrchQuery::Schedule(id) | OrchQuery::History { schedule: id, .. },
            )) => self.require(client, Verb::Read, id.as_bytes()),
            Query::Component(ComponentQuery::Rights(_))
                if self.allows(client, Verb::Operate, ALL) =>
            {
                Ok(())
            }
            // The result contains the secret gossip keys, so `read` is not enough.
            Query::Component(ComponentQuery::Gossip(_)) => {
                self.require(client, Verb::Lock, GOSSIP_WATCHED)
            }
            Query::Component(ComponentQuery::Routes(RouteQuery::Revision)) => Ok(()),
            Query::Component(ComponentQuery::Routes(_)) => {
                self.require(client, Verb::Read, WATCHED)
            }
            Query::Component(ComponentQuery::Catalog(_)) => {
                self.require(client, Verb::Read, catalog::WATCHED)
            }
            Query::Component(ComponentQuery::Schedules(_) | ComponentQuery::Rights(_))
            | Query::Busiest { .. } => self.require(client, Verb::Read, ALL),
            Query::Locks { .. }
            | Query::Sessions
            | Query::Counts
            | Query::Held { .. }
            | Query::Component(
                ComponentQuery::Offices(_)
                | ComponentQuery::Claims(_)
                | ComponentQuery::History(_)
                | ComponentQuery::Gates(_),
            ) => Ok(()),
        }
    }

    /// Authorizes a watch on the keys that match `pattern`.
    ///
    /// # Errors
    /// Same as [`RightsTable::require`].
    pub(crate) fn check_watch(&self, client: Option<&str>, pattern: &KeyPattern) -> Result<()> {
        match pattern {
            // These keys expose only a revision number, so any known client may watch them.
            KeyPattern::Key(key)
                if [HISTORY_WATCHED, GATES_WATCHED, GOSSIP_WATCHED, WATCHED]
                    .contains(&key.as_bytes())
                    && self.knows(client) =>
            {
                Ok(())
            }
            KeyPattern::Key(key) => self.require(client, Verb::Read, key.as_bytes()),
            KeyPattern::Prefix(prefix) => self.require(client, Verb::Read, prefix),
        }
    }
}

impl Ledger {
    /// Executes a client's query. Lists contain only the items that the client may read, plus its
    /// own sessions.
    pub(crate) fn query_of(
        &self,
        rights: &RightsTable,
        client: Option<&str>,
        query: &Query,
    ) -> QueryResult {
        let sees = |name: &[u8]| rights.allows(client, Verb::Read, name);
        match query {
            // Filter before applying the limit, so that hidden items do not count against it.
            Query::Locks { prefix, after, limit } => {
                let readable = rights.readable(client, prefix).after(after.as_ref());
                QueryResult::Locks(self.locks_in(&readable, entries(*limit)))
            }
            Query::Component(ComponentQuery::Offices(OfficeQuery { prefix, limit })) => {
                let readable = rights.readable(client, prefix);
                let offices = lock(&self.common.components.offices);
                let infos = offices.infos(&readable, entries(*limit), self.clock_ms());
                QueryResult::Component(ComponentResult::Offices(infos))
            }
            Query::Component(ComponentQuery::Claims(ClaimQuery { prefix, limit })) => {
                let readable = rights.readable(client, prefix);
                let claims = lock(&self.common.components.claims);
                let infos = claims.infos(&readable, entries(*limit), self.clock_ms());
                QueryResult::Component(ComponentResult::Claims(infos))
            }
            Query::Sessions => {
                let sessions = &self.common.sessions;
                let visible = sessions.names().sessions(&rights.readable(client, ALL), client);
                QueryResult::Sessions(sessions.infos_of(visible, self.clock_ms()))
            }
            Query::Held { .. } => {
                let mut result = self.query(query);
                if let QueryResult::Held(grants) = &mut result {
                    grants.retain(|grant| sees(grant.key.as_bytes()));
                }
                result
            }
            Query::Component(ComponentQuery::History(_)) => {
                let mut result = self.query(query);
                if let QueryResult::Component(ComponentResult::History(page)) = &mut result {
                    page.entries.retain(|entry| sees(entry.event.name.as_bytes()));
                }
                result
            }
            Query::Component(ComponentQuery::Gates(_)) => {
                let mut result = self.query(query);
                match &mut result {
                    QueryResult::Component(ComponentResult::Gates(GateQueryResult::Offices(
                        offices,
                    ))) => offices.retain(|(office, _)| sees(office.as_bytes())),
                    QueryResult::Component(ComponentResult::Gates(GateQueryResult::Orders(
                        orders,
                    ))) => orders.retain(|order| sees(order.office.as_bytes())),
                    _ => {}
                }
                result
            }
            Query::Lock(_)
            | Query::Grants(_)
            | Query::Counts
            | Query::Component(_)
            | Query::Busiest { .. } => self.query(query),
        }
    }
}

/// Checks that the client keeps its `admin` permission under the new ACL. Otherwise a mistyped
/// name could lock out all operators.
///
/// # Errors
/// [`Status::InvalidArgument`].
fn check_change(client: Option<&str>, text: &str) -> Result<()> {
    if RightsTable::parse(text)?.allows(client, Verb::Operate, ALL) {
        return Ok(());
    }
    let who = client.unwrap_or("clients without a certificate");
    let why = format_args!("would remove your own `admin` permission; grant it to {who} on *");
    Err(Error::invalid("acl", why))
}

fn forbidden(client: Option<&str>, why: &str) -> Error {
    let who = client.map_or("a client without a certificate".to_owned(), |c| format!("client {c}"));
    Error::new(
        Status::Forbidden,
        format!("{who} {why}; an admin can change the ACL with `tenure acl --replace`"),
    )
}

/// Returns the schedule that an operation targets. Returns the empty name, which denotes all
/// schedules, for global operations and for those that only workers or the planner issue.
fn schedule(op: &OrchOp) -> &str {
    match op {
        OrchOp::Define { schedule, .. } => &schedule.id,
        OrchOp::Remove { schedule, .. } | OrchOp::Trigger { schedule, .. } => schedule,
        OrchOp::Pause { schedule, .. }
        | OrchOp::Unpause { schedule }
        | OrchOp::Reset { schedule } => schedule.as_deref().unwrap_or(""),
        _ => "",
    }
}
