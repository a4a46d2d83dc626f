//! The one place where a closing node decides that its cluster is gone.
//!
//! Each step of a shutdown waits for the ledger. Without a quorum, their timeouts would add up. So
//! the node pings the cluster during these waits, and ends all of them once it has been silent for
//! [`PATIENCE`]. A member need not wait that long if it finds that the other voters have exited.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::context::NodeContext;
use super::wake::Deadline;
use crate::base::sync::lock;
use crate::base::{Result, Status, thread};
use crate::ledger::{Query, QueryResult};

const PATIENCE: Duration = Duration::from_millis(1_700);
const PING_INTERVAL: Duration = Duration::from_millis(100);

/// What the pings of a shutdown have shown.
pub(super) struct ClusterContact {
    /// When the first of the unanswered pings was sent.
    silent_since: Option<Instant>,
    /// The last call of [`NodeContext::is_cluster_gone`].
    checked_at: Instant,
    /// `None` while a ping is in flight.
    next_ping: Option<Instant>,
    /// The same for a member's probes of the other voters.
    next_probe: Option<Instant>,
    has_quorum_exited: bool,
}

impl NodeContext {
    /// Returns whether a shutdown should stop waiting for the ledger. Must be polled, and without a
    /// mutex that the engine's completions take.
    pub(crate) fn is_cluster_gone(&self) -> bool {
        if !self.engine.needs_quorum() {
            return false;
        }
        let now = thread::now();
        let mut shared = lock(&self.cluster_contact);
        // The node may have kept running since it closed a subsystem.
        shared.take_if(|contact| now - contact.checked_at > PATIENCE);
        let contact = shared.get_or_insert(ClusterContact {
            silent_since: None,
            checked_at: now,
            next_ping: Some(now + PING_INTERVAL),
            next_probe: Some(now + PING_INTERVAL),
            has_quorum_exited: false,
        });
        contact.checked_at = now;
        let is_gone = contact.has_quorum_exited
            || contact.silent_since.is_some_and(|since| now - since >= PATIENCE);
        let is_probe_due = contact.next_probe.take_if(|at| *at <= now).is_some();
        let is_ping_due = contact.next_ping.take_if(|at| *at <= now).is_some();
        if is_ping_due {
            contact.silent_since.get_or_insert(now);
        }
        drop(shared);
        if is_ping_due {
            let shared = Arc::clone(&self.cluster_contact);
            let done = move |result| record_ping(&shared, &result);
            self.engine.query_linearizable_async(Query::Grants(Vec::new()), Box::new(done));
        }
        if is_probe_due {
            self.probe_voters();
        }
        is_gone
    }

    fn probe_voters(&self) {
        #[cfg(feature = "cluster")]
        if let Some(engine) = self.engine.as_cluster().and_then(|cluster| cluster.member()) {
            let shared = Arc::clone(&self.cluster_contact);
            engine.consensus().has_quorum_exited(move |has_exited| {
                if let Some(contact) = &mut *lock(&shared) {
                    contact.next_probe = Some(thread::now() + PING_INTERVAL);
                    contact.has_quorum_exited |= has_exited;
                }
            });
        }
    }

    /// Waits for a step of a shutdown that depends only on the ledger. Returns false if the
    /// deadline passes, the cluster is gone or the caller is interrupted.
    pub(crate) fn wait_for_cluster(&self, deadline: &Deadline, is_done: impl Fn() -> bool) -> bool {
        deadline.poll_until(|| is_done() || self.is_cluster_gone());
        is_done()
    }
}

fn record_ping(shared: &Mutex<Option<ClusterContact>>, result: &Result<QueryResult>) {
    let Some(contact) = &mut *lock(shared) else { return };
    contact.next_ping = Some(thread::now() + PING_INTERVAL);
    if !result.as_ref().is_err_and(|error| error.status() == Status::Unavailable) {
        contact.silent_since = None;
        contact.has_quorum_exited = false;
    }
}
