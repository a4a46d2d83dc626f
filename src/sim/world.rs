//! State shared by all parts of a simulation run: the processes, the operation history and the
//! checkers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::counts::Counts;
use super::history::Line;
use super::host::Up;
use super::judge::Judge;
use super::raft::Raft;
use super::ticks::Ticks;
use super::trace::Trace;

/// A grant that its holder may consider valid.
#[derive(Clone)]
pub struct Believed {
    pub up: Arc<Up>,
    pub session: crate::node::Session,
    pub key: &'static str,
}

/// Returns the name of a member: `a`, `b`, `c` and so on.
pub fn name_of(member: usize) -> String {
    char::from(b'a' + member as u8).to_string()
}

/// Shared state of a run.
pub struct World {
    pub counts: Counts,
    pub trace: Trace,
    /// The running process on each machine, if any.
    pub up: Mutex<Vec<Option<Arc<Up>>>>,
    pub history: Mutex<Vec<Option<Line>>>,
    /// Grants that their holders may consider valid, by token.
    pub believed: Mutex<BTreeMap<u64, Believed>>,
    pub judge: Mutex<Judge>,
    pub raft: Mutex<Raft>,
    pub ticks: Mutex<Ticks>,
    /// Number of writes in flight, by process and epoch.
    in_flight: Mutex<BTreeMap<(String, u64), u32>>,
    /// Wall-clock start time of the run, in Unix milliseconds.
    pub began_ms: i64,
    /// Whether clock error stays within the library's assumed bound. If so, leases alone guarantee
    /// mutual exclusion, and the lease invariants are checked too.
    pub calm: bool,
    /// Whether to snapshot often and retain little of the log, so that lagging members must install
    /// a snapshot. Each entry then also expires at most one item, so that any state missing from a
    /// snapshot makes the replicas diverge visibly.
    pub short_logs: bool,
    /// Set to stop the workload.
    pub over: Mutex<bool>,
}

impl World {
    pub fn new(
        counts: Counts,
        trace: Trace,
        members: usize,
        calm: bool,
        short_logs: bool,
        began_ms: i64,
    ) -> World {
        let names = (0..members).map(name_of);
        World {
            raft: Mutex::new(Raft::new(names, counts.clone())),
            counts,
            trace,
            up: Mutex::new(vec![None; members]),
            history: Mutex::default(),
            believed: Mutex::default(),
            judge: Mutex::new(Judge::new(if calm { 1_005_000 } else { 1_500_000 })),
            ticks: Mutex::default(),
            in_flight: Mutex::default(),
            began_ms,
            calm,
            short_logs,
            over: Mutex::new(false),
        }
    }

    /// Returns the true wall-clock time in Unix milliseconds.
    pub fn wall_ms(&self) -> i64 {
        self.began_ms + (self.trace.now() / 1_000_000) as i64
    }

    /// Returns when the windowed schedule's window closes, in Unix milliseconds.
    pub fn closes_ms(&self) -> i64 {
        (self.began_ms.div_euclid(60_000) + 1) * 60_000
    }

    /// Records that a gate has admitted a write under this epoch.
    pub fn enters(&self, who: &str, epoch: u64) {
        *self.in_flight.lock().unwrap().entry((who.to_owned(), epoch)).or_default() += 1;
    }

    /// Records that a write under this epoch has finished.
    pub fn leaves(&self, who: &str, epoch: u64) {
        *self.in_flight.lock().unwrap().entry((who.to_owned(), epoch)).or_default() -= 1;
    }

    /// I-22: checks that no write is in flight when a gate reports that an epoch is drained.
    pub fn drained(&self, who: &str, epoch: u64) {
        let in_flight = self.in_flight.lock().unwrap();
        let left = in_flight.get(&(who.to_owned(), epoch)).copied().unwrap_or(0);
        self.counts.done("drained");
        assert_eq!(
            left, 0,
            "I-22: {who} reported epoch {epoch} as drained with writes in flight"
        );
    }

    /// Fails the run if [`World::drained`] has panicked. That panic happens in an event listener
    /// and does not propagate, but it poisons the mutex.
    pub fn check_listeners(&self) {
        assert!(!self.in_flight.is_poisoned(), "a gate event violated an invariant");
    }

    /// I-15: checks every process's log and vote.
    pub fn look_at_logs(&self) {
        for up in self.processes() {
            if let Some(sight) = up.access.sight() {
                self.raft.lock().unwrap().look(&up.name, &sight, up.lives() && up.machine.runs());
            }
        }
    }

    /// Triggers a snapshot on each member, if `short_logs` is set.
    pub fn shorten_logs(&self) {
        for up in self.processes().into_iter().filter(|up| self.short_logs && up.lives()) {
            if up.access.sight().is_some_and(|sight| sight.applied > sight.snapshot) {
                let access = up.access.clone();
                drop(tokio::spawn(up.machine.run(async move { access.make_snapshot().await })));
            }
        }
    }

    pub fn processes(&self) -> Vec<Arc<Up>> {
        self.up.lock().unwrap().iter().flatten().cloned().collect()
    }

    pub fn is_over(&self) -> bool {
        *self.over.lock().unwrap()
    }

    /// Records an invocation in the history and returns its index. The outcome stays unknown until
    /// [`World::answered`] or [`World::undone`] is called.
    pub fn asked(&self, line: Line) -> usize {
        let mut history = self.history.lock().unwrap();
        history.push(Some(Line { call: self.trace.now(), result: "unknown".to_owned(), ..line }));
        history.len() - 1
    }

    pub fn answered(&self, at: usize, tell: impl FnOnce(&mut Line)) {
        if let Some(line) = &mut self.history.lock().unwrap()[at] {
            line.ret = Some(self.trace.now());
            tell(line);
            self.trace.note(format_args!(
                "{} {} {} {} {:?}",
                line.by, line.op, line.key, line.result, line.token
            ));
        }
    }

    /// Removes an operation from the history. Use only if it is known to have had no effect.
    pub fn undone(&self, at: usize) {
        self.history.lock().unwrap()[at] = None;
    }

    /// Records in the history that a holder considers its grant valid at this instant.
    pub fn saw(&self, line: Line) {
        let at = self.asked(line);
        self.answered(at, |line| line.result = "held".to_owned());
    }
}
