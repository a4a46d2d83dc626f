//! [`AckTracker`]: decides when a primary may acknowledge a write.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::{CollectTree, Token};
use crate::gate::LogAccess;
use crate::ledger::replication::{LogPosition, REPLICAS_MAX, ReplicaId, ReplicationMode};

/// Maximum number of replicas whose confirmations are retained. A replica may confirm a
/// write before the primary has seen that replica's ID. Confirmations from unknown IDs
/// must therefore be kept too, and this limit bounds their number.
const CONFIRMATIONS_MAX: usize = 4 * REPLICAS_MAX;

/// What a primary's writes must wait for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AckRule {
    /// The primary's epoch.
    pub epoch: Token,
    /// The group's mode.
    pub mode: ReplicationMode,
    /// The *acknowledgement set* in `sync` mode: the other in-sync replicas, and the replicas that
    /// are being admitted to the in-sync set. `None` if no write can be acknowledged, because too
    /// few replicas are in sync.
    pub replicas: Option<Vec<ReplicaId>>,
    /// The group's *floor*, as last seen by this node: no replica behind this position is elected
    /// automatically, so the writes up to it survive a failover.
    pub floor: Option<LogPosition>,
    /// In `async` mode, true while one more acknowledged write would exceed the loss bound.
    pub is_at_bound: bool,
}

/// What the host's writers have done at a group's gate. The counters never decrease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteActivity {
    /// Increases whenever finished requests depend on more of the log.
    pub finished: u64,
    /// Increases whenever writes have reached the local log. Only this shows that storage works.
    pub stored: u64,
    /// The end of the last write that has waited for replicas.
    pub awaited: Option<LogPosition>,
    /// True while a permit is in flight.
    pub has_permits: bool,
    /// True while a request is waiting for replicas.
    pub is_waiting: bool,
    /// True while one of those requests has written.
    pub is_write_waiting: bool,
    /// Number of writes that have failed in storage.
    pub storage_failures: u64,
    /// Increases whenever permits have ended without a verdict.
    pub dropped: u64,
    /// How long the oldest permit has been in flight, at least, unless it waits for replicas.
    pub oldest_permit: Duration,
    /// How long an ordinary write takes, apart from its wait for replicas.
    pub ordinary_write: Duration,
    /// True if the gate admits writes.
    pub is_open: bool,
}

/// The driver's view of the writers of one group.
pub trait WritePath {
    /// Returns the position that a replica has confirmed.
    fn confirmed(&self, replica: ReplicaId) -> Option<LogPosition>;

    /// Returns [`AckTracker::confirmation_times`].
    fn confirmation_times(&self) -> BTreeMap<ReplicaId, Duration>;

    /// Returns what the writers have done so far.
    fn activity(&self) -> WriteActivity;

    /// Like [`WriteActivity::oldest_permit`], for the second oldest permit. It may take repeated
    /// calls to find that permit. The result may be too high until it reaches `limit`.
    fn second_oldest_permit(&self, limit: Duration) -> Duration;
}

/// The write paths of a node's groups.
pub trait WritePaths {
    /// Returns the write path of a group.
    fn of(&self, group: &str) -> Box<dyn WritePath + '_>;
}

/// The write path of a group that has no gate yet.
pub(crate) struct NoWrites;

impl WritePath for NoWrites {
    fn confirmed(&self, _: ReplicaId) -> Option<LogPosition> {
        None
    }

    fn confirmation_times(&self) -> BTreeMap<ReplicaId, Duration> {
        BTreeMap::new()
    }

    fn activity(&self) -> WriteActivity {
        WriteActivity::default()
    }

    fn second_oldest_permit(&self, _: Duration) -> Duration {
        Duration::ZERO
    }
}

/// The origin of a write, which determines what it waits for in `async` mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteKind {
    /// A client's write. In `async` mode it waits only at the loss bound.
    Client,
    /// Data copied from another group. The source group deletes its copy afterwards, so this write
    /// must survive a failover even in `async` mode. In that mode, the write waits until the
    /// group's floor has reached the write's position.
    Import,
}

#[derive(Debug)]
struct WaitingRequest<W> {
    deadline: Duration,
    has_written: bool,
    handle: W,
}

