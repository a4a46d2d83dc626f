//! Queries of the orchestrator's state. The answers are JSON, the same for every language.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::base::SessionId;
use crate::base::codec::{Decode, Encode};
use crate::base::suggestions::did_you_mean;

use super::schedule::Schedule;
use super::state::{
    OrchCounts, OrchestratorState, Pause, Run, RunBudget, RunState, ScheduleEntry, Worker,
};
use super::tasks::states;
use super::time::ClusterTime;

/// A query of the orchestrator's state.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OrchQuery {
    /// One schedule, or null: `{"definition", "revision", "created_ms", "updated_ms", "paused",
    /// "watermarks", "waiting", "runs"}`.
    Schedule(String),
    /// Schedules in the order of their ids.
    Schedules {
        /// Id after which the list begins.
        after: String,
        /// Most schedules in the answer.
        limit: u32,
    },
    /// Latest history records of a schedule, oldest first; null when there is no such schedule.
    History {
        /// The schedule.
        schedule: String,
        /// Most records in the answer.
        limit: u32,
    },
    /// A run that has not ended, or the history record of one that has, or null.
    Run(u64),
    /// Runs that have not ended, ordered by number.
    Runs {
        /// Most runs in the answer.
        limit: u32,
    },
    /// Workers, budgets, counts, the number of runs that wait for a worker, the pause of
    /// everything, and the digest of the journal. Also how far each node's wall clock is ahead
    /// (`clocks`, ms), the schedules whose ticks were judged far ahead (`judged_ahead`), and the
    /// schedules that no worker can do (`unable`).
    Status,
}

impl OrchestratorState {
    /// Returns the answer at time `now` of the ledger's clock.
    pub fn ask(&self, query: &OrchQuery, now: u64) -> Value {
        match query {
            OrchQuery::Schedule(id) => {
                self.schedules.get(id).map_or(Value::Null, |e| self.schedule_json(e, now))
            }
            OrchQuery::Schedules { after, limit } => {
                let range = (std::ops::Bound::Excluded(after.as_str()), std::ops::Bound::Unbounded);
                let found = self.schedules.range::<str, _>(range).take(*limit as usize);
                found.map(|(_, e)| self.schedule_json(e, now)).collect()
            }
            OrchQuery::History { schedule, limit } => {
                self.schedules.get(schedule).map_or(Value::Null, |e| {
                    let from = e.history.len().saturating_sub(*limit as usize);
                    json!(e.history.iter().skip(from).collect::<Vec<_>>())
                })
            }
            // Records of ticks that were left out have the run 0.
            OrchQuery::Run(0) => Value::Null,
            OrchQuery::Run(id) => match self.runs.get(id) {
                Some(run) => self.run_json(run, now),
                None => {
                    let mut old =
                        self.schedules.values().flat_map(|e| e.history.iter().map(move |h| (e, h)));
                    old.find(|(_, h)| h.run == *id).map_or(Value::Null, |(e, h)| {
                        let mut line = json!(h);
                        line["schedule"] = json!(e.definition.id);
                        line
                    })
                }
            },
            OrchQuery::Runs { limit } => {
                self.runs.values().take(*limit as usize).map(|r| self.run_json(r, now)).collect()
            }
            OrchQuery::Status => self.status_json(now),
        }
    }

    fn schedule_json(&self, entry: &ScheduleEntry, now: u64) -> Value {
        let runs: Vec<_> = entry
            .active
            .iter()
            .filter_map(|id| self.runs.get(id))
            .map(|r| self.run_json(r, now))
            .collect();
        json!({
            "definition": &*entry.definition,
            "revision": entry.revision,
            "created_ms": entry.created_ms,
            "updated_ms": entry.updated_ms,
            "paused": entry.paused,
            "watermarks": entry.marks,
            "waiting": entry.buffer.len(),
            "runs": runs,
            "last": entry.history.back(),
        })
    }

    fn status_json(&self, now: u64) -> Value {
        let workers: Vec<_> = self.workers.values().map(worker_json).collect();
        json!({
            "schedules": self.schedules.len(),
            "runs": self.runs.len(),
            "due": self.runs.values().filter(|r| r.state == RunState::Due).count(),
            "workers": workers,
            "budgets": self.budgets,
            "paused": self.paused,
            "counts": self.counts,
            "unable": self.all_unable(),
            "nominal_ms": self.nominal_ms,
            "clocks": self.time.all_ahead(),
            "judged_ahead": self.judged_ahead(now),
            "journal": format!("{:016x}", self.journal),
        })
    }

