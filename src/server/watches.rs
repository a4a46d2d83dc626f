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
//! a queue of unsent changes. The clients take turns at sending their topics, and the thread does
//! other work between *slices* of turns. A topic that falls too far behind closes its connections,
//! whose clients then restart their watches from the current state.
//!
//! A watch is charged to its client, and so are the unsent changes of a topic that only one client
//! watches. The other topics share one account and one turn, so no client can add to those alone.
//! The watches of a closed connection end in slices too.

use std::collections::{BTreeMap, HashMap, VecDeque, hash_map};
use std::ops::Range;
use std::sync::{Arc, Mutex};

use tokio::runtime::Handle;

use super::access::certified_name;
use super::limits::{CHANGES, WATCHES, quota_percent};
use crate::base::account::{Account, Accounts, Charge};
use crate::base::change_feed::PENDING_MAX;
use crate::base::sync::lock;
use crate::base::{Error, Key, Result, Status, codec, task};
use crate::client::{self, EVENTS, SessionEvent};
use crate::consensus::{ClientName, ConsensusHandle};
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
/// The number of closed watches that one slice removes.
const REMOVALS_PER_SLICE: usize = 256;
/// The memory of a watch and its topic, without the pattern.
const WATCH_BYTES: usize = 2 << 10;
/// The number of copies of a watch's pattern.
const PATTERN_COPIES: usize = 4;
/// The memory of an unsent change, without its key, name and metadata.
const CHANGE_BYTES: usize = 192;
/// The account of the topics that several clients watch. No client has this name.
const SHARED: &str = "";
/// The quota of that account, in percent.
const SHARED_QUOTA: u32 = 50;

const TOO_FAST: &str = "the watched keys change faster than this member can report";

/// One connection's watch on one pattern.
struct Watcher {
    connection: Connection,
    /// The changes up to this revision are in the initial state.
    floor: u64,
    /// The ACL that last allowed the watch.
    acl: Arc<AclTable>,
}

/// Unsent changes, and the charge for them.
struct UnsentChanges {
    changes: VecDeque<Arc<HolderChange>>,
    charge: Charge,
    /// The quota of the charged account, in percent.
    quota: u32,
}

fn change_bytes(change: &HolderChange) -> u64 {
    (CHANGE_BYTES + change.size()) as u64
}

impl UnsentChanges {
    fn new(account: &Arc<Account>, quota: u32) -> UnsentChanges {
        UnsentChanges {
            changes: VecDeque::new(),
            charge: account.charge([(CHANGES.holding, 0)]),
            quota,
        }
    }

    fn has_room(&self, change: &HolderChange, max: usize) -> bool {
        self.changes.len() < max
            && CHANGES.has_room(self.charge.account(), self.quota, change_bytes(change))
    }

    fn push(&mut self, change: &Arc<HolderChange>) {
        self.charge.resize(self.charge.amount() + change_bytes(change));
        self.changes.push_back(change.clone());
    }

    /// Removes the changes at these positions.
    fn remove(&mut self, range: Range<usize>) {
        let bytes: u64 = self.changes.drain(range).map(|change| change_bytes(&change)).sum();
        self.charge.resize(self.charge.amount() - bytes);
        if self.changes.capacity() > 4 * self.changes.len().max(2) {
            self.changes.shrink_to_fit();
        }
    }
}

/// A watch that has received only a part of its initial state.
struct Loader {
    /// The last key that has been sent.
    cursor: Option<Key>,
    /// The changes to those keys since the last page; `None` if there were too many.
    missed: Option<UnsentChanges>,
}

