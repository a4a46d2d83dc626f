//! The workers and the driver: who is registered, and what the ACL lets each of them do.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::tagged::{Decode, Encode};
use crate::base::{CollectTree, SessionId};

use super::super::acl::{AclTable, Caller, ClientKind, Item};
use super::super::bounds::KINDS_MAX;
use super::super::component::ComponentContext;
use super::RUN_RECORDS;
use super::op::{OrchInvalidReason, OrchOutcome};
use super::schedule::{NAME_MAX, Schedule, check_labels, is_name};
use super::state::{OrchestratorState, Worker};
use super::time::covers_all;

/// Maximum number of workers. The same limit applies to the sessions that report their clocks.
pub const WORKERS_MAX: usize = 2_048;
/// Maximum total size of the workers' task kinds and labels, in bytes.
pub const WORKER_BYTES_MAX: u64 = 4 << 20;
/// The bytes that each task kind and label counts in addition to its length.
const ITEM_BYTES: usize = 32;
/// Number of the [`WORKERS_MAX`] workers that clients must leave to the members.
const MEMBER_RESERVE: usize = 32;
/// Maximum number of prefixes whose schedules a worker runs.
const PREFIXES_MAX: usize = 16;
/// Maximum number of sessions that are told of a change of the driver. The others notice it with
/// their next periodic read.
const DRIVER_CANDIDATES_MAX: usize = 32;
/// Soft limit on the number of worker names in `first_seen`. Above the limit, the names of departed
/// workers are removed.
pub(super) const NAMES_MAX: usize = 4096;

/// What a worker registers with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct WorkerSpec {
    /// Task kinds that the worker has handlers for.
    #[n(0)]
    pub kinds: Vec<String>,
    /// Worker labels.
    #[n(1)]
    pub labels: BTreeMap<String, String>,
    /// Worker version. The worker is eligible only for schedules whose `min_version` is not higher.
    #[n(2)]
    pub version: u32,
    /// Maximum number of concurrent runs; 0 for no limit.
    #[n(3)]
    pub capacity: u32,
    /// See [`Worker::is_draining`].
    #[n(4)]
    pub is_draining: bool,
    /// See [`Worker::has_generated_name`].
    #[n(5)]
    pub has_generated_name: bool,
    /// True if the process may have been registered before.
    #[n(6)]
    pub has_joined_before: bool,
}

/// Returns the bytes that a worker counts against [`WORKER_BYTES_MAX`].
pub(super) fn worker_bytes(kinds: &[String], labels: &BTreeMap<String, String>) -> u64 {
    let labels = labels.iter().map(|(label, value)| label.len() + value.len());
    kinds.iter().map(String::len).chain(labels).map(|bytes| (bytes + ITEM_BYTES) as u64).sum()
}

/// Returns the number of workers at which the requester cannot add one.
pub(super) fn max_workers(cx: &ComponentContext<'_>) -> usize {
    WORKERS_MAX - cx.caller.map_or(0, |_| MEMBER_RESERVE)
}

/// Returns the prefixes of the schedules that a session may run.
fn permitted_prefixes(acl: &AclTable, name: &str, client: Option<ClientKind>) -> Vec<String> {
    let mut prefixes = Vec::new();
    for prefix in acl.schedule_prefixes(name, client) {
        if prefix.is_empty() {
            return vec![String::new()];
        }
        if prefix.len() <= NAME_MAX && prefixes.len() < PREFIXES_MAX {
            prefixes.push(prefix.to_owned());
        }
    }
    prefixes
}

/// The state of the lock [`super::DRIVER_KEY`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum DriverLock {
    /// A session holds it.
    #[n(0)]
    Held,
    /// Nobody holds it.
    #[n(1)]
    Free {
        /// Since when workers have been without a driver, in ms on the ledger clock.
        #[n(0)]
        since: u64,
    },
}

impl Default for DriverLock {
    fn default() -> DriverLock {
        DriverLock::Free { since: 0 }
    }
}

/// Returns the number of nodes that have a worker which is eligible for a schedule. Processes that
/// share a name are one node.
pub(crate) fn count_eligible_nodes<'a>(
    workers: impl Iterator<Item = &'a Worker>,
    schedule: &Schedule,
) -> usize {
    let eligible = workers.filter(|worker| worker.is_eligible(schedule));
    eligible.map(|worker| worker.name.as_str()).collect_tree::<BTreeSet<_>>().len()
}

