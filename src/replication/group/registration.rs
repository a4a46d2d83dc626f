//! [`NodeRegistration`]: keeps a node's row in the replication table up to date.

use std::time::Duration;

use crate::base::{LocalTime, SessionId};
use crate::ledger::replication::{
    CallbackError, ExitLock, HostSpec, HostStage, NodeRow, NodeSpec, ReplicaId, ReplicaPosition,
    ReplicationOp, ReplicationOutcome, ReplicationRejection, ReplicationTable,
};
use crate::replication::calls::{CallCompletion, CallLane, CallPacer};
use crate::replication::command::{CallId, CallResult, HostCall};
use crate::replication::context::{CloseDeadlines, PollContext};

/// Interval at which a host without a group is asked whether it has data.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum interval between updates of the host callback errors that the node's row lists.
const ERRORS_INTERVAL: Duration = Duration::from_secs(1);
/// Backoff after the ledger has rejected a registration. A change in `circumstances` ends the
/// backoff early.
const REJECTED_RETRY_DELAY: Duration = Duration::from_secs(10);
/// The same while another process has this node's name. No row shows when that one loses contact.
const NAME_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The inputs that determine whether the ledger accepts a registration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct JoinCircumstances {
    /// Revision of the node's row.
    rev: Option<u64>,
    exited: Option<ExitLock>,
    session: Option<SessionId>,
    hosts: usize,
}

/// One of this node's hosts.
#[derive(Debug, Default)]
pub(crate) struct LocalHost {
    pub(crate) spec: HostSpec,
    pub(crate) closing: Option<CloseDeadlines>,
    /// True once a closing host has nothing left to do but unregister.
    pub(crate) has_stopped: bool,
    /// True once a closing host has unregistered, has failed to do so, or was not registered.
    pub(crate) has_left: bool,
    /// True once `spec.has_data` is known.
    is_probed: bool,
    /// True if the host does not support its group's mode.
    is_unsuitable: bool,
    /// True if the host belonged to a group at the last probe.
    was_member: bool,
    probe_pacer: CallPacer<()>,
}

impl LocalHost {
    /// Returns this host's entry in its node's row.
    pub(crate) fn registered_in<'a>(&self, row: &'a NodeRow) -> Option<&'a HostSpec> {
        let entry = match &self.spec.group {
            Some(group) => row.spec.host(group),
            None => row.spec.hosts.first(),
        };
        entry.filter(|entry| entry.id == self.spec.id)
    }

    fn check_mode(&mut self, context: &PollContext<'_>) {
        let row = self.spec.group.as_ref().and_then(|group| context.table.group(group));
        let row = row.filter(|row| {
            row.replica(context.name).is_some() && !self.spec.modes.contains(&row.settings.mode)
        });
        if !std::mem::replace(&mut self.is_unsuitable, row.is_some())
            && let Some(row) = row
        {
            let mode = row.settings.mode.as_str();
            tracing::error!(
                group = row.name,
                "cannot register: the host does not support `{mode}` mode"
            );
        }
    }

    /// Finds out whether the host has data that belongs to no group.
    fn probe(&mut self, context: &mut PollContext<'_>) {
        let table = context.table;
        let is_member = match &self.spec.group {
            Some(group) => {
                table.group(group).is_some_and(|row| row.replica(context.name).is_some())
            }
            None => table.replica_count(context.name) > 0,
        };
        // Such data belongs to former groups and is awaiting deletion, which the ledger tracks.
        let is_dropping = self.spec.group.is_none()
            && table.nodes.get(context.name).is_some_and(|row| !row.drops.is_empty());
        if std::mem::replace(&mut self.was_member, is_member) && !is_member {
            self.spec.has_data = !is_dropping;
            self.spec.position = None;
            self.probe_pacer.retry_at = context.now;
        }
        self.is_probed |= is_member || is_dropping;
        if is_member {
            self.spec.has_data = false;
        } else if !is_dropping && self.closing.is_none() && context.can_call(&self.probe_pacer) {
            context.lane = CallLane::Probe(self.spec.group.clone());
            let call = HostCall::Position { group: self.spec.group.clone() };
            context.call_host(&mut self.probe_pacer, (), call);
        }
    }

    pub(crate) fn on_probed(&mut self, call: CallId, completion: CallCompletion, now: LocalTime) {
        let Some((_, result)) = self.probe_pacer.complete(call, completion, now) else { return };
        let position = match result {
            CallResult::Position(report) => Some(report.position),
            _ => None,
        };
        // Unless the host reports `Empty`, assume that it has data.
        self.spec.has_data = position != Some(ReplicaPosition::Empty);
        self.spec.position = position.filter(|_| self.spec.group.is_some());
        self.is_probed = true;
        self.probe_pacer.retry_at = now + PROBE_INTERVAL;
    }
}

#[derive(Debug, Default)]
pub(crate) struct NodeRegistration {
    /// The properties with which the node registers. `step` adds `hosts` and `errors`.
    pub(crate) spec: NodeSpec,
    /// In the order of [`NodeSpec::hosts`].
    pub(crate) hosts: Vec<LocalHost>,
    /// The node's session; `None` while none is open.
    pub(crate) session: Option<SessionId>,
    pub(crate) is_draining: bool,
    /// The lock of an earlier process that has provably exited.
    pub(crate) exited: Option<ExitLock>,
    /// Why the ledger rejected the last registration.
    pub(crate) rejection: Option<ReplicationRejection>,
    circumstances: JoinCircumstances,
    /// The call in flight, with the hosts that it unregisters.
    pacer: CallPacer<Vec<ReplicaId>>,
    /// The callbacks' errors at the last step.
    errors: Vec<CallbackError>,
    next_errors: LocalTime,
}

