//! Spawning of asynchronous tasks. In a simulation, a task belongs to the machine that spawned it.
//!
//! tokio compiles some 200 functions for each type of future that it spawns. The futures are
//! therefore boxed, so that all tasks with the same output share those functions.

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Spawns a task on the current runtime.
pub(crate) fn spawn<F>(work: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    spawn_boxed(&Handle::current(), Box::pin(work))
}

/// Like [`spawn`], but callable from any thread.
pub(crate) fn spawn_on<F>(runtime: &Handle, work: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    spawn_boxed(runtime, Box::pin(work))
}

#[expect(clippy::disallowed_methods, reason = "spawns every task of the library")]
fn spawn_boxed<T: Send + 'static>(runtime: &Handle, work: BoxFuture<'static, T>) -> JoinHandle<T> {
    #[cfg(test)]
    let work: BoxFuture<'static, T> = match super::simulated_machine::SimulatedMachine::current() {
        Some(machine) => Box::pin(machine.run(work)),
        None => work,
    };
    runtime.spawn(work)
}
