//! Clock and tasks of a member's runtime. In simulations the time is virtual, and a task belongs
//! to a simulated machine.

use tokio::time::Instant;

/// Returns the time of the runtime's clock. In simulations that is virtual time.
#[expect(clippy::disallowed_methods, reason = "the layer's only clock")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Starts a task of a member.
#[cfg(not(test))]
pub(super) fn spawn<F>(work: F) -> tokio::task::JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    tokio::spawn(work)
}
#[cfg(test)]
pub(super) use super::simulated::spawn;

/// As [`spawn`], from any thread.
#[cfg(not(test))]
pub(super) fn spawn_on<F>(
    runtime: &tokio::runtime::Handle,
    work: F,
) -> tokio::task::JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    runtime.spawn(work)
}
#[cfg(test)]
pub(super) use super::simulated::spawn_on;
