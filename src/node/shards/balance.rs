//! Runs the rebalancer on a node. `shards::balance` describes the algorithm.
//!
//! Every node publishes its load as the metadata of a lock that it holds. The nodes also compete
//! for the rebalancer lock, whose holder reads the loads, plans, and proposes the resulting
//! commands. Each command carries the lock's token and the table revision that the plan was based
//! on. The ledger therefore rejects commands from a deposed rebalancer, and commands whose rows
//! have changed since.
//!
//! The work runs as tasks on the shard worker pool, because calls to the host and the ledger may
//! block.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use super::core::ShardsCore;
use crate::base::sync::lock;
use crate::base::{Key, Result, SessionId, Status, Token};
use crate::engine::LedgerReader;
use crate::ledger::routes::{
    self, MoveKind, MoveRecord, RouteOp, RouteOrder, RouteOutcome, RouteSettings, RouteTable,
    ShardRun,
};
use crate::ledger::{GranterLock, Outcome};
use crate::node::elected::{ElectedPlanner, PlannerElection, Proposal};
use crate::node::options::LockOptions;
use crate::node::session::Session;
use crate::node::wake::WakeSignal;
use crate::shards::{BalancePlan, Balancer, GroupLeader, LoadReport};

/// Debounce delay between a topology change and the next plan. Also the interval at which the other
/// nodes try to become the rebalancer.
const SOON_US: u64 = 2_000_000;
/// Minimum delay between the end of a task and the next plan.
const PAUSE_US: u64 = 200_000;
/// Page size for reading load reports.
const REPORTS: usize = 1_000;

/// Snapshot of the routing state, as input for a plan.
pub(super) struct ShardsSnapshot {
    pub(super) table: RouteTable,
    pub(super) leaders: BTreeMap<String, GroupLeader>,
    /// Local estimate of the ledger clock.
    pub(super) clock_ms: u64,
}

/// A node's load reporting and rebalancer election.
pub(super) struct BalanceDuty {
    election: Mutex<PlannerElection<ElectedBalancer>>,
    times: Mutex<BalanceTimes>,
    /// Token of this node's load lock, and the last report published in it.
    report: Mutex<Option<(Token, Vec<u8>)>>,
}

/// Schedule of tasks, on the node's monotonic clock.
#[derive(Default)]
struct BalanceTimes {
    is_running: bool,
    is_closed: bool,
    /// True if this node was the rebalancer in its last task.
    is_elected: bool,
    /// Time of the next plan or election attempt.
    plan_us: u64,
    /// Time of the next load report.
    report_us: u64,
    planned: PlannedState,
}

/// State of the table when the last plan was made.
#[derive(Default)]
struct PlannedState {
    settings: RouteSettings,
    rev: u64,
    /// True if replicas needed replacing.
    mends: bool,
}

impl PlannedState {
    /// Returns whether a new plan is needed before the regular interval: the settings or a node
    /// changed, a group was created, or a replica migration finished while repairs were pending.
    fn is_outdated(&self, table: &RouteTable) -> bool {
        let has_ended = |ended: &MoveRecord| {
            ended.row.rev > self.rev && matches!(ended.row.kind, MoveKind::Member { .. })
        };
        table.rev != self.rev
            && (table.settings != self.settings
                || table.nodes.values().any(|node| node.rev > self.rev)
                || self.mends && table.history.iter().any(has_ended))
    }
}

/// Guard for one task. Dropping it allows the next task, whether or not this one ran.
pub(super) struct BalanceTurn(Arc<ShardsCore>);

impl Drop for BalanceTurn {
    fn drop(&mut self) {
        let duty = &self.0.balance;
        let is_closed = {
            let mut times = lock(&duty.times);
            times.is_running = false;
            // Back off, so that a failed plan is not retried immediately.
            times.plan_us = times.plan_us.max(self.0.now_us() + PAUSE_US);
            times.is_closed
        };
        if is_closed {
            duty.resign(&self.0.session);
        }
    }
}

impl BalanceTurn {
    pub(super) fn run(self) {
        let core = self.0.clone();
        let worked = catch_unwind(AssertUnwindSafe(|| core.balance.work(&core)));
        if worked.is_err() {
            tracing::error!(node = core.session.name(), "the rebalancer panicked");
        }
        drop(self);
        core.wake.raise();
    }
}

impl BalanceDuty {
    pub(super) fn new(session: &Session, wake: &Arc<WakeSignal>) -> BalanceDuty {
        let election = PlannerElection::new(session.clone(), wake.clone(), false);
        BalanceDuty {
            election: Mutex::new(election),
            times: Mutex::default(),
            report: Mutex::default(),
        }
    }

