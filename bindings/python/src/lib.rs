//! The extension module `tenure._core`. It exposes the *core* (the Rust crate `tenure`) to the
//! Python package `tenure`, which defines the public API.
//!
//! Every Python object defined here is a PyO3 `frozen` class and may be used from any thread. Core
//! threads never enter the interpreter. They put results and events in the inbox: see `inbox`.

mod args;
mod caller;
mod catalog;
mod claim;
mod errors;
mod fence;
mod fork_safe;
mod gate;
mod globals;
mod grant;
mod grant_table;
mod granter;
mod group_permit;
mod groups;
mod host;
mod host_calls;
mod host_request;
mod inbox;
mod json;
mod listing;
mod lock;
mod log;
mod loop_inbox;
mod node;
mod orchestrator;
mod plug;
mod replica;
mod session;
mod shards;
mod statements;
#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
mod thread_exit;
mod watch;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyTuple;
use tenure::base::config::SETTINGS;
use tenure::base::{Error, Status, process};
use tenure_program::error::Error as ProgramError;
use tenure_program::settings::{read_client_file, read_client_options};

use crate::args::HostText;
use crate::errors::raise;
use crate::inbox::{InboxItem, OperationOutcome};

/// Tenure's native extension module.
#[pymodule(gil_used = false)]
mod _core {
    #[pymodule_export]
    use super::caller::{current_owner, gets_signals, greenlets, next_owner};
    #[pymodule_export]
    use super::catalog::{
        Catalog, CatalogChange, CatalogLease, CatalogObject, CatalogPlug, CheckPlug,
    };
    #[pymodule_export]
    use super::claim::{Claim, ReleasingMethod, exit_method, releasing};
    #[pymodule_export]
    use super::fence::{EpochFence, EpochPass, admit_epoch, read_epoch};
    #[pymodule_export]
    use super::gate::{Gate, HeartbeatReceiver, Permit, SharedGate, Verdict};
    #[pymodule_export]
    use super::grant::{GrantState, latest_grant, not_held};
    #[pymodule_export]
    use super::granter::Granter;
    #[pymodule_export]
    use super::group_permit::GroupPermit;
    #[pymodule_export]
    use super::groups::{Groups, Servers, group_settings};
    #[pymodule_export]
    use super::host::{HostQueue, ShardPlug};
    #[pymodule_export]
    use super::host_request::HostRequest;
    #[pymodule_export]
    use super::lock::LockState;
    #[pymodule_export]
    use super::loop_inbox::LoopInbox;
    #[pymodule_export]
    use super::node::Node;
    #[pymodule_export]
    use super::orchestrator::{Orchestrator, Pacing, Simulation, Task, due_tick};
    #[pymodule_export]
    use super::plug::Plug;
    #[pymodule_export]
    use super::replica::Replica;
    #[pymodule_export]
    use super::session::Session;
    #[pymodule_export]
    use super::shards::Shards;
    #[pymodule_export]
    use super::statements::{Statements, tables};
    #[pymodule_export]
    use super::watch::{GroupWatch, PeerWatch, Watch};
    #[pymodule_export]
    use super::{
        client_options, client_settings, inbox_close, inbox_mark, inbox_reset, inbox_take,
        item_limits, log_push, log_take, run_command, set_log_level, settings, version,
    };

    use super::*;

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        inbox::claim(module.py())?;
        process::watch_forks();
        log::capture_panics();
        globals::init(module)
    }
}

/// Returns the library version.
#[pyfunction]
fn version() -> &'static str {
    env!("CARGO_PKG_VERSION")
}

/// Runs the `tenure` command and returns its exit status. The process must exit afterwards.
#[pyfunction]
fn run_command(arguments: Vec<OsString>) -> u8 {
    tenure_cli::run(arguments)
}

/// Returns the name, default and description of every setting.
#[pyfunction]
fn settings() -> Vec<(&'static str, &'static str, &'static str)> {
    SETTINGS.iter().map(|s| (s.name, s.default, s.description)).collect()
}

/// Returns the most items that each iterable argument may have, by the argument's name.
#[pyfunction]
fn item_limits() -> Vec<(&'static str, usize)> {
    use tenure::ledger::{KEYS_MAX, catalog, replication, schedules};
    let of_members = ["addresses", "connect", "peers", "seeds"];
    let mut limits = vec![
        ("after", schedules::TASKS_MAX),
        ("blackouts", schedules::WINDOWS_MAX),
        ("decommission", replication::NODES_MAX),
        ("keys", KEYS_MAX),
        ("kinds", catalog::HOST_KINDS_MAX),
        ("nodes", replication::COMMAND_NODES_MAX),
        ("replicas", replication::REPLICAS_MAX),
        ("tasks", schedules::TASKS_MAX),
        ("windows", schedules::WINDOWS_MAX),
    ];
    limits.extend(of_members.map(|name| (name, tenure::node::MEMBERS_MAX)));
    limits
}

