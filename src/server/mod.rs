//! The member's side of the client protocol. `client` is the other side.

mod access;
mod acl_file;
mod limits;
mod scheduler;
mod service;
mod sessions;
mod snapshots;
pub(crate) mod watches;

use std::sync::Arc;

pub(crate) use self::access::ClientAccess;
pub(crate) use self::service::ClientService;
use crate::base::Result;
use crate::ledger::AclTable;

/// The caller of an RPC. See [`ClientObserver::handle_call`].
#[derive(Debug)]
pub enum CallOrigin {
    /// Another member. Members have all permissions.
    Member,
    /// A client of this member. The handler must check the client's permissions.
    Client {
        /// The name in the client's certificate, if it has one.
        name: Option<String>,
        /// The ACL for all clients.
        acl: Arc<AclTable>,
    },
}

/// Receives what a member's clients do outside the ledger.
pub(crate) trait ClientObserver: Send + Sync {
    /// Handles an RPC. May block, and may run concurrently with other calls.
    fn handle_call(&self, origin: &CallOrigin, payload: &[u8]) -> Result<Vec<u8>>;

    /// Called when a client's connection closes.
    fn disconnected(&self, process: &str);
}
