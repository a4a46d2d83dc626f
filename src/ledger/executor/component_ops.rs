//! Executes the operations of components, and records administrative operations in the history.

use crate::base::SessionId;

use super::super::acl::Caller;
use super::super::command::{Op, Request};
use super::super::component_calls::ComponentCall;
use super::super::components::{ComponentOp, ComponentRunner, Registered};
use super::super::history::{AuditedOp, has_succeeded};
use super::super::outcome::Outcome;
use super::super::rejection::Rejection;
use super::Executor;

impl Executor<'_> {
    /// Applies an administrative operation, and records it unless it is rejected or is a retry.
    pub(super) fn execute_audited(&mut self, request: &Request, audited: &AuditedOp) -> Outcome {
        let request = request.unwrapped(audited);
        // The other operations are applied whatever their sequence number is.
        let is_retry = matches!(request.op, Op::Component(_) | Op::Client(_))
            && self.cx.sessions.has_seen_seq(request.session, request.seq);
        let event = audited.event(&self.cx.components.acl);
        let Some(mut event) = event.filter(|_| !is_retry) else {
            return self.execute(&request);
        };
        // The command is listed before its effects, with the state that it found.
        self.cx.components.replication.add_group_state(&mut event);
        let seq = self.cx.components.history.next_seq();
        let outcome = self.execute(&request);
        if has_succeeded(outcome) {
            self.cx.add_to_history(event, Some(seq));
        }
        outcome
    }

    /// Applies a component operation. `session` is 0 if the request has no session.
    pub(super) fn execute_component(
        &mut self,
        session: SessionId,
        caller: Option<&Caller>,
        op: &ComponentOp,
    ) -> Outcome {
        let is_acl_op = matches!(op, ComponentOp::Acl(_));
        let old_acl = is_acl_op.then(|| self.cx.components.acl.server_table());
        let result = op.run(&mut SessionRunner { executor: self, session, caller });
        if old_acl.is_some_and(|old| old != self.cx.components.acl.server_table()) {
            self.cx.apply_acl();
        }
        result.map_or_else(Outcome::Rejected, Outcome::Component)
    }
}

/// Runs component operations on behalf of one session.
struct SessionRunner<'r, 'a> {
    executor: &'r mut Executor<'a>,
    session: SessionId,
    caller: Option<&'r Caller>,
}

impl ComponentRunner for SessionRunner<'_, '_> {
    fn run<C: Registered>(&mut self, op: &C::Op) -> Result<C::Outcome, Rejection> {
        let Executor { locks, cx } = &mut *self.executor;
        let failed_lock_check = C::required_lock(op).and_then(|required| {
            locks.check_holder(cx, &required.key, self.session, required.token).err()
        });
        let keys = C::select(cx.components).0.locks_read(op);
        let holders = keys.iter().map(|key| locks.first_holder(cx.sessions, cx.now, key));
        let call = ComponentCall {
            session: self.session,
            caller: self.caller,
            failed_lock_check,
            lock_holders: holders.collect(),
        };
        cx.with_component(C::select, call, |state, cx| state.apply(op, cx))
    }
}
