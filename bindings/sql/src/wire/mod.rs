//! The protocol of PostgreSQL: connections, users, messages.
//!
//! | file | purpose |
//! |---|---|
//! | `server` | the listener, and what all connections share |
//! | `clients` | who is connected; requests to cancel |
//! | `channel` | messages of one connection, in plain or encrypted |
//! | `message` | their bytes |
//! | `tls` | the server's certificate |
//! | `startup` | from the first byte of a connection to a user |
//! | `users`, `scram` | users and their passwords |
//! | `session` | messages of a user, one after the other |
//! | `statement`, `split` | what a text asks for |
//! | `values` | values as bytes |

mod channel;
mod clients;
mod message;
mod scram;
mod server;
mod session;
mod split;
mod startup;
mod statement;
mod tls;
mod users;
mod values;

pub use scram::Verifier;
pub use server::{Listener, ServerOptions};
