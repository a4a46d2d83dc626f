//! Backlog of starts that are blocked on a worker, a budget or the size of a planning round.
//!
//! A *start* is a proposal to the ledger to start a run. A start's *rank* is the time at which it
//! began to wait, minus one second per priority level. The lowest rank is served first.
//!
//! The planner queues blocked starts in rank order instead of proposing them. It retries a start
//! when its cached copy of the ledger shows that the missing resource is free. There is no retry
//! timer, so blocked starts cause no ledger traffic.
//!
//! A start whose resources are all free may overtake a blocked start. To prevent starvation, a
//! start that has waited for `STARVATION_MS` reserves its budgets against all starts behind it in
//! the queue.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::{CollectTree, SessionId};
use crate::ledger::schedules::{OrchOp, RunBudget, Schedule, Worker};

use super::place::place;
use super::proposals::{Rank, RunProposal};

/// Wait after which a start can no longer be overtaken by later starts that need the same budget,
/// in ms. Each second of waiting is worth one priority level, and the highest priority is 255.
/// A start that has waited for 256 s therefore ranks ahead of every new start.
const STARVATION_MS: i64 = 256_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum MissingResource {
    /// An eligible worker with free capacity.
    Worker,
    /// Room in a planning round.
    Start,
    /// Enough free units of the named budget.
    Budget(String),
}

/// Sort key: rank, schedule ID, and a sequence number within the schedule.
type BacklogRank = (Rank, String, u32);

/// Free resources according to the planner's cache, minus the resources of the runs that the
/// planner has assigned since the cache was updated.
#[derive(Debug, Default)]
pub(crate) struct AvailableCapacity {
    pub workers: Vec<Worker>,
    /// Free run slots per worker.
    free_slots: Vec<u32>,
    /// Assigned runs per worker.
    load: Vec<u32>,
    budgets: BTreeMap<String, RunBudget>,
    /// Number of proposals that still fit into the round.
    proposals: usize,
}

impl AvailableCapacity {
    pub fn new(
        workers: Vec<Worker>,
        budgets: BTreeMap<String, RunBudget>,
        proposals: usize,
    ) -> AvailableCapacity {
        let free_slots = |worker: &Worker| {
            if worker.is_draining { 0 } else { worker.slots().saturating_sub(worker.running) }
        };
        let free_slots = workers.iter().map(free_slots).collect();
        let load = workers.iter().map(|w| w.running).collect();
        AvailableCapacity { workers, free_slots, load, budgets, proposals }
    }

    /// Deducts a run's worker slot and budgets.
    pub fn deduct(&mut self, definition: &Schedule, worker: SessionId) {
        if let Some(index) = self.workers.iter().position(|w| w.session == worker) {
            self.free_slots[index] = self.free_slots[index].saturating_sub(1);
            self.load[index] += 1;
        }
        for (name, amount) in &definition.budgets {
            if let Some(budget) = self.budgets.get_mut(name) {
                budget.used = budget.used.saturating_add(*amount);
            }
        }
    }

    /// Returns whether any worker could take the run once its other runs have ended.
    fn has_eligible_worker(&self, proposal: &RunProposal) -> bool {
        let request = proposal.placement_request();
        self.workers.iter().any(|worker| !worker.is_draining && request.is_eligible(worker))
    }

    /// Chooses a worker with a free slot in `free_slots` and returns its index.
    fn place(&self, proposal: &RunProposal, free_slots: &[u32]) -> Option<usize> {
        place(&self.workers, &proposal.placement_request(), |index| {
            (free_slots[index] > 0).then_some(self.load[index])
        })
    }

    fn free(&self, name: &str) -> u32 {
        self.budgets.get(name).map_or(0, |b| b.limit.saturating_sub(b.used))
    }

    fn limit(&self, name: &str) -> u32 {
        self.budgets.get(name).map_or(0, |b| b.limit)
    }
}

/// Blocked proposals, indexed by the resource that they wait for.
#[derive(Debug, Default)]
pub(crate) struct ProposalBacklog {
    by_resource: BTreeMap<MissingResource, BTreeMap<BacklogRank, RunProposal>>,
    by_schedule: BTreeMap<String, Vec<(MissingResource, BacklogRank)>>,
    /// Lists each blocked proposal under every budget that it needs, even if the proposal waits for
    /// another resource.
    by_budget: BTreeMap<String, BTreeMap<BacklogRank, MissingResource>>,
    /// The number of a schedule's further proposals that have not been computed, by schedule ID.
    omitted: BTreeMap<String, usize>,
}

