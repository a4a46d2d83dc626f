//! Clusters: their members, their leader, join tokens, the rights of clients, and the offices of
//! gates.

use std::ffi::c_char;
use std::time::Duration;

use super::args::{OutParameter, TextOut, bytes, text};
use super::guard::{guard_blocking, guard_clone};
use super::log;
use super::node::{NodeObject, json};
use super::types::{tenure_bytes, tenure_error, tenure_node};
use crate::base::ids::NODE_ID_MAX;
use crate::base::key::KEY_MAX;
use crate::node::RIGHTS_MAX;

/// Characters of a join token.
const TOKEN_TEXT: usize = 64;

/// Lists the members of the cluster as JSON, as this node knows them: `[{"name", "address",
/// "voter", "leader", "log_end"}]`. The list is empty until the node has heard from the cluster.
/// `log_end` is the index after the last entry that the member has on disk; only the leader
/// knows it, elsewhere it is null.
///
/// Parameters: node; buf, len - the buffer; out_needed - the size needed, with the NUL; err -
/// may be NULL.
/// Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written; #TENURE_MISUSE
/// for a node that is no member of a cluster; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED;
/// #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the caller's.
/// Threads: any.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_members(
    node: tenure_node,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        let members = json(&n.node.members()?)?;
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(&members) }
    })
}

/// Transfers the leadership of the cluster to a member, and waits until the leader has handed it
/// over.
///
/// Parameters: node - any member; to - the member's node id, or empty for the voter with the
/// longest log; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT when there is no such voter;
/// #TENURE_UNAVAILABLE; #TENURE_MISUSE if there is no other voter, and for a node that is neither
/// member nor client of a cluster; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a
/// callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Threads: any; waits for the leader.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_transfer_leader(
    node: tenure_node,
    to: tenure_bytes,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        // SAFETY: the header asks for readable bytes.
        let to = unsafe { text(to, "to", NODE_ID_MAX)? };
        n.node.transfer_leader(Some(to).filter(|name| !name.is_empty()))
    })
}

/// Removes a member from the cluster for good. The member is told, and its data directory is
/// refused from then on. A node with an empty directory may use the name again.
///
/// Parameters: node - any member; name - the member's node id; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT when there is no such member;
/// #TENURE_UNAVAILABLE, the call can be repeated safely; #TENURE_MISUSE for the last voter, and
/// for a node that is no member of a cluster; #TENURE_CLOSED; #TENURE_POISONED;
/// #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Threads: any; waits for the leader.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_remove_member(
    node: tenure_node,
    name: tenure_bytes,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        // SAFETY: the header asks for readable bytes.
        let name = unsafe { text(name, "name", NODE_ID_MAX)? };
        n.node.remove_member(name)
    })
}

/// Makes a token with which one node can join the cluster, once. The node takes it as its
/// setting `join_token`. The cluster stores only a digest of the token.
///
/// Parameters: node - any member; node_id - the id of the node that may join; ttl_ms - how long
/// the token is valid by the cluster's clock, 1000 to 604800000; buf, len - the buffer, at least
/// 65 bytes: no token is made for a smaller one; out_needed - 65; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
/// #TENURE_INVALID_ARGUMENT; #TENURE_LIMIT when too many tokens are valid at once;
/// #TENURE_UNAVAILABLE; #TENURE_MISUSE for a node that is no member of a cluster;
/// #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE;
/// #TENURE_FORKED.
/// Memory: the caller's.
/// Threads: any; waits for the leader.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_join_token(
    node: tenure_node,
    node_id: tenure_bytes,
    ttl_ms: u64,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        // SAFETY: the header asks for readable bytes.
        let name = unsafe { text(node_id, "node_id", NODE_ID_MAX)? };
        if len <= TOKEN_TEXT {
            // SAFETY: the header asks for a writable buffer; this one is too small, so only the
            // size is written.
            return unsafe { out.put(&[b'0'; TOKEN_TEXT]) };
        }
        let token = n.node.join_token_create(name, Duration::from_millis(ttl_ms))?;
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(token.as_bytes()) }
    })
}

/// Gets the rights of the cluster's clients and their shares, as tenure_node_set_rights() has set
/// them. An empty text: none are set, so every client may do everything that the setting `rights`
/// of its member allows.
///
/// Parameters: node - any member or client; buf, len - the buffer; out_needed - the size needed,
/// with the NUL, at most 65537; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written; #TENURE_FORBIDDEN
/// for a client that may neither read all names nor operate; #TENURE_INVALID_ARGUMENT;
/// #TENURE_UNAVAILABLE;
/// #TENURE_MISUSE for a node that is neither member nor client of a cluster; #TENURE_CLOSED;
/// #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the caller's.
/// Threads: any; waits for the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_rights(
    node: tenure_node,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        log::check_may_wait()?;
        let rights = n.node.rights()?;
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(rights.as_bytes()) }
    })
}

