//! POSIX calls that the standard library lacks.
#![expect(unsafe_code, reason = "neither std nor rustix wraps these calls safely")]

use std::{io, mem, ptr};

use rustix::process::Pid;

use crate::error::Exit;

/// Returns whether this process ignores `signal`.
pub fn is_ignored(signal: i32) -> bool {
    // SAFETY: all zeroes is a valid `sigaction`, and a null new action changes nothing.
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
        // PID 1 survives `raise`, because the kernel applies no default signal action to it.
        libc::_exit(Exit::killed_by(signal).0.into())
    }
}

/// Forks this process, which must have no other threads. Returns the child's ID in the parent.
pub fn fork() -> io::Result<Option<Pid>> {
    // SAFETY: the process has a single thread, so the child cannot inherit a lock that another
    // thread holds.
    match unsafe { libc::fork() } {
        -1 => Err(io::Error::last_os_error()),
        pid => Ok(Pid::from_raw(pid)),
    }
}
