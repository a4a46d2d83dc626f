//! Cooperative interruption of blocking calls, for example on Ctrl-C.
//!
//! A language binding wraps each call in [`interruptible`] and supplies a poll callback. Once the
//! callback requests a stop, the current wait returns promptly, as does every later wait in that
//! call. Other threads are unaffected. Never poll while holding a lock: the callback may run host
//! code.
#![expect(clippy::disallowed_methods, reason = "these waits block a real thread in real time")]

use std::cell::Cell;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::{Error, Result, Status};

/// How often a blocked call polls for interruption.
const INTERVAL: Duration = Duration::from_millis(50);

/// Result of the interrupt poll callback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallerAnswer {
    /// Continue the call and keep polling.
    GoOn,
    /// Interrupt the call.
    Stop,
    /// Continue the call and stop polling, because this thread cannot be interrupted. This avoids
    /// wakeups that would slow down other threads.
    NeverStops,
}

#[derive(Clone, Copy)]
enum Caller {
    /// Not interruptible.
    Patient,
    /// Interruptible: the poll callback, and when it was last called.
    Asked(fn() -> CallerAnswer, Option<Instant>),
    Interrupted,
}

thread_local! {
    static CALLER: Cell<Caller> = const { Cell::new(Caller::Patient) };
}

/// Runs `call`, interrupting its waits once `poll` returns [`CallerAnswer::Stop`].
pub fn interruptible<T>(ask: fn() -> CallerAnswer, call: impl FnOnce() -> T) -> T {
    with(Caller::Asked(ask, None), call)
}

/// Runs `call` with interruption disabled.
pub fn patiently<T>(call: impl FnOnce() -> T) -> T {
    with(Caller::Patient, call)
}

fn with<T>(caller: Caller, call: impl FnOnce() -> T) -> T {
    struct Former(Caller);
    impl Drop for Former {
        fn drop(&mut self) {
            CALLER.set(self.0);
        }
    }
    let _former = Former(CALLER.replace(caller));
    call()
}

/// Returns whether the current call has been interrupted. Polls the callback at most 20 times a
/// second, so it is cheap.
pub fn is_interrupted() -> bool {
    match CALLER.get() {
        Caller::Patient => false,
        Caller::Interrupted => true,
        Caller::Asked(_, Some(at)) if at.elapsed() < INTERVAL => false,
        Caller::Asked(ask, _) => {
            let answer = ask();
            CALLER.set(match answer {
                CallerAnswer::GoOn => Caller::Asked(ask, Some(Instant::now())),
                CallerAnswer::Stop => Caller::Interrupted,
                CallerAnswer::NeverStops => Caller::Patient,
            });
            answer == CallerAnswer::Stop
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

/// Returns how long to block before the next [`check`], given the remaining timeout `left`.
pub fn slice(left: Duration) -> Duration {
    if matches!(CALLER.get(), Caller::Patient) { left } else { left.min(INTERVAL) }
}

/// Blocks until a value is received.
///
/// # Errors
/// [`Status::Closed`] if all senders were dropped; any error from [`check`].
pub fn receive<T>(told: &Receiver<T>) -> Result<T> {
    receive_within(told, Duration::MAX)
}

/// Like [`receive`], with a timeout.
///
/// # Errors
/// Same as [`receive`]; [`Status::Timeout`].
pub fn receive_within<T>(told: &Receiver<T>, timeout: Duration) -> Result<T> {
    let start = Instant::now();
    loop {
        let left = timeout.saturating_sub(start.elapsed());
        match told.recv_timeout(slice(left)) {
            Ok(answer) => return Ok(answer),
            Err(RecvTimeoutError::Disconnected) => return Err(Status::Closed.into()),
            Err(RecvTimeoutError::Timeout) if left.is_zero() => return Err(Status::Timeout.into()),
            Err(RecvTimeoutError::Timeout) => check()?,
        }
    }
}

/// Sleeps for `time` unless interrupted.
///
/// # Errors
/// Any error from [`check`].
pub fn sleep(time: Duration) -> Result<()> {
    let start = Instant::now();
    loop {
        check()?;
        let left = time.saturating_sub(start.elapsed());
        if left.is_zero() {
            return Ok(());
        }
        std::thread::sleep(slice(left));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    #[test]
    fn every_wait_of_an_interrupted_call_ends_and_later_calls_wait() {
        let (tell, told) = sync_channel(1);
        interruptible(
            || CallerAnswer::Stop,
            || {
                assert_eq!(receive(&told).unwrap_err().status(), Status::Unavailable);
                assert_eq!(receive_within(&told, LONG).unwrap_err().status(), Status::Unavailable);
                assert_eq!(sleep(LONG).unwrap_err().status(), Status::Unavailable);
                assert!(interruptible(|| CallerAnswer::GoOn, || check().is_ok()));
                assert!(check().is_err());
            },
        );
        assert!(check().is_ok());
        let late = receive_within(&told, Duration::from_millis(1)).unwrap_err();
        assert_eq!(late.status(), Status::Timeout);
        tell.send(7).unwrap();
        assert_eq!(interruptible(|| CallerAnswer::Stop, || receive(&told)).unwrap(), 7);
        drop(tell);
        assert_eq!(receive(&told).unwrap_err().status(), Status::Closed);
    }

    #[test]
    fn a_caller_that_nothing_can_stop_is_asked_once() {
        let slices = interruptible(
            || CallerAnswer::NeverStops,
            || (slice(LONG), check().is_ok(), slice(LONG)),
        );
        assert_eq!(slices, (INTERVAL, true, LONG));
    }
}
