//! Implements the ledger's [`Component`] interface for the orchestrator.

use crate::base::{Result, SessionId};

use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::refusal::Refusal;
use super::bounds;
use super::image::OrchImage;
use super::op::{OrchAnswer, OrchOp};
use super::query::{OrchQuery, OrchQueryResult};
use super::state::OrchestratorState;

impl Component for OrchestratorState {
    type Op = OrchOp;
    type Outcome = OrchAnswer;
    type Query = OrchQuery;
    type QueryResult = OrchQueryResult;
    type Image = Box<OrchImage>;

    fn check(op: &OrchOp) -> Result<()> {
        bounds::check(op)
    }

    fn may_repeat(op: &OrchOp) -> bool {
        op.may_be_repeated()
    }

    fn is_new_work(op: &OrchOp) -> bool {
        op.is_new_work()
    }

    fn apply(
        &mut self,
        op: &OrchOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<OrchAnswer, Refusal> {
        // Reject operations from an expired session. Driver proposals carry no session (0).
        if cx.session.0 != 0 && cx.asker.is_none() {
            return Err(Refusal::NoSession);
        }
        Ok(self.answer(op, cx))
    }

    fn query(&self, query: &OrchQuery, cx: &QueryContext<'_>) -> OrchQueryResult {
        self.ask(query, cx.now)
    }

    fn image(&self, out: &mut dyn FnMut(Self::Image) -> Result<()>) -> Result<()> {
        self.write_parts(&mut |part| out(Box::new(part)))
    }

    fn load(&mut self, image: Self::Image) {
        self.read_part(*image);
    }

    fn deadline(&self) -> Option<u64> {
        self.nearest()
    }

    fn names_ended_session(&self, lives: &dyn Fn(SessionId) -> bool) -> bool {
        self.has_gone(lives)
    }

    fn expire(&mut self, limit: u32, cx: &mut ComponentContext<'_>) {
        self.end_leases(limit, cx);
    }

    fn forget_session(&mut self, session: SessionId, cx: &mut ComponentContext<'_>) {
        self.strike_off(&|gone| gone == session);
        cx.wake(SessionId(0));
    }
}
