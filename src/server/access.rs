//! Admission control for a member's clients: checks permissions and quotas before an operation is
//! appended to the log.
//!
//! A *quota* is the percentage of a cluster or member limit that one client may use. A request's
//! *demand* is the amount of quota that it would use once applied. The ledger's usage counts cover
//! only applied requests. The member therefore also tracks the demand of the requests it has
//! admitted but not yet applied, so that a client cannot exceed its quota by pipelining requests.
//!
//! A follower's copy of the ledger may be stale, and a follower does not know what the other
//! members have admitted. The leader therefore admits each forwarded operation again.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use super::acl_file::AclFile;
use crate::base::account::{Account, Charge, Holding};
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Clock, Error, Key, Result};
use crate::consensus::{ClientName, QueueBounds, QuotaReservation};
use crate::ledger::{
    AclTable, Caller, ClaimOp, CommandSource, ComponentOp, Demand, Ledger, Op, Outcome, Rejection,
    Request, check_quota_of, check_tick, quota_of,
};
use crate::net::{Connection, ConnectionRejection, ConnectionRejectionReason, Party};

/// A component's operation is a tree of small values, which are about this many times larger in
/// memory than encoded.
const TREE_FACTOR: u64 = 8;
/// What that adds to one operation at most. Its lists are limited, so the rest of it is text.
const TREE_BYTES_MAX: u64 = 256 << 10;

/// For each client and lock, how many admitted requests may join the lock's wait queue.
type PendingWaiters = Mutex<HashMap<(ClientName, Key), u64>>;

/// Returns the memory of a queued operation, in bytes.
fn queued_bytes(request: &Request) -> u64 {
    let encoded = request.encoded_len() as u64;
    match request.op {
        Op::Component(_) | Op::Client(_) | Op::Audited(_) => {
            (encoded * TREE_FACTOR).min(encoded + TREE_BYTES_MAX)
        }
        _ => encoded + (request.names_to_check() * size_of::<Key>()) as u64,
    }
}

/// Checks that one more operation fits within the client's quota of the *backlog*, the queue in
/// which operations wait to be appended to the log.
///
/// A backlog is gone in moments, and clients take turns in it. So that a burst of one application
/// does not fail, the quota applies only once half of the backlog is in use.
fn check_backlog(account: &Account, percent: u32, op: &Op, bytes: u64) -> Result<()> {
    let bounds = QueueBounds::default().for_op(op);
    // If the client has no request in flight, admit this one even if its size exceeds the quota.
    let bytes = if account.used(Holding::Operations) == 0 { 0 } else { bytes };
    for (holding, name, max, more) in [
        (Holding::Operations, "requests in flight", bounds.ops as u64, 1),
        (Holding::OperationBytes, "bytes in flight", bounds.bytes as u64, bytes),
    ] {
        if account.used_by_all(holding) + more > max / 2 {
            check_quota_of((name, max), (account.name(), percent), account.used(holding), more)?;
        }
    }
    Ok(())
}

fn pending_demand(used: impl Fn(Holding) -> u64) -> Demand {
    Demand {
        sessions: used(Holding::PendingSessions),
        locks: used(Holding::PendingLocks),
        lock_bytes: used(Holding::PendingLockBytes),
    }
}

/// Enforces permissions and quotas on one member.
pub(crate) struct ClientAccess {
    pub(super) file: AclFile,
    /// Connection limit of the member, across all clients.
    connections_max: usize,
    clock: Arc<dyn Clock>,
    waiters: Arc<PendingWaiters>,
}

/// The quota that an admitted request uses until it is applied. Released on drop.
pub(crate) struct Reservation {
    charge: Charge<5>,
    /// The locks whose wait queues the request may join.
    queues: Option<(Arc<PendingWaiters>, Vec<Key>)>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let Some((waiters, keys)) = self.queues.take() else { return };
        let mut waiters = lock(&waiters);
        for key in keys {
            let queue = (self.charge.account().name().clone(), key);
            match waiters.get_mut(&queue) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = waiters.remove(&queue),
            }
        }
    }
}

/// A request that has passed admission.
pub(crate) struct AdmittedRequest {
    reservation: Arc<Reservation>,
    /// The limits that the ledger enforces when it applies the request.
    caller: Option<Caller>,
    /// Whether the client lacks permission to see the holder of the requested lock.
    hides_holder: bool,
}

