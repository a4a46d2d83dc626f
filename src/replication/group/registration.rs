//! [`NodeRegistration`]: keeps a node's row in the routing table up to date.

use crate::base::SessionId;
use crate::ledger::replication::{
    NodeSpec, ReplicaPosition, RouteOp, RouteOutcome, RouteRejection, RouteTable,
};
use crate::replication::calls::{CallCompletion, CallPacer};
use crate::replication::command::{CallId, CallResult, HostCall};
use crate::replication::context::PollContext;

/// Interval at which a node without a group checks whether its host has data.
const PROBE_INTERVAL_US: u64 = 2_000_000;
/// Minimum interval between updates of the host callback errors that the node's row lists.
const ERRORS_INTERVAL_US: u64 = 1_000_000;
/// Backoff after the ledger has rejected a registration. A change in `circumstances` ends the
/// backoff early.
const REJECTED_RETRY_US: u64 = 10_000_000;

#[derive(Debug, Default)]
pub(crate) struct NodeRegistration {
    /// The properties with which the node registers. `step` fills in `has_data` and `errors`.
    pub(crate) spec: NodeSpec,
    /// The node's session; 0 while none is open.
    pub(crate) session: SessionId,
    /// ID of an earlier process that is known to have exited.
    pub(crate) exited: u64,
    /// Why the ledger rejected the last registration.
    pub(crate) rejection: Option<RouteRejection>,
    /// True once a closing node has unregistered, has failed to do so, or was not registered.
    pub(crate) has_left: bool,
    /// Whether the host has data outside any group; `None` until it is known.
    has_data: Option<bool>,
    /// True if the node belonged to a group at the last call of `step`.
    was_member: bool,
    /// The inputs that determine whether the ledger accepts a registration: the revision of the
    /// node's row, `exited` and `session`.
    circumstances: (u64, u64, SessionId),
    probe_pacer: CallPacer<()>,
    /// Allows one `Join` or `Leave` operation in flight at a time. The `bool` is true for `Leave`.
    pacer: CallPacer<bool>,
    next_errors_us: u64,
}

impl NodeRegistration {
    pub(crate) fn new(spec: NodeSpec) -> NodeRegistration {
        NodeRegistration { spec, ..NodeRegistration::default() }
    }

    /// Returns the session under which this process is registered; 0 if it is not.
    pub(crate) fn registered_session(&self, name: &str, table: &RouteTable) -> SessionId {
        let row = table.nodes.get(name).filter(|row| row.spec.process.id == self.spec.process.id);
        row.map(|row| row.session).filter(|session| *session == self.session).unwrap_or_default()
    }

    pub(crate) fn on_result(&mut self, call: CallId, completion: CallCompletion, now_us: u64) {
        if self.probe_pacer.awaits(call) {
            if let Some((_, result)) = self.probe_pacer.complete(call, completion, now_us) {
                // Unless the host reports `Empty`, assume that it has data.
                self.has_data =
                    Some(!matches!(result, CallResult::Position(ReplicaPosition::Empty)));
                self.probe_pacer.retry_us = now_us + PROBE_INTERVAL_US;
            }
        } else if let Some((is_leave, result)) = self.pacer.complete(call, completion, now_us) {
            self.has_left |= is_leave;
            match result {
                CallResult::Submitted(RouteOutcome::Rejected(reason)) => {
                    self.rejection = Some(reason);
                    self.pacer.retry_us = now_us + REJECTED_RETRY_US;
                }
                CallResult::Submitted(_) => self.rejection = None,
                _ => {}
            }
        }
    }

    /// Registers the node or updates its row. If the node is closing and `is_idle` is true,
    /// unregisters the node instead.
    pub(crate) fn step(&mut self, is_idle: bool, context: &mut PollContext<'_>) {
        let (table, is_closing) = (context.table, context.closing.is_some());
        if is_closing && context.session.0 == 0 {
            self.has_left = true;
        }
        if self.has_left {
            return;
        }
        let row = table.nodes.get(context.name);
        let circumstances = (row.map_or(0, |row| row.rev), self.exited, self.session);
        if self.pacer.call.is_none()
            && std::mem::replace(&mut self.circumstances, circumstances) != circumstances
        {
            self.pacer.retry_us = 0;
        }
        let is_member = table.groups_of(context.name).next().is_some();
        if std::mem::replace(&mut self.was_member, is_member) && !is_member {
            (self.has_data, self.probe_pacer.retry_us) = (None, 0);
        }
        if is_member {
            self.has_data = Some(false);
        } else if row.is_some_and(|row| !row.drops.is_empty()) {
            // The data belongs to former groups and is awaiting deletion, which the ledger tracks.
            self.has_data.get_or_insert(false);
        } else if !is_closing && context.can_call(&self.probe_pacer) {
            let call = HostCall::Position { group: self.spec.only_group.clone() };
            context.call_host(&mut self.probe_pacer, (), call);
        }
        if self.session.0 == 0 || !context.can_call(&self.pacer) {
            return;
        }
        if is_closing && is_idle {
            return context.submit(&mut self.pacer, true, RouteOp::Leave(self.spec.process.id));
        }
        let Some(has_data) = self.has_data else { return };
        let is_draining = self.spec.is_draining || is_closing;
        let errors = context.calls.errors();
        let spec = NodeSpec { has_data, is_draining, errors, ..self.spec.clone() };
        if let Some(row) = row.filter(|_| context.session.0 != 0)
            && (NodeSpec { errors: spec.errors.clone(), ..row.spec.clone() }) == spec
        {
            if row.spec.errors == spec.errors || !context.is_due(self.next_errors_us) {
                return;
            }
            self.next_errors_us = context.now_us + ERRORS_INTERVAL_US;
        }
        context.submit(&mut self.pacer, false, RouteOp::Join { spec, exited: self.exited });
    }
}
