//! Checks in a forked child.

#![allow(unsafe_code, clippy::unwrap_used)]

use std::panic::{AssertUnwindSafe, catch_unwind};

use rustix::process::{Pid, WaitOptions, waitpid};

/// Forks, and returns what `condition` returns in the child. It must take no lock, because the
/// thread that holds it does not exist there.
pub(crate) fn holds_in_child(condition: impl FnOnce() -> bool) -> bool {
    // SAFETY: the child runs only `condition`.
    let child = unsafe { libc::fork() };
    assert!(child >= 0, "cannot fork: {}", std::io::Error::last_os_error());
    if child == 0 {
        let code = catch_unwind(AssertUnwindSafe(condition)).map_or(2, i32::from);
        // SAFETY: `_exit` runs no handlers of the test process.
        unsafe { libc::_exit(code) };
    }
    let (_, status) = waitpid(Pid::from_raw(child), WaitOptions::empty()).unwrap().unwrap();
    assert!(matches!(status.exit_status(), Some(0 | 1)), "the child has crashed: {status:?}");
    status.exit_status() == Some(1)
}
