//! Builds the timeout error for a contended lock, which names the holder and suggests a remedy.

use std::time::Duration;

use super::Session;
use crate::base::{Error, Key, Status};
use crate::ledger::LockView;
use crate::node::wake::Deadline;

/// Maximum time that a client spends looking up holders.
const ANSWER: Duration = Duration::from_millis(100);

impl Session {
    /// Builds the [`Status::Timeout`] error for a lock request. The error names the first
    /// unavailable lock and its holder, and carries the holder's token. If `may_wait` is set, a
    /// client queries its member for up to 100 ms. Otherwise a client omits the holder.
    #[cold]
    pub fn not_free(&self, keys: &[Key], may_wait: bool) -> Error {
        let deadline = Deadline::after(if may_wait { ANSWER } else { Duration::ZERO });
        let look = |key: &Key| self.context.engine.lock_within(key, deadline.left());
        let is_taken = |lock: &LockView| !lock.holders.is_empty() || lock.delay_ms > 0;
        let Some(lock) = keys.iter().filter_map(look).find(is_taken) else {
            let names = match keys {
                [key] => format!("the lock {key} was"),
                [key, ..] => format!("the lock {key} or one of {} others was", keys.len() - 1),
                [] => "the lock was".to_owned(),
            };
            let text = "not free in time. Wait longer, or see who has it with `holder`";
            return Error::new(Status::Timeout, format!("{names} {text}"));
        };
        let key = &lock.key;
        let Some(holder) = lock.holders.first() else {
            let text = format!(
                "the lock {key} was not free in time: its last holder lost it, and nobody gets it for \
                 another {} ms. Try again then",
                lock.delay_ms
            );
            return Error::new(Status::Timeout, text).with_retry_after(lock.delay_ms);
        };
        let (name, token) = (&holder.name, holder.token.0);
        let text = if holder.session == self.id() {
            format!(
                "the lock {key} was not free in time: this session holds it itself, under token \
                 {token}. Release it first, or take it with `reentrant`"
            )
        } else {
            format!(
                "the lock {key} was not free in time: {name} holds it under token {token}. Wait \
                 longer, or ask for it with `revoke`"
            )
        };
        Error::new(Status::Timeout, text).with_token(token)
    }
}
