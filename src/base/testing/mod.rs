//! Test support: captured log lines, forks, and the simulators' machines, threads and channels.

pub(crate) mod captured_log;
mod fork;
pub(crate) mod simulated_machine;
pub(crate) mod simulated_thread;
#[cfg(feature = "cluster")]
pub(crate) mod watch;

pub(crate) use fork::holds_in_child;
