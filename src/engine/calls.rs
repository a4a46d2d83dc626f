//! Node-to-node RPC. The engine, which executes a node's operations on the ledger, delivers the
//! payloads without interpreting them.

use std::sync::Arc;
use std::time::Duration;

use super::{ClusterEngine, Engine, EventSink};
use crate::base::Result;
use crate::consensus::MemberResponse;
use crate::server::{CallOrigin, ClientObserver};

impl ClientObserver for Arc<dyn EventSink> {
    fn handle_call(&self, origin: &CallOrigin, payload: &[u8]) -> Result<Vec<u8>> {
        (**self).handle_call(origin, payload)
    }

    fn disconnected(&self, process: &str) {
        (**self).disconnected(process);
    }
}

impl Engine {
    /// Calls the member named `only`, or all other members if `only` is `None`. Blocks for at most
    /// `timeout`. Returns no responses if this node is not a member.
    pub(crate) fn call_members(
        &self,
        only: Option<&str>,
        payload: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<MemberResponse>> {
        let Some(ClusterEngine::Member(member)) = self.as_cluster() else { return Ok(Vec::new()) };
        member.consensus().call(only, payload, timeout)
    }

    /// On a client, calls any member. The client retries a failed call until the request times out.
    /// If a member responds slowly, the client also sends the call to another member. Returns
    /// `None` if this node is not a client.
    pub(crate) fn call_cluster(&self, payload: Vec<u8>) -> Option<Result<Vec<u8>>> {
        Some(self.as_cluster()?.client()?.call(payload))
    }
}
