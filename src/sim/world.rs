//! State that all parts of a run share: the machines, the history of operations, and the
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

/// A grant that its holder may count as held.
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
    /// Process on each machine, if one runs.
    pub up: Mutex<Vec<Option<Arc<Up>>>>,
    pub history: Mutex<Vec<Option<Line>>>,
    /// Grants that their holders may count as held, by token.
    pub believed: Mutex<BTreeMap<u64, Believed>>,
    pub judge: Mutex<Judge>,
    pub raft: Mutex<Raft>,
    pub ticks: Mutex<Ticks>,
    /// Number of writes in flight, by process and epoch.
    in_flight: Mutex<BTreeMap<(String, u64), u32>>,
    /// Wall-clock time at which the run began, UTC ms.
    pub began_ms: i64,
    /// The clocks are as good as the product assumes. Then leases alone keep holders apart, and
    /// more invariants are checked.
    pub calm: bool,
    /// Snapshots are frequent and leave little of the log, so that members that were away
    /// receive a snapshot. Each entry also ends at most one expired item. So a member that knows
    /// more than its snapshot holds comes to a different state, which shows.
    pub short_logs: bool,
    /// The load is to end.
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

    /// Returns the true wall-clock time, UTC ms.
    pub fn wall_ms(&self) -> i64 {
        self.began_ms + (self.trace.now() / 1_000_000) as i64
    }

    /// Returns the time at which the schedule window closes in which the run begins, UTC ms.
    pub fn closes_ms(&self) -> i64 {
        (self.began_ms.div_euclid(60_000) + 1) * 60_000
    }

    /// Records that a gate has admitted a write under this epoch.
    pub fn enters(&self, who: &str, epoch: u64) {
        *self.in_flight.lock().unwrap().entry((who.to_owned(), epoch)).or_default() += 1;
    }

    /// Records that a write under this epoch has ended.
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
            "I-22: {who} tells that epoch {epoch} is drained, with writes in flight"
        );
    }

    /// Fails the run if a check in [`World::drained`] has failed, whose panic stays in the
    /// gate's listener.
    pub fn check_listeners(&self) {
        assert!(!self.in_flight.is_poisoned(), "a gate's event was not as it must be");
    }

    /// I-15: checks the log and the vote of every process.
    pub fn look_at_logs(&self) {
        for up in self.processes() {
            if let Some(sight) = up.access.sight() {
                self.raft.lock().unwrap().look(&up.name, &sight, up.lives() && up.machine.runs());
            }
        }
    }

    /// Makes snapshots on members with short logs.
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

    /// Adds an operation that begins now to the history. Its result is unknown until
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

    /// Removes an operation that certainly had no effect from the history.
    pub fn undone(&self, at: usize) {
        self.history.lock().unwrap()[at] = None;
    }

    /// Adds an observation of one moment to the history.
    pub fn saw(&self, line: Line) {
        let at = self.asked(line);
        self.answered(at, |line| line.result = "held".to_owned());
    }
}
