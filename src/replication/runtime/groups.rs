//! What a node knows about its groups from its own copy of the replication table, and resignation.

use std::sync::Arc;
use std::time::Duration;

use super::RouteReplica;
use super::Shards;
use super::admin::errors::rejection_error;
use super::admin::{SwitchoverRequest, switchover_result, timeout_error};
use super::core::{ReplicationCore, ReplicationState};
use super::open_host::OpenHost;
use crate::base::sync::lock;
use crate::base::{CollectTree, Error, NodeId, Result, Status, interrupt};
use crate::ledger::replication::{
    GroupRow, PrimaryOp, ProgressPage, ReplicationCommand, ReplicationOp, ReplicationOutcome,
    ReplicationTable, group_lock_key,
};
use crate::ledger::{RequiredLock, missing_serve};
use crate::node::delivery::check_may_block;
use crate::node::table_feed::read_progress;
use crate::replication::exchange::PrimaryStanding;
use crate::replication::explain::describe_wait_for_ready;
use crate::replication::{
    ExplainSubject, Explanation, GroupState, GroupStatus, ProblemCode, ReplicaRole, ReplicaState,
    TableView,
};

impl ReplicationCore {
    /// Reads the reported positions of a subject's groups. Returns an empty page if the ledger is
    /// unavailable.
    fn progress(&self, subject: ExplainSubject<'_>) -> Result<ProgressPage> {
        check_may_block()?;
        let groups = self.with_state(|state| subject.groups(state.view().table))?;
        if !self.is_responding() {
            return Ok(ProgressPage::default());
        }
        match read_progress(self.engine(), &groups) {
            Err(error) if error.status() == Status::Unavailable => Ok(ProgressPage::default()),
            result => result,
        }
    }

    pub(super) fn is_responding(&self) -> bool {
        !self.engine().needs_quorum() || self.session.state.is_responding()
    }

    /// Returns the status of a replica host's group; `None` if the group does not exist.
    pub(super) fn status(&self, group: &str) -> Result<Option<GroupStatus>> {
        check_may_block()?;
        let is_loaded =
            |state: &ReplicationState| state.refresh.loaded_groups.contains(group).then_some(());
        if self.wait_for(self.session.request_timeout(), is_loaded)?.is_none() {
            return Err(Error::new(Status::Unavailable, "timed out reading the replication table"));
        }
        let page = self.progress(ExplainSubject::Group(group))?;
        self.wait_for_revision(page.rev)?;
        self.with_state(|state| {
            Some(self.local_status(state, state.driver.table().group(group)?, &page))
        })
    }

    /// In an outage the table is stale, but a group's servers still know their primary's standing.
    fn local_status(
        &self,
        state: &ReplicationState,
        row: &GroupRow,
        page: &ProgressPage,
    ) -> GroupStatus {
        let driver = &state.driver;
        let table = driver.table();
        let may_resume = row.incumbent().is_some();
        let mut row = row.clone();
        let mut primary = driver.primaries().get(&row.name).cloned();
        let needs_promises =
            !self.is_responding() && row.is_armed() && row.replica(self.session.name()).is_some();
        match driver.standing(&row, self.now()) {
            Some(PrimaryStanding::Promised) => row.lease = None,
            Some(PrimaryStanding::Unable) | None
                if needs_promises || driver.is_suspended(&row.name) =>
            {
                row.revoke();
                primary = None;
            }
            _ => {}
        }
        let primaries =
            primary.into_iter().map(|primary| (row.name.clone(), primary)).collect_tree();
        let view = TableView { table, primaries: &primaries };
        let mut status = view.group(&row, page, &state.hints.unreachable(table));
        if may_resume && status.primary.is_none() {
            status.state = GroupState::Suspended;
        }
        if needs_promises && status.primary.is_some() {
            // The primary could not serve if an in-sync replica had stopped or fallen behind.
            let unreported =
                status.replicas.iter_mut().filter(|r| r.state == ReplicaState::Unknown);
            unreported.for_each(|replica| replica.state = ReplicaState::InSync);
        }
        status
    }

    /// Returns this node's groups. While the ledger does not respond, the node knows the state only
    /// of those that have failsafe, or whose suspended primary it is.
    pub(super) fn own_groups(self: &Arc<Self>) -> Vec<GroupStatus> {
        let page = self.recent_progress();
        let state = lock(&self.state);
        let table = state.driver.table();
        let is_known = |group: &&GroupRow| {
            page.is_some()
                || !self.is_responding() && table.has_failsafe(group)
                || state.driver.is_suspended(&group.name)
        };
        let groups = table.groups_of(self.session.name()).filter(is_known);
        let page = page.clone().unwrap_or_default();
        groups.map(|group| self.local_status(&state, group, &page)).collect()
    }

    /// Returns whether one of this node's groups is serving, and would continue without the ledger.
    pub(super) fn has_armed_group(&self) -> bool {
        let driver = &lock(&self.state).driver;
        let can_serve = |group| {
            driver
                .standing(group, self.now())
                .is_some_and(|standing| standing != PrimaryStanding::Unable)
        };
        self.check_open().is_ok()
            && driver
                .table()
                .groups_of(self.session.name())
                .any(|group| group.is_armed() && can_serve(group))
    }