impl AdmittedRequest {
    /// Returns what must be kept until the request is applied, or can no longer be.
    pub fn reservation(&self) -> QuotaReservation {
        self.reservation.clone()
    }

    /// Returns the request to propose on the client's behalf.
    pub fn proposal(&self, request: Request) -> Request {
        request.with_caller(self.caller.clone())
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
            file: AclFile::new(configured),
            connections_max,
            clock,
            waiters: Arc::default(),
        }
    }

    /// See [`AclFile::effective_acl`].
    pub fn effective_acl(&self, ledger: &Ledger) -> Arc<AclTable> {
        self.file.effective_acl(ledger)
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
        (client, account): (Option<&str>, &Arc<Account>),
        request: &Request,
    ) -> std::result::Result<AdmittedRequest, Denial> {
        let acl = self.effective_acl(ledger);
        acl.check_request(ledger, client, request).map_err(Denial::Rejected)?;
        check_session_name(client, &request.op).map_err(Denial::Rejected)?;
        self.check_claim(ledger, &request.op).map_err(Denial::Rejected)?;
        Ok(AdmittedRequest {
            reservation: Arc::new(self.reserve(ledger, &acl, (client, account), request)?),
            caller: acl.caller(client, &request.op),
            hides_holder: acl.hides_holder(client, &request.op),
        })
    }

    /// On the leader: repeats the check of the permissions for a request that a member has
    /// admitted. Returns what to propose instead.
    ///
    /// # Errors
    /// As for [`ClientAccess::admit`].
    pub fn authorize(
        &self,
        ledger: &Ledger,
        client: Option<&str>,
        proposal: Request,
    ) -> Result<Request> {
        self.effective_acl(ledger).authorize_proposal(ledger, client, proposal)
    }

    /// On the leader: repeats the quota check for a request that another member has admitted.
    ///
    /// # Errors
    /// As for [`ClientAccess::admit`].
    pub fn reserve_forwarded(
        &self,
        ledger: &Ledger,
        sender: (Option<&str>, &Arc<Account>),
        proposal: &Request,
    ) -> Result<Reservation> {
        Ok(self.reserve(ledger, &self.effective_acl(ledger), sender, proposal)?)
    }

    /// If `op` claims a tick, checks the tick against this member's clock. The client's clock is
    /// not trusted. A claimed tick far in the future would block all earlier ticks of the job, even
    /// after the client has lost its permissions.
    fn check_claim(&self, ledger: &Ledger, op: &Op) -> Result<()> {
        let Op::Component(ComponentOp::Claims(ClaimOp::Claim { tick_ms, .. })) = op else {
            return Ok(());
        };
        // If this member's clock is behind, cluster time knows better.
        let now_ms = (self.clock.realtime_ns() / NS_PER_MS).max(ledger.last_unix_ms());
        check_tick(*tick_ms, now_ms as i64, "the member")
    }

    fn reserve(
        &self,
        ledger: &Ledger,
        acl: &AclTable,
        (client, account): (Option<&str>, &Arc<Account>),
        request: &Request,
    ) -> std::result::Result<Reservation, Denial> {
        let all = pending_demand(|holding| account.used_by_all(holding));
        let own = pending_demand(|holding| account.used(holding));
        let demand =
            acl.check_quota(ledger, client, (all, own), request).map_err(Denial::OverQuota)?;
        let (bytes, mut queues) = (queued_bytes(request), None);
        if let Some(client) = client {
            check_backlog(account, acl.quota(client), &request.op, bytes)
                .map_err(Denial::Rejected)?;
            let keys = match &request.op {
                // A retry joins no queue.
                _ if demand.is_none() => &[],
                Op::Acquire { key, wait_ms: Some(1..), .. } => std::slice::from_ref(key),
                Op::AcquireAll { keys, wait_ms: Some(1..), .. } => keys.as_slice(),
                _ => &[],
            };
            if !keys.is_empty() {
                self.reserve_waiters(ledger, acl, account.name(), keys)
                    .map_err(Denial::OverQuota)?;
                queues = Some((self.waiters.clone(), keys.to_vec()));
            }
        }
        let charge = account.charge([
            (Holding::Operations, 1),
            (Holding::OperationBytes, bytes),
            (Holding::PendingSessions, demand.sessions),
            (Holding::PendingLocks, demand.locks),
            (Holding::PendingLockBytes, demand.lock_bytes),
        ]);
        Ok(Reservation { charge, queues })
    }

    fn reserve_waiters(
        &self,
        ledger: &Ledger,
        acl: &AclTable,
        client: &ClientName,
        keys: &[Key],
    ) -> Result<()> {
        let mut waiters = lock(&self.waiters);
        for key in keys {
            let pending = waiters.get(&(client.clone(), key.clone())).copied().unwrap_or(0);
            acl.check_wait_quota(ledger, client, key, pending)?;
        }
        keys.iter().for_each(|key| *waiters.entry((client.clone(), key.clone())).or_default() += 1);
        Ok(())
    }

    /// Checks that a client may open another connection.
    ///
    /// # Errors
    /// A rejection if the client has reached its connection quota.
    pub fn admit_connection(
        &self,
        acl: &AclTable,
        account: &Account,
    ) -> std::result::Result<(), ConnectionRejection> {
        let (client, open) = (account.name(), account.used(Holding::Connections));
        if open < quota_of(self.connections_max as u64, acl.quota(client)) {
            return Ok(());
        }
        Err(ConnectionRejection::new(
            ConnectionRejectionReason::Busy,
            format!("client {client} has reached its quota of {open} connections to this member"),
        ))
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
pub(super) mod tests {
    use super::*;
    use crate::base::account::Accounts;
    use crate::base::{SessionId, SystemClock};
    use crate::ledger::catalog::CatalogOp;
    use crate::ledger::{AclOp, LogEntry, LogId, Params, Spec, Stamp};

    pub fn apply(ledger: &mut Ledger, request: Request) -> Outcome {
        let log_id = LogId { term: 1, index: ledger.applied().index + 1 };
        let entry = LogEntry { unix_ms: 0, stamp: Stamp::default(), ops: vec![request] };
        let mut outcomes = Vec::new();
        ledger.apply(log_id, &entry, None, &mut outcomes, &mut Vec::new());
        outcomes[0]
    }

    pub fn set_acl(ledger: &mut Ledger, text: &str) {
        let op = Op::Component(ComponentOp::Acl(AclOp::Set(text.into())));
        apply(ledger, Request { session: SessionId(0), seq: 0, op });
    }

    /// A member whose clients have certificates, and the default quota of a cluster with an ACL.
    struct Member {
        access: ClientAccess,
        accounts: Arc<Accounts>,
        ledger: Ledger,
    }

    impl Member {
        fn new(params: Params) -> Member {
            let acl = Arc::new(AclTable::parse("* * lock admin").unwrap());
            let access = ClientAccess::new(acl, 100, Arc::new(SystemClock));
            Member { access, accounts: Arc::default(), ledger: Ledger::new(params) }
        }

        fn admit(
            &self,
            client: &str,
            request: &Request,
        ) -> std::result::Result<AdmittedRequest, Denial> {
            self.access.admit(&self.ledger, (Some(client), &self.accounts.of(client)), request)
        }
    }

    fn open(secret: u128) -> Request {
        let op = Op::OpenSession { secret, name: "web".into(), ttl_ms: 600_000 };
        Request { session: SessionId(0), seq: 0, op }
    }

    #[test]
    fn pending_request_counts_once_against_quota() {
        let mut member = Member::new(Params { max_locks: 20, ..Params::default() });
        let opened = apply(&mut member.ledger, open(1));
        let Outcome::Session { id: session, .. } = opened else { panic!("{opened:?}") };
        let acquire = |seq: u64| {
            let key = Key::new(seq.to_string().as_bytes()).unwrap();
            let op = Op::Acquire { key, spec: Spec::default(), wait_ms: None, req: seq };
            Request { session, seq, op }
        };
        let admit = |member: &Member, seq| member.admit("web", &acquire(seq));

        // The default quota is 10% of `max_locks`, which is two locks.
        let pending = [admit(&member, 1).unwrap(), admit(&member, 2).unwrap()];
        assert!(matches!(admit(&member, 3), Err(Denial::OverQuota(_))), "two are pending");
        drop(pending);
        drop(admit(&member, 3).unwrap());

        apply(&mut member.ledger, acquire(1));
        apply(&mut member.ledger, acquire(2));
        assert!(matches!(admit(&member, 3), Err(Denial::OverQuota(_))));
        admit(&member, 2).unwrap();
    }

    #[test]
    fn retry_of_the_session_that_filled_the_quota_is_admitted_once() {
        let mut member = Member::new(Params { max_sessions: 10, ..Params::default() });
        apply(&mut member.ledger, open(1));
        assert!(member.admit("web", &open(2)).is_err());
        let _retry = member.admit("web", &open(1)).unwrap();
        assert!(member.admit("web", &open(1)).is_err(), "a takeover may precede each of them");
    }

    #[test]
    fn pipelined_requests_count_against_the_queue_quotas() {
        let member = Member::new(Params::default());
        let key = Key::new(b"k").unwrap();
        let wait =
            Op::Acquire { key: key.clone(), spec: Spec::default(), wait_ms: Some(9), req: 1 };
        let annotate = Op::Annotate { key, token: crate::base::Token(1), metadata: vec![0; 990] };
        // Each row has the amounts of the first and of a second client: 10% of the waiters per key,
        // and half or 10% of the requests and of the bytes in flight. An annotation takes 1 KiB.
        for (op, quotas) in
            [(wait, [102, 102]), (Op::Tick, [32_768, 6_553]), (annotate, [16_384, 3_276])]
        {
            let request = Request { session: SessionId(1), seq: 0, op };
            let fill = |client| {
                let admit = || member.admit(client, &request).ok();
                Vec::from_iter(std::iter::from_fn(admit).take(40_000))
            };
            for (admitted, quota) in ["web", "other"].map(fill).iter().zip(quotas) {
                assert!(admitted.len().abs_diff(quota) <= quota / 100, "{}", admitted.len());
            }
        }
        assert!(member.accounts.is_empty(), "all reservations were released");
        assert!(lock(&member.access.waiters).is_empty());
    }

    #[test]
    fn leader_rejects_what_a_stale_member_has_authorized() {
        let (stale, mut leader) = (Member::new(Params::default()), Member::new(Params::default()));
        set_acl(&mut leader.ledger, "ops * admin");
        let op = AclOp::Set("* * admin".into()).into();
        let request = Request { session: SessionId(0), seq: 0, op };
        for (client, is_allowed) in [("former", false), ("ops", true)] {
            let proposal = stale.admit(client, &request).unwrap().proposal(request.clone());
            let proposal = proposal.audited(|| CommandSource::local(client)).unwrap();
            let admitted = leader.access.authorize(&leader.ledger, Some(client), proposal);
            assert_eq!(admitted.is_ok(), is_allowed, "{client}");
        }
    }

    #[test]
    fn leader_replaces_the_limits_that_a_stale_member_has_attached() {
        let commit = CatalogOp::Commit { id: 1, steps: Vec::new(), seed: 2 };
        let request = Request { session: SessionId(1), seq: 1, op: commit.into() };
        let member_with = |text| {
            let access = ClientAccess::new(Arc::default(), 100, Arc::new(SystemClock));
            let mut member = Member { access, ..Member::new(Params::default()) };
            set_acl(&mut member.ledger, text);
            member
        };
        let leader = member_with("* * admin\n* shop/ ddl\n* quota 5%");
        // Without an ACL, a member attaches nothing for a client that has no certificate.
        for (old_acl, client) in [("* * admin ddl\n* quota 80%", Some("web")), ("", None)] {
            let proposal_of = |member: &Member| {
                let sender = (client, &member.accounts.of("web"));
                let admitted = member.access.admit(&member.ledger, sender, &request).unwrap();
                admitted.proposal(request.clone()).audited(|| CommandSource::local("web")).unwrap()
            };
            let (stale, current) = (proposal_of(&member_with(old_acl)), proposal_of(&leader));
            assert_ne!(stale, current);
            assert_eq!(leader.access.authorize(&leader.ledger, client, stale).unwrap(), current);
        }
    }

    #[test]
    fn only_an_admin_erases_the_recorded_file() {
        let mut leader = Member::new(Params::default());
        set_acl(&mut leader.ledger, "ops * admin");
        for (client, is_allowed) in [("web", false), ("ops", true)] {
            let op = AclOp::SetDefault(String::new()).into();
            let erasure = Request { session: SessionId(0), seq: 0, op };
            let authorized = leader.access.authorize(&leader.ledger, Some(client), erasure);
            assert_eq!(authorized.is_ok(), is_allowed, "{client}");
        }
    }
}
