//! Backlog of starts that are blocked on a worker, a budget or the start rate limit.
//!
//! The planner queues these starts in rank order instead of proposing them, and retries them when
//! its cached state shows that the resource is free. There is no retry timer, so blocked starts
//! cause no ledger traffic.
//!
//! Any start that fits may overtake a blocked one. To prevent starvation, a start that has waited
//! for `PASSED_MS` reserves its budgets against all lower-ranked starts.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::SessionId;
use crate::ledger::schedules::{OrchOp, RunBudget, Schedule, Worker};

use super::place::place;
use super::proposals::RunProposal;

/// Wait after which a start can no longer be overtaken by later starts that need the same budget,
/// in ms. At one priority level per second, it then outranks any new start (priority 255 at most).
const PASSED_MS: i64 = 256_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum MissingResource {
    /// An eligible worker with free capacity.
    Room,
    /// Start quota: a newly elected driver limits its start rate during ramp-up.
    Start,
    /// Enough free units of the named budget.
    Budget(String),
}

/// Sort key: rank, schedule ID, and a sequence number within the schedule.
type BacklogRank = (i64, String, u32);

/// Free resources according to the planner's cached state, minus assignments made since.
#[derive(Debug, Default)]
pub(super) struct AvailableCapacity {
    pub workers: Vec<Worker>,
    /// Free run slots per worker; `u32::MAX` for unlimited.
    room: Vec<u32>,
    /// Assigned runs per worker.
    load: Vec<u32>,
    budgets: BTreeMap<String, RunBudget>,
    /// Remaining start quota.
    starts: usize,
}

impl AvailableCapacity {
    pub fn new(
        workers: Vec<Worker>,
        budgets: BTreeMap<String, RunBudget>,
        starts: usize,
    ) -> AvailableCapacity {
        let room = workers
            .iter()
            .map(|w| if w.capacity == 0 { u32::MAX } else { w.capacity.saturating_sub(w.running) })
            .collect();
        let load = workers.iter().map(|w| w.running).collect();
        AvailableCapacity { workers, room, load, budgets, starts }
    }

    /// Deducts a run's worker slot and budgets.
    pub fn take(&mut self, definition: &Schedule, worker: SessionId) {
        if let Some(at) = self.workers.iter().position(|w| w.session == worker) {
            self.room[at] = take_one(self.room[at]);
            self.load[at] += 1;
        }
        for (name, amount) in &definition.budgets {
            if let Some(budget) = self.budgets.get_mut(name) {
                budget.used = budget.used.saturating_add(*amount);
            }
        }
    }

    /// Returns whether any worker is eligible for the run, ignoring capacity.
    fn can(&self, wish: &RunProposal) -> bool {
        let ask = wish.placement_request();
        self.workers.iter().any(|worker| ask.suits(worker))
    }

    /// Chooses a worker with a free slot in `free_slots` and returns its index.
    fn place(&self, wish: &RunProposal, room: &[u32]) -> Option<usize> {
        place(&self.workers, &wish.placement_request(), |at| {
            (room[at] > 0).then_some(self.load[at])
        })
    }

    fn free(&self, name: &str) -> u32 {
        self.budgets.get(name).map_or(0, |b| b.limit.saturating_sub(b.used))
    }

    fn limit(&self, name: &str) -> u32 {
        self.budgets.get(name).map_or(0, |b| b.limit)
    }
}

fn take_one(room: u32) -> u32 {
    if room == u32::MAX { room } else { room.saturating_sub(1) }
}

/// Blocked proposals, indexed by the resource that they wait for.
#[derive(Debug, Default)]
pub(super) struct ProposalBacklog {
    by_lack: BTreeMap<MissingResource, BTreeMap<BacklogRank, RunProposal>>,
    of: BTreeMap<String, Vec<(MissingResource, BacklogRank)>>,
    /// Blocked proposals by every budget that they need, even if they wait for another resource.
    by_need: BTreeMap<String, BTreeMap<BacklogRank, MissingResource>>,
}

impl ProposalBacklog {
    /// Removes a schedule's blocked proposals so that they can be recomputed.
    pub fn forget(&mut self, id: &str) {
        for (lack, rank) in self.of.remove(id).unwrap_or_default() {
            let Some(wish) = without(&mut self.by_lack, &lack, &rank) else { continue };
            for name in wish.definition.budgets.keys() {
                without(&mut self.by_need, name, &rank);
            }
        }
    }

    /// Returns whether a proposal waits for start quota, the only resource that refills with time.
    pub fn for_starts(&self) -> bool {
        self.by_lack.contains_key(&MissingResource::Start)
    }

    /// Returns the number of blocked proposals per resource.
    pub fn counts(&self) -> BTreeMap<String, usize> {
        let word = |lack: &MissingResource| match lack {
            MissingResource::Room => "worker".to_owned(),
            MissingResource::Start => "start".to_owned(),
            MissingResource::Budget(name) => format!("budget {name}"),
        };
        self.by_lack.iter().map(|(lack, waiting)| (word(lack), waiting.len())).collect()
    }

