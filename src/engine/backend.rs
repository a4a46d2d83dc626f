//! [`Backend`], the interface that every engine implements, and [`Engine`], which holds one.

use std::ops::Deref;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use super::{Completion, KeyWatch, LedgerReader, LocalRead, MemoryEngine, NumberedCompletion};
use crate::base::interrupt::receive;
use crate::base::{Error, FeatureLevel, Key, Moment, Result, SessionId, Status, Token};
use crate::ledger::schedules::OrchestratorState;
use crate::ledger::{
    GrantId, GrantStatus, KeyPattern, LedgerCounts, LedgerTime, LockView, Op, Outcome, Query,
    QueryResult, Request,
};
use crate::plug::Capabilities;
use crate::store::{RedbState, SyncTimes};

/// Most grants per [`Backend::query_grants`]. With the longest keys they fill half a message.
pub const GRANTS_PER_QUERY: usize = 512;

/// Receives the status of each queried grant, in the order of the query.
pub type GrantsCompletion = Box<dyn FnOnce(Result<Vec<GrantStatus>>) + Send>;

/// Where a node's ledger is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EngineKind {
    /// In this process's memory.
    Memory,
    /// In a data directory, as the only member of a Raft group that has no network.
    Standalone,
    /// In a cluster of which this node is a member.
    Member,
    /// In a cluster of which this node is a client.
    Client,
    /// In a lock service that the host provides.
    LockService,
}

/// State of a node's log and data directory.
#[derive(Debug)]
pub struct StorageStatus {
    /// Durations of the log's syncs.
    pub sync_times: Arc<SyncTimes>,
    /// There is too little free space for new sessions and locks.
    pub is_full: bool,
    /// The parent directory has the marker by which a wiped data directory is detected.
    pub is_marked: bool,
    /// Number of log entries that could not be decoded since the engine was opened.
    pub skipped_entries: u64,
    /// Feature level that a release needs to read the ledger.
    pub ledger_level: FeatureLevel,
}

/// Executes operations on a ledger.
///
/// Methods may be called from any thread, but those that block must not be called from a
/// completion or an event. They fail with [`Status::Closed`] after [`Backend::close`], with
/// [`Status::Poisoned`] after an internal failure, and with [`Status::Unavailable`] when the ledger
/// does not respond in time. The result of the operation itself is in its [`Outcome`].
pub trait Backend: LedgerReader + std::fmt::Debug + Send + Sync {
    /// Returns where the ledger is kept.
    fn kind(&self) -> EngineKind;

    /// Starts an operation. `done` is called once: with the response or, if the operation waits
    /// for a lock, when the wait ends.
    fn submit(&self, request: &Request, done: Completion);

    /// Starts an operation that does not wait for a lock. `done` receives the request as it was
    /// sent. If that has a sequence number, resending it is idempotent.
    fn submit_numbered(&self, request: Request, done: NumberedCompletion) {
        self.submit(&request.clone(), Box::new(move |outcome| done(request, outcome)));
    }

    /// Runs an operation, and blocks until [`Backend::submit`] would complete.
    fn execute(&self, request: &Request) -> Result<Outcome> {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.submit(request, Box::new(move |outcome| drop(sender.send(outcome))));
        receive(&receiver)?
    }

    /// Expires a bounded number of sessions, grants and waits. Does nothing if the Raft leader
    /// advances the ledger's clock.
    fn tick(&self) -> Result<()> {
        Ok(())
    }

    /// Returns a lower bound on the time until [`Backend::tick`] has work; `None` if it has none.
    fn next_tick(&self) -> Option<Duration> {
        None
    }

    /// Ends every wait and rejects all later operations.
    fn close(&self);

    /// Queries the nearest replica, which may be stale: this process's own or, for a client, that
    /// of its member.
    fn query_local(&self, query: &Query) -> Result<LocalRead<QueryResult>> {
        Ok(LocalRead { value: self.query(query.clone())?, applied: 0, age: Duration::ZERO })
    }

    /// Reads one lock, as [`Backend::query_local`] does.
    fn lock_local(&self, key: &Key) -> Result<LocalRead<Option<LockView>>>;

    /// Reads one lock for an error message. Blocks for at most `timeout`; `None` if unknown.
    fn lock_within(&self, key: &Key, _timeout: Duration) -> Option<LockView> {
        self.lock_local(key).ok()?.value
    }

    /// Queries the status of grants without blocking. The result may be stale.
    fn query_grants(&self, grants: Vec<GrantId>, done: GrantsCompletion) {
        done(self.query_local(&Query::Grants(grants)).and_then(|read| match read.value {
            QueryResult::Grants(statuses) => Ok(statuses),
            _ => Err(Status::Internal.into()),
        }));
    }