    /// Returns a task if one is due, and the time at which to call again, in microseconds.
    pub(super) fn turn(
        core: &Arc<ShardsCore>,
        table: &RouteTable,
        now_us: u64,
    ) -> (Option<BalanceTurn>, u64) {
        let mut times = lock(&core.balance.times);
        if times.is_running || times.is_closed {
            return (None, u64::MAX);
        }
        if times.is_elected && times.plan_us > now_us + SOON_US && times.planned.is_outdated(table)
        {
            times.plan_us = now_us + SOON_US;
        }
        let next_us = times.plan_us.min(times.report_us);
        if next_us > now_us {
            return (None, next_us);
        }
        times.is_running = true;
        (Some(BalanceTurn(core.clone())), u64::MAX)
    }

    /// Releases the rebalancer and load locks, now or when the running task finishes.
    pub(super) fn close(&self, session: &Session) {
        let is_running = {
            let mut times = lock(&self.times);
            times.is_closed = true;
            times.is_running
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
    fn work(&self, core: &ShardsCore) {
        let round_us = core.options.balance_ms.saturating_mul(1_000);
        let now_us = core.now_us();
        let (reports, plans) = {
            let mut times = lock(&self.times);
            let reports = times.report_us <= now_us;
            if reports {
                times.report_us = now_us + round_us;
            }
            (reports, times.plan_us <= now_us)
        };
        if reports && let Err(error) = self.report(core) {
            tracing::debug!(node = core.session.name(), %error, "cannot publish the load report");
        }
        if !plans {
            return;
        }
        let mut election = lock(&self.election);
        let is_elected = election.elect(now_us * 1_000).is_some();
        if is_elected {
            election.run(core);
        }
        let mut times = lock(&self.times);
        times.is_elected = is_elected;
        if !is_elected {
            times.plan_us = core.now_us() + SOON_US.min(round_us);
        }
    }

    /// Publishes this node's load for the rebalancer.
    fn report(&self, core: &ShardsCore) -> Result<()> {
        let Some(load) = core.host().map_or(Ok(None), |host| host.load())? else { return Ok(()) };
        let (session, key) = (&core.session, report_key(&core.session)?);
        let (led, followed) = core.look(|state| {
            let view = state.view();
            let leads = |group: &str| {
                view.leaders.get(group).is_some_and(|leader| leader.node == session.name())
            };
            let (mut led, mut followed): (Vec<ShardRun>, Vec<ShardRun>) = Default::default();
            for (run, owner) in view.table.runs(0) {
                match view.table.groups.get(&owner) {
                    Some(group) if leads(&group.name) => led.push(run),
                    Some(group) if group.member(session.name()).is_some() => followed.push(run),
                    _ => {}
                }
            }
            (led, followed)
        })?;
        let bytes = LoadReport::new(&load, &led, &followed).encode()?;
        let mut report = lock(&self.report);
        let token = match &*report {
            Some((token, known)) if session.believes(*token) => {
                if *known != bytes {
                    session.annotate(key.as_bytes(), *token, &bytes)?;
                }
                *token
            }
            _ => {
                let (tell, told) = mpsc::sync_channel(1);
                let metadata = bytes.clone();
                let options = LockOptions { metadata, ..LockOptions::default() };
                let done = Box::new(move |answer| _ = tell.send(answer));
                session.ask(vec![key], &options, Some(Duration::ZERO), done)?;
                told.recv().unwrap_or_else(|_| Err(Status::Closed.into()))?
            }
        };
        *report = Some((token, bytes));
        Ok(())
    }

    /// Returns a copy of the rebalancer, or a fresh one without load history if this node is not
    /// elected.
    fn balancer(&self, core: &ShardsCore) -> Balancer {
        let election = lock(&self.election);
        let elected = election.planner().and_then(|planner| planner.balancer.clone());
        elected.unwrap_or_else(|| Balancer::new(core.options.clone()))
    }
}

fn report_key(session: &Session) -> Result<Key> {
    Key::new(&[routes::LOADS, session.name().as_bytes()].concat())
}

/// Reads all nodes' load reports.
fn read_loads(core: &ShardsCore) -> Result<BTreeMap<String, LoadReport>> {
    let (mut loads, mut after) = (BTreeMap::new(), None);
    loop {
        let found = core.engine().locks(routes::LOADS, after.as_ref(), REPORTS)?;
        let Some(last) = found.last() else { return Ok(loads) };
        after = Some(last.key.clone());
        for holder in found.into_iter().filter_map(|lock| lock.holders.into_iter().next()) {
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
}

impl Proposal for RouteOp {
    type Answer = RouteOutcome;
    const NAMES_SESSION: bool = true;

    fn answer(outcome: Outcome) -> Result<RouteOutcome> {
        super::core::outcome(Ok(outcome))
    }
}

impl ElectedPlanner for ElectedBalancer {
    const KEY: &'static [u8] = routes::BALANCER;
    type Op = RouteOp;
    type Owner = ShardsCore;

    fn new(_: u64, token: Token) -> ElectedBalancer {
        ElectedBalancer { token, balancer: None }
    }

    fn plan(&mut self, core: &ShardsCore) -> Result<(Vec<RouteOp>, Option<u64>)> {
        let now_us = core.now_us();
        if lock(&core.balance.times).plan_us > now_us {
            return Ok((Vec::new(), None));
        }
        let (loads, state) = (read_loads(core)?, core.snapshot()?);
        let balancer = self.balancer.get_or_insert_with(|| Balancer::new(core.options.clone()));
        let plan = balancer.plan(&state.table, &state.leaders, &loads, state.clock_ms);
        if !plan.orders.is_empty() || !plan.notes.is_empty() {
            let (orders, notes) = (plan.orders.len(), plan.notes.join("; "));
            tracing::info!(node = core.session.name(), orders, notes, "rebalancing plan");
        }
        let mut times = lock(&core.balance.times);
        times.plan_us = now_us + core.options.balance_ms.saturating_mul(1_000);
        let RouteTable { settings, rev, .. } = state.table;
        times.planned = PlannedState { settings, rev, mends: plan.mends };
        let office = GranterLock { key: Key::new(routes::BALANCER)?, term: self.token };
        let propose = |order| RouteOp::Rebalance { office: office.clone(), order, expected: rev };
        Ok((plan.orders.into_iter().map(propose).collect(), None))
    }

    fn take_answers(
        &mut self,
        _core: &ShardsCore,
        ops: &[RouteOp],
        answers: Vec<Result<RouteOutcome>>,
        _took_ms: u64,
    ) -> Vec<RouteOp> {
        ops.iter().zip(answers).for_each(|(op, answer)| log_refusal(op, &answer));
        Vec::new()
    }
}

/// Logs a command that failed or was rejected. It is not retried: the next plan reconsiders it.
fn log_refusal(op: &RouteOp, answer: &Result<RouteOutcome>) {
    match answer {
        Ok(RouteOutcome::Done { .. } | RouteOutcome::Moving { .. }) => {}
        Ok(RouteOutcome::Refused(why)) => tracing::info!(?op, ?why, "a rebalancer command failed"),
        Err(error) => tracing::info!(?op, %error, "a rebalancer command failed"),
    }
}

impl ShardsCore {
    /// Returns the plan that the rebalancer would make now, or after `command` if one is given, and
    /// the table revision that the plan is based on.
    ///
    /// # Errors
    /// The inner error is the reason for rejecting `command`. The outer error is one of the common
    /// errors.
    pub(super) fn dry_run(
        &self,
        order: Option<&RouteOrder>,
    ) -> Result<std::result::Result<(BalancePlan, u64), routes::RouteObjection>> {
        let (loads, mut state) = (read_loads(self)?, self.snapshot()?);
        let rev = state.table.rev;
        if let Some(order) = order {
            let has_leader = match order {
                RouteOrder::Move { to, .. } => state.leaders.contains_key(to),
                _ => true,
            };
            match state.table.after(order, has_leader, state.clock_ms) {
                Ok(table) => state.table = table,
                Err(why) => return Ok(Err(why)),
            }
        }
        let mut balancer = self.balance.balancer(self);
        Ok(Ok((balancer.plan(&state.table, &state.leaders, &loads, state.clock_ms), rev)))
    }

    /// Runs the rebalancer once, even if automatic balancing is disabled.
    ///
    /// # Errors
    /// The common errors.
    pub(super) fn balance_now(&self) -> Result<()> {
        let Ok((plan, rev)) = self.dry_run(Some(&RouteOrder::Balance(true)))? else {
            return Ok(());
        };
        for order in plan.orders {
            let op = RouteOp::Order { order, expected: Some(rev) };
            let answer = self.execute(SessionId(0), op.clone());
            log_refusal(&op, &answer);
            answer?;
        }
        Ok(())
    }
}
