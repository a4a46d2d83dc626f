//! [`NodeRegistration`]: keeps a node's row in the routing table up to date.

use std::time::Duration;

use crate::base::{LocalTime, SessionId};
use crate::ledger::replication::{
    NodeSpec, ReplicaPosition, RouteOp, RouteOutcome, RouteRejection, RouteTable,
};
use crate::replication::calls::{CallCompletion, CallPacer};
use crate::replication::command::{CallId, CallResult, HostCall};
use crate::replication::context::PollContext;

/// Interval at which a node without a group checks whether its host has data.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum interval between updates of the host callback errors that the node's row lists.
const ERRORS_INTERVAL: Duration = Duration::from_secs(1);
/// Backoff after the ledger has rejected a registration. A change in `circumstances` ends the
/// backoff early.
const REJECTED_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The inputs that determine whether the ledger accepts a registration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct JoinCircumstances {
    /// Revision of the node's row.
    rev: Option<u64>,
    exited: Option<u64>,
    session: Option<SessionId>,
}

#[derive(Debug, PartialEq, Eq)]
enum RegistrationCall {
    Join,
    Leave,
}

#[derive(Debug, Default)]
pub(crate) struct NodeRegistration {
    /// The properties with which the node registers. `step` fills in `has_data` and `errors`.
    pub(crate) spec: NodeSpec,
    /// The node's session; `None` while none is open.
    pub(crate) session: Option<SessionId>,
    /// ID of an earlier process that is known to have exited.
    pub(crate) exited: Option<u64>,
    /// Why the ledger rejected the last registration.
    pub(crate) rejection: Option<RouteRejection>,
    /// True once a closing node has unregistered, has failed to do so, or was not registered.
    pub(crate) has_left: bool,
    /// Whether the host has data outside any group; `None` until it is known.
    has_data: Option<bool>,
    /// True if the node belonged to a group at the last call of `step`.
    was_member: bool,
    circumstances: JoinCircumstances,
    probe_pacer: CallPacer<()>,
    pacer: CallPacer<RegistrationCall>,
    next_errors: LocalTime,
}

impl NodeRegistration {
    pub(crate) fn new(spec: NodeSpec) -> NodeRegistration {
        NodeRegistration { spec, ..NodeRegistration::default() }
    }

    /// Returns the session under which this process is registered.
    pub(crate) fn registered_session(&self, name: &str, table: &RouteTable) -> Option<SessionId> {
        let row = table.nodes.get(name).filter(|row| row.spec.process.id == self.spec.process.id);
        row.filter(|row| row.session == self.session)?.session
    }

    pub(crate) fn on_result(&mut self, call: CallId, completion: CallCompletion, now: LocalTime) {
        if self.probe_pacer.awaits(call) {
            if let Some((_, result)) = self.probe_pacer.complete(call, completion, now) {
                // Unless the host reports `Empty`, assume that it has data.
                self.has_data =
                    Some(!matches!(result, CallResult::Position(ReplicaPosition::Empty)));
                self.spec.position = match result {
                    CallResult::Position(position) if !self.spec.stores_shards() => Some(position),
                    _ => None,
                };
                self.probe_pacer.retry_at = now + PROBE_INTERVAL;
            }
        } else if let Some((kind, result)) = self.pacer.complete(call, completion, now) {
            self.has_left |= kind == RegistrationCall::Leave;
            match result {
                CallResult::Submitted(RouteOutcome::Rejected(reason)) => {
                    self.rejection = Some(reason);
                    self.pacer.retry_at = now + REJECTED_RETRY_DELAY;
                }
                CallResult::Submitted(_) => self.rejection = None,
                _ => {}
            }
        }
    }

    /// Registers the node or updates its row. If the node is closing and `is_idle` is true,
    /// unregisters the node instead.
    pub(crate) fn step(&mut self, is_idle: bool, context: &mut PollContext<'_>) {
        let table = context.table;
        let is_closing = context.closing.is_some();
        if is_closing && context.session.is_none() {
            self.has_left = true;
        }
        if self.has_left {
            return;
        }
        let row = table.nodes.get(context.name);
        let circumstances = JoinCircumstances {
            rev: row.map(|row| row.rev),
            exited: self.exited,
            session: self.session,
        };
        if self.pacer.call.is_none()
            && std::mem::replace(&mut self.circumstances, circumstances) != circumstances
        {
            self.pacer.retry_at = context.now;
        }
        let is_member = table.groups_of(context.name).next().is_some();
        if std::mem::replace(&mut self.was_member, is_member) && !is_member {
            self.has_data = None;
            self.probe_pacer.retry_at = context.now;
        }
        if is_member {
            self.has_data = Some(false);
            self.spec.position = None;
        } else if row.is_some_and(|row| !row.drops.is_empty()) {
            // The data belongs to former groups and is awaiting deletion, which the ledger tracks.
            self.has_data.get_or_insert(false);
        } else if !is_closing && context.can_call(&self.probe_pacer) {
            let call = HostCall::Position { group: self.spec.only_group.clone() };
            context.call_host(&mut self.probe_pacer, (), call);
        }
        if self.session.is_none() || !context.can_call(&self.pacer) {
            return;
        }
        if is_closing && is_idle {
            return context.submit(
                &mut self.pacer,
                RegistrationCall::Leave,
                RouteOp::Leave(self.spec.process.id),
            );
        }
        let Some(has_data) = self.has_data else { return };
        let is_draining = self.spec.is_draining || is_closing;
        let errors = context.calls.errors();
        let spec = NodeSpec { has_data, is_draining, errors, ..self.spec.clone() };
        if context.session.is_some()
            && let Some(row) = row
            && (NodeSpec { errors: spec.errors.clone(), ..row.spec.clone() }) == spec
        {
            if row.spec.errors == spec.errors || !context.is_due(self.next_errors) {
                return;
            }
            self.next_errors = context.now + ERRORS_INTERVAL;
        }
        context.submit(
            &mut self.pacer,
            RegistrationCall::Join,
            RouteOp::Join { spec: Box::new(spec), exited: self.exited },
        );
    }
}
