//! Server side of the client protocol: a member executes its clients' operations and queries, and
//! pushes session events to them.
//!
//! Clients are not trusted, and may reconnect to a different member at any time. The *local ledger*
//! is this member's copy of the ledger.
//!
//! - Ownership. A connection may use a session only if it opened the session or presented the
//!   session's secret in an `Attach` request.
//! - Admission. Permissions and quotas are checked against the local ledger before an operation is
//!   proposed, and nothing waits between the check and the submission. A client's operations are
//!   submitted in arrival order.
//! - Accounts. Whatever the service keeps for a client is charged to the client's [`Account`].
//! - Stale state. The local ledger may lag, so an unknown session or an exceeded quota is not yet a
//!   reason to reject a request. The member first catches up with a linearizable read, and then
//!   repeats the check. After startup, and on a new leader, most requests also wait until the
//!   member has caught up, so that they are not checked against an outdated ACL.
//! - Events. Events are not buffered or replayed. If an event cannot be sent, or the member skips
//!   events by installing a snapshot, the member closes the connection. The client then reconnects
//!   and resynchronizes (see `engine::remote`), so a missed event cannot go unnoticed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinError;
use tokio::time::Instant;

use super::access::{AdmittedRequest, ClientAccess, Denial, certified_name, command_source};
use super::limits::{Parked, quota_percent};
use super::scheduler::{CALLS_MAX, ClientScheduler, slots_of_call};
use super::sessions::{ClientSessions, check_names, hash_secrets, stored_secret};
use super::snapshots::ClientSnapshots;
use super::watches::{ClientWatches, PREFIX_MAX};
use super::{CallOrigin, ClientObserver};
use crate::base::account::{Account, Accounts};
use crate::base::sync::lock;
use crate::base::text::variant_names;
use crate::base::{Error, Result, SessionId, Status, WireError, task};
use crate::client::{
    self, CALL, ClientQuery, ClientQueryResult, ClientRequest, ClientResponse, EVENTS, Member,
    OPERATIONS_MAX,
};
use crate::consensus::{
    ClientName, ConsensusHandle, QuotaReservation, SLICE, error_for_peers, now, undecodable,
};
use crate::ledger::replication::GroupId;
use crate::ledger::schedules::OrchQuery;
use crate::ledger::{
    AclOp, AclTable, ComponentOp, ComponentQuery, Event, KeyPattern, Ledger, Op, Outcome,
    Permission, Query, QueryResult, REQUEST_NAMES_MAX, Rejection, Request, SessionAuth,
};
use crate::net::{
    self, AdminCommand, Connection, ConnectionHandler, ConnectionRejection, Party, ResponseFuture,
};

/// Timeout of the operation that records the member's `acl_file`.
const DEFAULT_ACL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request to a member without an `acl_file` waits for another member to record its own.
const RECORD_WAIT: Duration = Duration::from_secs(2);
/// What a request keeps for each of its operations or sessions until it is answered, in bytes.
const ITEM_BYTES: usize = 512;

pub(crate) struct ClientService {
    access: ClientAccess,
    accounts: Arc<Accounts>,
    observer: Arc<dyn ClientObserver>,
    sessions: ClientSessions,
    watches: ClientWatches,
    snapshots: ClientSnapshots,
    calls: Arc<Semaphore>,
    scheduler: ClientScheduler,
    member: OnceLock<ConsensusHandle>,
    /// Whether the cluster uses TLS, and so whether the clients of other members have certificates.
    /// Any connection shows this, including the one on which an operation is forwarded.
    uses_tls: AtomicBool,
    /// Allows one [`crate::ledger::AclOp::SetDefault`] in flight.
    default_acl_update: Arc<Semaphore>,
    /// Number of client operations that have failed, by status.
    rejected: Mutex<BTreeMap<&'static str, u64>>,
}

/// Result of the synchronous admission step for one operation.
enum ClientOperation {
    Submitted(oneshot::Receiver<Result<Outcome>>),
    /// Denied by the local ledger, which may be stale. It is checked again after a linearizable
    /// read.
    Doubtful(Parked<Request>),
    /// Sets an ACL, if the groups can continue under it. That check takes many steps.
    NewAcl(Request),
    /// The operation names a session that the connection does not own.
    NotOwned(SessionId),
    Rejected(Error),
}

/// What the operations of one request have in common.
struct Batch {
    member: ConsensusHandle,
    from: Connection,
    account: Arc<Account>,
    arrival: Instant,
    /// How long after `arrival` the client waits for the results.
    timeout: Duration,
}

impl Batch {
    fn time_left(&self, at: Instant) -> Duration {
        self.timeout.saturating_sub(at.saturating_duration_since(self.arrival))
    }

