//! Shards: the node's part in the groups that keep them, orders and questions.

use std::ffi::c_char;
use std::sync::Arc;
use std::time::Duration;

use super::args::{OutParameter, TextOut, sized, text};
use super::guard::{guard_blocking, guard_clone, guard_free, guard_on};
use super::log;
use super::node::NodeObject;
use super::shard_host::{HostFunctions, SHARD_HOST_FIRST, tenure_shard_host};
use super::table::{self, HandleObject};
use super::types::{tenure_bytes, tenure_error, tenure_node};
use crate::base::Result;
use crate::gate::{GateCell, RouteCells};
use crate::node::shards::{ShardCommand, ShardHost, ShardOptions, Shards};

/// The shards of a node. 0 names none. Any thread may use it.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_shards {
    /// Opaque.
    pub id: u64,
}

/// Longest JSON argument, in bytes.
const JSON_MAX: usize = 1 << 20;
/// Longest name, in bytes.
pub(super) const NAME_MAX: usize = 1024;

#[derive(Clone)]
pub(super) struct ShardsObject(pub(super) Shards);

impl HandleObject for ShardsObject {
    const TYPE: u8 = 25;
    const NAME: &'static str = "shards";
    fn poison(&self, why: &str) {
        self.0.poison_node(why);
    }
}

/// # Safety
/// As [`text`].
unsafe fn name<'a>(given: tenure_bytes, argument: &str) -> Result<&'a str> {
    // SAFETY: the caller's promise.
    unsafe { text(given, argument, NAME_MAX) }
}

/// Opens the shards of a node. With a host the node can be a member of groups, and the library
/// calls the host to replicate, to lead and to move shards. Without a host it only gives orders and
/// asks questions.
///
/// Parameters: node; host - copied; NULL for none; options - JSON, or empty: `{"address":
/// "10.0.0.1:6379", "labels": {"zone": "a"}, "groups": ["g1"], ...}`, see docs/shards.md;
/// out_shards - where the handle goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT naming the option, or a function that is missing;
/// #TENURE_MISUSE for a node over a lock service, or if the node has a host already; #TENURE_IO;
/// #TENURE_LIMIT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback;
/// #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: end it with tenure_shards_close(), free the handle with tenure_shards_free(). The host's
/// `user` is the library's after success, until it calls `free`. After a failure it stays the
/// caller's.
/// Threads: any.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_open(
    node: tenure_node,
    host: *const tenure_shard_host,
    options: tenure_bytes,
    out_shards: *mut tenure_shards,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_shards, "out_shards")?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let options = ShardOptions::from_json(unsafe { text(options, "options", JSON_MAX)? })?;
        let open = |host: Option<Arc<dyn ShardHost>>| {
            let object = ShardsObject(n.node.shards(host, &options)?);
            let id = table::insert(object.clone())
                .inspect_err(|_| drop(object.0.close(Duration::MAX)))?;
            // SAFETY: the header asks for a writable place.
            unsafe { out.set(tenure_shards { id }) };
            Ok(())
        };
        if host.is_null() {
            return open(None);
        }
        // SAFETY: the header asks for a readable struct of its stated size.
        let host = unsafe { sized(host, "host", SHARD_HOST_FIRST)? };
        let functions = HostFunctions::new(host)?;
        functions.host.hand(|| open(Some(Arc::new(functions.clone()))))
    })
}

/// Closes the shards of a node: the gates of all its groups close, and their offices are given back
/// once the last write has ended. Closing twice is no error.
///
/// Parameters: shards; timeout_ms - how long to wait for calls of the host; one that takes longer
/// is left behind; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the handle stays until tenure_shards_free().
/// Threads: any but those of the host's functions; waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_close(
    shards: tenure_shards,
    timeout_ms: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| s.0.close(Duration::from_millis(timeout_ms)))
}

/// Frees the handle. Shards that were not closed are closed, without waiting for the host.
///
/// Parameters: shards - may be 0 or already freed. Other threads may be inside calls on it.
/// Returns: nothing.
/// Threads: any, also in callbacks. In a forked child it does nothing.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_shards_free(shards: tenure_shards) {
    guard_free::<ShardsObject>(shards.id);
}

/// Gets the routes that the inline functions of tenure_route.h work on. Ask for them once, and keep
/// the pointer beside the handle.
///
/// Parameters: shards; out_routes - where the pointer goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_MISUSE without a host; #TENURE_INVALID_ARGUMENT;
/// #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the routes are the library's. They stay readable for as long as the process lives. Once
/// the shards are closed, and in a forked child, they let nobody in.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_routes(
    shards: tenure_shards,
    out_routes: *mut *const RouteCells,
    err: *mut tenure_error,
) -> i32 {
    guard_on(shards.id, err, |s: &ShardsObject| {
        let out = OutParameter::required(out_routes, "out_routes")?;
        let routes = s.0.routes()?.as_ptr();
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(routes) };
        Ok(())
    })
}

