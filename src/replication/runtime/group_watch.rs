//! [`Groups::watch`](super::Groups::watch): follows the primaries and replicas of groups.
//!
//! The ledger only announces that a matching group has changed. The watch's thread then reads the
//! changes. The reads are linearizable, so a reconnection to a lagging member cannot take the watch
//! back to an older state.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::ShardLocation;
use crate::base::change_feed::{ChangeFeed, FeedItem, FeedReadyCallback};
use crate::base::{CollectTree, Error, Key, LocalTime, NodeId, Result, Status, process};
use crate::engine::LedgerReader;
use crate::ledger::KeyPattern;
use crate::ledger::replication::{
    GroupTopology, RouteReplica, TopologyPage, TopologyQuery, TopologyRange, topology_watch_keys,
};
use crate::node::context::NodeContext;
use crate::node::table_feed::LockFeed;
use crate::node::wake::WakeSignal;
use crate::node::{Watch, WatchListener, WatchSource};
use crate::replication::calls::retry_time;

/// The state of a group after a change, as a group watch reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupChange {
    /// Name of the group.
    pub group: String,
    /// `None` if the group has no primary, as during an election.
    pub primary: Option<ShardLocation>,
    /// The replicas, including the primary.
    pub replicas: Vec<RouteReplica>,
    /// True if the group has been dropped, or the client may no longer read it.
    pub is_dropped: bool,
}

impl GroupChange {
    fn dropped(group: String) -> GroupChange {
        GroupChange { group, primary: None, replicas: Vec::new(), is_dropped: true }
    }
}

impl From<GroupTopology> for GroupChange {
    fn from(GroupTopology { name, primary, replicas }: GroupTopology) -> GroupChange {
        let primary = primary.and_then(|(node, epoch)| {
            let address = replicas.iter().find(|replica| replica.node == node)?.address.clone();
            Some(ShardLocation { group: name.clone(), node, address, epoch: epoch.0 })
        });
        GroupChange { group: name, primary, replicas, is_dropped: false }
    }
}

/// What one read has found.
enum GroupUpdate {
    Changes(BTreeMap<String, GroupChange>),
    /// The cluster does not let this client read the groups.
    Denied(Error),
}

impl FeedItem for GroupUpdate {
    type Subject = bool;

    fn subject(&self) -> &bool {
        match self {
            GroupUpdate::Changes(_) => &true,
            GroupUpdate::Denied(_) => &false,
        }
    }

    fn merge(&mut self, newer: GroupUpdate) {
        if let (GroupUpdate::Changes(older), GroupUpdate::Changes(newer)) = (self, newer) {
            older.extend(newer);
        }
    }
}

impl GroupUpdate {
    fn into_result(self) -> Result<Vec<GroupChange>> {
        match self {
            GroupUpdate::Changes(changes) => Ok(changes.into_values().collect()),
            GroupUpdate::Denied(error) => Err(error),
        }
    }
}

/// The state that a watch shares with its thread.
#[derive(Default)]
struct GroupFeed {
    updates: ChangeFeed<GroupUpdate>,
    wake: WakeSignal,
}

impl WatchSource<Vec<GroupChange>> for Arc<GroupFeed> {
    fn try_next(&self) -> Result<Option<Vec<GroupChange>>> {
        self.updates.try_next()?.map(GroupUpdate::into_result).transpose()
    }

    fn next(&self, timeout: Option<Duration>) -> Result<Option<Vec<GroupChange>>> {
        self.updates.next(timeout)?.map(GroupUpdate::into_result).transpose()
    }

    fn on_ready(&self, ready: FeedReadyCallback) {
        self.updates.on_ready(ready);
    }

    fn close(&self) {
        self.updates.close();
        self.wake.stop();
    }
}

/// Reads the groups, and remembers what it has reported.
struct GroupReader {
    prefix: String,
    /// Table revision of `known`; `None` before the first read.
    rev: Option<u64>,
    known: BTreeMap<String, GroupTopology>,
}

impl GroupReader {
    /// Returns the changes since the last successful call; `None` if there is nothing to report.
    fn read(&mut self, ledger: &impl LedgerReader) -> Result<Option<GroupUpdate>> {
        let changes = match self.rev {
            Some(rev) => ledger.read(self.query(TopologyRange::Changes(rev)))?,
            None => None,
        };
        let page = match changes {
            Some(page) if !page.has_more => page,
            _ => self.read_all(ledger)?,
        };
        let mut changes = BTreeMap::new();
        for name in page.dropped {
            if self.known.remove(&name).is_some() {
                changes.insert(name.clone(), GroupChange::dropped(name));
            }
        }
        for group in page.groups {
            if self.known.insert(group.name.clone(), group.clone()).as_ref() != Some(&group) {
                changes.insert(group.name.clone(), group.into());
            }
        }
        let is_first = self.rev.replace(page.rev).is_none();
        Ok((is_first || !changes.is_empty()).then_some(GroupUpdate::Changes(changes)))
    }