    fn put(&mut self, lack: MissingResource, wish: RunProposal) {
        let of = self.of.entry(wish.definition.id.clone()).or_default();
        let rank = (wish.rank, wish.definition.id.clone(), of.len() as u32);
        of.push((lack.clone(), rank.clone()));
        for name in wish.definition.budgets.keys() {
            self.by_need.entry(name.clone()).or_default().insert(rank.clone(), lack.clone());
        }
        self.by_lack.entry(lack).or_default().insert(rank, wish);
    }

    /// Allocates resources and returns the operation with its worker set. If a resource is
    /// unavailable, queues the proposal and returns `None`.
    pub fn allot(
        &mut self,
        wish: RunProposal,
        stock: &mut AvailableCapacity,
        now_ms: i64,
    ) -> Option<OrchOp> {
        if stock.starts == 0 {
            self.put(MissingResource::Start, wish);
            return None;
        }
        if !stock.can(&wish) {
            self.put(MissingResource::Room, wish);
            return None;
        }
        let short = |(name, amount): &(&String, &u32)| {
            stock.free(name) < **amount || self.reserved(name, &wish, stock, now_ms)
        };
        if let Some((name, _)) = wish.definition.budgets.iter().find(short) {
            let name = name.clone();
            self.put(MissingResource::Budget(name), wish);
            return None;
        }
        let Some(at) = stock.place(&wish, &stock.room) else {
            self.put(MissingResource::Room, wish);
            return None;
        };
        let worker = stock.workers[at].session;
        stock.starts -= 1;
        stock.take(&wish.definition, worker);
        Some(wish.given_to(worker))
    }

    /// Returns the best-ranked starving proposal that needs this budget, whichever resource it is
    /// blocked on. A proposal that needs several resources thus reserves the free ones until all
    /// are available.
    fn first_owed(
        &self,
        name: &str,
        stock: &AvailableCapacity,
        now_ms: i64,
    ) -> Option<&BacklogRank> {
        // A rank never exceeds the time at which the wait started, so this range includes every
        // proposal that has waited for `PASSED_MS`.
        let before = (now_ms.saturating_sub(PASSED_MS).saturating_add(1), String::new(), 0);
        let mut oldest = self.by_need.get(name)?.range(..before);
        let owed = |(rank, lack): &(&BacklogRank, &MissingResource)| {
            self.by_lack
                .get(lack)
                .and_then(|waiting| waiting.get(*rank))
                .is_some_and(|wish| wish.is_owed(stock, now_ms))
        };
        oldest.find(owed).map(|(rank, _)| rank)
    }

    /// Returns whether a budget is reserved for a starving proposal that outranks `proposal`.
    fn reserved(
        &self,
        name: &str,
        wish: &RunProposal,
        stock: &AvailableCapacity,
        now_ms: i64,
    ) -> bool {
        self.first_owed(name, stock, now_ms)
            .is_some_and(|first| *first < (wish.rank, wish.definition.id.clone(), 0))
    }

    /// Returns, in rank order, the schedules whose blocked proposals can now start. Excludes the
    /// schedules in `seen`.
    pub fn ready(
        &self,
        stock: &AvailableCapacity,
        seen: &BTreeSet<String>,
        now_ms: i64,
    ) -> Vec<String> {
        let mut found: Vec<&BacklogRank> = Vec::new();
        for (lack, waiting) in &self.by_lack {
            let waiting = waiting.iter().filter(|((_, id, _), _)| !seen.contains(id));
            match lack {
                MissingResource::Start => {
                    found.extend(waiting.take(stock.starts).map(|(rank, _)| rank))
                }
                MissingResource::Budget(name) => {
                    let (mut free, owed) = (stock.free(name), self.first_owed(name, stock, now_ms));
                    for (rank, wish) in waiting {
                        if free == 0 || owed.is_some_and(|first| first < rank) {
                            break;
                        }
                        let amount = wish.definition.budgets.get(name).copied().unwrap_or(0);
                        if amount <= free {
                            found.push(rank);
                            free -= amount;
                        }
                    }
                }
                MissingResource::Room => {
                    let mut room = stock.room.clone();
                    for (rank, wish) in waiting {
                        if room.iter().all(|r| *r == 0) {
                            break;
                        }
                        if let Some(at) = stock.place(wish, &room) {
                            room[at] = take_one(room[at]);
                            found.push(rank);
                        }
                    }
                }
            }
        }
        found.sort_unstable();
        found.into_iter().map(|(_, id, _)| id.clone()).collect()
    }
}

impl RunProposal {
    /// Returns whether the proposal is starving and may reserve budgets. It must also be
    /// satisfiable, or its reservation would block other runs forever.
    fn is_owed(&self, stock: &AvailableCapacity, now_ms: i64) -> bool {
        now_ms.saturating_sub(self.at_ms) >= PASSED_MS
            && self.definition.budgets.iter().all(|(name, amount)| *amount <= stock.limit(name))
            && stock.can(self)
    }
}

/// Removes an entry from a map of maps, and the inner map if it becomes empty.
fn without<K: Ord, R: Ord, V>(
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
