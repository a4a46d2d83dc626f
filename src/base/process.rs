//! Helpers for a library that is a guest in its host's process: detection of forks, threads that
//! receive no signals, room on the stack, and memory given back to the system.

#![allow(unsafe_code)]

use crate::base::mutant::mutant;
use std::cell::Cell;
use std::mem::MaybeUninit;
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::{Builder, JoinHandle};

use super::error::{Error, Result};
use super::status::Status;

static GENERATION: AtomicU64 = AtomicU64::new(1);
static REGISTER: Once = Once::new();

extern "C" fn in_child() {
    GENERATION.fetch_add(1, Relaxed);
    super::close_on_fork::close_in_child();
}

/// Returns a number that is different in a forked child than in its parent. Costs one load.
///
/// An object stores the generation in which it was opened. If the present generation is another
/// one, the object belongs to the parent process, and the child does not have the threads that
/// serve it.
#[inline]
pub fn generation() -> u64 {
    GENERATION.load(Relaxed)
}

/// Starts counting forks. Call this before storing a [`generation`].
pub fn watch_forks() {
    REGISTER.call_once(|| {
        // SAFETY: the handler makes async-signal-safe calls only. If the registration fails for
        // lack of memory, a fork is not detected here. The gates still read as closed in the
        // child, because their pages are wiped.
        unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
    });
}

/// Checks that the process has not forked since the generation was `opened`.
///
/// # Errors
/// [`Status::Forked`].
#[inline]
pub fn check_generation(opened: u64) -> Result<()> {
    if is_generation(opened) { Ok(()) } else { Err(Status::Forked.into()) }
}

/// Returns whether the process has not forked since the generation was `opened`.
#[inline]
pub fn is_generation(opened: u64) -> bool {
    generation() == opened || mutant!("fork-unnoticed")
}

/// Gives freed memory back to the system after a large piece of work. Otherwise glibc keeps it
/// in the heap of the thread that did the work.
pub fn give_back_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: callable from any thread at any time.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Stack size of every thread that the library starts, in bytes.
const STACK: usize = 2 << 20;

/// Starts a thread with all signals blocked, so that the host's handlers never run on it.
/// `name` is at most 15 characters, which is what the kernel keeps.
///
/// # Errors
/// [`Status::Io`] when the system gives no thread.
pub fn spawn(name: &'static str, body: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>> {
    start(name, |thread| thread.spawn(body))
}

/// Most stack that the library's own work needs in one call, in bytes, in an unoptimised build.
const ROOM: usize = 512 << 10;

/// Runs a call that needs much stack. It runs on the caller's thread, or on a new thread if the
/// caller's has less than [`ROOM`] left.
///
/// # Errors
/// [`Status::Io`] when the system gives no thread.
pub fn with_enough_stack<R: Send>(body: impl FnOnce() -> R + Send) -> Result<R> {
    if stack_left() >= ROOM {
        return Ok(body());
    }
    std::thread::scope(|scope| {
        let thread = start("tenure-room", |thread| thread.spawn_scoped(scope, body))?;
        thread.join().or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Returns how many bytes of stack this thread has left; 0 if it runs on a stack that is not its
/// own, such as a coroutine's.
fn stack_left() -> usize {
    thread_local! {
        /// The lowest address of the stack, and its size.
        static STACK: Cell<Option<(usize, usize)>> = const { Cell::new(None) };
    }
    let (lowest, size) = STACK.get().unwrap_or_else(|| {
        let found = own_stack().unwrap_or_default();
        STACK.set(Some(found));
        found
    });
    let here = (&raw const size).addr();
    here.checked_sub(lowest).filter(|left| *left < size).unwrap_or(0)
}

fn own_stack() -> Option<(usize, usize)> {
    let mut attributes = MaybeUninit::<libc::pthread_attr_t>::uninit();
    let (mut lowest, mut size) = (std::ptr::null_mut(), 0);
    // SAFETY: the attributes are read and destroyed only after they were written; the places for
    // the answer are writable.
    unsafe {
        if libc::pthread_getattr_np(libc::pthread_self(), attributes.as_mut_ptr()) != 0 {
            return None;
        }
        let answer = libc::pthread_attr_getstack(attributes.as_ptr(), &mut lowest, &mut size);
        libc::pthread_attr_destroy(attributes.as_mut_ptr());
        (answer == 0).then_some((lowest.addr(), size))
    }
}

#[expect(clippy::disallowed_methods, reason = "starts every thread of the library")]
fn start<T>(name: &'static str, spawn: impl FnOnce(Builder) -> std::io::Result<T>) -> Result<T> {
    debug_assert!(name.len() <= 15);
    let mut all = MaybeUninit::<libc::sigset_t>::uninit();
    let mut old = MaybeUninit::<libc::sigset_t>::uninit();
    // SAFETY: both sets are live; a thread inherits its creator's mask, which is put back right
    // after.
    unsafe {
        libc::sigfillset(all.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_SETMASK, all.as_ptr(), old.as_mut_ptr());
    }
    let started = spawn(Builder::new().name(name.to_owned()).stack_size(STACK));
    // SAFETY: `old` was written by the call above.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, old.as_ptr(), std::ptr::null_mut()) };
    started.map_err(|e| Error::io(format_args!("starting thread {name}"), &e))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_of_ours_takes_no_signals() {
        let blocked = std::sync::Arc::new(AtomicU64::new(0));
        let seen = blocked.clone();
        spawn("test", move || {
            let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
            let mask = status.lines().find_map(|l| l.strip_prefix("SigBlk:")).unwrap();
            seen.store(u64::from_str_radix(mask.trim(), 16).unwrap(), Relaxed);
        })
        .unwrap()
        .join()
        .unwrap();
        let term = 1u64 << (libc::SIGTERM - 1);
        assert_ne!(blocked.load(Relaxed) & term, 0);
    }

    #[test]
    fn a_child_is_of_another_generation() {
        watch_forks();
        let before = generation();
        // SAFETY: the child only reads an atomic and leaves.
        let child = unsafe { libc::fork() };
        if child == 0 {
            // SAFETY: `_exit` runs no handlers of the test process.
            unsafe { libc::_exit(i32::from(generation() == before)) };
        }
        let mut code = -1;
        // SAFETY: waits for the child just made.
        unsafe { libc::waitpid(child, &mut code, 0) };
        assert_eq!(code, 0);
        assert!(check_generation(before).is_ok());
    }
}
