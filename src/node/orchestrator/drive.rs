//! The driver: dispatches scheduled work while this node holds the driver lock.
//!
//! Each round refreshes the planner's cache, proposes the starts that are due, and handles the
//! responses that have arrived. Nothing in this module blocks.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::OrchestratorCore;
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Result, Token};
use crate::ledger::schedules::{OrchAnswer, OrchOp, Schedule};
use crate::ledger::{ComponentOutcome, Outcome};
use crate::node::convert::unexpected;
use crate::node::elected::{ElectedPlanner, LOOK_NS, Proposal};
use crate::orchestrator::planner::{LedgerChanges, Planner};

/// A backward time step larger than this resets the planner, in ms. Smaller steps are waited out.
const BACK_MS: i64 = 1_000;

pub(super) struct ScheduleDriver {
    planner: Planner,
    /// Latest time for which the driver has planned, in Unix ms.
    planned_ms: i64,
    /// When this node became the driver, in BOOTTIME ns.
    began_ns: u64,
    /// Start of the current round, in BOOTTIME ns.
    now_ns: u64,
}

impl ScheduleDriver {
    /// Returns the number of blocked starts per resource.
    pub(super) fn waiting(&self) -> BTreeMap<String, usize> {
        self.planner.waiting()
    }

    /// Prepares a round that starts at `now_ns` (BOOTTIME).
    fn begin_round(&mut self, core: &OrchestratorCore, now_ns: u64) {
        self.now_ns = now_ns;
        let wall_ms = core.present_ms();
        if wall_ms < self.planned_ms.saturating_sub(BACK_MS) {
            // Time stepped back. The old planner's timers are now in the future, so it would stay
            // idle until time caught up with them.
            self.planner = Planner::new();
        }
        self.planned_ms = wall_ms;
        for id in lock(&core.shards).take_heard() {
            self.planner.look_again(&id);
        }
    }

    /// Returns how many more runs the ramp-up limit allows in the current second.
    fn starts_max(&self, core: &OrchestratorCore) -> usize {
        let second = self.now_ns / 1_000_000_000;
        let mut starts = lock(&core.starts_in_second);
        if starts.0 != second {
            *starts = (second, 0);
        }
        let ramp_ns = core.options.ramp_up.as_nanos() as u64;
        if self.now_ns.saturating_sub(self.began_ns) >= ramp_ns {
            return usize::MAX;
        }
        let workers = self.planner.workers() as u64;
        let most = u64::from(core.options.ramp_starts).saturating_mul(workers);
        most.saturating_sub(starts.1) as usize
    }
}

impl Proposal for OrchOp {
    type Answer = OrchAnswer;

    fn answer(outcome: Outcome) -> Result<OrchAnswer> {
        match outcome {
            Outcome::Component(ComponentOutcome::Schedules(answer)) => Ok(answer),
            other => Err(unexpected(other)),
        }
    }
}

impl ElectedPlanner for ScheduleDriver {
    const KEY: &'static [u8] = b"tenure/orchestrator/driver";
    type Op = OrchOp;
    type Owner = OrchestratorCore;

    fn new(now_ns: u64, _: Token) -> ScheduleDriver {
        ScheduleDriver { planner: Planner::new(), planned_ms: 0, began_ns: now_ns, now_ns }
    }

    fn plan(&mut self, core: &OrchestratorCore) -> Result<(Vec<OrchOp>, Option<u64>)> {
        let (since, local_ms) = (self.planner.version(), core.local_ms());
        let changes = core
            .engine()
            .orch(move |state, clock| LedgerChanges::read(state, clock.now_ms, since, local_ms))?;
        self.planner.take(changes);
        let wall_ms = core.present_ms();
        self.planned_ms = self.planned_ms.max(wall_ms);
        self.planner.bound_starts(self.starts_max(core));
        let shards = |schedule: &Schedule| lock(&core.shards).of(schedule, self.now_ns);
        let plan = self.planner.plan(wall_ms, local_ms, &shards);
        let now_ms = self.planner.now_ms(wall_ms);
        let until_ns = |at_ms: i64| ((at_ms - now_ms).max(0) as u64).saturating_mul(NS_PER_MS);
        Ok((plan.ops, plan.next_ms.map(until_ns)))
    }

    fn take_answers(
        &mut self,
        core: &OrchestratorCore,
        ops: &[OrchOp],
        answers: Vec<Result<OrchAnswer>>,
        took_ms: u64,
    ) -> Vec<OrchOp> {
        let wall_ms = core.present_ms();
        let (mut follow, mut lost, mut why) = (Vec::new(), 0u64, None);
        for (op, answer) in ops.iter().zip(answers) {
            match answer {
                Ok(answer) => {
                    let mut figures = lock(&core.figures);
                    figures.answered(word(answer));
                    if let OrchAnswer::Claimed { .. } = answer {
                        figures.claims.count(took_ms);
                        lock(&core.starts_in_second).1 += 1;
                    }
                    drop(figures);
                    follow.extend(self.planner.answered(op, answer, wall_ms));
                }
                Err(error) => {
                    (lost, why) = (lost + 1, Some(error));
                    self.planner.unanswered(op, wall_ms);
                }
            }
        }
        if let Some(error) = why {
            tracing::warn!(
                node = core.session.name(),
                lost,
                %error,
                "no response to schedule proposals"
            );
        }
        follow
    }
}

impl OrchestratorCore {
    /// Dispatches the work that is due. Returns the time until the next round, in ns.
    pub(super) fn drive_step(self: &Arc<Self>) -> u64 {
        loop {
            let next = self.drive_round();
            // Call the host's topology callback here, with no lock held.
            if !self.ask_shards() {
                return next;
            }
        }
    }

    fn drive_round(&self) -> u64 {
        let mut election = lock(&self.election);
        // Check under the election mutex. Closing sets the flag before it takes the mutex to
        // resign, so this node cannot be re-elected afterwards.
        if self.is_closed() || !self.options.drive {
            return u64::MAX;
        }
        let now_ns = self.now().boottime_ns;
        let Some(driver) = election.elect(now_ns) else { return LOOK_NS };
        // Do not plan until this node knows its offset from cluster time.
        if !self.is_timed() {
            return LOOK_NS;
        }
        driver.begin_round(self, now_ns);
        election.run(self)
    }
}

/// Returns the metric label for a response.
fn word(answer: OrchAnswer) -> &'static str {
    match answer {
        OrchAnswer::Claimed { .. } => "claimed",
        OrchAnswer::AlreadyClaimed { .. } => "already_claimed",
        OrchAnswer::Busy { .. } => "busy",
        OrchAnswer::OutsideWindow { .. } => "outside_window",
        OrchAnswer::Blackout { .. } => "blackout",
        OrchAnswer::Paused { .. } => "paused",
        OrchAnswer::Disabled => "disabled",
        OrchAnswer::BudgetExhausted => "budget_exhausted",
        OrchAnswer::NoEligibleNode => "no_eligible_node",
        OrchAnswer::StaleRevision { .. } => "stale_revision",
        OrchAnswer::Halted => "halted",
        OrchAnswer::Done => "skipped",
        _ => "other",
    }
}
