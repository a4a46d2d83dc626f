//! The commands that end others' grants or sessions.
//!
//! A request can arrive long after its caller has timed out. If it named only a key or a client, it
//! would then evict whoever had that name by that time. So a command first reads the highest token
//! and session ID that the ledger has issued, and its operation spares everything above them. Both
//! numbers only increase, and the read is linearizable. The operation therefore covers all that
//! existed when the call began, and nothing that began after the call had ended.
//!
//! The bounds are those of the whole ledger. To read the holders of the lock instead would need the
//! `read` permission, which these commands do not require.
//!
//! A bounded operation would raise a ledger to [`BOUNDED_COMMANDS`], and so rule out a downgrade.
//! Until the operator has finished that upgrade, the commands send the unbounded operations.

use super::convert::unexpected;
use crate::base::{Key, Result, SessionId, Status, Token};
use crate::engine::{Engine, LedgerReader};
use crate::ledger::replication::GROUP_LOCK_PREFIX;
use crate::ledger::{BOUNDED_COMMANDS, LastIssued, Op, Outcome, Query, QueryResult, queries};

/// Returns `None` if the ledger must not be sent a bounded operation.
fn read_bounds(engine: &Engine) -> Result<Option<LastIssued>> {
    Ok(read_last_issued(engine)?.filter(|last| last.level >= BOUNDED_COMMANDS))
}

/// Returns `None` if the ledger is certainly below the level that introduced this query.
pub(super) fn read_last_issued(engine: &Engine) -> Result<Option<LastIssued>> {
    match engine.query(Query::LastIssued) {
        Ok(QueryResult::LastIssued(last)) => Ok(Some(last)),
        Ok(other) => Err(queries::unexpected(&other)),
        // A member that lacks the query keeps its ledger below the level. A lock service lacks the
        // operation too, and its error for that names the caller's command.
        Err(error) if error.status() == Status::Unsupported => Ok(None),
        Err(error) => Err(error),
    }
}

pub(super) fn force_release_op(key: Key, max_token: Option<Token>, delay_ms: u32) -> Op {
    match max_token {
        Some(max_token) => Op::ForceReleaseUpTo { key, max_token, delay_ms },
        None => Op::ForceRelease { key, token: None, delay_ms: Some(delay_ms) },
    }
}

/// The holders that a lock had when a command began.
pub(crate) struct CurrentHolders<'a> {
    engine: &'a Engine,
    key: Key,
    /// `None` stands for whoever holds the lock when the operation arrives.
    pub(super) max_token: Option<Token>,
}

impl<'a> CurrentHolders<'a> {
    pub(crate) fn read(engine: &'a Engine, key: &[u8]) -> Result<CurrentHolders<'a>> {
        let key = Key::new(key)?;
        // A group's primary keeps its role while its lock is free, and then has no grant that a
        // token could name. Only the unbounded operation deposes it.
        let is_group = key.as_bytes().starts_with(GROUP_LOCK_PREFIX);
        let bounds = if is_group { None } else { read_bounds(engine)? };
        Ok(CurrentHolders { engine, key, max_token: bounds.map(|bounds| bounds.max_token) })
    }

    /// Returns the holders that an earlier [`CurrentHolders::read`] has found to have `max_token`.
    pub(super) fn up_to(engine: &'a Engine, key: &[u8], max_token: Option<Token>) -> Result<Self> {
        Ok(CurrentHolders { engine, key: Key::new(key)?, max_token })
    }

    /// Returns whether the grant of this lock that has `token` is one of them.
    #[cfg(feature = "cluster")]
    pub(crate) fn includes(&self, token: Token) -> bool {
        self.max_token.is_none_or(|max_token| token <= max_token)
    }

    /// Ends their grants. Returns false if none of them still held the lock.
    pub(crate) fn force_release(&self, delay_ms: u32) -> Result<bool> {
        let op = force_release_op(self.key.clone(), self.max_token, delay_ms);
        match self.engine.execute_op(SessionId(0), op)? {
            Outcome::ReleasedMany { count } => Ok(count > 0),
            other => Err(unexpected(other)),
        }
    }

    /// Asks them to release the lock, in the name of the session `by`. Returns how many of them
    /// still held it.
    pub(crate) fn revoke(
        &self,
        by: SessionId,
        reason: &str,
        force_after_ms: Option<u32>,
    ) -> Result<u64> {
        let (key, reason) = (self.key.clone(), reason.to_owned());
        let op = match self.max_token {
            Some(max_token) => Op::RevokeUpTo { key, max_token, reason, force_after_ms },
            None => Op::Revoke { key, token: None, reason, force_after_ms },
        };
        match self.engine.execute_op(by, op)? {
            Outcome::Revoking { count } => Ok(count),
            other => Err(unexpected(other)),
        }
    }
}

/// Ends the sessions that have this name now, and returns their number. All batches share one
/// bound.
#[cfg(feature = "cluster")]
pub(super) fn end_sessions(engine: &Engine, name: &str) -> Result<u64> {
    let max_session = read_bounds(engine)?.map(|bounds| bounds.max_session);
    let (mut total, mut cursor) = (0, Some(SessionId(0)));
    while let Some(from) = cursor {
        let name = name.to_owned();
        let op = match max_session {
            Some(max_session) => Op::EndSessionsUpTo { name, from, max_session },
            None => Op::EndSessions { name, from },
        };
        match engine.execute_op(SessionId(0), op)? {
            Outcome::SessionsEnded { count, next } => (total, cursor) = (total + count, next),
            other => return Err(unexpected(other)),
        }
    }
    Ok(total)
}