    /// Returns the counts that are known without blocking.
    fn local_counts(&self) -> Result<LedgerCounts> {
        self.counts()
    }

    /// Watches the holders of a key or a prefix on the nearest replica.
    fn watch(&self, pattern: KeyPattern) -> Result<KeyWatch>;

    /// On a client, starts a watch whose initial state arrives later. Other nodes return `None`,
    /// because they can read their own replica without blocking.
    fn watch_later(&self, _pattern: KeyPattern) -> Result<Option<KeyWatch>> {
        Ok(None)
    }

    /// Calls `read` once with the schedules in this process's replica and the ledger's clock.
    /// Fails with [`Status::Misuse`] if the process has no replica.
    fn read_schedules(&self, _read: &mut dyn FnMut(&OrchestratorState, LedgerTime)) -> Result<()> {
        Err(Error::new(Status::Misuse, "cannot run schedules: this node has no replica"))
    }

    /// Returns the store for small values in the data directory, if there is one.
    fn state_store(&self) -> Option<Arc<RedbState>> {
        None
    }

    /// Returns the state of the log, if this process has one.
    fn storage(&self) -> Option<StorageStatus> {
        None
    }

    /// Returns the capabilities of the host's lock service, if that keeps the locks.
    fn lock_service(&self) -> Option<&Capabilities> {
        None
    }

    /// Returns when the call that acquired or last renewed a grant was sent to the lock service.
    fn since(&self, _session: SessionId, _key: &Key, _token: Token) -> Option<Moment> {
        None
    }

    /// Returns the interface to the cluster, if this node is a member or a client.
    #[cfg(feature = "cluster")]
    fn as_cluster(&self) -> Option<super::ClusterEngine<'_>> {
        None
    }
}

/// A node's [`Backend`], to which it dereferences.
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

    /// Executes an operation without a sequence number, so a repetition is not recognized.
    pub(crate) fn execute_op(&self, session: SessionId, op: impl Into<Op>) -> Result<Outcome> {
        self.execute(&Request { session, seq: 0, op: op.into() })
    }

    /// As [`Engine::execute_op`], without waiting: `done` receives the outcome.
    pub(crate) fn submit_op(&self, session: SessionId, op: impl Into<Op>, done: Completion) {
        self.submit(&Request { session, seq: 0, op: op.into() }, done);
    }

    /// Returns whether this node is a client of a cluster, and so has no replica of the ledger.
    pub fn is_client(&self) -> bool {
        self.kind() == EngineKind::Client
    }

    /// Returns whether the ledger responds only while a quorum of other processes is reachable.
    pub fn needs_quorum(&self) -> bool {
        matches!(self.kind(), EngineKind::Member | EngineKind::Client)
    }

    /// Returns whether the caller must assign sequence numbers to make its retries idempotent. A
    /// client engine assigns them itself.
    pub fn needs_numbers(&self) -> bool {
        matches!(self.kind(), EngineKind::Standalone | EngineKind::Member)
    }

    /// Returns whether an operation may take effect although it failed, and whether an acknowledged
    /// release may be lost.
    pub fn answers_may_be_lost(&self) -> bool {
        self.needs_numbers() || self.is_client()
    }

    /// Returns whether each grant has a deadline of its own, counted from its last renewal
    /// ([`super::EventSink::renewed`]) and not from its session's.
    pub fn counts_each_grant(&self) -> bool {
        self.lock_service().is_some()
    }

    /// Checks that the backend can store more than locks.
    ///
    /// # Errors
    /// [`Status::Misuse`] for a lock service. The message names `what`.
    pub fn check_stores(&self, what: &str) -> Result<()> {
        match self.lock_service() {
            None => Ok(()),
            Some(_) => {
                Err(Error::new(Status::Misuse, format!("a host's lock service keeps no {what}")))
            }
        }
    }

    /// Returns what `read` computes from the schedules and the ledger's clock.
    ///
    /// # Errors
    /// As [`Backend::read_schedules`].
    pub fn orch<R>(&self, read: impl FnOnce(&OrchestratorState, LedgerTime) -> R) -> Result<R> {
        let (mut read, mut result) = (Some(read), None);
        self.read_schedules(&mut |state, clock| result = read.take().map(|f| f(state, clock)))?;
        result.ok_or_else(|| Status::Internal.into())
    }
}

/// Reads what a node has applied, without waiting for a majority.
pub(crate) struct LocalLedger<'a>(pub(crate) &'a Engine);

impl LedgerReader for LocalLedger<'_> {
    fn query(&self, query: Query) -> Result<QueryResult> {
        Ok(self.0.query_local(&query)?.value)
    }
}