    /// Returns the timeout of an operation that has had to wait. Once the client has given up, the
    /// operation could undo a later one.
    fn time_left_after_wait(&self) -> Result<Duration> {
        let reason = "timed out behind other requests; the operation was not applied";
        let left = Some(self.time_left(now())).filter(|left| !left.is_zero());
        left.ok_or_else(|| Error::new(Status::Unavailable, reason))
    }

    fn submit(
        &self,
        request: Request,
        timeout: Duration,
        admitted: AdmittedRequest,
    ) -> oneshot::Receiver<Result<Outcome>> {
        let (sender, receiver) = oneshot::channel();
        let request = admitted.proposal(request);
        let request = request.audited(|| command_source(&self.from)).unwrap_or(request);
        let reservation = Some(admitted.reservation());
        let done = move |result: Result<Outcome>| {
            let result = result.and_then(|outcome| admitted.result(outcome));
            drop(sender.send(result.map_err(shortened)));
        };
        // A release may be acknowledged before it commits. The client later verifies that the lock
        // was freed.
        let client = self.account.name().clone();
        self.member.submit_early(client, reservation, request, timeout, Box::new(done));
        receiver
    }
}

/// Cuts an error to what the response will have of it. A message may quote a whole request, with
/// escapes that make it several times larger, and it waits for the request's earlier operations.
fn shortened(error: Error) -> Error {
    WireError::from(&error).into()
}

fn without_session(op: AclOp) -> Request {
    Request { session: SessionId::default(), seq: 0, op: op.into() }
}

/// Returns the text of the ACL that a request sets.
fn new_acl(request: &Request) -> Option<&str> {
    match &request.op {
        Op::Component(ComponentOp::Acl(AclOp::Set(text))) => Some(text),
        _ => None,
    }
}

impl ClientService {
    /// Creates the service before its member has started. See [`ClientService::bind`].
    pub fn new(access: ClientAccess, observer: Arc<dyn ClientObserver>) -> ClientService {
        let accounts = Arc::<Accounts>::default();
        ClientService {
            access,
            observer,
            sessions: ClientSessions::default(),
            watches: ClientWatches::new(accounts.clone()),
            accounts,
            snapshots: ClientSnapshots::default(),
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            scheduler: ClientScheduler::default(),
            member: OnceLock::new(),
            uses_tls: AtomicBool::new(false),
            default_acl_update: Arc::new(Semaphore::new(1)),
            rejected: Mutex::default(),
        }
    }

    /// Connects the service to its member, once the member has started.
    pub fn bind(&self, member: ConsensusHandle) {
        drop(self.member.set(member));
    }

    /// See [`ClientAccess::authorize`].
    pub fn authorize(&self, name: &str, ledger: &Ledger, proposal: Request) -> Result<Request> {
        self.access.authorize(ledger, self.certified(name), proposal)
    }

    /// See [`ClientAccess::reserve_forwarded`].
    pub fn reserve(
        &self,
        name: &str,
        ledger: &Ledger,
        proposal: &Request,
    ) -> Result<QuotaReservation> {
        let sender = (self.certified(name), &self.accounts.of(name));
        Ok(Arc::new(self.access.reserve_forwarded(ledger, sender, proposal)?))
    }

