//! Authorization: the permission that each operation and query requires. A permission applies to
//! *names*, such as lock keys and schedule IDs. Access to a feature such as the catalog or gossip
//! is controlled through a reserved name, the feature's `*_WATCH_KEY`.

use crate::base::escape::escape;
use crate::base::{Error, Key, Result, SessionId, Status};

use super::super::catalog::{self, CatalogOp, CatalogStep};
use super::super::command::{Op, Request};
use super::super::components::{ComponentOp, ComponentQuery};
use super::super::gates::{GateOp, GateQuery};
use super::super::gossip::{GOSSIP_WATCH_KEY, GossipOp};
use super::super::history::HISTORY_WATCH_KEY;
use super::super::issued_leases::IssuedLeaseOp;
use super::super::reads::Query;
use super::super::schedules::{DRIVER_KEY, OrchOp, OrchQuery, SCHEDULES_WATCH_KEY};
use super::super::state::Ledger;
use super::super::view::KeyPattern;
use super::op::AclOp;
use super::table::{AclTable, Permission};
use crate::ledger::replication::{REPLICATION_WATCH_KEY, is_shard_host_lock};

/// The empty prefix, which denotes all names.
pub(super) const ALL: &[u8] = b"";

/// The sender of a request, and the member's copy of the ledger.
#[derive(Clone, Copy)]
pub(super) struct RequestSender<'a> {
    pub(super) ledger: &'a Ledger,
    pub(super) client: Option<&'a str>,
    pub(super) session: SessionId,
}

impl AclTable {
    /// Checks that a client has `permission` on `name`. An empty name requires the permission
    /// on all names.
    ///
    /// # Errors
    /// [`Status::Forbidden`], identifying the client, the permission and the name.
    pub(crate) fn require(
        &self,
        client: Option<&str>,
        permission: Permission,
        name: &[u8],
    ) -> Result<()> {
        if self.allows(client, permission, name)
            || permission == Permission::Read && self.is_own_balancer_key(client, name)
        {
            return Ok(());
        }
        Err(missing_permission(client, permission, name))
    }

    /// Authorizes a request. The caller must check that the client owns the request's session.
    ///
    /// # Errors
    /// Same as [`AclTable::require`].
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn check_request(
        &self,
        ledger: &Ledger,
        client: Option<&str>,
        request: &Request,
    ) -> Result<()> {
        let sender = RequestSender { ledger, client, session: request.session };
        let require_lock = |key: &Key| {
            if key.is_reserved() && is_shard_host_lock(key) && !self.allows_all() {
                return self.check_server_lock(sender, key);
            }
            if key.as_bytes() == DRIVER_KEY {
                return self.require(client, Permission::Schedule, ALL);
            }
            self.require(client, Permission::Lock, key.as_bytes())
        };
        if let Op::Component(ComponentOp::Acl(AclOp::Set(text))) = &request.op {
            self.require(client, Permission::Admin, ALL)?;
            ledger.acl().check_replacement(text)?;
            return check_no_lockout(client, text);
        }
        match &request.op {
            // A client must not choose its own name, permissions or quota.
            Op::Client(_) => Err(Error::invalid(
                "operation",
                "a client cannot set its own name, permissions or quota; only a member can",
            )),
            Op::Component(ComponentOp::Acl(AclOp::SetDefault(_))) => {
                Err(Error::invalid("operation", "only a member can record its `acl_file`"))
            }
            Op::OpenSession { .. } | Op::TakeOver { .. } | Op::Tick => self.require_any(client),
            Op::Acquire { key, .. } | Op::HandOver { key, .. } => require_lock(key),
            Op::AcquireAll { keys, .. } => {
                keys.iter().try_for_each(require_lock)?;
                self.require_any(client)
            }
            Op::Component(ComponentOp::IssuedLeases(
                IssuedLeaseOp::Promote { lease_key, .. }
                | IssuedLeaseOp::Extend { lease_key, .. }
                | IssuedLeaseOp::Acknowledge { lease_key, .. },
            )) => require_lock(lease_key),
            Op::ForceRelease { key, .. }
            | Op::Revoke { key, .. }
            | Op::ForceReleaseUpTo { key, .. }
            | Op::RevokeUpTo { key, .. } => {
                self.require(client, Permission::Revoke, key.as_bytes())
            }
            Op::Component(ComponentOp::Schedules(op)) => self.check_orchestrator_op(sender, op),
            Op::Component(ComponentOp::Acl(_))
            | Op::EndSessions { .. }
            | Op::EndSessionsUpTo { .. } => self.require(client, Permission::Admin, ALL),
            Op::Component(ComponentOp::Replication(op)) => self.check_route_op(sender, op),
            Op::Component(ComponentOp::Claims(op)) => require_lock(op.job()),
            Op::Component(ComponentOp::Gossip(op)) => match op {
                GossipOp::Join { .. } => self.require(client, Permission::Lock, GOSSIP_WATCH_KEY),
                GossipOp::Keys(_) => self.require(client, Permission::Admin, ALL),
            },
            Op::Audited(_) | Op::Component(ComponentOp::History(_)) => Err(Error::invalid(
                "operation",
                "only a member can record a command in the history",
            )),
            Op::Component(ComponentOp::Gates(op)) => match op {
                GateOp::Campaign { lease_key, .. }
                | GateOp::Deregister { lease_key }
                | GateOp::SetRecord { lease_key, .. } => require_lock(lease_key),
            },
            Op::Component(ComponentOp::Catalog(op)) => match op {
                CatalogOp::Open { .. } | CatalogOp::Close { .. } => {
                    self.require(client, Permission::Lock, catalog::CATALOG_WATCH_KEY)
                }
                // The ledger ignores the report unless the session is a catalog host.
                CatalogOp::Report { .. } => self.unless_own(sender, || {
                    self.require(client, Permission::Lock, catalog::CATALOG_WATCH_KEY)
                }),
                CatalogOp::Commit { .. } => self.check_catalog_change(client, &request.op),
            },
            // A session can be closed only once, and opening it required a permission.
            Op::CloseSession if request.session != SessionId::default() => Ok(()),
            Op::RenewSession | Op::CloseSession | Op::ReleaseAll => {
                self.unless_own(sender, || self.require_any(client))
            }
            Op::Cancel { keys, .. } => self.unless_own(sender, || {
                keys.iter().try_for_each(require_lock)?;
                self.require_any(client)
            }),
            Op::Release { key, .. } | Op::Renew { key, .. } | Op::Annotate { key, .. } => {
                self.unless_own(sender, || require_lock(key))
            }
        }
    }

