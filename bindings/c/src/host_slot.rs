//! Guarantees that no callback of a host runs after the host has freed its replica or catalog
//! handle.
//!
//! After a replica or catalog is closed, a library thread may briefly keep a reference to the
//! host's callbacks. But a C host needs to know when it may destroy the state that the callbacks
//! use. The library therefore reaches the callbacks only through a *slot*, a mutex-protected holder
//! that can be emptied. Freeing the handle empties the slot, and waits for the callbacks that are
//! running.

use std::cell::Cell;
use std::ffi::c_void;
use std::sync::{Arc, Condvar, Mutex};

use tenure::base::sync::lock;
use tenure::base::{Error, Result, Status};

use crate::base::tenure_error;
use crate::callback::HostCallback;
use crate::guard::guard_or;
use crate::table::{self, HandleObject};

thread_local! {
    /// Number of host callbacks on this thread's stack.
    static DEPTH: Cell<usize> = const { Cell::new(0) };
}

/// Runs `run`, and marks this thread as being inside a host callback meanwhile. Such a thread must
/// not wait for running callbacks, because it would wait for itself.
pub(crate) fn as_host_callback<R>(run: impl FnOnce() -> R) -> R {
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

pub(crate) fn in_host_callback() -> bool {
    DEPTH.get() != 0
}

/// Fails inside a host callback. Closing waits for running callbacks, so a callback that closed a
/// handle would wait for itself.
pub(crate) fn check_may_close() -> Result<()> {
    if in_host_callback() {
        let message = "cannot close inside a host callback: it would deadlock; use another thread";
        return Err(Error::new(Status::WouldDeadlock, message));
    }
    Ok(())
}

/// Invalidates a handle, and then passes its object to `close`.
pub(crate) fn guard_free_with<T: HandleObject + Clone>(handle: u64, close: impl FnOnce(T)) {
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
pub(crate) struct HostSlot<F> {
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
    /// Passes a slot for `host` to `open`. The library owns the host's `user` pointer only if
    /// `open` succeeds.
    pub(crate) fn register(
        host: Arc<HostCallback<F>>,
        open: impl FnOnce(&Arc<HostSlot<F>>) -> Result<()>,
    ) -> Result<()> {
        let state = Mutex::new(SlotState { host: Some(host.clone()), running: 0 });
        let slot = Arc::new(HostSlot { state, returned: Condvar::new() });
        host.register(|| open(&slot)).inspect_err(|_| slot.release())
    }

    /// Like [`HostCallback::call`]. Fails with [`Status::Closed`] after [`HostSlot::release`].
    pub(crate) fn call(
        &self,
        callback_name: &str,
        run: impl FnOnce(&F, *mut c_void, *mut tenure_error) -> i32,
    ) -> Result<()> {
        let mut state = lock(&self.state);
        let host = state.host.clone().ok_or_else(|| Error::from(Status::Closed))?;
        state.running += 1;
        drop(state);
        let _running = RunningCall(self);
        // The closure drops its reference to `host` while the call still counts as running. So when
        // `release` stops waiting, `release` holds the last reference and is the one to call
        // `free`.
        as_host_callback(move || host.call(callback_name, run))
    }

    /// Prevents further callbacks, waits for the running ones, and calls the host's `free`. In a
    /// host callback it does not wait, and the last callback to return calls `free`.
    pub(crate) fn release(&self) {
        let mut state = lock(&self.state);
        let host = state.host.take();
        let must_wait = |state: &mut SlotState<F>| state.running != 0 && !in_host_callback();
        drop(self.returned.wait_while(state, must_wait));
        drop(host);
    }
}
