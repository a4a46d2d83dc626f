//! Implements the ledger's [`Component`] interface for the orchestrator (the job scheduler).

use std::time::Duration;

use crate::base::{FeatureLevel, Key, Result, SessionId};

use super::super::acl::FULL_QUOTAS_LEVEL;
use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::locks::LockChange;
use super::super::recovery::Recovery;
use super::super::rejection::Rejection;
use super::op::{OrchOp, OrchOutcome};
use super::query::{OrchQuery, OrchQueryResult};
use super::quotas::session_amounts;
use super::snapshot::OrchImage;
use super::state::OrchestratorState;
use super::{DEFINITION_BYTES_MAX, DRIVER_KEY, RUN_RECORDS, SCHEDULES_WATCH_KEY, bounds};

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

    fn overwrites(op: &OrchOp) -> bool {
        matches!(
            op,
            OrchOp::Define { .. }
                | OrchOp::Remove { .. }
                | OrchOp::Pause { .. }
                | OrchOp::Unpause { .. }
                | OrchOp::Budget { .. }
                | OrchOp::Reset { .. }
        )
    }

    fn grows_state(op: &OrchOp) -> bool {
        op.grows_state()
    }

    fn feature_level(op: &OrchOp) -> FeatureLevel {
        match op {
            OrchOp::Define { schedule, .. } if schedule.on_failure.is_some() => RUN_RECORDS,
            _ => FeatureLevel::FIRST,
        }
    }

    fn cost(&self, op: &OrchOp) -> Duration {
        self.estimate(op).into()
    }

    fn apply(
        &mut self,
        op: &OrchOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<OrchOutcome, Rejection> {
        // Reject operations from an expired session. Proposals and the operations of an attempt
        // have no session, so they are exempt.
        if cx.session.0 != 0 && cx.requester.is_none() {
            return Err(Rejection::NoSession);
        }
        let mut amounts = self.amounts(op);
        amounts.extend(session_amounts(op, cx.session));
        if cx.common.level >= FULL_QUOTAS_LEVEL
            && let Some((item, bytes)) = self.checkpoint_amount(op)
        {
            if !cx.limit_allows(&item, bytes) {
                return Ok(OrchOutcome::Limit { max: DEFINITION_BYTES_MAX });
            }
            amounts.insert(item, bytes);
        }
        cx.check_quota(&amounts)?;
        let listings = self.accepted_listings(op).filter(|_| cx.common.level >= FULL_QUOTAS_LEVEL);
        let outcome = self.execute(op, cx);
        // A listing that is ignored must not replace the charge for the one that stays.
        let is_ignored = listings.is_some() && listings == self.accepted_listings(op);
        if outcome.took_effect() && !is_ignored {
            cx.record_charges(amounts);
        }
        if op.may_leave_backlog() {
            self.start_backlog(cx);
        }
        Ok(outcome)
    }

    fn query_level(query: &OrchQuery) -> FeatureLevel {
        match query {
            OrchQuery::Schedule(_)
            | OrchQuery::Schedules { .. }
            | OrchQuery::History { .. }
            | OrchQuery::Run(_)
            | OrchQuery::Runs { .. }
            | OrchQuery::Status(_)
            | OrchQuery::Changes(..)
            | OrchQuery::Worker(_)
            | OrchQuery::Unschedulable(_)
            | OrchQuery::LongestRuns { .. } => FeatureLevel::FIRST,
        }
    }

    fn query(&self, query: &OrchQuery, cx: &QueryContext<'_>) -> OrchQueryResult {
        let mut result = self.execute_query(query, cx.now);
        if let OrchQueryResult::Worker(view) = &mut result {
            view.recovery = Some(cx.token_floor);
        }
        result
    }

    fn recover(&mut self, recovery: Recovery, cx: &mut ComponentContext<'_>) {
        self.force_recovery(recovery, cx);
        self.debug_check();
    }

    fn write_snapshot(&self, out: &mut dyn FnMut(Self::Image) -> Result<()>) -> Result<()> {
        self.write_parts(&mut |part| out(Box::new(part)))
    }

    fn load_snapshot_part(&mut self, image: Self::Image) {
        self.read_part(*image);
    }

    fn deadline(&self) -> Option<u64> {
        if self.backlog.is_empty() { self.leases.first().map(|(at, _)| *at) } else { Some(0) }
    }

    fn expire(&mut self, limit: u32, cx: &mut ComponentContext<'_>) {
        self.cluster_time_ms = self.time.at(cx.now);
        self.expire_leases(limit, cx);
        self.continue_backlog(cx);
    }

    fn remove_session(&mut self, session: SessionId, cx: &mut ComponentContext<'_>) {
        self.remove_worker(session, cx);
        self.debug_check();
    }

    fn session_cost(&self, session: SessionId) -> Duration {
        self.work_to_remove(session).into()
    }

    fn tracks(&self, lock: &Key) -> bool {
        lock.as_bytes() == DRIVER_KEY
    }

    fn lock_changed(&mut self, _: &Key, change: LockChange, cx: &mut ComponentContext<'_>) {
        if let LockChange::Holder(token) = change {
            self.set_driver(token.is_some(), cx);
            self.debug_check();
        }
    }

    fn watch_revision(&self) -> Option<(&'static [u8], u64)> {
        Some((SCHEDULES_WATCH_KEY, self.version))
    }
}
