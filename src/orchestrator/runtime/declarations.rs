//! Keeps a worker from running a definition that it is about to replace.
//!
//! A binding that writes definitions in the background *declares* each one first. Until the ledger
//! has answered the write, this node's driver proposes nothing for that schedule. Another driver
//! may still assign its runs here, and an attempt keeps the definition with which it was assigned.
//! The worker therefore hands back each attempt with another definition that was assigned before
//! the write. The ledger gives the next attempt the current one.
//!
//! A forced recovery can lose a definition that was written. A worker that sees one therefore
//! writes such a definition again, unless someone has written the schedule since the recovery.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::{Orchestrator, OrchestratorCore};
use crate::base::{Error, Result, SessionId, Status, Token};
use crate::ledger::Outcome;
use crate::ledger::queries::unexpected;
use crate::ledger::schedules::{
    OrchOp, OrchOutcome, OrchQuery, OrchQueryResult, Schedule, WorkerQuery,
};
use crate::node::planner_election::Proposal;

/// Whether the ledger has a definition that was declared and written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Written,
    /// It must be written again if the schedule has this revision, which is 0 if it is missing.
    Doubtful(u64),
    InFlight,
}

struct Declared {
    schedule: Schedule,
    revision: u64,
    presence: Presence,
}

#[derive(Default)]
pub(super) struct Declarations {
    unwritten: BTreeMap<String, Schedule>,
    /// The definitions that the ledger has stored. The token is that of this worker's newest
    /// attempt when the write ended: attempts up to that token may still have the old definition.
    written: BTreeMap<String, (Schedule, Token)>,
    /// The written definitions that this process has not replaced or removed since.
    declared: BTreeMap<String, Declared>,
    /// The latest value of [`crate::ledger::schedules::WorkerView::recovery`].
    recovery: Option<Token>,
}

impl Declarations {
    pub(super) fn is_unwritten(&self, id: &str) -> bool {
        self.unwritten.contains_key(id)
    }

    /// Returns whether a declaration replaces the definition of the attempt with this token.
    pub(super) fn replaces(&self, definition: &Schedule, token: Token) -> bool {
        let written = || {
            let (declared, last) = self.written.get(&definition.id)?;
            (token <= *last).then_some(declared)
        };
        let declared = self.unwritten.get(&definition.id).or_else(written);
        declared.is_some_and(|declared| declared != definition)
    }

    /// Forgets the written definitions that concern no attempt after `checked`.
    pub(super) fn forget_up_to(&mut self, checked: Token) {
        self.written.retain(|_, (_, last)| *last > checked);
    }

    /// Keeps a recovery from bringing back a definition that this process replaces or removes.
    pub(super) fn forget(&mut self, id: &str) {
        self.declared.remove(id);
    }

    /// If `recovery` shows a forced recovery, doubts the definitions that it may have lost. Without
    /// a `recovered_revision`, the ledger is at a level that the field `on_failure` would raise.
    pub(super) fn follow(&mut self, recovery: Token, recovered_revision: Option<u64>) {
        if self.recovery.replace(recovery).is_none_or(|known| known == recovery) {
            return;
        }
        for (id, known) in &mut self.declared {
            if recovered_revision.is_none() && known.schedule.on_failure.is_some() {
                tracing::error!(schedule = id, "a recovery to a lower level has lost a schedule");
                known.presence = Presence::Written;
            } else if Some(known.revision) > recovered_revision {
                known.presence = Presence::Doubtful(0);
            }
        }
    }

    /// Returns the next write of a doubtful definition, unless one is in flight.
    fn take_rewrite(&mut self, now_ms: i64) -> Option<(String, OrchOp)> {
        let (id, known) =
            self.declared.iter_mut().find(|(_, d)| d.presence != Presence::Written)?;
        let Presence::Doubtful(expected) = known.presence else { return None };
        known.presence = Presence::InFlight;
        let schedule = Box::new(known.schedule.clone());
        Some((id.clone(), OrchOp::Define { schedule, expected: Some(expected), now_ms }))
    }

    /// Records the answer to such a write, or `None` if it must be repeated.
    fn end_rewrite(&mut self, id: &str, outcome: Option<OrchOutcome>) {
        let known = self.declared.get_mut(id).filter(|d| d.presence == Presence::InFlight);
        let Some(known) = known else { return };
        known.presence = match outcome {
            None | Some(OrchOutcome::StaleRevision { current: None }) => Presence::Doubtful(0),
            // Revisions only increase, even across a recovery.
            Some(OrchOutcome::StaleRevision { current: Some(old) }) if old < known.revision => {
                Presence::Doubtful(old)
            }
            Some(OrchOutcome::Written { revision }) => {
                known.revision = revision;
                Presence::Written
            }
            Some(_) => Presence::Written,
        };
    }
}