impl ComponentContext<'_> {
    /// Notifies whichever node is the driver.
    pub(super) fn wake_driver(&mut self) {
        self.wake(SessionId(0));
    }

    /// Returns how the ACL identifies the requester, and the prefixes of the schedules that it may
    /// run. `name` is the name of its session.
    pub(super) fn schedule_permissions(&self, name: &str) -> (Option<ClientKind>, Vec<String>) {
        let client = self.caller.map(Caller::kind);
        (client, permitted_prefixes(&self.peers.acl().server_table(), name, client))
    }
}

impl OrchestratorState {
    pub(super) fn join(
        &mut self,
        spec: &WorkerSpec,
        now_ms: i64,
        cx: &mut ComponentContext<'_>,
    ) -> OrchOutcome {
        let Some((session, name)) = cx.requester.clone() else {
            return OrchOutcome::Invalid(OrchInvalidReason::Worker);
        };
        if spec.kinds.iter().any(|k| !is_name(k)) || check_labels(&spec.labels).is_err() {
            return OrchOutcome::Invalid(OrchInvalidReason::Name);
        }
        if spec.kinds.len() > KINDS_MAX {
            return OrchOutcome::Limit { max: KINDS_MAX as u64 };
        }
        let registered = self.workers.get(&session.0);
        let is_new = registered.is_none();
        // The backlog remembers the names that have come or gone, so it needs a limit too.
        let max = max_workers(cx);
        if is_new && self.workers.len().max(self.backlog.waiting_nodes()) >= max {
            return OrchOutcome::Limit { max: max as u64 };
        }
        let before = registered.map_or(0, |worker| worker_bytes(&worker.kinds, &worker.labels));
        if self.worker_bytes - before + worker_bytes(&spec.kinds, &spec.labels) > WORKER_BYTES_MAX {
            return OrchOutcome::Limit { max: WORKER_BYTES_MAX };
        }
        if let DriverLock::Free { since } = &mut self.driver
            && self.workers.is_empty()
        {
            *since = cx.now;
        }
        // A client must not make the ledger forget another node, by joining under its name.
        let owns_name = !self.first_seen.contains_key(&name)
            || self.workers_named(&name).any(|worker| worker.has_generated_name);
        let has_generated_name = spec.has_generated_name && owns_name;
        let is_returning =
            has_generated_name && spec.has_joined_before && !self.first_seen.contains_key(&name);
        let since_ms = self.correct_skew(now_ms);
        let (client, prefixes) = cx.schedule_permissions(&name);
        self.version += 1;
        let worker = Worker {
            session,
            name: name.clone(),
            kinds: BTreeSet::from_iter(&spec.kinds).into_iter().cloned().collect(),
            labels: spec.labels.clone(),
            version: spec.version,
            capacity: spec.capacity,
            running: self.runs_of(session).count() as u32,
            is_draining: spec.is_draining,
            last_assigned: registered.and_then(|worker| worker.last_assigned),
            since_ms: *self.first_seen.entry(name.clone()).or_insert(since_ms),
            has_generated_name,
            client,
            prefixes,
            is_superseded: false,
            changed: self.version,
        };
        let has_new_kinds = registered.is_some_and(|old| old.kinds != worker.kinds);
        if is_new {
            // A restart looks like a second process with the same name. The earlier ones show
            // which it is, by reporting their clocks if they are alive.
            for earlier in self.nodes.get(&name).into_iter().flatten() {
                if let Some(earlier) = self.workers.get_mut(earlier).filter(|w| !w.is_superseded) {
                    self.version += 1;
                    (earlier.is_superseded, earlier.changed) = (true, self.version);
                    cx.wake(earlier.session);
                }
            }
        }
        self.insert_worker(worker);
        if is_returning {
            self.backlog.next_sweep().returned.insert(name.clone());
        }
        if self.first_seen.len() > NAMES_MAX {
            self.first_seen.retain(|name, _| self.nodes.contains_key(name));
        }
        if is_new || (has_new_kinds && cx.common.level >= RUN_RECORDS) {
            self.backlog.next_sweep().nodes.insert(name);
        }
        self.note_freed();
        OrchOutcome::Done
    }

    /// Adds or replaces a worker.
    pub(super) fn insert_worker(&mut self, worker: Worker) {
        self.nodes.entry(worker.name.clone()).or_default().insert(worker.session.0);
        self.worker_bytes += worker_bytes(&worker.kinds, &worker.labels);
        if let Some(old) = self.workers.insert(worker.session.0, worker) {
            self.worker_bytes -= worker_bytes(&old.kinds, &old.labels);
        }
    }