    /// Authorizes a request again, in the form in which a member has proposed it. Replaces the
    /// [`super::Caller`] that the member has derived from its own ACL.
    ///
    /// # Errors
    /// Same as [`AclTable::require`].
    pub(crate) fn authorize_proposal(
        &self,
        ledger: &Ledger,
        client: Option<&str>,
        proposal: Request,
    ) -> Result<Request> {
        match proposal.op {
            Op::Audited(audited) => {
                let request = Request { op: audited.to_op(), ..proposal };
                let request = self.authorize_proposal(ledger, client, request)?;
                Ok(request.audited(|| audited.source).unwrap_or(request))
            }
            Op::Client(wrapped) => {
                let request = Request { op: Op::Component(wrapped.op), ..proposal };
                self.authorize_proposal(ledger, client, request)
            }
            // A member sends this in a client's turn, and never accepts it from a client. The empty
            // text is a part of the client's command that removes the ACL.
            Op::Component(ComponentOp::Acl(AclOp::SetDefault(ref text))) => {
                if text.is_empty() {
                    self.require(client, Permission::Admin, ALL)?;
                }
                Ok(proposal)
            }
            _ => {
                self.check_request(ledger, client, &proposal)?;
                let caller = self.caller(client, &proposal.op);
                Ok(proposal.with_caller(caller))
            }
        }
    }

    /// Authorizes an operation that affects only what the sender's session already has. `check` is
    /// waived, so that a client that has lost a permission can finish its work. For a client that
    /// has lost all permissions, that ends with its last lock.
    pub(super) fn unless_own(
        &self,
        RequestSender { ledger, client, session }: RequestSender<'_>,
        check: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let has_records = |name| ledger.sessions.names.counts(name).records > 0;
        let has_locks = || ledger.sessions.name_of(session).is_some_and(has_records);
        if session != SessionId::default() && (self.has_any_permission(client) || has_locks()) {
            return Ok(());
        }
        check()
    }

    /// Authorizes a [`CatalogOp::Commit`].
    ///
    /// # Errors
    /// Same as [`AclTable::require`]; [`Status::InvalidArgument`] for any other operation.
    pub(crate) fn check_catalog_change(&self, client: Option<&str>, op: &Op) -> Result<()> {
        self.require_any(client)?;
        let Op::Component(ComponentOp::Catalog(CatalogOp::Commit { steps, .. })) = op else {
            return Err(Error::invalid("operation", "is not a catalog change"));
        };
        steps.iter().try_for_each(|step| self.check_catalog_step(client, step))
    }

