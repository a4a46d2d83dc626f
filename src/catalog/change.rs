//! Catalog changes: building a batch of steps and committing it atomically.

use std::sync::Arc;
use std::time::Duration;

use super::checks;
use super::core::{CatalogCore, outcome};
use super::reads::{RejectedCall, read_lagging_hosts, read_pending_hosts, rejection_error};
use crate::base::interrupt::{self, is_interrupted};
use crate::base::status::{FATAL, MAYBE_APPLIED};
use crate::base::{Error, Result, Status, thread};
use crate::engine::LedgerReader;
use crate::ledger::catalog::{
    CatalogOp, CatalogOutcome, CatalogPosition, CatalogRejection, CatalogStep,
};
use crate::ledger::queries::LatestCatalogPosition;
use crate::ledger::{ComponentOp, Op, Request};
use crate::node::change_check;
use crate::node::delivery::check_may_block;
use crate::node::session::Session;
use crate::node::wake::Deadline;

/// Convergence poll interval in a process that has no open catalog. Such a process is not notified
/// of changes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Fallback poll interval in a process with an open catalog, in case no notification arrives.
const FALLBACK_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A committed change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommittedChange {
    /// The position that a host reaches by applying this change.
    pub position: CatalogPosition,
    /// True if the change has converged: all hosts have applied it, and no transaction uses an
    /// earlier version.
    pub converged: bool,
    /// Names of the hosts on which the change has not converged, if known.
    pub pending_hosts: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChangeStage {
    /// Steps can be added.
    Open,
    /// The change was sent and may have been committed. Only the same steps may be retried.
    Sent,
}

/// A batch of steps that is committed atomically. Use it from one thread at a time. Dropping an
/// uncommitted change discards it.
pub struct CatalogChange {
    session: Session,
    /// This process's open catalog, if any.
    core: Option<Arc<CatalogCore>>,
    /// Random batch ID, with which the ledger deduplicates retries.
    id: u128,
    steps: Vec<CatalogStep>,
    stage: ChangeStage,
    /// True if the local host has already validated the steps, so that the next commit skips the
    /// local `check_batch`.
    is_checked: bool,
}

impl std::fmt::Debug for CatalogChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CatalogChange").field("steps", &self.steps).finish_non_exhaustive()
    }
}

impl CatalogChange {
    pub(super) fn new(session: &Session, core: Option<Arc<CatalogCore>>) -> CatalogChange {
        CatalogChange {
            session: session.clone(),
            core,
            id: session.context.nonce(),
            steps: Vec::new(),
            stage: ChangeStage::Open,
            is_checked: false,
        }
    }

    /// Adds a step. The step is validated against the catalog at commit, and sees the effects of
    /// the steps before it.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for an invalid name, kind or payload; [`Status::Misuse`] if the
    /// change has already been sent.
    pub fn add(&mut self, step: CatalogStep) -> Result<()> {
        if self.stage != ChangeStage::Open {
            let message = "cannot add a step: the change was already sent and may have committed; \
                 start a new change";
            return Err(Error::new(Status::Misuse, message));
        }
        self.request(vec![step.clone()]).check()?;
        self.steps.push(step);
        Ok(())
    }

    /// Returns the number of steps.
    pub fn len(&self) -> usize {
        self.steps.len()
    }

