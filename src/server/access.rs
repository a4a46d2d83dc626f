//! Admission control for a member's clients: checks permissions and quotas before an operation is
//! appended to the log.
//!
//! A *quota* is the percentage of a cluster or member limit that one client may use. A request's
//! *demand* is the amount of quota that it would use once applied. The ledger's usage counts cover
//! only applied requests. The member therefore also tracks the demand of the requests it has
//! admitted but not yet applied, so that a client cannot exceed its quota by pipelining requests to
//! this member.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use tokio::sync::Semaphore;

use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Clock, Error, Key, Result};
use crate::consensus::QueueBounds;
use crate::ledger::replication::GroupId;
use crate::ledger::{
    AclOp, AclTable, Caller, ClaimOp, ClientOp, CommandSource, ComponentOp, Demand, Ledger, Op,
    Outcome, Rejection, Request, check_quota_of, check_tick, quota_of,
};
use crate::net::{Connection, ConnectionRejection, ConnectionRejectionReason, Party};

/// Maximum number of concurrent client RPCs. Each RPC occupies one of the runtime's blocking
/// threads. The limit leaves threads for RPCs from other members.
pub(super) const CALLS_MAX: usize = 128;

/// What one client is using on this member.
#[derive(Debug, Default)]
struct ClientLoad {
    connections: usize,
    /// Number of admitted requests that have not been applied yet.
    requests: u64,
    /// Encoded size of those requests.
    bytes: u64,
    /// Demand of those requests.
    pending: Demand,
    /// For each lock, how many of those requests may join the lock's wait queue.
    waiters: HashMap<Key, u64>,
    /// The client's quota in percent, and the semaphore that limits the client's concurrent RPCs to
    /// that percentage of `CALLS_MAX`.
    calls: Option<(u32, Arc<Semaphore>)>,
}

impl ClientLoad {
    fn add(&mut self, cost: &RequestCost) {
        self.requests += 1;
        self.bytes += cost.bytes;
        self.pending += cost.demand;
        for key in &cost.queues {
            *self.waiters.entry(key.clone()).or_default() += 1;
        }
    }

    fn subtract(&mut self, cost: &RequestCost) {
        self.requests -= 1;
        self.bytes -= cost.bytes;
        self.pending -= cost.demand;
        for key in &cost.queues {
            match self.waiters.get_mut(key) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = self.waiters.remove(key),
            }
        }
    }

    /// Checks that one more request fits within the client's quota of the *backlog*. The backlog is
    /// the queue in which operations wait to be appended to the log.
    fn check_backlog(&self, client: (&str, u32), op: &Op, bytes: u64) -> Result<()> {
        let bounds = QueueBounds::default().for_op(op);
        check_quota_of(("requests in flight", bounds.ops as u64), client, self.requests, 1)?;
        // If the client has no request in flight, admit this request even if its size exceeds the
        // quota.
        let bytes = if self.requests == 0 { 0 } else { bytes };
        check_quota_of(("bytes in flight", bounds.bytes as u64), client, self.bytes, bytes)
    }
}

#[derive(Debug, Default)]
struct ClientLoads {
    /// Total pending demand of all clients.
    pending: Demand,
    /// Keyed by the name in the client's certificate.
    by_client: HashMap<String, ClientLoad>,
}

impl ClientLoads {
    /// Lowers a client's load, and removes the client once it is idle.
    fn release(&mut self, client: &str, release: impl FnOnce(&mut ClientLoad)) {
        let Some(load) = self.by_client.get_mut(client) else { return };
        release(load);
        if load.connections == 0 && load.requests == 0 {
            self.by_client.remove(client);
        }
    }
}

/// A value that is computed again only when the ledger has replaced the ACL that it depends on.
#[derive(Default)]
struct AclCache<T>(Mutex<Option<(Arc<AclTable>, T)>>);

impl<T: Clone> AclCache<T> {
    fn get(&self, acl: &Arc<AclTable>, compute: impl FnOnce() -> T) -> T {
        let mut cached = lock(&self.0);
        cached.take_if(|(source, _)| !Arc::ptr_eq(source, acl));
        cached.get_or_insert_with(|| (acl.clone(), compute())).1.clone()
    }
}

