//! [`SharedResponses`]: lets concurrent requests for the same resource share one computation.
//!
//! The metrics need no token, and on loopback the status may need none, so anyone can send many
//! such requests at once. This is not a cache: a response is forgotten as soon as it is complete.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};

use super::OpsResponse;
use super::access::Audience;
use crate::base::sync::lock;

/// Everything in a request on which a computed response depends.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    Metrics { open_metrics: bool, audience: Audience },
    Status { whole_cluster: bool },
    Locks { prefix: String, limit: usize },
    Search { text: String },
}

/// The responses that are being computed.
#[derive(Default)]
pub(super) struct SharedResponses(Mutex<BTreeMap<Resource, Arc<OnceLock<OpsResponse>>>>);

impl SharedResponses {
    /// Waits for the running computation of `resource`, or calls `compute` if there is none.
    pub fn get(&self, resource: &Resource, compute: impl FnOnce() -> OpsResponse) -> OpsResponse {
        let shared = lock(&self.0).entry(resource.clone()).or_default().clone();
        let compute = || {
            let response = compute();
            lock(&self.0).remove(resource);
            response
        };
        shared.get_or_init(compute).clone()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::thread;

    use super::super::{OpsRequest, dispatch};
    use super::*;
    use crate::base::Config;
    use crate::node::Node;
    use crate::waiting::wait_until;

    #[test]
    fn only_concurrent_requests_for_the_same_resource_share_a_response() {
        let node = Node::open(&Config::new()).unwrap();
        let responses = node.attached::<SharedResponses>();
        let get = |target, audience| {
            let request = OpsRequest { method: "GET", target, ..OpsRequest::default() };
            dispatch(Some(&node), &request, audience).body
        };
        let scrape = Resource::Metrics { open_metrics: false, audience: Audience::Operator };
        for (target, resource) in [
            ("/metrics?ignored", scrape),
            ("/status?cluster", Resource::Status { whole_cluster: true }),
            ("/status/locks?prefix=a&limit=1", Resource::Locks { prefix: "a".into(), limit: 1 }),
        ] {
            thread::scope(|scope| {
                let mut others = Vec::new();
                responses.get(&resource, || {
                    others.extend((0..4).map(|_| scope.spawn(|| get(target, Audience::Operator))));
                    // The table and this computation hold the other two references.
                    let waiters = || Arc::strong_count(&lock(&responses.0)[&resource]) - 2;
                    wait_until("the requests wait", || (waiters() == 4).then_some(()));
                    assert!(get("/metrics", Audience::Public).contains("tenure_build_info"));
                    OpsResponse::text(200, "shared")
                });
                others.into_iter().for_each(|other| assert_eq!(other.join().unwrap(), "shared\n"));
            });
            assert_ne!(get(target, Audience::Operator), "shared\n");
        }
        assert!(lock(&responses.0).is_empty());
    }
}
