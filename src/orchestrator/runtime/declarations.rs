//! Keeps a worker from running a definition that it is about to replace.
//!
//! A binding that writes definitions in the background *declares* each one first. Until the ledger
//! has answered the write, this node's driver proposes nothing for that schedule. Another driver
//! may still assign its runs here, and an attempt keeps the definition with which it was assigned.
//! The worker therefore hands back each attempt with another definition that was assigned before
//! the write. The ledger gives the next attempt the current one.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;

use super::Orchestrator;
use crate::base::sync::lock;
use crate::base::{Result, SessionId, Status, Token};
use crate::ledger::queries::unexpected;
use crate::ledger::schedules::{OrchQuery, OrchQueryResult, Schedule, WorkerQuery};

#[derive(Default)]
pub(super) struct Declarations {
    unwritten: BTreeMap<String, Schedule>,
    /// Each with the latest attempt that this worker was assigned by the end of the write.
    written: BTreeMap<String, (Schedule, Token)>,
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
        lock(&self.0.core.declarations).unwritten.insert(schedule.id.clone(), schedule);
        Ok(())
    }

    /// Writes a declared definition. Its schedule stays held back only if the cluster was out of
    /// reach. The caller must then call again, or call [`Orchestrator::withdraw`].
    ///
    /// # Errors
    /// Those of [`Orchestrator::put`].
    pub fn write_declared(&self, schedule: &Schedule) -> Result<()> {
        let result = self.put(schedule, None).and_then(|_| self.last_assigned());
        if let Err(error) = &result
            && matches!(error.status(), Status::Unavailable | Status::Timeout | Status::Refused)
        {
            return result.map(drop);
        }
        let mut declarations = lock(&self.0.core.declarations);
        if declarations.unwritten.get(&schedule.id) == Some(schedule) {
            declarations.unwritten.remove(&schedule.id);
        }
        if let Some(last) = result? {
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
        lock(&self.0.core.declarations).unwritten.remove(id);
    }

    /// Returns whether the node is being drained. Its successor may have newer definitions, so a
    /// write that has failed must not be repeated then.
    pub fn is_draining(&self) -> bool {
        self.0.core.host.draining.load(SeqCst)
    }
}
