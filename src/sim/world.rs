//! State shared by all parts of a simulation run: the processes, the checkers, and the *history*,
//! which is the log of operations that is checked for linearizability.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::counts::Counts;
use super::history::HistoryRecord;
use super::host::NodeProcess;
use super::invariants::InvariantChecker;
use super::raft::RaftChecker;
use super::schedule_checks::ScheduleChecker;
use super::trace::Trace;

/// A grant that its holder may consider valid.
#[derive(Clone)]
pub struct HeldGrant {
    pub process: Arc<NodeProcess>,
    pub session: crate::node::Session,
    pub key: &'static str,
}

/// Returns the name of a member: `a`, `b`, `c` and so on.
pub fn member_name(member: usize) -> String {
    char::from(b'a' + member as u8).to_string()
}

/// Shared state of a run.
pub struct World {
    pub counts: Counts,
    pub trace: Trace,
    /// The running process on each machine, if any.
    pub running: Mutex<Vec<Option<Arc<NodeProcess>>>>,
    pub history: Mutex<Vec<Option<HistoryRecord>>>,
    /// Grants that their holders may consider valid, by token.
    pub held_grants: Mutex<BTreeMap<u64, HeldGrant>>,
    pub invariants: Mutex<InvariantChecker>,
    pub raft: Mutex<RaftChecker>,
    pub schedule_checker: Mutex<ScheduleChecker>,
    /// Number of writes in flight, by process and epoch.
    in_flight: Mutex<BTreeMap<(String, u64), u32>>,
    /// Wall-clock start time of the run, in Unix milliseconds.
    pub started_ms: i64,
    /// Whether clock error stays within the library's assumed bound. If so, leases alone guarantee
    /// mutual exclusion, and the checkers also verify the invariants that depend on lease timing.
    pub bounded_drift: bool,
    /// Whether to snapshot often and retain little of the log, so that lagging members must install
    /// a snapshot. Each log entry then also processes at most one expiry, so that expiries can be
    /// pending when a snapshot is taken. If the snapshot omitted the pending expiries, the members'
    /// ledgers would diverge, and the checker would report it.
    pub short_logs: bool,
    /// Set to stop the workload.
    pub stopped: Mutex<bool>,
}

impl World {
    pub fn new(
        counts: Counts,
        trace: Trace,
        members: usize,
        bounded_drift: bool,
        short_logs: bool,
        started_ms: i64,
    ) -> World {
        let names = (0..members).map(member_name);
        World {
            raft: Mutex::new(RaftChecker::new(names, counts.clone())),
            counts,
            trace,
            running: Mutex::new(vec![None; members]),
            history: Mutex::default(),
            held_grants: Mutex::default(),
            // The argument is the maximum clock rate, in millionths of real time.
            invariants: Mutex::new(InvariantChecker::new(if bounded_drift {
                1_005_000
            } else {
                1_500_000
            })),
            schedule_checker: Mutex::default(),
            in_flight: Mutex::default(),
            started_ms,
            bounded_drift,
            short_logs,
            stopped: Mutex::new(false),
        }
    }

    /// Returns the true wall-clock time in Unix milliseconds.
    pub fn wall_ms(&self) -> i64 {
        self.started_ms + (self.trace.now() / 1_000_000) as i64
    }

    /// Returns the time at which the time window of the `tasks::WINDOWED` schedule closes, in Unix
    /// milliseconds.
    pub fn window_close_ms(&self) -> i64 {
        (self.started_ms.div_euclid(60_000) + 1) * 60_000
    }

    /// Records that a gate has admitted a write under this epoch.
    pub fn on_write_admitted(&self, process_name: &str, epoch: u64) {
        *self.in_flight.lock().unwrap().entry((process_name.to_owned(), epoch)).or_default() += 1;
    }

    /// Records that a write under this epoch has finished.
    pub fn on_write_finished(&self, process_name: &str, epoch: u64) {
        *self.in_flight.lock().unwrap().entry((process_name.to_owned(), epoch)).or_default() -= 1;
    }

    /// Checks that no write is in flight when a gate reports that an epoch is drained.
    pub fn check_drained(&self, process_name: &str, epoch: u64) {
        let in_flight = self.in_flight.lock().unwrap();
        let remaining = in_flight.get(&(process_name.to_owned(), epoch)).copied().unwrap_or(0);
        self.counts.record("drained");
        assert_eq!(
            remaining, 0,
            "{process_name} reported epoch {epoch} as drained with writes in flight"
        );
    }

    /// Fails the run if [`World::check_drained`] has panicked. That panic happens in an event
    /// listener and does not propagate, but it poisons the mutex.
    pub fn assert_no_listener_panicked(&self) {
        assert!(!self.in_flight.is_poisoned(), "a gate event violated an invariant");
    }

    /// Checks every process's log and vote.
    pub fn check_logs(&self) {
        for process in self.processes() {
            if let Some(observed) = process.consensus.observe() {
                self.raft.lock().unwrap().check_process(
                    &process.name,
                    &observed,
                    process.is_alive() && process.machine.is_running(),
                );
            }
        }
    }

    /// Triggers a snapshot on each member, if `short_logs` is set.
    pub fn trigger_snapshots(&self) {
        for process in
            self.processes().into_iter().filter(|process| self.short_logs && process.is_alive())
        {
            if process
                .consensus
                .observe()
                .is_some_and(|observed| observed.applied > observed.snapshot)
            {
                let consensus = process.consensus.clone();
                drop(tokio::spawn(
                    process.machine.run(async move { consensus.trigger_snapshot().await }),
                ));
            }
        }
    }

    pub fn processes(&self) -> Vec<Arc<NodeProcess>> {
        self.running.lock().unwrap().iter().flatten().cloned().collect()
    }

    pub fn is_stopped(&self) -> bool {
        *self.stopped.lock().unwrap()
    }

    /// Records an invocation in the history and returns its index. The outcome stays unknown until
    /// [`World::record_response`] or [`World::discard_call`] is called.
    pub fn record_call(&self, line: HistoryRecord) -> usize {
        let mut history = self.history.lock().unwrap();
        history.push(Some(HistoryRecord {
            call: self.trace.now(),
            result: "unknown".to_owned(),
            ..line
        }));
        history.len() - 1
    }

    pub fn record_response(&self, index: usize, set_result: impl FnOnce(&mut HistoryRecord)) {
        if let Some(line) = &mut self.history.lock().unwrap()[index] {
            line.ret = Some(self.trace.now());
            set_result(line);
            self.trace.record(format_args!(
                "{} {} {} {} {:?}",
                line.by, line.op, line.key, line.result, line.token
            ));
        }
    }

    /// Removes an operation from the history. Use it only if the operation is known to have had no
    /// effect, or is a renewal without a response. The linearizability checker requires such
    /// renewals to be omitted.
    pub fn discard_call(&self, index: usize) {
        self.history.lock().unwrap()[index] = None;
    }

    /// Records in the history that a holder considers its grant valid at this instant.
    pub fn record_held(&self, line: HistoryRecord) {
        let index = self.record_call(line);
        self.record_response(index, |line| line.result = "held".to_owned());
    }
}