/// Measures how long a replica takes to confirm, one write at a time.
#[derive(Debug, Default)]
struct ConfirmationTimer {
    /// The write that is being timed, and when it began to wait.
    running: Option<(LogPosition, Duration)>,
    last: Option<Duration>,
}

/// The writes of one group that are waiting for replicas. `W` is the caller's handle to a write.
///
/// The methods return the writes that have stopped waiting. Each write comes with a flag: true if
/// the write is replicated, and false if it has been *abandoned*, because its deadline has passed
/// or its epoch is no longer current. An abandoned write gets the verdict `Uncertain`.
#[derive(Debug)]
pub struct AckTracker<W> {
    /// `None` unless this node is the primary.
    rule: Option<AckRule>,
    /// The highest position that each replica's process has confirmed.
    confirmed: BTreeMap<ReplicaId, LogPosition>,
    /// The requests, by kind, offset and arrival order.
    waiting: BTreeMap<(WriteKind, u64, u64), WaitingRequest<W>>,
    /// One for each replica in the acknowledgement set.
    timers: BTreeMap<ReplicaId, ConfirmationTimer>,
    arrivals: u64,
    finished: u64,
    stored: u64,
    dropped: u64,
    /// The furthest position that a request has observed.
    observed: Option<LogPosition>,
    awaited: Option<LogPosition>,
}

impl<W> Default for AckTracker<W> {
    fn default() -> AckTracker<W> {
        AckTracker {
            rule: None,
            confirmed: BTreeMap::new(),
            waiting: BTreeMap::new(),
            timers: BTreeMap::new(),
            arrivals: 0,
            finished: 0,
            stored: 0,
            dropped: 0,
            observed: None,
            awaited: None,
        }
    }
}

impl<W> AckTracker<W> {
    /// Returns the highest position that a replica's process has confirmed.
    pub fn confirmed(&self, replica: ReplicaId) -> Option<LogPosition> {
        self.confirmed.get(&replica).copied()
    }

    /// Records writes that have finished without a call of [`AckTracker::wait`].
    pub fn record_writes(&mut self) {
        self.finished += 1;
        self.stored += 1;
    }

    /// Like [`AckTracker::record_writes`], for requests that have only read.
    pub fn record_observation(&mut self, offset: u64) {
        let position = self.epoch().map(|epoch| LogPosition { epoch: epoch.0, offset });
        // Otherwise, reads on a stalled primary would make its complete replicas seem to lag.
        if position > self.observed.max(self.awaited) {
            self.observed = position;
            self.finished += 1;
        }
    }

    /// Records permits that have ended without a verdict.
    pub fn record_drops(&mut self) {
        self.dropped += 1;
    }

    /// Iterates over the requests that are waiting.
    pub fn waiting(&self) -> impl Iterator<Item = &W> {
        self.waiting.values().map(|request| &request.handle)
    }

    /// Returns the part of the activity that concerns finished writes.
    pub fn activity(&self) -> WriteActivity {
        WriteActivity {
            finished: self.finished,
            stored: self.stored,
            dropped: self.dropped,
            awaited: self.awaited,
            is_waiting: !self.waiting.is_empty(),
            is_write_waiting: self.waiting.values().any(|request| request.has_written),
            ..WriteActivity::default()
        }
    }

    /// Times the write that [`AckTracker::wait`] has just registered, for each replica whose timer
    /// is free.
    pub fn start_timers(&mut self, now: Duration) {
        let Some(position) = self.awaited.filter(|at| Some(Token(at.epoch)) == self.epoch()) else {
            return;
        };
        for timer in self.timers.values_mut() {
            timer.running.get_or_insert((position, now));
        }
        self.stop_timers(now);
    }

    /// Stops the timers of the replicas that have confirmed.
    pub fn stop_timers(&mut self, now: Duration) {
        for (replica, timer) in &mut self.timers {
            let confirmed = self.confirmed.get(replica).copied();
            if let Some((_, since)) = timer.running.take_if(|(end, _)| confirmed >= Some(*end)) {
                timer.last = Some(now.saturating_sub(since));
            }
        }
    }

