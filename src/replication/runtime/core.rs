//! The I/O layer around [`ReplicationDriver`]: keeps the node's copy of the routing table current,
//! polls the driver, and publishes the routing entries (each shard's gate and state) that the
//! host's writers read.
//!
//! One thread, `tenure-shards`, calls [`ReplicationCore::round`] in a loop; each call is a *round*.
//! The `execute` module runs the driver's commands. Commands that may block run on the
//! `tenure-replica` worker pool.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::balance::{BalanceInput, BalanceRunner};
use super::execute::PositionQueue;
use super::gates::GroupGates;
use super::hints::PrimaryHints;
use super::host::HostKind;
use super::snapshot::LOCK_PAGE_SIZE;
use super::writes::PendingWrites;
use crate::base::change_feed::FeedReadyCallback;
use crate::base::sync::{Condvar, lock};
use crate::base::worker_pool::WorkerPool;
use crate::base::{
    Error, Key, LedgerTime, LocalTime, Result, SessionId, Status, Token, interrupt, platform,
    process,
};
use crate::engine::{Engine, LedgerReader};
use crate::ledger::queries::RoutesRevision;
use crate::ledger::replication::{
    GroupId, NodeSpec, ProcessIdentity, ReplicationMode, RouteOp, RouteOutcome, RouteRejection,
    RouteRow, RouteTable,
};
use crate::ledger::{ComponentOutcome, KeyPattern, Outcome, replication};
use crate::node::convert::unexpected;
use crate::node::delivery::check_may_block;
use crate::node::event::Event;
use crate::node::gate::{Gate, GateRegistry};
use crate::node::peers::NodePeers;
use crate::node::session::Session;
use crate::node::table_feed::{LockFeed, TableUpdate, read_table};
use crate::node::wake::{Deadline, WakeSignal};
use crate::replication::{
    CallId, CallResult, DriverCommand, GroupPrimary, ReplicationDriver, ShardOptions, TableView,
};

/// Maximum sleep between rounds.
pub(super) const MAX_SLEEP: Duration = Duration::from_secs(1);
/// Fallback poll interval: the table is read this often even without a notification.
const TABLE_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Backoff after a failed read of the table.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Input for the shard driver, queued by other threads.
pub(super) enum DriverInput {
    Elected(String, Token),
    Completed(CallId, CallResult),
}

/// State written by the `tenure-shards` thread and read by callers.
pub(super) struct ReplicationState {
    pub(super) driver: ReplicationDriver,
    pub(super) hints: PrimaryHints,
    pub(super) gates: GroupGates,
    /// Increases whenever `routing_digest` changes.
    pub(super) routing_version: u64,
    /// Hash of everything that determines where requests go.
    routing_digest: u64,
    /// True once the table has been read.
    pub(super) synced: bool,
    /// True if the table may have changed since the last read.
    stale: bool,
    /// True if the holders of the group locks must be read again. A newly opened watch does not
    /// report earlier releases, so the holders must be read after the watch has opened. Otherwise
    /// this node could still assume that a released lock is held, and would not start an
    /// election.
    stale_holders: bool,
    /// Time of the last read of the table.
    last_read: LocalTime,
    /// Time at which this node last saw each group gain shards, by group ID.
    gained_at: BTreeMap<GroupId, LocalTime>,
    /// Time of the last full read of the table.
    last_full_read: LocalTime,
    /// The last logged reason why the ledger rejected this node's registration.
    logged_rejection: Option<RouteRejection>,
    /// Error from the last read of the table, if it failed.
    read_error: Option<Error>,
}

impl ReplicationState {
    pub(super) fn view(&self) -> TableView<'_> {
        TableView { table: self.driver.table(), primaries: self.driver.primaries() }
    }

    /// Returns when this node last saw a group gain shards. A full read of the table counts as a
    /// gain for every group, because a full read does not show what changed.
    pub(super) fn gained_at(&self, group: GroupId) -> LocalTime {
        self.gained_at.get(&group).copied().unwrap_or_default().max(self.last_full_read)
    }
}