/// Replaces the rights of the cluster's clients and their shares of its limits, for all members
/// at once. Each line is `CLIENT NAMES VERB...` or `CLIENT share PERCENT%`, see docs/security.md.
///
/// Parameters: node - any member or client; rights - the whole text, at most 65536 bytes; an
/// empty one removes all rights and shares; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT with the line at fault, or for a client that would
/// take the right to operate from itself; #TENURE_FORBIDDEN for a client that may not operate the cluster;
/// #TENURE_UNAVAILABLE, the call can be repeated safely; #TENURE_MISUSE for a node that is
/// neither member nor client of a cluster; #TENURE_CLOSED; #TENURE_POISONED;
/// #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Threads: any; waits for the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_set_rights(
    node: tenure_node,
    rights: tenure_bytes,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        // SAFETY: the header asks for readable bytes.
        n.node.set_rights(unsafe { text(rights, "rights", RIGHTS_MAX)? })
    })
}

/// Lists the use that each client makes of the cluster as JSON, ordered by name: `[{"name",
/// "sessions", "locks"}]`. `locks` counts grants and waits. Members' own sessions are listed under
/// the members' names.
///
/// Parameters: node - any member or client; buf, len - the buffer; out_needed - the size needed,
/// with the NUL; err - may be NULL.
/// Returns: as tenure_node_rights().
/// Memory: the caller's.
/// Threads: any; waits for the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_client_usage(
    node: tenure_node,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        log::check_may_wait()?;
        let usage = json(&n.node.client_usage()?)?;
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(&usage) }
    })
}

/// Lists the offices for which gates campaign as JSON, ordered by name: `[{"gate", "office",
/// "state", "holder", "epoch", "remaining_ms", "candidates"}]`. `state` is `held` or `free`,
/// `holder` is null for a free office, and `candidates` are the names of the nodes that wait, the
/// next one first.
///
/// Parameters: node; buf, len - the buffer; out_needed - the size needed, with the NUL; err - may
/// be NULL.
/// Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
/// #TENURE_INVALID_ARGUMENT; #TENURE_UNAVAILABLE; #TENURE_MISUSE over a lock service;
/// #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE;
/// #TENURE_FORKED.
/// Memory: the caller's.
/// Threads: any; waits for the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_gates(
    node: tenure_node,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        log::check_may_wait()?;
        let offices = json(&n.node.gate_offices()?)?;
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(&offices) }
    })
}

/// Orders the holder of a gate's office to hand it over, and waits until that is done. The holder
/// drains its gate first, so that nobody waits for the end of a lease.
///
/// Parameters: node - any node of the cluster; gate - name of the office, or of its gate; to - name
/// of the successor, which has to wait for the office, or empty for the next candidate;
/// timeout_ms - the holder's time for all of it, after which the order is void; out_epoch - the new
/// holder's epoch; out_refused_us - time for which the former holder refused writes until the
/// office had its new holder; both may be NULL; err - may be NULL.
/// Returns: #TENURE_OK, also if that node holds the office already; #TENURE_UNSAFE when nobody
/// waits for the office; #TENURE_INVALID_ARGUMENT when no gate holds it or the successor does not
/// wait for it; #TENURE_BUSY when another order for it is under way; #TENURE_CANCELLED when the
/// holder could not hand it over, the message says why; #TENURE_TIMEOUT when the holder has not
/// answered; #TENURE_FORBIDDEN for a client that may not operate the cluster; #TENURE_MISUSE for
/// the office of a group of shards, and over a lock service; #TENURE_UNAVAILABLE; #TENURE_CLOSED;
/// #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the holder.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_switchover(
    node: tenure_node,
    gate: tenure_bytes,
    to: tenure_bytes,
    timeout_ms: u64,
    out_epoch: *mut u64,
    out_refused_us: *mut u64,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let epoch = OutParameter::optional(out_epoch, "out_epoch")?;
        let refused_us = OutParameter::optional(out_refused_us, "out_refused_us")?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let (gate, to) = unsafe { (bytes(gate, "gate", KEY_MAX)?, text(to, "to", NODE_ID_MAX)?) };
        let to = Some(to).filter(|name| !name.is_empty());
        let done = n.node.switchover(gate, to, Duration::from_millis(timeout_ms))?;
        // SAFETY: the header asks for writable places, or NULL.
        unsafe {
            epoch.set(done.epoch);
            refused_us.set(u64::try_from(done.refused.as_micros()).unwrap_or(u64::MAX));
        }
        Ok(())
    })
}