struct Topic {
    pattern: KeyPattern,
    registry: Arc<Mutex<WatchRegistry>>,
    /// By connection ID.
    watchers: BTreeMap<u64, Watcher>,
    /// By connection ID.
    loaders: BTreeMap<u64, Loader>,
    /// A topic is in [`Topics::ready`] while it has changes here.
    backlog: UnsentChanges,
    /// How many of the oldest changes are in the message that is being sent.
    sending: usize,
    /// The connections from this ID onwards have not received that message.
    next_watcher: u64,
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
        self.backlog.changes.is_empty()
    }

    /// Charges the backlog to another account.
    fn transfer(&mut self, account: &Arc<Account>, quota: u32) {
        self.backlog.charge = account.charge([(CHANGES.holding, self.backlog.charge.amount())]);
        self.backlog.quota = quota;
    }

    fn clear(&mut self) {
        self.backlog.remove(0..self.backlog.changes.len());
        (self.sending, self.next_watcher) = (0, 0);
    }

    fn push(&mut self, change: &Arc<HolderChange>) {
        for Loader { cursor, missed } in self.loaders.values_mut() {
            if Some(&change.key) <= cursor.as_ref() {
                missed.take_if(|missed| !missed.has_room(change, BACKLOG_MAX));
                missed.iter_mut().for_each(|missed| missed.push(change));
            }
        }
        // A topic always has room for one change beyond the message that it is sending.
        let length = self.backlog.changes.len();
        if length > self.sending {
            match self.pattern {
                // A reader of one key needs only its latest state.
                KeyPattern::Key(_) if !self.backlog.has_room(change, PENDING_MAX) => {
                    self.backlog.remove(length - 1..length);
                }
                // The current watchers will be closed, and later ones start after this change.
                KeyPattern::Prefix(_) if !self.backlog.has_room(change, BACKLOG_MAX) => {
                    self.lost = change.revision;
                    self.clear();
                }
                KeyPattern::Key(_) | KeyPattern::Prefix(_) => {}
            }
        }
        self.backlog.push(change);
    }

    /// Sends one message to some of the watchers. Returns what that counts for in the slice.
    fn take_turn(&mut self, acl: &Arc<AclTable>) -> usize {
        if self.sending == 0 {
            self.sending = self.backlog.changes.len().min(CHANGES_PER_MESSAGE);
        }
        let pattern = &self.pattern;
        let sending = Vec::from_iter(self.backlog.changes.range(..self.sending));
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
            self.backlog.remove(0..std::mem::take(&mut self.sending));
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

type SharedTopic = Arc<Mutex<Topic>>;

#[derive(Default)]
struct Topics {
    by_pattern: PatternMap<Option<SharedTopic>>,
    by_connection: HashMap<u64, (Connection, HashMap<KeyPattern, Charge>)>,
    /// The topics that have unsent changes, by account, in the order of their turns.
    ready: HashMap<ClientName, VecDeque<SharedTopic>>,
    /// The accounts in `ready`, in the order of their turns.
    turns: VecDeque<ClientName>,
    /// The watches that remain of closed connections, with the connections' IDs.
    closed: VecDeque<(u64, hash_map::IntoIter<KeyPattern, Charge>)>,
    /// The effective ACL at the time of the last change.
    acl: Arc<AclTable>,
    /// Whether a task is doing the remaining slices.
    has_worker: bool,
}

impl Topics {
    /// Sends one slice.
    fn send_slice(&mut self) {
        let mut bytes = 0;
        while bytes < SLICE_BYTES
            && let Some(name) = self.turns.pop_front()
        {
            let Some(ready) = self.ready.get_mut(&name) else { continue };
            if let Some(shared) = ready.pop_front() {
                let mut topic = lock(&shared);
                bytes += topic.take_turn(&self.acl);
                if !topic.is_idle() {
                    ready.push_back(shared.clone());
                }
            }
            if ready.is_empty() {
                self.ready.remove(&name);
            } else {
                self.turns.push_back(name);
            }
        }
    }

    /// Removes one slice of the watches of closed connections.
    fn remove_slice(&mut self) {
        for _ in 0..REMOVALS_PER_SLICE {
            let Some((id, watches)) = self.closed.front_mut() else { return };
            match (*id, watches.next()) {
                (id, Some((pattern, _charge))) => self.remove_watcher(id, &pattern),
                (_, None) => drop(self.closed.pop_front()),
            }
        }
    }

    fn has_work(&self) -> bool {
        !self.turns.is_empty() || !self.closed.is_empty()
    }

    fn remove_watcher(&mut self, id: u64, pattern: &KeyPattern) {
        let Some(Some(shared)) = self.by_pattern.get(pattern).cloned() else { return };
        let mut topic = lock(&shared);
        topic.watchers.remove(&id);
        topic.loaders.remove(&id);
        if topic.watchers.is_empty() && topic.loaders.is_empty() {
            lock(&topic.registry).remove(pattern);
            topic.clear();
            self.by_pattern.remove(pattern);
        }
    }
}

pub(super) struct ClientWatches {
    topics: Arc<Mutex<Topics>>,
    accounts: Arc<Accounts>,
}

impl ClientWatches {
    pub fn new(accounts: Arc<Accounts>) -> ClientWatches {
        ClientWatches { topics: Arc::default(), accounts }
    }

    /// Starts or restarts a watch that `acl` allows, and sends its first page. Returns whether the
    /// caller must go on with [`ClientWatches::send_page`].
    ///
    /// # Errors
    /// [`Status::Limit`], or the error that stopped the member.
    pub fn start(
        &self,
        (connection, account): (&Connection, &Arc<Account>),
        pattern: &KeyPattern,
        acl: Arc<AclTable>,
        member: &ConsensusHandle,
    ) -> Result<bool> {
        let registry = member.watch_registry()?;
        let quota = quota_percent(&acl, certified_name(connection));
        let mut topics = lock(&self.topics);
        let own = topics.by_connection.entry(connection.id());
        let (_, own) = own.or_insert_with(|| (connection.clone(), HashMap::new()));
        if !own.contains_key(pattern) {
            if own.len() >= PATTERNS_MAX {
                return Err(Error::new(
                    Status::Limit,
                    format!(
                        "cannot start the watch: this connection has reached the limit of \
                         {PATTERNS_MAX} watched patterns"
                    ),
                ));
            }
            let bytes = (WATCH_BYTES + PATTERN_COPIES * codec::length(pattern)) as u64;
            WATCHES.check(account, quota, bytes)?;
            own.insert(pattern.clone(), account.charge([(WATCHES.holding, bytes)]));
        }
        let topic = topics.by_pattern.get_or_default(pattern).get_or_insert_with(|| {
            lock(&registry).add(pattern);
            Arc::new(Mutex::new(Topic {
                pattern: pattern.clone(),
                registry,
                watchers: BTreeMap::new(),
                loaders: BTreeMap::new(),
                backlog: UnsentChanges::new(account, quota),
                sending: 0,
                next_watcher: 0,
                lost: 0,
            }))
        });
        let mut topic = lock(topic);
        if Arc::ptr_eq(topic.backlog.charge.account(), account) {
            topic.backlog.quota = quota;
        } else {
            topic.transfer(&self.accounts.of(SHARED), SHARED_QUOTA);
        }
        // The state that is on its way will be current when it is complete.
        if topic.loaders.contains_key(&connection.id()) {
            return Ok(false);
        }
        topic.watchers.remove(&connection.id());
        let loader = Loader { cursor: None, missed: Some(UnsentChanges::new(account, quota)) };
        topic.loaders.insert(connection.id(), loader);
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
        let topic = lock(&self.topics).by_pattern.get(pattern).cloned().flatten();
        let loader = topic.as_ref().and_then(|t| lock(t).loaders.remove(&connection.id()));
        let Some((topic, Loader { cursor, missed })) = topic.zip(loader) else { return Ok(false) };
        let mut missed = missed.ok_or_else(|| Error::new(Status::Unavailable, TOO_FAST))?;
        let registry = member.watch_registry()?;
        let (page, cursor) = member
            .read_local(|ledger| ledger.watch_page(&lock(&registry), pattern, cursor.as_ref()))?;
        let earlier = missed.changes.iter().map(|change| HolderChange::clone(change));
        let mut changes = earlier.chain(page.changes).peekable();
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
            missed.remove(0..missed.changes.len());
            lock(&topic).loaders.insert(connection.id(), Loader { cursor, missed: Some(missed) });
            return Ok(true);
        }
        let watcher = Watcher { connection: connection.clone(), floor: page.floor, acl };
        lock(&topic).watchers.insert(connection.id(), watcher);
        Ok(false)
    }

    /// Queues the changes among an entry's events, and starts to send them. `acl` is the effective
    /// ACL after that entry.
    pub fn publish(&self, events: &[Event], acl: Arc<AclTable>) {
        let topics = &mut *lock(&self.topics);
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
                    let name = topic.backlog.charge.account().name();
                    let ready = topics.ready.entry(name.clone()).or_insert_with(|| {
                        topics.turns.push_back(name.clone());
                        VecDeque::new()
                    });
                    ready.push_back(shared.clone());
                }
                topic.push(copy.get_or_insert_with(|| Arc::new(HolderChange::clone(change))));
            }
        }
        topics.send_slice();
        self.continue_later(topics);
    }

    fn continue_later(&self, topics: &mut Topics) {
        // Connections also close when the runtime is dropped.
        if topics.has_work()
            && let Ok(runtime) = Handle::try_current()
            && !std::mem::replace(&mut topics.has_worker, true)
        {
            drop(task::spawn_on(&runtime, work_in_slices(self.topics.clone())));
        }
    }

    /// Cancels the connection's watch on a pattern, unless it is loading: the client would join a
    /// partial state to the next one. The client cancels again when the state is complete.
    pub fn cancel(&self, connection: &Connection, pattern: &KeyPattern) {
        let mut topics = lock(&self.topics);
        if let Some(Some(topic)) = topics.by_pattern.get(pattern)
            && lock(topic).loaders.contains_key(&connection.id())
        {
            return;
        }
        let Some((_, own)) = topics.by_connection.get_mut(&connection.id()) else { return };
        if own.remove(pattern).is_some() {
            // Nobody is charged for the empty part of the table.
            own.shrink_to(2 * own.len());
            topics.remove_watcher(connection.id(), pattern);
        }
    }

    /// Returns whether any watch is open.
    pub fn any_open(&self) -> bool {
        !lock(&self.topics).by_pattern.is_empty()
    }

    /// Returns the connections that have a watch.
    pub fn connections(&self) -> Vec<Connection> {
        let topics = lock(&self.topics);
        let watching = topics.by_connection.values().filter(|(_, own)| !own.is_empty());
        watching.map(|(connection, _)| connection.clone()).collect()
    }

    /// Drops the watches of a closed connection.
    pub fn closed(&self, connection: &Connection) {
        let mut topics = lock(&self.topics);
        if let Some((_, watches)) = topics.by_connection.remove(&connection.id()) {
            topics.closed.push_back((connection.id(), watches.into_iter()));
            self.continue_later(&mut topics);
        }
    }
}

async fn work_in_slices(topics: Arc<Mutex<Topics>>) {
    loop {
        tokio::task::yield_now().await;
        let mut topics = lock(&topics);
        topics.remove_slice();
        topics.send_slice();
        topics.has_worker = topics.has_work();
        if !topics.has_worker {
            return;
        }
    }
}
