//! The targets of `each_target` schedules.
//!
//! Only the application that runs a schedule knows its targets, and the driver may belong to
//! another one. So the driver requests a *listing*, the ledger passes the request to a worker that
//! is eligible for the schedule, and that worker answers with the result of its topology callback.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::base::SessionId;
use crate::base::tagged::{self, Decode, Encode};

use super::super::acl::Item;
use super::super::component::ComponentContext;
use super::apply::truncate_message;
use super::op::{OrchInvalidReason, OrchOutcome};
use super::quotas::RECORD_BYTES_MAX;
use super::schedule::{DEFINITION_BYTES_MAX, RunScope, Schedule};
use super::state::{OrchestratorState, ScheduleEntry, Worker};

/// Maximum encoded size of a schedule's targets, in bytes. They must fit into one operation.
pub const LISTING_BYTES_MAX: usize = 900_000;
/// Maximum number of node names in a schedule's targets, counting each occurrence.
pub const LISTED_NODES_MAX: usize = 12_288;

/// The names of the nodes that hold each target.
pub type TargetNodes = BTreeMap<String, Vec<String>>;

/// The last known targets of a schedule, and the state of the request for them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TargetListing {
    /// `None` until the first listing succeeds.
    #[cbor(n(0), decode_with = "tagged::optional")]
    pub targets: Option<TargetNodes>,
    /// Why the latest listing has failed.
    #[n(1)]
    pub failure: Option<String>,
    /// Number of answers so far, including failures.
    #[n(2)]
    pub answers: u64,
    /// The worker that was asked last.
    #[n(3)]
    worker: Option<SessionId>,
    /// Whether that worker has yet to answer.
    #[n(4)]
    is_pending: bool,
    /// The number of names in `targets`, of targets and of nodes.
    #[n(5)]
    pub(super) names: u64,
}

/// The result of the latest listing of a schedule's targets.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct ListingStatus {
    /// The number of known targets; `None` until the first listing succeeds.
    #[n(0)]
    pub count: Option<u64>,
    /// See [`TargetListing::failure`].
    #[n(1)]
    pub failure: Option<String>,
}

impl TargetListing {
    /// Returns the nodes of a listed target.
    pub(super) fn nodes(&self, target: &str) -> Option<&Vec<String>> {
        self.targets.as_ref()?.get(target)
    }

    pub(super) fn without_targets(&self) -> TargetListing {
        TargetListing { targets: None, failure: self.failure.clone(), ..*self }
    }

    pub(super) fn pending_worker(&self) -> Option<SessionId> {
        self.worker.filter(|_| self.is_pending)
    }

    /// Returns the bytes that the listing counts against [`DEFINITION_BYTES_MAX`].
    pub(super) fn bytes(&self) -> u64 {
        self.targets.as_ref().map_or(0, |targets| tagged::length(targets) as u64)
    }

    /// Returns `None` if no listing was ever requested.
    pub(super) fn status(&self) -> Option<ListingStatus> {
        self.worker?;
        let count = self.targets.as_ref().map(|targets| targets.len() as u64);
        Some(ListingStatus { count, failure: self.failure.clone() })
    }
}

pub(super) fn count_names(targets: &TargetNodes) -> usize {
    targets.values().map(|nodes| 1 + nodes.len()).sum()
}

impl ScheduleEntry {
    fn can_be_listed_by(&self, worker: &Worker) -> bool {
        matches!(self.definition.scope, Some(RunScope::EachTarget { .. }))
            && worker.is_eligible(&self.definition)
    }
}

impl OrchestratorState {
    /// Asks a worker for a schedule's targets. The same worker is asked each time, until it fails
    /// or leaves a request unanswered.
    pub(super) fn request_targets(
        &mut self,
        id: &str,
        cx: &mut ComponentContext<'_>,
    ) -> OrchOutcome {
        let Some(entry) = self.schedules.get_mut(id) else { return OrchOutcome::NotFound };
        let has_failed = entry.listing.is_pending || entry.listing.failure.is_some();
        let is_passed_over = |worker: &Worker| {
            entry
                .listing
                .worker
                .is_some_and(|last| worker.session < last || (worker.session == last && has_failed))
        };
        let eligible = self.workers.values().filter(|worker| entry.can_be_listed_by(worker));
        let next = eligible.min_by_key(|w| (w.is_superseded, w.is_draining, is_passed_over(w)));
        let Some(next) = next.map(|worker| worker.session) else {
            return OrchOutcome::NoEligibleNode;
        };
        if let Some(silent) = entry.listing.pending_worker() {
            self.listing_requests.remove(&(silent, id.to_owned()));
            if !self.backlog.listers.contains(&silent) {
                entry.listing.failure = Some("the topology callback timed out".to_owned());
            }
        }
        (entry.listing.worker, entry.listing.is_pending) = (Some(next), true);
        self.listing_requests.insert((next, id.to_owned()));
        self.touch(id);
        cx.wake(next);
        OrchOutcome::Done
    }

