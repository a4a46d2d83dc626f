//! Judges a node's own replicas, for load balancers.
//!
//! An outage of the ledger must not take healthy replicas out of service. Everything but the lag
//! is therefore local knowledge. With failsafe the lag is too, because the primary sends its
//! position with each request for a promise. Without failsafe, only the ledger has that position.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::core::{ReplicationCore, ReplicationState};
use crate::base::LocalTime;
use crate::base::sync::{Condvar, lock};
use crate::ledger::replication::{GroupRow, ProgressPage, ReplicaPosition};
use crate::node::NotReady;
use crate::node::table_feed::read_progress;
use crate::replication::group::failover::ReplicaMachine;
use crate::replication::{ReplicaRole, ReplicationDriver};

/// How long a read of the positions is reused. Anyone may send probes, so this bounds the load.
const REUSE_FOR: Duration = Duration::from_millis(250);
/// How long callers wait for such a read. Kubernetes gives a probe one second.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether a replica should receive reads, and if not, why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaHealth {
    Replicating,
    /// The node has no replica of the group.
    Absent,
    Primary,
    /// The host follows no primary, as in an election.
    Detached,
    /// The host cannot reach its primary, or its `follow` callback fails.
    Disconnected,
    OutOfSync,
    Unhealthy,
    /// The host has no position in the primary's epoch, or is unproven.
    Syncing,
    UnknownLag,
    Lagging(Duration),
}

/// The last read of the positions in this node's groups. At most one read is in flight.
#[derive(Default)]
pub(super) struct RecentProgress {
    read: Mutex<ProgressRead>,
    finished: Condvar,
}

#[derive(Default)]
struct ProgressRead {
    started_at: Option<LocalTime>,
    is_running: bool,
    page: Option<Arc<ProgressPage>>,
}

impl RecentProgress {
    fn finish(&self, page: Option<ProgressPage>) {
        let mut read = lock(&self.read);
        read.is_running = false;
        read.page = page.map(Arc::new);
        self.finished.notify_all();
    }
}

impl ReplicationCore {
    /// Returns the positions in this node's groups; `None` if the ledger does not respond in time.
    pub(super) fn recent_progress(self: &Arc<Self>) -> Option<Arc<ProgressPage>> {
        if !self.is_responding() {
            return None;
        }
        let recent = &self.recent_progress;
        let now = self.now();
        let mut read = lock(&recent.read);
        let is_due = !read.is_running && read.started_at.is_none_or(|at| now - at >= REUSE_FOR);
        if is_due {
            *read = ProgressRead { started_at: Some(now), is_running: true, page: None };
        }
        let remaining = READ_TIMEOUT.saturating_sub(now - read.started_at?);
        drop(read);
        if is_due {
            self.start_progress_read();
        }
        recent.finished.wait_while(&recent.read, remaining, |read| read.is_running).page.clone()
    }

    fn start_progress_read(self: &Arc<Self>) {
        let core = self.clone();
        let job = move || {
            let state = lock(&core.state);
            let groups = state.driver.table().groups_of(core.session.name());
            let groups = Vec::from_iter(groups.map(|group| group.id));
            drop(state);
            core.recent_progress.finish(read_progress(core.engine(), &groups).ok());
        };
        if self.pool.submit(Box::new(job)).is_err() {
            self.recent_progress.finish(None);
        }
    }

    pub(super) fn probe(self: &Arc<Self>, group: &str, max_lag: Option<Duration>) -> ReplicaHealth {
        let state = lock(&self.state);
        let driver = &state.driver;
        let Some(group) = driver.table().group(group).cloned() else {
            return ReplicaHealth::Absent;
        };
        let health = self.local_health(driver, &group);
        let (ReplicaHealth::Replicating, Some(max_lag)) = (health, max_lag) else { return health };
        let local_lag = driver.machine(&group.name).and_then(|own| own.lag(&group, self.now()));
        drop(state);
        let reported_lag = || {
            let page = self.recent_progress()?;
            page.group(group.id)?.lag(&group, self.session.name(), page.clock)
        };
        match local_lag.or_else(reported_lag) {
            None => ReplicaHealth::UnknownLag,
            Some(lag) if lag > max_lag => ReplicaHealth::Lagging(lag),
            Some(_) => ReplicaHealth::Replicating,
        }
    }

    fn local_health(&self, driver: &ReplicationDriver, group: &GroupRow) -> ReplicaHealth {
        self.health_of(driver, group, driver.machine(&group.name))
    }