/// Gets the cell of a group's gate, for the host's own writes: those that belong to no shard which
/// the group owns, such as a copy that arrives or data that are deleted. Enter it with
/// tenure_gate_enter_class() and TENURE_GATE_DEFERRABLE. Clients' writes go through
/// tenure_route_enter().
///
/// Parameters: shards; group - its name; out_cell - where the pointer goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT if this node is no member of the group, or has not
/// seen yet that it is; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: as tenure_gate_cell_of().
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_gate(
    shards: tenure_shards,
    group: tenure_bytes,
    out_cell: *mut *const GateCell,
    err: *mut tenure_error,
) -> i32 {
    guard_on(shards.id, err, |s: &ShardsObject| {
        let out = OutParameter::required(out_cell, "out_cell")?;
        // SAFETY: the header asks for readable bytes.
        let gate = s.0.gate(unsafe { name(group, "group")? })?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(gate.as_ptr()) };
        Ok(())
    })
}

/// Carries out an order. These are the orders, each of which may have `"rev": N`, the revision of
/// the table for which it was made:
///
/// - `{"define": 16384}` sets the number of shards, once.
/// - `{"group": "g1", "members": ["n1", "n2"], "size": 2, "min_in_sync": 1, "durable": true,
///   "shards": "0-5460"}` makes a group; `{"dissolve": "g1"}` deletes an empty one.
/// - `{"move": "0-100,200", "to": "g4", "pause_ms": 200}` moves shards.
/// - `{"member": "n4", "group": "g1", "replaces": "n2"}` changes a member; either node may be left
///   out.
/// - `{"lead": "n2", "group": "g1"}` hands the group's office over.
/// - `{"drain": "n1"}`, `{"undrain": "n1"}`, `{"leave": ["n1", "n2"]}` change the state of nodes.
/// - `{"abort": 17}` undoes a move.
/// - `{"accept_loss": "g1", "node": "n2"}` lets a member lead that may lack writes.
/// - `{"balance": "on"}`, `"off"` or `"now"`.
/// - `{"assign": "0-100", "to": "g4"}` and `{"confirm": true}` correct and confirm the table after
///   the cluster was recovered. Until then every other order is #TENURE_UNSAFE.
///
/// Parameters: shards; order - JSON; out_id - where the number of the move goes, 0 if none has
/// begun; may be NULL; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT naming the field; #TENURE_UNSAFE with what depends
/// on that which would be taken away; #TENURE_BUSY if the move err->token is in the way;
/// #TENURE_CONFLICT if a row has changed since `rev`; #TENURE_MISUSE; #TENURE_LIMIT;
/// #TENURE_REFUSED; #TENURE_FORBIDDEN; #TENURE_UNAVAILABLE; #TENURE_CLOSED; #TENURE_POISONED;
/// #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_order(
    shards: tenure_shards,
    order: tenure_bytes,
    out_id: *mut u64,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(shards.id, err, |s: ShardsObject| {
        let out = OutParameter::optional(out_id, "out_id")?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let command = ShardCommand::from_json(unsafe { text(order, "order", JSON_MAX)? })?;
        let id = s.0.execute(command)?;
        // SAFETY: the header asks for a writable place or NULL.
        unsafe { out.set(id) };
        Ok(())
    })
}

/// Tries an order without carrying it out.
///
/// Parameters: shards; order - as tenure_shards_order(), or empty for none; buf, len - the buffer
/// for JSON: `{"forbidden": [...], "orders": [...], "notes": [...]}`, with all that forbids the
/// order, the orders that the rebalancer would give after it, and explanations; out_needed - the
/// size needed, with the NUL; err - may be NULL.
/// Returns: #TENURE_OK, also for an order that would be refused; #TENURE_BUFFER_TOO_SMALL, only
/// *out_needed is written; #TENURE_INVALID_ARGUMENT; #TENURE_UNAVAILABLE; #TENURE_CLOSED;
/// #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the caller's.
/// Threads: any; waits for the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_plan(
    shards: tenure_shards,
    order: tenure_bytes,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(shards.id, err, |s: ShardsObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let plan = s.0.ask("plan", unsafe { text(order, "order", JSON_MAX)? }, 0)?;
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(plan.as_bytes()) }
    })
}

