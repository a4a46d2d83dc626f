//! The PostgreSQL wire protocol.
//!
//! pgwire provides the message codec, TLS negotiation and SCRAM. This module does not use pgwire's
//! connection loop. That loop accepts messages of a gigabyte before authentication, and has no idle
//! or write timeouts. It is also asynchronous, whereas executing a statement blocks. Here each
//! connection has its own thread.
//!
//! | file | purpose |
//! |---|---|
//! | `server` | the listener and the shared state |
//! | `clients` | connection and query limits, and cancellation |
//! | `channel` | blocking message I/O with size limits and timeouts |
//! | `tls`, `users` | the certificate and the user file |
//! | `startup` | TLS negotiation and authentication |
//! | `session` | the simple and extended query protocols |
//! | `statement` | routes a statement to its executor |
//! | `values` | parameters and rows in text and binary format |

mod channel;
mod clients;
mod server;
mod session;
mod startup;
pub(crate) mod statement;
mod tls;
mod users;
mod values;

pub use server::{Listener, ServerOptions};
pub use users::Verifier;
