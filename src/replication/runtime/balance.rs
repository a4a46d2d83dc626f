//! Runs the rebalancer on a node. `replication::shard::balance` describes the algorithm.
//!
//! Every node publishes its load as the metadata of a lock that it holds. The nodes also compete
//! for the rebalancer lock. Its holder reads the loads, makes a plan, and submits the plan's
//! commands to the ledger. Each command carries the token of the rebalancer lock, and the revision
//! of the replication table that the plan was based on. The ledger can therefore reject a command
//! if its sender has lost the lock, or if the affected table rows have changed since that revision.
//! With an ACL, each set of groups has its own lock; see `ledger::replication::permissions`.
//!
//! The work runs as tasks on the shard worker pool, because calls to the ledger may block.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use super::admin::submit;
use super::core::ReplicationCore;
use super::snapshot::LastTable;
use crate::base::interrupt::{receive, uninterruptible};
use crate::base::sync::lock;
use crate::base::{Key, LedgerTime, LocalTime, Result, Token};
use crate::engine::LedgerReader;
use crate::ledger::replication::{
    FinishedMigration, GroupSet, MigrationKind, ReplicationOp, ReplicationOutcome,
    ReplicationTable, ShardRange, TableSettings,
};
use crate::ledger::{Outcome, RequiredLock, replication};
use crate::node::options::LockOptions;
use crate::node::planner_election::{ElectedPlanner, PlannerElection, Proposal};
use crate::node::session::Session;
use crate::node::wake::WakeSignal;
use crate::replication::{BalancePlan, Balancer, GroupPrimary, LoadReport, NodeLoad};

/// Debounce delay: the next plan is made this long after a change to the nodes, groups or settings.
/// The other nodes also try to become the rebalancer at this interval.
const DEBOUNCE: Duration = Duration::from_secs(2);
/// Minimum delay between the end of a task and the next plan.
const MIN_PLAN_INTERVAL: Duration = Duration::from_millis(200);
/// Page size for reading load reports.
const REPORT_PAGE_SIZE: usize = 1_000;

/// Snapshot of the routing state, as input for a plan.
pub(super) struct BalanceInput {
    pub(super) table: ReplicationTable,
    pub(super) primaries: BTreeMap<String, GroupPrimary>,
    /// Local estimate of the ledger clock.
    pub(super) clock: LedgerTime,
}

/// Publishes a node's load, and campaigns for the rebalancer lock.
pub(super) struct BalanceRunner {
    election: Mutex<PlannerElection<ElectedBalancer>>,
    schedule: Mutex<BalanceSchedule>,
    /// Token of the lock whose metadata holds this node's load report, and the last published
    /// report.
    report: Mutex<Option<(Token, Vec<u8>)>>,
    /// The host's last load measurement. `None` once the measurement has been published.
    load: Mutex<Option<NodeLoad>>,
}

/// When the next plan is due, on the node's monotonic clock.
#[derive(Default)]
struct BalanceSchedule {
    is_running: bool,
    is_closed: bool,
    /// True if this node was the rebalancer in its last task.
    is_elected: bool,
    /// Time of the next plan or election attempt.
    next_plan: LocalTime,
    planned: PlannedState,
}

/// State of the table when the last plan was made.
#[derive(Default)]
struct PlannedState {
    settings: TableSettings,
    rev: u64,
    /// True if replicas needed replacing.
    has_repairs: bool,
}

impl PlannedState {
    /// Returns whether a new plan is needed before the regular interval. That is the case if the
    /// settings or a node changed, a group was created, or a replica migration finished while other
    /// replicas needed replacing.
    fn is_outdated(&self, table: &ReplicationTable) -> bool {
        let is_finished_since = |finished: &FinishedMigration| {
            finished.row.rev > self.rev
                && matches!(finished.row.kind, MigrationKind::Replica { .. })
        };
        table.rev != self.rev
            && (table.settings != self.settings
                || table.nodes.values().any(|node| node.rev > self.rev)
                || self.has_repairs && table.history.iter().any(is_finished_since))
    }
}

/// Guard that allows only one task at a time. Dropping the guard allows the next task to start,
/// even if the guarded task never ran.
pub(super) struct BalanceTask(Arc<ReplicationCore>);

