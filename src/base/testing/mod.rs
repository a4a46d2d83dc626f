//! Test support: captured log lines, forks, and the machines and threads of the simulators.

pub(crate) mod captured_log;
mod fork;
pub(crate) mod simulated_machine;
pub(crate) mod simulated_thread;

pub(crate) use fork::holds_in_child;