    /// Returns how long each replica took to confirm the last write that was timed.
    pub fn confirmation_times(&self) -> BTreeMap<ReplicaId, Duration> {
        self.timers
            .iter()
            .filter_map(|(replica, timer)| Some((*replica, timer.last?)))
            .collect_tree()
    }

    /// Returns [`AckRule::is_at_bound`].
    pub fn is_at_bound(&self) -> bool {
        self.rule.as_ref().is_some_and(|rule| rule.is_at_bound)
    }

    fn epoch(&self) -> Option<Token> {
        self.rule.as_ref().map(|rule| rule.epoch)
    }

    /// Returns the offset up to which writes of this kind are replicated.
    fn replicated(&self, kind: WriteKind) -> Option<u64> {
        let rule = self.rule.as_ref()?;
        // An offset in another epoch may belong to a log that has diverged from this primary's.
        let offset = |position: Option<LogPosition>| {
            position.filter(|position| position.epoch == rule.epoch.0).map(|p| p.offset)
        };
        match (rule.mode, kind) {
            (ReplicationMode::Async, WriteKind::Client) => (!rule.is_at_bound).then_some(u64::MAX),
            (ReplicationMode::Async, WriteKind::Import) => offset(rule.floor),
            (ReplicationMode::Sync, _) => {
                let replicas = rule.replicas.as_ref()?.iter();
                replicas.map(|id| offset(self.confirmed(*id))).min().unwrap_or(Some(u64::MAX))
            }
        }
    }

    /// Registers a request that was admitted under `epoch`. Returns the request
    /// immediately if it is already replicated (flag true), or if `epoch` is not current (flag
    /// false).
    pub fn wait(
        &mut self,
        (epoch, access): (Token, LogAccess),
        kind: WriteKind,
        deadline: Duration,
        write: W,
    ) -> Option<(W, bool)> {
        let is_current = self.epoch() == Some(epoch);
        let offset = access.offset();
        if is_current {
            match access {
                LogAccess::Written(_) => self.record_writes(),
                LogAccess::Observed(_) => self.record_observation(offset),
            }
            self.awaited = self.awaited.max(Some(LogPosition { epoch: epoch.0, offset }));
        }
        if !is_current || self.replicated(kind) >= Some(offset) {
            return Some((write, is_current));
        }
        self.arrivals += 1;
        let request = WaitingRequest { deadline, has_written: access.has_written(), handle: write };
        self.waiting.insert((kind, offset, self.arrivals), request);
        None
    }

    /// Records that a replica's process holds the log up to `position`.
    pub fn confirm(&mut self, replica: ReplicaId, position: LogPosition) -> Vec<(W, bool)> {
        let confirmed = self.confirmed.entry(replica).or_insert(position);
        *confirmed = position.max(*confirmed);
        if self.confirmed.len() > CONFIRMATIONS_MAX {
            let required = self.rule.as_ref().and_then(|rule| rule.replicas.as_ref());
            let is_required = |id| required.is_some_and(|replicas| replicas.contains(id));
            let others = self.confirmed.iter().filter(|(id, _)| !is_required(*id));
            if let Some((&oldest, _)) = others.min_by_key(|(_, position)| **position) {
                self.confirmed.remove(&oldest);
            }
        }
        self.take_replicated()
    }

    /// Replaces the rule. Abandons every write that belongs to an earlier epoch or has passed its
    /// deadline.
    pub fn update(&mut self, rule: Option<AckRule>, now: Duration) -> Vec<(W, bool)> {
        let previous = self.epoch();
        self.rule = rule;
        let is_same_epoch = previous == self.epoch();
        let sync_rule = self.rule.as_ref().filter(|rule| rule.mode == ReplicationMode::Sync);
        let replicas = sync_rule.and_then(|rule| rule.replicas.as_deref()).unwrap_or_default();
        self.timers.retain(|replica, _| is_same_epoch && replicas.contains(replica));
        for replica in replicas {
            self.timers.entry(*replica).or_default();
        }
        let mut completed = if is_same_epoch { self.take_replicated() } else { Vec::new() };
        let is_abandoned = |deadline: Duration| !is_same_epoch || deadline <= now;
        if self.waiting.values().any(|request| is_abandoned(request.deadline)) {
            for (key, request) in std::mem::take(&mut self.waiting) {
                if is_abandoned(request.deadline) {
                    completed.push((request.handle, false));
                } else {
                    self.waiting.insert(key, request);
                }
            }
        }
        completed
    }

