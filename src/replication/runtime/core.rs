//! The I/O layer around [`ReplicationDriver`]: keeps the node's copy of the replication table
//! current, polls the driver, and publishes the routing entries (each shard's gate and state) that
//! the host's writers read.
//!
//! One thread, `tenure-groups`, calls [`ReplicationCore::round`] in a loop; each call is a *round*.
//! The `execute` module runs the driver's commands. Commands that may block run on the
//! `tenure-replica` worker pool.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::balance::{BalanceInput, BalanceRunner};
use super::execute::PositionQueue;
use super::exits::ExitTracker;
use super::gates::{GroupGates, publish_persistence};
use super::hints::PrimaryHints;
use super::open_host::{OpenHost, new_replica_id};
use super::probe::RecentProgress;
use super::refresh::TableRefresh;
use super::survey;
use super::writes::PendingWrites;
use crate::base::change_feed::FeedReadyCallback;
use crate::base::sync::{Condvar, lock};
use crate::base::worker_pool::WorkerPool;
use crate::base::{Error, Key, LedgerTime, LocalTime, Result, SessionId, Status, Token, interrupt};
use crate::engine::{Engine, LedgerReader};
use crate::ledger::queries::TableRevision;
use crate::ledger::replication::{
    ClientKind, FailsafeEndpoint, GroupId, NodeRow, NodeSpec, ProcessIdentity, ReplicationOp,
    ReplicationOutcome, ReplicationRejection, ReplicationTable,
};
use crate::ledger::{ComponentOutcome, KeyPattern, Outcome, missing_serve, replication};
use crate::node::Node;
use crate::node::convert::unexpected;
use crate::node::delivery::check_may_block;
use crate::node::event::Event;
use crate::node::gate::{Gate, GateRegistry, group_of_gate};
use crate::node::server_links::RequestKind;
use crate::node::server_links::ServerLinks;
use crate::node::session::Session;
use crate::node::table_feed::LockFeed;
use crate::node::wake::{Deadline, WakeSignal};
use crate::replication::{
    CallId, CallResult, DriverCommand, ReplicationDriver, ReplicationOptions, TableView,
};

/// Maximum sleep between rounds.
pub(super) const MAX_SLEEP: Duration = Duration::from_secs(1);

/// Input for the shard driver, queued by other threads.
pub(super) enum DriverInput {
    Elected(String, Token),
    Completed(CallId, CallResult),
}

/// State written by the `tenure-groups` thread and read by callers.
pub(super) struct ReplicationState {
    pub(super) driver: ReplicationDriver,
    pub(super) hints: PrimaryHints,
    pub(super) gates: GroupGates,
    /// Increases whenever `routing_digest` changes.
    pub(super) routing_version: u64,
    /// Hash of everything that determines where requests go.
    routing_digest: u64,
    pub(super) refresh: TableRefresh,
    /// The replica hosts that are open, by group name.
    pub(super) replica_hosts: BTreeMap<String, Arc<OpenHost>>,
    /// The replica hosts that the driver knows. Only a round changes them, so a command never
    /// reaches the successor of the host for which it was meant.
    pub(super) driven_hosts: BTreeMap<String, Arc<OpenHost>>,
    /// True if one of those may have closed.
    has_closed_host: bool,
    /// Time at which this node last saw each group gain shards, by group ID.
    pub(super) gained_at: BTreeMap<GroupId, LocalTime>,
    /// Time of the last full read of the table.
    pub(super) last_full_read: LocalTime,
    exits: ExitTracker,
    /// The last logged reason why the ledger rejected this node's registration.
    logged_rejection: Option<ReplicationRejection>,
    /// The table revision that was last checked for missing permissions.
    checked_rev: Option<u64>,
}

impl ReplicationState {
    /// Returns whether the driver's state for a host's groups belongs to that host.
    pub(super) fn drives(&self, host: &OpenHost) -> bool {
        host.group().is_none_or(|group| {
            self.driven_hosts.get(group).is_some_and(|driven| std::ptr::eq(&**driven, host))
        })
    }

