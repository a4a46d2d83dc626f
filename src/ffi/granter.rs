//! Granters: nodes that give offices to other nodes.

use std::ffi::c_char;
use std::time::Duration;

use super::args::{OutParameter, TextOut, text, timeout};
use super::guard::{guard_blocking, guard_clone, guard_on, guard_or};
use super::log;
use super::node::{NodeObject, json};
use super::session::key;
use super::table::{self, HandleObject};
use super::types::{
    TENURE_HEARTBEAT_NONCE, tenure_bytes, tenure_error, tenure_granter, tenure_heartbeat,
    tenure_node,
};
use crate::base::Result;
use crate::node::Granter;

/// Longest name of a holder that is read, in bytes.
const NAME_MAX: usize = 256;
/// Most promises in one listing.
const LISTING_MAX: usize = 1 << 16;

#[derive(Clone)]
struct GranterObject(Granter);

impl HandleObject for GranterObject {
    const TYPE: u8 = 22;
    const NAME: &'static str = "granter";
    fn poison(&self, why: &str) {
        self.0.poison_node(why);
    }
}

/// Makes this node the granter of offices. Waits for the granter's lock and holds it, renewed by
/// the library, until tenure_granter_resign(). A granter that has lost its lock can grant no
/// more: its calls return #TENURE_FENCED. Its promises still bind the next granter.
///
/// Parameters: node; lock - the granter's lock, 1 to 1024 bytes; ttl_ms - the lock's, 100 to
/// 86400000; timeout_ms - how long to wait for the lock, 0 for not at all, or TENURE_FOREVER;
/// out_granter - where the handle goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_BUSY for a timeout of 0; #TENURE_TIMEOUT;
/// #TENURE_INVALID_ARGUMENT; #TENURE_UNAVAILABLE; #TENURE_LIMIT; #TENURE_CLOSED;
/// #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: end it with tenure_granter_resign(), free the handle with tenure_granter_free().
/// Threads: any; waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_granter_open(
    node: tenure_node,
    lock: tenure_bytes,
    ttl_ms: u64,
    timeout_ms: u64,
    out_granter: *mut tenure_granter,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_granter, "out_granter")?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let lock = unsafe { key(lock)? };
        let object = GranterObject(n.node.granter(
            lock,
            Duration::from_millis(ttl_ms),
            timeout(timeout_ms),
        )?);
        let id = table::insert(object.clone()).inspect_err(|_| object.0.resign_later())?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(tenure_granter { id }) };
        Ok(())
    })
}

/// Gets the granter's term, which is the fencing token of its lock. A later granter has a higher
/// term.
///
/// Parameters: granter; out_term - where it goes; out_in_office - true while the granter holds
/// its lock, by its own clock; may be NULL; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_granter_term(
    granter: tenure_granter,
    out_term: *mut u64,
    out_in_office: *mut bool,
    err: *mut tenure_error,
) -> i32 {
    guard_on(granter.id, err, |g: &GranterObject| {
        let term = OutParameter::required(out_term, "out_term")?;
        let in_office = OutParameter::optional(out_in_office, "out_in_office")?;
        // SAFETY: the header asks for writable places, or NULL for the second.
        unsafe {
            term.set(g.0.term().0);
            in_office.set(g.0.in_office());
        }
        Ok(())
    })
}

/// Gives an office to a holder, under a new epoch. The holder learns this from its first
/// heartbeat, which tenure_granter_heartbeat() makes; until then nothing is promised to it.
///
/// Parameters: granter; office - its name, 1 to 1024 bytes; holder - a node's name, 1 to 64
/// printable ASCII characters; epoch - the new one, above the last; 0 for the last plus 1;
/// out_epoch - where it goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_TOO_EARLY while the former holder may still act:
/// err->retry_after_ms is the longest time that this can take, err->token the former holder's
/// epoch; #TENURE_FENCED when the granter has lost its lock; #TENURE_INVALID_ARGUMENT;
/// #TENURE_LIMIT; #TENURE_UNAVAILABLE; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK
/// in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_granter_promote(
    granter: tenure_granter,
    office: tenure_bytes,
    holder: tenure_bytes,
    epoch: u64,
    out_epoch: *mut u64,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(granter.id, err, |g: GranterObject| {
        let out = OutParameter::required(out_epoch, "out_epoch")?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let (office, holder) = unsafe { (key(office)?, text(holder, "holder", NAME_MAX)?) };
        let given = g.0.promote(office, holder, (epoch != 0).then_some(epoch))?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(given) };
        Ok(())
    })
}