    fn health_of(
        &self,
        driver: &ReplicationDriver,
        group: &GroupRow,
        machine: Option<&ReplicaMachine>,
    ) -> ReplicaHealth {
        let name = self.session.name();
        let Some(replica) = group.replica(name) else { return ReplicaHealth::Absent };
        let Some(machine) = machine else { return ReplicaHealth::Detached };
        let position = machine.sampler.position().and_then(|position| position.log());
        match machine.role() {
            ReplicaRole::Primary => ReplicaHealth::Primary,
            _ if driver.table().is_failing(group, name, "follow") => ReplicaHealth::Disconnected,
            ReplicaRole::Detached | ReplicaRole::Unassigned => ReplicaHealth::Detached,
            _ if machine.is_link_down(Duration::ZERO, self.now()) => ReplicaHealth::Disconnected,
            _ if !replica.in_sync => ReplicaHealth::OutOfSync,
            _ if driver.is_unhealthy(&group.name) => ReplicaHealth::Unhealthy,
            _ if replica.is_proven() && position.is_some_and(|at| group.is_in_epoch(at)) => {
                ReplicaHealth::Replicating
            }
            _ => ReplicaHealth::Syncing,
        }
    }

    /// Makes the host of a group ready once one of its probes passes. In an election or a
    /// switchover neither does, so a host stays ready until there is evidence against it.
    pub(super) fn update_readiness(
        &self,
        state: &ReplicationState,
        name: &str,
        group: Option<&GroupRow>,
        machine: Option<&ReplicaMachine>,
    ) {
        let driver = &state.driver;
        let Some(host) = state.driven_hosts.get(name) else { return };
        let is_serving = |group| match self.health_of(driver, group, machine) {
            ReplicaHealth::Primary => !driver.unwritable_groups().contains(name),
            health => health == ReplicaHealth::Replicating,
        };
        let is_ready = group.is_some_and(|group| {
            host.is_ready.load(SeqCst) && !self.is_stale(driver, group, machine)
                || is_serving(group)
        });
        host.is_ready.store(is_ready, SeqCst);
    }

    /// Returns whether this node's replica lacks the group's data, or has stopped receiving it.
    fn is_stale(
        &self,
        driver: &ReplicationDriver,
        group: &GroupRow,
        machine: Option<&ReplicaMachine>,
    ) -> bool {
        let name = self.session.name();
        let (Some(replica), Some(machine)) = (group.replica(name), machine) else { return true };
        let position = machine.sampler.position();
        !replica.is_proven_in_sync()
            || matches!(position, Some(ReplicaPosition::Empty | ReplicaPosition::Resyncing))
            || driver.table().is_failing(group, name, "follow")
            // If the primary has failed, an election detaches the replica within this time.
            || machine.role() == ReplicaRole::Replica
                && machine.is_link_down(group.settings.lease_ttl, self.now())
    }

    /// Returns why none of the node's replicas can serve. One replica must not take the node's
    /// other groups out of service.
    pub(super) fn not_ready(&self) -> Option<NotReady> {
        self.check_open().ok()?;
        let state = lock(&self.state);
        let table = state.driver.table();
        if !self.is_scoped {
            let is_cut_off = |group| {
                let health = self.local_health(&state.driver, group);
                matches!(health, ReplicaHealth::Disconnected | ReplicaHealth::OutOfSync)
            };
            let mut groups = table.groups_of(self.session.name()).peekable();
            let has_only_stale_replicas = groups.peek().is_some() && groups.all(is_cut_off);
            return has_only_stale_replicas.then_some(NotReady::NotReplicating);
        }
        for name in state.driven_hosts.keys() {
            self.update_readiness(&state, name, table.group(name), state.driver.machine(name));
        }
        if state.replica_hosts.values().any(|host| host.is_ready.load(SeqCst)) {
            return None;
        }
        let is_member = self.engine().as_cluster().is_some_and(|engine| engine.member().is_some());
        // Only then may the wait depend on processes that start once this one is ready.
        let lacks_servers = |name: &String| match table.group(name) {
            Some(group) => {
                group.primary().is_none() && group.replicas.iter().any(|r| r.session.is_none())
            }
            None => {
                state.refresh.loaded_groups.contains(name) || is_member && !self.is_responding()
            }
        };
        let mut hosts = state.replica_hosts.iter();
        let awaits_primary =
            hosts.all(|(group, host)| host.is_started.load(SeqCst) && lacks_servers(group));
        Some(if awaits_primary { NotReady::NoPrimary } else { NotReady::NotReplicating })
    }
}
