//! Memory budget shared by all client connections. It covers buffered requests, responses and
//! events.

use std::sync::Weak;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::sync::Notify;

use super::{Connection, ConnectionRejection, ConnectionRejectionReason, NetCore, lock};

/// Total bytes buffered for all client connections.
#[derive(Debug)]
pub(super) struct MemoryBudget {
    used: AtomicUsize,
    max: usize,
    exceeded: Notify,
}

impl MemoryBudget {
    pub fn new(max: usize) -> MemoryBudget {
        MemoryBudget { used: AtomicUsize::new(0), max, exceeded: Notify::new() }
    }

    /// Records that a connection's usage changed from `before` to `after` bytes.
    pub fn change(&self, before: usize, after: usize) {
        if after > before {
            let used = self.used.fetch_add(after - before, Relaxed) + (after - before);
            if used > self.max {
                self.exceeded.notify_one();
            }
        } else {
            self.used.fetch_sub(before - after, Relaxed);
        }
    }
}

/// Whenever the budget is exceeded, closes the connections that use the most memory until the
/// remaining connections fit within the budget. A client that reads its responses promptly uses
/// almost no memory, so its connection stays open.
pub(super) async fn enforce_budget(shared: Weak<NetCore>) {
    loop {
        let Some((budget, mut closing)) =
            shared.upgrade().map(|s| (s.budget.clone(), s.closing.subscribe()))
        else {
            return;
        };
        tokio::select! {
            biased;
            _ = closing.wait_for(|closing| *closing) => return,
            () = budget.exceeded.notified() => {}
        }
        let Some(shared) = shared.upgrade() else { return };
        let open: Vec<Connection> =
            lock(&shared.connections).values().filter(|c| c.is_open()).cloned().collect();
        let mut usage: Vec<(usize, Connection)> = open
            .into_iter()
            .map(|c| (c.0.charged_bytes(), c))
            .filter(|(bytes, _)| *bytes > 0)
            .collect();
        usage.sort_unstable_by_key(|(bytes, _)| *bytes);
        let mut sum: usize = usage.iter().map(|(bytes, _)| bytes).sum();
        while sum > budget.max
            && let Some((bytes, connection)) = usage.pop()
        {
            let party = &connection.remote().hello.party;
            let message = format!(
                "the client memory budget is exceeded (net_bytes = {}), and {party} has the \
                 largest backlog ({bytes} bytes)",
                budget.max
            );
            shared.record_rejection(
                &ConnectionRejection::new(ConnectionRejectionReason::Busy, message.clone()),
                &connection.remote().address,
                "closed a connection",
            );
            connection.close(crate::base::Error::new(crate::base::Status::Unavailable, message));
            sum -= bytes;
        }
    }
}
