//! Payloads of node-to-node RPCs. [`super::core`] dispatches them to their handlers.

use crate::base::codec::{self, Decode, Encode, EnvelopeKind};
use crate::base::{Result, SessionId};
use crate::ledger::{ENTRY_MAX, Request};

/// An RPC to a cluster member.
#[derive(Debug, Encode, Decode)]
pub(super) enum NodeCall {
    /// Requests the member's [`super::NodeReport`]. The response is JSON.
    Report,
    /// Requests that the member's host validate a proposed schema change; see
    /// [`super::change_check::handle_check`].
    CheckChange { change: Request, timeout_ms: u64 },
    /// Requests the process of each of these client sessions. An older member rejects the call as
    /// undecodable, and the processes then count as unknown.
    Processes(Vec<SessionId>),
}

pub(super) fn encode(value: &impl Encode) -> Result<Vec<u8>> {
    codec::encode(EnvelopeKind::NodeCall, value)
}

pub(super) fn decode<T: Decode<()>>(payload: &[u8]) -> Result<T> {
    codec::decode(EnvelopeKind::NodeCall, payload, ENTRY_MAX)
}