impl ProposalBacklog {
    /// Removes a schedule's blocked proposals so that they can be recomputed.
    pub fn remove(&mut self, id: &str) {
        self.omitted.remove(id);
        for (resource, rank) in self.by_schedule.remove(id).unwrap_or_default() {
            let Some(proposal) = remove_nested(&mut self.by_resource, &resource, &rank) else {
                continue;
            };
            for name in proposal.definition.budgets.keys() {
                remove_nested(&mut self.by_budget, name, &rank);
            }
        }
    }

    /// Records that a schedule has `count` more proposals than those that it has submitted.
    pub fn set_omitted(&mut self, id: &str, count: usize) {
        if count > 0 {
            self.omitted.insert(id.to_owned(), count);
        }
    }

    /// Returns whether a proposal did not fit into the last round.
    pub fn waits_for_next_round(&self) -> bool {
        self.by_resource.contains_key(&MissingResource::Start)
    }

    /// Returns the number of blocked proposals per resource. The omitted proposals of a schedule
    /// count like its last blocked one.
    pub fn counts(&self) -> BTreeMap<String, usize> {
        let label = |resource: &MissingResource| match resource {
            MissingResource::Worker => "worker".to_owned(),
            MissingResource::Start => "start".to_owned(),
            MissingResource::Budget(name) => format!("budget {name}"),
        };
        let blocked = self.by_resource.iter();
        let mut counts: BTreeMap<String, usize> =
            blocked.map(|(resource, waiting)| (label(resource), waiting.len())).collect_tree();
        for (id, omitted) in &self.omitted {
            if let Some((resource, _)) = self.by_schedule.get(id).and_then(|all| all.last()) {
                *counts.entry(label(resource)).or_default() += omitted;
            }
        }
        counts
    }

    fn put(&mut self, resource: MissingResource, proposal: RunProposal) {
        let entries = self.by_schedule.entry(proposal.definition.id.clone()).or_default();
        let rank = (proposal.rank, proposal.definition.id.clone(), entries.len() as u32);
        entries.push((resource.clone(), rank.clone()));
        for name in proposal.definition.budgets.keys() {
            self.by_budget.entry(name.clone()).or_default().insert(rank.clone(), resource.clone());
        }
        self.by_resource.entry(resource).or_default().insert(rank, proposal);
    }

    /// Returns a proposal that needs no worker, or queues it if the round is full.
    pub fn admit(
        &mut self,
        proposal: RunProposal,
        capacity: &mut AvailableCapacity,
    ) -> Option<RunProposal> {
        if capacity.proposals == 0 {
            self.put(MissingResource::Start, proposal);
            return None;
        }
        capacity.proposals -= 1;
        Some(proposal)
    }

    /// Allocates resources and returns the operation with its worker set. If a resource is
    /// unavailable, queues the proposal and returns `None`.
    pub fn allocate(
        &mut self,
        proposal: RunProposal,
        capacity: &mut AvailableCapacity,
        now_ms: i64,
    ) -> Option<OrchOp> {
        if capacity.proposals == 0 {
            self.put(MissingResource::Start, proposal);
            return None;
        }
        if !capacity.has_eligible_worker(&proposal) {
            self.put(MissingResource::Worker, proposal);
            return None;
        }
        let is_unavailable = |(name, amount): &(&String, &u32)| {
            capacity.free(name) < **amount || self.is_reserved(name, &proposal, capacity, now_ms)
        };
        if let Some((name, _)) = proposal.definition.budgets.iter().find(is_unavailable) {
            let name = name.clone();
            self.put(MissingResource::Budget(name), proposal);
            return None;
        }
        let Some(index) = capacity.place(&proposal, &capacity.free_slots) else {
            self.put(MissingResource::Worker, proposal);
            return None;
        };
        let worker = capacity.workers[index].session;
        capacity.proposals -= 1;
        capacity.deduct(&proposal.definition, worker);
        Some(proposal.assign_to(worker))
    }

