//! Nodes: opening, closing, status, events and watches.

use std::collections::HashMap;
use std::ffi::c_char;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tenure::base::sync::lock;
use tenure::base::user_file::UserFile;
use tenure::base::{Config, Error, Result, Status};
use tenure::node::{Node, Watch};

use crate::args::{OutParameter, array, options, reserved, text};
use crate::base::{check_abi_version, tenure_bytes, tenure_pair};
use crate::error::ErrorOut;
use crate::guard::{guard, guard_blocking, guard_on, guard_or};
use crate::log::check_may_block;
use crate::owned::{TextOut, json};
use crate::session::SessionObject;
use crate::table::HandleObject;
use crate::{log, table};

/// Size of `tenure_node_opts` in its first release.
const NODE_OPTS_MIN_SIZE: usize = 40;

const ADDRESSES_MAX: usize = 1 << 16;

const CONFIG_MAX: usize = 1 << 20;

const PATH_MAX: usize = 4096;

#[derive(Clone)]
pub(crate) struct NodeObject {
    pub(crate) node: Node,
    shared: Arc<NodeHandleState>,
}

struct NodeHandleState {
    /// Handle of the default session, which is freed with the node's handle.
    session: u64,
    closed: AtomicBool,
    watches: Mutex<HashMap<u64, Box<dyn OpenWatch>>>,
    next_watch: AtomicU64,
}

pub(crate) trait OpenWatch: Send + Sync {
    /// As [`Watch::close`].
    fn close(&self);
}

impl<E: Send + Sync + 'static> OpenWatch for Watch<E> {
    fn close(&self) {
        Watch::close(self);
    }
}

impl NodeObject {
    pub(crate) fn default_session(&self) -> u64 {
        self.shared.session
    }

    pub(crate) fn add_watch(&self, watch: impl OpenWatch + 'static) -> u64 {
        let watch_id = self.shared.next_watch.fetch_add(1, SeqCst) + 1;
        lock(&self.shared.watches).insert(watch_id, Box::new(watch));
        watch_id
    }

    pub(crate) fn take_watch(&self, watch_id: u64) -> Option<Box<dyn OpenWatch>> {
        lock(&self.shared.watches).remove(&watch_id)
    }
}

impl HandleObject for NodeObject {
    const TYPE: u8 = 2;
    const NAME: &'static str = "node";
    fn poison(&self, reason: &str) {
        self.node.poison(reason);
    }
}

/// A node: in memory, durable, a cluster member or a client.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_node {
    /// Opaque.
    pub id: u64,
}

/// Options of a node. docs/reference/configuration.md lists the settings.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_node_opts {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Must be 0.
    pub reserved0: u32,
    /// Settings as `name = value` lines, at most 1 MiB. A line that starts with `#` is a comment.
    /// tenure_config_read() returns those of a file.
    pub config: tenure_bytes,
    /// Settings that are applied in order, after `config`.
    pub settings: *const tenure_pair,
    /// Number of elements in `settings`.
    pub setting_count: usize,
}

/// Applies settings in order.
///
/// # Safety
/// Each pair must satisfy [`text`].
pub(crate) unsafe fn apply_settings(config: &mut Config, settings: &[tenure_pair]) -> Result<()> {
    for pair in settings {
        // SAFETY: guaranteed by the caller.
        let (name, value) = unsafe {
            (text(pair.name, "setting name", 256)?, text(pair.value, "setting value", 1 << 16)?)
        };
        config.set(name, value)?;
    }
    Ok(())
}

/// Reads and checks a settings file, and returns its text for the `config` of #tenure_node_opts.
/// The library reads no environment variable, so the host chooses the file.
///
/// @param path Path of the file, in UTF-8.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_IO; #TENURE_ERR_UNKNOWN_OPTION or #TENURE_ERR_INVALID_ARGUMENT, with the
///   file and the line in the message. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. Waits for the disk. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_config_read(
    path: tenure_bytes,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard(err, || {
        log::install_panic_hook();
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(read_config(text(path, "path", PATH_MAX)?)?.as_bytes()) }
    })
}

fn read_config(path: &str) -> Result<String> {
    if path.is_empty() {
        return Err(Error::invalid("path", "must not be empty"));
    }
    let lines = UserFile::open_unprotected(Path::new(path))?.text()?;
    Config::new()
        .load(&lines)
        .map_err(|error| Error::new(error.status(), format!("{path}, {}", error.message())))?;
    Ok(lines)
}

