//! [`Backend`], the interface that every engine implements, and [`Engine`], which holds a
//! `Backend`.
//!
//! A *completion* is the callback that receives an operation's result.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use super::{
    Completion, HandoverCalls, KeyWatch, LedgerReader, LocalRead, MemoryEngine, SessionRequestId,
};
use crate::base::code::code_enum;
use crate::base::completion::exactly_once;
use crate::base::interrupt::receive;
use crate::base::response_reader::ResponseReader;
use crate::base::{
    Error, FeatureLevel, Key, LedgerLimit, Moment, Result, SessionId, Status, Token,
};
use crate::engine::lock_service::plug::Capabilities;
use crate::ledger::queries::unexpected;
use crate::ledger::{
    DecisionDigest, KeyPattern, LedgerCounts, LockView, OldestHolder, Op, Outcome, Query,
    QueryResult, Request,
};
use crate::store::{RedbState, SyncTimes};

/// Maximum rows of a [`Query::Grants`] or [`Query::Waits`]. With maximum-length keys, this many
/// rows fill half of a network message.
pub const GRANTS_PER_QUERY: usize = 512;

/// Receives the result of a query.
pub type QueryCompletion = Box<dyn FnOnce(Result<QueryResult>) + Send>;

/// A value that is dropped once the ledger has answered a request, or the request has failed.
pub type Receipt = Box<dyn Send>;

code_enum! {
    /// Location of a node's ledger.
    #[derive(Default)]
    pub enum EngineKind {
        /// In this process's memory.
        #[default]
        Memory = "memory",
        /// In a data directory, as a single-member Raft group without networking.
        Standalone = "durable",
        /// In a cluster of which this node is a member.
        Member = "raft",
        /// In a cluster of which this node is a client.
        Client = "client",
        /// In a lock service that the host provides.
        LockService = "lock_service",
    }
}

/// State of a node's log and data directory.
#[derive(Debug)]
pub struct StorageStatus {
    /// Log sync latencies.
    pub sync_times: Arc<SyncTimes>,
    /// Whether free space is too low to accept new sessions and locks.
    pub is_full: bool,
    /// Whether the parent directory contains the marker file. That file survives if the data
    /// directory is wiped, and so reveals the loss.
    pub is_marked: bool,
    /// Number of log entries that could not be decoded since the engine was opened.
    pub skipped_entries: u64,
    /// Minimum feature level that a release needs to read the ledger. A feature level identifies
    /// the set of operations that a release can decode. `None` on a member of a cluster that has
    /// not yet been bootstrapped, because that step chooses the level.
    pub ledger_level: Option<FeatureLevel>,
    /// The digests of the ledger's decisions at a few recent log indexes.
    pub decision_digests: BTreeMap<u64, DecisionDigest>,
}

/// Executes operations on a ledger.
///
/// Methods may be called from any thread, but blocking methods must not be called from a completion
/// or event callback. Methods fail with [`Status::Closed`] after [`Backend::close`], with
/// [`Status::Poisoned`] after an internal failure, and with [`Status::Unavailable`] when the ledger
/// does not respond in time. The result of the operation itself is in its [`Outcome`].
pub trait Backend: LedgerReader + std::fmt::Debug + Send + Sync {
    /// Returns the location of the ledger.
    fn kind(&self) -> EngineKind;

    /// Starts an operation. `done` is called when the response arrives or, if the operation waits
    /// for a lock, when the wait completes. A backend that closes may drop it instead, which
    /// [`Engine::submit`] turns into a call.
    fn submit(&self, request: &Request, done: Completion);

    /// Like [`Backend::submit`], for a request that may wait for a lock. Drops `receipt` at the
    /// first response, even if the request then waits. The default suits a backend that responds
    /// within the call.
    fn submit_wait(&self, request: &Request, _receipt: Receipt, done: Completion) {
        self.submit(request, done);
    }

    /// Blocking form of [`Backend::submit`].
    fn execute(&self, request: &Request) -> Result<Outcome> {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.submit(request, Box::new(move |outcome| drop(sender.send(outcome))));
        receive(&receiver)?
    }

    /// On a client: lets a thread that waits for an operation read the response itself.
    fn response_reader(&self) -> Option<&Arc<dyn ResponseReader>> {
        None
    }

    /// Returns an unused value for [`Request::seq`], or 0 if this backend neither repeats nor
    /// reorders requests.
    fn next_seq(&self, _session: SessionId) -> u64 {
        0
    }

    /// Expires the sessions, grants and waits that are due, up to a limit per call. The Raft and
    /// client engines expire nothing here, because the Raft leader drives expiry through the log.
    fn tick(&self) -> Result<()> {
        Ok(())
    }

    /// Returns a lower bound on the time until [`Backend::tick`] has work, or `None` if no deadline
    /// is pending.
    fn next_tick(&self) -> Option<Duration> {
        None
    }

    /// Fails all pending waits and rejects all later operations.
    fn close(&self);