    pub(super) fn explain(&self, subject: ExplainSubject<'_>) -> Result<Vec<Explanation>> {
        let page = self.progress(subject)?;
        let name = self.session.name();
        self.with_state(|state| {
            let mut explanations = state.view().explain(subject, &page);
            if subject.covers_server(name)
                && let Some(reason) = state.driver.registration_rejection()
            {
                let error = rejection_error(reason, None, state.view().table);
                let message = format!("cannot register: {}", error.message());
                let problem = ProblemCode::RegistrationRejected.with(message);
                explanations.push(problem.of(ExplainSubject::Server(name)));
            }
            explanations
        })
    }

    pub(super) fn wait_registered(&self, group: &str, timeout: Duration) -> Result<()> {
        check_may_block()?;
        let name = self.session.name();
        let obstacle = |state: &ReplicationState| {
            let (driver, table) = (&state.driver, state.driver.table());
            let row =
                table.nodes.get(name).filter(|_| driver.is_registered() && self.is_responding());
            match (
                row.filter(|row| row.session_in(group).is_some()),
                driver.registration_rejection(),
            ) {
                (Some(row), _) if row.may_replicate(group) => None,
                (Some(_), _) => Some(missing_serve(Some(name), Some(group))),
                (None, Some(reason)) => Some(rejection_error(reason, None, table)),
                (None, None) => Some(Error::new(
                    Status::Unavailable,
                    "the cluster does not answer, or has not accepted it; check the setting \
                     `connect`, and the log",
                )),
            }
        };
        self.wait_until(timeout, |state| obstacle(state).is_none().then_some(()))?;
        match obstacle(&lock(&self.state)) {
            None => Ok(()),
            Some(cause) => {
                let message = format!("cannot register node {name}: {}", cause.message());
                Err(Error::new(Status::Timeout, message))
            }
        }
    }