/// Enforces permissions and quotas on one member.
pub(crate) struct ClientAccess {
    /// This member's configured ACL. Applies until the cluster defines permissions.
    configured: Arc<AclTable>,
    /// `configured` with the cluster's quotas.
    combined: AclCache<Arc<AclTable>>,
    /// Whether the ledger's default ACL is `configured`.
    is_recorded: AclCache<bool>,
    /// The group after which [`ClientAccess::review_acl_file`] continues; `None` once it is done.
    file_review: Mutex<Option<GroupId>>,
    /// Connection limit of the member, across all clients.
    connections_max: usize,
    clock: Arc<dyn Clock>,
    loads: Arc<Mutex<ClientLoads>>,
}

/// The quota that a request uses until the request is applied.
struct RequestCost {
    bytes: u64,
    demand: Demand,
    /// The locks whose wait queues the request may join.
    queues: Vec<Key>,
}

impl RequestCost {
    fn of(ledger: &Ledger, request: &Request) -> RequestCost {
        let (bytes, demand) = (request.encoded_len() as u64, Demand::of(request));
        // A retry of an applied request consumes no additional quota.
        if demand.is_none() || ledger.is_retry(request) {
            return RequestCost { bytes, demand: Demand::default(), queues: Vec::new() };
        }
        let queues = match &request.op {
            Op::Acquire { key, wait_ms: Some(1..), .. } => vec![key.clone()],
            Op::AcquireAll { keys, wait_ms: Some(1..), .. } => keys.clone(),
            _ => Vec::new(),
        };
        RequestCost { bytes, demand, queues }
    }
}

/// Quota reservation of an admitted request. Released on drop.
struct Reservation {
    loads: Arc<Mutex<ClientLoads>>,
    client: Option<String>,
    cost: RequestCost,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut loads = lock(&self.loads);
        loads.pending -= self.cost.demand;
        if let Some(client) = &self.client {
            loads.release(client, |load| load.subtract(&self.cost));
        }
    }
}

/// A request that has passed admission. Keep this value alive until the request is applied or
/// fails, because it holds the quota reservation.
pub(crate) struct AdmittedRequest {
    _reservation: Option<Reservation>,
    /// The limits that the ledger enforces when it applies the request.
    caller: Option<Caller>,
    /// Whether the client lacks permission to see the holder of the requested lock.
    hides_holder: bool,
}

impl AdmittedRequest {
    /// Returns the request to propose on the client's behalf.
    pub fn proposal(&self, request: Request) -> Request {
        let op = match (request.op, &self.caller) {
            (Op::Component(op), Some(caller)) => {
                Op::Client(Box::new(ClientOp { caller: caller.clone(), op }))
            }
            (op, _) => op,
        };
        Request { op, ..request }
    }

    /// Converts an outcome to the client's result, without the parts that the client may not see.
    ///
    /// # Errors
    /// [`crate::base::Status::Limit`] if the ledger found the client over its quota.
    pub fn result(&self, outcome: Outcome) -> Result<Outcome> {
        match (outcome, &self.caller) {
            (Outcome::Rejected(Rejection::Quota { resource, used }), Some(caller)) => {
                Err(caller.quota_error(resource, used))
            }
            _ if self.hides_holder => Ok(outcome.without_holder()),
            _ => Ok(outcome),
        }
    }
}

/// Why a request was not admitted.
#[derive(Debug)]
pub(crate) enum Denial {
    /// A quota is exhausted according to this member's copy of the ledger, which may be stale.
    OverQuota(Error),
    /// Any other reason.
    Rejected(Error),
}