    /// Queries the nearest copy of the ledger: this node's own copy or, on a client, the copy of
    /// the connected member. The result may be stale.
    fn query_local(&self, query: &Query) -> Result<LocalRead<QueryResult>> {
        Ok(LocalRead { value: self.query(query.clone())?, applied: 0, age: Duration::ZERO })
    }

    /// Reads one lock from the nearest copy of the ledger, like [`Backend::query_local`].
    fn lock_local(&self, key: &Key) -> Result<LocalRead<Option<LockView>>>;

    /// Like [`Backend::lock_local`], but reads only the oldest holder.
    fn holder_local(&self, key: &Key) -> Result<LocalRead<Option<OldestHolder>>> {
        let LocalRead { value, applied, age } = self.query_local(&Query::Holder(key.clone()))?;
        match value {
            QueryResult::Holder(value) => Ok(LocalRead { value, applied, age }),
            other => Err(unexpected(&other)),
        }
    }

    /// Best-effort read of one lock, for use in an error message. Blocks for at most `timeout`, and
    /// returns `None` if the lock's state is unknown.
    fn lock_with_timeout(&self, key: &Key, _timeout: Duration) -> Option<LockView> {
        self.lock_local(key).ok()?.value
    }

    /// Runs a query without blocking. The result may be stale.
    fn query_async(&self, query: Query, done: QueryCompletion) {
        done(self.query_local(&query).map(|read| read.value));
    }

    /// Like [`Backend::query_async`], but in a cluster the result is never stale.
    fn query_linearizable_async(&self, query: Query, done: QueryCompletion) {
        self.query_async(query, done);
    }

    /// Returns the numbers of sessions, keys and locks, without contacting another node. A client
    /// counts only its own sessions, keys and locks.
    fn local_counts(&self) -> Result<LedgerCounts> {
        self.counts()
    }

    /// Watches the holders of a key or a prefix in the nearest copy of the ledger.
    fn watch(&self, pattern: KeyPattern) -> Result<KeyWatch>;

    /// On a client, starts a watch whose initial state arrives asynchronously. Other nodes return
    /// `None`, because they can read their own copy of the ledger without blocking.
    fn watch_async(&self, _pattern: KeyPattern) -> Result<Option<KeyWatch>> {
        Ok(None)
    }

    /// Returns the data directory's metadata store, if any.
    fn state_store(&self) -> Option<Arc<RedbState>> {
        None
    }

    /// Returns the status of the log, if this process has one.
    fn storage(&self) -> Option<StorageStatus> {
        None
    }

    /// Raises the ledger's feature level to that of the members. A ledger that is not stored always
    /// has the level of its process.
    ///
    /// # Errors
    /// [`Status::Unsupported`] or [`Status::Unavailable`] if a member is older or offline.
    fn finish_upgrade(&self) -> Result<()> {
        Ok(())
    }

    /// Raises a limit of a stored ledger.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if `value` is below the limit; [`Status::Misuse`] if the ledger
    /// is not stored.
    fn raise_limit(&self, limit: LedgerLimit, _value: u64) -> Result<()> {
        let setting = limit.setting();
        let message =
            format!("cannot raise {setting}: this node stores no ledger; change the setting");
        Err(Error::new(Status::Misuse, message))
    }

    /// Returns the capabilities of the host's lock service, if that is the backend.
    fn lock_service(&self) -> Option<&Capabilities> {
        None
    }

    /// Returns an interface to the handover operations of the host's lock service. Returns `None`
    /// unless the backend is a lock service that supports handover. Each call uses the engine's
    /// timeout.
    fn handover_service(&self) -> Option<HandoverCalls<'_>> {
        None
    }

    /// Returns the send time of the lock service call that acquired or last renewed a grant, and
    /// the TTL in ms that the holder may count from then.
    fn last_renewal(&self, _: SessionId, _: &Key, _: Token) -> Option<(Moment, u32)> {
        None
    }

    /// Like [`Backend::submit`], for the renewal of a grant that its holder has given up.
    fn submit_trim(&self, request: &Request, done: Completion) {
        self.submit(request, done);
    }

    /// Stops the renewals that the engine itself sends for a session, so that its grants expire.
    fn abandon_session(&self, _session: SessionId) {}

    /// On a client: returns why no member can be connected to, if all of them have been tried.
    fn link_error(&self) -> Option<Error> {
        None
    }

    /// Returns the cluster interface, if this node is a member or a client.
    #[cfg(feature = "cluster")]
    fn as_cluster(&self) -> Option<super::ClusterEngine<'_>> {
        None
    }
}

/// Owns a node's [`Backend`] and dereferences to it.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "one per node, and a box would slow the hot path")]
pub enum Engine {
    /// The in-memory ledger, whose hot path avoids dynamic dispatch.
    Memory(MemoryEngine),
    /// Any other backend.
    Boxed(Box<dyn Backend>),
}

impl Deref for Engine {
    type Target = dyn Backend;

    #[inline]
    fn deref(&self) -> &Self::Target {
        match self {
            Engine::Memory(engine) => engine,
            Engine::Boxed(backend) => &**backend,
        }
    }
}

impl LedgerReader for Engine {
    fn query(&self, query: Query) -> Result<QueryResult> {
        (**self).query(query)
    }
}