/// Records the promise that the office's holder may act for another ttl, and makes the heartbeat
/// to send to that holder.
///
/// Parameters: granter; office; ttl_ms - 100 to 86400000, counted by the holder from its nonce;
/// nonce - the holder's, from tenure_gate_next_nonce() or its last reply; NULL for none, which
/// the setting `granter_trust_receipt` must allow; out_heartbeat - what to send; buf, len -
/// where the holder's name goes; out_needed - the size needed, with the NUL, at most 65; err -
/// may be NULL.
/// Returns: #TENURE_OK; #TENURE_NOT_HOLDER when the office was never given, or its holder has
/// stepped down; #TENURE_BUFFER_TOO_SMALL: the promise is recorded, only *out_needed is written;
/// otherwise as tenure_granter_promote().
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_granter_heartbeat(
    granter: tenure_granter,
    office: tenure_bytes,
    ttl_ms: u64,
    nonce: *const u64,
    out_heartbeat: *mut tenure_heartbeat,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(granter.id, err, |g: GranterObject| {
        let out = OutParameter::required(out_heartbeat, "out_heartbeat")?;
        let holder = TextOut::new(buf, len, out_needed)?;
        // SAFETY: the header asks for a number or NULL.
        let nonce = unsafe { OutParameter::optional(nonce.cast_mut(), "nonce")?.get() };
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let order = g.0.heartbeat(unsafe { key(office)? }, Duration::from_millis(ttl_ms), nonce)?;
        // SAFETY: the header asks for writable places.
        unsafe {
            holder.put(order.holder.as_bytes())?;
            out.set(tenure_heartbeat {
                struct_size: size_of::<tenure_heartbeat>() as u32,
                flags: if nonce.is_some() { TENURE_HEARTBEAT_NONCE } else { 0 },
                epoch: order.epoch,
                ttl_ms,
                nonce: nonce.unwrap_or(0),
                reserved: [0; 4],
            });
        }
        Ok(())
    })
}

/// Records that the holder has stepped down in this epoch, as after tenure_gate_drain(). The
/// office can then be given to another node at once.
///
/// Parameters: granter; office; epoch - the one that has ended; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_NOT_HOLDER when the office is in another epoch, which is
/// err->token; otherwise as tenure_granter_promote().
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_granter_acknowledge(
    granter: tenure_granter,
    office: tenure_bytes,
    epoch: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(granter.id, err, |g: GranterObject| {
        // SAFETY: the header asks for readable bytes.
        g.0.acknowledge(unsafe { key(office)? }, epoch)
    })
}

/// Releases the granter's lock, so that another node can take it at once. Promises stay binding.
///
/// Parameters: granter; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_NOT_HOLDER when it was lost before; #TENURE_UNAVAILABLE;
/// #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE;
/// #TENURE_FORKED.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_granter_resign(
    granter: tenure_granter,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(granter.id, err, |g: GranterObject| g.0.resign())
}

/// Frees the handle. If the granter still holds its lock, the lock is released without waiting.
///
/// Parameters: granter - may be 0 or already freed. Other threads may be inside calls on it.
/// Returns: nothing.
/// Threads: any, also in callbacks; never waits. In a forked child it does nothing.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_granter_free(granter: tenure_granter) {
    guard_or((), || {
        if let Ok(object) = table::pin::<GranterObject>(granter.id).map(|g| g.clone()) {
            object.0.resign_later();
        }
        table::remove::<GranterObject>(granter.id);
    });
}

/// Lists what granters have promised, as JSON: `[{"office", "epoch", "holder", "remaining_ms",
/// "settled", "term"}, ...]`, sorted by office. The text may grow between two calls: repeat the
/// call until it fits.
///
/// Parameters: node; prefix - the beginning of the offices' names, may be empty; limit - at most
/// this many; buf, len - the buffer; out_needed - the size needed, with the NUL; err - may be
/// NULL.
/// Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
/// #TENURE_INVALID_ARGUMENT; #TENURE_UNAVAILABLE; #TENURE_CLOSED; #TENURE_POISONED;
/// #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the caller's.
/// Threads: any; waits for the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_promises(
    node: tenure_node,
    prefix: tenure_bytes,
    limit: usize,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let prefix = unsafe { super::args::bytes(prefix, "prefix", crate::base::key::KEY_MAX)? };
        let listed: Result<Vec<u8>> =
            n.node.promises(prefix, limit.min(LISTING_MAX)).and_then(|p| json(&p));
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(&listed?) }
    })
}