    /// Waits until `result` returns `Some`. The timeout error explains what `subject` waits for.
    pub(super) fn wait_for_result<R>(
        &self,
        subject: ExplainSubject<'_>,
        timeout: Duration,
        result: impl Fn(TableView<'_>) -> Option<Result<R>>,
    ) -> Result<R> {
        check_may_block()?;
        match self.wait_for(timeout, |state| result(state.view()))? {
            Some(result) => result,
            None => Err(timeout_error(subject, self.explain(subject)?)),
        }
    }

    pub(super) fn set_unhealthy(&self, host: &OpenHost, reason: Option<&str>) -> Result<()> {
        self.check_open()?;
        host.check_open()?;
        if reason.is_some_and(str::is_empty) {
            return Err(Error::invalid(
                "reason",
                "must not be empty; operators see it in the status",
            ));
        }
        // A reason may differ in each call, and each change would cost a ledger operation.
        let mut unhealthy = lock(&host.unhealthy);
        if unhealthy.is_some() != reason.is_some() {
            *unhealthy = reason.map(str::to_owned);
            drop(unhealthy);
            self.reconfigure(host);
        }
        Ok(())
    }

    pub(super) fn set_link(&self, host: &OpenHost, group: &str, is_up: bool) -> Result<()> {
        self.check_open()?;
        host.check_open()?;
        NodeId::from_argument("group", group)?;
        if lock(&self.state).driver.set_link(group, is_up, self.now()) {
            self.wake.raise();
        }
        Ok(())
    }

    pub(super) fn role(&self, group: &str) -> Result<ReplicaRole> {
        self.check_open()?;
        Ok(lock(&self.state).driver.role(group))
    }

    pub(super) fn peers(&self, group: &str) -> Result<Vec<RouteReplica>> {
        self.check_open()?;
        let state = lock(&self.state);
        let Some(row) = state.view().table.group(group) else { return Ok(Vec::new()) };
        let mut replicas = state.route_group(row).replicas;
        replicas.retain(|replica| replica.node != self.session.name());
        Ok(replicas)
    }

    pub(super) fn resign(
        &self,
        group: &str,
        to: Option<&str>,
        timeout: Duration,
    ) -> Result<String> {
        check_may_block()?;
        let epoch = self.with_state(|state| {
            let primary = state.view().primaries.get(group);
            primary.filter(|primary| primary.node == self.session.name()).map(|p| p.epoch)
        })?;
        let token = epoch.or_else(|| self.gate(group)?.lease_token());
        let (key, token) = group_lock_key(group).zip(token).ok_or_else(|| {
            let message = format!("cannot resign: this node is not the primary of group {group}");
            Error::new(Status::NotHolder, message)
        })?;
        let to = to.map(|node| NodeId::from_argument("to", node)).transpose()?;
        let (engine, to) = (self.engine(), to.as_ref().map(NodeId::as_str));
        let held = RequiredLock { key, token };
        let mut copy = Arc::<ReplicationTable>::default();
        let read_table = || {
            self.check_open()?;
            // A copy costs a pass over every group, during which the driver cannot run.
            self.with_state(|state| {
                if copy.rev != state.driver.table().rev {
                    copy = Arc::new(state.driver.table().clone());
                }
                copy.clone()
            })
        };
        SwitchoverRequest { engine, group, to, is_forced: false, timeout, on_wait: &|_| {} }
            .run(read_table, |node, timeout| self.attempt_resignation(group, &held, node, timeout))
    }

    fn attempt_resignation(
        &self,
        group: &str,
        held: &RequiredLock,
        node: &str,
        timeout: Duration,
    ) -> Result<String> {
        let request = |node: &str| {
            let step = PrimaryOp::RequestSwitchover(node.to_owned());
            self.execute(self.session.id(), ReplicationOp::Primary { lock: held.clone(), step })
        };
        match request(node)? {
            ReplicationOutcome::Rejected(reason) => {
                let node = node.to_owned();
                let command = ReplicationCommand::Switchover { group: group.to_owned(), node };
                Err(self.with_state(|s| rejection_error(reason, Some(&command), s.view().table))?)
            }
            ReplicationOutcome::Done { rev } => {
                let result = self.wait_for_result(ExplainSubject::Group(group), timeout, |view| {
                    if view.table.rev < rev { None } else { switchover_result(view, group, node) }
                });
                if result.is_err()
                    && (interrupt::is_interrupted()
                        || lock(&self.state).driver.is_awaiting_writes(group))
                    && let Err(error) = interrupt::uninterruptible(|| request(self.session.name()))
                {
                    tracing::warn!(group, %error, "cannot withdraw the switchover");
                }
                result
            }
            ReplicationOutcome::Migrating { .. } => Err(Status::Internal.into()),
        }
    }

    /// Waits until this node is no longer the primary of any group that has another live replica.
    /// Returns a message for each group in which this node remains the primary.
    pub(super) fn wait_for_switchovers(&self, timeout: Duration) -> Vec<String> {
        self.wake.raise();
        let name = self.session.name();
        let mut remaining = Vec::new();
        let waited = self.wait_until(timeout, |state| {
            let groups =
                state.driver.leases().filter_map(|group| state.driver.table().group(group));
            let has_other = |group: &GroupRow| {
                group
                    .replicas
                    .iter()
                    .any(|replica| replica.node != name && replica.session.is_some())
            };
            remaining = groups.map(|group| (group.name.clone(), has_other(group))).collect();
            remaining.iter().all(|(_, has_other)| !has_other).then_some(())
        });
        let describe = |(group, has_other): (String, bool)| {
            let driver = &lock(&self.state).driver;
            let (table, now) = (driver.table(), driver.clock(self.now()));
            let backlog =
                table.group(&group).and_then(|row| describe_wait_for_ready(table, row, None, now));
            let cause = if !has_other {
                "no replica is running"
            } else if driver.is_awaiting_writes(&group) {
                "its switchover waits for a long write"
            } else {
                backlog.as_deref().unwrap_or("no replica has caught up")
            };
            format!("group {group}: this node remains the primary, because {cause}")
        };
        if waited.is_err() {
            return Vec::new();
        }
        remaining.into_iter().map(describe).collect()
    }
}

impl Shards {
    /// Like [`super::Replica::report_unhealthy`], for all of this node's groups.
    ///
    /// # Errors
    /// As for a replica; [`Status::Misuse`] if the shards were opened without a host.
    pub fn report_unhealthy(&self, reason: &str) -> Result<()> {
        self.0.core.set_unhealthy(self.0.core.shard_host()?, Some(reason))
    }

    /// Withdraws [`Shards::report_unhealthy`].
    ///
    /// # Errors
    /// [`Status::Misuse`] if the shards were opened without a host; the common errors.
    pub fn report_healthy(&self) -> Result<()> {
        self.0.core.set_unhealthy(self.0.core.shard_host()?, None)
    }

    /// Like [`super::Replica::report_link`], for one of this node's groups. Has no effect if the
    /// node has left the group.
    ///
    /// # Errors
    /// [`Status::Misuse`] if the shards were opened without a host; the common errors.
    pub fn report_link(&self, group: &str, is_up: bool) -> Result<()> {
        self.0.core.set_link(self.0.core.shard_host()?, group, is_up)
    }

    /// Like [`super::Replica::role`], for one of this node's groups.
    ///
    /// # Errors
    /// The common errors.
    pub fn role(&self, group: &str) -> Result<ReplicaRole> {
        self.0.core.role(group)
    }

    /// Like [`super::Replica::peers`], for any group.
    ///
    /// # Errors
    /// The common errors.
    pub fn peers(&self, group: &str) -> Result<Vec<RouteReplica>> {
        self.0.core.peers(group)
    }

    /// Like [`super::Replica::resign`], for one of this node's groups.
    ///
    /// # Errors
    /// See [`super::Replica::resign`].
    pub fn resign(&self, group: &str, to: Option<&str>, timeout: Duration) -> Result<String> {
        self.0.core.resign(group, to, timeout)
    }
}
