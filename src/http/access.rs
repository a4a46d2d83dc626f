//! Access control for the operations endpoint.

use std::cell::Cell;
use std::net::IpAddr;
use std::path::Path;

use ring::digest::{SHA256, digest};

use super::{OpsRequest, OpsResponse, health, page};
use crate::base::{Config, secret_file};
use crate::node::Node;

/// The setting for the token that allows every request.
const TOKEN: &str = "ops_token_file";
/// The setting for the token that allows every request except a drain.
const READ_TOKEN: &str = "ops_read_token_file";

/// Who receives a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Audience {
    /// Someone who may read everything that the node can.
    Operator,
    /// Someone without access to the cluster, who must not learn the names in its ledger.
    Public,
}

/// Responds to a request from the built-in listener with `respond`, if [`check`] allows that.
pub(super) fn guard(
    node: &Node,
    request: &OpsRequest<'_>,
    is_loopback: bool,
    respond: impl Fn(Audience) -> OpsResponse,
) -> OpsResponse {
    // In this order, a member that catches up between the two calls still counts as restricted.
    let is_restricted = || node.awaits_acl() || node.restricts_access();
    let was_open = Cell::new(false);
    let attempt = || {
        let is_restricted = || {
            was_open.set(!is_restricted());
            !was_open.get()
        };
        let record = |cause: &str| record_rejection(node, request, cause);
        match check(node.settings(), request, is_loopback, is_restricted, record) {
            Ok(audience) => respond(audience),
            Err(denial) if is_loopback && denial.status == 403 && !node.restricts_access() => {
                let text = "this member does not know the ACL until it reaches a quorum; retry, or \
                            use a token";
                OpsResponse::text(503, text)
            }
            Err(denial) => denial,
        }
    };
    let response = attempt();
    // A member that joins meanwhile receives the cluster's data together with its ACL.
    if was_open.get() && is_restricted() { attempt() } else { response }
}

/// Authorizes a request from the built-in listener. `is_restricted` tells whether the cluster
/// restricts access; see [`Node::restricts_access`]. `record` receives why a token is rejected.
///
/// HTTP must not bypass the cluster's own access control. Every route therefore requires the bearer
/// token, with two exceptions. First, the health checks, the metrics and the files of the status
/// page are public. Second, a loopback listener needs no token if the cluster does not restrict
/// access, because local users could connect to the cluster directly. Neither exception applies to
/// a drain, which always requires the token.
///
/// # Errors
/// The response to send if access is denied.
fn check(
    settings: &Config,
    request: &OpsRequest<'_>,
    is_loopback: bool,
    is_restricted: impl FnOnce() -> bool,
    record: impl FnOnce(&str),
) -> Result<Audience, OpsResponse> {
    // Reject every host name except `localhost`, because a web page could use its own name to reach
    // a loopback listener by DNS rebinding.
    if is_loopback && !request.host.is_none_or(is_localhost_or_ip) {
        return Err(OpsResponse::text(421, "invalid Host header; use localhost or an IP address"));
    }
    let path = request.path();
    if path == "/metrics" || health::READINESS_PATHS.contains(&path) {
        // A wrong token is not an error, because some scrapers send their own token to every
        // target. It is recorded all the same, because the response shows whether a guess is right.
        let has_token = || {
            request.authorization.is_some()
                && check_read_token(settings, request).map_err(|d| d.report(record)).is_ok()
        };
        return Ok(if !is_restricted() || has_token() {
            Audience::Operator
        } else {
            Audience::Public
        });
    }
    // The remaining health checks are public. `/health/drain` also passes here, because its handler
    // checks the token itself. The files of the status page contain no cluster data.
    if path.starts_with("/health") || page::file(path).is_some() {
        return Ok(Audience::Public);
    }
    if is_loopback && !is_restricted() {
        return Ok(Audience::Operator);
    }
    check_read_token(settings, request).map_err(|denial| denial.report(record))?;
    Ok(Audience::Operator)
}

/// Returns whether `Host` is `localhost` or an IP address. An attacker cannot use either of those
/// for DNS rebinding.
fn is_localhost_or_ip(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(v6) => v6.split(']').next(),
        None => host.split(':').next(),
    };
    name.is_some_and(|n| n.eq_ignore_ascii_case("localhost") || n.parse::<IpAddr>().is_ok())
}

/// Why a request's token is not accepted.
struct Denial {
    response: OpsResponse,
    /// What to tell the operator; `None` if the request has merely not presented a token, or none
    /// is configured.
    cause: Option<String>,
}

impl Denial {
    /// Passes the cause to `record`, and returns the response.
    fn report(self, record: impl FnOnce(&str)) -> OpsResponse {
        if let Some(cause) = &self.cause {
            record(cause);
        }
        self.response
    }
}

