//! Operations endpoint: HTTP routes for probes, load balancers and operators.
//!
//! [`handle`] maps a request to a response and is independent of the transport. Requests come from
//! the built-in listener, which [`open`] starts on `ops_listen`, or from the host's own HTTP server
//! (`tenure_node_ops` in C, `Node.ops` in Python). `docs/operations/monitoring.md` has the routes.
//!
//! | module | purpose |
//! |---|---|
//! | `listener`, `access` | built-in HTTP server and access control |
//! | `health`, `drain` | health probes and node drain |
//! | `metrics` | Prometheus metrics |
//! | `page` | status page |
//! | `sharing` | one computation for concurrent requests |

mod access;
mod drain;
mod health;
mod listener;
pub mod metrics;
mod page;
mod sharing;

pub use self::listener::open;

use std::borrow::Cow;
use std::net::SocketAddr;

use percent_encoding::percent_decode_str;

use self::access::Audience;
use self::sharing::{Resource, SharedResponses};
use crate::node::Node;
use crate::status;
use crate::status::view::SCHEMA;

/// Default `limit` for a lock search.
const DEFAULT_LOCK_LIMIT: usize = 50;

/// The parts of an HTTP request that the endpoint uses.
#[derive(Clone, Copy, Debug, Default)]
pub struct OpsRequest<'a> {
    /// The method, in upper case.
    pub method: &'a str,
    /// Path and query, such as `/health/ready?quorum=any`.
    pub target: &'a str,
    /// The `Host` header.
    pub host: Option<&'a str>,
    /// The `Authorization` header.
    pub authorization: Option<&'a str>,
    /// The `Accept` header.
    pub accept: Option<&'a str>,
    /// The client's address, for the log.
    pub peer: Option<SocketAddr>,
}

impl<'a> OpsRequest<'a> {
    /// Builds a request from header lines of the form `Name: value`. Unused headers are ignored.
    pub fn from_header_lines(method: &'a str, target: &'a str, lines: &'a str) -> OpsRequest<'a> {
        let header = |wanted: &str| {
            let mut headers = lines.lines().filter_map(|line| line.split_once(':'));
            let matching = headers.find(|(name, _)| name.trim().eq_ignore_ascii_case(wanted));
            matching.map(|(_, value)| value.trim())
        };
        OpsRequest {
            method,
            target,
            host: header("host"),
            authorization: header("authorization"),
            accept: header("accept"),
            peer: None,
        }
    }

    fn path(&self) -> &'a str {
        self.target.split('?').next().unwrap_or_default()
    }

    /// Returns the names and undecoded values of the query parameters.
    fn parameters(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let query = self.target.split_once('?').map_or("", |(_, query)| query);
        let pairs = query.split('&').filter(|pair| !pair.is_empty());
        pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")))
    }

    /// Returns a query parameter's decoded value, which is empty if the parameter has no `=`.
    fn parameter(&self, name: &str) -> Option<Cow<'a, str>> {
        self.parameters().find(|(key, _)| *key == name).map(|(_, value)| decoded(value))
    }

    /// Returns the first query parameter that is repeated, or that the route does not accept.
    fn unexpected_parameter(&self) -> Option<&'a str> {
        let mut unused = match self.path() {
            "/health/drain" => vec!["timeout"],
            "/status" => vec!["cluster"],
            "/status/locks" => vec!["prefix", "limit"],
            "/status/search" => vec!["text"],
            // Load balancers and scrapers add parameters of their own, which must not fail a probe.
            _ => return None,
        };
        let mut names = self.parameters().map(|(name, _)| name);
        names.find(|name| unused.extract_if(.., |accepted| accepted == name).next().is_none())
    }
}

fn decoded(text: &str) -> Cow<'_, str> {
    percent_decode_str(text).decode_utf8_lossy()
}

/// HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpsResponse {
    /// Status code.
    pub status: u16,
    /// Headers, excluding `Connection` and `Content-Length`.
    pub headers: Vec<(&'static str, String)>,
    /// Body.
    pub body: String,
}

impl OpsResponse {
    fn new(status: u16, content_type: &str, body: impl Into<String>) -> OpsResponse {
        let headers = vec![
            ("Content-Type", content_type.to_owned()),
            ("Cache-Control", "no-store".to_owned()),
            ("X-Content-Type-Options", "nosniff".to_owned()),
        ];
        OpsResponse { status, headers, body: body.into() }
    }

    /// Builds a plain-text response. Appends a trailing newline.
    fn text(status: u16, lines: &str) -> OpsResponse {
        OpsResponse::new(status, "text/plain; charset=utf-8", format!("{lines}\n"))
    }

    fn with_header(mut self, name: &'static str, value: impl ToString) -> OpsResponse {
        self.headers.push((name, value.to_string()));
        self
    }

    /// Serializes the response as HTTP/1.1, with `Connection: close`.
    pub fn to_http(&self) -> String {
        let reason = hyper::StatusCode::from_u16(self.status).ok();
        let reason = reason.and_then(|code| code.canonical_reason()).unwrap_or_default();
        let lines: String =
            self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        format!(
            "HTTP/1.1 {} {reason}\r\n{lines}Content-Length: {}\r\nConnection: close\r\n\r\n{}",
            self.status,
            self.body.len(),
            self.body
        )
    }
}

/// Handles a request for `node`. A drain blocks until it finishes or times out. Status and metrics
/// requests may wait briefly for other members. So may a replica probe with a lag bound. Other
/// health checks do not block.
///
/// The caller is responsible for access control, except that a drain always requires the token from
/// `ops_token_file`.
pub fn handle(node: &Node, request: &OpsRequest<'_>) -> OpsResponse {
    dispatch(Some(node), request, Audience::Operator)
}

