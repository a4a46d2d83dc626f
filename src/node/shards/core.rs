//! The I/O layer around [`ShardDriver`]: keeps the node's copy of the routing table current,
//! publishes the lock-free routing entries that writers read, and executes the driver's commands.
//!
//! The *driver* is a state machine without I/O that decides what this node does for failover and
//! migration. A *group* is a set of replicas that store the same shards, and the holder of the
//! group's lock is its primary. A group's *acknowledgement set* lists the replicas that must
//! acknowledge each write.
//!
//! One thread, `tenure-shards`, runs [`ShardsCore::round`]. Calls that may block run on the
//! `tenure-migrate` worker pool, and wake that thread when they complete.

use std::collections::{BTreeMap, HashMap};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, RwLock, Weak};
use std::time::Duration;

use super::balance::{BalanceRunner, ShardsSnapshot};
use super::hints::PrimaryHints;
use super::host::ShardHost;
use super::views::TableView;
use crate::base::change_feed::FeedReadyCallback;
use crate::base::interrupt;
use crate::base::sync::lock;
use crate::base::worker_pool::WorkerPool;
use crate::base::{Config, Error, Key, Result, SessionId, Status, Token};
use crate::engine::{Engine, LedgerReader};
use crate::gate::{RoutePublisher, RouteState};
use crate::ledger::routes::{
    self, GroupRow, MigrationStep, PrimaryOp, RetainedData, RouteOp, RouteOutcome, RouteQuery,
    RouteQueryResult, RouteRow, RouteTable,
};
use crate::ledger::{
    ComponentOp, ComponentOutcome, KeyPattern, Op, Outcome, Request, RequiredLock,
};
use crate::node::convert::unexpected;
use crate::node::event::Event;
use crate::node::gate::{Gate, GateRegistry};
use crate::node::peers::NodePeers;
use crate::node::session::Session;
use crate::node::table_feed::{LockFeed, TableUpdate, query_table, read_table};
use crate::node::wake::{Deadline, WakeSignal};
use crate::shards::{
    CallId, CallResult, DriverCommand, GroupPrimary, HostCall, MigrationEvent, MigrationNotice,
    Replication, ShardDriver, ShardOptions,
};

/// Maximum sleep between rounds.
const MAX_SLEEP_MS: u64 = 1_000;
/// Fallback poll interval: the table is read this often even without a notification.
const TABLE_POLL_INTERVAL_US: u64 = 30_000_000;
/// Page size for reading the group locks.
const LOCK_PAGE_SIZE: usize = 1_000;
/// Backoff after a failed read of the table.
const RETRY_MS: u64 = 200;
/// Backoff before campaigning again after declining a lease.
const CAMPAIGN_BACKOFF: Duration = Duration::from_secs(10);
/// Maximum time that a switchover waits for writes in flight.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Input for the shard driver, queued by other threads.
enum DriverInput {
    Elected(String, Token),
    Completed(CallId, CallResult),
}

/// The gate of a group that has a replica on this node.
struct GroupGate {
    gate: Gate,
    /// The gate's index in the lock-free routing entries.
    index: u32,
    /// Epoch of the lease that was last reported to the driver.
    epoch: Option<Token>,
}

/// State written by the `tenure-shards` thread and read by callers.
pub(super) struct ShardsState {
    driver: ShardDriver,
    hints: PrimaryHints,
    publisher: Option<RoutePublisher>,
    gates: BTreeMap<String, GroupGate>,
    /// Gate indexes that became free when this node's replica of a group was removed. No routing
    /// entry refers to them, so they can be reused.
    free_indexes: Vec<u32>,
    /// Groups whose campaign failed to start, each with its retry time in microseconds.
    campaign_retries: BTreeMap<String, u64>,
    /// Table revision and `gate_generation` at which the routing entries were last published.
    published: Option<(u64, u64)>,
    /// Incremented whenever a gate is added to `gates`.
    gate_generation: u64,
    /// True once the table has been read.
    synced: bool,
    /// True if the table may have changed since the last read.
    stale: bool,
    /// Time of the last read of the table.
    last_read_us: u64,
    /// Time at which this node last saw each group gain shards, by group ID.
    gained_us: BTreeMap<u32, u64>,
    /// Time of the last full read of the table.
    last_full_read_us: u64,
    /// True if the table may belong to the wrong cluster. The node then does not register.
    is_foreign_cluster: bool,
    /// Error from the last read of the table, if it failed.
    read_error: Option<Error>,
}

