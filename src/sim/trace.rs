//! Hashes all events of a simulation run. The same seed must produce the same hash.

use std::fmt::Arguments;
use std::fs::File;
use std::io::Write;
use std::sync::{Arc, Mutex};

use tokio::time::Instant;

#[derive(Debug)]
struct State {
    start: Instant,
    hash: u64,
    events: u64,
    /// Optional text log of all events, for debugging a failure or diffing two runs.
    file: Option<File>,
}

/// Trace of one run. Clones share the same trace.
#[derive(Clone, Debug)]
pub struct Trace(Arc<Mutex<State>>);

impl Trace {
    /// Creates an empty trace. If `TENURE_TRACE=FILE` is set, events are also written to that file.
    pub fn new() -> Trace {
        let file = std::env::var_os("TENURE_TRACE").map(|path| File::create(path).unwrap());
        Trace(Arc::new(Mutex::new(State {
            start: Instant::now(),
            hash: 0xcbf2_9ce4_8422_2325,
            events: 0,
            file,
        })))
    }

    /// Returns the virtual time since the start of the run, in nanoseconds.
    pub fn now(&self) -> u64 {
        let start = self.0.lock().unwrap().start;
        start.elapsed().as_nanos() as u64
    }

    /// Records an event.
    pub fn record(&self, event: Arguments<'_>) {
        let mut state = self.0.lock().unwrap();
        let line = format!("{} {event}", state.start.elapsed().as_nanos());
        // FNV-1a.
        state.hash =
            line.bytes().fold(state.hash, |h, b| (h ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3));
        state.events += 1;
        if let Some(file) = &mut state.file {
            writeln!(file, "{line}").unwrap();
        }
    }

    /// Returns whether events are written to a file.
    pub fn has_file(&self) -> bool {
        self.0.lock().unwrap().file.is_some()
    }

    /// Writes a line to the file without changing the hash.
    pub fn annotate(&self, line: &str) {
        let now = self.now();
        if let Some(file) = &mut self.0.lock().unwrap().file {
            writeln!(file, "{now} {line}").unwrap();
        }
    }

    /// Returns the hash and the number of events.
    pub fn hash(&self) -> (u64, u64) {
        let state = self.0.lock().unwrap();
        (state.hash, state.events)
    }
}
