//! Node drain over HTTP. `POST` starts a drain and waits for it to finish; `DELETE` undoes the
//! drain.
//!
//! Draining a node drains each of its gates, releases their leases, waits for its jobs and
//! transfers Raft leadership. The process can then be stopped without waiting for a lease to
//! expire.

use std::time::Duration;

use super::{OpsRequest, OpsResponse, access};
use crate::base::{Error, Status};
use crate::node::Node;

/// Default time allowed for in-flight writes and jobs to finish, in seconds.
const DEFAULT_TIMEOUT_SECS: u64 = 30;
/// Maximum value of the `timeout` parameter, in seconds.
const TIMEOUT_MAX: u64 = 3_600;

/// Starts or undoes a drain. Always requires the bearer token.
pub(super) fn handle(node: &Node, request: &OpsRequest<'_>) -> OpsResponse {
    if let Err(rejection) = access::require_full_access(node, request) {
        return rejection;
    }
    if request.method == "DELETE" {
        return match node.undrain() {
            Ok(()) => OpsResponse::text(200, "drain cancelled"),
            Err(error) => error_response(&error),
        };
    }
    let seconds =
        request.parameter("timeout").map_or(Ok(DEFAULT_TIMEOUT_SECS), |text| text.parse());
    let Some(seconds) = seconds.ok().filter(|s| *s <= TIMEOUT_MAX) else {
        return OpsResponse::text(400, &format!("timeout: expected seconds, 0 to {TIMEOUT_MAX}"));
    };
    match node.drain(Duration::from_secs(seconds)) {
        Err(error) => error_response(&error),
        Ok(report) => {
            let mut lines = report.remaining;
            let status = if lines.is_empty() { 200 } else { 503 };
            lines.insert(0, if status == 200 { "drained" } else { "remaining:" }.to_owned());
            if report.locks > 0 {
                lines.push(format!("locks that the application must release: {}", report.locks));
            }
            OpsResponse::text(status, &lines.join("\n"))
        }
    }
}

fn error_response(error: &Error) -> OpsResponse {
    let status = if error.status() == Status::WouldDeadlock { 500 } else { 503 };
    OpsResponse::text(status, error.message())
}
