//! What a worker reads. Its cost depends only on that worker's own runs.

use crate::base::tagged::{self, Decode, Encode, zero_as_none};
use crate::base::{SessionId, Token};

use super::query::take_page;
use super::schedule::Schedule;
use super::state::{OrchestratorState, Run, RunState};
use super::workers::DriverLock;

/// Asks for a [`WorkerView`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WorkerQuery {
    /// The worker's session.
    #[n(0)]
    pub session: SessionId,
    /// The token of the latest attempt that the worker knows, if it knows any.
    #[cbor(n(1), with = "zero_as_none", has_nil)]
    pub after: Option<Token>,
}

/// The state that concerns one session's orchestrator.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WorkerView {
    /// Whether the ledger lacks the session's clock report, or doubts that its worker is alive.
    #[n(0)]
    pub needs_report: bool,
    /// Whether the session has reported its clock, and is permitted to drive.
    #[n(1)]
    pub may_drive: bool,
    /// Whether any session holds the driver's lock.
    #[n(2)]
    pub has_driver: bool,
    /// All attempts that are assigned to the session, ordered by token.
    #[n(3)]
    pub attempts: Vec<AssignedAttempt>,
    /// The runs of the attempts after [`WorkerQuery::after`], or the first page of them.
    #[n(4)]
    pub new_runs: Vec<Run>,
    /// The schedules whose targets the session must list, or the first page of them.
    #[n(5)]
    pub listings: Vec<Schedule>,
    /// A value that changes with each forced recovery, even between two restores of one snapshot.
    /// A member of release 0.3 leaves it out.
    #[n(6)]
    pub recovery: Option<Token>,
    /// The last revision of a schedule that survived it, unless the ledger's level was below 4.
    #[n(7)]
    pub recovered_revision: Option<u64>,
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
    pub(super) fn worker_view(&self, query: WorkerQuery) -> WorkerView {
        let runs = || self.runs_of(query.session);
        let worker = self.workers.get(&query.session.0);
        WorkerView {
            needs_report: !self.time.reports.contains_key(&query.session.0)
                || worker.is_some_and(|worker| worker.is_superseded),
            may_drive: self.time.may_drive(query.session),
            has_driver: self.driver == DriverLock::Held,
            attempts: runs().filter_map(|run| self.assigned_attempt(run)).collect(),
            new_runs: take_page(runs().filter(|run| run.token > query.after).cloned()),
            listings: take_page(self.listings_asked_of(query.session).cloned()),
            recovery: None,
            recovered_revision: self.recovered_revision,
        }
    }

    /// Returns the runs currently assigned to a worker, ordered by token.
    pub fn runs_of(&self, worker: SessionId) -> impl Iterator<Item = &Run> {
        let assigned = self.assignments.range((worker, Token(0))..=(worker, Token(u64::MAX)));
        assigned.filter_map(|(_, run)| self.runs.get(run))
    }

    fn assigned_attempt(&self, run: &Run) -> Option<AssignedAttempt> {
        let first = &run.definition;
        let latest = self.schedules.get(&run.schedule).map(|entry| &entry.definition);
        let changed = latest.filter(|latest| {
            latest.throttle != first.throttle
                || latest.throttle_windows != first.throttle_windows
                || latest.zone != first.zone
        });
        Some(AssignedAttempt {
            token: run.token?,
            is_cancelling: run.state == RunState::Cancelling,
            throttles: changed.map(|latest| {
                Box::new(Schedule {
                    throttle: latest.throttle,
                    throttle_windows: latest.throttle_windows.clone(),
                    zone: latest.zone.clone(),
                    ..Schedule::default()
                })
            }),
        })
    }
}
