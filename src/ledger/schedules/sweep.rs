//! The *backlog*: work that continues in batches, because it concerns too many runs or schedules
//! for one log entry.
//!
//! An operation records the work and does a little of it, which is all of it in a small ledger.
//! Each later entry does one batch. The backlog is part of the snapshot, and a batch is measured in
//! [`Work`], so all members do the same work in the same entry.
//!
//! # Why the delay is safe
//!
//! - A waiting run that must end is marked as cancelled at once, so it cannot be assigned. One with
//!   an outdated definition is reviewed before it is assigned.
//! - A worker gets the permissions of a new ACL before it is assigned a run or lists targets.
//! - A *sweep* visits every schedule, and decides by the state at the time of the visit. Whether a
//!   node may start a tick depends on the workers' registrations, which change at once.
//! - No tick is claimed or skipped while a sweep has yet to restore or reset its watermark. A
//!   rewind needs no such rule: it never lets a started tick start again, whenever it happens.

use std::collections::{BTreeSet, VecDeque};

use crate::base::SessionId;
use crate::base::tagged::{Decode, Encode, zero_as_none};

use super::super::component::ComponentContext;
use super::cost::Work;
use super::state::{OrchestratorState, ScheduleEntry};

/// With more nodes in a sweep, its estimate assumes that they have all the workers.
const COUNTED_NODES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct ScheduleBacklog {
    /// Unassigned runs that are cancelled, or may have an outdated definition.
    pub(super) runs: BTreeSet<u64>,
    /// Departed workers that were asked for targets.
    pub(super) listers: BTreeSet<SessionId>,
    /// The lowest session whose permissions may be those of an earlier ACL.
    pub(super) unchecked_from: Option<SessionId>,
    /// The sweep in progress, and the next one.
    pub(super) sweeps: VecDeque<Sweep>,
}

/// One visit to every schedule, in the order of their IDs.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct Sweep {
    /// The ID of the last schedule that was visited; `None` before the first.
    #[cbor(n(0), with = "zero_as_none", has_nil)]
    after: Option<String>,
    /// Whether cluster time has stepped back.
    #[n(1)]
    pub(super) rewinds: bool,
    /// The nodes whose join times that step has moved.
    #[n(2)]
    pub(super) rejoined: BTreeSet<String>,
    /// The nodes that a per-node schedule may now exclude, or have as targets.
    #[n(3)]
    pub(super) nodes: BTreeSet<String>,
    /// The generated names that have registered again.
    #[n(4)]
    pub(super) returned: BTreeSet<String>,
    /// Whether an operator has reset all schedules.
    #[n(5)]
    pub(super) resets: bool,
}

impl Sweep {
    pub(super) fn has_begun(&self) -> bool {
        self.after.is_some()
    }
}

impl ScheduleBacklog {
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
            && self.listers.is_empty()
            && self.unchecked_from.is_none()
            && self.sweeps.is_empty()
    }

    /// Returns a sweep that has visited no schedule yet.
    pub(super) fn next_sweep(&mut self) -> &mut Sweep {
        if self.sweeps.back().is_none_or(Sweep::has_begun) {
            self.sweeps.push_back(Sweep::default());
        }
        let last = self.sweeps.len() - 1;
        &mut self.sweeps[last]
    }

    /// Returns the number of nodes in the latest sweep.
    pub(super) fn waiting_nodes(&self) -> usize {
        self.sweeps.back().map_or(0, |sweep| sweep.nodes.len())
    }

    /// Returns whether a sweep has yet to restore or reset a target's watermark.
    pub(super) fn may_move_watermark(&self, schedule: &str, target: &str) -> bool {
        let mut coming = self.sweeps.iter().filter(|sweep| Some(schedule) > sweep.after.as_deref());
        coming.any(|sweep| sweep.resets || sweep.returned.contains(target))
    }
}

/// The work that a batch may still do.
#[derive(Clone)]
struct Allowance {
    left: Work,
    /// Whether the next item is allowed whatever it takes. A large item would otherwise never be.
    must_progress: bool,
}

impl Allowance {
    fn take(&mut self, work: Work) -> bool {
        let is_allowed = std::mem::take(&mut self.must_progress) || work <= self.left;
        self.left = if is_allowed { self.left.saturating_sub(work) } else { Work::ZERO };
        is_allowed
    }
}

impl OrchestratorState {
    /// Does the part of the backlog that the estimate of an operation includes.
    pub(super) fn start_backlog(&mut self, cx: &mut ComponentContext<'_>) {
        let left = Work::FIRST_BATCH.scaled(&cx.common.params);
        self.work_off(Allowance { left, must_progress: false }, cx);
    }