    /// Returns the known groups as dropped, if there are any. The next read starts afresh.
    fn forget(&mut self) -> Option<GroupUpdate> {
        self.rev = None;
        let dropped = |name: String| (name.clone(), GroupChange::dropped(name));
        let changes: BTreeMap<_, _> =
            mem::take(&mut self.known).into_keys().map(dropped).collect_tree();
        (!changes.is_empty()).then_some(GroupUpdate::Changes(changes))
    }

    /// The result has the revision of its first page, so the next read repeats any later change.
    fn read_all(&self, ledger: &impl LedgerReader) -> Result<TopologyPage> {
        let read_after = |name| -> Result<TopologyPage> {
            let page = ledger.read(self.query(TopologyRange::Page(name)))?;
            page.ok_or_else(|| Error::new(Status::Internal, "a page of groups was compacted"))
        };
        let mut all = read_after(None)?;
        while all.has_more {
            let page = read_after(all.groups.last().map(|group| group.name.clone()))?;
            all.groups.extend(page.groups);
            all.has_more = page.has_more;
        }
        let present: BTreeSet<_> = all.groups.iter().map(|group| &group.name).collect_tree();
        let dropped = self.known.keys().filter(|name| !present.contains(name));
        all.dropped = dropped.cloned().collect();
        Ok(all)
    }

    fn query(&self, range: TopologyRange) -> TopologyQuery {
        TopologyQuery { prefix: self.prefix.clone(), range }
    }
}

/// The watch's thread.
struct GroupFollower {
    context: Arc<NodeContext>,
    feed: Arc<GroupFeed>,
    notifications: [LockFeed; 2],
    reader: GroupReader,
    /// A listener cannot receive errors, which are therefore only logged.
    has_listener: bool,
}

impl GroupFollower {
    fn run(mut self) {
        let mut error: Option<Error> = None;
        loop {
            if let Err(error) = self.context.check() {
                return self.feed.updates.update(|queue| queue.close(error));
            }
            let now = LocalTime::now(&*self.context.clock);
            let notified = self
                .notifications
                .each_mut()
                .map(|notifications| notifications.take(&self.context.engine, now.as_micros()));
            let may_miss_changes = notified.iter().any(Option::is_none);
            let has_changed = notified.iter().flatten().any(|changes| !changes.is_empty());
            if has_changed || may_miss_changes || error.is_some() || self.reader.rev.is_none() {
                error = self.read(error.as_ref()).err();
            }
            let must_poll = may_miss_changes || error.is_some();
            let timeout = if must_poll { retry_time(now) - now } else { Duration::MAX };
            if !self.feed.wake.wait(timeout) {
                return;
            }
        }
    }

    fn read(&mut self, last_error: Option<&Error>) -> Result<()> {
        match self.reader.read(&self.context.engine) {
            Ok(Some(update)) => self.feed.updates.update(|queue| queue.push(update)),
            Ok(None) => {}
            Err(error) => {
                self.context.log_denial(&error);
                if error.status() == Status::Forbidden
                    && let Some(update) = self.reader.forget()
                {
                    self.feed.updates.update(|queue| queue.push(update));
                }
                let is_denial = matches!(error.status(), Status::Forbidden | Status::Refused);
                let is_new = last_error.is_none_or(|last| last.status() != error.status());
                if is_denial && is_new && !self.has_listener {
                    let update = GroupUpdate::Denied(error.clone());
                    self.feed.updates.update(|queue| queue.push(update));
                }
                return Err(error);
            }
        }
        Ok(())
    }
}

pub(super) fn open(
    context: &Arc<NodeContext>,
    prefix: &str,
    listener: Option<WatchListener<Vec<GroupChange>>>,
) -> Result<Watch<Vec<GroupChange>>> {
    context.check()?;
    context.engine.check_can_store("replica groups")?;
    if !prefix.is_empty() {
        NodeId::from_argument("prefix", prefix)?;
    }
    let feed = Arc::new(GroupFeed::default());
    let notifications_of = |key: Vec<u8>| -> Result<LockFeed> {
        let feed = feed.clone();
        Ok(LockFeed::new(KeyPattern::Key(Key::new(&key)?), Arc::new(move || feed.wake.raise())))
    };
    let [all, matching] = topology_watch_keys(prefix).map(notifications_of);
    let follower = GroupFollower {
        context: context.clone(),
        feed: feed.clone(),
        notifications: [all?, matching?],
        reader: GroupReader { prefix: prefix.to_owned(), rev: None, known: BTreeMap::new() },
        has_listener: listener.is_some(),
    };
    let watch = match listener {
        Some(listener) => Watch::with_listener(context, feed, listener)?,
        None => Watch::new(context, feed),
    };
    // Nobody joins the thread, because a close must not wait for a read during an outage.
    drop(process::spawn("tenure-watch", move || follower.run())?);
    Ok(watch)
}
