//! Builds the timeout error for a contended lock, which names the holder and suggests a remedy.

use std::time::Duration;

use super::Session;
use crate::base::{Error, Key, SessionId, Status};
use crate::ledger::LockView;
use crate::node::wake::Deadline;

/// Maximum time that a client spends looking up holders.
const HOLDER_LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);

impl Session {
    /// Builds the [`Status::Timeout`] error for a lock request. The error names the first
    /// unavailable lock and its holder, and carries the holder's token. If `may_wait` is set, a
    /// client node spends up to 100 ms querying the connected member for the holder. Otherwise a
    /// client node omits the holder.
    #[cold]
    pub fn timeout_error(&self, keys: &[Key], may_wait: bool) -> Error {
        let deadline =
            Deadline::after(if may_wait { HOLDER_LOOKUP_TIMEOUT } else { Duration::ZERO });
        let lookup = |key: &Key| self.context.engine.lock_with_timeout(key, deadline.remaining());
        let is_unavailable = |lock: &LockView| !lock.holders.is_empty() || lock.delay_ms > 0;
        let Some(lock) = keys.iter().filter_map(lookup).find(is_unavailable) else {
            let names = describe_locks(keys);
            let message = "increase the timeout, or look up the holder with `holder`";
            return Error::new(
                Status::Timeout,
                format!("timed out waiting for {names}; {message}"),
            );
        };
        timeout_error_for(&lock, self.id())
    }
}

pub(super) fn describe_locks(keys: &[Key]) -> String {
    match keys {
        [key] => format!("lock {key}"),
        [key, ..] => format!("lock {key} and {} more", keys.len() - 1),
        [] => "a lock".to_owned(),
    }
}

/// Builds the error for a request of `session` that timed out because `lock` is unavailable.
pub(super) fn timeout_error_for(lock: &LockView, session: SessionId) -> Error {
    let key = &lock.key;
    let Some(holder) = lock.holders.first() else {
        if lock.delay_ms == 0 {
            let message = format!(
                "timed out waiting for lock {key}: an earlier request is waiting for it together \
                 with other locks; increase the timeout"
            );
            return Error::new(Status::Timeout, message);
        }
        let message = format!(
            "timed out waiting for lock {key}: its last holder lost it, and the lock-delay \
                 lasts another {} ms; retry after that",
            lock.delay_ms
        );
        return Error::new(Status::Timeout, message).with_retry_after(lock.delay_ms);
    };
    let (name, token) = (&holder.name, holder.token.0);
    let message = if holder.session == session {
        format!(
            "timed out waiting for lock {key}: this session already holds it with token \
                 {token}; release it first, or increase the timeout if another thread holds it"
        )
    } else {
        format!(
            "timed out waiting for lock {key}: {name} holds it with token {token}; increase \
                 the timeout, or request its release with `revoke`"
        )
    };
    Error::new(Status::Timeout, message).with_token(token)
}
