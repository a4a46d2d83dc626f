//! Unit tests of `engine`.

#[allow(clippy::unwrap_used, clippy::panic)]
pub(super) mod client;
#[allow(clippy::unwrap_used, clippy::panic)]
mod memory;
#[allow(clippy::unwrap_used, clippy::panic)]
pub(super) mod raft;
