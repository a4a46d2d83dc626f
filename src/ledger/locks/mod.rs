//! Locks and sessions: the part of the ledger that operations on locks change. It is divided into
//! stripes, so that a ledger in memory serves several threads at once.

pub(crate) mod all_stripes;
pub(crate) mod common;
mod component_ops;
mod index;
mod key_table;
pub(crate) mod lock_ops;
pub(crate) mod query;
pub(crate) mod queue;
mod revocation;
pub(crate) mod session;
pub(crate) mod session_names;
pub(crate) mod session_ops;
pub(crate) mod slab;
pub(crate) mod stripe;
pub(crate) mod timer;
mod watch;
pub(crate) mod watch_registry;
