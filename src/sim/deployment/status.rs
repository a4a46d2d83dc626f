//! Compares what Tenure says about the group with what its clients experience.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::machine::Process;
use super::{Deployment, GROUP, SECOND};
use crate::base::Result;
use crate::base::sync::lock;
use crate::node::Node;
use crate::replication::{GroupService, GroupStatus};

/// `failure_timeout` or the session TTL, and the time to record what they have shown.
const DETECTION_TIME: Duration = Duration::from_secs(15);

impl Deployment {
    /// Reads the status as an operator does, for ever. It must not call a group serving, or free of
    /// problems, while no write succeeds.
    pub fn check_status(&self, node: &Node) -> Result<()> {
        let mut explained_at = Instant::now();
        let mut epoch = None;
        loop {
            self.think(2 * SECOND);
            let asked_at = Instant::now();
            let status = node.groups().status(GROUP).ok();
            // If nobody tries to write, a pause does not show that a write would fail.
            let has_clients = |process: Arc<Process>| {
                process.server.get().is_none_or(|server| *lock(&server.database.has_clients))
            };
            let is_loaded = self.processes().all(has_clients);
            let is_serving = |s: &GroupStatus| is_loaded && s.service() == GroupService::Serving;
            let status = status.filter(|s| is_serving(s) || s.problems.is_empty());
            let Some(status) = status else {
                explained_at = Instant::now();
                continue;
            };
            if status.problems.is_empty() {
                *lock(&self.no_problem_at) = Some(asked_at);
            }
            // Each primary gets the whole detection time, as does each new fault.
            if std::mem::replace(&mut epoch, status.epoch) != status.epoch {
                explained_at = Instant::now();
            }
            let written_at = lock(&self.writes).latest().unwrap_or(explained_at);
            let since = written_at.max(explained_at).max(self.conditions_changed_at());
            assert!(
                asked_at - since < DETECTION_TIME,
                "no write for {:?}, but the group seems well: {status:?}",
                asked_at - written_at
            );
        }
    }

    fn conditions_changed_at(&self) -> Instant {
        let stalls = self
            .processes()
            .filter_map(|process| Some(*lock(&process.server.get()?.database.stalled_until)));
        stalls.fold(*lock(&self.injected_at), Ord::max).max(*lock(&self.quiet_until))
    }

    /// Probes a server, for ever. While it is ready, it must have the writes from before its start.
    pub fn check_readiness(&self, process: &Process) {
        let started_at = Instant::now();
        let is_ready = || process.node.get().unwrap().not_ready().is_empty();
        loop {
            let was_ready = is_ready();
            let probed_at = Instant::now();
            self.think(2 * SECOND);
            let is_ready = was_ready && is_ready();
            let writes = lock(&self.writes);
            // Only a new write shows which of the earlier ones a failover has lost.
            if is_ready
                && writes.latest() > Some(probed_at)
                && let Some(write) = writes.last_before(started_at)
            {
                let has_write = lock(&self.machine(process.name).log).contains(write);
                assert!(has_write, "{} is ready, but lacks {write}", process.name);
            }
        }
    }
}