    /// Tells the driver which replica hosts have started or closed. Returns the closed ones, whose
    /// destructors are host code, and must run without the mutex.
    fn update_hosts(&mut self) -> Vec<(String, Arc<OpenHost>)> {
        let mut closed = Vec::new();
        let has_unstarted_host = self.replica_hosts.len() > self.driven_hosts.len();
        if !std::mem::take(&mut self.has_closed_host) && !has_unstarted_host {
            return closed;
        }
        for (group, host) in &self.driven_hosts {
            if !self.replica_hosts.get(group).is_some_and(|open| Arc::ptr_eq(open, host)) {
                closed.push((group.clone(), host.clone()));
            }
        }
        for (group, _) in &closed {
            self.driven_hosts.remove(group);
            self.driver.remove_host(group);
            self.gates.remove(group);
        }
        for (group, host) in &self.replica_hosts {
            if !self.driven_hosts.contains_key(group)
                && host.is_started.load(SeqCst)
                && self.refresh.loaded_groups.contains(group)
                && let Some(gate) = &host.gate
                && self.gates.add(group, gate.clone()).is_ok()
            {
                publish_persistence(gate, self.driver.table().group(group));
                self.driver.add_host(host.spec.clone());
                host.configure(&mut self.driver);
                self.driven_hosts.insert(group.clone(), host.clone());
            }
        }
        closed
    }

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
    shard_host: Option<Arc<OpenHost>>,
    /// True if the node has replica hosts, and so reads only their part of the table.
    pub(super) is_scoped: bool,
    /// `None` without a host or without `failsafe_listen`.
    pub(super) links: Option<Arc<ServerLinks>>,
    pub(super) options: ReplicationOptions,
    pub(super) state: Arc<Mutex<ReplicationState>>,
    pub(super) balance: BalanceRunner,
    /// Signalled after each round.
    round_done: Condvar,
    pub(super) writes: PendingWrites,
    pub(super) inputs: Mutex<Vec<DriverInput>>,
    pub(super) positions: Mutex<PositionQueue>,
    pub(super) recent_progress: RecentProgress,
    /// See [`ProcessIdentity::id`].
    process: u64,
    /// Watch on the replication table.
    pub(super) table_feed: Mutex<LockFeed>,
    /// The pool has no thread limit, so that slow callbacks delay nothing else. The driver limits
    /// the number of jobs to a few per group and migration.
    pub(super) pool: Arc<WorkerPool>,
    pub(super) wake: Arc<WakeSignal>,
    /// True once a host has started.
    pub(super) started: AtomicBool,
    pub(super) closed: AtomicBool,
}

