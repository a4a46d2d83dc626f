//! Admission control for a member's clients: checks permissions and quotas before an operation is
//! appended to the log.
//!
//! A request's *demand* is the amount of quota that it would use once applied. The ledger's usage
//! counts cover only applied requests. The member therefore also tracks the demand of the requests
//! it has admitted but not yet applied, so that a client cannot exceed its quota by pipelining
//! requests to this member.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use crate::base::sync::lock;
use crate::base::{Error, Result, Status};
use crate::ledger::{AclTable, Demand, Ledger, Op, Outcome, Request};
use crate::net::{Connection, ConnectionRejection, ConnectionRejectionReason, Party};

#[derive(Debug, Default)]
struct ClientLoad {
    connections: usize,
    /// Demand of admitted requests that have not been applied yet.
    pending: Demand,
}

#[derive(Debug, Default)]
struct ClientLoads {
    /// Total pending demand of all clients.
    pending: Demand,
    /// Keyed by the name in the client's certificate.
    by_client: HashMap<String, ClientLoad>,
}

/// Enforces permissions and quotas on one member.
#[derive(Debug)]
pub(super) struct ClientAccess {
    /// This member's configured ACL. Applies until the cluster defines permissions.
    configured: Arc<AclTable>,
    /// Connection limit of the member, across all clients.
    connections_max: usize,
    loads: Arc<Mutex<ClientLoads>>,
}

/// Quota reservation of an admitted request. Released on drop.
struct AdmittedDemand {
    loads: Arc<Mutex<ClientLoads>>,
    client: Option<String>,
    demand: Demand,
}

impl Drop for AdmittedDemand {
    fn drop(&mut self) {
        let mut loads = lock(&self.loads);
        loads.pending -= self.demand;
        let Some(client) = &self.client else { return };
        if let Some(load) = loads.by_client.get_mut(client) {
            load.pending -= self.demand;
            if load.connections == 0 && load.pending.is_none() {
                loads.by_client.remove(client);
            }
        }
    }
}

/// Must be kept alive until the request is applied or fails, because it holds the reservation.
pub(super) struct AdmittedRequest {
    _demand: Option<AdmittedDemand>,
    /// Whether the client lacks permission to see the holder of the requested lock.
    hides_holder: bool,
}

impl AdmittedRequest {
    /// Redacts the parts of an outcome that the client may not see.
    pub fn redact(&self, outcome: Outcome) -> Outcome {
        if self.hides_holder { outcome.without_holder() } else { outcome }
    }
}

/// Returns the name in a client's certificate, or `None` if the client presented no certificate.
pub(super) fn certified_name(connection: &Connection) -> Option<&str> {
    let remote = connection.remote();
    match (&remote.certificate, &remote.hello.party) {
        (Some(_), Party::Client(name)) => Some(name),
        _ => None,
    }
}

impl ClientAccess {
    pub fn new(configured: Arc<AclTable>, connections_max: usize) -> ClientAccess {
        ClientAccess { configured, connections_max, loads: Arc::default() }
    }

    /// Returns the effective ACL. Normally this is the cluster's ACL. If the cluster defines no
    /// permissions, this member's configured permissions apply, together with the cluster's quotas.
    pub fn effective_acl(&self, ledger: &Ledger) -> Arc<AclTable> {
        let cluster = ledger.acl();
        if !cluster.allows_all() || self.configured.is_empty() {
            return cluster;
        }
        if cluster.is_empty() {
            return self.configured.clone();
        }
        Arc::new(self.configured.with_quotas_of(&cluster))
    }

    /// Checks a client's request against its permissions and quota, counting pending requests.
    /// Session secrets in the request must already have been converted by
    /// `client_sessions::hash_secrets`.
    ///
    /// # Errors
    /// [`Status::Forbidden`] if a permission is missing, [`Status::Limit`] if a quota is exceeded,
    /// and [`Status::InvalidArgument`] if the session name differs from the certificate name.
    pub fn admit(
        &self,
        ledger: &Ledger,
        client: Option<&str>,
        request: &Request,
    ) -> Result<AdmittedRequest> {
        let acl = self.effective_acl(ledger);
        acl.check_request(client, request)?;
        if let (Some(client), Op::OpenSession { name, .. } | Op::TakeOver { name, .. }) =
            (client, &request.op)
            && name != client
        {
            // Usage is accounted by session name, so another name would bypass the quota.
            let reason = format_args!(
                "{name:?} does not match the client certificate, which is for {client}"
            );
            return Err(Error::invalid("name", reason));
        }
        let hides_holder = acl.hides_holder(client, &request.op);
        let demand = Demand::of(request);
        // A retry of an applied request consumes no additional quota.
        if demand.is_none() || ledger.is_retry(request) {
            return Ok(AdmittedRequest { _demand: None, hides_holder });
        }
        let mut loads = lock(&self.loads);
        let own = client.and_then(|name| loads.by_client.get(name)).map(|load| load.pending);
        acl.check_quota(ledger, client, (loads.pending, own.unwrap_or_default()), demand)?;
        loads.pending += demand;
        if let Some(client) = client {
            loads.by_client.entry(client.to_owned()).or_default().pending += demand;
        }
        let (loads, client) = (self.loads.clone(), client.map(str::to_owned));
        let demand = Some(AdmittedDemand { loads, client, demand });
        Ok(AdmittedRequest { _demand: demand, hides_holder })
    }

