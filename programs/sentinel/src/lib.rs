//! The part of `tenure node` that tells Redis Sentinel clients where the servers of each replica
//! group are. `docs/operations/redis.md` describes its behavior.
//!
//! One thread follows the cluster, and another serves all connections from the last topology that
//! was read. No reply therefore waits for the cluster or for a disk, and no client causes work on
//! the member's own threads. A stale reply is safe for writes, because the gate of a deposed
//! primary rejects them.
//!
//! | module | purpose |
//! |---|---|
//! | `server` | the listener, the threads and the I/O of a connection |
//! | `clients` | connection limits |
//! | `credentials` | the password and the certificate |
//! | `resp` | bounded requests, and replies in RESP2 and RESP3, on top of redis-protocol |
//! | `session` | the connection commands |
//! | `discovery` | the commands that describe the groups |
//! | `subscriptions` | the Pub/Sub commands |
//! | `topology`, `address` | what is known about the groups, and the events of a change |
//! | `tracker` | reads the topology from the cluster |

mod address;
mod clients;
mod credentials;
mod discovery;
mod resp;
mod server;
mod session;
mod subscriptions;
#[cfg(any(test, tenure_fuzz))]
pub mod testing;
mod topology;
mod tracker;

pub use address::Address;
pub use server::{Access, Server, ServerOptions};
