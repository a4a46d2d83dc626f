//! Judges a node's own replicas, for load balancers.
//!
//! An outage of the ledger must not take healthy replicas out of service. Everything but the lag
//! is therefore local knowledge. With failsafe the lag is too, because the primary sends its
//! position with each request for a promise. Without failsafe, only the ledger has that position.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::core::ReplicationCore;
use crate::base::LocalTime;
use crate::base::sync::{Condvar, lock};
use crate::ledger::replication::{GroupRow, ProgressPage};
use crate::node::table_feed::read_progress;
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
        let name = self.session.name();
        let Some(replica) = group.replica(name) else { return ReplicaHealth::Absent };
        let Some(machine) = driver.machine(&group.name) else { return ReplicaHealth::Detached };
        let position = machine.sampler.position().and_then(|position| position.log());
        match machine.role() {
            ReplicaRole::Primary => ReplicaHealth::Primary,
            _ if driver.table().is_failing(group, name, "follow") => ReplicaHealth::Disconnected,
            ReplicaRole::Detached | ReplicaRole::Unassigned => ReplicaHealth::Detached,
            _ if machine.is_link_down(self.now()) => ReplicaHealth::Disconnected,
            _ if !replica.in_sync => ReplicaHealth::OutOfSync,
            _ if driver.is_unhealthy(&group.name) => ReplicaHealth::Unhealthy,
            _ if replica.is_proven() && position.is_some_and(|at| group.is_in_epoch(at)) => {
                ReplicaHealth::Replicating
            }
            _ => ReplicaHealth::Syncing,
        }
    }

    /// Returns whether the node has replicas, and each of them is disconnected or out of sync. One
    /// stale replica must not take the node's other groups out of service.
    pub(super) fn has_only_stale_replicas(&self) -> bool {
        let driver = &lock(&self.state).driver;
        let is_stale = |group| {
            let health = self.local_health(driver, group);
            matches!(health, ReplicaHealth::Disconnected | ReplicaHealth::OutOfSync)
        };
        let mut groups = driver.table().groups_of(self.session.name()).peekable();
        self.check_open().is_ok() && groups.peek().is_some() && groups.all(is_stale)
    }
}
