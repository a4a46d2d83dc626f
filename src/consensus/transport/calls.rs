//! RPCs with opaque payloads to other members. They need neither a leader nor a quorum.

use std::sync::Arc;
use std::time::Duration;

use super::wire::{MessageLane, PeerRequest, PeerResponse};
use crate::base::Result;
use crate::consensus::core::MemberCore;
use crate::consensus::errors::unavailable;
use crate::consensus::runtime::now;
use crate::consensus::types::MemberIdentity;

/// The result of a call to one member.
#[derive(Clone, Debug)]
pub struct MemberResponse {
    /// The member's node ID.
    pub name: String,
    /// The address that was called.
    pub address: String,
    /// The response and the round-trip time.
    pub result: Result<(Vec<u8>, Duration)>,
}

/// See [`crate::consensus::Consensus::call`].
pub(crate) async fn call_members(
    core: Arc<MemberCore>,
    only: Option<String>,
    payload: Vec<u8>,
    timeout: Duration,
) -> Result<Vec<MemberResponse>> {
    core.check_running()?;
    let request = PeerRequest::Call(payload);
    let mut members = core.members();
    members.retain(|m| m.name != core.me.name && only.as_ref().is_none_or(|name| m.name == *name));
    let calls = members.into_iter().map(|member| call(&core, member, &request, timeout));
    Ok(futures_util::future::join_all(calls).await)
}

async fn call(
    core: &Arc<MemberCore>,
    member: MemberIdentity,
    request: &PeerRequest,
    timeout: Duration,
) -> MemberResponse {
    let start = now();
    let response = core.send_request(&member, MessageLane::Client, request, &[], timeout);
    let result = match tokio::time::timeout(timeout, response).await {
        Ok(Ok(PeerResponse::Call(response))) => Ok((response, start.elapsed())),
        Ok(Ok(_)) => Err(unavailable("the member sent an unexpected response")),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(unavailable(format!("no response within {timeout:?}"))),
    };
    MemberResponse { name: member.name, address: member.address, result }
}