impl ShardsState {
    pub(super) fn view(&self) -> TableView<'_> {
        let (table, primaries) = (self.driver.table(), self.driver.primaries());
        TableView { table, primaries, hints: &self.hints }
    }

    /// Returns when this node last saw a group gain shards. A full read of the table counts as a
    /// gain for every group, because it does not show what changed.
    pub(super) fn gained_us(&self, group: u32) -> u64 {
        self.gained_us.get(&group).copied().unwrap_or(0).max(self.last_full_read_us)
    }
}

pub(super) struct ShardsCore {
    pub(super) session: Session,
    registry: Arc<GateRegistry>,
    host: Option<Arc<dyn ShardHost>>,
    pub(super) options: ShardOptions,
    state: Mutex<ShardsState>,
    pub(super) balance: BalanceRunner,
    /// Signalled after each round.
    round_done: Condvar,
    /// Replicas that must acknowledge a write, by group name.
    acks: RwLock<HashMap<String, Arc<Vec<String>>>>,
    inputs: Mutex<Vec<DriverInput>>,
    /// Random instance ID, with which the ledger distinguishes a restart from a new session.
    instance_id: u64,
    /// Watch on the routing table.
    table_feed: Mutex<LockFeed>,
    /// Watch on the group locks.
    lease_feed: Mutex<LockFeed>,
    pool: Arc<WorkerPool>,
    pub(super) wake: Arc<WakeSignal>,
    pub(super) closed: AtomicBool,
}