    fn require_any(&self, client: Option<&str>) -> Result<()> {
        if self.has_any_permission(client) {
            return Ok(());
        }
        Err(forbidden(client, "has no permissions in this cluster"))
    }

    fn check_orchestrator_op(&self, sender: RequestSender<'_>, op: &OrchOp) -> Result<()> {
        let client = sender.client;
        match op {
            // The ledger limits a worker to the schedules of its prefixes.
            OrchOp::Join { .. } | OrchOp::Time { .. } => {
                match self.prefixes(client, Permission::Schedule).next() {
                    Some(_) => Ok(()),
                    None => Err(forbidden(client, "lacks the `schedule` permission on any name")),
                }
            }
            OrchOp::Leave => self.unless_own(sender, || self.require_any(client)),
            // The ledger checks that the attempt is the client's own.
            OrchOp::Renew { .. }
            | OrchOp::FinishTask { .. }
            | OrchOp::Checkpoint { .. }
            | OrchOp::Finish { .. } => self.require_any(client),
            OrchOp::Cancel { run, .. } => {
                let may_cancel = sender.ledger.with_orchestrator(|state| {
                    state.run(*run).is_some_and(|run| {
                        self.allows(client, Permission::Schedule, run.schedule.as_bytes())
                    })
                });
                if may_cancel { Ok(()) } else { self.check_schedule_op(client, op) }
            }
            _ => self.check_schedule_op(client, op),
        }
    }

    fn check_schedule_op(&self, client: Option<&str>, op: &OrchOp) -> Result<()> {
        let require = |name: &str| self.require(client, Permission::Schedule, name.as_bytes());
        schedule_names(op).into_iter().try_for_each(require)
    }

    /// Checks the client's permission on the names in one step (create, alter or drop) of a catalog
    /// change. A step can also affect objects that it does not name, such as the children of a
    /// dropped object. The catalog checks those objects when it applies the step.
    fn check_catalog_step(&self, client: Option<&str>, step: &CatalogStep) -> Result<()> {
        if let CatalogStep::Schedule { op, .. } = step {
            return self.check_schedule_op(client, op);
        }
        step.names().try_for_each(|name| self.require(client, Permission::Ddl, name.as_bytes()))
    }

    /// Returns whether the lock's current holder must be redacted from the outcome of `op`.
    pub(crate) fn hides_holder(&self, client: Option<&str>, op: &Op) -> bool {
        let key = match op {
            Op::Release { key, .. } | Op::Renew { key, .. } | Op::Annotate { key, .. } => key,
            Op::Component(op) => match op.required_lock() {
                Some(required) => &required.key,
                None => return false,
            },
            _ => return false,
        };
        !self.allows(client, Permission::Read, key.as_bytes())
    }

    /// Authorizes a query. Most list queries are always allowed, and [`super::filter`] filters
    /// their results instead.
    ///
    /// # Errors
    /// Same as [`AclTable::require`].
    pub(crate) fn check_query(&self, client: Option<&str>, query: &Query) -> Result<()> {
        match query {
            Query::Lock(key) | Query::Holder(key) => {
                self.require(client, Permission::Read, key.as_bytes())
            }
            Query::Grants(grants) => grants
                .iter()
                .try_for_each(|grant| self.require(client, Permission::Read, grant.key.as_bytes())),
            Query::Waits(waits) => waits
                .iter()
                .try_for_each(|wait| self.require(client, Permission::Read, wait.key.as_bytes())),
            Query::Component(ComponentQuery::Schedules(
                OrchQuery::Schedule(id)
                | OrchQuery::Unschedulable(id)
                | OrchQuery::History { schedule: id, .. },
            )) => self.require(client, Permission::Read, id.as_bytes()),
            Query::Component(ComponentQuery::Acl(_))
                if self.allows(client, Permission::Admin, ALL) =>
            {
                Ok(())
            }
            // The result contains the secret gossip keys, so `read` is not enough.
            Query::Component(ComponentQuery::Gossip(_)) => {
                self.require(client, Permission::Lock, GOSSIP_WATCH_KEY)
            }
            Query::Component(ComponentQuery::Replication(query)) => {
                self.check_route_query(client, query)
            }
            Query::Component(ComponentQuery::Gates(GateQuery::Record(lease_key))) => {
                self.require(client, Permission::Read, lease_key.as_bytes())
            }
            Query::Component(ComponentQuery::Catalog(_)) => {
                self.require(client, Permission::Read, catalog::CATALOG_WATCH_KEY)
            }
            Query::Component(ComponentQuery::Schedules(_) | ComponentQuery::Acl(_))
            | Query::Busiest { .. } => self.require(client, Permission::Read, ALL),
            Query::Locks { .. }
            | Query::Sessions { .. }
            | Query::Counts
            | Query::LastIssued
            | Query::Held { .. }
            | Query::Component(
                ComponentQuery::IssuedLeases(_)
                | ComponentQuery::Claims(_)
                | ComponentQuery::History(_)
                | ComponentQuery::Gates(_),
            ) => Ok(()),
        }
    }

