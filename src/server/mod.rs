//! The member's side of the client protocol. `client` is the other side.

pub(crate) mod access;
mod scheduler;
pub(crate) mod service;
mod sessions;
mod snapshots;
pub(crate) mod watches;
