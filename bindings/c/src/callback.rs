//! Host callbacks and the ownership of their `user` pointers.

use std::ffi::c_void;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use tenure::base::{Error, Result, Status, process};

use crate::args::UserPointer;
use crate::base::tenure_error;
use crate::error::error_to_c;
use crate::{foreign, inject};

/// A host callback and its `user` pointer. When the last reference to this struct is dropped, the
/// host's `free` function is called on `user`.
pub(crate) struct HostCallback<F> {
    call: F,
    user: UserPointer,
    free: Option<unsafe extern "C-unwind" fn(*mut c_void)>,
    /// Whether the library owns `user` and must free it.
    owns_user: AtomicBool,
    generation: u64,
}

impl<F> HostCallback<F> {
    pub(crate) fn new(
        call: F,
        user: *mut c_void,
        free: Option<unsafe extern "C-unwind" fn(*mut c_void)>,
    ) -> Arc<HostCallback<F>> {
        process::watch_forks();
        Arc::new(HostCallback {
            call,
            user: UserPointer(user),
            free,
            owns_user: AtomicBool::new(false),
            generation: process::generation(),
        })
    }

    /// Runs `install`, which passes the callback to the Rust API. The library takes ownership of
    /// `user` first, because the Rust API may drop the callback before `install` returns, and that
    /// drop must free `user`. If `install` fails, ownership returns to the host.
    pub(crate) fn register(&self, install: impl FnOnce() -> Result<()>) -> Result<()> {
        self.owns_user.store(true, SeqCst);
        install().inspect_err(|_| self.owns_user.store(false, SeqCst))
    }

    /// Invokes the callback. `callback_name` names it in messages.
    ///
    /// # Errors
    /// The status and message that the callback returned. [`Status::ServiceFailed`] for an
    /// exception or an unknown status.
    pub(crate) fn call(
        &self,
        callback_name: &str,
        run: impl FnOnce(&F, *mut c_void, *mut tenure_error) -> i32,
    ) -> Result<()> {
        let mut err = error_to_c(&Ok(()));
        let Some(code) =
            foreign::call(callback_name, || run(&self.call, self.user.get(), &mut err))
        else {
            let text = format!("the {callback_name} threw an exception");
            return Err(Error::new(Status::ServiceFailed, text));
        };
        if code == Status::Ok as i32 {
            return Ok(());
        }
        let message: Vec<u8> =
            err.message.iter().map(|c| *c as u8).take_while(|b| *b != 0).collect();
        let message = String::from_utf8_lossy(&message).into_owned();
        Err(match Status::from_code(code) {
            Some(status) if message.is_empty() => {
                Error::new(status, format!("the {callback_name}: {}", status.spec().text))
            }
            Some(status) => Error::new(status, message),
            None if message.is_empty() => {
                let text = format!("the {callback_name} returned the unknown status {code}");
                Error::new(Status::ServiceFailed, text)
            }
            None => Error::new(Status::ServiceFailed, message),
        })
    }

    /// Like [`HostCallback::call`], but returns only the error message.
    pub(crate) fn call_for_message(
        &self,
        callback_name: &str,
        run: impl FnOnce(&F, *mut c_void, *mut tenure_error) -> i32,
    ) -> std::result::Result<(), String> {
        inject::callback();
        self.call(callback_name, run).map_err(|error| error.message().to_owned())
    }
}

impl<F> Drop for HostCallback<F> {
    fn drop(&mut self) {
        if let Some(free) = self.free
            && self.owns_user.load(SeqCst)
            && process::check_generation(self.generation).is_ok()
        {
            // SAFETY: this is the last reference, so no callback is running or will run.
            foreign::call("free callback", || unsafe { free(self.user.get()) });
        }
    }
}

/// Fails with the name of the first required callback that `argument` lacks.
pub(crate) fn require_functions(argument: &str, functions: &[(&str, bool)]) -> Result<()> {
    match functions.iter().find(|(_, is_set)| !is_set) {
        Some((name, _)) => Err(Error::invalid(argument, format_args!("{name} is NULL"))),
        None => Ok(()),
    }
}

/// Invokes a callback of `self.host`, as in `host_call!(self.drop_group(group))`. `Self::NAME`
/// names the host in errors. A NULL callback fails with `Unsupported`.
macro_rules! host_call {
    ($self:ident.$function:ident($($argument:expr),*)) => {
        $self.host.call(Self::NAME, |host, user, err| match host.$function {
            // SAFETY: the host provides the callback, and the arguments outlive the call.
            Some(function) => unsafe { function(user, $($argument,)* err) },
            None => tenure::base::Status::Unsupported as i32,
        })
    };
}
pub(crate) use host_call;