pub(super) struct ReplicationCore {
    pub(super) session: Session,
    pub(super) registry: Arc<GateRegistry>,
    host: Option<HostKind>,
    pub(super) options: ShardOptions,
    pub(super) state: Mutex<ReplicationState>,
    pub(super) balance: BalanceRunner,
    /// Signalled after each round.
    round_done: Condvar,
    pub(super) writes: PendingWrites,
    pub(super) inputs: Mutex<Vec<DriverInput>>,
    pub(super) positions: Mutex<PositionQueue>,
    process: ProcessIdentity,
    /// Watch on the routing table.
    table_feed: Mutex<LockFeed>,
    /// Watch on the group locks.
    lease_feed: Mutex<LockFeed>,
    /// The pool has no thread limit, so that slow callbacks delay nothing else. The driver limits
    /// the number of jobs to a few per group and migration.
    pub(super) pool: Arc<WorkerPool>,
    pub(super) wake: Arc<WakeSignal>,
    /// True once `Shards::start` has allowed calls to the host's callbacks.
    pub(super) started: AtomicBool,
    pub(super) closed: AtomicBool,
}

/// Returns the identity under which this process registers.
fn identify(session: &Session) -> ProcessIdentity {
    let boot = session.context.clock.origin_id();
    let namespace = platform::pid_namespace();
    ProcessIdentity {
        id: session.context.with_rng(|rng| rng.next_u64()).max(1),
        namespace: if boot == 0 || namespace == 0 { None } else { Some(boot ^ namespace) },
        pid: process::id(),
    }
}

impl ReplicationCore {
    pub(super) fn new(
        session: &Session,
        registry: &Arc<GateRegistry>,
        peers: Option<Arc<NodePeers>>,
        host: Option<HostKind>,
        options: &ShardOptions,
    ) -> Result<ReplicationCore> {
        let wake: Arc<WakeSignal> = Arc::default();
        let feed = |pattern: KeyPattern| {
            let wake = wake.clone();
            let ready: FeedReadyCallback = Arc::new(move || wake.raise());
            Mutex::new(LockFeed::new(pattern, ready))
        };
        let process = identify(session);
        // A node without a host never registers.
        let mut spec = NodeSpec::default();
        if let Some(host) = &host {
            let declared = host.replica().modes();
            let modes = ReplicationMode::ALL.iter().copied().filter(|mode| declared.contains(mode));
            spec = options.node_spec(process, modes.collect(), session.state.ttl());
            spec.only_group = host.only_group().map(str::to_owned);
            spec.check()?;
        }
        Ok(ReplicationCore {
            table_feed: feed(KeyPattern::Key(Key::new(replication::ROUTES_WATCH_KEY)?)),
            lease_feed: feed(KeyPattern::Prefix(replication::GROUP_LOCK_PREFIX.to_vec())),
            session: session.clone(),
            registry: registry.clone(),
            options: options.clone(),
            balance: BalanceRunner::new(session, &wake),
            state: Mutex::new(ReplicationState {
                driver: ReplicationDriver::new(session.name(), options.clone(), spec),
                hints: PrimaryHints::new(peers),
                gates: GroupGates::new(matches!(host, Some(HostKind::Shards(_))))?,
                routing_version: 0,
                routing_digest: 0,
                synced: false,
                stale: true,
                stale_holders: true,
                last_read: LocalTime::default(),
                gained_at: BTreeMap::new(),
                last_full_read: LocalTime::default(),
                logged_rejection: None,
                read_error: None,
            }),
            host,
            round_done: Condvar::default(),
            writes: PendingWrites::new(session.context.clock.clone(), wake.clone()),
            inputs: Mutex::default(),
            positions: Mutex::default(),
            process,
            pool: WorkerPool::unbounded("tenure-replica"),
            wake,
            started: AtomicBool::new(false),
            closed: AtomicBool::new(false),
        })
    }

