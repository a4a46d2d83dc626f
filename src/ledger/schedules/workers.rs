//! The workers and the driver: who is registered, and what the ACL lets each of them do.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::tagged::{Decode, Encode};
use crate::base::{CollectTree, SessionId};

use super::super::acl::{AclTable, Caller, ClientKind};
use super::super::bounds::KINDS_MAX;
use super::super::component::ComponentContext;
use super::op::{OrchInvalidReason, OrchOutcome};
use super::schedule::{Schedule, check_labels, is_name};
use super::state::{OrchestratorState, Worker};
use crate::base::sync::lock;

/// Soft limit on the number of worker names in `first_seen`. Above the limit, the names of departed
/// workers are removed.
const NAMES_MAX: usize = 4096;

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
    /// Returns how the ACL identifies the requester, and the prefixes of the schedules that it may
    /// run. `name` is the name of its session.
    pub(super) fn schedule_permissions(&self, name: &str) -> (Option<ClientKind>, Vec<String>) {
        let client = self.caller.map(Caller::kind);
        (client, lock(self.ledger.acl()).server_table().schedule_prefixes(name, client))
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
        self.remove_dead_sessions(cx);
        if let DriverLock::Free { since } = &mut self.driver
            && self.workers.is_empty()
        {
            *since = cx.now;
        }
        let registered = self.workers.get(&session.0);
        let is_new = registered.is_none();
        // A client must not make the ledger forget another node, by joining under its name.
        let owns_name = !self.first_seen.contains_key(&name)
            || self.workers.values().any(|w| w.name == name && w.has_generated_name);
        let has_generated_name = spec.has_generated_name && owns_name;
        let is_returning =
            has_generated_name && spec.has_joined_before && !self.first_seen.contains_key(&name);
        let since_ms = self.correct_skew(now_ms);
        let (client, prefixes) = cx.schedule_permissions(&name);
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
        };
        if is_new {
            // A restart looks like a second process with the same name. The earlier ones show
            // which it is, by reporting their clocks if they are alive.
            for earlier in self.workers.values_mut().filter(|earlier| earlier.name == name) {
                earlier.is_superseded = true;
                cx.wake(earlier.session);
            }
        }
        self.workers.insert(session.0, worker);
        if is_returning {
            self.restore_watermarks(&name);
        }
        if self.first_seen.len() > NAMES_MAX {
            let alive: BTreeSet<&str> =
                self.workers.values().map(|w| w.name.as_str()).collect_tree();
            self.first_seen.retain(|name, _| alive.contains(name.as_str()));
        }
        if is_new {
            self.forget_excluded(&[name], cx);
        }
        self.note_freed();
        self.touch_common();
        OrchOutcome::Done
    }

    /// Notes that a worker is alive, although a later process has registered under its name.
    pub(super) fn confirm_worker(&mut self, session: SessionId) {
        if let Some(worker) = self.workers.get_mut(&session.0)
            && std::mem::take(&mut worker.is_superseded)
        {
            self.touch_common();
        }
    }

    /// Removes the workers and clock reports of the given sessions.
    pub(super) fn remove_sessions(
        &mut self,
        sessions: &[SessionId],
        cx: &mut ComponentContext<'_>,
    ) {
        let mut departed = Vec::new();
        for session in sessions {
            let worker = self.workers.remove(&session.0);
            if self.time.reports.remove(&session.0).is_some() || worker.is_some() {
                self.touch_common();
            }
            departed.extend(worker);
        }
        departed.iter().for_each(|worker| self.reassign_listings(worker.session, cx));
        let mut changed_names = Vec::new();
        for Worker { name, has_generated_name, .. } in departed {
            if self.workers.values().any(|worker| worker.name == name) {
                // The remaining processes may have other labels.
                changed_names.push(name);
            } else if has_generated_name {
                self.first_seen.remove(&name);
                changed_names.push(name);
            }
        }
        self.forget_excluded(&changed_names, cx);
    }

    pub(super) fn remove_dead_sessions(&mut self, cx: &mut ComponentContext<'_>) {
        let dead = Vec::from_iter(self.sessions().filter(|session| !cx.is_alive(*session)));
        self.remove_sessions(&dead, cx);
    }

    /// Returns the sessions of the workers and of the clock reports. A session may appear twice.
    pub(super) fn sessions(&self) -> impl Iterator<Item = SessionId> {
        self.workers.keys().chain(self.time.reports.keys()).map(|id| SessionId(*id))
    }

    /// Records a change of the driver's lock, and tells the sessions that compete for it.
    pub(super) fn set_driver(&mut self, is_held: bool, cx: &mut ComponentContext<'_>) {
        if is_held == (self.driver == DriverLock::Held) {
            return;
        }
        self.cluster_time_ms = self.time.at(cx.now);
        self.driver = if is_held { DriverLock::Held } else { DriverLock::Free { since: cx.now } };
        self.note_freed();
        self.version += 1;
        self.sessions().for_each(|session| cx.wake(session));
    }

    /// Gives the workers and the clock reports the permissions of a new ACL.
    pub(in crate::ledger) fn apply_acl(&mut self, acl: &AclTable, cx: &mut ComponentContext<'_>) {
        self.cluster_time_ms = self.time.at(cx.now);
        let mut changed_names = Vec::new();
        for worker in self.workers.values_mut() {
            let prefixes = acl.schedule_prefixes(&worker.name, worker.client);
            if worker.prefixes != prefixes {
                worker.prefixes = prefixes;
                changed_names.push(worker.name.clone());
            }
        }
        let changed_sessions = self.time.apply_acl(acl);
        if changed_names.is_empty() && changed_sessions.is_empty() {
            return;
        }
        changed_sessions.into_iter().for_each(|session| cx.wake(session));
        self.forget_excluded(&changed_names, cx);
        self.note_freed();
        self.touch_common();
    }
}