    /// Returns the name in the certificate of any member's client, if it has one.
    fn certified<'a>(&self, name: &'a str) -> Option<&'a str> {
        self.uses_tls.load(SeqCst).then_some(name)
    }

    /// Returns the permissions that would apply if `text` became the cluster's ACL, and the
    /// operation that must precede that; see [`super::acl_file::AclFile::erasure`].
    pub fn plan_acl(&self, text: &str) -> Result<(Arc<AclTable>, Option<Request>)> {
        let (member, file, new) = (self.member()?, &self.access.file, AclTable::parse(text)?);
        let erasure = text.is_empty().then(|| file.erasure(member)).flatten();
        let permissions = if new.allows_all() && erasure.is_none() {
            member.read_local(|ledger| file.fallback(ledger))?
        } else {
            Arc::new(new)
        };
        Ok((permissions, erasure.map(without_session)))
    }

    /// Returns whether this member has no `acl_file`, and may yet learn of an ACL.
    pub fn awaits_acl(&self) -> bool {
        let file = &self.access.file;
        !file.exists() && !self.member().is_ok_and(|member| file.knows_acl(member))
    }

    /// Records this member's `acl_file` without waiting for a client. Call this regularly once the
    /// member has caught up.
    pub fn maintain_acl(&self) {
        let Ok(member) = self.member() else { return };
        self.access.file.confirm_acl(member);
        let leader_has_no_file = || {
            let leader = member.status().ok().and_then(|status| status.leader);
            leader.is_some_and(|leader| !member.members_with_acl_file().contains(&leader))
        };
        if let Ok(recorded) = member.read_local(Ledger::default_acl)
            && let Some(op) = self.access.file.record(
                recorded.as_ref(),
                || member.is_leader(),
                leader_has_no_file,
            )
        {
            self.record_acl_file(member, None, op);
        }
    }

    /// Returns the effective ACL for this member's clients.
    pub fn effective_acl(&self, ledger: &Ledger) -> Arc<AclTable> {
        self.access.effective_acl(ledger)
    }

    /// Returns whether any client has a session or a watch on this member.
    pub fn has_listeners(&self) -> bool {
        self.sessions.any_attached() || self.watches.any_open()
    }

    /// See [`ClientSessions::process`].
    pub fn process(&self, session: SessionId) -> Option<String> {
        self.sessions.process(session)
    }

    /// Returns the number of client operations that have failed, by status.
    pub fn rejected_operations(&self) -> BTreeMap<&'static str, u64> {
        lock(&self.rejected).clone()
    }

    fn member(&self) -> Result<&ConsensusHandle> {
        self.member.get().ok_or_else(|| Error::new(Status::Unavailable, "the member is starting"))
    }

    fn member_and_acl(&self) -> Result<(&ConsensusHandle, Arc<AclTable>)> {
        let member = self.member()?;
        Ok((member, member.read_local(|ledger| self.access.effective_acl(ledger))?))
    }

    /// Sends each event to the connection that owns its session, or to the watches of its key.
    pub fn send_events(&self, events: &[Event]) {
        for (connection, batch) in self.sessions.replication_events(events) {
            for part in client::event_batches(&batch) {
                let sent = client::encode_events(part)
                    .and_then(|bytes| connection.send_event(EVENTS, &bytes));
                if let Err(error) = sent {
                    // Closing the connection forces the client to reconnect and query its grants.
                    // The client thereby learns what the dropped events would have reported.
                    connection.close(error);
                    break;
                }
            }
        }
        if events.iter().any(|event| matches!(event, Event::Changed(_)))
            && self.watches.any_open()
            && let Ok((_, acl)) = self.member_and_acl()
        {
            self.watches.publish(events, acl);
        }
    }

    /// Makes each client that has a session on this member fetch the member list. Otherwise a
    /// client would learn new addresses only when it fails over. After a rolling restart that
    /// changes every address, the client would then know no working address.
    pub fn send_members_changed(&self) {
        for connection in self.sessions.listeners() {
            if let Err(error) = connection.send_event(client::MEMBERS_CHANGED, &[]) {
                // The client fetches the list when it reconnects.
                connection.close(error);
            }
        }
    }

    /// Closes every connection that has a session or a watch. Called when this member may fail to
    /// deliver events. A connection keeps its sessions until the close completes, so in-flight
    /// requests are still accepted.
    pub fn close_listeners(&self, reason: &'static str) {
        for connection in self.sessions.listeners().into_iter().chain(self.watches.connections()) {
            connection.close(Error::new(Status::Unavailable, reason));
        }
    }

    /// Returns whether this member's copy of the ACL is recent enough to serve `request`.
    fn is_acl_current(&self, request: &ClientRequest) -> bool {
        let query = match request {
            ClientRequest::Query(query) | ClientRequest::LongQuery(query) => Some(query),
            _ => None,
        };
        if matches!(request, ClientRequest::Attach { .. })
            || matches!(query, Some(ClientQuery::Members))
        {
            return true;
        }
        let (Ok(member), file) = (self.member(), &self.access.file) else { return false };
        // These must not be overtaken while they wait. A leader authorizes an operation again when
        // it proposes it, and the end of a watch needs no permission.
        let is_ordered = matches!(request, ClientRequest::Run { .. } | ClientRequest::Unwatch(_));
        if !is_ordered && member.is_new_leader() {
            return false;
        }
        // These queries must work without a quorum, so a member that has a file serves them by the
        // ACL from before its restart, unless its ledger is still empty.
        let is_local = matches!(
            query,
            Some(ClientQuery::Local(_) | ClientQuery::LocalLedger(_) | ClientQuery::Call(_))
        );
        let has_ledger =
            || member.read_local(|ledger| ledger.applied().index != 0).unwrap_or(false);
        file.knows_acl(member) || (is_local && file.exists() && has_ledger())
    }

    /// Waits until this member's copy of the ACL is recent enough to serve any request.
    async fn await_acl(&self, from: &Connection) -> Result<()> {
        let _admitted = self.scheduler.admit_read(from).await?;
        let (member, file) = (self.member()?, &self.access.file);
        if !file.knows_acl(member) || member.is_new_leader() {
            self.scheduler.catch_up(member, from).await?;
        }
        let deadline = now() + RECORD_WAIT;
        while !file.confirm_acl(member) {
            if now() >= deadline {
                let reason = "this member has no acl_file, and the members that have one have not \
                              recorded it yet";
                return Err(Error::new(Status::Unavailable, reason));
            }
            tokio::time::sleep(RECORD_WAIT / 20).await;
        }
        Ok(())
    }

    fn serve(
        self: &Arc<ClientService>,
        from: Connection,
        request: ClientRequest,
    ) -> ResponseFuture {
        match request {
            ClientRequest::Watch(pattern) => {
                let service = self.clone();
                Box::pin(async move {
                    service.in_turn(&from, || "watch", || service.watch(&from, pattern)).await
                })
            }
            ClientRequest::Unwatch(pattern) => {
                let service = self.clone();
                Box::pin(async move {
                    let unwatch = || {
                        service.watches.cancel(&from, &pattern);
                        acknowledge(None)
                    };
                    service.in_turn(&from, || "end of a watch", unwatch).await
                })
            }
            ClientRequest::Admin(command) => Box::pin(self.clone().admin(from, command)),
            ClientRequest::Run { ops, timeout_ms } => {
                self.run(from, ops, Duration::from_millis(timeout_ms))
            }
            ClientRequest::SnapshotChunk { is_first } => {
                Box::pin(self.clone().snapshot_chunk(from, is_first))
            }
            ClientRequest::Attach { sessions } => self.attach(from, sessions),
            ClientRequest::Query(query) => {
                Box::pin(self.clone().query(from, query, client::encode_response))
            }
            ClientRequest::LongQuery(query) => {
                Box::pin(self.clone().query(from, query, client::encode_long_response))
            }
        }
    }

    /// See [`ClientScheduler::run`].
    async fn in_turn<R, D: std::fmt::Display>(
        &self,
        from: &Connection,
        kind: impl FnOnce() -> D,
        build: impl FnOnce() -> Result<R>,
    ) -> Result<R> {
        self.scheduler.run(self.member()?, from, kind, build).await
    }

    /// Attaches the listed sessions to the connection. Skips each session whose secret is not
    /// valid.
    fn attach(
        self: &Arc<ClientService>,
        from: Connection,
        proofs: Vec<(SessionId, u128)>,
    ) -> ResponseFuture {
        let member = match self.member() {
            Ok(member) => member.clone(),
            Err(error) => return reject(error),
        };
        // A stopped member delivers no events, so the client must use another member.
        if let Err(error) = member.check_running() {
            return reject(error_for_peers(error));
        }
        if let Err(error) = check_count("sessions", proofs.len(), OPERATIONS_MAX) {
            return reject(error);
        }
        // Outside the future, this work counts as the client's input.
        let hashed = |(session, secret)| (session, stored_secret(&from, secret));
        let proofs: Vec<(SessionId, u128)> = proofs.into_iter().map(hashed).collect();
        let (service, charge) = (self.clone(), from.charge_request(proofs.len() * ITEM_BYTES));
        Box::pin(async move {
            let _charge = charge;
            let classify = |ledger: &Ledger| -> Vec<_> {
                let status =
                    |&(session, secret)| (session, ledger.authenticate(session, Some(secret)));
                proofs.iter().map(status).collect()
            };
            let mut statuses = member.read_local(classify)?;
            if statuses.iter().any(|(_, status)| *status == SessionAuth::Unknown) {
                // Either the local ledger lags or the session never existed. A linearizable read
                // distinguishes the two cases.
                service.scheduler.catch_up(&member, &from).await?;
                statuses = member.read_local(classify)?;
            }
            for (session, _) in
                statuses.into_iter().filter(|(_, status)| *status == SessionAuth::Authenticated)
            {
                service.sessions.attach(&from, session);
            }
            acknowledge(None)
        })
    }

    /// Executes a batch of client operations. `timeout` is the timeout for each operation.
    fn run(
        self: &Arc<ClientService>,
        from: Connection,
        ops: Vec<Request>,
        timeout: Duration,
    ) -> ResponseFuture {
        let (member, account) = match (self.member(), self.scheduler.account(&from)) {
            (Ok(member), Ok(account)) => (member.clone(), account),
            (Err(error), _) | (_, Err(error)) => return reject(error),
        };
        let names = ops.iter().map(Request::names_to_check).sum();
        let fits = check_count("operations", ops.len(), OPERATIONS_MAX)
            .and_then(|()| check_count("keys", names, REQUEST_NAMES_MAX));
        if let Err(error) = fits {
            return reject(error);
        }
        let file = &self.access.file;
        let recorded = member.read_local(|ledger| {
            file.review(ledger);
            ledger.default_acl()
        });
        let recorded = match recorded {
            Ok(recorded) => recorded,
            Err(error) => return reject(error),
        };
        if let Some(op) =
            file.record(recorded.as_ref(), || member.is_leader(), || recorded.is_none())
        {
            self.record_acl_file(&member, Some(account.name()), op);
        }
        let charge = from.charge_request(ops.len() * ITEM_BYTES);
        let batch = Batch { member, from, account, arrival: now(), timeout };
        // Submit before creating the future, so that requests execute in arrival order.
        let mut ops = ops.into_iter();
        let mut running = self.admit_slice(&batch, batch.arrival, ops.by_ref().map(Ok));
        let rest = Vec::from_iter(ops.map(Parked::new));
        let unfinished = (!rest.is_empty()).then(|| self.scheduler.hold_input(&batch.from));
        let service = self.clone();
        Box::pin(async move {
            let (_charge, Batch { member, from, .. }) = (charge, &batch);
            if let Some(unfinished) = unfinished.transpose()? {
                let mut rest = rest.into_iter();
                while rest.len() > 0 {
                    unfinished.next_slice().await;
                    let start = now();
                    let ops = rest.by_ref().map(|op| batch.time_left_after_wait().and(op?.get()));
                    running.extend(service.admit_slice(&batch, start, ops));
                    service.scheduler.input_processed(member, from, start.elapsed());
                }
            }
            let mut results = Vec::with_capacity(running.len());
            // Whether this member's ledger shows the effects of the operations so far.
            let mut is_caught_up = false;
            for running in running {
                // The rare cases are boxed, so that their state does not enlarge every request.
                let result = match running {
                    ClientOperation::Submitted(receiver) => wait_for_result(receiver).await,
                    ClientOperation::Doubtful(request) => {
                        let must_catch_up = !std::mem::replace(&mut is_caught_up, true);
                        Box::pin(service.recheck(&batch, request, must_catch_up)).await
                    }
                    ClientOperation::NewAcl(request) => {
                        Box::pin(service.check_acl_and_run(&batch, request)).await
                    }
                    ClientOperation::NotOwned(session) => {
                        Box::pin(service.not_owned_result(member, from, session)).await
                    }
                    ClientOperation::Rejected(error) => Err(error),
                };
                results.push(match result {
                    Ok(outcome) => {
                        is_caught_up &= matches!(outcome, Outcome::Rejected(_));
                        if let Outcome::Session { id, .. } | Outcome::TakenOver { id, .. } = outcome
                        {
                            service.attach_opened(&batch, id);
                        }
                        Ok(outcome)
                    }
                    Err(error) => {
                        is_caught_up &= error.status() != Status::Unavailable;
                        *lock(&service.rejected).entry(error.status().spec().name).or_default() +=
                            1;
                        Err((&error).into())
                    }
                });
            }
            reply(&ClientResponse { leader: member.leader(), results, query_result: None })
        })
    }

    /// Attaches a session that the connection has opened, unless a later operation has ended it. No
    /// event would then detach it.
    fn attach_opened(&self, batch: &Batch, session: SessionId) {
        let status = batch.member.read_local(|ledger| ledger.authenticate(session, None));
        if status.is_ok_and(|status| status != SessionAuth::Terminated) {
            self.sessions.attach(&batch.from, session);
        }
    }

    fn admit(
        &self,
        batch: &Batch,
        request: &Request,
    ) -> std::result::Result<AdmittedRequest, Denial> {
        let client = (certified_name(&batch.from), &batch.account);
        let admit = |ledger: &Ledger| self.access.admit(ledger, client, request);
        batch.member.read_local(admit).map_err(Denial::Rejected)?
    }

    /// Admits and submits operations until one [`SLICE`] has passed since `start`. Validation can
    /// be costly, as that of a calendar is, and a request has up to a thousand operations.
    fn admit_slice(
        &self,
        batch: &Batch,
        start: Instant,
        ops: impl Iterator<Item = Result<Request>>,
    ) -> Vec<ClientOperation> {
        let admit = |mut request: Request| {
            if request.session != SessionId::default()
                && !self.sessions.owns_all(&batch.from, &[request.session])
            {
                return ClientOperation::NotOwned(request.session);
            }
            hash_secrets(&batch.from, &mut request);
            let checked = check_names(&request.op).map_err(Denial::Rejected);
            match checked.and_then(|()| self.admit(batch, &request)) {
                Ok(_) if new_acl(&request).is_some() => ClientOperation::NewAcl(request),
                Ok(admitted) => {
                    let timeout = batch.time_left(start);
                    ClientOperation::Submitted(batch.submit(request, timeout, admitted))
                }
                Err(Denial::Rejected(error))
                    if error.status() != Status::Forbidden || !batch.member.is_new_leader() =>
                {
                    ClientOperation::Rejected(shortened(error))
                }
                Err(_) => Parked::new(request)
                    .map_or_else(ClientOperation::Rejected, ClientOperation::Doubtful),
            }
        };
        let mut running = Vec::new();
        for request in ops {
            running.push(request.map_or_else(ClientOperation::Rejected, admit));
            if start.elapsed() >= SLICE {
                break;
            }
        }
        running
    }

    /// Submits the record of this member's `acl_file`, unless one is in flight. In the turn of a
    /// `client`, it precedes that client's operations. After a failure, a later call tries again.
    fn record_acl_file(&self, member: &ConsensusHandle, client: Option<&ClientName>, op: AclOp) {
        if let Ok(source) = member.own_source()
            && let Ok(permit) = self.default_acl_update.clone().try_acquire_owned()
        {
            let client = client.map_or_else(|| source.name.as_str().into(), ClientName::clone);
            let request = without_session(op);
            let request = request.audited(|| source).unwrap_or(request);
            let done = Box::new(move |_| drop(permit));
            member.submit_early(client, None, request, DEFAULT_ACL_TIMEOUT, done);
        }
    }

    /// Executes an operation that sets an ACL, unless that would stop a serving group.
    async fn check_acl_and_run(&self, batch: &Batch, request: Request) -> Result<Outcome> {
        let Batch { member, from, .. } = batch;
        self.scheduler.catch_up(member, from).await?;
        let (acl, erasure) = self.plan_acl(new_acl(&request).unwrap_or_default())?;
        let mut next = Some(GroupId::default());
        while let Some(after) = next {
            let check = || member.read_local(|ledger| acl.check_keeps_groups(ledger, after))?;
            next = self.scheduler.run(member, from, || "check of an ACL", check).await?;
        }
        if let Some(erasure) = erasure {
            // It comes first, so that the recorded file never applies in place of the stored ACL.
            let admitted = self.admit(batch, &request)?;
            wait_for_result(batch.submit(erasure, batch.time_left_after_wait()?, admitted)).await?;
        }
        self.run_after_wait(batch, request).await
    }

    /// Repeats the admission after a linearizable read, and executes the operation if it passes.
    /// The first check may have run before this member applied the client's recent releases, or a
    /// new ACL.
    async fn recheck(
        &self,
        batch: &Batch,
        request: Parked<Request>,
        must_catch_up: bool,
    ) -> Result<Outcome> {
        if must_catch_up {
            batch.time_left_after_wait()?;
            self.scheduler.catch_up(&batch.member, &batch.from).await?;
        } else {
            // A request may have a thousand of these checks.
            tokio::task::yield_now().await;
        }
        self.run_after_wait(batch, request.get()?).await
    }

    /// Admits an operation again, because the ledger has changed while it waited, and executes it.
    async fn run_after_wait(&self, batch: &Batch, request: Request) -> Result<Outcome> {
        let (admitted, timeout) = (self.admit(batch, &request)?, batch.time_left_after_wait()?);
        wait_for_result(batch.submit(request, timeout, admitted)).await
    }

    /// Builds the response to an operation on a session that the connection does not own.
    async fn not_owned_result(
        &self,
        member: &ConsensusHandle,
        from: &Connection,
        session: SessionId,
    ) -> Result<Outcome> {
        let authenticate = |ledger: &Ledger| ledger.authenticate(session, None);
        if member.read_local(authenticate)? == SessionAuth::Unknown {
            self.scheduler.catch_up(member, from).await?;
        }
        match member.read_local(authenticate)? {
            SessionAuth::WrongSecret => Err(Error::new(
                Status::Refused,
                format!("session {} belongs to another client", session.0),
            )),
            _ => Ok(Outcome::Rejected(Rejection::NoSession)),
        }
    }

    async fn query(
        self: Arc<ClientService>,
        from: Connection,
        query: ClientQuery,
        encode: fn(&ClientResponse) -> Result<Vec<u8>>,
    ) -> Result<Bytes> {
        let (member, client) = (self.member()?, certified_name(&from));
        let respond = |result| {
            let (leader, results) = (member.leader(), Vec::new());
            encode(&ClientResponse { leader, results, query_result: Some(result) }).map(Bytes::from)
        };
        let age_ms = || member.applied_age().map(|age| age.as_millis() as u64);
        match query {
            ClientQuery::Members => {
                self.in_turn(&from, || "query Members", || respond(members(member)?)).await
            }
            ClientQuery::Local(key) => {
                let read = |ledger: &Ledger, age_ms| {
                    self.access.effective_acl(ledger).require(
                        client,
                        Permission::Read,
                        key.as_bytes(),
                    )?;
                    let (lock, applied) = (ledger.lock(&key), ledger.applied().index);
                    Ok::<_, Error>(ClientQueryResult::Local(lock, applied, age_ms))
                };
                let build = || {
                    let age_ms = age_ms()?;
                    respond(member.read_local(|ledger| read(ledger, age_ms))??)
                };
                self.in_turn(&from, || "query Lock", build).await
            }
            ClientQuery::LocalLedger(query) => {
                let query = Parked::new(query)?;
                let build = || {
                    let (query, age_ms) = (query.get()?, age_ms()?);
                    let (result, applied) = member.read_local(|ledger| {
                        (self.read_ledger(ledger, &from, &query), ledger.applied().index)
                    })?;
                    respond(ClientQueryResult::LocalLedger(result?, applied, age_ms))
                };
                self.in_turn(&from, || describe(&query), build).await
            }
            ClientQuery::Call(payload) => {
                let _admitted = self.scheduler.admit_read(&from).await?;
                from.responses_sent().await?;
                let percent = quota_percent(&self.member_and_acl()?.1, client);
                let slots = slots_of_call(payload.len(), percent);
                let own_permit = self.scheduler.admit_call(&from, percent, slots).await?;
                let permits = (own_permit, self.calls.clone().acquire_many_owned(slots).await);
                let (observer, (_, acl)) = (self.observer.clone(), self.member_and_acl()?);
                let origin = CallOrigin::Client { name: client.map(str::to_owned), acl };
                let response = tokio::task::spawn_blocking(move || {
                    // The handler keeps running if the client cancels its request.
                    let _permits = permits;
                    observer.handle_call(&origin, &payload)
                });
                let failed = |e: JoinError| Error::new(Status::Unavailable, e.to_string());
                respond(ClientQueryResult::Call(response.await.map_err(failed)??))
            }
            ClientQuery::Ledger(query) => {
                let query = Parked::new(query)?;
                let _admitted = self.scheduler.admit_read(&from).await?;
                // Wait until the local ledger has caught up with the leader. The scheduler builds
                // the response later. The read is still linearizable, because any later state of
                // the local ledger is recent enough.
                self.scheduler.catch_up(member, &from).await?;
                let build = || {
                    let query = query.get()?;
                    let result =
                        member.read_local(|ledger| self.read_ledger(ledger, &from, &query));
                    respond(ClientQueryResult::Ledger(result??))
                };
                self.in_turn(&from, || describe(&query), build).await
            }
        }
    }

    /// Executes a query, and returns only the data that the client may see.
    fn read_ledger(
        &self,
        ledger: &Ledger,
        from: &Connection,
        query: &Query,
    ) -> Result<QueryResult> {
        query.check_page_size()?;
        // A client may always inspect its own sessions. The member forgets who owned a session once
        // the session has terminated. Any client that knows the key and token may therefore query a
        // grant of a terminated session. Listing all grants of a terminated session still needs
        // permission, because the list would reveal the keys that the ledger has not yet cleaned
        // up.
        let is_own = |session| self.sessions.owns_all(from, &[session]);
        let has_ended = |session| ledger.authenticate(session, None) == SessionAuth::Terminated;
        let is_about_own_sessions = match query {
            Query::Held { session, .. } => is_own(*session),
            Query::Component(ComponentQuery::Schedules(OrchQuery::Worker(query))) => {
                is_own(query.session)
            }
            Query::Grants(grants) => {
                grants.iter().all(|g| is_own(g.session) || has_ended(g.session))
            }
            Query::Waits(waits) => waits.iter().all(|w| is_own(w.session) || has_ended(w.session)),
            _ => false,
        };
        if is_about_own_sessions {
            return Ok(ledger.query(query));
        }
        let (acl, client) = (self.access.effective_acl(ledger), certified_name(from));
        acl.check_query(client, query)?;
        Ok(ledger.query_as(&acl, client, query))
    }

    fn watch(self: &Arc<Self>, from: &Connection, pattern: KeyPattern) -> Result<Bytes> {
        if let KeyPattern::Prefix(prefix) = &pattern
            && prefix.len() > PREFIX_MAX
        {
            return Err(Error::invalid(
                "prefix",
                format_args!("{} bytes exceeds the limit of {PREFIX_MAX}", prefix.len()),
            ));
        }
        let (member, acl) = self.member_and_acl()?;
        acl.check_watch(certified_name(from), &pattern)?;
        member.check_running().map_err(error_for_peers)?;
        let account = self.scheduler.account(from)?;
        if self.watches.start((from, &account), &pattern, acl, member).map_err(error_for_peers)? {
            drop(task::spawn(self.clone().load_watch(from.clone(), pattern)));
        }
        acknowledge(member.leader())
    }

    /// Sends the rest of a watch's initial state, one page in each of the connection's turns.
    async fn load_watch(self: Arc<Self>, from: Connection, pattern: KeyPattern) {
        let send_page = || {
            let (member, acl) = self.member_and_acl()?;
            acl.check_watch(certified_name(&from), &pattern)?;
            self.watches.send_page(&from, &pattern, acl, member)
        };
        loop {
            match self.in_turn(&from, || "watch", send_page).await {
                Ok(true) => {}
                Ok(false) => return,
                // The client restarts the watch, and learns the cause if it lasts.
                Err(error) => {
                    return from.close(Error::new(Status::Unavailable, error.to_string()));
                }
            }
        }
    }

    async fn snapshot_chunk(
        self: Arc<ClientService>,
        from: Connection,
        is_first: bool,
    ) -> Result<Bytes> {
        // Require the admin permission, because a snapshot contains the whole ledger, including the
        // secret keys of the gossip protocol.
        let member = self.require_admin(&from)?;
        if is_first {
            self.snapshots.start(&from, member).await.map_err(error_for_peers)?;
        }
        let respond = || {
            self.require_admin(&from).inspect_err(|_| self.snapshots.discard(&from))?;
            let chunk = ClientQueryResult::SnapshotChunk(self.snapshots.next_chunk(&from));
            reply(&ClientResponse { leader: None, results: Vec::new(), query_result: Some(chunk) })
        };
        self.in_turn(&from, || "snapshot download", respond).await
    }

    fn require_admin(&self, from: &Connection) -> Result<&ConsensusHandle> {
        let (member, acl) = self.member_and_acl()?;
        acl.require(certified_name(from), Permission::Admin, b"").map(|()| member)
    }

    async fn admin(self: Arc<Self>, from: Connection, command: AdminCommand) -> Result<Bytes> {
        let member = self.require_admin(&from)?;
        // A leader with a quorum has the current ACL, unless it is new. It does not wait for its
        // log, because the command may be the remedy for a leader that cannot commit.
        if !member.status().is_ok_and(|status| status.is_leader) || member.is_new_leader() {
            self.scheduler.catch_up(member, &from).await?;
            self.require_admin(&from)?;
        }
        member.admin(command, command_source(&from)).await.map_err(error_for_peers)?;
        acknowledge(member.leader())
    }
}

