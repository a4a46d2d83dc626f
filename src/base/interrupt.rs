//! Calls that end early when their caller is told to stop, as by Ctrl-C.
//!
//! A language binding makes its calls inside [`interruptible`]. Waits on such a thread end soon
//! after its question was answered with yes, and so does every later wait of the same call. Ask only
//! where no lock is held: the answer may run code of the host. Other threads wait as before.
#![expect(clippy::disallowed_methods, reason = "these waits block a real thread in real time")]

use std::cell::Cell;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::{Error, Result, Status};

/// Interval at which a call that waits asks whether to stop.
const INTERVAL: Duration = Duration::from_millis(50);

/// Answer of a caller to the question whether its call has to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallerAnswer {
    /// The call goes on, and the caller is asked again.
    GoOn,
    /// The call ends.
    Stop,
    /// The call goes on, and the caller is not asked again: nothing can stop calls on this thread.
    /// A thread that wakes only to ask would cost the others time.
    NeverStops,
}

#[derive(Clone, Copy)]
enum Caller {
    /// The caller cannot be told to stop.
    Patient,
    /// The function tells whether to stop. It was last called at this time.
    Asked(fn() -> CallerAnswer, Option<Instant>),
    Interrupted,
}

thread_local! {
    static CALLER: Cell<Caller> = const { Cell::new(Caller::Patient) };
}

/// Makes a call that ends early once `ask` has returned [`CallerAnswer::Stop`].
pub fn interruptible<T>(ask: fn() -> CallerAnswer, call: impl FnOnce() -> T) -> T {
    with(Caller::Asked(ask, None), call)
}

/// Makes a part of a call that is not interrupted.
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

/// Returns whether the present call has to end. Cheap: the caller is asked 20 times a second at most.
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

/// Returns [`Status::Unavailable`] if the present call has to end. What it has asked for may have
/// been done.
///
/// # Errors
/// As said.
pub fn check() -> Result<()> {
    if !is_interrupted() {
        return Ok(());
    }
    Err(Error::new(Status::Unavailable, "the caller was told to stop before the answer came"))
}

/// Returns the longest time to wait before the next [`check`], out of the time that is left.
pub fn slice(left: Duration) -> Duration {
    if matches!(CALLER.get(), Caller::Patient) { left } else { left.min(INTERVAL) }
}

/// Waits for an answer.
///
/// # Errors
/// [`Status::Closed`] if nobody can send it any more, and those of [`check`].
pub fn receive<T>(told: &Receiver<T>) -> Result<T> {
    receive_within(told, Duration::MAX)
}

/// As [`receive`], for at most `timeout`.
///
/// # Errors
/// As [`receive`]; [`Status::Timeout`].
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

/// Sleeps.
///
/// # Errors
/// Those of [`check`].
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
