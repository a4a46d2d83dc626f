//! Utilities for running inside the host's process: fork detection, threads with signals blocked,
//! and stack space checks.

#![allow(unsafe_code)]

use std::cell::Cell;
use std::mem::MaybeUninit;
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::Builder;

use rustix::io::Errno;
use rustix::process::{Gid, Pid, getegid, geteuid, getgroups, test_kill_process};

use super::error::{Error, Result};
use super::platform;
#[cfg(test)]
use super::simulated_thread;
use super::status::Status;
use super::thread::JoinHandle;

static GENERATION: AtomicU64 = AtomicU64::new(1);
static REGISTER: Once = Once::new();

extern "C" fn in_child() {
    GENERATION.fetch_add(1, Relaxed);
    super::close_on_fork::close_in_child();
}

/// Returns the ID of this process.
pub fn id() -> u32 {
    #[cfg(test)]
    if simulated_thread::is_enabled() {
        return simulated_thread::process_id();
    }
    std::process::id()
}

/// Returns the name of this machine.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Describes this process to an operator, as `HOST pid N`.
pub fn label() -> String {
    #[cfg(test)]
    if simulated_thread::is_enabled() {
        return format!("pid {}", id());
    }
    format!("{} pid {}", host_name(), id())
}

/// Returns whether this PID namespace certainly has no process `pid`.
pub fn has_exited(pid: u32) -> bool {
    #[cfg(test)]
    if simulated_thread::is_enabled() {
        return simulated_thread::has_exited(pid);
    }
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    pid.is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH))
}

/// Returns the fork generation, which is incremented in every forked child. Costs one atomic load.
///
/// Objects record the generation in which they were created. A mismatch means that the object was
/// inherited from the parent, and its background threads do not exist in this process.
#[inline]
pub fn generation() -> u64 {
    GENERATION.load(Relaxed)
}

/// Installs the fork handler. Call this before recording a [`generation`].
pub fn watch_forks() {
    REGISTER.call_once(|| {
        // SAFETY: the handler makes only async-signal-safe calls. If registration fails with
        // ENOMEM, the generation does not detect forks. The kernel still zeroes the gates' memory
        // in the child, so the gates reject writes.
        unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
    });
}

/// Checks that `recorded` is the current generation, and so was not inherited across a fork.
///
/// # Errors
/// [`Status::Forked`].
#[inline]
pub fn check_generation(recorded: u64) -> Result<()> {
    if is_generation(recorded) { Ok(()) } else { Err(Status::Forked.into()) }
}

/// Returns whether `recorded` is the current generation.
#[inline]
pub fn is_generation(recorded: u64) -> bool {
    generation() == recorded
}

/// Stack size of every library thread, in bytes.
pub(super) const STACK: usize = 2 << 20;

/// Spawns a thread that blocks asynchronous signals, so that they reach the host's own threads.
/// `name` must fit the kernel's limit of 15 bytes.
///
/// # Errors
/// [`Status::Io`] if the thread cannot be created.
pub fn spawn(name: &'static str, body: impl FnOnce() + Send + 'static) -> Result<JoinHandle> {
    // All threads then share one copy of the standard library's code for starting a thread.
    let body: Box<dyn FnOnce() + Send> = Box::new(body);
    #[cfg(test)]
    if simulated_thread::is_enabled() {
        return Ok(JoinHandle::Simulated(simulated_thread::spawn(body)));
    }
    start(name, |thread| thread.spawn(body)).map(JoinHandle::System)
}

/// Maximum stack usage of one library call in an unoptimised build, in bytes.
const MIN_STACK: usize = 512 << 10;