fn describe(query: &Parked<Query>) -> String {
    format!("query {}", query.get().map(|query| variant_names(&query)).unwrap_or_default())
}

fn check_count(field: &str, count: usize, max: usize) -> Result<()> {
    if count <= max {
        return Ok(());
    }
    Err(Error::invalid(field, format_args!("the request has {count}, but the limit is {max}")))
}

async fn wait_for_result(receiver: oneshot::Receiver<Result<Outcome>>) -> Result<Outcome> {
    receiver.await.unwrap_or_else(|_| Err(Status::Closed.into())).map_err(error_for_peers)
}

fn members(member: &ConsensusHandle) -> Result<ClientQueryResult> {
    let status = member.status()?;
    if let Some(reason) = status.stop_reason {
        return Err(error_for_peers(reason));
    }
    let row = |m: crate::consensus::MemberStatus| Member {
        leader: status.leader.as_ref() == Some(&m.name),
        address: m.client_address,
        name: m.name,
        voter: m.voter,
        log_end: m.log_end,
        health: m.health,
    };
    Ok(ClientQueryResult::Members(status.term, status.members.iter().cloned().map(row).collect()))
}

fn reply(response: &ClientResponse) -> Result<Bytes> {
    client::encode_response(response).map(Bytes::from)
}

fn reject(error: Error) -> ResponseFuture {
    Box::pin(async move { Err(error) })
}