impl ShardsCore {
    pub(super) fn new(
        session: &Session,
        registry: &Arc<GateRegistry>,
        peers: Option<Arc<NodePeers>>,
        host: Option<Arc<dyn ShardHost>>,
        options: &ShardOptions,
    ) -> Result<ShardsCore> {
        let wake: Arc<WakeSignal> = Arc::default();
        let ready = || -> FeedReadyCallback {
            let wake = wake.clone();
            Arc::new(move || wake.raise())
        };
        // Only a node with a host has writers, so other nodes do not allocate routing entries.
        let publisher =
            host.as_ref().map(|_| RoutePublisher::new(routes::SHARDS_MAX)).transpose()?;
        Ok(ShardsCore {
            table_feed: LockFeed::new(
                KeyPattern::Key(Key::new(routes::ROUTES_WATCH_KEY)?),
                ready(),
            )
            .into(),
            lease_feed: LockFeed::new(
                KeyPattern::Prefix(routes::GROUP_LOCK_PREFIX.to_vec()),
                ready(),
            )
            .into(),
            session: session.clone(),
            registry: registry.clone(),
            host,
            options: options.clone(),
            balance: BalanceRunner::new(session, &wake),
            state: Mutex::new(ShardsState {
                driver: ShardDriver::new(session.name(), options.clone()),
                hints: PrimaryHints::new(peers, options.lease_ttl_ms),
                publisher,
                gates: BTreeMap::new(),
                free_indexes: Vec::new(),
                campaign_retries: BTreeMap::new(),
                published: None,
                gate_generation: 0,
                synced: false,
                stale: true,
                last_read_us: 0,
                gained_us: BTreeMap::new(),
                last_full_read_us: 0,
                is_foreign_cluster: false,
                read_error: None,
            }),
            round_done: Condvar::new(),
            acks: RwLock::default(),
            inputs: Mutex::default(),
            instance_id: session.context.with_rng(|rng| rng.next_u64()),
            pool: WorkerPool::new("tenure-migrate", 8),
            wake,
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

    pub(super) fn now_us(&self) -> u64 {
        self.session.context.clock.monotonic_ns() / 1_000
    }

    /// Waits for the first read of the table, then calls `read` with the state.
    ///
    /// # Errors
    /// If the table has not been read within the request timeout: the last read error, or else
    /// [`Status::Unavailable`].
    pub(super) fn with_state<R>(&self, read: impl FnOnce(&ShardsState) -> R) -> Result<R> {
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
    /// As [`ShardsCore::with_state`].
    pub(super) fn snapshot(&self) -> Result<ShardsSnapshot> {
        self.with_state(|state| ShardsSnapshot {
            table: state.driver.table().clone(),
            primaries: state.driver.primaries().clone(),
            clock_ms: state.driver.clock_ms(self.now_us()),
        })
    }

    /// As [`super::Shards::may_copy`].
    pub(super) fn may_copy(&self, id: u64, epoch: Token) -> Result<()> {
        self.with_state(|_| ())?;
        lock(&self.state).driver.may_copy(id, epoch)
    }

    /// Waits up to `timeout` for the next round.
    fn wait_round(&self, state: MutexGuard<'_, ShardsState>, timeout: Duration) -> Result<()> {
        drop(self.round_done.wait_timeout(state, timeout.min(Duration::from_millis(200))));
        interrupt::check()
    }

    /// Waits up to `timeout` for `done` to return `Some`.
    ///
    /// # Errors
    /// As [`ShardsCore::with_state`].
    pub(super) fn wait_for<R>(
        &self,
        timeout: Duration,
        done: impl Fn(&ShardsState) -> Option<R>,
    ) -> Result<Option<R>> {
        self.with_state(|_| ())?;
        let deadline = Deadline::after(timeout);
        loop {
            let state = lock(&self.state);
            if let Some(result) = done(&state) {
                return Ok(Some(result));
            }
            self.session.context.check()?;
            let remaining = deadline.remaining();
            if remaining.is_zero() {
                return Ok(None);
            }
            self.wait_round(state, remaining)?;
        }
    }

    pub(super) fn routes(&self) -> Option<crate::gate::RouteRef> {
        lock(&self.state).publisher.as_ref().map(RoutePublisher::routes)
    }

    /// Returns the replicas that must acknowledge a write to a group.
    pub(super) fn ack_set(&self, group: &str) -> Option<Arc<Vec<String>>> {
        self.acks.read().unwrap_or_else(PoisonError::into_inner).get(group).cloned()
    }

    /// Executes an operation on the routing table.
    ///
    /// # Errors
    /// Any engine error.
    pub(super) fn execute(&self, session: SessionId, op: RouteOp) -> Result<RouteOutcome> {
        outcome(self.engine().execute_op(session, op))
    }

    /// Queries the routing table.
    ///
    /// # Errors
    /// Any engine error.
    pub(super) fn query(&self, query: RouteQuery) -> Result<RouteQueryResult> {
        query_table(self.engine(), query)
    }

    /// Runs one round: updates the copy of the table, polls the driver and executes its commands.
    /// Returns the time until the next round is due.
    pub(super) fn round(self: &Arc<Self>) -> Duration {
        let mut next_ms = MAX_SLEEP_MS;
        if self.poll_feeds().is_err() {
            next_ms = RETRY_MS;
        }
        if self.host.is_some() {
            self.retry_campaigns();
            let now_us = self.now_us();
            let (commands, wake_us) = self.poll(now_us);
            let until_ms = wake_us.saturating_sub(now_us).div_ceil(1_000);
            next_ms = next_ms.min(until_ms.max(1));
            self.execute_commands(commands);
            next_ms = next_ms.min(self.balance(now_us));
        }
        self.round_done.notify_all();
        if lock(&self.inputs).is_empty() { Duration::from_millis(next_ms) } else { Duration::ZERO }
    }

    /// Starts a rebalancer task if one is due. Returns the time until the next call, in ms.
    fn balance(self: &Arc<Self>, now_us: u64) -> u64 {
        let (task, next_us) = {
            let state = lock(&self.state);
            if !state.synced {
                return MAX_SLEEP_MS;
            }
            BalanceRunner::next_task(self, state.driver.table(), now_us)
        };
        if let Some(task) = task
            && let Err(error) = self.pool.submit(Box::new(|| task.run()))
        {
            tracing::warn!(node = self.session.name(), %error, "cannot start the rebalancer task");
        }
        next_us.saturating_sub(now_us).div_ceil(1_000)
    }

    /// Updates the local copies of the table and of the groups' primaries.
    fn poll_feeds(&self) -> Result<()> {
        let now_us = self.now_us();
        let take = |feed: &Mutex<LockFeed>| lock(feed).take(self.engine(), now_us);
        let (changes, leases) = (take(&self.table_feed), take(&self.lease_feed));
        let missed_lease_events = leases.is_none();
        let is_stale = {
            let mut state = lock(&self.state);
            for change in leases.into_iter().flatten() {
                let Some(group) = routes::group_of(&change.key) else { continue };
                let primary = change.holder.map(|h| GroupPrimary { node: h.name, epoch: h.token });
                state.driver.set_primary(group, primary);
            }
            let rev = state.driver.table().rev;
            // Notifications can be lost, or delayed by a lagging member, so also use gossip and
            // polling.
            state.stale |= changes.is_none_or(|changes| !changes.is_empty())
                || state.hints.has_newer_table(rev)
                || now_us.saturating_sub(state.last_read_us) > TABLE_POLL_INTERVAL_US;
            state.stale
        };
        if is_stale {
            self.sync()?;
        }
        if missed_lease_events {
            self.read_primaries()?;
        }
        let state = &mut *lock(&self.state);
        state.hints.update(state.driver.primaries());
        Ok(())
    }

    /// Reads the table's changes. The first call also reads the primaries.
    fn sync(&self) -> Result<()> {
        let first = !lock(&self.state).synced;
        let primaries = |()| if first { self.read_primaries() } else { Ok(()) };
        let read = self.read_changes().and_then(primaries);
        let mut state = lock(&self.state);
        match read {
            Ok(()) => {
                (state.stale, state.last_read_us) = (false, self.now_us());
                if !std::mem::replace(&mut state.synced, true) {
                    self.declare_stored_groups(&mut state);
                }
                state.read_error = None;
            }
            Err(ref error) => state.read_error = Some(error.clone()),
        }
        read
    }

    /// Passes the groups that the host already has data for to the driver.
    ///
    /// If the table does not know this node and assigns one of those groups to other nodes, the
    /// node may be connected to the wrong cluster. It then stays unregistered, because after
    /// registering it would treat its replicas as removed and delete their data.
    fn declare_stored_groups(&self, state: &mut ShardsState) {
        let (table, name) = (state.driver.table(), self.session.name());
        let is_foreign =
            |group: &&String| table.group(group).is_some_and(|group| group.replica(name).is_none());
        let groups = &self.options.groups;
        if !table.nodes.contains_key(name)
            && let Some(group) = groups.iter().find(is_foreign)
        {
            tracing::error!(
                node = name,
                group,
                "cannot register the node: it has data for a group that this cluster assigns \
                 to other nodes; connect to the right cluster, or delete the data"
            );
            state.is_foreign_cluster = true;
            return;
        }
        groups.iter().for_each(|group| state.driver.add_stored_group(group));
    }

    fn read_changes(&self) -> Result<()> {
        let rev = lock(&self.state).driver.table().rev;
        let update = read_table(self.engine(), rev, RouteTable::put)?;
        let now_us = self.now_us();
        let state = &mut *lock(&self.state);
        match update {
            TableUpdate::Changes(page) => {
                for row in &page.rows {
                    if let RouteRow::Shards(_, group) = row {
                        state.gained_us.insert(*group, now_us);
                    }
                }
                state.driver.update(page, now_us);
            }
            TableUpdate::Copy(mut table, page) => {
                table.rev = page.rev;
                state.last_full_read_us = now_us;
                state.driver.replace(table, page.clock_ms, now_us);
            }
        }
        Ok(())
    }

    /// Reads the primaries of all groups. Subsequent changes arrive through the watch, which may
    /// lag.
    fn read_primaries(&self) -> Result<()> {
        let (mut primaries, mut after) = (BTreeMap::new(), None);
        loop {
            let locks =
                self.engine().locks(routes::GROUP_LOCK_PREFIX, after.as_ref(), LOCK_PAGE_SIZE)?;
            let Some(last) = locks.last() else { break };
            after = Some(last.key.clone());
            for lease in &locks {
                let Some(group) = routes::group_of(&lease.key) else { continue };
                if let Some(h) = lease.holders.first() {
                    let primary = GroupPrimary { node: h.name.clone(), epoch: h.token };
                    primaries.insert(group.to_owned(), primary);
                }
            }
        }
        let mut state = lock(&self.state);
        let known: Vec<String> = state.driver.primaries().keys().cloned().collect();
        for group in known.iter().filter(|group| !primaries.contains_key(*group)) {
            state.driver.set_primary(group, None);
        }
        for (group, primary) in primaries {
            state.driver.set_primary(&group, Some(primary));
        }
        Ok(())
    }

    /// Publishes the routing entries, polls the driver and publishes the acknowledgement sets.
    /// Returns the driver's commands and its next wake-up time.
    fn poll(&self, now_us: u64) -> (Vec<DriverCommand>, u64) {
        let inputs = std::mem::take(&mut *lock(&self.inputs));
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        for input in inputs {
            match input {
                DriverInput::Elected(group, epoch) => {
                    if let Some(gate) = state.gates.get_mut(&group) {
                        gate.epoch = Some(epoch);
                    }
                    state.driver.on_elected(&group, epoch, now_us);
                    // Do not wait for the watch to report this election.
                    let primary = GroupPrimary { node: self.session.name().to_owned(), epoch };
                    state.driver.set_primary(&group, Some(primary));
                }
                DriverInput::Completed(call, result) => {
                    state.driver.on_result(call, result, now_us)
                }
            }
        }
        for (group, gate) in &mut state.gates {
            if let Some(epoch) = gate.epoch.filter(|epoch| gate.gate.lease_token() != Some(*epoch))
            {
                gate.epoch = None;
                state.driver.on_lease_lost(group, epoch);
            }
        }
        if !state.synced {
            return (Vec::new(), now_us + RETRY_MS * 1_000);
        }
        let is_closed = self.closed.load(SeqCst);
        let stays_unregistered = is_closed || state.is_foreign_cluster;
        state.driver.set_session(if stays_unregistered { SessionId(0) } else { self.session.id() });
        publish(state, self.session.name());
        let row = state.driver.table().nodes.get(self.session.name());
        *lock(&self.session.context.shard_node_state) = row.map(|row| row.state);
        let polled = state.driver.poll(now_us);
        let groups = state.gates.keys();
        let acks = groups.filter_map(|g| Some((g.clone(), Arc::new(state.driver.ack_set(g)?))));
        // Publish before any command runs. A command may start a grace period, which waits for the
        // writes in flight. Every write that finishes after the grace period must have waited for
        // the new acknowledgement set.
        *self.acks.write().unwrap_or_else(PoisonError::into_inner) = acks.collect();
        polled
    }

    fn queue_result(&self, call: CallId, result: CallResult) {
        lock(&self.inputs).push(DriverInput::Completed(call, result));
    }

    fn execute_commands(self: &Arc<Self>, commands: Vec<DriverCommand>) {
        let (mut opens, mut observed) = (Vec::new(), Vec::new());
        for command in commands {
            match command {
                DriverCommand::Campaign { group } => self.campaign(&group),
                DriverCommand::Withdraw { group } => {
                    lock(&self.state).campaign_retries.remove(&group);
                    if let Some(gate) = self.gate(&group) {
                        gate.withdraw();
                    }
                }
                DriverCommand::Refresh(call) => {
                    self.queue_result(
                        call,
                        self.sync().map_or_else(CallResult::Failed, |()| CallResult::Done),
                    );
                }
                DriverCommand::Register { call, seen_rev, data } => {
                    self.register(call, seen_rev, data)
                }
                DriverCommand::Observe { group, epoch, node } => {
                    observed.extend(self.gate(&group).map(|gate| (gate, epoch, node)));
                }
                DriverCommand::Open { call, group, epoch } => match self.gate(&group) {
                    Some(gate) => opens.push((call, gate, epoch)),
                    None => self.queue_result(call, CallResult::Failed(Status::Closed.into())),
                },
                DriverCommand::Decline { group, epoch } => {
                    if let Some(gate) = self.gate(&group) {
                        tracing::warn!(
                            group,
                            epoch = epoch.0,
                            "not ready to become primary; releasing the lease"
                        );
                        gate.decline_lease(epoch, CAMPAIGN_BACKOFF);
                    }
                }
                DriverCommand::Switchover { call, group, to } => {
                    self.with_gate(call, group, move |gate| {
                        let lease = gate.lease_token();
                        let transferred = gate.transfer_lease_to(&to, SWITCHOVER_TIMEOUT);
                        // Any lease change completes the switchover, even if `to` did not get the
                        // lease.
                        if gate.lease_token() == lease { transferred } else { Ok(()) }
                    });
                }
                DriverCommand::WaitGracePeriod { call, group, timeout_ms } => {
                    let timeout = Duration::from_millis(timeout_ms);
                    self.with_gate(call, group, move |gate| gate.grace(timeout));
                }
                DriverCommand::Host(call, request) => self.call_host(call, request),
                DriverCommand::Propose { call, group, epoch, op } => {
                    self.propose(call, &group, epoch, op);
                }
                DriverCommand::Report(notice) => self.report(notice),
            }
        }
        self.observe(&observed);
        self.open_gates(opens);
    }

    pub(super) fn host(&self) -> Option<&dyn ShardHost> {
        self.host.as_deref()
    }

    /// Returns the gate of a group that has a replica on this node.
    pub(super) fn gate(&self, group: &str) -> Option<Gate> {
        lock(&self.state).gates.get(group).map(|gate| gate.gate.clone())
    }

    /// Creates the group's gate if necessary and campaigns for the group's lock. Schedules a retry
    /// on failure.
    fn campaign(self: &Arc<Self>, group: &str) {
        if let Err(error) = self.try_campaign(group) {
            tracing::error!(group, %error, "cannot campaign for the group's lease; retrying");
            let retry_us = self.now_us() + 1_000 * MAX_SLEEP_MS;
            lock(&self.state).campaign_retries.insert(group.to_owned(), retry_us);
        }
    }

    /// Retries the campaigns that failed to start.
    fn retry_campaigns(self: &Arc<Self>) {
        let now_us = self.now_us();
        let due: Vec<String> = {
            let mut state = lock(&self.state);
            let due = state.campaign_retries.iter().filter(|(_, retry_us)| **retry_us <= now_us);
            let due: Vec<String> = due.map(|(group, _)| group.clone()).collect();
            due.iter().for_each(|group| _ = state.campaign_retries.remove(group));
            due
        };
        due.iter().for_each(|group| self.campaign(group));
    }

    fn try_campaign(self: &Arc<Self>, group: &str) -> Result<()> {
        let gate = match self.gate(group) {
            Some(gate) => gate,
            None => {
                let name = format!("g/{group}");
                let gate = Gate::open(&self.registry, &self.session, &name, &Config::new())?;
                let mut state = lock(&self.state);
                // If the free list is empty, the gates use exactly the indexes `0..gates.len()`.
                let index = state.free_indexes.pop().unwrap_or(state.gates.len() as u32);
                if let Some(publisher) = &mut state.publisher {
                    publisher.set_gate(index, gate.cell())?;
                }
                let entry = GroupGate { gate: gate.clone(), index, epoch: None };
                state.gates.insert(group.to_owned(), entry);
                state.gate_generation += 1;
                drop(state);
                if self.closed.load(SeqCst) {
                    // A concurrent `shutdown` may have missed this gate.
                    return gate.close();
                }
                gate
            }
        };
        let key = routes::group_lock_key(group)
            .ok_or_else(|| Error::invalid("group", "the name is not valid in a lease key"))?;
        let (core, name): (Weak<ShardsCore>, _) = (Arc::downgrade(self), group.to_owned());
        let elected = move |epoch| {
            let Some(core) = core.upgrade() else { return };
            lock(&core.inputs).push(DriverInput::Elected(name.clone(), epoch));
            core.wake.raise();
        };
        gate.campaign(key, self.options.lease_ttl(), b"", Arc::new(elected))
    }

    /// Notifies gates of epochs held by other nodes. Persists all the epochs in one commit.
    fn observe(&self, observed: &[(Gate, Token, String)]) {
        if observed.is_empty() {
            return;
        }
        let epochs: Vec<_> =
            observed.iter().map(|(gate, epoch, _)| (gate.name(), epoch.0)).collect();
        let stored = self.session.context.epochs.persist_all(&epochs);
        for (gate, epoch, node) in observed {
            if let Err(error) = stored.clone().and_then(|()| gate.observe(epoch.0, node)) {
                tracing::warn!(gate = gate.name(), %error, "cannot record the new primary's epoch");
            }
        }
    }

    fn open_gates(&self, opens: Vec<(CallId, Gate, Token)>) {
        let leases: Vec<_> = opens.iter().map(|(_, gate, epoch)| (gate.clone(), *epoch)).collect();
        let opened = GateRegistry::activate_leases(&leases);
        for ((call, ..), result) in opens.into_iter().zip(opened) {
            self.queue_result(call, result.map_or_else(CallResult::Failed, |()| CallResult::Done));
        }
    }

    /// Runs `action` on the group's gate in the worker pool, and queues the result for the driver.
    fn with_gate(
        self: &Arc<Self>,
        call: CallId,
        group: String,
        action: impl FnOnce(&Gate) -> Result<()> + Send + 'static,
    ) {
        let gate = self.gate(&group);
        self.spawn_call(call, move |_| {
            action(&gate.ok_or(Status::Closed)?)?;
            Ok(CallResult::Done)
        });
    }

    /// Runs a job in the worker pool, and queues the result for the driver.
    fn spawn_call(
        self: &Arc<Self>,
        call: CallId,
        job: impl FnOnce(&ShardsCore) -> Result<CallResult> + Send + 'static,
    ) {
        let core = self.clone();
        let submitted = self.pool.submit(Box::new(move || {
            let result = catch_unwind(AssertUnwindSafe(|| job(&core)));
            let result = result.unwrap_or_else(|_| {
                Err(Error::new(Status::ServiceFailed, "a host callback panicked"))
            });
            core.queue_result(call, result.unwrap_or_else(CallResult::Failed));
            core.wake.raise();
        }));
        if let Err(error) = submitted {
            self.queue_result(call, CallResult::Failed(error));
        }
    }

    fn call_host(self: &Arc<Self>, call: CallId, request: HostCall) {
        self.spawn_call(call, move |core| {
            let host = core.host.as_deref().ok_or(Status::Closed)?;
            dispatch_to_host(host, request)
        });
    }

    fn propose(self: &Arc<Self>, call: CallId, group: &str, epoch: Token, op: PrimaryOp) {
        let Some(key) = routes::group_lock_key(group) else { return };
        self.submit(call, RouteOp::Primary { lock: RequiredLock { key, token: epoch }, step: op });
    }

    /// Registers this node under its current session.
    fn register(self: &Arc<Self>, call: CallId, seen_rev: u64, data: RetainedData) {
        let ShardOptions { address, labels, weight, max_groups, .. } = self.options.clone();
        let instance_id = self.instance_id;
        let op = RouteOp::Join {
            address,
            labels,
            weight,
            max_groups,
            process: instance_id,
            seen_rev,
            data,
        };
        self.submit(call, op);
    }

    /// Submits a table operation under this node's session, and queues the result for the driver.
    fn submit(self: &Arc<Self>, call: CallId, op: RouteOp) {
        let (core, session) = (Arc::downgrade(self), self.session.id());
        let is_registration = matches!(op, RouteOp::Join { .. });
        let request = Request { session, seq: 0, op: Op::Component(ComponentOp::Routes(op)) };
        self.engine().submit(
            &request,
            Box::new(move |result| {
                let Some(core) = core.upgrade() else { return };
                let result = outcome(result);
                if let (true, Ok(RouteOutcome::Rejected(reason))) = (is_registration, &result) {
                    let state = lock(&core.state);
                    let error =
                        super::errors::rejection_error(*reason, None, state.driver.table(), &[]);
                    let node = core.session.name();
                    tracing::error!(node, %error, "cannot register the node to store shards");
                }
                core.queue_result(
                    call,
                    result.map_or_else(CallResult::Failed, CallResult::Proposed),
                );
                core.wake.raise();
            }),
        );
    }

    fn report(&self, notice: MigrationNotice) {
        let (event, detail) = match notice.event {
            MigrationEvent::Resumed(step) => ("resumed", step.as_str().to_owned()),
            MigrationEvent::CleanedUp => ("cleaned_up", String::new()),
            MigrationEvent::Aborted(reason) => {
                ("aborted", super::errors::abort_reason_name(reason))
            }
        };
        let parts = [detail, notice.note];
        let parts: Vec<String> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        let (id, note) = (notice.id, parts.join(": "));
        tracing::info!(migration_id = id, event, note, "shard migration event");
        self.session.context.emit(Event::ShardMigration { id, event, note });
    }

    /// Closes the gates and stops the worker pool. Waits up to `timeout` for running host calls.
    pub(super) fn shutdown(&self, timeout: Duration) {
        let gates: Vec<Gate> = {
            let state = lock(&self.state);
            state.gates.values().map(|gate| gate.gate.clone()).collect()
        };
        for gate in gates {
            if let Err(error) = gate.close() {
                tracing::debug!(gate = gate.name(), %error, "cannot close a group's gate");
            }
        }
        self.balance.close(&self.session);
        self.pool.stop();
        self.pool.wait(timeout);
    }
}

/// Extracts the routing table's result from a ledger response.
pub(super) fn outcome(result: Result<Outcome>) -> Result<RouteOutcome> {
    match result? {
        Outcome::Component(ComponentOutcome::Routes(outcome)) => Ok(outcome),
        other => Err(unexpected(other)),
    }
}

/// Publishes every shard's routing entry from the local copy of the table. Then closes the gates of
/// groups that no longer have a replica on node `name`.
fn publish(state: &mut ShardsState, name: &str) {
    let Some(publisher) = &mut state.publisher else { return };
    let (table, gates) = (state.driver.table(), &mut state.gates);
    let version = (table.rev, state.gate_generation);
    if state.published == Some(version) {
        return;
    }
    let has_replica = |group: &&GroupRow| group.replica(name).is_some();
    let gate_of = |owner: u32| {
        let group = table.groups.get(&owner).filter(has_replica);
        group.and_then(|group| gates.get(&group.name)).map(|gate| gate.index)
    };
    let fenced = table.migrations.values().filter(|row| row.step == MigrationStep::Fence);
    let fenced: Vec<_> = fenced.flat_map(|row| row.ranges()).copied().collect();
    let entries = table.ranges(0).flat_map(|(range, owner)| {
        let (gate, fenced) = (gate_of(owner), &fenced);
        range.shards().map(move |shard| match gate {
            None => (RouteState::Away, 0),
            Some(gate) if fenced.iter().any(|f| f.shards().contains(&shard)) => {
                (RouteState::Frozen, gate)
            }
            Some(gate) => (RouteState::Open, gate),
        })
    });
    publisher.publish(entries);
    state.published = Some(version);
    gates.retain(|group, gate| {
        let is_needed =
            table.group(group).filter(has_replica).is_some() || gate.gate.lease_token().is_some();
        if !is_needed {
            state.free_indexes.push(gate.index);
            if let Err(error) = gate.gate.close() {
                tracing::debug!(group, %error, "cannot close a removed replica's gate");
            }
        }
        is_needed
    });
}

/// Dispatches a driver request to the host.
fn dispatch_to_host(host: &dyn ShardHost, request: HostCall) -> Result<CallResult> {
    match request {
        HostCall::Follow { group, primary, address, epoch } => {
            host.follow(&group, &primary, &address, epoch.0)?;
        }
        HostCall::Lead { group, epoch, timeout_ms } => {
            host.lead(&group, epoch.0, Duration::from_millis(timeout_ms))?;
        }
        HostCall::Replication { group, replicas } => {
            let acked = replicas.iter().map(|node| host.acked(&group, node).unwrap_or(0)).collect();
            let position = host.position(&group)?;
            return Ok(CallResult::Replication(Replication { position, acked }));
        }
        HostCall::CopyBegin(copy) => host.copy_begin(&copy)?,
        HostCall::CopyPoll(copy) => return Ok(CallResult::Copy(host.copy_poll(&copy)?)),
        HostCall::CopyFinish { copy, position, timeout_ms } => {
            host.copy_finish(&copy, position, Duration::from_millis(timeout_ms))?;
        }
        HostCall::CopyCancel(copy) => host.copy_cancel(&copy)?,
        HostCall::Unpark { ranges } => host.unpark(&ranges)?,
        HostCall::DropShards { group, ranges, upto } => host.drop_shards(&group, &ranges, upto)?,
        HostCall::DropGroup { group } => host.drop_group(&group)?,
    }
    Ok(CallResult::Done)
}
