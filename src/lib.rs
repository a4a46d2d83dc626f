//! Leases, write gates and distributed locks with fencing tokens, for embedding in a database
//! process. The core operation is a fast, safe check that this process still holds its lease.
//!
//! A *lease* is a right that expires unless it is renewed. A *gate* admits writes only while its
//! lease is valid. A *fencing token* is a number that increases with each grant of a lock, so that
//! storage can reject the writes of an earlier holder. `docs/concepts/index.md` defines the other
//! terms.
//!
//! The Rust API is experimental: any release may change it. The crate is not published, so depend
//! on a tag of the repository. Modules that this documentation hides are internal.
//!
//! Start with [`Node`], or with `examples/rust`. `docs/internals/architecture.md` describes the
//! crate's layers and their dependencies.
//!
//! # A lock
//!
//! ```
//! use tenure::{Config, LockOptions, Node};
//!
//! // An in-memory node. Set `connect` to share the lock with other processes.
//! let node = Node::open(&Config::new())?;
//! let grant = node.session().acquire(b"orders/42", &LockOptions::default(), None)?;
//! println!("writing with the fencing token {}", grant.token());
//! assert!(node.session().try_acquire(b"orders/42", &LockOptions::default())?.is_none());
//! grant.release()?;
//! # Ok::<(), tenure::Error>(())
//! ```
//!
//! # A gate
//!
//! ```
//! use std::time::Duration;
//! use tenure::{Config, Node, Verdict};
//!
//! let node = Node::open(&Config::new())?;
//! let gate = node.gate("writes", &Config::new())?;
//! assert!(gate.enter().is_err());
//! gate.hold(b"indexer/leader", Duration::from_secs(10))?;
//! gate.wait(Duration::from_secs(30))?;
//!
//! let permit = gate.enter()?;
//! println!("writing under epoch {}", permit.epoch());
//! match permit.finish() {
//!     Verdict::Held => println!("acknowledged"),
//!     Verdict::Uncertain => println!("outcome unknown"),
//! }
//! # Ok::<(), tenure::Error>(())
//! ```
#![deny(unsafe_code)]
#![cfg_attr(any(test, tenure_fuzz), allow(clippy::disallowed_methods, clippy::disallowed_types))]
// Without the `cluster` feature, many shared items are unused because their callers are not
// compiled. Only builds with that feature therefore check for unused code.
#![cfg_attr(not(feature = "cluster"), allow(dead_code, unused_imports))]

#[doc(hidden)]
pub mod base;
#[cfg(feature = "cluster")]
pub mod catalog;
#[cfg(feature = "cluster")]
pub(crate) mod client;
#[cfg(feature = "cluster")]
pub(crate) mod consensus;
#[doc(hidden)]
pub mod engine;
pub mod fence;
#[doc(hidden)]
pub mod gate;
#[cfg(feature = "cluster")]
#[doc(hidden)]
pub mod gossip;
#[cfg(feature = "cluster")]
#[doc(hidden)]
pub mod http;
#[doc(hidden)]
pub mod ledger;
#[cfg(feature = "cluster")]
pub(crate) mod net;
pub mod node;
#[cfg(feature = "cluster")]
pub mod orchestrator;
#[cfg(feature = "cluster")]
pub mod replication;
#[cfg(feature = "cluster")]
mod server;
#[cfg(test)]
mod sim;
#[cfg(feature = "cluster")]
#[doc(hidden)]
pub mod statements;
#[cfg(feature = "cluster")]
#[doc(hidden)]
pub mod status;
#[doc(hidden)]
pub mod store;
#[cfg(any(test, tenure_fuzz))]
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;

#[cfg(test)]
use testing::{sweep, waiting};

#[doc(inline)]
pub use self::{
    base::{Config, Error, Key, NodeId, Result, SessionId, Status, Token},
    engine::lock_service::plug,
    gate::{
        DenialReason, GateMode, GatePhase, GateRef, GateStatus, Heartbeat, HeartbeatReply, Permit,
        SharedGate, Verdict, WriteClass,
    },
    node::{
        Election, Event, Gate, Grant, Granter, HeartbeatReceiver, Holder, Leadership, LockMode,
        LockOptions, LossReason, Node, Renew, Session, Watch,
    },
};