/// Runs a stack-intensive `body` on the caller's thread, or on a temporary thread if less than
/// [`MIN_STACK`] bytes of stack remain.
///
/// # Errors
/// [`Status::Io`] if the thread cannot be created.
pub fn with_enough_stack<R: Send>(body: impl FnOnce() -> R + Send) -> Result<R> {
    #[cfg(test)]
    if simulated_thread::is_enabled() {
        return Ok(body());
    }
    if remaining_stack() >= MIN_STACK {
        return Ok(body());
    }
    std::thread::scope(|scope| {
        let thread = start("tenure-stack", |thread| thread.spawn_scoped(scope, body))?;
        thread.join().or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// The identity with which this process accesses files.
pub(super) struct Credentials {
    /// Effective user ID.
    pub(super) user: u32,
    /// Effective group ID and supplementary group IDs.
    pub(super) groups: Vec<u32>,
}

impl Credentials {
    pub(super) fn current() -> Result<Credentials> {
        let groups = getgroups()
            .map_err(|error| Error::io("cannot read the process's groups", &error.into()))?;
        let groups = groups.into_iter().chain([getegid()]).map(Gid::as_raw).collect();
        Ok(Credentials { user: geteuid().as_raw(), groups })
    }
}

/// Returns the remaining stack in bytes, or 0 on a foreign stack such as a coroutine's.
fn remaining_stack() -> usize {
    thread_local! {
        /// The lowest address of the stack, and its size.
        static STACK: Cell<Option<(usize, usize)>> = const { Cell::new(None) };
    }
    let (lowest, size) = STACK.get().unwrap_or_else(|| {
        let bounds = platform::stack_bounds().map_or((0, 0), |stack| (stack.start, stack.len()));
        STACK.set(Some(bounds));
        bounds
    });
    let here = (&raw const size).addr();
    here.checked_sub(lowest).filter(|remaining| *remaining < size).unwrap_or(0)
}

/// The signals that a thread's own fault raises. If such a signal is blocked, the kernel kills the
/// process without running the host's crash handler. A thread that a callback starts would inherit
/// that mask.
const SYNCHRONOUS_SIGNALS: [libc::c_int; 7] = [
    libc::SIGABRT,
    libc::SIGBUS,
    libc::SIGFPE,
    libc::SIGILL,
    libc::SIGSEGV,
    libc::SIGSYS,
    libc::SIGTRAP,
];

#[expect(clippy::disallowed_methods, reason = "starts every thread of the library")]
fn start<T>(name: &'static str, spawn: impl FnOnce(Builder) -> std::io::Result<T>) -> Result<T> {
    debug_assert!(name.len() <= 15);
    // The new thread inherits the mask.
    let _blocked = BlockedSignals::new();
    let spawned = spawn(Builder::new().name(name.to_owned()).stack_size(STACK));
    spawned.map_err(|e| Error::io(format_args!("cannot start thread {name}"), &e))
}

/// Keeps the host's signal handlers off this thread until it is dropped.
pub(crate) struct BlockedSignals {
    previous: libc::sigset_t,
}

impl BlockedSignals {
    pub(crate) fn new() -> BlockedSignals {
        let mut blocked = MaybeUninit::<libc::sigset_t>::zeroed();
        let mut previous = MaybeUninit::<libc::sigset_t>::zeroed();
        // SAFETY: both sets are writable, and all zeros is a valid set.
        unsafe {
            libc::sigfillset(blocked.as_mut_ptr());
            for signal in SYNCHRONOUS_SIGNALS {
                libc::sigdelset(blocked.as_mut_ptr(), signal);
            }
            libc::pthread_sigmask(libc::SIG_SETMASK, blocked.as_ptr(), previous.as_mut_ptr());
            BlockedSignals { previous: previous.assume_init() }
        }
    }
}

impl Drop for BlockedSignals {
    fn drop(&mut self) {
        // SAFETY: the set is initialized.
        unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &self.previous, std::ptr::null_mut()) };
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::testing::holds_in_child;

    #[test]
    fn spawned_thread_blocks_signals() {
        let blocks_sigterm = || {
            let mut blocked = MaybeUninit::<libc::sigset_t>::zeroed();
            // SAFETY: `blocked` is a valid, writable set, and a null new set changes nothing.
            unsafe {
                libc::pthread_sigmask(libc::SIG_BLOCK, std::ptr::null(), blocked.as_mut_ptr());
                libc::sigismember(blocked.as_ptr(), libc::SIGTERM) == 1
            }
        };
        spawn("test", move || assert!(blocks_sigterm())).unwrap().join().unwrap();
    }

    #[test]
    fn fork_increments_the_generation() {
        watch_forks();
        let before = generation();
        assert!(holds_in_child(|| generation() != before));
        assert!(check_generation(before).is_ok());
    }
}
