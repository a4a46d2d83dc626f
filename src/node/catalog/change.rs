//! Changes of the catalog: steps that are committed together.

use std::sync::Arc;
use std::time::Duration;

use super::core::{CatalogCore, outcome};
use super::reads::{RefusedCall, read_late_hosts, read_position, read_waits, refused};
use super::{checks, validation};
use crate::base::interrupt::{self, is_interrupted};
use crate::base::status::{FATAL, MAYBE_APPLIED};
use crate::base::{Error, Result, Status};
use crate::ledger::catalog::{
    CatalogObjection, CatalogOp, CatalogOutcome, CatalogPosition, CatalogStep,
};
use crate::ledger::{ComponentOp, Op, Request};
use crate::node::delivery::check_may_block;
use crate::node::session::Session;
use crate::node::wake::Deadline;

/// Interval at which a process without a catalog asks whether a change has settled.
const LOOK: Duration = Duration::from_millis(50);
/// Longest time until a process with a catalog asks again although it has heard of nothing.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// A change that has been committed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommittedChange {
    /// Position of a host that has applied the change.
    pub position: CatalogPosition,
    /// True once all hosts have applied it, and no transaction uses a version before it.
    pub settled: bool,
    /// Names of the hosts for which it has not settled, as far as they are known.
    pub waits_for: Vec<String>,
}

/// Stage of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChangeStage {
    /// Steps can be added.
    Open,
    /// It was sent, and perhaps committed. Only the same steps can be committed again.
    Sent,
}

/// Steps that are committed together, all or none. One thread at a time uses it. Dropping a change
/// that was not committed rolls it back.
pub struct CatalogChange {
    session: Session,
    /// The catalog of this process, if it has one.
    core: Option<Arc<CatalogCore>>,
    /// Random number by which the ledger knows a repetition.
    id: u128,
    steps: Vec<CatalogStep>,
    stage: ChangeStage,
    /// True if the host has checked the steps for the next commit.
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

