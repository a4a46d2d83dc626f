//! Cooperative interruption of blocking calls, for example on Ctrl-C.
//!
//! A language binding wraps each call in [`interruptible`] and supplies a poll callback. Once the
//! callback requests a stop, the current wait returns promptly, as does every later wait in that
//! call. Other threads are unaffected. Never poll while holding a lock: the callback may run host
//! code.

use std::cell::Cell;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::{Error, Result, Status, thread};

/// How often a blocked call polls for interruption.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Result of the interrupt poll callback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InterruptPoll {
    /// Continue the call and keep polling.
    Continue,
    /// Interrupt the call.
    Stop,
    /// Continue the call and stop polling, because this thread cannot be interrupted. This avoids
    /// wakeups that would slow down other threads.
    Uninterruptible,
}

#[derive(Clone, Copy)]
enum InterruptState {
    /// Not interruptible.
    Disabled,
    /// Interruptible: the poll callback, and when it was last called.
    Polling(fn() -> InterruptPoll, Option<Instant>),
    Interrupted,
}

thread_local! {
    static STATE: Cell<InterruptState> = const { Cell::new(InterruptState::Disabled) };
}

/// Runs `call`, interrupting its waits once `poll` returns [`InterruptPoll::Stop`].
pub fn interruptible<T>(poll: fn() -> InterruptPoll, call: impl FnOnce() -> T) -> T {
    with_state(InterruptState::Polling(poll, None), call)
}

/// Runs `call` with interruption disabled.
pub fn uninterruptible<T>(call: impl FnOnce() -> T) -> T {
    with_state(InterruptState::Disabled, call)
}

fn with_state<T>(state: InterruptState, call: impl FnOnce() -> T) -> T {
    struct RestoreState(InterruptState);
    impl Drop for RestoreState {
        fn drop(&mut self) {
            STATE.set(self.0);
        }
    }
    let _restore = RestoreState(STATE.replace(state));
    call()
}

/// Returns whether the current call has been interrupted. Polls the callback at most 20 times a
/// second, so this function is cheap to call.
pub fn is_interrupted() -> bool {
    match STATE.get() {
        InterruptState::Disabled => false,
        InterruptState::Interrupted => true,
        InterruptState::Polling(_, Some(at)) if thread::now() - at < POLL_INTERVAL => false,
        InterruptState::Polling(poll, _) => {
            let result = poll();
            STATE.set(match result {
                InterruptPoll::Continue => InterruptState::Polling(poll, Some(thread::now())),
                InterruptPoll::Stop => InterruptState::Interrupted,
                InterruptPoll::Uninterruptible => InterruptState::Disabled,
            });
            result == InterruptPoll::Stop
        }
    }
}

/// Fails if the current call has been interrupted.
///
/// # Errors
/// [`Status::Unavailable`]. The outcome is unknown: the operation may still have been executed.
pub fn check() -> Result<()> {
    if !is_interrupted() {
        return Ok(());
    }
    Err(Error::new(Status::Unavailable, "outcome unknown: interrupted before the response arrived"))
}

/// Returns how long to block before the next [`check`], given the `remaining` timeout.
pub fn slice(remaining: Duration) -> Duration {
    if matches!(STATE.get(), InterruptState::Disabled) {
        remaining
    } else {
        remaining.min(POLL_INTERVAL)
    }
}

/// Blocks until a value is received.
///
/// # Errors
/// [`Status::Closed`] if all senders were dropped; any error from [`check`].
pub fn receive<T>(receiver: &Receiver<T>) -> Result<T> {
    receive_within(receiver, Duration::MAX)
}

/// Like [`receive`], with a timeout.
///
/// # Errors
/// Same as [`receive`]; [`Status::Timeout`].
pub fn receive_within<T>(receiver: &Receiver<T>, timeout: Duration) -> Result<T> {
    let start = thread::now();
    loop {
        let remaining = timeout.saturating_sub(thread::now() - start);
        match thread::receive(receiver, slice(remaining)) {
            Ok(result) => return Ok(result),
            Err(RecvTimeoutError::Disconnected) => return Err(Status::Closed.into()),
            Err(RecvTimeoutError::Timeout) if remaining.is_zero() => {
                return Err(Status::Timeout.into());
            }
            Err(RecvTimeoutError::Timeout) => check()?,
        }
    }
}

/// Sleeps for `time` unless interrupted.
///
/// # Errors
/// Any error from [`check`].
pub fn sleep(time: Duration) -> Result<()> {
    let start = thread::now();
    loop {
        check()?;
        let remaining = time.saturating_sub(thread::now() - start);
        if remaining.is_zero() {
            return Ok(());
        }
        thread::sleep(slice(remaining));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    #[test]
    fn interrupt_affects_only_the_current_call() {
        let (sender, receiver) = sync_channel(1);
        interruptible(
            || InterruptPoll::Stop,
            || {
                assert_eq!(receive(&receiver).unwrap_err().status(), Status::Unavailable);
                assert_eq!(
                    receive_within(&receiver, LONG).unwrap_err().status(),
                    Status::Unavailable
                );
                assert_eq!(sleep(LONG).unwrap_err().status(), Status::Unavailable);
                assert!(interruptible(|| InterruptPoll::Continue, || check().is_ok()));
                assert!(check().is_err());
            },
        );
        assert!(check().is_ok());
        let late = receive_within(&receiver, Duration::from_millis(1)).unwrap_err();
        assert_eq!(late.status(), Status::Timeout);
        sender.send(7).unwrap();
        assert_eq!(interruptible(|| InterruptPoll::Stop, || receive(&receiver)).unwrap(), 7);
        drop(sender);
        assert_eq!(receive(&receiver).unwrap_err().status(), Status::Closed);
    }

    #[test]
    fn uninterruptible_caller_is_polled_once() {
        let slices = interruptible(
            || InterruptPoll::Uninterruptible,
            || (slice(LONG), check().is_ok(), slice(LONG)),
        );
        assert_eq!(slices, (POLL_INTERVAL, true, LONG));
    }
}
