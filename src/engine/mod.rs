//! One interface over every kind of ledger: in memory, in a data directory, replicated by a
//! cluster, or kept by a host's lock service.

mod calls;
mod client_access;
mod client_service;
mod client_sessions;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod client_test;
mod client_turns;
mod client_watches;
#[cfg(any(test, tenure_fuzz))]
pub(crate) mod conversation;
mod delivery;
mod durable;
mod memory;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod memory_test;
mod plugged;
mod raft;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod raft_test;
mod reader;
mod recovery;
mod remote;
mod watch;

use std::time::Duration;

use crate::base::{Error, FeatureLevel, Key, Moment, Result, SessionId, Status, Token};
use crate::ledger::{
    Event, KeyPattern, Ledger, LedgerTime, LockView, Outcome, Query, QueryResult, Request, Spec,
    schedules,
};
use crate::store::SyncTimes;

pub use calls::CallOrigin;
pub use durable::{DataDirValues, DurableEngine, DurableOptions, DurableStatus};
pub use memory::MemoryEngine;
pub use plugged::{PluggedEngine, PluggedOptions};
pub use raft::{RaftEngine, RaftOptions};
pub use reader::LedgerReader;
pub use recovery::{SurvivorReport, inspect_survivor, recover_survivor};
pub use remote::ClientEngine;
pub use watch::KeyWatch;

/// Receives the result of an operation, exactly once. Called on the thread that ended the
/// operation, with no lock of the engine held.
pub type Completion = Box<dyn FnOnce(Result<Outcome>) + Send>;

/// As [`Completion`], with the operation as it was sent.
pub type NumberedCompletion = Box<dyn FnOnce(Request, Result<Outcome>) + Send>;

/// Identifies a request of a session that may still be waiting, as in
/// [`crate::ledger::Op::Cancel`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SessionRequestId {
    /// The session that made the request.
    pub session: SessionId,
    /// The session's number for the request.
    pub req: u64,
}

/// Receives the events of an engine. Called on any thread, one call at a time, with no lock of
/// the engine held; must not block.
pub trait EventSink: Send + Sync {
    /// Receives an event. The end of a wait that has a [`Completion`] goes to the completion
    /// instead.
    fn event(&self, event: Event);

    /// Reports a deadline earlier than all others: a thread that sleeps until the next tick must
    /// read [`Engine::next_tick`] again.
    fn nearer_deadline(&self);

    /// Reports that the lock service has acknowledged the renewal of one grant. The renewal was
    /// sent at `sent`, and the grant lives for `ttl_ms` from then. Only engines with
    /// [`Engine::counts_each_grant`] call this, in any order and without waiting for the
    /// delivery of events.
    fn renewed(&self, session: SessionId, token: Token, ttl_ms: u32, sent: Moment) {
        let _ = (session, token, ttl_ms, sent);
    }

    /// Called when this member has installed a snapshot, and so has missed the events in between.
    fn missed_events(&self) {}

    /// Returns whether somebody waits for events. Otherwise a member of a cluster may deliver them
    /// up to a heartbeat later. Called often.
    fn needs_events(&self) -> bool {
        true
    }

    /// Reports that a connection to another process of the cluster has ended, so that the process
    /// may be gone.
    fn disconnected(&self, process: &str) {
        let _ = process;
    }

    /// Takes a sentence for operators about a change of the cluster's leader or members.
    fn cluster_changed(&self, change: &str) {
        let _ = change;
    }

    /// Responds to a call from another member or a client. Runs on a thread that may block, and
    /// concurrently with other calls.
    ///
    /// # Errors
    /// Any error is returned to the caller. A client retries [`Status::Unavailable`].
    fn handle_call(&self, _origin: &CallOrigin, _payload: &[u8]) -> Result<Vec<u8>> {
        Err(Status::Unavailable.into())
    }

    /// Reports that the engine has ended other than by [`Engine::close`]: its store failed, or
    /// its cluster refused it. Every wait has ended by then. Called once.
    fn ended(&self, cause: &Error) {
        let _ = cause;
    }
}

/// Value that was read from one replica, and how recent it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalRead<T> {
    /// Value that was read.
    pub value: T,
    /// Index of the last log entry that the replica had applied; 0 for a ledger in memory, which
    /// has no log.
    pub applied: u64,
    /// Time since the replica last applied an entry. Changes older than this are in the value.
    /// Zero for a ledger without other replicas, where nothing newer exists.
    pub age: Duration,
}

