//! Nodes: opening, closing, status, and the delivery of callbacks.

use std::collections::HashMap;
use std::ffi::{c_char, c_int};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::args::{OutParameter, TextOut, bytes, text};
use super::config::settings;
use super::guard::{guard, guard_blocking, guard_clone, guard_on, guard_or};
use super::log;
use super::session::SessionObject;
use super::table::{self, HandleObject};
use super::types::{tenure_bytes, tenure_config, tenure_error, tenure_node, tenure_session};
use crate::base::sync::lock;
use crate::base::{Config, Error, Result, Status};
use crate::node::{Holder, LockInfo, LockMode, Node, Watch};

/// Longest list of addresses, in bytes.
const ADDRESSES_MAX: usize = 1 << 16;
/// Most locks in one listing.
const LISTING_MAX: usize = 1 << 20;

#[derive(Clone)]
pub(super) struct NodeObject {
    pub(super) node: Node,
    shared: Arc<NodeHandleState>,
}

struct NodeHandleState {
    /// Handle of the node's own session. It is valid as long as the node's handle.
    session: u64,
    closed: AtomicBool,
    watches: Mutex<HashMap<u64, Box<dyn OpenWatch>>>,
    next_watch: AtomicU64,
}

/// A watch of any kind.
pub(super) trait OpenWatch: Send + Sync {
    /// As [`Watch::close`].
    fn close(&self);
}

impl<E: Send + Sync + 'static> OpenWatch for Watch<E> {
    fn close(&self) {
        Watch::close(self);
    }
}

impl NodeObject {
    pub(super) fn add_watch(&self, watch: impl OpenWatch + 'static) -> u64 {
        let number = self.shared.next_watch.fetch_add(1, SeqCst) + 1;
        lock(&self.shared.watches).insert(number, Box::new(watch));
        number
    }

    pub(super) fn take_watch(&self, number: u64) -> Option<Box<dyn OpenWatch>> {
        lock(&self.shared.watches).remove(&number)
    }
}

impl HandleObject for NodeObject {
    const TYPE: u8 = 2;
    const NAME: &'static str = "node";
    fn poison(&self, why: &str) {
        self.node.poison(why);
    }
}

/// Opens a node together with the HTTP listener that `ops_listen` configures.
pub(super) fn open_serving(config: &Config, open: impl FnOnce() -> Result<Node>) -> Result<Node> {
    #[cfg(feature = "cluster")]
    return crate::ops::open(config, open);
    #[cfg(not(feature = "cluster"))]
    match config.get("ops_listen")? {
        "off" => open(),
        _ => Err(Error::not_in_minimal_build("use the setting ops_listen")),
    }
}

/// Makes a handle for an open node.
pub(super) fn published(node: Node) -> Result<tenure_node> {
    let session = table::insert(SessionObject::own(node.session()))?;
    let shared = Arc::new(NodeHandleState {
        session,
        closed: AtomicBool::new(false),
        watches: Mutex::default(),
        next_watch: AtomicU64::new(0),
    });
    Ok(tenure_node { id: table::insert(NodeObject { node, shared })? })
}

/// Opens a node: in memory, or, with `data_dir`, durable in that directory.
///
/// A program that daemonises opens its node after the fork: see #TENURE_FORKED.
///
/// Parameters: config - the settings, copied; 0 for the defaults: a node in memory; out_node -
/// where the handle goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT for settings that contradict each other;
/// #TENURE_DATA_LOST, #TENURE_DATA_CORRUPT, #TENURE_DATA_FOREIGN, #TENURE_DATA_LOCKED,
/// #TENURE_DATA_VERSION for a directory that is refused, the message names the file; #TENURE_IO;
/// #TENURE_LIMIT; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE.
/// Memory: close the node with tenure_node_close(), then free the handle with
/// tenure_node_free().
/// Threads: any; waits for the disk.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_open(
    config: tenure_config,
    out_node: *mut tenure_node,
    err: *mut tenure_error,
) -> i32 {
    guard(err, || {
        log::install_panic_hook();
        log::check_may_wait()?;
        let out = OutParameter::required(out_node, "out_node")?;
        let config = settings(config)?;
        let node = open_serving(&config, || Node::open(&config))?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(published(node)?) };
        Ok(())
    })
}