    /// Drops all further notifications from the routing table watch.
    #[cfg(test)]
    pub(super) fn drop_notifications(&self) -> Result<()> {
        *lock(&self.table_feed) = LockFeed::disconnected()?;
        Ok(())
    }

    pub(super) fn engine(&self) -> &Engine {
        &self.session.context.engine
    }

    pub(super) fn now(&self) -> LocalTime {
        LocalTime::now(&*self.session.context.clock)
    }

    /// Waits for the first read of the table, then calls `read` with the state.
    ///
    /// # Errors
    /// Fails if the table has not been read within the request timeout. The error is that of the
    /// last read, or [`Status::Unavailable`] if no read has failed.
    pub(super) fn with_state<R>(&self, read: impl FnOnce(&ReplicationState) -> R) -> Result<R> {
        self.session.context.check()?;
        let deadline = Deadline::after(self.session.request_timeout());
        loop {
            let state = lock(&self.state);
            if state.synced {
                return Ok(read(&state));
            }
            let remaining = deadline.remaining();
            if remaining.is_zero() {
                let reason = "timed out reading the routing table";
                let timeout = || Error::new(Status::Unavailable, reason);
                return Err(state.read_error.clone().unwrap_or_else(timeout));
            }
            self.wait_round(state, remaining)?;
        }
    }

    /// Copies the state for a rebalancer plan.
    ///
    /// # Errors
    /// As [`ReplicationCore::with_state`].
    pub(super) fn snapshot(&self) -> Result<BalanceInput> {
        self.with_state(|state| BalanceInput {
            table: state.driver.table().clone(),
            primaries: state.driver.primaries().clone(),
            clock: state.driver.clock(self.now()),
        })
    }

    /// Waits up to `timeout` for the next round.
    fn wait_round(&self, state: MutexGuard<'_, ReplicationState>, timeout: Duration) -> Result<()> {
        self.round_done.wait(state, timeout.min(Duration::from_millis(200)));
        interrupt::check()
    }

    /// Waits for the first read of the table, and then up to `timeout` for `done` to return `Some`.
    ///
    /// # Errors
    /// As [`ReplicationCore::with_state`].
    pub(super) fn wait_for<R>(
        &self,
        timeout: Duration,
        mut done: impl FnMut(&ReplicationState) -> Option<R>,
    ) -> Result<Option<R>> {
        self.with_state(|_| ())?;
        self.wait_until(timeout, |state| done(state))
    }

    /// Waits up to `timeout` for `done` to return `Some`. `done` is called after each round.
    ///
    /// # Errors
    /// The common errors.
    pub(super) fn wait_until<R>(
        &self,
        timeout: Duration,
        mut done: impl FnMut(&mut ReplicationState) -> Option<R>,
    ) -> Result<Option<R>> {
        let deadline = Deadline::after(timeout);
        loop {
            self.session.context.check()?;
            let mut state = lock(&self.state);
            if let Some(result) = done(&mut state) {
                return Ok(Some(result));
            }
            if self.closed.load(SeqCst) {
                return Err(Status::Closed.into());
            }
            let remaining = deadline.remaining();
            if remaining.is_zero() {
                return Ok(None);
            }
            self.wait_round(state, remaining)?;
        }
    }

    /// Waits until the local table has reached revision `rev`, so that a caller reads its own
    /// writes.
    pub(super) fn wait_for_revision(&self, rev: u64) -> Result<()> {
        {
            let state = &mut *lock(&self.state);
            if state.driver.table().rev < rev {
                state.stale = true;
                self.wake.raise();
            }
        }
        let is_visible = |state: &ReplicationState| (state.view().table.rev >= rev).then_some(());
        self.wait_for(self.session.request_timeout(), is_visible).map(drop)
    }

    /// Waits until the local table includes every change so far. Returns the ledger time.
    pub(super) fn catch_up(&self) -> Result<LedgerTime> {
        check_may_block()?;
        self.session.context.check()?;
        let page = self.engine().read(RoutesRevision)?;
        self.wait_for_revision(page.rev)?;
        Ok(page.clock)
    }

