//! Server side of client watches: streams the changes of watched keys to each connection.
//!
//! A watch covers a pattern. It first sends its *initial state*, the current holders of the
//! matching keys, and then each change of holder.
//!
//! A large initial state is *loaded* in pages, between which the ledger changes. A change to a key
//! that has been sent becomes part of the initial state, which is thus current at its last page.
//!
//! One log entry can make a thousand changes that a thousand connections watch, and the consensus
//! thread must not send all of those at once. The watches of one pattern therefore share a *topic*,
//! a queue of unsent changes. The topics take turns at sending, and the thread does other work
//! between *slices* of turns. A topic that falls too far behind closes its connections, whose
//! clients then restart their watches from the current state.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex};

use super::access::certified_name;
use crate::base::change_feed::PENDING_MAX;
use crate::base::sync::lock;
use crate::base::{Error, Key, Result, Status, task};
use crate::client::{self, EVENTS, SessionEvent};
use crate::consensus::ConsensusHandle;
use crate::ledger::{AclTable, Event, HolderChange, KeyPattern, PatternMap, WatchRegistry};
use crate::net::Connection;

/// Maximum number of watched patterns per connection.
pub(crate) const PATTERNS_MAX: usize = 1_024;
/// Maximum length of a watched prefix, in bytes. It bounds the number of topics of one change.
pub(super) const PREFIX_MAX: usize = 256;
/// Maximum number of changes per message.
const CHANGES_PER_MESSAGE: usize = 64;
/// Maximum number of unsent changes of a topic.
const BACKLOG_MAX: usize = 16_384;
/// Maximum number of messages in one turn.
const MESSAGES_PER_TURN: usize = 16;
/// The bytes that one slice encodes and sends.
const SLICE_BYTES: usize = 1 << 20;
/// What a message or a change counts for in a slice, in addition to its bytes.
const OVERHEAD_BYTES: usize = 1 << 10;

const TOO_FAST: &str = "the watched keys change faster than this member can report";

/// One connection's watch on one pattern.
struct Watcher {
    connection: Connection,
    /// The changes up to this revision are in the initial state.
    floor: u64,
    /// The ACL that last allowed the watch.
    acl: Arc<AclTable>,
}

/// A watch that has received only a part of its initial state.
#[derive(Default)]
struct Loader {
    /// The last key that has been sent.
    cursor: Option<Key>,
    /// The changes to those keys since the last page.
    missed: Vec<Arc<HolderChange>>,
}

struct Topic {
    pattern: KeyPattern,
    registry: Arc<Mutex<WatchRegistry>>,
    /// By connection ID.
    watchers: BTreeMap<u64, Watcher>,
    /// By connection ID.
    loaders: BTreeMap<u64, Loader>,
    /// The changes of the message that is being sent. A topic is in [`Topics::ready`] while it has
    /// changes here or in `backlog`.
    sending: Vec<Arc<HolderChange>>,
    /// The connections from this ID onwards have not received `sending`.
    next_watcher: u64,
    backlog: VecDeque<Arc<HolderChange>>,
    /// The revision of the last change that did not fit into `backlog`.
    lost: u64,
}

fn encode(event: SessionEvent) -> Result<Vec<u8>> {
    client::encode_events(&[event])
}

fn send(connection: &Connection, message: &Result<Vec<u8>>) {
    let message = message.as_ref().map_err(Error::clone);
    if let Err(error) = message.and_then(|bytes| connection.send_event(EVENTS, bytes)) {
        // The client will reconnect and restart the watch from the current state.
        connection.close(error);
    }
}

impl Topic {
    fn is_idle(&self) -> bool {
        self.sending.is_empty() && self.backlog.is_empty()
    }

    fn push(&mut self, change: &Arc<HolderChange>) {
        for Loader { cursor, missed } in self.loaders.values_mut() {
            if Some(&change.key) <= cursor.as_ref() && missed.len() <= BACKLOG_MAX {
                missed.push(change.clone());
            }
        }
        // A reader of one key needs only its latest state.
        if matches!(self.pattern, KeyPattern::Key(_)) && self.backlog.len() >= PENDING_MAX {
            self.backlog.pop_back();
        }
        if self.backlog.len() < BACKLOG_MAX {
            self.backlog.push_back(change.clone());
        } else {
            self.lost = change.revision;
        }
    }

