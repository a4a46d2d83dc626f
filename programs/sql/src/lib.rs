//! The server behind `tenure-sql serve`, which exposes a cluster over the PostgreSQL wire protocol.
//!
//! It is a stateless client of the cluster. `docs/guides/sql.md` is the user guide.
//!
//! | module | purpose |
//! |---|---|
//! | `wire` | connections, authentication and sessions, on top of pgwire |
//! | `engine` | `SELECT`: parsed by sqlparser, translated, and executed by SQLite |
//! | `error` | errors with a SQLSTATE |

mod engine;
mod error;
#[cfg(any(test, tenure_fuzz))]
pub mod testing;
mod wire;

pub use wire::{Listener, ServerOptions, Verifier};