    pub(super) fn check_open(&self) -> Result<()> {
        self.session.context.check()?;
        if self.closed.load(SeqCst) { Err(Status::Closed.into()) } else { Ok(()) }
    }

    /// Returns the node's session, if one is open.
    pub(super) fn session_id(&self) -> Option<SessionId> {
        Some(self.session.id()).filter(|id| *id != SessionId::default())
    }

    /// Returns the host.
    ///
    /// # Errors
    /// [`Status::Misuse`] if there is none.
    pub(super) fn host(&self) -> Result<&HostKind> {
        let error = || Error::new(Status::Misuse, "these shards were opened without a host");
        self.host.as_ref().ok_or_else(error)
    }

    /// Returns the gate of a group that has a replica on this node.
    pub(super) fn gate(&self, group: &str) -> Option<Gate> {
        lock(&self.state).gates.get(group).cloned()
    }

    /// Executes an operation on the routing table.
    ///
    /// # Errors
    /// Any engine error.
    pub(super) fn execute(&self, session: SessionId, op: RouteOp) -> Result<RouteOutcome> {
        outcome(self.engine().execute_op(session, op))
    }

    /// Runs one round: updates the copy of the table, polls the driver and executes its commands.
    /// Returns the time until the next round is due.
    pub(super) fn round(self: &Arc<Self>) -> Duration {
        let mut sleep = if self.poll_feeds().is_ok() { MAX_SLEEP } else { RETRY_DELAY };
        if self.started.load(SeqCst) {
            self.retry_campaigns();
            let now = self.now();
            let (commands, wake) = self.poll(now);
            self.execute_commands(commands);
            let wakes = [wake, self.balance(now), self.run_position_calls()];
            if let Some(wake) = wakes.into_iter().flatten().min() {
                sleep = sleep.min(wake - self.now());
            }
        }
        self.announce_routing();
        self.round_done.notify_all();
        if lock(&self.inputs).is_empty() { sleep } else { Duration::ZERO }
    }

    /// Starts a rebalancer task if one is due. Returns the time at which to call again.
    fn balance(self: &Arc<Self>, now: LocalTime) -> Option<LocalTime> {
        let (task, next) = {
            let state = lock(&self.state);
            if !state.driver.is_registered() || state.driver.table().settings.frozen {
                return None;
            }
            BalanceRunner::next_task(self, state.driver.table(), now)
        };
        if let Some(task) = task
            && let Err(error) = self.pool.submit(Box::new(|| task.run()))
        {
            tracing::warn!(node = self.session.name(), %error, "cannot start the rebalancer task");
        }
        next
    }

    /// Emits [`Event::RoutingChanged`] if the routing has changed, so that the host can retry the
    /// client requests that it has put on hold.
    fn announce_routing(&self) {
        let mut state = lock(&self.state);
        let mut hasher = DefaultHasher::new();
        (state.synced, state.driver.table().rev).hash(&mut hasher);
        for primary in state.driver.primaries().values() {
            (primary.epoch.0, state.hints.masks(state.driver.table(), &primary.node))
                .hash(&mut hasher);
        }
        state.gates.iter().for_each(|gate| gate.cell().check().ok().hash(&mut hasher));
        let digest = hasher.finish();
        if state.synced && std::mem::replace(&mut state.routing_digest, digest) != digest {
            let version = self.session.context.routing_version.fetch_add(1, SeqCst) + 1;
            state.routing_version = version;
            drop(state);
            self.session.context.emit(Event::RoutingChanged { version });
        }
    }

