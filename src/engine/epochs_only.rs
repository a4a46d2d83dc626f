//! The engine for a node with a data directory in the *minimal build*, which is compiled without
//! the `cluster` feature and so has no Raft.
//!
//! This engine stores gate epochs in the data directory's metadata database, the state store, as
//! the full build does. There is no log, so lock requests are rejected: granting locks from memory
//! would reissue fencing tokens after a restart.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::{Backend, Completion, EngineKind, KeyWatch, LedgerReader, LocalRead, MemoryEngine};
use crate::base::sync::lock;
use crate::base::{Error, Key, Result};
use crate::ledger::{KeyPattern, LedgerCounts, LockView, Op, Query, QueryResult, Request};
use crate::store::{DataDir, RedbState, StateStore};

/// Keeps sessions in memory and gate epochs in a data directory.
#[derive(Debug)]
pub struct EpochsOnlyEngine {
    sessions: MemoryEngine,
    state: Arc<RedbState>,
    /// Keeps the directory locked until the engine is closed.
    dir: Mutex<Option<DataDir>>,
}

fn no_durable_locks() -> Error {
    Error::not_in_minimal_build("use locks on a node with a data_dir")
}

impl EpochsOnlyEngine {
    /// Opens the state store in `dir`.
    ///
    /// # Errors
    /// Same as [`RedbState::open`].
    pub fn open(dir: DataDir, sessions: MemoryEngine) -> Result<EpochsOnlyEngine> {
        // A clean shutdown is recorded only in the log, and this build has no log. So every start
        // is treated as a crash recovery.
        let state = RedbState::open(dir.disk().as_ref(), dir.identity().disk_id, true)?;
        Ok(EpochsOnlyEngine { sessions, state: Arc::new(state), dir: Mutex::new(Some(dir)) })
    }
}

impl LedgerReader for EpochsOnlyEngine {
    fn query(&self, _: Query) -> Result<QueryResult> {
        Err(no_durable_locks())
    }
}

impl Backend for EpochsOnlyEngine {
    fn kind(&self) -> EngineKind {
        EngineKind::Standalone
    }

    fn submit(&self, request: &Request, done: Completion) {
        match request.op {
            Op::OpenSession { .. } | Op::RenewSession | Op::CloseSession => {
                self.sessions.submit(request, done);
            }
            _ => done(Err(no_durable_locks())),
        }
    }

    fn tick(&self) -> Result<()> {
        self.state.check()?;
        self.sessions.tick()
    }

    fn next_tick(&self) -> Option<Duration> {
        self.sessions.next_tick()
    }

    fn close(&self) {
        self.sessions.close();
        self.state.close();
        drop(lock(&self.dir).take());
    }

    fn lock_local(&self, _: &Key) -> Result<LocalRead<Option<LockView>>> {
        Err(no_durable_locks())
    }

    fn local_counts(&self) -> Result<LedgerCounts> {
        self.sessions.counts()
    }

    fn watch(&self, _: KeyPattern) -> Result<KeyWatch> {
        Err(no_durable_locks())
    }

    fn state_store(&self) -> Option<Arc<RedbState>> {
        Some(self.state.clone())
    }
}
