//! Server side of client watches: streams the changes of watched keys to each connection.
//!
//! A watch covers a pattern. It first sends its *initial state*, the current holders of the
//! matching keys, and then each change of holder.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use super::access::certified_name;
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};
use crate::client::{self, EVENTS, SessionEvent};
use crate::consensus::ConsensusHandle;
use crate::ledger::watch::{KeyWatch, KeyWatches};
use crate::ledger::{AclTable, HolderChange, KeyPattern};
use crate::net::Connection;

/// Maximum number of watched patterns per connection.
pub(crate) const PATTERNS_MAX: usize = 1_024;
/// Maximum number of held keys in a watch's initial state. A larger state would fill the
/// connection's send queue.
const INITIAL_KEYS_MAX: usize = 16_384;
/// Maximum number of changes per message.
const CHANGES_PER_MESSAGE: usize = 64;

/// One connection's watch on one pattern.
struct ClientWatch {
    watch: KeyWatch,
    pattern: KeyPattern,
    connection: Connection,
    /// True once the watch is cancelled. The mutex is held while sending, to keep changes in order.
    cancelled: Mutex<bool>,
}

impl ClientWatch {
    fn push(&self, event: SessionEvent) {
        let sent = client::encode_events(&[event])
            .and_then(|bytes| self.connection.send_event(EVENTS, &bytes));
        if let Err(error) = sent {
            // The client will reconnect and restart the watch from the current state.
            self.connection.close(error);
        }
    }

    fn drain(&self, max_changes: usize) -> Vec<HolderChange> {
        // The error can be ignored: it means that this member has stopped, and a stopped member
        // closes its client connections.
        std::iter::from_fn(|| self.watch.try_next().ok().flatten()).take(max_changes).collect()
    }

    /// Dequeues the initial state.
    fn take_initial_state(&self) -> Result<Vec<HolderChange>> {
        let changes = self.drain(INITIAL_KEYS_MAX + 1);
        if changes.len() > INITIAL_KEYS_MAX {
            let text = format!(
                "cannot watch the prefix from a client: more than {INITIAL_KEYS_MAX} matching \
                 locks are held; watch a longer prefix"
            );
            return Err(Error::new(Status::Limit, text));
        }
        Ok(changes)
    }

    /// Sends the initial state. One message is sent even if the state is empty.
    fn send_initial_state(&self, changes: &[HolderChange]) {
        let chunks = changes.len().div_ceil(CHANGES_PER_MESSAGE).max(1);
        for n in 0..chunks {
            let chunk = changes[n * CHANGES_PER_MESSAGE..]
                .iter()
                .take(CHANGES_PER_MESSAGE)
                .cloned()
                .collect();
            self.push(SessionEvent::WatchInitialState(
                self.pattern.clone(),
                chunk,
                n + 1 == chunks,
            ));
        }
    }

    fn send_changes(&self) {
        let cancelled = lock(&self.cancelled);
        if *cancelled {
            return;
        }
        loop {
            let chunk = self.drain(CHANGES_PER_MESSAGE);
            if chunk.is_empty() {
                return;
            }
            self.push(SessionEvent::WatchChanges(self.pattern.clone(), chunk));
        }
    }
}

#[derive(Default)]
pub(super) struct ClientWatches {
    by_connection: Mutex<HashMap<u64, HashMap<KeyPattern, Arc<ClientWatch>>>>,
    /// The cluster's ACL at the time of the last permission check of the watches.
    checked_acl: Mutex<Arc<AclTable>>,
}

impl ClientWatches {
    /// Starts a watch: sends the current state of the matching keys, then streams their changes.
    ///
    /// # Errors
    /// [`Status::Limit`], or the error that stopped the member.
    pub fn start(
        &self,
        connection: &Connection,
        pattern: KeyPattern,
        watches: &Arc<KeyWatches>,
        member: &ConsensusHandle,
    ) -> Result<()> {
        // A connection's requests run one at a time, so the number of its watches cannot grow
        // between this check and the insertion below.
        let is_full = lock(&self.by_connection).get(&connection.id()).is_some_and(|patterns| {
            patterns.len() >= PATTERNS_MAX && !patterns.contains_key(&pattern)
        });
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
            member.read_local(|ledger| ledger.limited_watch_start(pattern, INITIAL_KEYS_MAX + 1))
        })?;
        let client_watch = Arc::new(ClientWatch {
            watch,
            pattern: pattern.clone(),
            connection: connection.clone(),
            cancelled: Mutex::new(false),
        });
        let initial_state = client_watch.take_initial_state()?;
        // Cancel the previous watch on this pattern only now, so that the previous watch survives
        // if the new watch is rejected above.
        self.cancel(connection, &pattern);
        client_watch.send_initial_state(&initial_state);
        drop(
            lock(&self.by_connection)
                .entry(connection.id())
                .or_default()
                .insert(pattern, client_watch.clone()),
        );
        let weak: Weak<ClientWatch> = Arc::downgrade(&client_watch);
        client_watch.watch.on_ready(Arc::new(move || {
            if let Some(client_watch) = weak.upgrade() {
                client_watch.send_changes();
            }
        }));
        Ok(())
    }

    /// Cancels the connection's watch on a pattern.
    pub fn cancel(&self, connection: &Connection, pattern: &KeyPattern) {
        let client_watch = lock(&self.by_connection)
            .get_mut(&connection.id())
            .and_then(|patterns| patterns.remove(pattern));
        if let Some(client_watch) = client_watch {
            *lock(&client_watch.cancelled) = true;
        }
    }

    /// Records the cluster's current ACL, and returns whether the ACL has been replaced since the
    /// last call.
    pub fn is_new_acl(&self, acl: Arc<AclTable>) -> bool {
        let mut checked = lock(&self.checked_acl);
        let previous = std::mem::replace(&mut *checked, acl);
        !Arc::ptr_eq(&previous, &checked)
    }

    /// Cancels the watches that `acl` forbids, and closes their connections. Each client then
    /// reconnects and restarts its watches. The restart of a forbidden watch fails with an error
    /// that names the missing permission.
    pub fn cancel_forbidden(&self, acl: &AclTable) {
        let all: Vec<_> =
            lock(&self.by_connection).values().flat_map(HashMap::values).cloned().collect();
        for watch in all {
            if let Err(error) = acl.check_watch(certified_name(&watch.connection), &watch.pattern) {
                self.cancel(&watch.connection, &watch.pattern);
                watch.connection.close(Error::new(Status::Unavailable, error.message().to_owned()));
            }
        }
    }

    /// Drops the watches of a closed connection.
    pub fn closed(&self, connection: &Connection) {
        drop(lock(&self.by_connection).remove(&connection.id()));
    }
}
