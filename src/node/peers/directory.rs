//! Keeps a local copy of the ledger's directory of gossip participants, and registers this process
//! in the ledger's directory. The directory lists each participant's name, address and session, and
//! holds the keys that encrypt gossip datagrams. `DirectoryMirror` keeps the local copy current.
//!
//! Datagrams carry the sender's directory revision, so a process that missed a notification learns
//! from its peers that its copy is stale. The directory revision is the sum of the revisions of the
//! participant list and of the shard replication table. Both only increase, so a higher sum means
//! that the sender has a newer version of at least one of the two.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::base::sync::lock;
use crate::base::{Error, Key, Result, SessionId, Status, task, watch};
use crate::engine::{ClientEngine, LedgerReader};
use crate::gossip::{Departure, Directory, KeyRing, ListedHost};
use crate::ledger::gossip::{
    GOSSIP_HOSTS_MAX, GOSSIP_WATCH_KEY, GossipKeys, GossipOp, GossipOutcome, GossipQuery,
    GossipRow, ParticipantStatus,
};
use crate::ledger::queries::TableRevision;
use crate::ledger::replication;
use crate::ledger::{ComponentOutcome, KeyPattern, Outcome, Request};
use crate::node::convert::unexpected;
use crate::node::session::Session;
use crate::node::table_feed::LockFeed;

/// Minimum interval between directory reads, so that one read covers a burst of changes.
const READ_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Interval at which the background task checks whether this process has a new session.
const SESSION_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Backoff after a registration is rejected because of a limit or a missing permission. Neither
/// cause is likely to clear soon.
const REJECTION_BACKOFF_US: u64 = 10_000_000;
/// How long the local copy of the directory keeps listing a closed or expired session as departed.
const DEPARTURE_RETENTION_US: u64 = 3_600_000_000;

/// A copy of the ledger's gossip participants and keys.
#[derive(Default)]
pub(crate) struct HostList {
    rev: u64,
    pub(crate) hosts: BTreeMap<String, ListedHost>,
    pub(crate) keys: GossipKeys,
    /// The ledger clock at the last update, in ms.
    clock_ms: u64,
}

impl HostList {
    /// Reads the changes since the last update. Returns the participants that have departed.
    pub(crate) fn update(
        &mut self,
        ledger: &impl LedgerReader,
    ) -> Result<Vec<(ListedHost, Departure)>> {
        let mut page = ledger.read(GossipQuery { after: self.rev })?;
        let is_reload = !(page.floor..=page.rev).contains(&self.rev);
        if is_reload {
            page = ledger.read(GossipQuery { after: 0 })?;
        }
        let since = if is_reload { page.rev } else { self.rev };
        let mut rows = std::mem::take(&mut page.rows);
        while let Some(after) = page.next {
            page = ledger.read(GossipQuery { after })?;
            rows.append(&mut page.rows);
        }
        if page.floor > since {
            let message =
                "cannot read the gossip participants: the list was compacted during the read";
            return Err(Error::new(Status::Unavailable, message));
        }
        let mut departed = Vec::new();
        if is_reload {
            let known: HashSet<u64> = rows.iter().map(|row| row.session.0).collect();
            self.hosts.retain(|_, host| {
                let is_known = known.contains(&host.session);
                departed.extend((!is_known).then(|| (host.clone(), Departure::Expired)));
                is_known
            });
        }
        departed.extend(rows.into_iter().filter_map(|row| self.apply(row)));
        (self.rev, self.keys, self.clock_ms) = (page.rev, page.keys, page.clock_ms);
        Ok(departed)
    }

    /// Applies a row to this copy. Returns the participant that the row removes or replaces.
    fn apply(&mut self, row: GossipRow) -> Option<(ListedHost, Departure)> {
        let (name, session) = (row.name, row.session.0);
        let departure = match row.status {
            ParticipantStatus::Listed(address) => {
                let host = ListedHost { name: name.clone(), address, session };
                let replaced = self.hosts.insert(name, host).filter(|old| old.session != session);
                return replaced.map(|old| (old, Departure::Expired));
            }
            ParticipantStatus::Closed => Departure::Closed,
            ParticipantStatus::Expired => Departure::Expired,
        };
        // A full reload of the list also returns the departures of a participant's earlier
        // sessions. Ignore those departures, because the participant has registered again since.
        self.hosts.get(&name).filter(|host| host.session <= session)?;
        let host = self.hosts.remove(&name)?;
        let departure = if host.session == session { departure } else { Departure::Expired };
        Some((host, departure))
    }
}