impl Drop for BalanceTask {
    fn drop(&mut self) {
        let runner = &self.0.balance;
        let is_closed = {
            let mut schedule = lock(&runner.schedule);
            schedule.is_running = false;
            // Back off, so that a failed plan is not retried immediately.
            schedule.next_plan = schedule.next_plan.max(self.0.now() + MIN_PLAN_INTERVAL);
            schedule.is_closed
        };
        if is_closed {
            runner.resign(&self.0.session);
        }
    }
}

impl BalanceTask {
    pub(super) fn run(self) {
        let core = self.0.clone();
        let result = catch_unwind(AssertUnwindSafe(|| core.balance.run_due(&core)));
        if result.is_err() {
            tracing::error!(node = core.session.name(), "the rebalancer panicked");
        }
        drop(self);
        core.wake.raise();
    }
}

impl BalanceRunner {
    pub(super) fn new(session: &Session, wake: &Arc<WakeSignal>) -> BalanceRunner {
        let election = PlannerElection::new(session.clone(), wake.clone(), false);
        BalanceRunner {
            election: Mutex::new(election),
            schedule: Mutex::default(),
            report: Mutex::default(),
            load: Mutex::default(),
        }
    }

    /// Queues a load measurement for the next task to publish.
    pub(super) fn set_load(&self, load: Option<NodeLoad>) {
        *lock(&self.load) = load;
    }

    /// Returns a task if one is due, and the monotonic time at which to call again.
    pub(super) fn next_task(
        core: &Arc<ReplicationCore>,
        table: &ReplicationTable,
        now: LocalTime,
    ) -> (Option<BalanceTask>, Option<LocalTime>) {
        let mut schedule = lock(&core.balance.schedule);
        if schedule.is_running || schedule.is_closed {
            return (None, None);
        }
        if schedule.is_elected
            && schedule.next_plan > now + DEBOUNCE
            && schedule.planned.is_outdated(table)
        {
            schedule.next_plan = now + DEBOUNCE;
        }
        if schedule.next_plan > now && lock(&core.balance.load).is_none() {
            return (None, Some(schedule.next_plan));
        }
        schedule.is_running = true;
        (Some(BalanceTask(core.clone())), None)
    }

    /// Releases the rebalancer and load locks, now or when the running task finishes.
    pub(super) fn close(&self, session: &Session) {
        let is_running = {
            let mut schedule = lock(&self.schedule);
            schedule.is_closed = true;
            schedule.is_running
        };
        if !is_running {
            self.resign(session);
        }
    }

    fn resign(&self, session: &Session) {
        lock(&self.election).resign();
        if let (Some((token, _)), Ok(key)) = (lock(&self.report).take(), report_key(session)) {
            session.release_later(key.as_bytes(), token);
        }
    }

    /// Reports the load and runs the rebalancer, each only if due.
    fn run_due(&self, core: &ReplicationCore) {
        let round = core.options.balance_interval;
        let now = core.now();
        let plan_due = lock(&self.schedule).next_plan <= now;
        if let Err(error) = self.report(core) {
            core.session.context.log_denial(&error);
            tracing::debug!(node = core.session.name(), %error, "cannot publish the load report");
        }
        if !plan_due {
            return;
        }
        let assignment = assignment(lock(&core.state).driver.table(), core.session.name());
        let mut election = lock(&self.election);
        let is_elected = if let Some((key, _)) = assignment {
            election.set_key(key);
            election.elect(now.0.as_nanos() as u64).is_some()
        } else {
            election.resign();
            false
        };
        if is_elected {
            election.run(core);
        }
        let mut schedule = lock(&self.schedule);
        schedule.is_elected = is_elected;
        if !is_elected {
            schedule.next_plan = core.now() + DEBOUNCE.min(round);
        }
    }

