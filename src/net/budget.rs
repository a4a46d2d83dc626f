//! Memory budget shared by all client connections. It covers buffered requests, responses and
//! events.

use std::sync::Weak;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::sync::Notify;

use super::{Connection, ConnectionRefusal, NetCore, RefusalReason, lock};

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

    /// Records that a connection's usage changed from `before` to `now` bytes.
    pub fn change(&self, before: usize, now: usize) {
        if now > before {
            let used = self.used.fetch_add(now - before, Relaxed) + (now - before);
            if used > self.max {
                self.exceeded.notify_one();
            }
        } else {
            self.used.fetch_sub(before - now, Relaxed);
        }
    }
}

/// Whenever the budget is exceeded, closes the connections that use the most memory until the rest
/// fit. A client that reads its responses promptly uses almost none.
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
        let mut holding: Vec<(usize, Connection)> =
            open.into_iter().map(|c| (c.0.held(), c)).filter(|(held, _)| *held > 0).collect();
        holding.sort_unstable_by_key(|(held, _)| *held);
        let mut sum: usize = holding.iter().map(|(held, _)| held).sum();
        while sum > budget.max
            && let Some((held, connection)) = holding.pop()
        {
            let party = &connection.remote().hello.party;
            let why = format!(
                "the client memory budget is exceeded (net_bytes = {}), and {party} has the \
                 largest backlog ({held} bytes)",
                budget.max
            );
            shared.note_refusal(
                &ConnectionRefusal::new(RefusalReason::Busy, why.clone()),
                &connection.remote().address,
                "closed a connection",
            );
            connection.close(crate::base::Error::new(crate::base::Status::Unavailable, why));
            sum -= held;
        }
    }
}
