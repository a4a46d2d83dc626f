//! Reads the ledger without blocking. A member's read ends at once, and returns its own copy. A
//! client's read is linearizable. Either way, a read never shows an older state than the last.

use std::sync::{Arc, Mutex};

use super::OrchestratorCore;
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Key, Result};
use crate::ledger::queries::unexpected;
use crate::ledger::schedules::{OrchQuery, OrchQueryResult};
use crate::ledger::{ComponentQuery, ComponentResult, KeyPattern, Query, QueryResult};
use crate::node::table_feed::LockFeed;

/// Pause after a read that has failed.
const RETRY_NS: u64 = 200 * NS_PER_MS;

/// A query that is repeated whenever a watch announces a change. At most one is in flight.
pub(super) struct WatchedQuery {
    feed: LockFeed,
    /// Whether the ledger may have changed since the last read began.
    is_outdated: bool,
    /// Receives the result of the read in flight.
    response: Option<Arc<Mutex<Option<Result<QueryResult>>>>>,
    /// The earliest time of the next read, in BOOTTIME ns.
    retry_ns: u64,
}

/// The result of [`WatchedQuery::poll`].
pub(super) enum QueryProgress {
    /// No change has been announced since the last result.
    Current,
    /// A read is in flight, and its result will wake the main thread.
    Pending,
    /// A read has failed. Poll again after this many ns.
    Failed(u64),
    Ready(OrchQueryResult),
}

impl WatchedQuery {
    pub(super) fn new(core: &OrchestratorCore, key: Key) -> WatchedQuery {
        let wake = core.wake.clone();
        let feed = LockFeed::new(KeyPattern::Key(key), Arc::new(move || wake.raise()));
        WatchedQuery { feed, is_outdated: true, response: None, retry_ns: 0 }
    }

    /// Makes the next poll read, even if the watch has announced nothing.
    pub(super) fn invalidate(&mut self) {
        self.is_outdated = true;
    }

    /// Starts `query` if a read is due, and returns its result once that has arrived.
    pub(super) fn poll(
        &mut self,
        core: &OrchestratorCore,
        query: impl FnOnce() -> OrchQuery,
    ) -> QueryProgress {
        let now_ns = core.now().boottime_ns;
        // The watch comes first, so that it misses no change after the read.
        let changes = self.feed.take(core.engine(), now_ns / 1_000);
        let has_failed_watch = changes.is_none();
        self.is_outdated |= changes.is_some_and(|changes| !changes.is_empty());
        if self.response.is_none() {
            if now_ns < self.retry_ns {
                return QueryProgress::Failed(self.retry_ns - now_ns);
            }
            if !self.is_outdated && !has_failed_watch {
                return QueryProgress::Current;
            }
            self.start(core, query());
        }
        let Some(response) = self.response.as_ref().and_then(|slot| lock(slot).take()) else {
            return QueryProgress::Pending;
        };
        self.response = None;
        let result = response.and_then(|result| match result {
            QueryResult::Component(ComponentResult::Schedules(result)) => Ok(result),
            other => Err(unexpected(&other)),
        });
        // Without a watch, every poll reads. The pause keeps that from becoming a busy loop.
        if result.is_err() || has_failed_watch {
            self.retry_ns = now_ns + RETRY_NS;
        }
        match result {
            Ok(result) => {
                // The announcement of a change during the read has already used up its wakeup.
                if self.is_outdated {
                    core.wake.raise();
                }
                QueryProgress::Ready(result)
            }
            Err(error) => {
                core.session.context.log_denial(&error);
                tracing::debug!(node = core.session.name(), %error, "cannot read the schedules");
                self.is_outdated = true;
                QueryProgress::Failed(RETRY_NS)
            }
        }
    }

    fn start(&mut self, core: &OrchestratorCore, query: OrchQuery) {
        self.is_outdated = false;
        let (slot, wake) = (self.response.insert(Arc::default()).clone(), core.wake.clone());
        let done = Box::new(move |result| {
            *lock(&slot) = Some(result);
            wake.raise();
        });
        core.engine().query_async(Query::Component(ComponentQuery::Schedules(query)), done);
    }
}
