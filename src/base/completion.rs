//! Completions that cannot be lost.
//!
//! A request passes through queues and tasks, any of which is dropped when its node closes. Each of
//! them would have to remember to fail what it holds. Instead, the completion fails itself.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::error::{Error, Result};
use super::status::Status;

/// Receives the result of a request.
pub(crate) type Callback<T> = Box<dyn FnOnce(Result<T>) + Send>;

/// Calls its callback exactly once: with the result, or with [`Status::Closed`] when it is dropped.
struct Obligation<T>(Option<Callback<T>>);

impl<T> Obligation<T> {
    fn fulfil(&mut self, result: Result<T>) {
        if let Some(done) = self.0.take() {
            done(result);
        }
    }
}

impl<T> Drop for Obligation<T> {
    fn drop(&mut self) {
        if self.0.is_some() {
            let message = "the node has closed before the response arrived; outcome unknown";
            let error = Error::new(Status::Closed, message);
            // The thread may be unwinding, and a second panic would abort the host.
            drop(catch_unwind(AssertUnwindSafe(|| self.fulfil(Err(error)))));
        }
    }
}

/// Returns a callback that passes its result to `done`. If it is dropped instead, `done` receives
/// [`Status::Closed`]. Call this once a request is accepted, and do not drop the result while
/// holding a mutex that `done` takes.
pub(crate) fn exactly_once<T: 'static>(done: Callback<T>) -> Callback<T> {
    let mut obligation = Obligation(Some(done));
    Box::new(move |result| obligation.fulfil(result))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn callback_runs_once_whether_it_is_called_or_dropped() {
        let (sender, receiver) = mpsc::channel();
        let callback = || {
            let sender = sender.clone();
            exactly_once::<u8>(Box::new(move |r| sender.send(r.map_err(|e| e.status())).unwrap()))
        };
        callback()(Ok(7));
        drop(callback());
        assert_eq!(Vec::from_iter(receiver.try_iter()), [Ok(7), Err(Status::Closed)]);
    }
}