impl ConnectionHandler for Arc<ClientService> {
    fn handle(&self, from: Connection, request: net::IncomingRequest) -> ResponseFuture {
        if request.method != CALL {
            return Box::pin(async {
                Err(Error::new(Status::InvalidArgument, "clients cannot call this RPC method"))
            });
        }
        match client::decode_request(&request.body) {
            Ok(request) if self.is_acl_current(&request) => return self.serve(from, request),
            Ok(_) => {}
            Err(error) => return reject(undecodable(error)),
        }
        let service = self.clone();
        Box::pin(async move {
            service.await_acl(&from).await?;
            // The request has waited in its encoded form, which is the smaller one.
            service.serve(from, client::decode_request(&request.body)?).await
        })
    }

    fn input_turn(&self, connection: &Connection) -> Option<net::InputTurn> {
        self.scheduler.input_turn(connection)
    }

    fn input_processed(&self, connection: &Connection, elapsed: Duration) {
        if let Ok(member) = self.member() {
            self.scheduler.input_processed(member, connection, elapsed);
        }
    }

    fn admit_client(&self, client: &str) -> std::result::Result<(), ConnectionRejection> {
        let Ok((_, acl)) = self.member_and_acl() else { return Ok(()) };
        self.access.admit_connection(&acl, &self.accounts.of(client))
    }

    fn opened(&self, connection: &Connection) {
        self.uses_tls.store(connection.remote().certificate.is_some(), SeqCst);
        if let Party::Client(name) = &connection.remote().hello.party {
            self.scheduler.opened(connection, self.accounts.of(name));
        }
    }

    fn closed(&self, connection: &Connection, _reason: &Error) {
        self.scheduler.closed(connection);
        self.sessions.closed(connection);
        self.watches.closed(connection);
        self.snapshots.discard(connection);
        let (Party::Node(name) | Party::Client(name)) = &connection.remote().hello.party;
        self.observer.disconnected(name);
    }
}

/// Encodes a response without results.
fn acknowledge(leader: Option<String>) -> Result<Bytes> {
    reply(&ClientResponse { leader, results: Vec::new(), query_result: None })
}