    /// Checks that a client may open another connection.
    ///
    /// # Errors
    /// A rejection if the client has reached its connection quota.
    pub fn admit_connection(
        &self,
        acl: &AclTable,
        client: &str,
    ) -> std::result::Result<(), ConnectionRejection> {
        let quota = (self.connections_max.saturating_mul(acl.quota(client) as usize) / 100).max(1);
        let open = lock(&self.loads).by_client.get(client).map_or(0, |load| load.connections);
        if open < quota {
            return Ok(());
        }
        Err(ConnectionRejection::new(
            ConnectionRejectionReason::Busy,
            format!("client {client} has reached its quota of {open} connections to this member"),
        ))
    }

    /// Charges a new connection to its client's quota.
    pub fn opened(&self, connection: &Connection) {
        if let Some(client) = certified_name(connection) {
            lock(&self.loads).by_client.entry(client.to_owned()).or_default().connections += 1;
        }
    }

    /// Returns a closed connection to its client's quota.
    pub fn closed(&self, connection: &Connection) {
        let Some(client) = certified_name(connection) else { return };
        let mut loads = lock(&self.loads);
        if let Some(load) = loads.by_client.get_mut(client) {
            load.connections = load.connections.saturating_sub(1);
            if load.connections == 0 && load.pending.is_none() {
                loads.by_client.remove(client);
            }
        }
    }
}

/// Returns whether an error means that a client's quota, or the capacity available to all clients,
/// is exhausted.
pub(super) fn is_over_quota(error: &Error) -> bool {
    error.status() == Status::Limit
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use super::*;
    use crate::base::{Key, SessionId};
    use crate::ledger::{AclOp, ComponentOp, LogEntry, LogId, Params, Permission, Spec, Stamp};

    fn apply(ledger: &mut Ledger, request: Request) -> Outcome {
        let log_id = LogId { term: 1, index: ledger.applied().index + 1 };
        let entry = LogEntry { stamp: Stamp::default(), ops: vec![request] };
        let mut outcomes = Vec::new();
        ledger.apply(log_id, &entry, &mut outcomes, &mut Vec::new());
        outcomes[0]
    }

    fn set_acl(ledger: &mut Ledger, text: &str) {
        let op = Op::Component(ComponentOp::Acl(AclOp::Set(text.into())));
        apply(ledger, Request { session: SessionId(0), seq: 0, op });
    }

    #[test]
    fn quota_only_cluster_acl_keeps_configured_permissions() {
        let configured = AclTable::parse("ops * admin\nops quota 30%").unwrap();
        let access = ClientAccess::new(Arc::new(configured), 100);
        let mut ledger = Ledger::new(Params::default());
        set_acl(&mut ledger, "ops quota 20%");
        let acl = access.effective_acl(&ledger);
        assert!(!acl.allows(Some("web"), Permission::Lock, b"x"), "the configured ACL must apply");
        assert_eq!(acl.quota("ops"), 20);
        set_acl(&mut ledger, "web * admin");
        assert!(!access.effective_acl(&ledger).allows(Some("ops"), Permission::Admin, b""));
    }

    #[test]
    fn pending_request_counts_once_against_quota() {
        let access = ClientAccess::new(Arc::default(), 100);
        let mut ledger = Ledger::new(Params { max_locks: 20, ..Params::default() });
        let open = Op::OpenSession { secret: 1, name: "web".into(), ttl_ms: 600_000 };
        let opened = apply(&mut ledger, Request { session: SessionId(0), seq: 0, op: open });
        let Outcome::Session { id: session, .. } = opened else { panic!("{opened:?}") };
        let acquire = |seq: u64| {
            let key = Key::new(seq.to_string().as_bytes()).unwrap();
            let op = Op::Acquire { key, spec: Spec::default(), wait_ms: None, req: seq };
            Request { session, seq, op }
        };
        let admit = |ledger: &Ledger, seq| access.admit(ledger, Some("web"), &acquire(seq));

        // Two locks are 10 % of 20.
        let pending = [admit(&ledger, 1).unwrap(), admit(&ledger, 2).unwrap()];
        assert!(admit(&ledger, 3).is_err_and(|e| is_over_quota(&e)), "two are pending");
        drop(pending);
        drop(admit(&ledger, 3).unwrap());

        apply(&mut ledger, acquire(1));
        apply(&mut ledger, acquire(2));
        assert!(admit(&ledger, 3).is_err_and(|e| is_over_quota(&e)));
        admit(&ledger, 2).unwrap();
    }
}