impl NodeRegistration {
    pub(crate) fn new(spec: NodeSpec) -> NodeRegistration {
        NodeRegistration { spec, ..NodeRegistration::default() }
    }

    /// Returns the index of [`NodeRegistration::host`], or else where that host belongs.
    pub(crate) fn search(&self, group: Option<&str>) -> Result<usize, usize> {
        self.hosts.binary_search_by(|host| host.spec.group.as_deref().or(group).cmp(&group))
    }

    /// Returns the shard host, or else the replica host of `group`.
    pub(crate) fn host(&self, group: Option<&str>) -> Option<&LocalHost> {
        self.hosts.get(self.search(group).ok()?)
    }

    pub(crate) fn host_mut(&mut self, group: Option<&str>) -> Option<&mut LocalHost> {
        let index = self.search(group).ok()?;
        self.hosts.get_mut(index)
    }

    pub(crate) fn add_host(&mut self, spec: HostSpec) {
        let found = self.search(spec.group.as_deref());
        debug_assert!(found.is_err(), "a group has one host per node");
        if let Err(index) = found {
            self.hosts.insert(index, LocalHost { spec, ..LocalHost::default() });
        }
    }

    /// Returns the node's row, if this process is the last to have registered.
    pub(crate) fn own_row<'a>(
        &self,
        name: &str,
        table: &'a ReplicationTable,
    ) -> Option<&'a NodeRow> {
        table.nodes.get(name).filter(|row| row.spec.process.id == self.spec.process.id)
    }

    /// Returns the session under which this process is registered.
    pub(crate) fn registered_session(
        &self,
        name: &str,
        table: &ReplicationTable,
    ) -> Option<SessionId> {
        self.own_row(name, table).filter(|row| row.session == self.session)?.session
    }

    /// Returns whether the next call waits for a revision of the table after `rev`.
    pub(crate) fn awaits_table_after(&self, rev: u64) -> bool {
        self.pacer.rev > Some(rev)
    }

    pub(crate) fn on_result(&mut self, call: CallId, completion: CallCompletion, now: LocalTime) {
        let Some((leaving, result)) = self.pacer.complete(call, completion, now) else { return };
        for host in &mut self.hosts {
            host.has_left |= leaving.contains(&host.spec.id);
        }
        match result {
            CallResult::Submitted(ReplicationOutcome::Rejected(reason)) => {
                self.pacer.retry_at = match reason {
                    ReplicationRejection::NameInUse => now + NAME_RETRY_DELAY,
                    _ => now + REJECTED_RETRY_DELAY,
                };
                self.rejection = Some(reason);
            }
            CallResult::Submitted(_) => self.rejection = None,
            _ => {}
        }
    }

    fn current_errors(&self, context: &PollContext<'_>) -> Vec<CallbackError> {
        if self.host(None).is_some() {
            context.calls.errors()
        } else {
            context.calls.errors_by_group()
        }
    }

    /// Returns the hosts to register. The ledger would reject the whole node for an unsuitable one.
    fn running(&self) -> impl Iterator<Item = &HostSpec> {
        let hosts = self.hosts.iter();
        hosts.filter(|h| h.is_probed && !h.has_stopped && !h.is_unsuitable).map(|host| &host.spec)
    }

    /// Returns whether a callback has begun or ceased to fail since the last step.
    pub(crate) fn has_new_errors(&self, context: &PollContext<'_>) -> bool {
        self.errors != self.current_errors(context)
    }

    /// Registers the node or updates its row. Unregisters the node once all its hosts have stopped.
    pub(crate) fn step(&mut self, context: &mut PollContext<'_>) {
        self.errors = self.current_errors(context);
        let is_registered = self.registered_session(context.name, context.table).is_some();
        for host in &mut self.hosts {
            let is_closing = host.closing.is_some();
            host.has_left |= is_closing && !is_registered;
            host.has_stopped |= host.has_left;
            host.spec.stage =
                if self.is_draining || is_closing { HostStage::Draining } else { HostStage::Open };
            host.probe(context);
            host.check_mode(context);
        }
        context.lane = CallLane::Node;
        let row = context.table.nodes.get(context.name);
        let circumstances = JoinCircumstances {
            rev: row.map(|row| row.rev),
            exited: self.exited,
            session: self.session,
            hosts: self.running().count(),
        };
        if self.pacer.call.is_none()
            && std::mem::replace(&mut self.circumstances, circumstances) != circumstances
        {
            self.pacer.retry_at = context.now;
        }
        if self.session.is_none() || !context.can_call(&self.pacer) {
            return;
        }
        let leaving = self.hosts.iter().filter(|host| host.has_stopped && !host.has_left);
        let leaving: Vec<ReplicaId> = leaving.map(|host| host.spec.id).collect();
        if self.running().next().is_none() {
            if is_registered {
                let op = ReplicationOp::Leave(self.spec.process.id);
                context.submit(&mut self.pacer, leaving, op);
            }
            return;
        }
        let errors = self.errors.clone();
        if is_registered
            && leaving.is_empty()
            && let Some(row) = row
            && row.spec.process == self.spec.process
            && row.spec.open_hosts().eq(self.running())
        {
            if row.spec.errors == errors || !context.is_due(self.next_errors) {
                return;
            }
            self.next_errors = context.now + ERRORS_INTERVAL;
        }
        // A member's position is obsolete. That alone is no reason to register again, because every
        // server that shares a group with this one would have to read the row.
        for host in self.hosts.iter_mut().filter(|host| host.was_member) {
            host.spec.position = None;
        }
        let hosts = self.running().cloned().collect();
        let spec = Box::new(NodeSpec { hosts, errors, ..self.spec.clone() });
        context.submit(&mut self.pacer, leaving, ReplicationOp::Join { spec, exited: self.exited });
    }
}
