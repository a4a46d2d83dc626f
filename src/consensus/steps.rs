//! [`Steps`]: measures and paces the work that keeps a member from serving its leases.
//!
//! A *step* holds the consensus thread or the ledger without a break: it applies an entry, answers
//! a query or admits a request. The limits bound the cost of each (`docs/reference/limits.md`). So
//! that many steps do not add up, queries take turns, and whoever has caused a long step waits
//! before the next. Entries are paced by [`super::proposals::queue`].

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use super::runtime::now;
use crate::base::histogram::{DurationSummary, TimeHistogram};
use crate::base::sync::lock;
use crate::ledger::{Ledger, LogEntry};

/// Work that has taken this long is followed by a break.
pub(crate) const SLICE: Duration = Duration::from_millis(2);
/// A step that takes longer than this is logged.
const SLOW_STEP: Duration = Duration::from_millis(100);
/// Minimum interval between two such log lines.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of kinds of operations that a log line names.
const LOGGED_KINDS: usize = 8;
/// Long queries pause for this many times their duration, so they get a third of the time.
const QUERY_PAUSE_FACTOR: u32 = 2;

/// A pause that every long step of some kind extends.
#[derive(Default)]
pub(super) struct Pause(Option<Instant>);

impl Pause {
    /// Returns the end of the pause, if it is in the future.
    pub fn end(&self) -> Option<Instant> {
        self.0.filter(|end| *end > now())
    }

    /// After a step that took longer than [`SLICE`], adds `factor` times its duration, and returns
    /// the new end.
    pub fn extend(&mut self, elapsed: Duration, factor: u32) -> Option<Instant> {
        if elapsed <= SLICE {
            return None;
        }
        // A step also seems long if the process was suspended.
        self.0 = Some(self.end().unwrap_or_else(now) + elapsed.min(SLOW_STEP) * factor);
        self.0
    }
}

/// The steps of one member.
#[derive(Default)]
pub(crate) struct Steps {
    durations: TimeHistogram,
    logged_at: Mutex<Option<Instant>>,
    query_pause: Mutex<Pause>,
    /// Held by the query whose turn it is. The mutex serves its waiters in order.
    query_turn: tokio::sync::Mutex<()>,
}

impl Steps {
    pub fn durations(&self) -> DurationSummary {
        self.durations.summary()
    }

    /// Records a step. `describe` says what it did, and for which client.
    pub fn record<D: Display>(&self, elapsed: Duration, describe: impl FnOnce() -> D) {
        self.durations.record(elapsed.as_micros() as u64);
        if elapsed <= SLOW_STEP {
            return;
        }
        let mut logged_at = lock(&self.logged_at);
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(now());
            drop(logged_at);
            tracing::warn!(
                step = %describe(),
                duration_ms = elapsed.as_millis() as u64,
                "a slow step has delayed heartbeats and lease renewals; check the member's CPU, \
                 or end the client's sessions"
            );
        }
    }

    /// Records a query. After a long one, returns the time until which its client must not start
    /// another. All clients extend one pause, so their number does not matter.
    pub fn record_query<D: Display>(
        &self,
        elapsed: Duration,
        describe: impl FnOnce() -> D,
    ) -> Option<Instant> {
        self.record(elapsed, describe);
        lock(&self.query_pause).extend(elapsed, QUERY_PAUSE_FACTOR)
    }

    /// Waits for the turn of a query on the consensus thread. The turn lasts until the caller next
    /// yields.
    pub async fn query_turn(&self) {
        let _turn = self.query_turn.lock().await;
        // The runtime polls its sockets and timers, and runs the tasks that they wake.
        tokio::task::yield_now().await;
    }
}

/// Names the kinds of an entry's operations, and their clients.
pub(super) fn describe_entry(ledger: &Ledger, entry: &LogEntry) -> String {
    let mut kinds = BTreeSet::new();
    for request in &entry.ops {
        let client = ledger.sender_of(request).unwrap_or_else(|| "an unknown client".to_owned());
        kinds.insert((ledger.cost(request), format!("{} of {client}", request.op.kind())));
    }
    let mut costliest = Vec::new();
    for (_, kind) in kinds.into_iter().rev() {
        if costliest.len() < LOGGED_KINDS && !costliest.contains(&kind) {
            costliest.push(kind);
        }
    }
    format!("entry with {} operations: {}", entry.ops.len(), costliest.join(", "))
}