impl From<Denial> for Error {
    fn from((Denial::OverQuota(error) | Denial::Rejected(error)): Denial) -> Error {
        error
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

/// Returns the source under which the history records a client's commands.
pub(super) fn command_source(connection: &Connection) -> CommandSource {
    let remote = connection.remote();
    let (Party::Node(name) | Party::Client(name)) = &remote.hello.party;
    CommandSource {
        name: name.clone(),
        is_verified: remote.certificate.is_some(),
        address: Some(remote.address.clone()),
    }
}

impl ClientAccess {
    pub fn new(
        configured: Arc<AclTable>,
        connections_max: usize,
        clock: Arc<dyn Clock>,
    ) -> ClientAccess {
        ClientAccess {
            configured,
            combined: AclCache::default(),
            is_recorded: AclCache::default(),
            file_review: Mutex::new(Some(GroupId::default())),
            connections_max,
            clock,
            loads: Arc::default(),
        }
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
        self.combined.get(&cluster, || Arc::new(self.configured.with_quotas_of(&cluster)))
    }

    /// Returns the permissions that would apply if `text` became the cluster's ACL.
    pub fn permissions_under(&self, text: &str) -> Result<Arc<AclTable>> {
        let new = AclTable::parse(text)?;
        Ok(if new.allows_all() { self.configured.clone() } else { Arc::new(new) })
    }

    /// Logs an error if `acl_file` excludes servers that a group needs. Each call checks one page
    /// of groups, until all have been checked once. The file still applies, because ignoring it
    /// would grant permissions that it revokes.
    pub fn review_acl_file(&self, ledger: &Ledger) {
        let mut cursor = lock(&self.file_review);
        if let Some(after) = cursor.take()
            && !self.configured.allows_all()
            && ledger.acl().allows_all()
        {
            match self.configured.check_keeps_groups(ledger, after) {
                Ok(next) => *cursor = next,
                Err(error) => tracing::error!(
                    "correct acl_file, or override it with `tenure acl set FILE`: {}",
                    error.message()
                ),
            }
        }
    }

    /// Returns the operation that records this member's configured ACL, if the ledger needs it.
    /// Members' files differ during a rolling change, so only the leader replaces a recorded one.
    pub fn default_acl_update(
        &self,
        recorded: Option<&Arc<AclTable>>,
        is_leader: impl FnOnce() -> bool,
    ) -> Option<AclOp> {
        let text = self.configured.text();
        let is_due = match recorded {
            None => !text.is_empty(),
            Some(acl) => !self.is_recorded.get(acl, || acl.text() == text) && is_leader(),
        };
        is_due.then(|| AclOp::SetDefault(text.to_owned()))
    }

    /// Checks a client's request against its permissions and quota, counting pending requests.
    /// Session secrets in the request must already have been converted by
    /// `client_sessions::hash_secrets`.
    ///
    /// # Errors
    /// A denial if a permission is missing, a quota is exceeded, the session name differs from the
    /// certificate name, or the request claims a job's tick that is too far in the future.
    pub fn admit(
        &self,
        ledger: &Ledger,
        client: Option<&str>,
        request: &Request,
    ) -> std::result::Result<AdmittedRequest, Denial> {
        let acl = self.effective_acl(ledger);
        acl.check_request(ledger, client, request).map_err(Denial::Rejected)?;
        check_session_name(client, &request.op).map_err(Denial::Rejected)?;
        self.check_claim(&request.op).map_err(Denial::Rejected)?;
        let is_free = client.is_none() && Demand::of(request).is_none();
        let reservation = (!is_free).then(|| self.reserve(ledger, &acl, client, request));
        Ok(AdmittedRequest {
            _reservation: reservation.transpose()?,
            caller: acl.caller(client, &request.op),
            hides_holder: acl.hides_holder(client, &request.op),
        })
    }

    /// If `op` claims a tick, checks the tick against this member's clock. The client's clock is
    /// not trusted. A claimed tick far in the future would block all earlier ticks of the job, even
    /// after the client has lost its permissions.
    fn check_claim(&self, op: &Op) -> Result<()> {
        let Op::Component(ComponentOp::Claims(ClaimOp::Claim { tick_ms, .. })) = op else {
            return Ok(());
        };
        check_tick(*tick_ms, (self.clock.realtime_ns() / NS_PER_MS) as i64, "the member")
    }

    fn reserve(
        &self,
        ledger: &Ledger,
        acl: &AclTable,
        client: Option<&str>,
        request: &Request,
    ) -> std::result::Result<Reservation, Denial> {
        let (cost, idle) = (RequestCost::of(ledger, request), ClientLoad::default());
        let mut loads = lock(&self.loads);
        let own = client.and_then(|name| loads.by_client.get(name)).unwrap_or(&idle);
        if !cost.demand.is_none() {
            acl.check_quota(ledger, client, (loads.pending, own.pending), cost.demand)
                .map_err(Denial::OverQuota)?;
        }
        if let Some(client) = client {
            own.check_backlog((client, acl.quota(client)), &request.op, cost.bytes)
                .map_err(Denial::Rejected)?;
            for key in &cost.queues {
                let pending = own.waiters.get(key).copied().unwrap_or(0);
                acl.check_wait_quota(ledger, client, key, pending).map_err(Denial::OverQuota)?;
            }
            loads.by_client.entry(client.to_owned()).or_default().add(&cost);
        }
        loads.pending += cost.demand;
        Ok(Reservation { loads: self.loads.clone(), client: client.map(str::to_owned), cost })
    }

    /// Returns the semaphore that limits a connected client's concurrent RPCs. Its size is the
    /// client's percentage of [`CALLS_MAX`].
    pub fn call_slots(&self, acl: &AclTable, client: &str) -> Option<Arc<Semaphore>> {
        let (mut loads, percent) = (lock(&self.loads), acl.quota(client));
        let calls = &mut loads.by_client.get_mut(client)?.calls;
        calls.take_if(|(sized_for, _)| *sized_for != percent);
        let count = quota_of(CALLS_MAX as u64, percent) as usize;
        let (_, slots) = calls.get_or_insert_with(|| (percent, Arc::new(Semaphore::new(count))));
        Some(slots.clone())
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
        let quota = quota_of(self.connections_max as u64, acl.quota(client));
        let open = lock(&self.loads).by_client.get(client).map_or(0, |load| load.connections);
        if (open as u64) < quota {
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

    /// Stops counting a closed connection against its client's quota.
    pub fn closed(&self, connection: &Connection) {
        let Some(client) = certified_name(connection) else { return };
        let close = |load: &mut ClientLoad| load.connections = load.connections.saturating_sub(1);
        lock(&self.loads).release(client, close);
    }
}

/// Checks that a new session has the name in the client's certificate. Usage is accounted by
/// session name, so a client could bypass its quota by using another name.
fn check_session_name(client: Option<&str>, op: &Op) -> Result<()> {
    if let (Some(client), Op::OpenSession { name, .. } | Op::TakeOver { name, .. }) = (client, op)
        && name != client
    {
        let reason =
            format_args!("{name:?} does not match the client certificate, which is for {client}");
        return Err(Error::invalid("name", reason));
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use super::*;
    use crate::base::{SessionId, SystemClock};
    use crate::ledger::{LogEntry, LogId, Params, Permission, Spec, Stamp};

    fn apply(ledger: &mut Ledger, request: Request) -> Outcome {
        let log_id = LogId { term: 1, index: ledger.applied().index + 1 };
        let entry = LogEntry { unix_ms: 0, stamp: Stamp::default(), ops: vec![request] };
        let mut outcomes = Vec::new();
        ledger.apply(log_id, &entry, None, &mut outcomes, &mut Vec::new());
        outcomes[0]
    }

    fn set_acl(ledger: &mut Ledger, text: &str) {
        let op = Op::Component(ComponentOp::Acl(AclOp::Set(text.into())));
        apply(ledger, Request { session: SessionId(0), seq: 0, op });
    }

    #[test]
    fn quota_only_cluster_acl_keeps_configured_permissions() {
        let configured = AclTable::parse("ops * admin\nops quota 30%").unwrap();
        let access = ClientAccess::new(Arc::new(configured), 100, Arc::new(SystemClock));
        let mut ledger = Ledger::new(Params::default());
        set_acl(&mut ledger, "ops quota 20%");
        let acl = access.effective_acl(&ledger);
        assert!(!acl.allows(Some("web"), Permission::Lock, b"x"), "the configured ACL must apply");
        assert_eq!(acl.quota("ops"), 20);
        assert!(Arc::ptr_eq(&acl, &access.effective_acl(&ledger)), "the ACL must be cached");
        set_acl(&mut ledger, "ops quota 40%");
        assert_eq!(access.effective_acl(&ledger).quota("ops"), 40);
        set_acl(&mut ledger, "web * admin");
        assert!(!access.effective_acl(&ledger).allows(Some("ops"), Permission::Admin, b""));
    }

    #[test]
    fn pending_request_counts_once_against_quota() {
        let access = ClientAccess::new(Arc::default(), 100, Arc::new(SystemClock));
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

        // The default quota is 10% of `max_locks`, which is two locks.
        let pending = [admit(&ledger, 1).unwrap(), admit(&ledger, 2).unwrap()];
        assert!(matches!(admit(&ledger, 3), Err(Denial::OverQuota(_))), "two are pending");
        drop(pending);
        drop(admit(&ledger, 3).unwrap());

        apply(&mut ledger, acquire(1));
        apply(&mut ledger, acquire(2));
        assert!(matches!(admit(&ledger, 3), Err(Denial::OverQuota(_))));
        admit(&ledger, 2).unwrap();
    }

    #[test]
    fn pipelined_requests_count_against_the_queue_quotas() {
        let access = ClientAccess::new(Arc::default(), 100, Arc::new(SystemClock));
        let ledger = Ledger::new(Params::default());
        let key = Key::new(b"k").unwrap();
        let wait =
            Op::Acquire { key: key.clone(), spec: Spec::default(), wait_ms: Some(9), req: 1 };
        let annotate = Op::Annotate { key, token: crate::base::Token(1), metadata: vec![0; 1_017] };
        // Each number is the default quota (10%) of one limit: waiters per key, requests in flight,
        // and bytes in flight. An annotation takes about 1 KiB, so annotations exhaust the byte
        // quota before the request quota.
        for (op, quota) in [(wait, 102), (Op::Tick, 6_553), (annotate, 3_276)] {
            let request = Request { session: SessionId(1), seq: 0, op };
            let admit = |client| access.admit(&ledger, Some(client), &request).ok();
            let admitted: Vec<_> = std::iter::from_fn(|| admit("web")).take(10_000).collect();
            assert!(admitted.len().abs_diff(quota) <= quota / 100, "{}", admitted.len());
            assert!(admit("other").is_some());
        }
        assert!(lock(&access.loads).by_client.is_empty(), "all reservations were released");
    }

    #[test]
    fn client_has_its_quota_of_the_rpc_slots() {
        let access = ClientAccess::new(Arc::default(), 100, Arc::new(SystemClock));
        lock(&access.loads).by_client.entry("web".into()).or_default().connections = 1;
        let slots = |acl| access.call_slots(&AclTable::parse(acl).unwrap(), "web").unwrap();
        let _in_use = slots("").try_acquire_owned().unwrap();
        // The default quota is 10% of `CALLS_MAX`, or 12 slots, and one slot is in use.
        assert_eq!(slots("").available_permits(), 11);
        assert_eq!(slots("web quota 50%").available_permits(), 64);
    }

    #[test]
    fn differing_acl_files_settle_on_that_of_the_leader() {
        let members = [("ops * admin", false), ("", true)].map(|(text, is_leader)| {
            let configured = Arc::new(AclTable::parse(text).unwrap());
            (ClientAccess::new(configured, 100, Arc::new(SystemClock)), is_leader)
        });
        let (mut ledger, mut updates) = (Ledger::new(Params::default()), Vec::new());
        for (access, is_leader) in members.iter().cycle().take(6) {
            if let Some(op) =
                access.default_acl_update(ledger.default_acl().as_ref(), || *is_leader)
            {
                updates.push(op.clone());
                apply(&mut ledger, Request { session: SessionId(0), seq: 0, op: op.into() });
            }
        }
        assert_eq!(updates, ["ops * admin", ""].map(|text| AclOp::SetDefault(text.into())));
    }
}