    /// Returns the rank of the first starving proposal that needs the budget `name`, even if that
    /// proposal is blocked on another resource. A starving proposal thus keeps its budgets reserved
    /// until all its resources are available.
    fn first_starving(
        &self,
        name: &str,
        capacity: &AvailableCapacity,
        now_ms: i64,
    ) -> Option<&BacklogRank> {
        // A proposal's rank is never later than the time at which the proposal began to wait, so
        // this range includes every proposal that has waited for `STARVATION_MS`.
        let at_ms = now_ms.saturating_sub(STARVATION_MS).saturating_add(1);
        let before = (Rank { at_ms, last_run: None }, String::new(), 0);
        let mut oldest = self.by_budget.get(name)?.range(..before);
        let is_starving = |(rank, resource): &(&BacklogRank, &MissingResource)| {
            self.by_resource
                .get(resource)
                .and_then(|waiting| waiting.get(*rank))
                .is_some_and(|proposal| proposal.is_starving(capacity, now_ms))
        };
        oldest.find(is_starving).map(|(rank, _)| rank)
    }

    /// Returns whether a budget is reserved for a starving proposal that outranks `proposal`.
    fn is_reserved(
        &self,
        name: &str,
        proposal: &RunProposal,
        capacity: &AvailableCapacity,
        now_ms: i64,
    ) -> bool {
        self.first_starving(name, capacity, now_ms)
            .is_some_and(|first| *first < (proposal.rank, proposal.definition.id.clone(), 0))
    }

    /// Returns, in rank order, the schedules whose blocked proposals can now start. Excludes the
    /// schedules in `seen`.
    pub fn ready(
        &self,
        capacity: &AvailableCapacity,
        seen: &BTreeSet<String>,
        now_ms: i64,
    ) -> Vec<String> {
        let mut ready: Vec<&BacklogRank> = Vec::new();
        for (resource, waiting) in &self.by_resource {
            let waiting = waiting.iter().filter(|((_, id, _), _)| !seen.contains(id));
            match resource {
                MissingResource::Start => {
                    ready.extend(waiting.take(capacity.proposals).map(|(rank, _)| rank))
                }
                MissingResource::Budget(name) => {
                    let (mut free, starving) =
                        (capacity.free(name), self.first_starving(name, capacity, now_ms));
                    for (rank, proposal) in waiting {
                        if free == 0 || starving.is_some_and(|first| first < rank) {
                            break;
                        }
                        let amount = proposal.definition.budgets.get(name).copied().unwrap_or(0);
                        if amount <= free {
                            ready.push(rank);
                            free -= amount;
                        }
                    }
                }
                MissingResource::Worker => {
                    let mut free_slots = capacity.free_slots.clone();
                    for (rank, proposal) in waiting {
                        if free_slots.iter().all(|slots| *slots == 0) {
                            break;
                        }
                        if let Some(index) = capacity.place(proposal, &free_slots) {
                            free_slots[index] = free_slots[index].saturating_sub(1);
                            ready.push(rank);
                        }
                    }
                }
            }
        }
        ready.sort_unstable();
        ready.into_iter().map(|(_, id, _)| id.clone()).collect()
    }
}

impl RunProposal {
    /// Returns whether the proposal is *starving*: it has waited for `STARVATION_MS`, and may
    /// reserve budgets. The proposal must also be able to start eventually: it needs an eligible
    /// worker, and its amounts must fit the budget limits. Otherwise its reservation would block
    /// other runs forever.
    fn is_starving(&self, capacity: &AvailableCapacity, now_ms: i64) -> bool {
        now_ms.saturating_sub(self.at_ms) >= STARVATION_MS
            && self.definition.budgets.iter().all(|(name, amount)| *amount <= capacity.limit(name))
            && capacity.has_eligible_worker(self)
    }
}

/// Removes an entry from a map of maps, and the inner map if it becomes empty.
fn remove_nested<K: Ord, R: Ord, V>(
    maps: &mut BTreeMap<K, BTreeMap<R, V>>,
    key: &K,
    rank: &R,
) -> Option<V> {
    let map = maps.get_mut(key)?;
    let value = map.remove(rank);
    if map.is_empty() {
        maps.remove(key);
    }
    value
}