/// Performs the checks that precede opening a node, and returns its settings.
///
/// # Safety
/// As [`options`].
pub(crate) unsafe fn prepare_open(
    abi_version: u32,
    opts: *const tenure_node_opts,
) -> Result<Config> {
    log::install_panic_hook();
    check_abi_version(abi_version)?;
    check_may_block()?;
    log::resume_after_fork()?;
    let mut config = Config::new();
    // SAFETY: guaranteed by the caller.
    unsafe {
        if let Some(opts) = options(opts, "opts", NODE_OPTS_MIN_SIZE)? {
            reserved("opts", &[opts.reserved0.into()])?;
            config.load(text(opts.config, "opts.config", CONFIG_MAX)?)?;
            apply_settings(
                &mut config,
                array(opts.settings, opts.setting_count, "opts.settings")?,
            )?;
        }
    }
    Ok(config)
}

/// Opens a node. It is in memory by default, and durable with the setting `data_dir`.
///
/// Call it through the macro tenure_node_open(), which supplies the first argument.
///
/// @param abi_version TENURE_ABI_VERSION.
/// @param opts Options, or NULL for the defaults.
/// @param out_node Receives the handle. Call tenure_node_close() and then tenure_node_free() on it.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_ABI_MISMATCH; #TENURE_ERR_UNKNOWN_OPTION; #TENURE_ERR_INVALID_ARGUMENT for
///   invalid or conflicting settings; #TENURE_ERR_DATA_LOST, #TENURE_ERR_DATA_CORRUPT,
///   #TENURE_ERR_DATA_FOREIGN, #TENURE_ERR_DATA_LOCKED or #TENURE_ERR_DATA_VERSION if the data
///   directory is rejected. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_open_abi(
    abi_version: u32,
    opts: *const tenure_node_opts,
    out_node: *mut tenure_node,
    err: ErrorOut,
) -> i32 {
    guard(err, || {
        // SAFETY: guaranteed by the caller.
        let config = unsafe { prepare_open(abi_version, opts)? };
        let out = OutParameter::required(out_node, "out_node")?;
        let node = register_node(open_serving(&config, || Node::open(&config))?)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(node) };
        Ok(())
    })
}

/// Opens a client of a cluster. A client is not a member and stores nothing on disk, but supports
/// all node calls. This call does not wait for a connection. The first call that needs the cluster
/// waits instead.
///
/// Call it through the macro tenure_connect(), which supplies the first argument.
///
/// @param abi_version TENURE_ABI_VERSION.
/// @param addresses Member addresses, as `host:port,...`. One reachable member is enough.
/// @param opts Options, or NULL for the defaults. The options must not contain the setting
///   `connect`.
/// @param out_node Receives the handle. Call tenure_node_close() and then tenure_node_free() on it.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_ABI_MISMATCH; #TENURE_ERR_UNKNOWN_OPTION. Otherwise #TENURE_OK or a common
///   error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_connect_abi(
    abi_version: u32,
    addresses: tenure_bytes,
    opts: *const tenure_node_opts,
    out_node: *mut tenure_node,
    err: ErrorOut,
) -> i32 {
    guard(err, || {
        // SAFETY: guaranteed by the caller.
        let mut config = unsafe { prepare_open(abi_version, opts)? };
        let out = OutParameter::required(out_node, "out_node")?;
        // SAFETY: guaranteed by the caller.
        let addresses = unsafe { text(addresses, "addresses", ADDRESSES_MAX)? };
        if addresses.is_empty() {
            return Err(Error::invalid("addresses", "must not be empty"));
        }
        if !config.get("connect")?.is_empty() {
            return Err(Error::invalid("connect", "conflicts with the argument addresses"));
        }
        config.set("connect", addresses)?;
        let node = register_node(open_serving(&config, || Node::open(&config))?)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(node) };
        Ok(())
    })
}

/// Waits until the node is usable. A cluster member or client needs a quorum and an open session.
/// Other nodes are usable immediately.
///
/// @param node Node handle.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_TIMEOUT; #TENURE_ERR_FORBIDDEN for a client without permissions;
///   #TENURE_ERR_LIMIT if the client's session quota is exhausted; #TENURE_ERR_POISONED if the
///   cluster rejected the member; #TENURE_ERR_REFUSED if it rejects the client. Otherwise
///   #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_wait_ready(
    node: tenure_node,
    timeout_ms: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        n.node.wait_ready(Duration::from_millis(timeout_ms))
    })
}

/// Drains a node, so that closing it interrupts no work. Call it on SIGTERM, before
/// tenure_node_close(). It is the drain of `POST /health/drain`.
///
/// The node starts no further job, and waits for those that are running. Its gates finish their
/// writes and give up their leases, and its primaries switch over. A Raft leader transfers its
/// leadership. Locks that the host has acquired stay held. The node remains drained after an error.
///
/// @param node Node handle.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER. Choose more than the longest job.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_TIMEOUT if work remains, which the message names; call again to keep
///   waiting. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback or a task
///   handler.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_drain(
    node: tenure_node,
    timeout_ms: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| drain(&n.node, Duration::from_millis(timeout_ms)))
}