/// Returns the settings that a client takes from a file.
#[pyfunction]
fn client_settings(py: Python<'_>, path: PathBuf) -> PyResult<BTreeMap<String, String>> {
    py.detach(|| read_client_file(path)).map_err(|error| raise_program_error(py, error))
}

/// Returns the settings that the `tenure` command would take from these options.
#[pyfunction]
fn client_options(
    py: Python<'_>,
    config: Option<PathBuf>,
    assignments: Vec<String>,
    connect: Option<String>,
) -> PyResult<BTreeMap<String, String>> {
    py.detach(|| read_client_options(config, assignments, connect))
        .map_err(|error| raise_program_error(py, error))
}

fn raise_program_error(py: Python<'_>, error: ProgramError) -> PyErr {
    match error {
        ProgramError::Library(error) => raise(py, &error),
        other => raise(py, &Error::new(Status::InvalidArgument, other.to_string())),
    }
}

/// Sets the minimum `logging` level of the records that are forwarded to Python.
#[pyfunction]
fn set_log_level(level: u32) {
    log::set_level(level);
}

/// Removes all items from the inbox, waiting up to `timeout` seconds if it is empty. Returns `None`
/// once the inbox is closed and empty.
///
/// Each item is one of these tuples: `("done", tag, claim, exception)`, `("event", node, fields)`,
/// `("ready", tag)`, `("task", orchestrator, task)` or `("request", tag, request)`. `tag`
/// identifies the operation, watch or callback that the item belongs to. `claim` holds the granted
/// locks, if any.
#[pyfunction]
fn inbox_take(py: Python<'_>, timeout: f64) -> PyResult<Option<Vec<Bound<'_, PyTuple>>>> {
    let timeout = Duration::try_from_secs_f64(timeout).unwrap_or(Duration::from_secs(3600));
    let Some(inbox) = inbox::current() else { return Ok(None) };
    let Some(items) = py.detach(|| inbox.take(timeout)) else { return Ok(None) };
    items.into_iter().map(|item| convert(py, item)).collect::<PyResult<Vec<_>>>().map(Some)
}

fn convert(py: Python<'_>, item: InboxItem) -> PyResult<Bound<'_, PyTuple>> {
    match item {
        InboxItem::Done { tag, outcome } => {
            let (claim, error) = outcome.into_fields(py);
            ("done", tag, claim, error).into_pyobject(py)
        }
        InboxItem::Event { node, event } => {
            ("event", node, node::event_fields(py, &event)?).into_pyobject(py)
        }
        InboxItem::Ready { tag } => ("ready", tag).into_pyobject(py),
        InboxItem::Task { orchestrator, context } => {
            ("task", orchestrator, orchestrator::Task::new(context)).into_pyobject(py)
        }
        InboxItem::Request { tag, request } => ("request", tag, request).into_pyobject(py),
    }
}

/// Waits up to `timeout` seconds for log records, and returns each as level, logger name and text.
/// Returns `None` once the inbox is closed and no record is left.
#[pyfunction]
fn log_take(py: Python<'_>, timeout: f64) -> Option<Vec<(u32, String, String)>> {
    let timeout = Duration::try_from_secs_f64(timeout).unwrap_or(Duration::from_secs(3600));
    let inbox = inbox::current()?;
    let records = py.detach(|| inbox.take_log(timeout))?;
    Some(records.into_iter().map(|r| (r.level, r.target, r.text)).collect())
}

/// Adds a log record from Python code to the queue that carries the core's log records.
#[pyfunction]
fn log_push(level: u32, target: String, text: HostText) {
    inbox::log(inbox::LogRecord { level, target, text: text.0 });
}

/// Closes the inbox. Later items are discarded, and any locks that they carry are released.
#[pyfunction]
fn inbox_close() {
    if let Some(inbox) = inbox::current() {
        inbox.close();
    }
}

/// Enqueues a barrier: a "done" item that carries no locks. It is delivered after all items that
/// are queued now.
#[pyfunction]
fn inbox_mark(tag: u64) {
    inbox::push(InboxItem::Done { tag, outcome: OperationOutcome::Released });
}

/// Installs an empty inbox in a forked child.
#[pyfunction]
fn inbox_reset() {
    inbox::reset();
}