    /// Passes on a request that a worker has left unanswered as it departed.
    pub(super) fn reassign_listing(
        &mut self,
        departed: SessionId,
        id: &str,
        cx: &mut ComponentContext<'_>,
    ) {
        self.listing_requests.remove(&(departed, id.to_owned()));
        if let Some(entry) = self.schedules.get_mut(id) {
            entry.listing.is_pending = false;
        }
        self.request_targets(id, cx);
    }

    /// Records a worker's answer. While the listings fail, it need not be the worker that was asked
    /// last, or callbacks that are slower than the driver's patience would never get a result
    /// through. At other times, such an answer is older than the known targets.
    pub(super) fn record_listing(
        &mut self,
        id: &str,
        result: Result<&TargetNodes, &str>,
        cx: &mut ComponentContext<'_>,
    ) -> OrchOutcome {
        self.ensure_permissions(cx.session, cx);
        let Some(worker) = cx.requester.as_ref().and_then(|(own, _)| self.workers.get(&own.0))
        else {
            return OrchOutcome::Invalid(OrchInvalidReason::Worker);
        };
        let Some(entry) = self.schedules.get_mut(id).filter(|e| e.can_be_listed_by(worker)) else {
            return OrchOutcome::NotFound;
        };
        if entry.listing.worker != Some(worker.session) && entry.listing.failure.is_none() {
            return OrchOutcome::Done;
        }
        if let Ok(targets) = result {
            let (before, after) = (entry.listing.bytes(), tagged::length(targets) as u64);
            let total = self.definition_bytes - before + after;
            if after > before && total > DEFINITION_BYTES_MAX {
                return OrchOutcome::Limit { max: DEFINITION_BYTES_MAX };
            }
            let added = targets.len().saturating_sub(entry.targets.len());
            if !Self::has_room_for_targets(entry, added, cx) {
                return OrchOutcome::Limit { max: RECORD_BYTES_MAX };
            }
            self.definition_bytes = total;
            // Both maps are sorted, and a search for each of thousands of long names is slow.
            let mut known = std::mem::take(&mut entry.targets).into_iter().peekable();
            let record = |name: &String| {
                while known.next_if(|(other, _)| other < name).is_some() {}
                let same = known.next_if(|(other, _)| other == name);
                same.unwrap_or_else(|| (name.clone(), Default::default()))
            };
            entry.targets = targets.keys().map(record).collect();
            entry.listing.names = count_names(targets) as u64;
            entry.listing.targets = Some(targets.clone());
        }
        if let Some(asked) = entry.listing.pending_worker() {
            self.listing_requests.remove(&(asked, id.to_owned()));
        }
        entry.listing.is_pending = false;
        entry.listing.failure = result.err().map(truncate_message);
        entry.listing.answers += 1;
        self.touch(id);
        OrchOutcome::Done
    }

    /// Forgets the targets of a schedule that is removed, or gets another scope.
    pub(super) fn clear_listing(&mut self, id: &str, cx: &mut ComponentContext<'_>) {
        let Some(entry) = self.schedules.get_mut(id) else { return };
        let listing = std::mem::take(&mut entry.listing);
        if let Some(asked) = listing.pending_worker() {
            self.listing_requests.remove(&(asked, id.to_owned()));
        }
        self.definition_bytes -= listing.bytes();
        cx.release_charge(&Item::ScheduleTargets(id.to_owned()));
    }

    /// Returns the schedules whose targets `worker` is asked for.
    pub(super) fn listings_asked_of(&self, worker: SessionId) -> impl Iterator<Item = &Schedule> {
        let requests = self.listing_requests.range((worker, String::new())..);
        let own = requests.take_while(move |(asked, _)| *asked == worker);
        own.filter_map(|(_, id)| self.schedules.get(id)).map(|entry| &*entry.definition)
    }
}