    /// Sends one message to some of the watchers. Returns what that counts for in the slice.
    fn take_turn(&mut self, acl: &Arc<AclTable>) -> usize {
        if self.sending.is_empty() {
            let count = self.backlog.len().min(CHANGES_PER_MESSAGE);
            self.sending.extend(self.backlog.drain(..count));
        }
        let (pattern, sending) = (&self.pattern, &self.sending);
        let message_from = |first: usize| {
            let changes = sending[first..].iter().map(|change| HolderChange::clone(change));
            encode(SessionEvent::WatchChanges(pattern.clone(), changes.collect()))
        };
        let message = message_from(0);
        let size = message.as_ref().map_or(0, Vec::len) + OVERHEAD_BYTES;
        let mut bytes = size + sending.len() * OVERHEAD_BYTES / 4;
        let mut watchers = self.watchers.range_mut(self.next_watcher..);
        for (_, watcher) in watchers.by_ref().take(MESSAGES_PER_TURN) {
            bytes += size;
            if let Err(error) = watcher.check(pattern, acl, self.lost) {
                // The restart of a forbidden watch fails, and names the missing permission.
                watcher.connection.close(Error::new(Status::Unavailable, error));
                continue;
            }
            match sending.partition_point(|change| change.revision <= watcher.floor) {
                0 => send(&watcher.connection, &message),
                all if all == sending.len() => {}
                first => send(&watcher.connection, &message_from(first)),
            }
        }
        self.next_watcher = watchers.next().map_or(0, |(id, _)| *id);
        if self.next_watcher == 0 {
            self.sending.clear();
        }
        bytes
    }
}

impl Watcher {
    /// Checks that the watch may continue. `lost` is [`Topic::lost`].
    fn check(
        &mut self,
        pattern: &KeyPattern,
        acl: &Arc<AclTable>,
        lost: u64,
    ) -> std::result::Result<(), String> {
        if self.floor < lost {
            return Err(TOO_FAST.to_owned());
        }
        if !Arc::ptr_eq(&self.acl, acl) {
            let allowed = acl.check_watch(certified_name(&self.connection), pattern);
            allowed.map_err(|error| error.message().to_owned())?;
            self.acl = acl.clone();
        }
        Ok(())
    }
}

#[derive(Default)]
struct Topics {
    by_pattern: PatternMap<Option<Arc<Mutex<Topic>>>>,
    by_connection: HashMap<u64, (Connection, HashSet<KeyPattern>)>,
    /// The topics that have unsent changes, in the order of their turns.
    ready: VecDeque<Arc<Mutex<Topic>>>,
    /// The effective ACL at the time of the last change.
    acl: Arc<AclTable>,
    /// Whether a task is sending the remaining slices.
    has_sender: bool,
}

impl Topics {
    /// Sends one slice. Returns whether unsent changes remain.
    fn send_slice(&mut self) -> bool {
        let mut bytes = 0;
        while bytes < SLICE_BYTES
            && let Some(shared) = self.ready.pop_front()
        {
            let mut topic = lock(&shared);
            bytes += topic.take_turn(&self.acl);
            if !topic.is_idle() {
                self.ready.push_back(shared.clone());
            }
        }
        !self.ready.is_empty()
    }

    fn remove_watcher(&mut self, id: u64, pattern: &KeyPattern) {
        let Some(Some(shared)) = self.by_pattern.get(pattern).cloned() else { return };
        let mut topic = lock(&shared);
        topic.watchers.remove(&id);
        topic.loaders.remove(&id);
        if topic.watchers.is_empty() && topic.loaders.is_empty() {
            lock(&topic.registry).remove(pattern);
            topic.backlog.clear();
            self.by_pattern.remove(pattern);
        }
    }
}

#[derive(Default)]
pub(super) struct ClientWatches(Arc<Mutex<Topics>>);

impl ClientWatches {
    /// Starts or restarts a watch that `acl` allows, and sends its first page. Returns whether the
    /// caller must go on with [`ClientWatches::send_page`].
    ///
    /// # Errors
    /// [`Status::Limit`], or the error that stopped the member.
    pub fn start(
        &self,
        connection: &Connection,
        pattern: &KeyPattern,
        acl: Arc<AclTable>,
        member: &ConsensusHandle,
    ) -> Result<bool> {
        let is_full = lock(&self.0)
            .by_connection
            .get(&connection.id())
            .is_some_and(|(_, own)| own.len() >= PATTERNS_MAX && !own.contains(pattern));
        if is_full {
            return Err(Error::new(
                Status::Limit,
                format!(
                    "cannot start the watch: this connection has reached the limit of \
                     {PATTERNS_MAX} watched patterns"
                ),
            ));
        }
        let registry = member.watch_registry()?;
        let mut topics = lock(&self.0);
        let own = topics.by_connection.entry(connection.id());
        own.or_insert_with(|| (connection.clone(), HashSet::new())).1.insert(pattern.clone());
        let topic = topics.by_pattern.get_or_default(pattern).get_or_insert_with(|| {
            lock(&registry).add(pattern);
            Arc::new(Mutex::new(Topic {
                pattern: pattern.clone(),
                registry,
                watchers: BTreeMap::new(),
                loaders: BTreeMap::new(),
                sending: Vec::new(),
                next_watcher: 0,
                backlog: VecDeque::new(),
                lost: 0,
            }))
        });
        let mut topic = lock(topic);
        // The state that is on its way will be current when it is complete.
        if topic.loaders.contains_key(&connection.id()) {
            return Ok(false);
        }
        topic.watchers.remove(&connection.id());
        topic.loaders.insert(connection.id(), Loader::default());
        drop(topic);
        drop(topics);
        self.send_page(connection, pattern, acl, member)
    }