/// Like [`handle`], but `node` is `None` while the node is still opening.
fn dispatch(node: Option<&Node>, request: &OpsRequest<'_>, audience: Audience) -> OpsResponse {
    let path = request.path();
    let methods: &[&str] =
        if path == "/health/drain" { &["POST", "DELETE"] } else { &["GET", "HEAD"] };
    if !methods.contains(&request.method) {
        let allowed = methods.join(", ");
        return OpsResponse::text(405, &format!("{path} supports only {allowed}"))
            .with_header("Allow", allowed);
    }
    if let Some(name) = request.unexpected_parameter() {
        return OpsResponse::text(400, &format!("{name}: unknown or repeated query parameter"));
    }
    if path == "/health/live" {
        return OpsResponse::text(200, "live");
    }
    if let Some((content_type, text)) = page::file(path) {
        return OpsResponse::new(200, content_type, text)
            .with_header("Content-Security-Policy", page::CONTENT_SECURITY_POLICY);
    }
    let Some(node) = node else {
        return OpsResponse::text(503, "starting: the node is not open yet");
    };
    match path {
        _ if health::READINESS_PATHS.contains(&path) => health::ready(node, request, audience),
        "/health/drain" => drain::handle(node, request),
        "/metrics" => {
            let open_metrics =
                request.accept.is_some_and(|types| types.contains("application/openmetrics-text"));
            serve(node, &Resource::Metrics { open_metrics, audience })
        }
        "/status" => {
            serve(node, &Resource::Status { whole_cluster: request.parameter("cluster").is_some() })
        }
        "/status/locks" => {
            let prefix = request.parameter("prefix").unwrap_or_default().into_owned();
            match request.parameter("limit").map_or(Ok(DEFAULT_LOCK_LIMIT), |text| text.parse()) {
                Ok(limit) => serve(node, &Resource::Locks { prefix, limit }),
                Err(_) => OpsResponse::text(400, "limit: expected a number of locks"),
            }
        }
        "/status/search" => {
            let text = request.parameter("text").unwrap_or_default().into_owned();
            serve(node, &Resource::Search { text })
        }
        _ => match path.strip_prefix("/health/").and_then(|probe| probe.split_once('/')) {
            Some(("gate", name)) => health::gate(node, &decoded(name)),
            Some(("primary", group)) => health::primary(node, &decoded(group)),
            Some(("replica", group)) => health::replica(node, &decoded(group), request),
            _ => OpsResponse::text(404, "not found"),
        },
    }
}

fn serve(node: &Node, resource: &Resource) -> OpsResponse {
    node.attached::<SharedResponses>().get(resource, || match *resource {
        Resource::Metrics { open_metrics, audience } => metrics_page(node, open_metrics, audience),
        Resource::Status { whole_cluster } => json(&*status::view(node, whole_cluster)),
        Resource::Locks { ref prefix, limit } => locks(node, prefix, limit),
        Resource::Search { ref text } => json(&status::search(node, text)),
    })
}

fn json(value: &impl serde::Serialize) -> OpsResponse {
    match serde_json::to_string(value) {
        Ok(text) => OpsResponse::new(200, "application/json", text),
        Err(error) => OpsResponse::text(500, &format!("cannot encode the response: {error}")),
    }
}

/// Serves metrics as OpenMetrics, or in Prometheus text format.
fn metrics_page(node: &Node, open_metrics: bool, audience: Audience) -> OpsResponse {
    let content_type = if open_metrics {
        "application/openmetrics-text; version=1.0.0; charset=utf-8"
    } else {
        "text/plain; version=0.0.4; charset=utf-8"
    };
    OpsResponse::new(200, content_type, metrics::metrics_for(node, open_metrics, audience))
}

/// Serves up to `limit` locks whose names start with `prefix`.
fn locks(node: &Node, prefix: &str, limit: usize) -> OpsResponse {
    match status::locks(node, prefix, limit) {
        Ok(status::Matches { rows, truncated }) => {
            json(&serde_json::json!({"schema": SCHEMA, "locks": rows, "truncated": truncated}))
        }
        Err(error) => json(&serde_json::json!({"schema": SCHEMA, "error": error.message()})),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn request_parses_headers_and_query() {
        let lines = "host: a:1\r\nAUTHORIZATION:Bearer x:y\r\nno header\r\n";
        let request = OpsRequest::from_header_lines("GET", "/p?a=1%20%2F&b=&c", lines);
        assert_eq!((request.path(), request.host), ("/p", Some("a:1")));
        assert_eq!((request.authorization, request.accept), (Some("Bearer x:y"), None));
        let values = ["a", "b", "c", "d"].map(|name| request.parameter(name));
        assert_eq!(
            values.each_ref().map(|v| v.as_deref()),
            [Some("1 /"), Some(""), Some(""), None]
        );
    }

    #[test]
    fn starting_node_is_live_but_not_ready() {
        let get = |target| {
            let request = OpsRequest { method: "GET", target, ..OpsRequest::default() };
            dispatch(None, &request, Audience::Public)
        };
        assert_eq!(get("/health/live").status, 200);
        for path in ["/health/ready", "/healthz", "/health", "/health/gate/a", "/metrics"] {
            let starting = get(path);
            assert_eq!(starting.status, 503);
            assert!(starting.body.starts_with("starting: "));
        }
        assert_eq!(
            OpsResponse::text(503, "a").to_http(),
            "HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain; charset=utf-8\r\n\
             Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n\
             Content-Length: 2\r\nConnection: close\r\n\r\na\n"
        );
    }
}