impl Engine {
    /// Wraps a backend other than the in-memory ledger.
    pub fn boxed(backend: impl Backend + 'static) -> Engine {
        Engine::Boxed(Box::new(backend))
    }

    /// Returns the in-memory ledger, if that is the backend.
    #[inline]
    pub fn as_memory(&self) -> Option<&MemoryEngine> {
        match self {
            Engine::Memory(engine) => Some(engine),
            Engine::Boxed(_) => None,
        }
    }

    /// See [`Backend::submit`]. This and the next two methods hide those of the backend, so that
    /// no backend can drop a completion without its being called.
    pub fn submit(&self, request: &Request, done: Completion) {
        (**self).submit(request, exactly_once(done));
    }

    /// See [`Backend::query_async`].
    pub fn query_async(&self, query: Query, done: QueryCompletion) {
        (**self).query_async(query, exactly_once(done));
    }

    /// See [`Backend::query_linearizable_async`].
    pub fn query_linearizable_async(&self, query: Query, done: QueryCompletion) {
        (**self).query_linearizable_async(query, exactly_once(done));
    }

    /// See [`Backend::submit_trim`].
    pub(crate) fn submit_trim(&self, request: &Request, done: Completion) {
        (**self).submit_trim(request, exactly_once(done));
    }

    /// Like [`Engine::submit`], but also drops `receipt` at the first response.
    pub(crate) fn submit_with_receipt(
        &self,
        request: &Request,
        receipt: Receipt,
        done: Completion,
    ) {
        if wait_id(request).is_some() {
            return self.submit_wait(request, receipt, exactly_once(done));
        }
        let done = move |result| {
            done(result);
            drop(receipt);
        };
        self.submit(request, Box::new(done));
    }

    /// Executes an operation that may safely arrive late; see [`Op::overwrites`].
    pub(crate) fn execute_op(&self, session: SessionId, op: impl Into<Op>) -> Result<Outcome> {
        self.execute(&unordered(session, op.into()))
    }

    /// Like [`receive`], for the result of an operation, and for a caller that holds no mutex.
    pub(crate) fn receive<T>(&self, receiver: &mpsc::Receiver<T>) -> Result<T> {
        let mut result = None;
        if let Some(reader) = self.response_reader() {
            reader.read(&mut || {
                result = receiver.try_recv().ok();
                result.is_none()
            });
        }
        result.map_or_else(|| receive(receiver), Ok)
    }

    /// Non-blocking form of [`Engine::execute_op`].
    pub(crate) fn submit_op(&self, session: SessionId, op: impl Into<Op>, done: Completion) {
        self.submit(&unordered(session, op.into()), done);
    }

    /// Returns whether this node is a client of a cluster, and so has no copy of the ledger.
    pub fn is_client(&self) -> bool {
        self.kind() == EngineKind::Client
    }

    /// Returns whether the ledger's availability depends on a quorum that includes other processes.
    pub fn needs_quorum(&self) -> bool {
        matches!(self.kind(), EngineKind::Member | EngineKind::Client)
    }

    /// Returns whether this node's operations go through a Raft log, locally or in a cluster. If
    /// so, an operation that returned an error may still take effect, and a release may be
    /// acknowledged before it commits and then be lost.
    pub fn outcome_may_be_unknown(&self) -> bool {
        matches!(self.kind(), EngineKind::Standalone | EngineKind::Member | EngineKind::Client)
    }

    /// Returns whether each grant has its own deadline, measured from the grant's last renewal
    /// ([`super::EventSink::renewed`]) rather than from the session's last renewal.
    pub fn has_per_grant_deadlines(&self) -> bool {
        self.lock_service().is_some()
    }

    /// Checks that the backend can store data other than locks.
    ///
    /// # Errors
    /// [`Status::Unsupported`] if the backend is a lock service. The message includes `what`.
    pub fn check_can_store(&self, what: &str) -> Result<()> {
        match self.lock_service() {
            None => Ok(()),
            Some(_) => Err(Error::new(
                Status::Unsupported,
                format!(
                    "cannot use {what}: this node uses an external lock service, which stores only \
                     locks"
                ),
            )),
        }
    }
}

/// Returns the ID of a request that can wait for a lock.
pub(super) fn wait_id(request: &Request) -> Option<SessionRequestId> {
    match &request.op {
        Op::Acquire { wait_ms: Some(_), req, .. }
        | Op::AcquireAll { wait_ms: Some(_), req, .. } => {
            Some(SessionRequestId { session: request.session, req: *req })
        }
        _ => None,
    }
}

fn unordered(session: SessionId, op: Op) -> Request {
    debug_assert!(!op.overwrites(), "a late {op:?} could undo a later request");
    Request { session, seq: 0, op }
}

/// Reads a node's applied state without contacting a quorum. Results may be stale.
pub(crate) struct LocalLedger<'a>(pub(crate) &'a Engine);

impl LedgerReader for LocalLedger<'_> {
    fn query(&self, query: Query) -> Result<QueryResult> {
        Ok(self.0.query_local(&query)?.value)
    }
}