/// A ledger of any kind. Every method may be called from any thread.
#[derive(Debug)]
// There is one per node. Boxing the large variants would cost an extra pointer on each operation
// of a ledger in memory, which matters more than the bytes.
#[allow(clippy::large_enum_variant)]
pub enum Engine {
    /// In this process's memory; gone when the process ends.
    Memory(MemoryEngine),
    /// In a data directory.
    Durable(DurableEngine),
    /// Replicated: this node is a member of a cluster.
    Raft(RaftEngine),
    /// At a lock service that the host runs.
    Plugged(PluggedEngine),
    /// Replicated: this node is a client of the cluster, not a member.
    Client(ClientEngine),
}

impl LedgerReader for Engine {
    fn query(&self, query: Query) -> Result<QueryResult> {
        match self {
            Engine::Memory(engine) => engine.query(query),
            Engine::Durable(engine) => engine.query(query),
            Engine::Raft(engine) => engine.query(query),
            Engine::Plugged(engine) => engine.query(query),
            Engine::Client(engine) => engine.query(query),
        }
    }
}

/// Errors common to all methods: [`crate::base::Status::Closed`] after [`Engine::close`], and
/// [`crate::base::Status::Poisoned`] after an internal failure. The result of the operation
/// itself is in its [`Outcome`].
impl Engine {
    /// Runs an operation and, if it has to wait for a lock, blocks until the wait ends.
    ///
    /// # Errors
    /// The errors common to all methods.
    pub fn execute(&self, request: &Request) -> Result<Outcome> {
        match self {
            Engine::Memory(engine) => engine.execute(request),
            Engine::Durable(engine) => engine.execute(request),
            Engine::Raft(engine) => engine.execute(request),
            Engine::Plugged(engine) => engine.execute(request),
            Engine::Client(engine) => engine.execute(request),
        }
    }

    /// Runs an operation without blocking the caller on a lock. `done` is called once:
    /// immediately, or when the wait ends.
    pub fn submit(&self, request: &Request, done: Completion) {
        match self {
            Engine::Memory(engine) => engine.submit(request, done),
            Engine::Durable(engine) => engine.submit(request, done),
            Engine::Raft(engine) => engine.submit(request, done),
            Engine::Plugged(engine) => engine.submit(request, done),
            Engine::Client(engine) => engine.submit(request, done),
        }
    }

    /// Runs an operation that does not wait for a lock. `done` receives the operation as it was
    /// sent. If the operation has a number, it may be sent again without a second effect.
    pub fn submit_numbered(&self, request: Request, done: NumberedCompletion) {
        match self {
            Engine::Client(engine) => engine.submit_numbered(request, done),
            _ => self.submit(&request.clone(), Box::new(move |answer| done(request, answer))),
        }
    }

    /// Returns whether the caller has to number its operations, so that they can be sent again
    /// without a second effect. A client engine numbers them itself.
    pub fn needs_numbers(&self) -> bool {
        matches!(self, Engine::Raft(_))
    }

    /// Takes a lock if it is free. `req` is the caller's number for the request.
    ///
    /// # Errors
    /// The errors common to all methods.
    #[inline]
    pub fn try_acquire(
        &self,
        session: SessionId,
        key: &Key,
        spec: &Spec,
        req: u64,
    ) -> Result<Outcome> {
        match self {
            Engine::Memory(engine) => engine.try_acquire(session, key, spec, req),
            Engine::Durable(engine) => engine.try_acquire(session, key, spec, req),
            Engine::Raft(engine) => engine.try_acquire(session, key, spec, req),
            Engine::Plugged(engine) => engine.try_acquire(session, key, spec, req),
            Engine::Client(engine) => engine.try_acquire(session, key, spec, req),
        }
    }

    /// Releases a lock.
    ///
    /// # Errors
    /// The errors common to all methods.
    #[inline]
    pub fn release(&self, session: SessionId, key: &Key, token: Token) -> Result<Outcome> {
        match self {
            Engine::Memory(engine) => engine.release(session, key, token),
            Engine::Durable(engine) => engine.release(session, key, token),
            Engine::Raft(engine) => engine.release(session, key, token),
            Engine::Plugged(engine) => engine.release(session, key, token),
            Engine::Client(engine) => engine.release(session, key, token),
        }
    }