    fn take_replicated(&mut self) -> Vec<(W, bool)> {
        let mut completed = Vec::new();
        for kind in [WriteKind::Client, WriteKind::Import] {
            let Some(offset) = self.replicated(kind) else { continue };
            let range = (kind, 0, 0)..=(kind, offset, u64::MAX);
            while let Some((&key, _)) = self.waiting.range(range.clone()).next() {
                completed.extend(self.waiting.remove(&key).map(|request| (request.handle, true)));
            }
        }
        completed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gate::LogAccess::{Observed, Written};

    fn rule(epoch: u64, replicas: &[u64]) -> AckRule {
        let replicas = Some(replicas.iter().copied().map(ReplicaId).collect());
        AckRule {
            epoch: Token(epoch),
            replicas,
            mode: ReplicationMode::Sync,
            floor: None,
            is_at_bound: false,
        }
    }

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn at(epoch: u64, offset: u64) -> LogPosition {
        LogPosition { epoch, offset }
    }

    #[test]
    fn write_waits_for_every_replica_in_its_own_epoch() {
        let mut acks = AckTracker::default();
        acks.update(Some(rule(5, &[1, 2])), ms(0));
        assert_eq!(acks.wait((Token(5), Written(0)), WriteKind::Client, ms(100), "a"), None);
        assert_eq!(acks.wait((Token(5), Written(9)), WriteKind::Client, ms(100), "b"), None);
        assert_eq!(acks.confirm(ReplicaId(1), at(5, 9)), []);
        assert_eq!(acks.confirm(ReplicaId(2), at(4, 99)), [], "a diverged log");
        assert_eq!(acks.confirm(ReplicaId(3), at(5, 9)), [], "another process");
        assert_eq!(acks.confirm(ReplicaId(2), at(5, 8)), [("a", true)]);
        assert_eq!(acks.update(Some(rule(5, &[1])), ms(0)), [("b", true)]);
    }

    #[test]
    fn write_is_abandoned_at_its_deadline_or_with_its_epoch() {
        let mut acks = AckTracker::default();
        let below_min = AckRule { replicas: None, ..rule(5, &[]) };
        acks.update(Some(below_min.clone()), ms(0));
        acks.wait((Token(5), Written(1)), WriteKind::Client, ms(100), "a");
        acks.wait((Token(5), Written(2)), WriteKind::Client, ms(200), "b");
        assert_eq!(acks.update(Some(below_min), ms(100)), [("a", false)]);
        assert_eq!(acks.update(Some(rule(6, &[])), ms(100)), [("b", false)]);
        assert_eq!(
            acks.wait((Token(5), Written(3)), WriteKind::Client, ms(200), "c"),
            Some(("c", false))
        );
    }

    #[test]
    fn observation_waits_and_counts_as_lag_but_not_as_storage() {
        let mut acks = AckTracker::default();
        acks.update(Some(rule(5, &[1])), ms(0));
        for name in ["a", "b"] {
            assert_eq!(acks.wait((Token(5), Observed(9)), WriteKind::Client, ms(100), name), None);
        }
        let WriteActivity { finished, stored, is_waiting, is_write_waiting, .. } = acks.activity();
        assert_eq!((finished, stored, is_waiting, is_write_waiting), (1, 0, true, false));
        assert_eq!(acks.confirm(ReplicaId(1), at(5, 9)), [("a", true), ("b", true)]);
    }

    #[test]
    fn only_imports_wait_in_async_mode() {
        let mut acks = AckTracker::default();
        let rule = AckRule { mode: ReplicationMode::Async, ..rule(5, &[]) };
        acks.update(Some(rule.clone()), ms(0));
        assert_eq!(
            acks.wait((Token(5), Written(7)), WriteKind::Client, ms(100), "a"),
            Some(("a", true))
        );
        assert_eq!(acks.wait((Token(5), Written(8)), WriteKind::Import, ms(100), "b"), None);
        assert_eq!(
            acks.update(Some(AckRule { floor: Some(at(5, 8)), ..rule }), ms(0)),
            [("b", true)]
        );
    }
}
