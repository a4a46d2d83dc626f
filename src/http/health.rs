//! Node health checks for probes and load balancers.

use std::time::Duration;

use super::access::Audience;
use super::{OpsRequest, OpsResponse};
use crate::base::escape::printable;
use crate::gate::GatePhase;
use crate::node::gate::gate_of_group;
use crate::node::{Node, NotReady};
use crate::replication::ReplicaHealth;

/// The paths of the readiness probe.
pub(super) const READINESS_PATHS: [&str; 3] = ["/health/ready", "/healthz", "/health"];

const NO_REPLICA: &str = "no replica of such a group in this process";

/// Describes why a node is not ready. Anyone can read the text, so it must not contain names or
/// addresses.
fn line(reason: NotReady) -> &'static str {
    match reason {
        NotReady::Closed => "stopped: the node is poisoned or closed; see its status for the cause",
        NotReady::Draining => "draining: the node is transferring its work to other nodes",
        NotReady::Decommissioned => {
            "decommissioned: the node has been permanently removed from service"
        }
        NotReady::Learner => "learner: this member is catching up and cannot vote yet",
        NotReady::NoQuorum => "no_quorum: no known leader can reach a quorum",
        NotReady::NoPrimary => "no_primary: the replica waits for its group to have a primary",
        NotReady::NotReplicating => {
            "not_replicating: the replica is loading, outside its group, disconnected or behind"
        }
    }
}

/// Readiness probe. With `quorum=any`, a missing quorum or primary is ignored. Use this if a
/// deployment starts each member only after the preceding member is ready. The first member can
/// form neither a quorum nor a group alone, so it would otherwise never become ready.
pub(super) fn ready(node: &Node, request: &OpsRequest<'_>, audience: Audience) -> OpsResponse {
    let ignore_quorum = request.parameter("quorum").as_deref() == Some("any");
    let mut reasons = node.not_ready();
    if ignore_quorum {
        reasons.retain(|reason| !matches!(reason, NotReady::NoQuorum | NotReady::NoPrimary));
    }
    if reasons.is_empty() {
        return OpsResponse::text(200, "ready");
    }
    let mut lines: Vec<_> = reasons.into_iter().map(|reason| line(reason).to_owned()).collect();
    lines.extend(node.waiting_reason().map(|reason| match audience {
        Audience::Operator => format!("joining: {}", printable(&reason)),
        Audience::Public => "joining: the node is not a member yet; its log gives the cause".into(),
    }));
    OpsResponse::text(503, &lines.join("\n"))
}

/// Reports whether this process's gate `name` is open under a valid lease. A gate that admits
/// writes only because of an unsafe option is reported as closed. The probe also fails on a primary
/// that cannot store writes.
pub(super) fn gate(node: &Node, name: &str) -> OpsResponse {
    let Some(gate) = node.gate_status(name) else {
        return OpsResponse::text(404, "no such gate in this process");
    };
    let is_open = gate.phase == GatePhase::Open && gate.remaining_ms > 0;
    if is_open && node.is_unwritable(name) {
        return OpsResponse::text(503, "cannot serve").with_header("Tenure-Epoch", gate.epoch);
    }
    let (status, word) = if is_open { (200, "open") } else { (503, "closed") };
    let response = OpsResponse::text(status, word).with_header("Tenure-Epoch", gate.epoch);
    if is_open { response.with_header("Tenure-Remaining-Ms", gate.remaining_ms) } else { response }
}

/// Reports whether this process is the primary of `group`, and can serve writes.
pub(super) fn primary(node: &Node, group: &str) -> OpsResponse {
    match gate(node, &gate_of_group(group)) {
        OpsResponse { status: 404, .. } => OpsResponse::text(404, NO_REPLICA),
        response => response,
    }
}

/// Reports whether this process's replica of `group` should receive reads. The parameter `lag`
/// bounds its lag, in seconds.
pub(super) fn replica(node: &Node, group: &str, request: &OpsRequest<'_>) -> OpsResponse {
    let seconds = |text: &str| Duration::try_from_secs_f64(text.parse().ok()?).ok();
    let max_lag = match request.parameter("lag").as_deref().map(seconds) {
        Some(None) => return OpsResponse::text(400, "lag: expected seconds, such as 2 or 0.5"),
        max_lag => max_lag.flatten(),
    };
    let is_leaving = |reason: &NotReady| {
        matches!(reason, NotReady::Closed | NotReady::Draining | NotReady::Decommissioned)
    };
    if let Some(reason) = node.not_ready().into_iter().find(is_leaving) {
        return OpsResponse::text(503, line(reason));
    }
    let reason = match node.probe_replica(group, max_lag) {
        ReplicaHealth::Replicating => return OpsResponse::text(200, "replicating"),
        ReplicaHealth::Absent => return OpsResponse::text(404, NO_REPLICA),
        ReplicaHealth::Primary => "primary: this server is the primary",
        ReplicaHealth::Detached => "detached: the replica follows no primary",
        ReplicaHealth::Disconnected => "disconnected: the replica cannot reach its primary",
        ReplicaHealth::OutOfSync => "out_of_sync: the replica is not in the in-sync set",
        ReplicaHealth::Unhealthy => "unhealthy: the host reports itself unhealthy",
        ReplicaHealth::Syncing => "syncing: the replica is not known to have the primary's log",
        ReplicaHealth::UnknownLag => "unknown_lag: the primary's position is not known",
        ReplicaHealth::Lagging(lag) => {
            &format!("lagging: the replica has been behind for {:.1} s", lag.as_secs_f64())
        }
    };
    OpsResponse::text(503, reason)
}