    /// Returns why no worker can do the runs of a schedule, for people; `None` when a worker
    /// can, or when no worker has joined.
    pub fn unable(&self, schedule: &Schedule) -> Option<String> {
        if self.workers.is_empty() || self.workers.values().any(|w| w.can(schedule)) {
            return None;
        }
        let known: BTreeSet<&str> =
            self.workers.values().flat_map(|w| &w.kinds).map(String::as_str).collect();
        Some(match schedule.tasks.iter().find(|t| !known.contains(t.kind.as_str())) {
            Some(task) => {
                format!("no worker can do {}{}", task.kind, did_you_mean(&task.kind, known))
            }
            None => {
                "no worker has all of the handlers, the labels and the version that it asks for"
                    .to_owned()
            }
        })
    }

    fn all_unable(&self) -> BTreeMap<&str, String> {
        let enabled = self.schedules.iter().filter(|(_, entry)| entry.definition.enabled);
        enabled
            .filter_map(|(id, entry)| Some((id.as_str(), self.unable(&entry.definition)?)))
            .collect()
    }

    /// Returns a run that has not ended as JSON. If the run waits and no worker can do it, the
    /// reason says so.
    fn run_json(&self, run: &Run, now: u64) -> Value {
        let mut told = run_json(run, now);
        if run.state == RunState::Due
            && let Some(why) = self.unable(&run.definition)
        {
            told["reason"] = json!(why);
        }
        told
    }

    // ---- read by the node's own threads ---------------------------------------------------------

    /// Returns the version of the state. Every change that a copy has to follow raises it.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the latest wall time at which the driver gave out work, UTC ms.
    pub fn nominal_ms(&self) -> i64 {
        self.nominal_ms
    }

    /// Returns the clock reports of the nodes.
    pub fn time(&self) -> &ClusterTime {
        &self.time
    }

    /// Returns the ticks of a schedule that were started ahead of their time, by target.
    pub fn early(&self, schedule: &str) -> BTreeMap<String, BTreeSet<i64>> {
        self.early.get(schedule).cloned().unwrap_or_default()
    }

    /// Returns a digest of all starts and ends, in their order.
    pub fn journal_digest(&self) -> u64 {
        self.journal
    }

    /// Returns the number of runs that were ever made.
    pub fn runs_made(&self) -> u64 {
        self.last_run
    }

    /// Returns the counts of the orchestrator.
    pub fn counts(&self) -> OrchCounts {
        self.counts
    }

    /// Returns the pause of everything, if there is one.
    pub fn paused(&self) -> Option<&Pause> {
        self.paused.as_ref()
    }

    /// Returns the schedules that changed after `version`, in the order of their last change,
    /// and the ids of those that were removed.
    pub fn changed_since(
        &self,
        version: u64,
    ) -> (impl Iterator<Item = &ScheduleEntry>, impl Iterator<Item = &String>) {
        let after = (std::ops::Bound::Excluded(version), std::ops::Bound::Unbounded);
        let changed = self.changes.range(after).filter_map(|(_, id)| self.schedules.get(id));
        (changed, self.removed.range(after).map(|(_, id)| id))
    }

    /// Returns the schedule with this id.
    pub fn schedule(&self, id: &str) -> Option<&ScheduleEntry> {
        self.schedules.get(id)
    }

    /// Returns a run that has not ended.
    pub fn run(&self, id: u64) -> Option<&Run> {
        self.runs.get(&id)
    }

    /// Returns the runs that a worker has.
    pub fn runs_of(&self, worker: SessionId) -> impl Iterator<Item = &Run> {
        self.runs.values().filter(move |r| r.worker == worker && r.token.0 != 0)
    }

    /// Returns the workers.
    pub fn workers(&self) -> impl Iterator<Item = &Worker> {
        self.workers.values()
    }

    /// Returns the budgets by name.
    pub fn budgets(&self) -> &BTreeMap<String, RunBudget> {
        &self.budgets
    }
}

fn worker_json(w: &Worker) -> Value {
    json!({
        "node": w.name, "session": w.session.0, "kinds": w.kinds, "labels": w.labels, "version": w.version,
        "capacity": w.capacity, "running": w.running,
    })
}

/// Returns a run that has not ended as JSON.
fn run_json(r: &Run, now: u64) -> Value {
    let tasks = r.definition.tasks.iter().zip(&r.tasks).zip(states(&r.definition, &r.tasks));
    json!({
        "run": r.id,
        "schedule": r.schedule,
        "target": r.target,
        "tick_ms": r.tick_ms,
        "state": r.state,
        "reason": r.reason,
        "attempt": r.attempt,
        "token": r.token.0,
        "node": r.node,
        "key": r.key,
        "progress": f64::from(r.progress) / 1000.0,
        "started_ms": r.started_ms,
        "age_ms": now.saturating_sub(r.since),
        "remaining_ms": r.until.saturating_sub(now),
        "tasks": tasks.map(|((t, m), state)| json!({"name": t.name(), "ended": m.ended, "state": state})).collect::<Vec<_>>(),
    })
}
