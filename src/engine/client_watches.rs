//! Server side of client watches: streams the changes of watched keys to each connection.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use super::watch::{KeyWatch, KeyWatches};
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};
use crate::client::{self, NEWS, SessionEvent};
use crate::consensus::ConsensusHandle;
use crate::ledger::{HolderChange, KeyPattern};
use crate::net::Connection;

/// Maximum number of watched patterns per connection.
pub(super) const PATTERNS_MAX: usize = 1_024;
/// Maximum number of held keys in a watch's initial state. More would fill the send queue.
const BEGINS_MAX: usize = 16_384;
/// Maximum number of changes per message.
const PART: usize = 64;

/// One connection's watch on one pattern.
struct ClientWatch {
    watch: KeyWatch,
    pattern: KeyPattern,
    connection: Connection,
    /// True once the watch is cancelled. The mutex is held while sending, to keep changes in order.
    over: Mutex<bool>,
}

impl ClientWatch {
    fn push(&self, news: SessionEvent) {
        let sent = client::encode_events(&[news])
            .and_then(|bytes| self.connection.send_event(NEWS, &bytes));
        if let Err(error) = sent {
            // The client will reconnect and restart the watch from the current state.
            self.connection.close(error);
        }
    }

    fn drain(&self, most: usize) -> Vec<HolderChange> {
        // The error can be ignored: it means that the engine has stopped, which also closes its
        // connections.
        std::iter::from_fn(|| self.watch.try_next().ok().flatten()).take(most).collect()
    }

    /// Dequeues the initial state.
    fn first(&self) -> Result<Vec<HolderChange>> {
        let all = self.drain(BEGINS_MAX + 1);
        if all.len() > BEGINS_MAX {
            let text = format!(
                "cannot watch the prefix from a client: more than {BEGINS_MAX} matching locks \
                 are held; watch a longer prefix"
            );
            return Err(Error::new(Status::Limit, text));
        }
        Ok(all)
    }

    /// Sends the initial state. An empty state still takes one message.
    fn begin(&self, all: &[HolderChange]) {
        let parts = all.len().div_ceil(PART).max(1);
        for n in 0..parts {
            let part = all[n * PART..].iter().take(PART).cloned().collect();
            self.push(SessionEvent::WatchBegins(self.pattern.clone(), part, n + 1 == parts));
        }
    }

    fn tell(&self) {
        let over = lock(&self.over);
        if *over {
            return;
        }
        loop {
            let part = self.drain(PART);
            if part.is_empty() {
                return;
            }
            self.push(SessionEvent::WatchTells(self.pattern.clone(), part));
        }
    }
}

#[derive(Default)]
pub(super) struct ClientWatches {
    told: Mutex<HashMap<u64, HashMap<KeyPattern, Arc<ClientWatch>>>>,
}

impl ClientWatches {
    /// Starts a watch: sends the current state of the matching keys, then streams their changes.
    ///
    /// # Errors
    /// [`Status::Limit`], or the error that stopped the member.
    pub fn begin(
        &self,
        connection: &Connection,
        pattern: KeyPattern,
        watches: &Arc<KeyWatches>,
        member: &ConsensusHandle,
    ) -> Result<()> {
        // A connection's requests run one at a time, so the count cannot grow before the insert.
        let is_full = lock(&self.told)
            .get(&connection.number())
            .is_some_and(|mine| mine.len() >= PATTERNS_MAX && !mine.contains_key(&pattern));
        if is_full {
            return Err(Error::new(
                Status::Limit,
                format!(
                    "cannot start the watch: this connection has reached the limit of \
                     {PATTERNS_MAX} watched patterns"
                ),
            ));
        }
        let watch = watches.open(pattern.clone(), |pattern| {
            member.read_local(|ledger| ledger.limited_watch_start(pattern, BEGINS_MAX + 1))
        })?;
        let told = Arc::new(ClientWatch {
            watch,
            pattern: pattern.clone(),
            connection: connection.clone(),
            over: Mutex::new(false),
        });
        let first = told.first()?;
        // Cancel the previous watch on this pattern only now, so that it survives if the new watch
        // is rejected above.
        self.end(connection, &pattern);
        told.begin(&first);
        drop(
            lock(&self.told).entry(connection.number()).or_default().insert(pattern, told.clone()),
        );
        let weak: Weak<ClientWatch> = Arc::downgrade(&told);
        told.watch.on_ready(Arc::new(move || {
            if let Some(told) = weak.upgrade() {
                told.tell();
            }
        }));
        Ok(())
    }

    /// Cancels the connection's watch on a pattern.
    pub fn end(&self, connection: &Connection, pattern: &KeyPattern) {
        let told =
            lock(&self.told).get_mut(&connection.number()).and_then(|mine| mine.remove(pattern));
        if let Some(told) = told {
            *lock(&told.over) = true;
        }
    }

    /// Drops the watches of a closed connection.
    pub fn closed(&self, connection: &Connection) {
        drop(lock(&self.told).remove(&connection.number()));
    }
}