#[cfg(feature = "cluster")]
fn drain(node: &Node, timeout: Duration) -> Result<()> {
    node.drain(timeout)?.check_complete()
}

#[cfg(not(feature = "cluster"))]
fn drain(_: &Node, _: Duration) -> Result<()> {
    Err(Error::not_in_minimal_build("call tenure_node_drain"))
}

/// Closes a node. Idempotent, and allowed on a poisoned node.
///
/// Orchestrators close first. They get all of `timeout_ms` but 5 s, or all but 40 s if the node
/// stores replicas, and at least half. Next the gates are shut down, and then the sessions close as
/// in tenure_session_close(). Finally the threads exit and pending callbacks run. No callback runs
/// after this call returns, so it waits for a running callback even beyond `timeout_ms`. With
/// `delivery = fd`, callbacks run inside this call.
///
/// @param node Node handle.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_TIMEOUT if the node is closed but the sessions did not close in time, if a
///   write or a task handler remains, or if the last writes of an `async` primary may be lost (see
///   tenure_replica_close()). Otherwise #TENURE_OK or a common error. A lock that is still held is
///   no error, and is not released; see docs/guides/locks.md.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_close(
    node: tenure_node,
    timeout_ms: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let result = n.node.close(Duration::from_millis(timeout_ms));
        if !matches!(&result, Err(e) if e.status() == Status::WouldDeadlock) {
            n.shared.closed.store(true, SeqCst);
        }
        result
    })
}

/// Frees the handles of the node and its default session, without blocking. If the node is still
/// open, a library thread closes it, and its locks expire.
///
/// @param node Handle to free. May be zero or already freed.
/// @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
///   nothing in a forked child.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_node_free(node: tenure_node) {
    guard_or((), || {
        let Ok(object) = table::pin::<NodeObject>(node.id).map(|n| n.clone()) else {
            table::remove::<NodeObject>(node.id);
            return;
        };
        table::remove::<NodeObject>(node.id);
        table::remove::<SessionObject>(object.shared.session);
        if !object.shared.closed.load(SeqCst) {
            // Dropping the node closes it, which blocks, so a worker thread does the drop. If no
            // worker thread is available, the node is dropped here instead.
            let workers = object.node.workers();
            let _ = workers.submit(Box::new(move || drop(object)));
        }
    });
}

/// Pings the watchdog of every gate of the node. See tenure_gate_ping_watchdog().
///
/// @param node Node handle.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_ping_watchdog(node: tenure_node, err: ErrorOut) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        n.node.ping_watchdog();
        Ok(())
    })
}

/// Returns the node ID: the setting `node_id`, or a generated ID.
///
/// @param node Node handle.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_id(
    node: tenure_node,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(n.node.id().as_str().as_bytes()) }
    })
}

/// Returns the value of a setting, or its default. A host that passes a user's settings file to
/// tenure_node_open() can use this to check, for example, that `connect` is set.
///
/// @param node Node handle.
/// @param name Name of the setting. `engine`, which cannot be set, gives the field of that name in
///   tenure_node_status(), such as `memory`.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNKNOWN_OPTION. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_setting(
    node: tenure_node,
    name: tenure_bytes,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        unsafe {
            match text(name, "name", 256)? {
                "engine" => out.put(n.node.status().engine.as_str().as_bytes()),
                name => out.put(n.node.config().get(name)?.as_bytes()),
            }
        }
    })
}

/// Returns the node's status as a JSON object. Also works on a closed or poisoned node.
///
/// @param node Node handle.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_status(
    node: tenure_node,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        let out = TextOut::new(out_text, out_len)?;
        let text = json(&n.node.status())?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&text) }
    })
}

/// Opens a node and the HTTP listener that `ops_listen` configures.
pub(crate) fn open_serving(config: &Config, open: impl FnOnce() -> Result<Node>) -> Result<Node> {
    #[cfg(feature = "cluster")]
    return tenure::http::open(config, open);
    #[cfg(not(feature = "cluster"))]
    match config.get("ops_listen")? {
        "off" => open(),
        _ => Err(Error::not_in_minimal_build("use the setting ops_listen")),
    }
}

/// Creates the handles of an open node and its default session.
pub(crate) fn register_node(node: Node) -> Result<tenure_node> {
    let session = table::insert(SessionObject { session: node.session(), is_default: true })?;
    let shared = Arc::new(NodeHandleState {
        session,
        closed: AtomicBool::new(false),
        watches: Mutex::default(),
        next_watch: AtomicU64::new(0),
    });
    Ok(tenure_node { id: table::insert(NodeObject { node, shared })? })
}