/// Counts and logs a rejected token.
fn record_rejection(node: &Node, request: &OpsRequest<'_>, cause: &str) {
    node.record_rejection("ops_token", request.peer, &format!("rejected an HTTP token: {cause}"));
}

/// Checks that the request carries the token that allows every request.
///
/// # Errors
/// The response to send if it does not.
pub(super) fn require_full_access(
    node: &Node,
    request: &OpsRequest<'_>,
) -> Result<(), OpsResponse> {
    check_token(node.settings(), TOKEN, request)
        .map_err(|denial| denial.report(|cause| record_rejection(node, request, cause)))
}

/// Checks that the request carries a token that allows reading.
fn check_read_token(settings: &Config, request: &OpsRequest<'_>) -> Result<(), Denial> {
    if settings.get(READ_TOKEN).unwrap_or_default().is_empty() {
        return check_token(settings, TOKEN, request);
    }
    check_token(settings, READ_TOKEN, request)
        .or_else(|denial| check_token(settings, TOKEN, request).map_err(|_| denial))
}

/// Checks that the request carries the bearer token in the file that `setting` names.
fn check_token(settings: &Config, setting: &str, request: &OpsRequest<'_>) -> Result<(), Denial> {
    let path = settings.get(setting).unwrap_or_default();
    if path.is_empty() {
        let text = format!("forbidden: this request requires a token, but {setting} is not set");
        return Err(Denial { response: OpsResponse::text(403, &text), cause: None });
    }
    let token = secret_file::read_token(Path::new(path)).map_err(|error| Denial {
        response: OpsResponse::text(403, &format!("cannot read {setting}; see the log")),
        cause: Some(format!("cannot read {setting}: {}", error.message())),
    })?;
    let presented = request.authorization.and_then(|text| text.split_once(' '));
    let presented = presented.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    // Compare digests, so that the comparison's timing reveals nothing about the token.
    let is_valid = presented.is_some_and(|(_, presented)| {
        digest(&SHA256, presented.trim().as_bytes()).as_ref() == digest(&SHA256, &token).as_ref()
    });
    if is_valid {
        return Ok(());
    }
    let text = format!("expected `Authorization: Bearer` with the token from {setting}");
    Err(Denial {
        response: OpsResponse::text(401, &text).with_header("WWW-Authenticate", "Bearer"),
        cause: request.authorization.map(|_| format!("it does not match {setting}")),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn status(settings: &Config, lines: &str, target: &str, is_loopback: bool) -> u16 {
        let request = OpsRequest::from_header_lines("GET", target, lines);
        check(settings, &request, is_loopback, || false, |_| {})
            .map_or_else(|denial| denial.status, |_| 200)
    }

    #[test]
    fn loopback_request_with_a_foreign_host_header_is_rejected() {
        let settings = Config::new();
        for host in ["localhost", "LOCALHOST:7080", "127.0.0.1:7080", "[::1]:7080", "[::1]"] {
            assert_eq!(status(&settings, &format!("Host: {host}"), "/status", true), 200, "{host}");
        }
        for host in ["", "evil.example:7080", "localhost.evil.example", "127.0.0.1.nip.io", "["] {
            assert_eq!(status(&settings, &format!("Host: {host}"), "/status", true), 421, "{host}");
        }
        assert_eq!(status(&settings, "", "/status", true), 200, "HTTP/1.0 has no Host");
    }

    #[test]
    fn remote_requests_need_a_token_except_for_health_and_metrics() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        let mut settings = Config::new();
        assert_eq!(status(&settings, "Host: db-1.example", "/health/ready", false), 200);
        assert_eq!(status(&settings, "Host: db-1.example", "/metrics", false), 200);
        assert_eq!(status(&settings, "", "/status", false), 403);
        settings.set("ops_token_file", path.to_str().unwrap()).unwrap();
        assert_eq!(status(&settings, "", "/status", false), 403, "the file is missing");
        fs::write(&path, "0123456789abcdef\n").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        for (lines, expected) in [
            ("", 401),
            ("Authorization: Bearer", 401),
            ("Authorization: Bearer 0123456789abcdeF", 401),
            ("Authorization: Basic 0123456789abcdef", 401),
            ("authorization: bearer 0123456789abcdef", 200),
        ] {
            assert_eq!(status(&settings, lines, "/status", false), expected, "{lines}");
        }
    }

    #[test]
    fn restricted_cluster_serves_only_public_routes_without_a_token() {
        let routes = [
            ("/health/ready", true),
            ("/health/gate/g", true),
            ("/metrics", true),
            ("/", true),
            ("/status", false),
            ("/status/locks", false),
            ("/a-future-route", false),
        ];
        for (target, is_public) in routes {
            for is_loopback in [false, true] {
                let request = OpsRequest::from_header_lines("GET", target, "");
                let audience = check(&Config::new(), &request, is_loopback, || true, |_| {}).ok();
                assert_eq!(audience, is_public.then_some(Audience::Public), "{target}");
            }
        }
    }
}
