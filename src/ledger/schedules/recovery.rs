//! The part of a forced recovery that concerns the orchestrator (the job scheduler).
//!
//! A forced recovery restarts a cluster from a state that lacks later log entries. Those entries
//! may have started runs. See [`crate::ledger::recovery`].

use super::super::component::ComponentContext;
use super::super::recovery::Recovery;
use super::RUN_RECORDS;
use super::state::{OrchestratorState, RunState};
use super::workers::DriverLock;

impl OrchestratorState {
    pub(super) fn force_recovery(&mut self, recovery: Recovery, cx: &mut ComponentContext<'_>) {
        self.cluster_time_ms = self.time.at(cx.now);
        self.last_run = recovery.advance(self.last_run);
        self.recovered_revision = (cx.common.level >= RUN_RECORDS).then_some(self.last_revision);
        self.last_revision = recovery.advance(self.last_revision);
        // The lost log entries may have accepted any assigned attempt.
        for run in self.runs.values_mut().filter(|run| run.state != RunState::Due) {
            run.is_accepted = true;
        }
        if let Some(floor_ms) = recovery.tick_floor_ms() {
            self.skip_ticks_upto(floor_ms);
            self.abandon_waiting_runs(floor_ms, cx);
        }
        // Neither may lower the watermarks that the recovery has raised.
        for sweep in &mut self.backlog.sweeps {
            (sweep.rewinds, sweep.resets) = (false, false);
        }
        self.driver = DriverLock::Free { since: cx.now };
        self.touch_common();
    }

    /// Prevents all ticks up to `floor_ms`, in Unix ms, from starting. The lost log entries may
    /// have started those ticks already.
    fn skip_ticks_upto(&mut self, floor_ms: i64) {
        self.nominal_ms = self.nominal_ms.max(floor_ms);
        for entry in self.schedules.values_mut() {
            entry.created_ms = entry.created_ms.max(floor_ms);
            entry.watermarks.values_mut().for_each(|at_ms| *at_ms = floor_ms.max(*at_ms));
            entry.buffer.clear();
        }
        let ids: Vec<String> = self.schedules.keys().cloned().collect();
        ids.iter().for_each(|id| self.touch(id));
    }

    /// Ends the runs that were waiting for a worker, because the lost log entries may have started
    /// those runs. An assigned run keeps its lease, and is handled like any run whose worker is
    /// lost. A waiting delivery stays, because a second message does less harm than none.
    fn abandon_waiting_runs(&mut self, now_ms: i64, cx: &mut ComponentContext<'_>) {
        let waiting =
            self.runs.values().filter(|r| r.state == RunState::Due && r.failure.is_none());
        for run in waiting.map(|run| run.id).collect::<Vec<_>>() {
            let reason = "outcome unknown: the cluster was restored from a snapshot";
            self.finish_run(run, RunState::Lost, reason, now_ms, cx);
        }
    }
}