    /// Returns whether there is nothing to commit.
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Returns whether the change creates objects.
    pub fn creates_objects(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, CatalogStep::Create { .. }))
    }

    /// Returns whether the change has been sent and may have been committed.
    pub fn may_have_committed(&self) -> bool {
        self.stage == ChangeStage::Sent
    }

    /// Keeps only the first `len` steps. Has no effect once the change has been sent.
    pub fn truncate(&mut self, len: usize) {
        if self.stage == ChangeStage::Open {
            self.steps.truncate(len);
        }
    }

    fn request(&self, steps: Vec<CatalogStep>) -> Request {
        let op = CatalogOp::Commit { id: self.id, steps, seed: self.session.context.nonce() };
        let op = Op::Component(ComponentOp::Catalog(op));
        Request { session: self.session.id(), seq: 0, op }
    }

    /// Commits the change and waits for it to converge. If an earlier change to the same objects
    /// has not converged, first waits for that change to converge. `wait` limits the total time
    /// spent waiting for convergence.
    ///
    /// Returns `Ok` once the change is committed, even if it has not converged. For a change
    /// created by [`super::Catalog::change`], the local host has applied the change when this call
    /// returns, unless `wait` has elapsed.
    ///
    /// # Errors
    /// These errors mean that the change was not committed:
    /// - [`Status::Exists`], [`Status::NotFound`], [`Status::InvalidArgument`], [`Status::Limit`]
    ///   or [`Status::Forbidden`].
    /// - [`Status::Conflict`]: an object is not at the expected version.
    /// - [`Status::Unsafe`]: an object to drop has children, the change reuses a name that it
    ///   frees, or the change sets two definitions for one object.
    /// - [`Status::NotConverged`]: an earlier change has not converged. The message names the
    ///   lagging nodes.
    /// - [`Status::Unsupported`]: a host does not support a kind. The message names the node.
    /// - An error from [`super::SchemaHost::check_batch`].
    /// - [`Status::WouldDeadlock`]: called inside a callback.
    ///
    /// The outcome is unknown after [`Status::Unavailable`], [`Status::Closed`] and
    /// [`Status::Poisoned`]. After `Unavailable`, call `commit` again: retries are idempotent.
    pub fn commit(&mut self, wait: Duration) -> Result<CommittedChange> {
        check_may_block()?;
        self.session.ready()?;
        let deadline = Deadline::after(wait);
        let is_checked = std::mem::take(&mut self.is_checked);
        // Skip the host's check on a retry. The first attempt may have committed, and the host
        // might then reject the same steps, for example because the object now exists.
        if !self.may_have_committed() {
            self.check(is_checked)?;
        }
        let version = loop {
            let generation = self.generation();
            match self.propose()? {
                CatalogOutcome::Committed { version } => break version,
                CatalogOutcome::Rejected { step, reason } => {
                    let (CatalogRejection::NotConverged { family }
                    | CatalogRejection::NameReserved { family }) = reason
                    else {
                        return Err(self.rejection_error(step, reason));
                    };
                    if deadline.remaining().is_zero() {
                        return Err(self.rejection_error(step, reason));
                    }
                    self.wait_for_family(family, generation, &deadline)?;
                }
                other => {
                    return Err(Error::new(
                        Status::Internal,
                        format!("unexpected response to a catalog commit: {other:?}"),
                    ));
                }
            }
        };
        if let Some(core) = &self.core {
            core.wait_applied(version, &deadline);
        }
        Ok(self.wait_converged(version, &deadline))
    }

    /// Records that the local host has already checked the steps, so the next commit does not call
    /// the host's check again.
    pub fn mark_checked(&mut self) {
        self.is_checked = true;
    }

    /// Passes the steps to a host for validation. The local host validates them if it implements
    /// `check_batch`. Otherwise the steps are sent to a member's host. A client always sends them
    /// to a member's host, even after its own host has accepted them.
    fn check(&self, is_checked: bool) -> Result<()> {
        let request = self.request(self.steps.clone());
        let Some((_, steps)) = change_check::checked_steps(&request) else { return Ok(()) };
        let local = self.core.as_ref().filter(|core| core.host.has_check());
        if let Some(core) = local.filter(|_| !is_checked) {
            checks::run_check(&*core.host, steps)?;
        }
        let context = &self.session.context;
        // A check by a client's host does not replace the check by a member's host.
        if (is_checked || local.is_some()) && !context.engine.is_client() {
            return Ok(());
        }
        request.admit()?;
        change_check::check(context, &request, context.request_timeout())
    }

    /// Calls [`crate::node::Node::poison`] on the node that owns this change.
    pub fn poison_node(&self, reason: &str) {
        self.session.poison_node(reason);
    }

    fn propose(&mut self) -> Result<CatalogOutcome> {
        let request = self.request(self.steps.clone());
        request.admit()?;
        let before = std::mem::replace(&mut self.stage, ChangeStage::Sent);
        let result = outcome(self.session.context.engine.execute(&request));
        match &result {
            Ok(CatalogOutcome::Rejected { .. }) => self.stage = ChangeStage::Open,
            // This attempt was definitely not applied, for example for lack of permission. An
            // earlier attempt may still have committed, so restore the previous stage.
            Err(error) if !error.status().is(MAYBE_APPLIED) && !error.status().is(FATAL) => {
                self.stage = before;
            }
            _ => {}
        }
        result
    }

    /// Waits until a committed change has converged or the deadline has passed.
    fn wait_converged(&self, version: u64, deadline: &Deadline) -> CommittedChange {
        let engine = &self.session.context.engine;
        let local = self.core.as_ref().and_then(|core| core.position());
        let incarnation = local
            .or_else(|| engine.read(LatestCatalogPosition).ok())
            .map_or(0, |local| local.incarnation);
        let position = CatalogPosition { incarnation, version };
        loop {
            let generation = self.generation();
            let pending_hosts = read_lagging_hosts(engine, version);
            let converged = pending_hosts.as_ref().is_ok_and(Vec::is_empty);
            let should_stop = deadline.remaining().is_zero() || is_interrupted();
            if converged || should_stop || self.session.context.check().is_err() {
                let pending_hosts = pending_hosts.unwrap_or_default();
                return CommittedChange { position, converged, pending_hosts };
            }
            self.wait_for_change(generation, deadline);
        }
    }

    /// Waits until the family's last change has converged or the deadline has passed. Polls with
    /// read-only queries instead of retrying the commit, because each retry would append a Raft log
    /// entry.
    fn wait_for_family(&self, family: u64, mut generation: u64, deadline: &Deadline) -> Result<()> {
        loop {
            self.wait_for_change(generation, deadline);
            interrupt::check()?;
            generation = self.generation();
            let pending_hosts = read_pending_hosts(&self.session.context.engine, 0, family);
            if deadline.remaining().is_zero() || !pending_hosts.is_ok_and(|hosts| !hosts.is_empty())
            {
                return Ok(());
            }
        }
    }

    fn generation(&self) -> u64 {
        self.core.as_ref().map_or(0, |core| core.generation())
    }

    /// Waits until the catalog may have changed.
    fn wait_for_change(&self, generation: u64, deadline: &Deadline) {
        match &self.core {
            Some(core) => {
                core.wait_for_change(generation, deadline.remaining().min(FALLBACK_POLL_INTERVAL))
            }
            None => thread::sleep(deadline.remaining().min(POLL_INTERVAL)),
        }
    }

    fn rejection_error(&self, step: u32, reason: CatalogRejection) -> Error {
        let (engine, number) = (&self.session.context.engine, step as usize + 1);
        let Some(step) = self.steps.get(step as usize) else {
            return Error::new(
                Status::Internal,
                format!("the ledger rejected nonexistent step {number}: {reason:?}"),
            );
        };
        rejection_error(engine, reason, RejectedCall::Commit { step, number })
    }
}
