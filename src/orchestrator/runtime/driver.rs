//! The *driver* starts scheduled runs for the whole cluster. It is active on one node at a time:
//! the node that holds the driver lock.
//!
//! The driver's planner finds the ticks that are due and chooses a node for each run. The driver
//! submits each decision as a proposal, which the ledger may reject.
//!
//! The driver works in *rounds*. Each round refreshes the planner's copy of the schedules, proposes
//! the starts that are due, and handles the responses that have arrived. Nothing in this module
//! blocks.

use std::collections::BTreeMap;

use super::reads::{QueryProgress, WatchedQuery};
use super::{LedgerFollower, OrchestratorCore};
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Result, Token};
use crate::ledger::schedules::{
    ChangeCursor, DRIVER_KEY, OrchOp, OrchOutcome, OrchQuery, OrchQueryResult, schedules_watch_key,
};
use crate::ledger::{ComponentOutcome, Outcome, queries};
use crate::node::convert::unexpected;
use crate::node::planner_election::{ElectedPlanner, LOCK_POLL_INTERVAL_NS, Proposal};
use crate::orchestrator::planner::Planner;

/// If cluster time (the median of the members' wall clocks) steps back by more than this many ms,
/// the driver resets the planner. After a smaller step, the driver waits for the time to catch up.
const MAX_BACKWARD_STEP_MS: i64 = 1_000;

pub(super) struct ScheduleDriver {
    planner: Planner,
    /// Reads the changes for `planner`, and is replaced with it. `None` before the first read.
    changes: Option<WatchedQuery>,
    /// The cursor of the first page that has been read since the last plan.
    first_page: Option<ChangeCursor>,
    /// Latest time for which the driver has planned, in Unix ms.
    planned_ms: i64,
}

impl ScheduleDriver {
    /// Returns the number of runs that cannot start yet, grouped by the resource that they are
    /// waiting for, such as a free worker node.
    pub(super) fn waiting(&self) -> BTreeMap<String, usize> {
        self.planner.waiting()
    }

    fn begin_round(&mut self, core: &OrchestratorCore) {
        let wall_ms = core.cluster_time_ms();
        if wall_ms < self.planned_ms.saturating_sub(MAX_BACKWARD_STEP_MS) {
            // Time stepped back. The old planner's timers are now in the future, so that planner
            // would stay idle until cluster time reached the timers again.
            (self.planner, self.changes) = (Planner::new(), None);
        }
        self.planned_ms = wall_ms;
    }
}

impl Proposal for OrchOp {
    type Response = OrchOutcome;

    fn parse_response(outcome: Outcome) -> Result<OrchOutcome> {
        match outcome {
            Outcome::Component(ComponentOutcome::Schedules(response)) => Ok(response),
            other => Err(unexpected(other)),
        }
    }
}

impl ElectedPlanner for ScheduleDriver {
    const KEY: &'static [u8] = DRIVER_KEY;
    type Op = OrchOp;
    type Owner = OrchestratorCore;

    fn new(_: u64, _: Token) -> ScheduleDriver {
        ScheduleDriver { planner: Planner::new(), changes: None, first_page: None, planned_ms: 0 }
    }

    fn plan(&mut self, core: &OrchestratorCore) -> Result<(Vec<OrchOp>, Option<u64>)> {
        let changes =
            self.changes.get_or_insert_with(|| WatchedQuery::new(core, schedules_watch_key(None)));
        loop {
            let query =
                || OrchQuery::Changes(self.planner.cursor(), Some(self.planner.known_targets()));
            match changes.poll(core, query) {
                QueryProgress::Current => break,
                QueryProgress::Pending => return Ok((Vec::new(), None)),
                QueryProgress::Failed(retry_ns) => return Ok((Vec::new(), Some(retry_ns))),
                QueryProgress::Ready(OrchQueryResult::Changes(page)) => {
                    self.planner.apply(*page, core.local_ms());
                }
                QueryProgress::Ready(other) => return Err(queries::unexpected(&other)),
            }
            let cursor = self.planner.cursor();
            if cursor.has_more() {
                changes.invalidate();
            }
            // Plan even if the ledger has changed again, or a busy ledger would prevent all plans.
            if cursor.covers(*self.first_page.get_or_insert(cursor)) {
                break;
            }
        }
        self.first_page = None;
        let local_ms = core.local_ms();
        let wall_ms = core.cluster_time_ms();
        self.planned_ms = self.planned_ms.max(wall_ms);
        let is_held = |id: &str| core.worker.lock().declarations.is_unwritten(id);
        let plan = self.planner.plan_except(&is_held, wall_ms, local_ms);
        let now_ms = self.planner.now_ms(wall_ms);
        let until_ns = |at_ms: i64| ((at_ms - now_ms).max(0) as u64).saturating_mul(NS_PER_MS);
        let has_more = self.planner.cursor().has_more();
        Ok((plan.ops, if has_more { Some(0) } else { plan.next_ms.map(until_ns) }))
    }