    /// Publishes this node's load for the rebalancer.
    fn report(&self, core: &ReplicationCore) -> Result<()> {
        let Some(load) = lock(&self.load).take() else { return Ok(()) };
        let session = &core.session;
        let key = report_key(&core.session)?;
        let (primary_shards, replica_shards) = core.with_state(|state| {
            let view = state.view();
            let is_primary = |group: &str| {
                view.primaries.get(group).is_some_and(|primary| primary.node == session.name())
            };
            let mut primary_shards: Vec<ShardRange> = Vec::new();
            let mut replica_shards: Vec<ShardRange> = Vec::new();
            for (range, owner) in view.table.ranges(0) {
                match owner.and_then(|owner| view.table.groups.get(&owner)) {
                    Some(group) if is_primary(&group.name) => primary_shards.push(range),
                    Some(group) if group.replica(session.name()).is_some() => {
                        replica_shards.push(range)
                    }
                    _ => {}
                }
            }
            (primary_shards, replica_shards)
        })?;
        let bytes = LoadReport::new(&load, &primary_shards, &replica_shards).encode()?;
        let mut report = lock(&self.report);
        let token = match &*report {
            Some((token, published)) if session.is_held_locally(*token) => {
                if *published != bytes {
                    session.annotate(key.as_bytes(), *token, &bytes)?;
                }
                *token
            }
            _ => {
                let (sender, receiver) = mpsc::sync_channel(1);
                let metadata = bytes.clone();
                let options = LockOptions { metadata, ..LockOptions::default() };
                let done = Box::new(move |response| _ = sender.send(response));
                session.request_locks(vec![key], &options, Some(Duration::ZERO), done)?;
                uninterruptible(|| receive(&receiver))??
            }
        };
        *report = Some((token, bytes));
        Ok(())
    }

    /// Returns a copy of the rebalancer's state. If this node is not the rebalancer, returns a new
    /// state that has no load history.
    fn balancer(&self, core: &ReplicationCore) -> Balancer {
        let election = lock(&self.election);
        let elected = election.planner().and_then(|planner| planner.balancer.clone());
        elected.unwrap_or_else(|| Balancer::new(core.options.clone()))
    }
}

/// Returns the rebalancer lock for which a server may campaign, and the groups that it covers.
fn assignment(table: &ReplicationTable, node: &str) -> Option<(Vec<u8>, GroupSet)> {
    match &table.nodes.get(node)?.permissions {
        Some(permissions) => Some((permissions.balancer_key()?, permissions.serve.clone())),
        None => Some((replication::BALANCER_KEY.to_vec(), GroupSet::all())),
    }
}

fn report_key(session: &Session) -> Result<Key> {
    Key::new(&[replication::LOAD_LOCK_PREFIX, session.name().as_bytes()].concat())
}

/// Reads all nodes' load reports.
fn read_loads(core: &ReplicationCore) -> Result<BTreeMap<String, LoadReport>> {
    let mut loads = BTreeMap::new();
    let mut after = None;
    loop {
        let locks =
            core.engine().locks(replication::LOAD_LOCK_PREFIX, after.as_ref(), REPORT_PAGE_SIZE)?;
        let Some(last) = locks.last() else { return Ok(loads) };
        after = Some(last.key.clone());
        for holder in locks.into_iter().filter_map(|lock| lock.holders.into_iter().next()) {
            match LoadReport::decode(&holder.metadata) {
                Ok(report) => drop(loads.insert(holder.name, report)),
                Err(error) => {
                    tracing::debug!(node = holder.name, %error, "cannot decode a load report");
                }
            }
        }
    }
}

/// State of the elected rebalancer.
struct ElectedBalancer {
    /// Token of the rebalancer lock.
    token: Token,
    /// Created by the first plan.
    balancer: Option<Balancer>,
    /// The whole table, if the driver has only a part of it.
    table: LastTable,
    /// Time of the next plan if nothing changes.
    next_regular_plan: LocalTime,
}

impl ElectedBalancer {
    /// Returns the input of a plan, if one is needed. A node that watches only its own groups polls
    /// the rest of the table.
    fn input(&self, core: &ReplicationCore, now: LocalTime) -> Result<Option<BalanceInput>> {
        if !core.is_scoped {
            return core.snapshot().map(Some);
        }
        let (table, clock) = self.table.refresh(core.engine())?;
        let mut schedule = lock(&core.balance.schedule);
        schedule.next_plan = now + DEBOUNCE;
        if now < self.next_regular_plan && !schedule.planned.is_outdated(&table) {
            return Ok(None);
        }
        drop(schedule);
        Ok(Some(BalanceInput {
            primaries: GroupPrimary::all(&table),
            table: ReplicationTable::clone(&table),
            clock,
        }))
    }
}

