//! [`VerdictCallbacks`]: runs the callbacks of a group's asynchronous writes, and lets a host wait
//! for the last of them before it destroys what they use.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::base::sync::{Condvar, lock};
use crate::gate::{Verdict, WriteCallback};
use crate::node::Gate;

#[derive(Default)]
struct CallbackState {
    /// Number of callbacks that have yet to return.
    outstanding: usize,
    /// The verdicts that wait for the host's next `dispatch`.
    deferred: VecDeque<(VerdictCallback, Verdict)>,
}

pub(super) struct VerdictCallbacks {
    pub(super) gate: Gate,
    state: Mutex<CallbackState>,
    changed: Condvar,
}

/// The callback of one write. It is outstanding until it is dropped.
pub(super) struct VerdictCallback {
    done: Option<WriteCallback>,
    all: Arc<VerdictCallbacks>,
}

impl VerdictCallbacks {
    pub(super) fn new(gate: Gate) -> Arc<VerdictCallbacks> {
        Arc::new(VerdictCallbacks { gate, state: Mutex::default(), changed: Condvar::default() })
    }

    pub(super) fn add(self: &Arc<VerdictCallbacks>, done: WriteCallback) -> VerdictCallback {
        lock(&self.state).outstanding += 1;
        VerdictCallback { done: Some(done), all: self.clone() }
    }

    fn run_deferred(&self) {
        let next = lock(&self.state).deferred.pop_front();
        if let Some((callback, verdict)) = next {
            callback.run(verdict);
        }
    }

    /// Waits until every callback has returned. Runs those that wait for a `dispatch`, because the
    /// caller may be the thread that dispatches. The gate must have been shut down.
    pub(super) fn join(&self) {
        let is_idle =
            |state: &mut CallbackState| state.outstanding > 0 && state.deferred.is_empty();
        while self.changed.wait_while(&self.state, Duration::MAX, is_idle).outstanding > 0 {
            self.run_deferred();
        }
    }
}

impl VerdictCallback {
    pub(super) fn run(mut self, verdict: Verdict) {
        if let Some(done) = self.done.take() {
            done(verdict);
        }
    }

    /// Runs the callback now or, with `delivery = fd`, in the host's next `dispatch`.
    pub(super) fn deliver(self, verdict: Verdict) {
        let all = self.all.clone();
        lock(&all.state).deferred.push_back((self, verdict));
        all.changed.notify_all();
        all.gate.clone().deliver(move || all.run_deferred());
    }
}

impl Drop for VerdictCallback {
    fn drop(&mut self) {
        // No write may go without a verdict. The caller may hold a mutex, so queue the callback.
        if let Some(done) = self.done.take() {
            self.all.add(done).deliver(Verdict::Uncertain);
        }
        let mut state = lock(&self.all.state);
        state.outstanding -= 1;
        if state.outstanding == 0 {
            self.all.changed.notify_all();
        }
    }
}