/// The hosts for which a core is created.
#[derive(Clone, Copy)]
pub(super) enum ServiceHosts<'a> {
    None,
    Shards(&'a Arc<OpenHost>),
    /// The node's replica hosts, of which this is the first.
    Replicas(&'a OpenHost),
}

impl ReplicationCore {
    pub(super) fn new(
        node: &Node,
        hosts: ServiceHosts<'_>,
        options: &ReplicationOptions,
    ) -> Result<ReplicationCore> {
        let session = &node.session();
        let wake = session.state.wake_on_open();
        let raised = wake.clone();
        let ready: FeedReadyCallback = Arc::new(move || raised.raise());
        let (host, shard_host) = match hosts {
            ServiceHosts::None => (None, None),
            ServiceHosts::Shards(host) => (Some(&**host), Some(host.clone())),
            ServiceHosts::Replicas(first) => (Some(first), None),
        };
        let is_scoped = matches!(hosts, ServiceHosts::Replicas(_));
        let watched = if is_scoped {
            Key::new(&replication::scope_watch_key(session.name()))?
        } else {
            Key::new(replication::REPLICATION_WATCH_KEY)?
        };
        let exits = ExitTracker::new(session, host.is_some());
        let id = session.context.with_rng(|rng| rng.next_u64()).max(1);
        let process = ProcessIdentity { id, exit_lock: None };
        let links = host.and_then(|_| node.server_links());
        let mut spec = options.node_spec(process, session.state.ttl());
        if let Some(links) = &links {
            spec.failsafe = Some(FailsafeEndpoint {
                address: links.address(&options.address)?,
                identity: links.identity(),
            });
        }
        if is_scoped {
            spec.max_groups = Some(replication::REPLICA_HOSTS_MAX as u32);
        }
        if let Some(host) = host {
            NodeSpec { hosts: vec![host.spec.clone()], ..spec.clone() }.check()?;
        }
        let mut driver = ReplicationDriver::new(session.name(), options.clone(), spec);
        if let Some(host) = &shard_host {
            driver.add_host(host.spec.clone());
        }
        Ok(ReplicationCore {
            table_feed: Mutex::new(LockFeed::new(KeyPattern::Key(watched), ready)),
            session: session.clone(),
            registry: node.0.core.gates.clone(),
            options: options.clone(),
            balance: BalanceRunner::new(session, &wake),
            state: Arc::new(Mutex::new(ReplicationState {
                driver,
                hints: PrimaryHints::new(node.0.core.peers.get().cloned()),
                gates: GroupGates::new(shard_host.is_some())?,
                routing_version: 0,
                routing_digest: 0,
                refresh: TableRefresh::default(),
                replica_hosts: BTreeMap::new(),
                driven_hosts: BTreeMap::new(),
                has_closed_host: false,
                gained_at: BTreeMap::new(),
                last_full_read: LocalTime::default(),
                exits,
                logged_rejection: None,
                checked_rev: None,
            })),
            shard_host,
            is_scoped,
            links,
            round_done: Condvar::default(),
            writes: PendingWrites::new(session.context.clock.clone(), wake.clone()),
            inputs: Mutex::default(),
            positions: Mutex::default(),
            recent_progress: RecentProgress::default(),
            process: id,
            pool: WorkerPool::unbounded("tenure-replica"),
            wake,
            started: AtomicBool::new(false),
            closed: AtomicBool::new(false),
        })
    }

    /// Drops all further notifications from the replication table watch.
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
            if state.refresh.is_loaded {
                return Ok(read(&state));
            }
            let remaining = deadline.remaining();
            if remaining.is_zero() {
                let reason = "timed out reading the replication table";
                let timeout = || Error::new(Status::Unavailable, reason);
                return Err(state.refresh.error.clone().unwrap_or_else(timeout));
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
        self.want_revision(rev);
        let is_visible = |state: &ReplicationState| (state.view().table.rev >= rev).then_some(());
        self.wait_for(self.session.request_timeout(), is_visible).map(drop)
    }

    /// Waits until the local table includes every change so far. Returns the ledger time.
    pub(super) fn catch_up(&self) -> Result<LedgerTime> {
        check_may_block()?;
        self.session.context.check()?;
        let page = self.engine().read(TableRevision)?;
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

    /// Returns whether the node stores replicas through this core.
    pub(super) fn has_hosts(&self) -> bool {
        self.is_scoped || self.shard_host.is_some()
    }

    /// Returns all hosts that are open.
    pub(super) fn hosts(&self) -> Vec<Arc<OpenHost>> {
        lock(&self.state).replica_hosts.values().chain(&self.shard_host).cloned().collect()
    }

    /// Returns the host for which the driver issues the calls of `group`.
    pub(super) fn driven_host(&self, group: Option<&str>) -> Option<Arc<OpenHost>> {
        self.shard_host.clone().or_else(|| lock(&self.state).driven_hosts.get(group?).cloned())
    }

    /// Answers the requests on `failsafe_listen` until the shutdown.
    pub(super) fn serve_requests(self: &Arc<Self>) {
        let Some(links) = &self.links else { return };
        let state = Arc::downgrade(&self.state);
        let clock = self.session.context.clock.clone();
        links.serve(Some(Arc::new(move |kind, caller, request| {
            let state = state.upgrade().ok_or(Status::Closed)?;
            let mut state = lock(&state);
            match kind {
                RequestKind::Promises => {
                    state.driver.answer(caller, request, LocalTime::now(&*clock))
                }
                RequestKind::Epoch => survey::answer(&state, request),
            }
        })));
    }

    /// Returns the shard host.
    ///
    /// # Errors
    /// [`Status::Misuse`] if there is none.
    pub(super) fn shard_host(&self) -> Result<&Arc<OpenHost>> {
        let error = || Error::new(Status::Misuse, "these shards were opened without a host");
        self.shard_host.as_ref().ok_or_else(error)
    }

    /// Passes a host's changed settings or health to the driver.
    pub(super) fn reconfigure(&self, host: &OpenHost) {
        let mut state = lock(&self.state);
        if state.drives(host) {
            host.configure(&mut state.driver);
        }
        self.wake.raise();
    }

    /// Returns the gate of a group that has a replica on this node.
    pub(super) fn gate(&self, group: &str) -> Option<Gate> {
        lock(&self.state).gates.get(group).cloned()
    }

    /// Executes an operation on the replication table.
    ///
    /// # Errors
    /// Any engine error.
    pub(super) fn execute(
        &self,
        session: SessionId,
        op: ReplicationOp,
    ) -> Result<ReplicationOutcome> {
        outcome(self.engine().execute_op(session, op))
    }

    /// Runs one round: updates the copy of the table, polls the driver and executes its commands.
    /// Returns the time until the next round is due.
    pub(super) fn round(self: &Arc<Self>) -> Duration {
        let mut sleep = self.refresh().map_or(MAX_SLEEP, |at| MAX_SLEEP.min(at - self.now()));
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
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        let mut hasher = DefaultHasher::new();
        (state.refresh.is_loaded, state.driver.table().rev).hash(&mut hasher);
        state.hints.masked_primaries(state.driver.table()).for_each(|node| node.hash(&mut hasher));
        state.gates.count_changes(&state.driver).hash(&mut hasher);
        let digest = hasher.finish();
        if state.refresh.is_loaded && std::mem::replace(&mut state.routing_digest, digest) != digest
        {
            let version = self.session.context.routing_version.fetch_add(1, SeqCst) + 1;
            state.routing_version = version;
            drop(guard);
            self.session.context.emit(Event::RoutingChanged { version });
        }
    }

    /// Publishes the routing entries and polls the driver. Then publishes each group's
    /// acknowledgement set: the replicas that must confirm a write. Returns the driver's commands
    /// and its next wake-up time.
    fn poll(&self, now: LocalTime) -> (Vec<DriverCommand>, Option<LocalTime>) {
        let inputs = std::mem::take(&mut *lock(&self.inputs));
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        let closed = state.update_hosts();
        for input in inputs {
            match input {
                DriverInput::Elected(group, token) => {
                    state.gates.record_grant(&group, token);
                    state.driver.on_elected(&group, token, now);
                }
                DriverInput::Completed(call, result) => state.driver.on_result(call, result, now),
            }
        }
        for group in self.writes.take_blocked() {
            state.driver.wake_group(&group);
        }
        if !state.refresh.is_loaded {
            return (Vec::new(), None);
        }
        self.update_registration(state);
        for (group, token) in state.gates.take_lost_leases(state.driver.due_leases(now)) {
            state.driver.on_lease_lost(&group, token);
        }

        state.gates.publish(state.driver.table(), self.session.name());
        let polled = state.driver.poll(now, &self.writes);
        // A command may reopen a gate whose lease has lapsed since the last look.
        state.gates.count_changes(&state.driver);
        for group in state.driver.stepped() {
            self.update_readiness(state, group.name, group.row, Some(group.machine));
        }
        if *lock(&self.session.context.unwritable_groups) != *state.driver.unwritable_groups() {
            lock(&self.session.context.unwritable_groups)
                .clone_from(state.driver.unwritable_groups());
        }
        // If this node has changed the table itself, read it without waiting for a notification.
        if let Some(rev) = state.driver.take_wanted_rev() {
            state.refresh.wanted_rev = state.refresh.wanted_rev.max(rev);
            self.wake.raise();
        }
        // Publish the acknowledgement sets before any command runs. A command may read the
        // primary's log position, and every write beyond that position must wait for the new set.
        let completed = self.writes.update(&mut state.gates, &state.driver);
        drop(guard);
        if (!completed.is_empty() || !closed.is_empty())
            && let Err(error) = self.pool.submit(Box::new(|| drop((completed, closed))))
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
        driver.set_renewal_latency(self.session.state.latency());
        driver.set_clock_slow(!self.session.state.clock_trusted());
        if context.has_restored_hosts.swap(false, SeqCst) {
            driver.restart_hosts(|| new_replica_id(&self.session));
            state.exits.disown();
        }
        driver.set_draining(context.draining.load(SeqCst));
        let row = driver.table().nodes.get(self.session.name());
        *lock(&context.shard_node_state) = row.map(|row| row.state);
        if let Some(row) = row
            && state.checked_rev.replace(driver.table().rev) != Some(driver.table().rev)
        {
            self.log_missing_permissions(row, driver.table());
        }
        let registered = row.map(|row| row.spec.process);
        let predecessor = registered.filter(|other| other.id != self.process);
        state.exits.update(driver, predecessor, self.now());
        let rejection = driver.registration_rejection();
        if state.logged_rejection != rejection
            && let Some(reason) = rejection
        {
            let error = super::admin::errors::rejection_error(reason, None, driver.table());
            tracing::error!(node = self.session.name(), %error, "cannot register the node");
        }
        state.logged_rejection = rejection;
    }

    /// Logs the first group on which this server lacks `serve`. No request fails if the server is
    /// merely passed over as a spare.
    fn log_missing_permissions(&self, row: &NodeRow, table: &ReplicationTable) {
        let Some(permissions) = &row.permissions else { return };
        let client = (row.client == Some(ClientKind::Certified)).then_some(row.name.as_str());
        let joined = table.groups_of(&row.name).map(|group| group.name.as_str());
        let group = row.spec.hosted_groups().chain(joined).find(|group| !row.may_receive(group));
        if group.is_some() || permissions.serve.is_empty() {
            self.session.context.log_denial(&missing_serve(client, group));
        }
    }

    /// Transfers the primary roles of `hosts` and clears their registration. Stops waiting after
    /// `timeout`.
    pub(super) fn hand_over_and_deregister(&self, hosts: &[Arc<OpenHost>], timeout: Duration) {
        if !self.started.load(SeqCst) || timeout.is_zero() {
            return;
        }

        for host in hosts {
            let mut state = lock(&self.state);
            if state.drives(host) {
                state.driver.close(host.group(), self.now(), timeout);
            } else {
                host.is_started.store(false, SeqCst);
            }
        }
        self.wake.raise();
        let context = &self.session.context;
        let has_left = || {
            let state = lock(&self.state);
            hosts.iter().all(|host| !state.drives(host) || state.driver.is_closed(host.group()))
        };
        context.wait_for_cluster(&Deadline::after(timeout), || {
            self.check_open().is_err() || has_left()
        });
        if !has_left() {
            tracing::warn!(
                node = self.session.name(),
                "cannot leave the replica groups gracefully"
            );
        }
    }

    /// Shuts down the gate of a replica host, and completes its waiting writes as `Uncertain`.
    ///
    /// # Errors
    /// As [`ReplicationCore::shutdown`].
    pub(super) fn close_replica(&self, host: &OpenHost) -> Result<()> {
        let Some(group) = host.group() else { return Ok(()) };
        host.gate.iter().for_each(close_gate);
        let finished = check_writes_finished(host.gate.iter());
        let mut state = lock(&self.state);
        let mut unsecured = state.driver.unsecured_groups(&self.writes);
        unsecured.retain(|name| name == group && state.drives(host));
        state.replica_hosts.remove(group);
        state.has_closed_host = true;
        let completed = self.writes.close_group(group);
        drop(state);
        drop(completed);
        self.wake.raise();
        check_secured(&unsecured).and(finished)
    }

    /// Shuts down the gates, completes the waiting writes as `Uncertain` and stops the worker pool.
    ///
    /// # Errors
    /// [`Status::Timeout`] if an election could lose writes that this node has acknowledged, or if
    /// writes were still in flight.
    pub(super) fn shutdown(&self) -> Result<()> {
        if let Some(links) = &self.links {
            links.serve(None);
        }
        for host in self.hosts() {
            host.close();
            host.gate.iter().for_each(close_gate);
        }
        let gates: Vec<Gate> = lock(&self.state).gates.iter().cloned().collect();
        gates.iter().for_each(close_gate);
        let finished = check_writes_finished(gates.iter());
        let state = lock(&self.state);
        let unsecured = state.driver.unsecured_groups(&self.writes);
        let is_registered = state.driver.is_registered();
        drop(state);
        if is_registered {
            // An election would wait for a host whose node keeps renewing its session.
            self.engine().submit_op(
                self.session.id(),
                ReplicationOp::Leave(self.process),
                Box::new(drop),
            );
        }
        drop(self.writes.close());
        self.balance.close(&self.session);
        self.pool.stop();
        self.round_done.notify_all();
        // Nothing would report the end of an evacuation any more.
        *lock(&self.session.context.shard_node_state) = None;
        check_secured(&unsecured).and(finished)
    }
}

fn close_gate(gate: &Gate) {
    if let Err(error) = gate.close() {
        tracing::debug!(gate = gate.name(), %error, "cannot close a group's gate");
    }
}

/// Fails if closing these gates has cut off writes.
fn check_writes_finished<'a>(gates: impl Iterator<Item = &'a Gate>) -> Result<()> {
    // A write that is being rejected briefly counts as in flight.
    let deadline = Deadline::after(Duration::from_millis(50));
    let busy = gates.filter(|gate| !gate.cell().wait_idle(|| deadline.remaining().is_zero()));
    let groups = Vec::from_iter(busy.filter_map(|gate| group_of_gate(gate.name())));
    if groups.is_empty() {
        return Ok(());
    }
    let message = format!(
        "timed out waiting for the writes in flight of group {}: their verdict is UNCERTAIN; \
         evacuate or drain the server before closing it",
        groups.join(", ")
    );
    Err(Error::new(Status::Timeout, message))
}

fn check_secured(unsecured: &[String]) -> Result<()> {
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

/// Extracts the replication table's result from a ledger response.
pub(super) fn outcome(result: Result<Outcome>) -> Result<ReplicationOutcome> {
    match result? {
        Outcome::Component(ComponentOutcome::Replication(outcome)) => Ok(outcome),
        other => Err(unexpected(other)),
    }
}