    /// Ends the sessions, grants and waits that have expired; a call handles a limited number of
    /// them.
    ///
    /// # Errors
    /// The errors common to all methods.
    pub fn tick(&self) -> Result<()> {
        match self {
            Engine::Memory(engine) => engine.tick(),
            Engine::Durable(engine) => engine.tick(),
            Engine::Raft(engine) => engine.tick(),
            Engine::Plugged(engine) => engine.tick(),
            Engine::Client(_) => Ok(()),
        }
    }

    /// Returns the time until the next tick is due; `None` while nothing can expire. The result
    /// may be too early, never too late.
    pub fn next_tick(&self) -> Option<Duration> {
        match self {
            Engine::Memory(engine) => engine.next_tick(),
            Engine::Durable(engine) => engine.next_tick(),
            // The leader of the cluster moves the ledger's clock.
            Engine::Raft(_) | Engine::Client(_) => None,
            Engine::Plugged(engine) => engine.next_tick(),
        }
    }

    /// Ends every wait and refuses every later operation.
    pub fn close(&self) {
        match self {
            Engine::Memory(engine) => engine.close(),
            Engine::Durable(engine) => engine.close(),
            Engine::Raft(engine) => engine.close(),
            Engine::Plugged(engine) => engine.close(),
            Engine::Client(engine) => engine.close(),
        }
    }

    /// Returns a lock as this replica knows it, without asking another one. The result may be
    /// stale.
    ///
    /// # Errors
    /// The errors common to all methods.
    pub fn lock_local(&self, key: &Key) -> Result<LocalRead<Option<LockView>>> {
        match self {
            Engine::Memory(engine) => engine.lock_local(key),
            Engine::Durable(engine) => engine.lock_local(key),
            Engine::Raft(engine) => engine.lock_local(key),
            Engine::Plugged(engine) => engine.lock_local(key),
            Engine::Client(engine) => engine.lock_local(key),
        }
    }

    /// Watches the holders of a key, or of all keys of a prefix, on this replica.
    ///
    /// # Errors
    /// The errors common to all methods.
    pub fn watch(&self, pattern: KeyPattern) -> Result<KeyWatch> {
        match self {
            Engine::Memory(engine) => engine.watch(pattern),
            Engine::Durable(engine) => engine.watch(pattern),
            Engine::Raft(engine) => engine.watch(pattern),
            Engine::Plugged(engine) => engine.watch(pattern),
            Engine::Client(engine) => engine.watch(pattern),
        }
    }

    /// As [`Engine::watch`], without waiting for the present state, which arrives later. Returns
    /// `None` unless this node is a client. Other nodes have the state in their own process and
    /// read it with [`Engine::lock_local`].
    ///
    /// # Errors
    /// The errors common to all methods.
    pub fn watch_later(&self, pattern: KeyPattern) -> Result<Option<KeyWatch>> {
        match self {
            Engine::Client(engine) => engine.watch_later(pattern).map(Some),
            _ => Ok(None),
        }
    }

