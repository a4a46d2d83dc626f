//! Clock and task spawning for a member. In simulations, time is virtual and each task belongs to a
//! simulated machine.

use tokio::time::Instant;

/// Returns the runtime's current time, which is virtual in simulations.
#[expect(clippy::disallowed_methods, reason = "the layer's only clock")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Spawns a task on the current runtime.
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

/// Like [`spawn`], but callable from any thread.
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
