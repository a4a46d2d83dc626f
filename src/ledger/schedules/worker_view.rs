//! What a worker reads. Its cost depends only on that worker's own runs.

use crate::base::tagged::{self, Decode, Encode};
use crate::base::{SessionId, Token};

use super::super::clock::{ClockPeriod, LedgerReading};
use super::query::take_page;
use super::schedule::Schedule;
use super::state::{OrchestratorState, Run, RunState};
use super::time::ClockOffsets;
use super::workers::DriverLock;

/// Asks for a [`WorkerView`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WorkerQuery {
    /// The worker's session.
    #[n(0)]
    pub session: SessionId,
    /// The token of the latest attempt that the worker knows.
    #[n(1)]
    pub after: Token,
}

/// The state that concerns one session's orchestrator.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WorkerView {
    /// The ledger clock, in ms.
    #[n(0)]
    pub clock_ms: u64,
    /// The period of that reading.
    #[n(1)]
    pub period: ClockPeriod,
    /// What the session's clock report has shown, if the ledger has one.
    #[cbor(n(2), decode_with = "tagged::optional")]
    pub offsets: Option<ClockOffsets>,
    /// Whether the session has reported its clock, and is permitted to drive.
    #[n(3)]
    pub may_drive: bool,
    /// Whether any session holds the driver's lock.
    #[n(4)]
    pub has_driver: bool,
    /// All attempts that are assigned to the session, ordered by token.
    #[n(5)]
    pub attempts: Vec<AssignedAttempt>,
    /// The runs of the attempts after [`WorkerQuery::after`], or the first page of them.
    #[n(6)]
    pub new_runs: Vec<Run>,
}

/// What can change while a worker executes an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct AssignedAttempt {
    /// Fencing token of the attempt.
    #[n(0)]
    pub token: Token,
    /// Whether the attempt must stop.
    #[n(1)]
    pub is_cancelling: bool,
    /// Set if the schedule's throttles have changed since the run began. Only its `throttle`,
    /// `throttle_windows` and `zone` are filled.
    #[cbor(n(2), decode_with = "tagged::optional")]
    pub throttles: Option<Box<Schedule>>,
}

impl OrchestratorState {
    pub(super) fn worker_view(&self, query: WorkerQuery, clock: LedgerReading) -> WorkerView {
        let runs = || self.runs_of(query.session);
        WorkerView {
            clock_ms: clock.now_ms,
            period: clock.period,
            offsets: self.time.offsets_of(query.session),
            may_drive: self.time.is_trusted(query.session),
            has_driver: self.driver == DriverLock::Held,
            attempts: runs().map(|run| self.assigned_attempt(run)).collect(),
            new_runs: take_page(runs().filter(|run| run.token > query.after).cloned()),
        }
    }

    /// Returns the runs currently assigned to a worker, ordered by token.
    pub fn runs_of(&self, worker: SessionId) -> impl Iterator<Item = &Run> {
        let assigned = self.assignments.range((worker, Token(0))..=(worker, Token(u64::MAX)));
        assigned.filter_map(|(_, run)| self.runs.get(run))
    }

    fn assigned_attempt(&self, run: &Run) -> AssignedAttempt {
        let first = &run.definition;
        let latest = self.schedules.get(&run.schedule).map(|entry| &entry.definition);
        let changed = latest.filter(|latest| {
            latest.throttle != first.throttle
                || latest.throttle_windows != first.throttle_windows
                || latest.zone != first.zone
        });
        AssignedAttempt {
            token: run.token,
            is_cancelling: run.state == RunState::Cancelling,
            throttles: changed.map(|latest| {
                Box::new(Schedule {
                    throttle: latest.throttle,
                    throttle_windows: latest.throttle_windows.clone(),
                    zone: latest.zone.clone(),
                    ..Schedule::default()
                })
            }),
        }
    }
}