    pub(super) fn continue_backlog(&mut self, cx: &mut ComponentContext<'_>) {
        let left = Work::BATCH.scaled(&cx.common.params);
        self.work_off(Allowance { left, must_progress: true }, cx);
    }

    fn work_off(&mut self, mut allowance: Allowance, cx: &mut ComponentContext<'_>) {
        // Each kind has its own allowance, because a client can cause one kind without end.
        self.check_permissions(&mut allowance.clone(), cx);
        self.continue_sweeps(&mut allowance.clone(), cx);
        self.reassign_listings(&mut allowance.clone(), cx);
        while let Some(&run) = self.backlog.runs.first()
            && allowance.take(self.work_to_end(run))
        {
            self.backlog.runs.remove(&run);
            self.review_run(run, cx);
        }
        self.debug_check();
    }

    fn check_permissions(&mut self, allowance: &mut Allowance, cx: &mut ComponentContext<'_>) {
        while let Some(session) = self.backlog.unchecked_from {
            let rules = cx.peers.acl().server_table().rule_count();
            if !allowance.take(Work::rows(40 + rules / 2)) {
                return;
            }
            self.update_permissions(session, cx);
            self.backlog.unchecked_from = self.first_session_from(SessionId(session.0 + 1));
        }
    }

    fn reassign_listings(&mut self, allowance: &mut Allowance, cx: &mut ComponentContext<'_>) {
        while let Some(&departed) = self.backlog.listers.first() {
            // A worker that has registered again reads its requests again.
            let has_returned = self.workers.contains_key(&departed.0);
            let next = self.listings_asked_of(departed).next().filter(|_| !has_returned);
            if !allowance.take(next.map_or(Work::rows(1), |s| self.work_to_choose_worker(s))) {
                return;
            }
            match next.map(|schedule| schedule.id.clone()) {
                Some(id) => self.reassign_listing(departed, &id, cx),
                None => _ = self.backlog.listers.remove(&departed),
            }
        }
    }

    fn continue_sweeps(&mut self, allowance: &mut Allowance, cx: &mut ComponentContext<'_>) {
        while let Some(mut sweep) = self.backlog.sweeps.pop_front() {
            let processes = match sweep.nodes.len() {
                0..=COUNTED_NODES_MAX => sweep
                    .nodes
                    .iter()
                    .filter_map(|node| self.nodes.get(node))
                    .map(BTreeSet::len)
                    .sum(),
                _ => self.workers.len(),
            };
            while let Some(entry) = self.next_in(&sweep) {
                if !allowance.take(self.work_to_visit(entry, &sweep, processes)) {
                    return self.backlog.sweeps.push_front(sweep);
                }
                let id = entry.definition.id.clone();
                self.visit(&id, &sweep, cx);
                sweep.after = Some(id);
            }
        }
    }

    fn next_in(&self, sweep: &Sweep) -> Option<&ScheduleEntry> {
        match &sweep.after {
            Some(id) => self.schedules_after(id).next(),
            None => self.schedules.values().next(),
        }
    }

    /// `processes` is the number of workers whose names are in [`Sweep::nodes`].
    fn work_to_visit(&self, entry: &ScheduleEntry, sweep: &Sweep, processes: usize) -> Work {
        let mut work = Work::rows(4);
        if entry.is_per_node() && !sweep.nodes.is_empty() {
            work += Work::rows(4 * sweep.nodes.len()) + entry.work_on_runs();
            work += entry.definition.work_to_match() * processes;
        }
        work += Work::rows(4 * sweep.returned.len());
        if sweep.rewinds || sweep.resets || !sweep.returned.is_empty() {
            work += Work::rows(10) + entry.work_on_runs() + entry.work_on_targets() * 4;
        }
        work
    }

    fn visit(&mut self, id: &str, sweep: &Sweep, cx: &mut ComponentContext<'_>) {
        if sweep.rewinds {
            self.rewind_schedule(id, &sweep.rejoined);
        }
        self.restore_watermarks(id, &sweep.returned);
        let excluded =
            self.excluded_nodes(&self.schedules[id], sweep.nodes.iter(), cx.common.level);
        self.forget_nodes(id, &excluded);
        self.enroll_nodes(id, Some(&sweep.nodes), cx);
        if sweep.resets {
            self.reset_schedule(id, cx.common.level);
        }
    }
}
