//! Spawning of asynchronous tasks. In a simulation, a task belongs to the machine that spawned it.

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Spawns a task on the current runtime.
pub(crate) fn spawn<F>(work: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    spawn_on(&Handle::current(), work)
}

/// Like [`spawn`], but callable from any thread.
pub(crate) fn spawn_on<F>(runtime: &Handle, work: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    #[cfg(test)]
    if let Some(machine) = super::simulated_machine::SimulatedMachine::current() {
        return runtime.spawn(machine.run(work));
    }
    runtime.spawn(work)
}
