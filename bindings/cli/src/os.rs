//! POSIX calls that have no safe wrapper.
#![expect(unsafe_code, reason = "neither std nor rustix wraps these calls safely")]

use std::{mem, ptr};

use crate::error::Exit;

/// Returns whether this process ignores `signal`.
pub fn is_ignored(signal: i32) -> bool {
    // SAFETY: all zeroes is a valid `sigaction`, and a null new action only queries the current one.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        libc::sigaction(signal, ptr::null(), &mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}

/// Terminates this process with `signal`, so that its parent sees the cause.
pub fn die_by(signal: i32) -> ! {
    // SAFETY: these calls take no pointers, and the default action runs no code in this process.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
        // Signals have no default action in PID 1.
        libc::_exit(Exit::killed_by(signal).0.into())
    }
}