    /// Sends the next page of an initial state, and returns whether more remain. Call this on the
    /// consensus thread, so that no entry is applied meanwhile.
    ///
    /// # Errors
    /// [`Status::Unavailable`] if the watch has fallen behind, or the error that stopped the
    /// member. The caller must close the connection, because its client has a partial state.
    pub fn send_page(
        &self,
        connection: &Connection,
        pattern: &KeyPattern,
        acl: Arc<AclTable>,
        member: &ConsensusHandle,
    ) -> Result<bool> {
        let topic = lock(&self.0).by_pattern.get(pattern).cloned().flatten();
        let loader = topic.as_ref().and_then(|t| lock(t).loaders.remove(&connection.id()));
        let Some((topic, Loader { cursor, missed })) = topic.zip(loader) else { return Ok(false) };
        if missed.len() > BACKLOG_MAX {
            return Err(Error::new(Status::Unavailable, TOO_FAST));
        }
        let registry = member.watch_registry()?;
        let (page, cursor) = member
            .read_local(|ledger| ledger.watch_page(&lock(&registry), pattern, cursor.as_ref()))?;
        let missed = missed.iter().map(|change| HolderChange::clone(change));
        let mut changes = missed.chain(page.changes).peekable();
        // One message is sent even if the state is empty.
        loop {
            let chunk = changes.by_ref().take(CHANGES_PER_MESSAGE).collect();
            let is_last = changes.peek().is_none() && cursor.is_none();
            let event = SessionEvent::WatchInitialState(pattern.clone(), chunk, is_last);
            send(connection, &encode(event));
            if changes.peek().is_none() {
                break;
            }
        }
        if cursor.is_some() {
            lock(&topic).loaders.insert(connection.id(), Loader { cursor, missed: Vec::new() });
            return Ok(true);
        }
        let watcher = Watcher { connection: connection.clone(), floor: page.floor, acl };
        lock(&topic).watchers.insert(connection.id(), watcher);
        Ok(false)
    }

    /// Queues the changes among an entry's events, and starts to send them. `acl` is the effective
    /// ACL after that entry.
    pub fn publish(&self, events: &[Event], acl: Arc<AclTable>) {
        let topics = &mut *lock(&self.0);
        topics.acl = acl;
        for event in events {
            let Event::Changed(change) = event else { continue };
            let mut copy = None;
            for shared in topics.by_pattern.matching(change.key.as_bytes()).flatten() {
                let mut topic = lock(shared);
                if change.is_revision() && matches!(topic.pattern, KeyPattern::Prefix(_)) {
                    continue;
                }
                if topic.is_idle() {
                    topics.ready.push_back(shared.clone());
                }
                topic.push(copy.get_or_insert_with(|| Arc::new(HolderChange::clone(change))));
            }
        }
        if topics.send_slice() && !std::mem::replace(&mut topics.has_sender, true) {
            drop(task::spawn(send_remaining(self.0.clone())));
        }
    }

    /// Cancels the connection's watch on a pattern, unless it is loading: the client would join a
    /// partial state to the next one. The client cancels again when the state is complete.
    pub fn cancel(&self, connection: &Connection, pattern: &KeyPattern) {
        let mut topics = lock(&self.0);
        if let Some(Some(topic)) = topics.by_pattern.get(pattern)
            && lock(topic).loaders.contains_key(&connection.id())
        {
            return;
        }
        if topics.by_connection.get_mut(&connection.id()).is_some_and(|own| own.1.remove(pattern)) {
            topics.remove_watcher(connection.id(), pattern);
        }
    }

    /// Returns whether any watch is open.
    pub fn any_open(&self) -> bool {
        !lock(&self.0).by_pattern.is_empty()
    }

    /// Returns the connections that have a watch.
    pub fn connections(&self) -> Vec<Connection> {
        let topics = lock(&self.0);
        let watching = topics.by_connection.values().filter(|(_, own)| !own.is_empty());
        watching.map(|(connection, _)| connection.clone()).collect()
    }

    /// Drops the watches of a closed connection.
    pub fn closed(&self, connection: &Connection) {
        let mut topics = lock(&self.0);
        if let Some((_, patterns)) = topics.by_connection.remove(&connection.id()) {
            patterns.iter().for_each(|pattern| topics.remove_watcher(connection.id(), pattern));
        }
    }
}

async fn send_remaining(topics: Arc<Mutex<Topics>>) {
    loop {
        tokio::task::yield_now().await;
        let mut topics = lock(&topics);
        topics.has_sender = topics.send_slice();
        if !topics.has_sender {
            return;
        }
    }
}
