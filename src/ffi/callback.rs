//! Callbacks of the host, each with its `user` pointer.

use std::ffi::c_void;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use super::args::UserPointer;
use super::error::plain;
use super::foreign;
use super::inject;
use super::types::tenure_error;
use crate::base::{Error, Result, Status, process};

/// A function of the host with its `user` pointer. The last owner that drops it calls the host's
/// free function.
pub(super) struct HostCallback<F> {
    call: F,
    user: UserPointer,
    free: Option<unsafe extern "C-unwind" fn(*mut c_void)>,
    /// True once the library owns `user` and has to free it.
    taken: AtomicBool,
    generation: u64,
}

impl<F> HostCallback<F> {
    pub(super) fn new(
        call: F,
        user: *mut c_void,
        free: Option<unsafe extern "C-unwind" fn(*mut c_void)>,
    ) -> Arc<HostCallback<F>> {
        process::watch_forks();
        Arc::new(HostCallback {
            call,
            user: UserPointer(user),
            free,
            taken: AtomicBool::new(false),
            generation: process::generation(),
        })
    }

    /// Runs `over`, which gives the callback to the library. The library owns `user` before the
    /// call, because the callback may already be dropped when `over` returns. If `over` fails,
    /// the caller owns `user` again.
    pub(super) fn hand(&self, over: impl FnOnce() -> Result<()>) -> Result<()> {
        self.taken.store(true, SeqCst);
        over().inspect_err(|_| self.taken.store(false, SeqCst))
    }

    /// Returns the function.
    pub(super) fn function(&self) -> &F {
        &self.call
    }

    /// Calls the function. `what` names it in messages.
    ///
    /// # Errors
    /// The status that the function returned, with the text that it wrote;
    /// [`Status::ServiceFailed`] for an exception, and for a number that is no status.
    pub(super) fn call(
        &self,
        what: &str,
        run: impl FnOnce(&F, *mut c_void, *mut tenure_error) -> i32,
    ) -> Result<()> {
        let mut err = plain(&Ok(()));
        let Some(code) = foreign::call(what, || run(&self.call, self.user.get(), &mut err)) else {
            let text = format!("the {what} threw an exception");
            return Err(Error::new(Status::ServiceFailed, text));
        };
        if code == Status::Ok as i32 {
            return Ok(());
        }
        let said: Vec<u8> = err.message.iter().map(|c| *c as u8).take_while(|b| *b != 0).collect();
        let said = String::from_utf8_lossy(&said).into_owned();
        Err(match Status::from_code(code) {
            Some(status) if said.is_empty() => {
                Error::new(status, format!("the {what}: {}", status.spec().text))
            }
            Some(status) => Error::new(status, said),
            None if said.is_empty() => {
                let text = format!("the {what} returned {code}, which is no status");
                Error::new(Status::ServiceFailed, text)
            }
            None => Error::new(Status::ServiceFailed, said),
        })
    }

    /// As [`HostCallback::call`], for functions whose status does not matter. The error is the
    /// reason.
    pub(super) fn ask(
        &self,
        what: &str,
        run: impl FnOnce(&F, *mut c_void, *mut tenure_error) -> i32,
    ) -> std::result::Result<(), String> {
        inject::callback();
        self.call(what, run).map_err(|error| error.message().to_owned())
    }
}

impl<F> Drop for HostCallback<F> {
    fn drop(&mut self) {
        if let Some(free) = self.free
            && self.taken.load(SeqCst)
            && process::check_generation(self.generation).is_ok()
        {
            // SAFETY: the host's function, called once: no call goes on or will come.
            foreign::call("a free function", || unsafe { free(self.user.get()) });
        }
    }
}

/// Fails with the name of the first function that the struct `argument` lacks.
pub(super) fn require_functions(argument: &str, functions: &[(&str, bool)]) -> Result<()> {
    match functions.iter().find(|(_, is_set)| !is_set) {
        Some((name, _)) => Err(Error::invalid(argument, format_args!("{name} is NULL"))),
        None => Ok(()),
    }
}

/// Calls a function of the struct in `self.host`, as in `host_call!(self.drop_group(group))`.
/// `Self::NAME` names the host in errors. A NULL function fails with `Unsupported`.
macro_rules! host_call {
    ($self:ident.$function:ident($($argument:expr),*)) => {
        $self.host.call(Self::NAME, |host, user, err| match host.$function {
            // SAFETY: the host's function, called as the header says. All that the arguments point
            // to outlives the call.
            Some(function) => unsafe { function(user, $($argument,)* err) },
            None => $crate::base::Status::Unsupported as i32,
        })
    };
}
pub(super) use host_call;