/// Opens a node as a client: it uses a cluster without being a member, with all the calls of a
/// node. A client keeps nothing on disk. Opening does not wait for a member; the first call that
/// needs one does.
///
/// Parameters: addresses - of members, `host:port,...`: one that can be reached is enough, the
/// client learns the others from it; config - more settings, copied, or 0; out_node - where the
/// handle goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT for an address or settings that contradict each
/// other; #TENURE_IO; #TENURE_LIMIT; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE.
/// Memory: as tenure_node_open().
/// Threads: any.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_client_open(
    addresses: tenure_bytes,
    config: tenure_config,
    out_node: *mut tenure_node,
    err: *mut tenure_error,
) -> i32 {
    guard(err, || {
        log::install_panic_hook();
        log::check_may_wait()?;
        let out = OutParameter::required(out_node, "out_node")?;
        // SAFETY: the header asks for readable memory.
        let addresses = unsafe { text(addresses, "addresses", ADDRESSES_MAX)? };
        if addresses.is_empty() {
            return Err(Error::invalid("addresses", "names no address"));
        }
        let mut config = settings(config)?;
        config.set("connect", addresses)?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(published(open_serving(&config, || Node::open(&config))?)?) };
        Ok(())
    })
}

/// Waits until a node can be used. A member of a cluster can be used once a majority is
/// connected and the node's session is open. Any other node can be used as soon as it is opened.
///
/// Parameters: node; timeout_ms - how long to wait; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_TIMEOUT; #TENURE_FORBIDDEN for a client without rights;
/// #TENURE_LIMIT for one whose share of sessions is used up; #TENURE_POISONED when the cluster
/// has refused this node, the message says why; #TENURE_CLOSED; #TENURE_WOULD_DEADLOCK in a
/// callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Threads: any; waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_wait_ready(
    node: tenure_node,
    timeout_ms: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        n.node.wait_ready(Duration::from_millis(timeout_ms))
    })
}

/// Closes a node. Its orchestrators are closed first, which may take half of `timeout_ms`, but
/// at most 30 s. Then its gates close, its sessions end, which frees their locks, its threads
/// end, and all callbacks that are due are called. No callback runs after this function has
/// returned. Closing twice is no error; a poisoned node can be closed.
///
/// Parameters: node; timeout_ms - how long to wait for the end of the sessions to be recorded,
/// or TENURE_FOREVER; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_TIMEOUT, the node is closed, but its locks are free only when
/// they have run out; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_FORKED; #TENURE_BAD_HANDLE.
/// Memory: the handle stays until tenure_node_free().
/// Threads: any; waits. With `delivery` = `fd` this function runs callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_close(
    node: tenure_node,
    timeout_ms: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let ended = n.node.close(Duration::from_millis(timeout_ms));
        if !matches!(&ended, Err(e) if e.status() == Status::WouldDeadlock) {
            n.shared.closed.store(true, SeqCst);
        }
        ended
    })
}

/// Frees the handle, and that of the node's own session. If the node was not closed, a thread of
/// the library closes it: its locks are released, or run out.
///
/// Parameters: node - may be 0 or already freed. Other threads may be inside calls on it.
/// Returns: nothing.
/// Threads: any, also in callbacks; never waits. In a forked child it does nothing.
/// Since: 0.1.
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
            // Without a thread the node is dropped here, which waits.
            let workers = object.node.workers();
            let _ = workers.submit(Box::new(move || drop(object)));
        }
    });
}

/// Reports to all gates of the node that the host is alive, as tenure_gate_beat() does to one.
///
/// Parameters: node; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Threads: any, also in callbacks; never waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_beat(node: tenure_node, err: *mut tenure_error) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        n.node.beat();
        Ok(())
    })
}

/// Gets the node's own session, which holds the node's locks. Its name is the node's id.
///
/// Parameters: node; out_session - where the handle goes, the same at each call; err - may be
/// NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the handle is the node's, and is freed with it; tenure_session_free() does nothing to
/// it.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_session(
    node: tenure_node,
    out_session: *mut tenure_session,
    err: *mut tenure_error,
) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        let out = OutParameter::required(out_session, "out_session")?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(tenure_session { id: n.shared.session }) };
        Ok(())
    })
}

/// Gets the node's id: the setting `node_id`, or one that the node has made up.
///
/// Parameters: node; buf, len - the buffer; out_needed - the size needed, with the NUL; at most
/// 65; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
/// #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the caller's.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_id(
    node: tenure_node,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(n.node.id().as_str().as_bytes()) }
    })
}

