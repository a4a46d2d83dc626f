//! Routes requests around a broken link between two members.
//!
//! In a partial partition a follower cannot reach the leader, although both reach a third member.
//! Raft keeps its quorum, but the follower can neither renew the leases of its own gates nor learn
//! of grants. So a member whose direct requests get no response probes the direct link. If the peer
//! responds only through a third member (the *relay*), all requests to that peer go through the
//! relay until the direct link recovers.
//!
//! A relayed request is delivered unchanged and checked like any other, so to Raft the relay is
//! just a slower network. A request is relayed at most once, which rules out loops. The approach
//! is that of Nifty (Alfatafta et al., OSDI 2020).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::wire::{self, MessageLane, PeerRequest, PeerResponse, raft_id_of};
use crate::base::Result;
use crate::consensus::core::MemberCore;
use crate::consensus::errors::unavailable;
use crate::consensus::runtime::{now, spawn};
use crate::consensus::types::MemberIdentity;

/// A link is probed after this long without a response. The same value is the probe timeout and the
/// interval between probes. [`probe_interval`] adds three network round-trip times to this
/// constant.
const PROBE_INTERVAL: Duration = Duration::from_millis(400);

/// Sends an encoded request to a member, directly or through a relay, and returns the encoded
/// response. Errors are those of [`super::peer_transport::PeerTransport::call`].
pub(crate) async fn call(
    core: &Arc<MemberCore>,
    to: &MemberIdentity,
    lane: MessageLane,
    body: Vec<u8>,
    timeout: Duration,
) -> Result<Bytes> {
    if to.disk_id == 0 {
        // The destination is a seed or an initial member that is known only by its address. A relay
        // needs the destination's disk ID, so send the request directly.
        return core.transport.call(&to.name, &to.address, lane, body, timeout).await;
    }
    let raft_id = raft_id_of(to.disk_id);
    if core.links.silence(raft_id) > probe_interval(core) && !core.links.set_probing(raft_id, true)
    {
        drop(spawn(probe(core.clone(), to.clone())));
    }
    match core.links.relay(raft_id).and_then(|relay| core.member(relay)) {
        Some(relay) => call_through(core, &relay, raft_id, lane, body, timeout).await,
        None => call_directly(core, to, lane, body, timeout).await,
    }
}

fn probe_interval(core: &MemberCore) -> Duration {
    PROBE_INTERVAL + core.links.longest_round_trip() * 3
}

async fn call_directly(
    core: &MemberCore,
    to: &MemberIdentity,
    lane: MessageLane,
    body: Vec<u8>,
    timeout: Duration,
) -> Result<Bytes> {
    // A probe task can still run after this member has stopped. The member must then send nothing,
    // because it may have stopped after a storage failure.
    core.check_running()?;
    let raft_id = raft_id_of(to.disk_id);
    // Look up the current address. openraft passes the address that the member had when replication
    // started, and the member may have moved since then.
    let address = core.member(raft_id).map_or_else(|| to.address.clone(), |member| member.address);
    core.links.record_request(raft_id);
    let response = core.transport.call(&to.name, &address, lane, body, timeout).await?;
    core.links.record_response(raft_id);
    Ok(response)
}

async fn call_through(
    core: &MemberCore,
    relay: &MemberIdentity,
    to: u64,
    lane: MessageLane,
    body: Vec<u8>,
    timeout: Duration,
) -> Result<Bytes> {
    let request = PeerRequest::Relay { to, lane, timeout_ms: timeout.as_millis() as u64 };
    let body = wire::encode_request(&core.me, &request, &[body.into()])?;
    relayed_response(call_directly(core, relay, lane, body, timeout).await?).map(Bytes::from)
}

/// On the relay: forwards a request to its destination, and returns the encoded response.
pub(crate) async fn forward(
    core: &MemberCore,
    to: u64,
    lane: MessageLane,
    request: &[Bytes],
    timeout: Duration,
) -> Result<Vec<u8>> {
    let to = core.member(to).ok_or_else(|| unavailable("cannot relay: unknown destination"))?;
    let body = wire::encode_request(&core.me, &PeerRequest::Relayed, request)?;
    relayed_response(call_directly(core, &to, lane, body, timeout).await?)
}

/// Extracts the destination's response from the response of the next hop.
fn relayed_response(response: Bytes) -> Result<Vec<u8>> {
    match wire::decode_response(response)? {
        (_, PeerResponse::Relayed(inner), _) => Ok(inner),
        (hop, ..) => Err(unavailable(format!("member {} rejected a relayed request", hop.name))),
    }
}

/// Looks for a working path to a member whose direct link is unresponsive.
async fn probe(core: Arc<MemberCore>, to: MemberIdentity) {
    let (raft_id, timeout) = (raft_id_of(to.disk_id), probe_interval(&core));
    let next_probe = now() + timeout;
    if let Ok(body) = wire::encode_request(&core.me, &PeerRequest::Probe, &[])
        && call_directly(&core, &to, MessageLane::Control, body.clone(), timeout).await.is_err()
    {
        let relay = find_relay(&core, raft_id, &body, timeout).await;
        if let Some(relay) = relay.as_ref().filter(|_| core.links.relay(raft_id).is_none()) {
            tracing::warn!(
                member = to.name,
                relay = relay.name,
                "cannot reach the member directly; relaying requests through another member"
            );
        }
        core.links.set_relay(raft_id, relay.map(|relay| raft_id_of(relay.disk_id)));
        tokio::time::sleep_until(next_probe).await;
    }
    core.links.set_probing(raft_id, false);
}

async fn find_relay(
    core: &MemberCore,
    to: u64,
    probe: &[u8],
    timeout: Duration,
) -> Option<MemberIdentity> {
    let mut candidates = core.members();
    candidates.retain(|member| ![core.raft_id, to].contains(&raft_id_of(member.disk_id)));
    // Prefer the current relay, because a change of path can reorder requests.
    candidates.sort_by_key(|member| core.links.relay(to) != Some(raft_id_of(member.disk_id)));
    for relay in candidates {
        let lane = MessageLane::Control;
        if call_through(core, &relay, to, lane, probe.to_vec(), timeout * 2).await.is_ok() {
            return Some(relay);
        }
    }
    None
}