    /// Returns the processes of a node.
    pub(super) fn workers_named(&self, name: &str) -> impl Iterator<Item = &Worker> {
        self.nodes.get(name).into_iter().flatten().filter_map(|session| self.workers.get(session))
    }

    /// Notes that a worker is alive, although a later process has registered under its name.
    pub(super) fn confirm_worker(&mut self, session: SessionId) {
        if let Some(worker) = self.workers.get_mut(&session.0)
            && std::mem::take(&mut worker.is_superseded)
        {
            self.version += 1;
            worker.changed = self.version;
        }
    }

    /// Removes the worker and the clock report of a session, if it has them.
    pub(super) fn remove_worker(&mut self, session: SessionId, cx: &mut ComponentContext<'_>) {
        let worker = self.workers.remove(&session.0);
        if self.time.reports.remove(&session.0).is_none() && worker.is_none() {
            return;
        }
        cx.release_charge(&Item::Worker(session));
        cx.release_charge(&Item::WorkerSpec(session));
        self.touch_common();
        let Some(Worker { name, kinds, labels, has_generated_name, .. }) = worker else { return };
        self.worker_bytes -= worker_bytes(&kinds, &labels);
        if self.listings_asked_of(session).next().is_some() {
            self.backlog.listers.insert(session);
        }
        let Some(processes) = self.nodes.get_mut(&name) else { return };
        processes.remove(&session.0);
        if processes.is_empty() {
            self.nodes.remove(&name);
            if !has_generated_name {
                return;
            }
            self.first_seen.remove(&name);
        }
        // The name is gone for good, or its remaining processes may have other labels.
        self.backlog.next_sweep().nodes.insert(name);
    }

    /// Records a change of the driver's lock, and tells the sessions that compete for it.
    pub(super) fn set_driver(&mut self, is_held: bool, cx: &mut ComponentContext<'_>) {
        if is_held == (self.driver == DriverLock::Held) {
            return;
        }
        self.cluster_time_ms = self.time.at(cx.now);
        self.driver = if is_held { DriverLock::Held } else { DriverLock::Free { since: cx.now } };
        if is_held && cx.common.level >= RUN_RECORDS {
            self.driver_since_ms = Some(self.cluster_time_ms);
        }
        self.note_freed();
        self.version += 1;
        let candidates = self.time.reports.iter().filter(|(_, report)| report.may_drive);
        candidates
            .take(DRIVER_CANDIDATES_MAX)
            .for_each(|(session, _)| cx.wake(SessionId(*session)));
    }

    /// Starts to give the workers and the clock reports the permissions of a new ACL.
    pub(in crate::ledger) fn apply_acl(&mut self, cx: &mut ComponentContext<'_>) {
        self.cluster_time_ms = self.time.at(cx.now);
        self.backlog.unchecked_from = self.first_session_from(SessionId(0));
        self.start_backlog(cx);
    }

    /// Returns the lowest session from `from` on that has a worker or a clock report.
    pub(super) fn first_session_from(&self, from: SessionId) -> Option<SessionId> {
        let worker = self.workers.range(from.0..).next().map(|(session, _)| *session);
        let report = self.time.reports.range(from.0..).next().map(|(session, _)| *session);
        worker.into_iter().chain(report).min().map(SessionId)
    }

    /// Makes the present ACL apply to a session, if the backlog has yet to do so.
    pub(super) fn ensure_permissions(&mut self, session: SessionId, cx: &mut ComponentContext<'_>) {
        if self.backlog.unchecked_from.is_some_and(|from| from <= session) {
            self.update_permissions(session, cx);
        }
    }

    pub(super) fn update_permissions(&mut self, session: SessionId, cx: &mut ComponentContext<'_>) {
        let (acl, before) = (cx.peers.acl().server_table(), self.version);
        if let Some(worker) = self.workers.get_mut(&session.0) {
            let prefixes = permitted_prefixes(&acl, &worker.name, worker.client);
            if worker.prefixes != prefixes {
                self.version += 1;
                (worker.prefixes, worker.changed) = (prefixes, self.version);
                self.backlog.next_sweep().nodes.insert(worker.name.clone());
            }
        }
        if let Some(report) = self.time.reports.get_mut(&session.0) {
            let may_drive = covers_all(&permitted_prefixes(&acl, &report.name, report.client));
            if std::mem::replace(&mut report.may_drive, may_drive) != may_drive {
                self.version += 1;
                cx.wake(session);
            }
        }
        if self.version != before {
            self.note_freed();
        }
    }
}