impl OrchestratorCore {
    /// Writes one of the definitions that a forced recovery may have lost. The successor of a
    /// worker that is stopping may have newer ones.
    pub(super) fn declare_again(self: &Arc<Self>) {
        let session = self.session.id();
        if session == SessionId::default() || self.is_closed() || self.host.draining.load(SeqCst) {
            return;
        }
        let (mut state, now) = self.worker.lock_now();
        let Some((id, op)) = state.declarations.take_rewrite(now.cluster_ms) else { return };
        drop(state);
        let core = Arc::downgrade(self);
        let done = move |response: Result<Outcome>| {
            let Some(core) = core.upgrade() else { return };
            let (outcome, error) = match response.and_then(OrchOp::parse_response) {
                Ok(outcome @ OrchOutcome::Limit { .. }) => (Some(outcome), Some(outcome.into())),
                Ok(outcome) => (Some(outcome), None),
                Err(error) if is_passing(&error) || error.status() == Status::Expired => {
                    (None, None)
                }
                Err(error) => (Some(OrchOutcome::Done), Some(error)),
            };
            if let Some(error) = error {
                tracing::error!(schedule = id, %error, "cannot write a schedule after a recovery");
            }
            core.worker.lock().declarations.end_rewrite(&id, outcome);
            // A write that got no answer waits for the main thread's next periodic step.
            if outcome.is_some() {
                core.wake.raise();
            }
        };
        self.session.overwrite_async(session, op.into(), Box::new(done));
    }
}

/// Returns whether a write has failed only because the cluster was out of reach.
fn is_passing(error: &Error) -> bool {
    matches!(error.status(), Status::Unavailable | Status::Timeout | Status::Refused)
}

/// For language bindings.
#[doc(hidden)]
impl Orchestrator {
    /// Announces a call of [`Orchestrator::write_declared`], in place of any earlier announcement
    /// for that ID. Does not block.
    ///
    /// # Errors
    /// Those of [`Orchestrator::validate`].
    pub fn declare(&self, schedule: Schedule) -> Result<()> {
        self.validate(&schedule)?;
        self.0.core.worker.lock().declarations.unwritten.insert(schedule.id.clone(), schedule);
        Ok(())
    }

    /// Writes a declared definition. Its schedule stays held back only if the cluster was out of
    /// reach. The caller must then call again, or call [`Orchestrator::withdraw`].
    ///
    /// # Errors
    /// Those of [`Orchestrator::put`].
    pub fn write_declared(&self, schedule: &Schedule) -> Result<()> {
        let written = self.put(schedule, None);
        let result = written.and_then(|revision| Ok((revision, self.last_assigned()?)));
        if result.as_ref().is_err_and(is_passing) {
            return result.map(drop);
        }
        let declarations = &mut self.0.core.worker.lock().declarations;
        if declarations.unwritten.get(&schedule.id) == Some(schedule) {
            declarations.unwritten.remove(&schedule.id);
        }
        let (revision, last) = result?;
        let declared =
            Declared { schedule: schedule.clone(), revision, presence: Presence::Written };
        declarations.declared.insert(schedule.id.clone(), declared);
        if let Some(last) = last {
            declarations.written.insert(schedule.id.clone(), (schedule.clone(), last));
        }
        Ok(())
    }

    /// Returns the latest of this worker's attempts, which it may not have heard of yet.
    fn last_assigned(&self) -> Result<Option<Token>> {
        let session = self.0.core.session.id();
        if !self.0.core.is_worker() || session == SessionId::default() {
            return Ok(None);
        }
        match self
            .query(OrchQuery::Worker(WorkerQuery { session, after: Some(Token(u64::MAX)) }))?
        {
            OrchQueryResult::Worker(view) => Ok(view.attempts.last().map(|attempt| attempt.token)),
            other => Err(unexpected(&other)),
        }
    }

    /// Gives up the declaration with this ID, if there is one.
    pub fn withdraw(&self, id: &str) {
        self.0.core.worker.lock().declarations.unwritten.remove(id);
    }

    /// Returns whether the node is being drained. Its successor may have newer definitions, so a
    /// write that has failed must not be repeated then.
    pub fn is_draining(&self) -> bool {
        self.0.core.host.draining.load(SeqCst)
    }
}
