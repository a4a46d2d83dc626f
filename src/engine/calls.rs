//! Node-to-node calls. The engine carries their payloads without interpreting them.

use std::sync::Arc;
use std::time::Duration;

use super::{ClusterEngine, Engine};
use crate::base::Result;
use crate::consensus::MemberResponse;
use crate::ledger::RightsTable;

/// The process that made a call, see [`super::EventSink::handle_call`].
#[derive(Debug)]
pub enum CallOrigin {
    /// Another member. Members have all permissions.
    Member,
    /// A client of this member. The handler must check its permissions.
    Client {
        /// The name in the client's certificate, if it has one.
        name: Option<String>,
        /// The permissions of all clients.
        rights: Arc<RightsTable>,
    },
}

impl Engine {
    /// On a member, calls the other member named `only`, or all other members. Any other engine
    /// has nobody to call. Blocks for at most `timeout`.
    pub(crate) fn call_members(
        &self,
        only: Option<&str>,
        payload: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<MemberResponse>> {
        let Some(ClusterEngine::Member(member)) = self.as_cluster() else { return Ok(Vec::new()) };
        member.consensus().call(only, payload, timeout)
    }

    /// On a client, calls any member, with retries and hedging until the request timeout. Returns
    /// `None` on any other engine.
    pub(crate) fn call_cluster(&self, payload: Vec<u8>) -> Option<Result<Vec<u8>>> {
        Some(self.as_cluster()?.client()?.call(payload))
    }
}
