//! The memory budget for the buffered requests, responses and events of all clients.
//!
//! These bytes have arrived or been built by the time that they are counted, so they cannot be
//! refused. A client that holds much of the budget is first slowed down. If the budget is still
//! exceeded, the client that holds the most loses connections.

use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Weak;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::sync::Notify;

use super::{Connection, ConnectionRejection, ConnectionRejectionReason, NetCore, Party, lock};
use crate::base::account::{Account, Holding};
use crate::base::{Error, Status};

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

    /// Records that a buffer's size changed from `before` to `after` bytes.
    pub fn change(&self, account: Option<&Account>, before: usize, after: usize) {
        if let Some(account) = account {
            account.change(Holding::Buffers, before as u64, after as u64);
        }
        if after > before {
            let used = self.used.fetch_add(after - before, Relaxed) + (after - before);
            if used > self.max {
                self.exceeded.notify_one();
            }
        } else if after < before {
            self.used.fetch_sub(before - after, Relaxed);
        }
    }

    /// Returns whether a client holds so much that its connections must slow down.
    pub fn is_strained_by(&self, account: &Account) -> bool {
        account.used(Holding::Buffers) > self.max as u64 / 4
    }
}

/// Whenever the budget is exceeded, closes connections until the others fit within it.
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
        let usage = open.iter().map(|connection| {
            let (Party::Node(name) | Party::Client(name)) = &connection.remote().hello.party;
            (name.as_str(), connection.0.charged_bytes())
        });
        for (position, bytes) in choose_victims(usage, budget.max) {
            let connection = &open[position];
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
            connection.close(Error::new(Status::Unavailable, message));
        }
    }
}

/// Takes each connection's name and bytes. Returns the positions of the connections to close, each
/// with the bytes of its name. The next victim is always the largest connection of the largest
/// name, so a process that reads its responses promptly is the last to be chosen.
fn choose_victims<'a>(
    usage: impl Iterator<Item = (&'a str, usize)>,
    max: usize,
) -> Vec<(usize, usize)> {
    let mut by_name = BTreeMap::<&str, (usize, BinaryHeap<(usize, usize)>)>::new();
    for (position, (name, bytes)) in usage.enumerate().filter(|(_, (_, bytes))| *bytes > 0) {
        let (total, connections) = by_name.entry(name).or_default();
        *total += bytes;
        connections.push((bytes, position));
    }
    let mut clients = Vec::from_iter(by_name.into_values());
    let mut largest = BinaryHeap::from_iter(clients.iter().map(|(total, _)| *total).zip(0..));
    let mut sum: usize = clients.iter().map(|(total, _)| total).sum();
    // Without a margin, a client could cause this search with every byte that it sends.
    let target = if sum > max { max - max / 16 } else { max };
    let mut victims = Vec::new();
    while sum > target
        && let Some((total, client)) = largest.pop()
        && let Some((bytes, position)) = clients[client].1.pop()
    {
        victims.push((position, total));
        sum -= bytes;
        largest.push((total - bytes, client));
    }
    victims
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_with_many_small_buffers_is_disconnected_before_one_with_a_large_buffer() {
        let usage = || [("pay", 30), ("blog", 12)].into_iter().chain([("blog", 10); 6]);
        assert_eq!(choose_victims(usage(), 102), []);
        assert_eq!(choose_victims(usage(), 100), [(1, 72)]);
        assert!(choose_victims(usage(), 64).iter().all(|(position, _)| *position != 0));
    }
}