    /// Authorizes a watch on the keys that match `pattern`.
    ///
    /// # Errors
    /// Same as [`AclTable::require`].
    pub(crate) fn check_watch(&self, client: Option<&str>, pattern: &KeyPattern) -> Result<()> {
        match pattern {
            // These keys expose only a revision number, so any client that has some permission may
            // watch them.
            KeyPattern::Key(key)
                if ([HISTORY_WATCH_KEY, GOSSIP_WATCH_KEY, REPLICATION_WATCH_KEY]
                    .contains(&key.as_bytes())
                    || key.as_bytes().starts_with(SCHEDULES_WATCH_KEY))
                    && self.has_any_permission(client) =>
            {
                Ok(())
            }
            KeyPattern::Key(key) if key.as_bytes().starts_with(REPLICATION_WATCH_KEY) => {
                self.check_scope_watch(client, key)
            }
            KeyPattern::Key(key) => self.require(client, Permission::Read, key.as_bytes()),
            KeyPattern::Prefix(prefix) if self.may_read_prefix(client, prefix) => Ok(()),
            KeyPattern::Prefix(prefix) => Err(missing_permission(client, Permission::Read, prefix)),
        }
    }
}

/// Checks that the client who sets a new ACL keeps its `admin` permission under that ACL. Otherwise
/// a mistyped name could lock out all operators.
///
/// # Errors
/// [`Status::InvalidArgument`].
fn check_no_lockout(client: Option<&str>, text: &str) -> Result<()> {
    if AclTable::parse(text)?.allows(client, Permission::Admin, ALL) {
        return Ok(());
    }
    let subject = client.unwrap_or("clients without a certificate");
    let reason =
        format_args!("would remove your own `admin` permission; grant it to {subject} on *");
    Err(Error::invalid("acl", reason))
}

/// Returns the error for a client that lacks `permission` on `name`.
pub(super) fn missing_permission(
    client: Option<&str>,
    permission: Permission,
    name: &[u8],
) -> Error {
    let scope = match name {
        _ if permission == Permission::Admin => String::new(),
        ALL => " on all names".to_owned(),
        name => format!(" on \"{}\"", escape(name)),
    };
    forbidden(client, &format!("lacks the `{}` permission{scope}", permission.as_str()))
}

pub(super) fn forbidden(client: Option<&str>, reason: &str) -> Error {
    let subject =
        client.map_or("a client without a certificate".to_owned(), |c| format!("client {c}"));
    Error::new(
        Status::Forbidden,
        format!("{subject} {reason}; an admin can change the ACL with `tenure acl set FILE`"),
    )
}

/// Returns the names on which an orchestrator operation requires the `schedule` permission.
fn schedule_names(op: &OrchOp) -> Vec<&str> {
    match op {
        // This schedule's runs take units that other schedules may need, so the client also needs
        // the `schedule` permission on the name of each budget that this schedule uses.
        OrchOp::Define { schedule, .. } => {
            [&schedule.id].into_iter().chain(schedule.budgets.keys()).map(String::as_str).collect()
        }
        OrchOp::Remove { schedule, .. }
        | OrchOp::Trigger { schedule, .. }
        | OrchOp::ListTargets { schedule, .. }
        | OrchOp::FailListing { schedule, .. } => vec![schedule],
        OrchOp::Pause { schedule, .. }
        | OrchOp::Unpause { schedule }
        | OrchOp::Reset { schedule } => vec![schedule.as_deref().unwrap_or("")],
        // These operations can affect any schedule. `check_orchestrator_op` has the exceptions.
        OrchOp::Join { .. }
        | OrchOp::Leave
        | OrchOp::Claim(_)
        | OrchOp::Skip { .. }
        | OrchOp::RequestTargets { .. }
        | OrchOp::Assign { .. }
        | OrchOp::Renew { .. }
        | OrchOp::FinishTask { .. }
        | OrchOp::Checkpoint { .. }
        | OrchOp::Finish { .. }
        | OrchOp::Cancel { .. }
        | OrchOp::Budget { .. }
        | OrchOp::Time { .. } => vec![""],
    }
}