    /// Adds a step. It is judged with the whole change, on what the steps before it leave.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for a name, kind or payload that no object can have;
    /// [`Status::Misuse`] once the change was sent.
    pub fn add(&mut self, step: CatalogStep) -> Result<()> {
        if self.stage != ChangeStage::Open {
            let text = "the change was sent already, and may have happened: begin another one";
            return Err(Error::new(Status::Misuse, text));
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

    /// Returns whether the change was sent and may have happened.
    pub fn may_have_happened(&self) -> bool {
        self.stage == ChangeStage::Sent
    }

    /// Forgets all steps but the first `len`. Has no effect once the change was sent.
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

    /// Commits the change, and waits for at most `wait` until it has settled. Before that, it waits
    /// for earlier changes of the same objects to settle.
    ///
    /// Returns without an error once the change is committed, settled or not. A host of this process
    /// has applied it then, unless it has not done so in time.
    ///
    /// # Errors
    /// Nothing has happened after [`Status::Exists`], [`Status::NotFound`], [`Status::Conflict`]
    /// (another version than expected), [`Status::Unsafe`] (children would be dropped),
    /// [`Status::Unsettled`] with the nodes that earlier changes wait for, [`Status::Unsupported`]
    /// with the node that does not know a kind, [`Status::InvalidArgument`], [`Status::Limit`],
    /// [`Status::Forbidden`], and errors of [`super::SchemaHost::check_batch`].
    /// After [`Status::Unavailable`] the change may have happened: commit it again, which has no second
    /// effect. It may have happened too after [`Status::Closed`] and [`Status::Poisoned`].
    /// [`Status::WouldDeadlock`] inside a callback.
    pub fn commit(&mut self, wait: Duration) -> Result<CommittedChange> {
        check_may_block()?;
        self.session.ready()?;
        let deadline = Deadline::after(wait);
        let is_checked = std::mem::take(&mut self.is_checked);
        // A host may object to what the first attempt has done.
        if !self.may_have_happened() {
            self.check(is_checked)?;
        }
        let version = loop {
            let news = self.news();
            match self.propose()? {
                CatalogOutcome::Committed { version } => break version,
                CatalogOutcome::Refused { step, why } => {
                    let (CatalogObjection::Unsettled { family }
                    | CatalogObjection::NameTaken { family }) = why
                    else {
                        return Err(self.refused(step, why));
                    };
                    if deadline.left().is_zero() {
                        return Err(self.refused(step, why));
                    }
                    self.wait_for_family(family, news, &deadline)?;
                }
                other => {
                    return Err(Error::new(Status::Internal, format!("no commit: {other:?}")));
                }
            }
        };
        if let Some(core) = &self.core {
            core.wait_applied(version, &deadline);
        }
        Ok(self.wait_settled(version, &deadline))
    }

    /// Notes that the host of this process has checked the steps. The next commit does not ask it
    /// again.
    pub fn note_checked(&mut self) {
        self.is_checked = true;
    }

    /// Has a host check the steps: that of this catalog, or another one.
    fn check(&self, is_checked: bool) -> Result<()> {
        let request = self.request(self.steps.clone());
        let Some((_, steps)) = validation::checked_steps(&request) else { return Ok(()) };
        let own = self.core.as_ref().filter(|core| core.host.has_check());
        if let Some(core) = own.filter(|_| !is_checked) {
            checks::call(&*core.host, steps)?;
        }
        let context = &self.session.context;
        // The host of a client cannot vouch for the hosts of the members.
        if (is_checked || own.is_some()) && !context.engine.is_client() {
            return Ok(());
        }
        request.admit()?;
        validation::check(context, &request, context.request_timeout())
    }

    /// As [`crate::node::Node::poison`], for the node of this change.
    pub fn poison_node(&self, why: &str) {
        self.session.poison_node(why);
    }

    fn propose(&mut self) -> Result<CatalogOutcome> {
        let request = self.request(self.steps.clone());
        request.admit()?;
        let before = std::mem::replace(&mut self.stage, ChangeStage::Sent);
        let answer = outcome(self.session.context.engine.execute(&request));
        match &answer {
            Ok(CatalogOutcome::Refused { .. }) => self.stage = ChangeStage::Open,
            // Such as a missing permission.
            Err(error) if !error.status().is(MAYBE_APPLIED) && !error.status().is(FATAL) => {
                self.stage = before;
            }
            _ => {}
        }
        answer
    }

    /// Waits until a committed change has settled.
    fn wait_settled(&self, version: u64, deadline: &Deadline) -> CommittedChange {
        let engine = &self.session.context.engine;
        let known = self.core.as_ref().and_then(|core| core.position());
        let lineage = known.or_else(|| read_position(engine).ok()).map_or(0, |known| known.lineage);
        let position = CatalogPosition { lineage, version };
        loop {
            let news = self.news();
            let waits_for = read_late_hosts(engine, version);
            let settled = waits_for.as_ref().is_ok_and(Vec::is_empty);
            let is_over = deadline.left().is_zero() || is_interrupted();
            if settled || is_over || self.session.context.check().is_err() {
                let waits_for = waits_for.unwrap_or_default();
                return CommittedChange { position, settled, waits_for };
            }
            self.wait_for_news(news, deadline);
        }
    }

    /// Waits until the last change of a family has settled, or the deadline is over. Only reads: each
    /// proposal would be another entry in the log.
    fn wait_for_family(&self, family: u64, mut news: u64, deadline: &Deadline) -> Result<()> {
        loop {
            self.wait_for_news(news, deadline);
            interrupt::check()?;
            news = self.news();
            let waits_for = read_waits(&self.session.context.engine, 0, family);
            if deadline.left().is_zero() || !waits_for.is_ok_and(|hosts| !hosts.is_empty()) {
                return Ok(());
            }
        }
    }

    fn news(&self) -> u64 {
        self.core.as_ref().map_or(0, |core| core.news())
    }

    /// Waits until the catalog may have changed.
    fn wait_for_news(&self, news: u64, deadline: &Deadline) {
        match &self.core {
            Some(core) => core.wait_for_news(news, deadline.left().min(LOOK_AGAIN)),
            None => std::thread::sleep(deadline.left().min(LOOK)),
        }
    }

    fn refused(&self, step: u32, why: CatalogObjection) -> Error {
        let (engine, number) = (&self.session.context.engine, step as usize + 1);
        let Some(step) = self.steps.get(step as usize) else {
            return Error::new(Status::Internal, format!("no step {number} of a change: {why:?}"));
        };
        refused(engine, why, RefusedCall::Commit { step, number })
    }
}
