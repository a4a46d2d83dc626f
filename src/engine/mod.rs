//! Executes operations on a ledger: in memory, replicated by Raft, through a connection to a
//! cluster, or in a lock service that the host provides.

mod backend;
#[cfg(feature = "cluster")]
mod calls;
#[cfg(feature = "cluster")]
mod client_access;
#[cfg(feature = "cluster")]
mod client_service;
#[cfg(feature = "cluster")]
mod client_sessions;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod client_test;
#[cfg(feature = "cluster")]
mod client_turns;
#[cfg(feature = "cluster")]
mod client_watches;
#[cfg(feature = "cluster")]
mod cluster;
#[cfg(any(test, tenure_fuzz))]
pub(crate) mod conversation;
mod delivery;
#[cfg(not(feature = "cluster"))]
mod epochs_only;
mod memory;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod memory_test;
mod plugged;
#[cfg(feature = "cluster")]
mod raft;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod raft_test;
mod reader;
#[cfg(feature = "cluster")]
mod recovery;
#[cfg(feature = "cluster")]
mod remote;
mod watch;

use std::time::Duration;

use crate::base::{Error, Moment, Result, SessionId, Status, Token};
use crate::ledger::{Event, Outcome, Request};

pub(crate) use backend::LocalLedger;
pub use backend::{Backend, Engine, EngineKind, GRANTS_PER_QUERY, GrantsCompletion, StorageStatus};
#[cfg(feature = "cluster")]
pub use calls::CallOrigin;
#[cfg(feature = "cluster")]
pub use cluster::ClusterEngine;
#[cfg(not(feature = "cluster"))]
pub use epochs_only::EpochsOnlyEngine;
pub use memory::MemoryEngine;
pub use plugged::{PluggedEngine, PluggedOptions};
#[cfg(feature = "cluster")]
pub use raft::{MemberOptions, RaftEngine, RaftOptions};
pub use reader::LedgerReader;
#[cfg(feature = "cluster")]
pub use recovery::{SurvivorReport, inspect_survivor, recover_survivor};
#[cfg(feature = "cluster")]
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
    /// read [`Backend::next_tick`] again.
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
    #[cfg(feature = "cluster")]
    fn handle_call(&self, _origin: &CallOrigin, _payload: &[u8]) -> Result<Vec<u8>> {
        Err(Status::Unavailable.into())
    }

    /// Reports that the engine has ended other than by [`Backend::close`]: its store failed, or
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
