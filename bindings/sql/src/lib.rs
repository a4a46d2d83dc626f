//! The server behind `tenure-sql`, which serves a cluster over the PostgreSQL wire protocol.
//!
//! It is a stateless client of the cluster. `docs/sql.md` is the user guide.
//!
//! | module | purpose |
//! |---|---|
//! | `wire` | connections, authentication and sessions, on top of pgwire |
//! | `engine` | `SELECT`: parsed by sqlparser, translated, and executed by SQLite |
//! | `error` | errors with a SQLSTATE |

mod engine;
mod error;
#[cfg(any(test, tenure_fuzz))]
pub mod fuzz;
mod wire;

use std::fmt;
use std::io::{self, Write};

pub use wire::{Listener, ServerOptions, Verifier};

/// Logs a line to standard error, ignoring write errors.
pub fn log(text: fmt::Arguments<'_>) {
    let _ = writeln!(io::stderr(), "tenure-sql: {text}");
}
