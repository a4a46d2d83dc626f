//! Key watches of a member's clients: sends each connection the changes of the keys that it
//! watches.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use super::watch::{KeyWatch, KeyWatches};
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};
use crate::client::{self, NEWS, SessionEvent};
use crate::consensus::ConsensusHandle;
use crate::ledger::{HolderChange, KeyPattern};
use crate::net::Connection;

/// Number of patterns that one connection may watch.
const PATTERNS_MAX: usize = 1_024;
/// Number of held keys with which a watch may begin. More would fill the connection's queue.
const BEGINS_MAX: usize = 16_384;
/// Number of changes in one message.
const PART: usize = 64;

/// One pattern of one connection.
struct ClientWatch {
    watch: KeyWatch,
    pattern: KeyPattern,
    connection: Connection,
    /// Locked while changes are sent, so that they keep their order. True when no more are to be
    /// sent.
    over: Mutex<bool>,
}

impl ClientWatch {
    fn push(&self, news: SessionEvent) {
        let sent = client::encode_events(&[news])
            .and_then(|bytes| self.connection.send_event(NEWS, &bytes));
        if let Err(error) = sent {
            // The client connects again, and begins with the present state.
            self.connection.close(error);
        }
    }

    fn drain(&self, most: usize) -> Vec<HolderChange> {
        // An engine that has ended reports no more changes, and its connections end with it.
        std::iter::from_fn(|| self.watch.try_next().ok().flatten()).take(most).collect()
    }

    /// Takes the present state out of the watch.
    fn first(&self) -> Result<Vec<HolderChange>> {
        let all = self.drain(BEGINS_MAX + 1);
        if all.len() > BEGINS_MAX {
            let text = format!(
                "more than {BEGINS_MAX} locks with these names are held, too many to watch through a client: watch a longer prefix"
            );
            return Err(Error::new(Status::Limit, text));
        }
        Ok(all)
    }

    /// Sends the present state.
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

/// The watches of a member's clients.
#[derive(Default)]
pub(super) struct ClientWatches {
    told: Mutex<HashMap<u64, HashMap<KeyPattern, Arc<ClientWatch>>>>,
}

impl ClientWatches {
    /// Sends a connection the present state of a pattern's keys, and afterwards their changes.
    ///
    /// # Errors
    /// [`Status::Limit`]; the error that ended the member.
    pub fn begin(
        &self,
        connection: &Connection,
        pattern: KeyPattern,
        watches: &Arc<KeyWatches>,
        member: &ConsensusHandle,
    ) -> Result<()> {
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
        // A watch that is refused leaves the former one as it is.
        self.end(connection, &pattern);
        told.begin(&first);
        let mut all = lock(&self.told);
        let mine = all.entry(connection.number()).or_default();
        if mine.len() >= PATTERNS_MAX {
            return Err(Error::new(
                Status::Limit,
                format!(
                    "{PATTERNS_MAX} patterns are watched over this connection, which is the limit"
                ),
            ));
        }
        drop(mine.insert(pattern, told.clone()));
        drop(all);
        let weak: Weak<ClientWatch> = Arc::downgrade(&told);
        told.watch.on_ready(Arc::new(move || {
            if let Some(told) = weak.upgrade() {
                told.tell();
            }
        }));
        Ok(())
    }

    /// Stops sending changes of a pattern.
    pub fn end(&self, connection: &Connection, pattern: &KeyPattern) {
        let told =
            lock(&self.told).get_mut(&connection.number()).and_then(|mine| mine.remove(pattern));
        if let Some(told) = told {
            *lock(&told.over) = true;
        }
    }

    /// Ends the watches of a closed connection.
    pub fn closed(&self, connection: &Connection) {
        drop(lock(&self.told).remove(&connection.number()));
    }
}
