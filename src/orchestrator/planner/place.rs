//! Run placement: chooses the worker for a run.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::base::SessionId;
use crate::ledger::schedules::calendar::hash;
use crate::ledger::schedules::{PlacementPolicy, Schedule, Worker};

/// Placement constraints of a run.
#[derive(Clone, Copy, Debug)]
pub struct PlacementRequest<'a> {
    /// The schedule definition that the ledger uses to check whether a worker is eligible.
    pub schedule: &'a Schedule,
    /// Node or target name; empty for a schedule that runs once for the whole cluster.
    pub target: &'a str,
    /// Restricts the run to these nodes; `None` allows all nodes.
    pub allowed_nodes: Option<&'a [String]>,
    /// The workers that have declined or lost this run, the most recent one last. They come after
    /// all others, and take turns. A dead worker stays registered until its session expires.
    pub tried_workers: &'a [SessionId],
    /// Whether those workers must wait before they get the run again.
    pub is_delayed: bool,
}

impl PlacementRequest<'_> {
    /// Returns whether the worker is eligible for the run, ignoring capacity.
    pub fn is_eligible(&self, worker: &Worker) -> bool {
        // A superseded worker is probably dead, and would hold the run for longer than the delay.
        let is_last_resort = worker.is_superseded || self.tried_workers.contains(&worker.session);
        worker.is_eligible(self.schedule)
            && self.allowed_nodes.is_none_or(|names| names.contains(&worker.name))
            && !(self.is_delayed && is_last_resort)
    }
}

/// Chooses a worker for a run and returns its index in `workers`. `load` returns a worker's number
/// of runs, or `None` if the worker is at capacity.
///
/// Uses rendezvous hashing (Thaler and Ravishankar 1998): a worker's score is a hash of schedule,
/// target and worker name, and the highest score among workers with free capacity wins. A score
/// does not depend on the other workers, so a schedule's runs stay on the same worker, and removing
/// a worker moves only that worker's runs. With [`PlacementPolicy::LeastLoaded`], the lowest load
/// wins and the score breaks ties.
///
/// A worker that restarts keeps its name, and so its runs. Processes that share a name are told
/// apart by their sessions.
pub fn place(
    workers: &[Worker],
    request: &PlacementRequest<'_>,
    load: impl Fn(usize) -> Option<u32>,
) -> Option<usize> {
    let eligible = workers.iter().enumerate().filter_map(|(at, w)| {
        load(at).filter(|_| request.is_eligible(w)).map(|load| (at, w, load))
    });
    let effective_load = |load: u32| {
        if request.schedule.placement == PlacementPolicy::LeastLoaded { load } else { 0 }
    };
    let mut processes: BTreeMap<&str, usize> = BTreeMap::new();
    for worker in workers.iter().filter(|w| !w.is_superseded && !w.is_draining) {
        *processes.entry(&worker.name).or_default() += 1;
    }
    let score = |w: &Worker| {
        let (id, target, name) = (request.schedule.id.as_bytes(), request.target, &w.name);
        if processes.get(name.as_str()).is_some_and(|count| *count > 1) {
            hash(&[id, target.as_bytes(), name.as_bytes(), &w.session.0.to_le_bytes()])
        } else {
            hash(&[id, target.as_bytes(), name.as_bytes()])
        }
    };
    eligible
        .max_by_key(|(_, w, load)| {
            let tried = request.tried_workers.iter().position(|tried| *tried == w.session);
            (!w.is_superseded, Reverse(tried), Reverse(effective_load(*load)), score(w))
        })
        .map(|(at, ..)| at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::schedules::Task;

    #[test]
    fn removing_a_worker_moves_only_its_runs() {
        let worker = |n: u64| Worker {
            session: SessionId(n),
            name: format!("node{n}"),
            kinds: vec!["t".to_owned()],
            labels: Default::default(),
            version: 1,
            capacity: 0,
            running: 0,
            since_ms: 0,
            is_draining: false,
            last_assigned: None,
            has_generated_name: false,
            client: None,
            prefixes: vec![String::new()],
            is_superseded: false,
            changed: 0,
        };
        let all: Vec<Worker> = (1..=5).map(worker).collect();
        let schedule = |n: u32| Schedule {
            id: format!("s{n}"),
            tasks: vec![Task { kind: "t".to_owned(), ..Task::default() }],
            ..Schedule::default()
        };
        let at = |workers: &[Worker],
                  s: &Schedule,
                  allowed_nodes: Option<&[String]>,
                  failed_worker: Option<SessionId>| {
            let request = PlacementRequest {
                schedule: s,
                target: "",
                allowed_nodes,
                tried_workers: failed_worker.as_slice(),
                is_delayed: false,
            };
            place(workers, &request, |_| Some(0)).map(|at| workers[at].session)
        };
        let mut counts = [0; 6];
        for n in 0..1000 {
            let s = schedule(n);
            let before = at(&all, &s, None, None).map_or(0, |s| s.0);
            counts[before as usize] += 1;
            let after = at(&all[1..], &s, None, None).map_or(0, |s| s.0);
            assert!(before == 1 || before == after, "{n} moved from {before} to {after}");
        }
        assert!(counts[1..].iter().all(|c| (120..280).contains(c)), "{counts:?}");
        let first = at(&all, &schedule(0), None, None);
        let second = at(&all, &schedule(0), None, first);
        assert!(second.is_some() && second != first);
        let single: Vec<Worker> =
            all.iter().filter(|w| Some(w.session) == first).cloned().collect();
        assert_eq!(at(&single, &schedule(0), None, first), first);
        assert_eq!(at(&all, &Schedule { min_version: 2, ..schedule(0) }, None, None), None);
        assert_eq!(at(&all, &schedule(0), Some(&["node3".to_owned()]), None), Some(SessionId(3)));
        // If the preferred worker is at capacity, the worker with the next highest score gets the
        // run.
        let full = all.iter().position(|w| Some(w.session) == first);
        let request = PlacementRequest {
            schedule: &schedule(0),
            target: "",
            allowed_nodes: None,
            tried_workers: &[],
            is_delayed: false,
        };
        assert_eq!(
            place(&all, &request, |at| (Some(at) != full).then_some(0)).map(|at| all[at].session),
            second
        );
        assert_eq!(place(&all, &request, |_| None), None);
        // Load takes precedence over the score with `LeastLoaded` and is ignored otherwise.
        let busy = |at| Some(u32::from(Some(at) == full));
        assert_eq!(place(&all, &request, busy).map(|at| all[at].session), first);
        let least = Schedule { placement: PlacementPolicy::LeastLoaded, ..schedule(0) };
        assert_eq!(
            place(&all, &PlacementRequest { schedule: &least, ..request }, busy)
                .map(|at| all[at].session),
            second
        );
    }
}