    /// Updates the local copies of the table and of the groups' primaries.
    fn poll_feeds(&self) -> Result<()> {
        let now = self.now();
        let take = |feed: &Mutex<LockFeed>| lock(feed).take(self.engine(), now.as_micros());
        let changes = take(&self.table_feed);
        let leases = take(&self.lease_feed);
        let missed_lease_events = leases.is_none();
        let (is_stale, has_stale_holders) = {
            let mut state = lock(&self.state);
            for change in leases.into_iter().flatten() {
                let Some(group) = replication::group_of(&change.key) else { continue };
                let primary = change.holder.map(|h| GroupPrimary { node: h.name, epoch: h.token });
                state.driver.set_holder(group, primary);
            }
            state.stale_holders |= missed_lease_events;
            let rev = state.driver.table().rev;
            // Notifications can be lost, or delayed by a lagging member, so also use gossip and
            // polling.
            state.stale |= changes.is_none_or(|changes| !changes.is_empty())
                || state.hints.has_newer_table(rev)
                || now - state.last_read > TABLE_POLL_INTERVAL;
            // If this node has changed the table itself, reread the table without waiting for a
            // notification.
            state.stale |= lock(&self.inputs).iter().any(|input| {
                matches!(input, DriverInput::Completed(_, CallResult::Submitted(outcome))
                    if matches!(outcome, RouteOutcome::Done { rev: new } if *new > rev))
            });
            (state.stale, state.stale_holders)
        };
        if is_stale || has_stale_holders {
            self.sync(has_stale_holders)?;
        }
        let state = &mut *lock(&self.state);
        state.stale_holders = missed_lease_events;
        state.hints.update(state.driver.table(), state.driver.primaries());
        Ok(())
    }

    /// Reads the table's changes and, if `reads_holders`, the holders of the group locks.
    fn sync(&self, reads_holders: bool) -> Result<()> {
        let primaries = |()| if reads_holders { self.read_primaries() } else { Ok(()) };
        let read = self.read_changes().and_then(primaries);
        let mut state = lock(&self.state);
        match read {
            Ok(()) => {
                state.stale = false;
                state.last_read = self.now();
                state.synced = true;
                state.read_error = None;
            }
            Err(ref error) => state.read_error = Some(error.clone()),
        }
        read
    }

    fn read_changes(&self) -> Result<()> {
        let rev = lock(&self.state).driver.table().rev;
        let update = read_table(self.engine(), rev, RouteTable::put)?;
        let now = self.now();
        let state = &mut *lock(&self.state);
        match update {
            TableUpdate::Changes(page) => {
                for row in &page.rows {
                    if let RouteRow::Shards(_, group) = row {
                        state.gained_at.insert(*group, now);
                    }
                }
                state.driver.update(page, now);
            }
            TableUpdate::Copy(mut table, page) => {
                table.rev = page.rev;
                state.last_full_read = now;
                state.driver.replace(table, page.clock, now);
            }
        }
        Ok(())
    }

    /// Reads the holders of all group locks. Subsequent changes arrive through the watch, which may
    /// lag.
    fn read_primaries(&self) -> Result<()> {
        let mut primaries = BTreeMap::new();
        let mut after = None;
        loop {
            let locks = self.engine().locks(
                replication::GROUP_LOCK_PREFIX,
                after.as_ref(),
                LOCK_PAGE_SIZE,
            )?;
            let Some(last) = locks.last() else { break };
            after = Some(last.key.clone());
            for lease in &locks {
                let Some(group) = replication::group_of(&lease.key) else { continue };
                if let Some(h) = lease.holders.first() {
                    let primary = GroupPrimary { node: h.name.clone(), epoch: h.token };
                    primaries.insert(group.to_owned(), primary);
                }
            }
        }
        lock(&self.state).driver.set_holders(primaries);
        Ok(())
    }