    /// Reads the orchestrator's part of the ledger: calls `look` with it and with a reading of the
    /// ledger's clock. On a member of a cluster the state may be stale.
    ///
    /// # Errors
    /// The errors common to all methods.
    pub fn orch<R: Send + 'static>(
        &self,
        look: impl FnOnce(&schedules::OrchestratorState, LedgerTime) -> R + Send + 'static,
    ) -> Result<R> {
        match self {
            Engine::Memory(engine) => engine.orch(look),
            Engine::Durable(engine) => engine.orch(look),
            Engine::Raft(engine) => engine.orch(look),
            Engine::Plugged(_) => {
                Err(Error::new(Status::Misuse, "a host's lock service keeps no schedules"))
            }
            Engine::Client(_) => {
                Err(Error::new(Status::Misuse, "a client runs no schedules: a member does"))
            }
        }
    }

    /// Answers a query from the copy of the ledger that this process has, which may be old. Does not
    /// wait for other members. A client, which has no copy, asks the member that it is connected to.
    ///
    /// # Errors
    /// The errors common to all methods.
    pub fn query_local(&self, query: &Query) -> Result<LocalRead<QueryResult>> {
        match self {
            Engine::Raft(engine) => Ok(engine.query_local(query)),
            Engine::Client(engine) => engine.query_local(query),
            _ => {
                Ok(LocalRead { value: self.query(query.clone())?, applied: 0, age: Duration::ZERO })
            }
        }
    }

    /// Returns the durations of the syncs of this process's log; `None` if it has no log.
    pub fn sync_times(&self) -> Option<&SyncTimes> {
        match self {
            Engine::Durable(engine) => Some(engine.sync_times()),
            Engine::Raft(engine) => Some(engine.sync_times()),
            Engine::Memory(_) | Engine::Plugged(_) | Engine::Client(_) => None,
        }
    }

    /// Returns whether this process's disk has too little space for new sessions and locks.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Engine::Durable(engine) => engine.is_full(),
            Engine::Raft(engine) => engine.consensus().is_disk_full(),
            Engine::Memory(_) | Engine::Plugged(_) | Engine::Client(_) => false,
        }
    }

    /// Returns the runtime of the engine's network, for tasks that end with the engine. Its one
    /// thread must not be blocked. `None` for an engine without a cluster.
    pub fn runtime(&self) -> Option<&tokio::runtime::Handle> {
        match self {
            Engine::Raft(engine) => Some(engine.consensus().runtime()),
            Engine::Client(engine) => Some(engine.runtime()),
            Engine::Memory(_) | Engine::Durable(_) | Engine::Plugged(_) => None,
        }
    }

    /// Returns the name of the member to which a client is connected; `None` on other nodes.
    pub fn member_in_use(&self) -> Option<String> {
        match self {
            Engine::Client(engine) => engine.member_in_use(),
            _ => None,
        }
    }

    /// Returns the names of the members to which this node's requests fail at once, because they do
    /// not answer.
    pub fn silent_members(&self) -> Vec<String> {
        match self {
            Engine::Raft(engine) => engine.net().map(|net| net.silent).unwrap_or_default(),
            Engine::Client(engine) => {
                // A client dials addresses. The names are those that the cluster has told it.
                let silent = engine.status().map(|link| link.net.silent).unwrap_or_default();
                let (_, mut members) = engine.known_members();
                members.retain(|member| silent.contains(&member.address));
                members.into_iter().map(|member| member.name).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Lets a client go on to another member if it uses the one with this name, which may not answer
    /// any more. Has no effect on other nodes. Does not block.
    pub fn leave_member(&self, name: &str) {
        if let Engine::Client(engine) = self {
            engine.leave_member(name);
        }
    }

    /// Returns the number of log entries that could not be read and were left out since the
    /// engine was opened.
    pub fn skipped_entries(&self) -> u64 {
        match self {
            Engine::Durable(engine) => engine.skipped_entries(),
            Engine::Raft(engine) => engine.consensus().skipped_entries(),
            Engine::Memory(_) | Engine::Plugged(_) | Engine::Client(_) => 0,
        }
    }

    /// Returns the feature level that a release needs to read the ledger of this process. `None` if
    /// no other release ever reads it.
    pub fn ledger_level(&self) -> Option<FeatureLevel> {
        match self {
            Engine::Durable(engine) => Some(engine.ledger_level()),
            Engine::Raft(engine) => Some(engine.consensus().read_local(Ledger::level)),
            Engine::Memory(_) | Engine::Plugged(_) | Engine::Client(_) => None,
        }
    }

    /// Returns whether each grant has a deadline of its own, counted from the grant's last
    /// renewal ([`EventSink::renewed`]) and not from its session's.
    pub fn counts_each_grant(&self) -> bool {
        matches!(self, Engine::Plugged(_))
    }

    /// Returns whether an operation may run although its caller receives an error, because the
    /// answer was lost on its way.
    pub fn answers_may_be_lost(&self) -> bool {
        matches!(self, Engine::Raft(_) | Engine::Client(_))
    }

    /// Returns when a grant was acquired or last renewed: the time at which that call was sent.
    /// `None` if the grant has ended, and for engines without [`Engine::counts_each_grant`].
    pub fn since(&self, session: SessionId, key: &Key, token: Token) -> Option<Moment> {
        match self {
            Engine::Plugged(engine) => engine.since(session, key, token),
            _ => None,
        }
    }
}
