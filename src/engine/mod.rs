//! An *engine* executes a node's operations on the ledger. There is one engine for each location of
//! the ledger: this process's memory, a Raft log, a remote cluster, or a lock service that the host
//! provides.
//!
//! | engine | selected by | location of the ledger |
//! |---|---|---|
//! | `MemoryEngine` | default | process memory |
//! | `RaftEngine` | `data_dir` | the data directory; without `listen`, Raft has one voter |
//! | `ClientEngine` | `connect` | the cluster's members |
//! | `LockServiceEngine` | `etcd`, or the host's lock service | none; the service has the locks |
//! | `EpochsOnlyEngine` | `data_dir` in the minimal build | none; only gate epochs are persisted |
//!
//! # The path of a lock request
//! 1. `Session::try_acquire` validates its arguments, records the send time, and calls the engine.
//! 2. In memory, the calling thread locks the ledger, advances its clock and applies the operation.
//!    With Raft, the operation joins the leader's next log entry, which is applied once a quorum
//!    has persisted it.
//! 3. The ledger checks that the session is alive and the lock is available. It then grants the
//!    lock with the next fencing token, or queues the request if that may wait.
//! 4. The session counts the TTL from the send time, so its deadline precedes the ledger's
//!    (`node::session::grants`). The keeper thread renews all of its grants with one request.
//! 5. If the outcome is unknown, the session cancels the request (`node::session::holder`). It
//!    also releases any grant that no caller owns.

mod backend;
#[cfg(feature = "cluster")]
mod calls;
#[cfg(feature = "cluster")]
mod cluster;
#[cfg(feature = "cluster")]
mod data_dir;
mod delivery;
#[cfg(not(feature = "cluster"))]
mod epochs_only;
pub(crate) mod lock_service;
mod memory;
#[cfg(feature = "cluster")]
mod raft;
mod reader;
#[cfg(feature = "cluster")]
mod recovery;
#[cfg(feature = "cluster")]
mod remote;
#[cfg(feature = "cluster")]
mod restore;
#[cfg(any(test, tenure_fuzz))]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod watches;

use std::time::Duration;

use crate::base::{Error, Moment, Result, SessionId, Status, Token};
use crate::ledger::{Event, Outcome};

#[cfg(feature = "cluster")]
pub use crate::server::CallOrigin;
pub(crate) use backend::LocalLedger;
pub use backend::{Backend, Engine, EngineKind, GRANTS_PER_QUERY, QueryCompletion, StorageStatus};
#[cfg(feature = "cluster")]
pub use cluster::ClusterEngine;
#[cfg(feature = "cluster")]
pub use data_dir::open_data_dir;
#[cfg(not(feature = "cluster"))]
pub use epochs_only::EpochsOnlyEngine;
pub use lock_service::{HandoverCalls, LockServiceEngine, LockServiceEngineOptions};
pub use memory::MemoryEngine;
#[cfg(feature = "cluster")]
pub use raft::{MemberOptions, RaftEngine, RaftOptions};
pub use reader::LedgerReader;
#[cfg(feature = "cluster")]
pub use recovery::{SurvivorReport, inspect_survivor, recover_survivor};
#[cfg(feature = "cluster")]
pub use remote::ClientEngine;
#[cfg(feature = "cluster")]
pub use restore::{RestoreOptions, RestoredMember, restore_snapshot};
pub use watches::KeyWatch;

/// Receives the result of an operation, exactly once. Runs on the thread that completed the
/// operation, with no engine mutex held.
pub type Completion = Box<dyn FnOnce(Result<Outcome>) + Send>;

/// Identifies a request that may still be waiting for a lock, as in [`crate::ledger::Op::Cancel`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SessionRequestId {
    /// The session that issued the request.
    pub session: SessionId,
    /// Request ID within the session.
    pub req: u64,
}

/// Receives an engine's events. Methods run on any thread, with no engine mutex held, and must not
/// block. Calls of [`EventSink::event`] run one at a time, but other methods may run concurrently.
pub trait EventSink: Send + Sync {
    /// Receives an event. An event that ends a request's wait for a lock is not delivered here if
    /// the request has a [`Completion`]. The completion receives the result instead.
    fn event(&self, event: Event);

    /// Called when a new deadline is earlier than all existing deadlines. A thread may be sleeping
    /// until it is time to call [`Backend::tick`], which expires leases. That thread must wake up
    /// and call [`Backend::next_tick`] again to learn the earlier time.
    fn earlier_deadline(&self);

    /// Called when the lock service acknowledges a grant's renewal. The grant is valid for `ttl_ms`
    /// from `sent_at`, the time the renewal was sent.
    ///
    /// An engine calls this method only if [`Engine::has_per_grant_deadlines`] is true. The calls
    /// may arrive in any order and are not serialized with event delivery.
    fn renewed(&self, session: SessionId, token: Token, ttl_ms: u32, sent_at: Moment) {
        let _ = (session, token, ttl_ms, sent_at);
    }

    /// Called after this member installs a snapshot. The log entries that the snapshot replaces are
    /// never applied here, so their events are not delivered.
    fn missed_events(&self) {}

    /// Returns whether this sink needs events promptly. If not, a cluster member may delay events
    /// by up to one heartbeat interval. Called frequently.
    fn needs_events(&self) -> bool {
        true
    }

    /// Called when a connection to another process in the cluster closes. That process may have
    /// exited.
    fn disconnected(&self, process: &str) {
        let _ = process;
    }

    /// Receives an operator-facing description of a leader or membership change.
    fn cluster_changed(&self, change: &str) {
        let _ = change;
    }

    /// Handles an RPC from another member or a client. Unlike the other methods, it may block and
    /// may run concurrently with other calls.
    ///
    /// # Errors
    /// Any error is returned to the caller. A client retries on [`Status::Unavailable`].
    #[cfg(feature = "cluster")]
    fn handle_call(&self, _origin: &CallOrigin, _payload: &[u8]) -> Result<Vec<u8>> {
        Err(Status::Unavailable.into())
    }

    /// Called once if the engine stops for a reason other than [`Backend::close`]: a storage
    /// failure, or rejection by the cluster. All waits have already failed at that point.
    fn stopped(&self, cause: &Error) {
        let _ = cause;
    }
}

/// A value read from one copy of the ledger, with its staleness.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalRead<T> {
    /// The value.
    pub value: T,
    /// Index of the last log entry that was applied to this copy, or 0 for an in-memory ledger,
    /// which has no log.
    pub applied: u64,
    /// Time since an entry was last applied to this copy. The value may lack any change made since
    /// then, and also earlier changes that had not reached this copy yet. Zero for an unreplicated
    /// ledger, which is always current.
    pub age: Duration,
}