    /// Publishes the routing entries and polls the driver. Then publishes each group's
    /// acknowledgement set: the replicas that must confirm a write. Returns the driver's commands
    /// and its next wake-up time.
    fn poll(&self, now: LocalTime) -> (Vec<DriverCommand>, Option<LocalTime>) {
        let inputs = std::mem::take(&mut *lock(&self.inputs));
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        for input in inputs {
            match input {
                DriverInput::Elected(group, epoch) => {
                    state.gates.record_grant(&group, epoch);
                    state.driver.on_elected(&group, epoch, now);
                }
                DriverInput::Completed(call, result) => state.driver.on_result(call, result, now),
            }
        }
        for (group, epoch) in state.gates.take_lost_leases() {
            state.driver.on_lease_lost(&group, epoch);
        }
        if !state.synced {
            return (Vec::new(), Some(now + RETRY_DELAY));
        }
        self.update_registration(state);
        let only_group = self.host.as_ref().and_then(HostKind::only_group);
        state.gates.publish(state.driver.table(), self.session.name(), only_group);
        let polled = state.driver.poll(now, &self.writes);
        // Publish the acknowledgement sets before any command runs. A command may read the
        // primary's log position, and every write beyond that position must wait for the new set.
        let completed = self.writes.update(&state.gates, &state.driver);
        drop(guard);
        if !completed.is_empty()
            && let Err(error) = self.pool.submit(Box::new(|| drop(completed)))
        {
            tracing::warn!(%error, "cannot start a thread to complete writes");
        }
        polled
    }

    /// Passes the node's state to the driver, and logs a rejected registration.
    fn update_registration(&self, state: &mut ReplicationState) {
        let context = &self.session.context;
        let driver = &mut state.driver;
        driver.set_session(self.session_id());
        driver.set_draining(context.draining.load(SeqCst));
        let row = driver.table().nodes.get(self.session.name());
        *lock(&context.shard_node_state) = row.map(|row| row.state);
        let is_neighbor = |other: &ProcessIdentity| {
            other.id != self.process.id
                && other.namespace == self.process.namespace
                && other.namespace.is_some()
        };
        let predecessor = row.map(|row| row.spec.process).filter(is_neighbor);
        if let Some(exited) = predecessor.filter(|other| process::has_exited(other.pid)) {
            driver.set_exited(exited.id);
        }
        let rejection = driver.registration_rejection();
        if state.logged_rejection != rejection
            && let Some(reason) = rejection
        {
            let error = super::admin::errors::rejection_error(reason, None, driver.table());
            tracing::error!(node = self.session.name(), %error, "cannot register the node");
        }
        state.logged_rejection = rejection;
    }

    /// Transfers the node's primary roles and clears its registration. Stops waiting after
    /// `timeout`.
    pub(super) fn hand_over_and_deregister(&self, timeout: Duration) {
        if !self.started.load(SeqCst) || timeout.is_zero() {
            return;
        }

        lock(&self.state).driver.close(self.now(), timeout);
        self.wake.raise();
        let left = self.wait_until(timeout, |state| state.driver.is_closed().then_some(()));
        if !matches!(left, Ok(Some(()))) {
            tracing::warn!(
                node = self.session.name(),
                "cannot leave the replica groups gracefully"
            );
        }
    }

    /// Shuts down the gates, completes the waiting writes as `Uncertain` and stops the worker pool.
    ///
    /// # Errors
    /// [`Status::Timeout`] if an election could lose writes that this node has acknowledged.
    pub(super) fn shutdown(&self) -> Result<()> {
        let gates: Vec<Gate> = lock(&self.state).gates.iter().cloned().collect();
        for gate in gates {
            if let Err(error) = gate.close() {
                tracing::debug!(gate = gate.name(), %error, "cannot close a group's gate");
            }
        }
        let unsecured = lock(&self.state).driver.unsecured_groups(&self.writes);
        drop(self.writes.close());
        self.balance.close(&self.session);
        self.pool.stop();
        self.round_done.notify_all();
        if unsecured.is_empty() {
            return Ok(());
        }
        let message = format!(
            "timed out securing the last writes of group {}: the next primary may lack them; keep \
             a copy of this server's data if they matter",
            unsecured.join(", ")
        );
        Err(Error::new(Status::Timeout, message))
    }
}

/// Extracts the routing table's result from a ledger response.
pub(super) fn outcome(result: Result<Outcome>) -> Result<RouteOutcome> {
    match result? {
        Outcome::Component(ComponentOutcome::Routes(outcome)) => Ok(outcome),
        other => Err(unexpected(other)),
    }
}
