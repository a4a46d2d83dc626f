//! Hosts whose callbacks stop when their handle is freed.
//!
//! The core may keep its reference to a host for a moment after it has been closed, on one of its
//! own threads. A C host needs to know when it may destroy its state, so the core only receives a
//! slot, which the free function empties.

use std::cell::Cell;
use std::ffi::c_void;
use std::sync::{Arc, Condvar, Mutex};

use super::base::tenure_error;
use super::callback::HostCallback;
use super::guard::guard_or;
use super::table::{self, HandleObject};
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};

thread_local! {
    /// Number of host callbacks on this thread's stack.
    static DEPTH: Cell<usize> = const { Cell::new(0) };
}

/// Runs host code, which must not wait for the host's callbacks because it is one of them.
pub(super) fn as_host_callback<R>(run: impl FnOnce() -> R) -> R {
    struct Leave;
    impl Drop for Leave {
        fn drop(&mut self) {
            DEPTH.set(DEPTH.get() - 1);
        }
    }
    DEPTH.set(DEPTH.get() + 1);
    let _leave = Leave;
    run()
}

pub(super) fn in_host_callback() -> bool {
    DEPTH.get() != 0
}

/// Fails in a host callback, for which a close would wait.
pub(super) fn check_may_close() -> Result<()> {
    if in_host_callback() {
        let message = "cannot close inside a host callback: it would deadlock; use another thread";
        return Err(Error::new(Status::WouldDeadlock, message));
    }
    Ok(())
}

/// Invalidates a handle, and then passes its object to `close`.
pub(super) fn guard_free_with<T: HandleObject + Clone>(handle: u64, close: impl FnOnce(T)) {
    guard_or((), || {
        // The lookup fails in a forked child, which must leave the parent's object alone.
        let object = table::pin::<T>(handle).map(|object| object.clone());
        table::remove::<T>(handle);
        drop(object.map(close));
    });
}

struct SlotState<F> {
    host: Option<Arc<HostCallback<F>>>,
    running: usize,
}

/// Holds a host's callbacks until [`HostSlot::release`].
pub(super) struct HostSlot<F> {
    state: Mutex<SlotState<F>>,
    returned: Condvar,
}

/// Counts a callback as running until it is dropped.
struct RunningCall<'a, F>(&'a HostSlot<F>);

impl<F> Drop for RunningCall<'_, F> {
    fn drop(&mut self) {
        lock(&self.0.state).running -= 1;
        self.0.returned.notify_all();
    }
}

impl<F> HostSlot<F> {
    /// Passes a slot for `host` to `open`. The library owns the host's `user` pointer only if that
    /// succeeds.
    pub(super) fn register(
        host: Arc<HostCallback<F>>,
        open: impl FnOnce(&Arc<HostSlot<F>>) -> Result<()>,
    ) -> Result<()> {
        let state = Mutex::new(SlotState { host: Some(host.clone()), running: 0 });
        let slot = Arc::new(HostSlot { state, returned: Condvar::new() });
        host.register(|| open(&slot)).inspect_err(|_| slot.release())
    }

    /// Like [`HostCallback::call`]. Fails with [`Status::Closed`] after [`HostSlot::release`].
    pub(super) fn call(
        &self,
        callback_name: &str,
        run: impl FnOnce(&F, *mut c_void, *mut tenure_error) -> i32,
    ) -> Result<()> {
        let mut state = lock(&self.state);
        let host = state.host.clone().ok_or_else(|| Error::from(Status::Closed))?;
        state.running += 1;
        drop(state);
        let _running = RunningCall(self);
        // The closure drops `host` while the call still counts, so `release` holds the last one.
        as_host_callback(move || host.call(callback_name, run))
    }

    /// Prevents further callbacks, waits for the running ones, and calls the host's `free`. In a
    /// host callback it does not wait, and the last callback to return calls `free`.
    pub(super) fn release(&self) {
        let mut state = lock(&self.state);
        let host = state.host.take();
        let must_wait = |state: &mut SlotState<F>| state.running != 0 && !in_host_callback();
        drop(self.returned.wait_while(state, must_wait));
        drop(host);
    }
}