impl Proposal for ReplicationOp {
    type Response = ReplicationOutcome;
    const NEEDS_SESSION: bool = true;

    fn parse_response(outcome: Outcome) -> Result<ReplicationOutcome> {
        super::core::outcome(Ok(outcome))
    }
}

impl ElectedPlanner for ElectedBalancer {
    const KEY: &'static [u8] = replication::BALANCER_KEY;
    type Op = ReplicationOp;
    type Owner = ReplicationCore;

    fn new(_: u64, token: Token) -> ElectedBalancer {
        ElectedBalancer {
            token,
            balancer: None,
            table: LastTable::default(),
            next_regular_plan: LocalTime::default(),
        }
    }

    fn plan(&mut self, core: &ReplicationCore) -> Result<(Vec<ReplicationOp>, Option<u64>)> {
        let now = core.now();
        if lock(&core.balance.schedule).next_plan > now {
            return Ok((Vec::new(), None));
        }
        let Some(state) = self.input(core, now)? else { return Ok((Vec::new(), None)) };
        let Some((key, groups)) = assignment(&state.table, core.session.name()) else {
            return Ok((Vec::new(), None));
        };
        let loads = read_loads(core)?;
        let balancer = self.balancer.get_or_insert_with(|| Balancer::new(core.options.clone()));
        let plan = balancer.plan_for(&groups, &state.table, &state.primaries, &loads, state.clock);
        if !plan.commands.is_empty() || !plan.notes.is_empty() {
            let commands = plan.commands.len();
            let notes = plan.notes.join("; ");
            tracing::info!(node = core.session.name(), commands, notes, "rebalancing plan");
        }
        let mut schedule = lock(&core.balance.schedule);
        self.next_regular_plan = now + core.options.balance_interval;
        if !core.is_scoped {
            schedule.next_plan = self.next_regular_plan;
        }
        let ReplicationTable { settings, rev, .. } = state.table;
        schedule.planned = PlannedState { settings, rev, has_repairs: plan.has_repairs };
        let rebalancer_lock = RequiredLock { key: Key::new(&key)?, token: self.token };
        let propose = |command| ReplicationOp::Rebalance {
            lock: rebalancer_lock.clone(),
            command,
            expected: rev,
        };
        Ok((plan.commands.into_iter().map(propose).collect(), None))
    }

    fn handle_responses(
        &mut self,
        _core: &ReplicationCore,
        ops: &[ReplicationOp],
        responses: Vec<Result<ReplicationOutcome>>,
        _latency: u64,
    ) -> Vec<ReplicationOp> {
        ops.iter().zip(responses).for_each(|(op, response)| log_rejection(op, &response));
        Vec::new()
    }
}

/// Logs a command that failed or was rejected. The command is not retried here, because the next
/// plan proposes it again if it is still needed.
fn log_rejection(op: &impl std::fmt::Debug, response: &Result<ReplicationOutcome>) {
    match response {
        Ok(ReplicationOutcome::Done { .. } | ReplicationOutcome::Migrating { .. }) => {}
        Ok(ReplicationOutcome::Rejected(reason)) => {
            tracing::info!(?op, ?reason, "a rebalancer command failed")
        }
        Err(error) => tracing::info!(?op, %error, "a rebalancer command failed"),
    }
}

impl ReplicationCore {
    /// Returns the plan that the rebalancer would make in `state`.
    pub(super) fn plan(&self, state: &BalanceInput) -> Result<BalancePlan> {
        let loads = read_loads(self)?;
        Ok(self.balance.balancer(self).plan(&state.table, &state.primaries, &loads, state.clock))
    }

    /// Runs the rebalancer once, even if automatic balancing is disabled.
    ///
    /// # Errors
    /// The common errors.
    pub(super) fn balance_now(&self) -> Result<()> {
        let mut state = self.snapshot()?;
        state.table.settings.balance = true;
        for command in self.plan(&state)?.commands {
            let response = submit(&self.session, &command, Some(state.table.rev), false);
            // Without automatic balancing, nothing will retry the command.
            if let ReplicationOutcome::Rejected(reason) = response? {
                tracing::warn!(?command, ?reason, "a rebalancer command failed");
            }
        }
        Ok(())
    }
}