    fn handle_responses(
        &mut self,
        core: &OrchestratorCore,
        ops: &[OrchOp],
        responses: Vec<Result<OrchOutcome>>,
        latency_ms: u64,
    ) -> Vec<OrchOp> {
        let wall_ms = core.cluster_time_ms();
        // The responses may overtake the watch.
        self.changes.iter_mut().for_each(WatchedQuery::invalidate);
        let (mut follow_ups, mut failed, mut last_error) = (Vec::new(), 0u64, None);
        for (op, response) in ops.iter().zip(responses) {
            match response {
                Ok(response) => {
                    let mut state = core.worker.lock();
                    if !matches!(op, OrchOp::RequestTargets { .. }) {
                        state.metrics.record_response(response_label(response));
                    }
                    if let OrchOutcome::Claimed { .. } = response {
                        state.metrics.claims.record(latency_ms);
                    }
                    drop(state);
                    follow_ups.extend(self.planner.on_response(op, response, wall_ms));
                }
                Err(error) => {
                    (failed, last_error) = (failed + 1, Some(error));
                    self.planner.on_no_response(op, wall_ms);
                }
            }
        }
        if let Some(error) = last_error {
            tracing::warn!(
                node = core.session.name(),
                failed,
                %error,
                "no response to schedule proposals"
            );
        }
        follow_ups
    }
}

impl OrchestratorCore {
    /// Dispatches the work that is due. Returns the time until the next round, in ns.
    pub(super) fn drive_step(&self) -> u64 {
        let LedgerFollower { view, election } = &mut *lock(&self.follower);
        let view = view.as_ref().map(|view| (view.may_drive, view.has_driver));
        // Check under the election's mutex. `close` marks the worker as closed before it takes that
        // mutex to resign, so this node cannot be re-elected afterwards.
        if self.is_closed() || !self.options.drive {
            return u64::MAX;
        }
        let Some((true, has_driver)) = view else {
            election.resign();
            return u64::MAX;
        };
        let now_ns = self.now().boottime_ns;
        let Some(driver) = election.elect_if(now_ns, |_| !has_driver) else {
            return if has_driver { u64::MAX } else { LOCK_POLL_INTERVAL_NS };
        };
        // Do not plan until this node knows its offset from cluster time.
        if !self.has_reported_clock() {
            return LOCK_POLL_INTERVAL_NS;
        }
        driver.begin_round(self);
        election.run(self)
    }
}

/// Returns the metric label for a response.
fn response_label(response: OrchOutcome) -> &'static str {
    match response {
        OrchOutcome::Claimed { .. } => "claimed",
        OrchOutcome::AlreadyClaimed { .. } => "already_claimed",
        OrchOutcome::Busy { .. } => "busy",
        OrchOutcome::OutsideWindow { .. } => "outside_window",
        OrchOutcome::Blackout { .. } => "blackout",
        OrchOutcome::Paused { .. } => "paused",
        OrchOutcome::Disabled => "disabled",
        OrchOutcome::BudgetExhausted => "budget_exhausted",
        OrchOutcome::NoEligibleNode => "no_eligible_node",
        OrchOutcome::StaleRevision { .. } => "stale_revision",
        OrchOutcome::Halted => "halted",
        OrchOutcome::Done => "skipped",
        _ => "other",
    }
}
