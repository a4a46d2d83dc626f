//! Implements the ledger's [`Component`] interface for the orchestrator (the job scheduler).

use crate::base::{Result, SessionId};

use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::recovery::Recovery;
use super::super::rejection::Rejection;
use super::bounds;
use super::op::{OrchOp, OrchOutcome};
use super::query::{OrchQuery, OrchQueryResult};
use super::snapshot::OrchImage;
use super::state::OrchestratorState;

impl Component for OrchestratorState {
    type Op = OrchOp;
    type Outcome = OrchOutcome;
    type Query = OrchQuery;
    type QueryResult = OrchQueryResult;
    type Image = Box<OrchImage>;

    fn check(op: &OrchOp) -> Result<()> {
        bounds::check(op)
    }

    fn is_idempotent(op: &OrchOp) -> bool {
        op.is_idempotent()
    }

    fn grows_state(op: &OrchOp) -> bool {
        op.grows_state()
    }

    fn apply(
        &mut self,
        op: &OrchOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<OrchOutcome, Rejection> {
        // Reject operations from an expired session. The driver submits its operations without a
        // session, as session 0, so those operations are exempt.
        if cx.session.0 != 0 && cx.requester.is_none() {
            return Err(Rejection::NoSession);
        }
        let amounts = self.amounts(op);
        cx.check_quota(&amounts)?;
        let outcome = self.execute(op, cx);
        if outcome.took_effect() {
            cx.record_charges(amounts);
        }
        Ok(outcome)
    }

    fn query(&self, query: &OrchQuery, cx: &QueryContext<'_>) -> OrchQueryResult {
        self.execute_query(query, cx.now)
    }

    fn recover(&mut self, recovery: Recovery, cx: &mut ComponentContext<'_>) {
        self.force_recovery(recovery, cx);
    }

    fn write_snapshot(&self, out: &mut dyn FnMut(Self::Image) -> Result<()>) -> Result<()> {
        self.write_parts(&mut |part| out(Box::new(part)))
    }

    fn load_snapshot_part(&mut self, image: Self::Image) {
        self.read_part(*image);
    }

    fn deadline(&self) -> Option<u64> {
        self.next_lease_expiry()
    }

    fn references_dead_session(&self, is_alive: &dyn Fn(SessionId) -> bool) -> bool {
        self.has_dead_session(is_alive)
    }

    fn expire(&mut self, limit: u32, cx: &mut ComponentContext<'_>) {
        self.expire_leases(limit, cx);
    }

    fn remove_session(&mut self, session: SessionId, cx: &mut ComponentContext<'_>) {
        self.remove_sessions(&|other| other == session);
        cx.wake(SessionId(0));
    }
}