/// Waits until a move has ended, as this node sees it.
///
/// Parameters: shards; id - the move's number, from tenure_shards_order(); 0 is no error;
/// timeout_ms - how long to wait, or TENURE_FOREVER; err - may be NULL.
/// Returns: #TENURE_OK when the move is done; #TENURE_CANCELLED with the reason for which it was
/// undone; #TENURE_TIMEOUT with its step, and why it does not go on; #TENURE_INVALID_ARGUMENT;
/// #TENURE_UNAVAILABLE; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback;
/// #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: nothing is kept.
/// Threads: any; waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_wait(
    shards: tenure_shards,
    id: u64,
    timeout_ms: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        s.0.wait(id, Duration::from_millis(timeout_ms))
    })
}

/// Waits until a node that is drained leads no group, or one that leaves has gone.
///
/// Parameters: shards; node - its name; timeout_ms - how long to wait, or TENURE_FOREVER; err - may
/// be NULL.
/// Returns: #TENURE_OK; #TENURE_TIMEOUT with the groups that are left, and why; otherwise as
/// tenure_shards_wait().
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_wait_node(
    shards: tenure_shards,
    node: tenure_bytes,
    timeout_ms: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        // SAFETY: the header asks for readable bytes.
        s.0.wait_node(unsafe { name(node, "node")? }, Duration::from_millis(timeout_ms))
    })
}

/// Answers a question with JSON. The text may grow between two calls: repeat the call until it
/// fits.
///
/// Parameters: shards; what - the question, one of: `ranges` (shards with their group, its leader
/// and its address), `route` (the same for the shard `number`), `groups`, `nodes`, `moves`, `why`
/// (reasons for which the group, the node or, by its `number`, the move does not go on; an empty
/// name and 0 for everything), `plan` (the orders that the rebalancer would give now; with an order
/// as the name those that would follow from it, and all that forbids it); name, number - as the
/// question needs them; buf, len - the buffer; out_needed - the size needed, with the NUL; err - may
/// be NULL.
/// Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
/// #TENURE_INVALID_ARGUMENT; #TENURE_UNAVAILABLE; #TENURE_CLOSED; #TENURE_POISONED;
/// #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the caller's.
/// Threads: any; waits until the table of shards was read once.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_ask(
    shards: tenure_shards,
    what: tenure_bytes,
    name: tenure_bytes,
    number: u64,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(shards.id, err, |s: ShardsObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let (what, name) =
            unsafe { (text(what, "what", NAME_MAX)?, text(name, "name", NAME_MAX)?) };
        let answer = s.0.ask(what, name, number)?;
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(answer.as_bytes()) }
    })
}

/// Gets the address to which requests for a shard go: that at which clients of the host reach the
/// leader of its group. It may be this node's own, also while its gate is still closed.
///
/// Parameters: shards; shard; buf, len - the buffer; out_needed - the size needed, with the NUL, at
/// most 257; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written; #TENURE_UNAVAILABLE
/// while no group has the shard, or its group has no leader that answers; #TENURE_INVALID_ARGUMENT;
/// #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the caller's.
/// Threads: any, also in callbacks; waits until the table of shards was read once.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_where(
    shards: tenure_shards,
    shard: u32,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(shards.id, err, |s: ShardsObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        let location = s.0.location(shard)?;
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(location.address.as_bytes()) }
    })
}

/// Gets the members that have to confirm a write to a group that this node leads. Ask for them once
/// the write has a position in the log, and again until all of them have confirmed it: a member
/// that does not answer is excluded.
///
/// Parameters: shards; group - its name; buf, len - where the names go, joined by newlines;
/// out_needed - the size needed, with the NUL, at most 1040; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written; #TENURE_UNAVAILABLE
/// while too few members are in sync, or if this node is no member of the group: nothing may be
/// acknowledged; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the caller's.
/// Threads: any, also in callbacks; never waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_acks(
    shards: tenure_shards,
    group: tenure_bytes,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_on(shards.id, err, |s: &ShardsObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        // SAFETY: the header asks for readable bytes.
        let acks = s.0.acks(unsafe { name(group, "group")? })?;
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(acks.join("\n").as_bytes()) }
    })
}

/// Checks that data of a move may be written here, at its target. Call it for each batch, under a
/// lock that covers the write of the batch too, and the host's `drop_shards`.
///
/// Parameters: shards; id, epoch - the number of the move and the office of the source's leader, as
/// the batch has them from the #tenure_shard_copy; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_FENCED from a former leader, and for a move that has ended or has
/// been decided: the batch is refused for good; #TENURE_TIMEOUT if this node has not seen the order
/// yet: try again; #TENURE_UNAVAILABLE; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE;
/// #TENURE_FORKED.
/// Memory: nothing is kept.
/// Threads: any, also in callbacks; waits until the table of shards was read once.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_may_copy(
    shards: tenure_shards,
    id: u64,
    epoch: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(shards.id, err, |s: ShardsObject| s.0.may_copy(id, epoch))
}