/// Writes the node's state as JSON: `{"version", "node_id", "form", "state", "weaker_modes",
/// ..., "gates": [...]}`. The text may grow between two calls: repeat the call until it fits.
///
/// Parameters: node; buf, len - the buffer; out_needed - the size needed, with the NUL; err -
/// may be NULL.
/// Returns: #TENURE_OK, also of a node that is closed or poisoned; #TENURE_BUFFER_TOO_SMALL,
/// only *out_needed is written; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the caller's.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_status(
    node: tenure_node,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        let text = json(&n.node.status())?;
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(&text) }
    })
}

/// Lists the locks whose names begin with a prefix, sorted by name, as JSON: `[{"key",
/// "holders": [{"node", "session", "token", "mode", "remaining_ms", "held_ms", "waiters",
/// "metadata"}]}]`. In keys and metadata a backslash stands before a backslash or a quotation
/// mark; `\t`, `\r`, `\n` stand for tab, carriage return and line feed, and `\xNN` for any other
/// byte that is not printable ASCII.
///
/// Parameters: node; prefix - at most 1024 bytes, may be empty; limit - most locks to list, 1 to
/// 1048576; buf, len - the buffer; out_needed - the size needed, with the NUL; err - may be
/// NULL.
/// Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
/// #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE;
/// #TENURE_FORKED.
/// Memory: the caller's.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_locks(
    node: tenure_node,
    prefix: tenure_bytes,
    limit: usize,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        // SAFETY: the header asks for readable bytes.
        let prefix = unsafe { bytes(prefix, "prefix", crate::base::key::KEY_MAX)? };
        if !(1..=LISTING_MAX).contains(&limit) {
            return Err(Error::invalid(
                "limit",
                format_args!("{limit} is not in 1..={LISTING_MAX}"),
            ));
        }
        let rows: Vec<_> = n.node.locks(prefix, limit)?.iter().map(lock_json).collect();
        let text = json(&rows)?;
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(&text) }
    })
}

/// Gets a descriptor that is readable while callbacks wait for tenure_node_dispatch(), for a
/// host with an event loop.
///
/// Parameters: node - opened with `delivery` = `fd`; out_fd - where it goes, 3 or above; err -
/// may be NULL.
/// Returns: #TENURE_OK; #TENURE_MISUSE for another `delivery`; #TENURE_INVALID_ARGUMENT;
/// #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the descriptor is the library's: wait for it, but do not read or close it. It is
/// closed after tenure_node_free().
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_event_fd(
    node: tenure_node,
    out_fd: *mut c_int,
    err: *mut tenure_error,
) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        let out = OutParameter::required(out_fd, "out_fd")?;
        let fd = n.node.event_fd()?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(fd) };
        Ok(())
    })
}

/// Runs callbacks that are due, on the calling thread.
///
/// Parameters: node - opened with `delivery` = `fd`; max - most callbacks to run; out_done - how
/// many were run, may be NULL; err - may be NULL.
/// Returns: #TENURE_OK, also when none was due; #TENURE_MISUSE for another `delivery`;
/// #TENURE_WOULD_DEADLOCK in a callback; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE;
/// #TENURE_FORKED.
/// Threads: any; does not wait. Two threads may dispatch at once, and callbacks then run at
/// once.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_dispatch(
    node: tenure_node,
    max: usize,
    out_done: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::optional(out_done, "out_done")?;
        log::check_may_wait()?;
        let done = n.node.dispatch(max)?;
        // SAFETY: the header asks for a writable place or NULL.
        unsafe { out.set(done) };
        Ok(())
    })
}

pub(super) fn json<T: serde::Serialize>(value: &T) -> Result<Vec<u8>> {
    serde_json::to_vec(value)
        .map_err(|e| Error::new(Status::Internal, format!("writing JSON: {e}")))
}

fn lock_json(lock: &LockInfo) -> serde_json::Value {
    let holders: Vec<_> = lock.holders.iter().map(holder_json).collect();
    serde_json::json!({ "key": lock.key.as_bytes().escape_ascii().to_string(), "holders": holders })
}

pub(super) fn mode_text(mode: LockMode) -> String {
    match mode {
        LockMode::Exclusive => "exclusive".to_owned(),
        LockMode::Shared => "shared".to_owned(),
        LockMode::Permits { count, limit } => format!("{count} of {limit} permits"),
    }
}

pub(super) fn holder_json(h: &Holder) -> serde_json::Value {
    serde_json::json!({
        "node": h.node,
        "session": h.session.0,
        "token": h.token.0,
        "mode": mode_text(h.mode),
        "remaining_ms": h.remaining.as_millis() as u64,
        "held_ms": h.held_for.as_millis() as u64,
        "waiters": h.waiters,
        "metadata": h.metadata.escape_ascii().to_string(),
    })
}