/// Departed sessions, oldest first, each with the time this process learned of it (µs).
type Departures = VecDeque<(u64, (String, u64, Departure))>;

struct MirrorState {
    /// Watches on the participant list and the replication table.
    changes: [LockFeed; 2],
    list: HostList,
    departed: Departures,
    /// The session under which this process last registered.
    registered_session: SessionId,
    /// Earliest time of the next registration attempt.
    retry_us: u64,
    /// Time of the last directory read.
    last_read_us: u64,
}

/// A copy of the directory, kept current by a background task.
pub(in crate::node) struct DirectoryMirror {
    session: Session,
    /// This process's advertised gossip address.
    address: String,
    state: Mutex<MirrorState>,
    directory: watch::Sender<Arc<Directory>>,
    /// The revision of the replication table at the last read.
    table_rev: AtomicU64,
    /// Set if the directory must be reread even without a change notification.
    is_stale: AtomicBool,
    /// Wakes the task.
    wakeup: Arc<Notify>,
    closed: AtomicBool,
}

impl DirectoryMirror {
    /// Starts the task on `runtime`. The task exits when the mirror is dropped.
    pub(super) fn start(
        session: &Session,
        address: String,
        runtime: &Handle,
    ) -> Result<Arc<DirectoryMirror>> {
        let wakeup: Arc<Notify> = Arc::default();
        let feed = |key: Key| {
            let notify = wakeup.clone();
            LockFeed::new(KeyPattern::Key(key), Arc::new(move || notify.notify_one()))
        };
        let changes =
            [Key::new(GOSSIP_WATCH_KEY)?, Key::new(replication::REPLICATION_WATCH_KEY)?].map(feed);
        let mirror = Arc::new(DirectoryMirror {
            session: session.clone(),
            address,
            state: Mutex::new(MirrorState {
                changes,
                list: HostList::default(),
                departed: VecDeque::new(),
                registered_session: SessionId(0),
                retry_us: 0,
                last_read_us: 0,
            }),
            directory: watch::Sender::new(Arc::default()),
            table_rev: AtomicU64::new(0),
            is_stale: AtomicBool::new(true),
            wakeup: wakeup.clone(),
            closed: AtomicBool::new(false),
        });
        drop(task::spawn_on(runtime, follow(Arc::downgrade(&mirror), wakeup)));
        Ok(mirror)
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<Directory>> {
        self.directory.subscribe()
    }

    /// Returns the latest replication table revision known to this process.
    pub(super) fn table_rev(&self) -> u64 {
        self.table_rev.load(SeqCst)
    }

    /// Schedules a directory read, for example because a peer has a newer revision.
    pub(super) fn refresh(&self) {
        self.is_stale.store(true, SeqCst);
        self.wakeup.notify_one();
    }

    /// Returns whether this process is a client connected to the member `name`.
    pub(super) fn uses_member(&self, name: &str) -> bool {
        self.client().and_then(ClientEngine::current_member).is_some_and(|member| member == name)
    }

    /// See [`ClientEngine::fail_over_from`].
    pub(super) fn disconnect_from_member(&self, name: &str) {
        if let Some(client) = self.client() {
            client.fail_over_from(name);
        }
    }

    fn client(&self) -> Option<&ClientEngine> {
        self.session.context.engine.as_cluster()?.client()
    }

    /// Fault injection: drops all further change notifications from the ledger.
    #[cfg(test)]
    pub(super) fn drop_notifications(&self) -> Result<()> {
        lock(&self.state).changes = [LockFeed::disconnected()?, LockFeed::disconnected()?];
        Ok(())
    }

    /// Stops the task.
    pub(super) fn close(&self) {
        self.closed.store(true, SeqCst);
        self.wakeup.notify_one();
    }

    fn now_us(&self) -> u64 {
        self.session.context.clock.monotonic_ns() / 1_000
    }

    /// Returns whether the task must reread the directory or register this process (see `round`),
    /// even without a change notification.
    fn is_due(&self) -> bool {
        self.is_stale.load(SeqCst) || self.is_registration_due(&lock(&self.state))
    }

    /// Returns whether this process must register its current session or supply the next gossip
    /// key. The process whose name sorts first in the directory is responsible for supplying keys.
    fn is_registration_due(&self, state: &MirrorState) -> bool {
        let (session, now_us) = (self.session.id(), self.now_us());
        let (clock_ms, last_read_us) = (state.list.clock_ms, state.last_read_us);
        let is_first =
            state.list.hosts.values().next().is_some_and(|host| host.session == session.0);
        let is_key_due = || {
            is_first
                && state
                    .list
                    .keys
                    .is_rotation_due(clock_ms + now_us.saturating_sub(last_read_us) / 1_000)
        };
        session.0 != 0
            && now_us >= state.retry_us
            && (session != state.registered_session || is_key_due())
    }

    /// Refreshes the directory and registers this process if necessary. Blocks.
    fn round(&self) {
        let mut state = lock(&self.state);
        let read = self.read(&mut state);
        let result = read.and_then(|()| match self.is_registration_due(&state) {
            true => self.register(&mut state),
            false => Ok(()),
        });
        if let Err(error) = result {
            tracing::debug!(%error, "cannot refresh the gossip directory; retrying");
        }
    }

    fn read(&self, state: &mut MirrorState) -> Result<()> {
        let (engine, now_us) = (&self.session.context.engine, self.now_us());
        let changes = state.changes.each_mut().map(|feed| feed.take(engine, now_us));
        let is_stale = self.is_stale.swap(false, SeqCst);
        if !is_stale && changes.iter().all(|changes| changes.as_ref().is_some_and(Vec::is_empty)) {
            return Ok(());
        }
        let updated = engine.read(TableRevision).and_then(|page| {
            self.table_rev.store(page.rev, SeqCst);
            state.list.update(engine)
        });
        let departed = updated.inspect_err(|_| self.is_stale.store(true, SeqCst))?;
        state.last_read_us = now_us;
        if !state.list.hosts.contains_key(self.session.name()) {
            state.registered_session = SessionId(0);
        }
        record_departures(&mut state.departed, departed, now_us);
        self.publish(state);
        Ok(())
    }

    fn publish(&self, state: &MirrorState) {
        let keys = &state.list.keys;
        self.directory.send_replace(Arc::new(Directory {
            rev: state.list.rev + self.table_rev(),
            hosts: state.list.hosts.values().cloned().collect(),
            departed: state.departed.iter().map(|(_, departed)| departed.clone()).collect(),
            keys: KeyRing {
                keys: keys.keys.iter().map(|key| (key.id, key.secret.0)).collect(),
                in_use: keys.active,
            },
        }));
    }

    /// Registers the current session. The request also carries a new gossip encryption key, which
    /// the ledger adopts if a key rotation is due.
    fn register(&self, state: &mut MirrorState) -> Result<()> {
        let session = self.session.id();
        let (address, secret) = (self.address.clone(), self.session.context.gossip_secret()?);
        let request = Request { session, seq: 0, op: GossipOp::Join { address, secret }.into() };
        let result = self.session.context.engine.execute(&request);
        let error = match result {
            Ok(Outcome::Component(ComponentOutcome::Gossip(GossipOutcome::Joined))) => {
                // Make the next round reread the directory, which now lists this process.
                self.is_stale.store(true, SeqCst);
                state.registered_session = session;
                return Ok(());
            }
            Ok(Outcome::Component(ComponentOutcome::Gossip(GossipOutcome::Rejected(_)))) => {
                let message =
                    format!("the limit of {GOSSIP_HOSTS_MAX} gossip participants is reached");
                Error::new(Status::Limit, message)
            }
            Ok(other) => unexpected(other),
            Err(error) => error,
        };
        if matches!(error.status(), Status::Limit | Status::Forbidden) {
            tracing::warn!(node = self.session.name(), %error, "cannot join gossip");
            state.retry_us = self.now_us() + REJECTION_BACKOFF_US;
        }
        Err(error)
    }
}

/// Records departures and prunes old ones.
fn record_departures(departed: &mut Departures, hosts: Vec<(ListedHost, Departure)>, now_us: u64) {
    for (host, departure) in hosts {
        departed.push_back((now_us, (host.name, host.session, departure)));
    }
    let is_old =
        |(since_us, _): &(u64, _)| now_us.saturating_sub(*since_us) > DEPARTURE_RETENTION_US;
    while departed.len() > GOSSIP_HOSTS_MAX || departed.front().is_some_and(is_old) {
        departed.pop_front();
    }
}

/// Body of the task. It holds a strong reference to the mirror only during a call of `round`, so
/// dropping the mirror stops the task.
async fn follow(mirror: Weak<DirectoryMirror>, wakeup: Arc<Notify>) {
    let mut notified = true;
    loop {
        let Some(strong) = mirror.upgrade() else { return };
        if strong.closed.load(SeqCst) || strong.session.context.check().is_err() {
            return;
        }
        if notified || strong.is_due() {
            // Engine calls block and may depend on this runtime, so they must not run on the
            // runtime's worker threads.
            let _ = tokio::task::spawn_blocking(move || strong.round()).await;
            tokio::time::sleep(READ_INTERVAL_MIN).await;
        } else {
            drop(strong);
        }
        notified = tokio::time::timeout(SESSION_POLL_INTERVAL, wakeup.notified()).await.is_ok();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::ledger::gossip::GossipPage;
    use crate::ledger::{ComponentQuery, ComponentResult, Query, QueryResult};

    /// A fake ledger that returns one row per page.
    struct PagedRows {
        floor: u64,
        rows: Vec<(u64, &'static str, u64, ParticipantStatus)>,
    }

    impl LedgerReader for PagedRows {
        fn query(&self, query: Query) -> Result<QueryResult> {
            let Query::Component(ComponentQuery::Gossip(GossipQuery { after })) = query else {
                unreachable!()
            };
            let entry = self.rows.iter().find(|(rev, ..)| *rev > after);
            let row = entry.cloned().map(|(_, name, session, status)| GossipRow {
                name: name.into(),
                session: SessionId(session),
                status,
            });
            Ok(QueryResult::Component(ComponentResult::Gossip(GossipPage {
                rev: self.rows.last().unwrap().0,
                floor: self.floor,
                clock_ms: 0,
                keys: GossipKeys::default(),
                rows: row.into_iter().collect(),
                next: entry.map(|(rev, ..)| *rev),
            })))
        }
    }

    #[test]
    fn copy_reports_each_departure_once_even_after_a_reload() {
        let listed = || ParticipantStatus::Listed("h:1".into());
        let mut list = HostList::default();
        let mut update = |floor, rows| -> Vec<_> {
            let departed = list.update(&PagedRows { floor, rows }).unwrap();
            departed.into_iter().map(|(host, departure)| (host.session, departure)).collect()
        };
        let (b, c) = ((2, "b", 2, listed()), (3, "c", 3, listed()));
        assert_eq!(update(0, vec![(1, "a", 1, listed()), b.clone(), c.clone()]), []);
        let (closed, restarted) = ((4, "a", 1, ParticipantStatus::Closed), (5, "a", 4, listed()));
        let rows = vec![b.clone(), c, closed.clone(), restarted.clone()];
        assert_eq!(update(0, rows), [(1, Departure::Closed)]);
        // The ledger compacted away the departure of `c` before this copy read it.
        let rows = vec![b, closed, restarted, (9, "d", 5, listed())];
        assert_eq!(update(8, rows), [(3, Departure::Expired)]);
        assert_eq!(list.hosts.keys().collect::<Vec<_>>(), ["a", "b", "d"]);
    }

    #[test]
    fn departure_is_forgotten_after_an_hour() {
        let host = ListedHost { name: "a".into(), address: "h:1".into(), session: 1 };
        let mut departed = Departures::new();
        record_departures(&mut departed, vec![(host, Departure::Closed)], 0);
        for (minutes, remaining) in [(59, 1), (61, 0)] {
            record_departures(&mut departed, Vec::new(), minutes * 60_000_000);
            assert_eq!(departed.len(), remaining);
        }
    }
}
