//! Test support: captured log lines, and the machines and threads of the simulators.

pub(crate) mod captured_log;
pub(crate) mod simulated_machine;
pub(crate) mod simulated_thread;
