//! Locks and sessions.

mod acquire;
mod in_doubt;
mod renewal;
mod watch_and_revoke;
