//! Cluster administration: members, ACL, switchover and probes.
//!
//! Unless noted otherwise, functions that administer a cluster return #TENURE_ERR_MISUSE on a node
//! that is neither a member nor a client.
//!
//! @warning Experimental: this API may change in any release.

use std::ffi::c_char;
use std::time::Duration;

use tenure::base::Error;
use tenure::base::ids::NODE_ID_MAX;
use tenure::node::{ACL_MAX, MemberHealth};

use crate::args::text;
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::guard::{guard_blocking, guard_clone};
use crate::log::check_may_block;
use crate::node::{NodeObject, tenure_node};
use crate::owned::{OwnedOut, TextOut, json};

const SETTING_MAX: usize = 64;

/// Flag of tenure_node_remove_member(): remove the member even if that endangers the quorum.
pub const TENURE_REMOVE_FORCE: u32 = 1;

/// How well a member keeps up with the Raft log.
#[repr(i32)]
pub enum tenure_member_health {
    /// The health is unknown, because only the leader tracks it.
    Unknown = 0,
    /// The member persists new log entries promptly.
    Healthy = 1,
    /// The member responds, but does not persist new log entries promptly, or its requests do not
    /// commit.
    Lagging = 2,
    /// The member does not respond.
    Unreachable = 3,
}

fn health_to_c(health: MemberHealth) -> tenure_member_health {
    match health {
        MemberHealth::Unknown => tenure_member_health::Unknown,
        MemberHealth::Healthy => tenure_member_health::Healthy,
        MemberHealth::Lagging => tenure_member_health::Lagging,
        MemberHealth::Unreachable => tenure_member_health::Unreachable,
    }
}

/// A cluster member.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_member {
    /// Node ID.
    pub name: tenure_bytes,
    /// Address, as `host:port`.
    pub address: tenure_bytes,
    /// Index after the member's last durable log entry; UINT64_MAX if unknown. Only the leader
    /// knows this index.
    pub log_end: u64,
    /// Whether the member votes.
    pub voter: bool,
    /// Whether the member is the Raft leader.
    pub leader: bool,
    /// A #tenure_member_health.
    pub health: i32,
}

/// Lists the members known to this node. The list is empty until the node has contacted the
/// cluster.
///
/// @param node Node handle.
/// @param out_members Receives the array, or NULL if it is empty. Free it with tenure_free().
/// @param out_count Receives the number of elements.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_members(
    node: tenure_node,
    out_members: *mut *mut *const tenure_member,
    out_count: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let out = OwnedOut::list(out_members, "out_members", out_count)?;
        let members = n.node.members()?;
        // SAFETY: guaranteed by the caller.
        unsafe {
            out.put_structs(members, |arena, member| tenure_member {
                name: arena.bytes(member.name),
                address: arena.bytes(member.address),
                log_end: member.log_end.unwrap_or(u64::MAX),
                voter: member.voter,
                leader: member.leader,
                health: health_to_c(member.health) as i32,
            })
        }
    })
}

/// Transfers Raft leadership and waits for the transfer.
///
/// @param node Node handle.
/// @param to Node ID of a voter, or empty for the voter with the longest log.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND if there is no such member; #TENURE_ERR_INVALID_ARGUMENT if it is
///   not a voter; #TENURE_ERR_MISUSE if there is no other voter. Otherwise #TENURE_OK or a common
///   error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_transfer_leader(
    node: tenure_node,
    to: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        // SAFETY: guaranteed by the caller.
        let to = unsafe { text(to, "to", NODE_ID_MAX)? };
        n.node.transfer_leader(Some(to).filter(|name| !name.is_empty()))
    })
}

/// Raises a limit of the ledger, on all members. Also works on a durable node. Safe to retry.
///
/// @param node Node handle.
/// @param setting `max_locks`, `max_sessions` or `max_waiters_per_key`.
/// @param value The new limit, within the range of that setting.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_INVALID_ARGUMENT if `value` is below the current limit. Otherwise #TENURE_OK
///   or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_raise_limit(
    node: tenure_node,
    setting: tenure_bytes,
    value: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        // SAFETY: guaranteed by the caller.
        n.node.raise_limit(unsafe { text(setting, "setting", SETTING_MAX)? }, value)
    })
}

/// Removes a member permanently. Its data directory is rejected from then on, but a node with an
/// empty directory may reuse its name. Safe to retry.
///
/// @param node Node handle.
/// @param name Node ID of the member.
/// @param flags 0 or TENURE_REMOVE_FORCE.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND if there is no such member; #TENURE_ERR_MISUSE if the
///   member is the last voter; #TENURE_ERR_UNSAFE if the member is a healthy voter, another voter
///   is unhealthy, and TENURE_REMOVE_FORCE is not set. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_remove_member(
    node: tenure_node,
    name: tenure_bytes,
    flags: u32,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        // SAFETY: guaranteed by the caller.
        let name = unsafe { text(name, "name", NODE_ID_MAX)? };
        if flags & !TENURE_REMOVE_FORCE != 0 {
            return Err(Error::invalid("flags", format_args!("{flags:#x} has unknown bits")));
        }
        n.node.remove_member(name, flags & TENURE_REMOVE_FORCE != 0)
    })
}

/// Creates a single-use token for a new node's `join_token` setting. The cluster stores only the
/// token's digest.
///
/// @param node Node handle.
/// @param node_id ID of the node that may join.
/// @param ttl_ms Lifetime of the token on the ledger clock, 1000 to 604800000 ms (7 days).
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_LIMIT if too many tokens are valid. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_join_token_create(
    node: tenure_node,
    node_id: tenure_bytes,
    ttl_ms: u64,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        let name = unsafe { text(node_id, "node_id", NODE_ID_MAX)? };
        let token = n.node.join_token_create(name, Duration::from_millis(ttl_ms))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(token.as_bytes()) }
    })
}

/// Returns the cluster's ACL, at most 65536 bytes. If the ACL is empty, each member's `acl_file`
/// applies.
///
/// @param node Node handle.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_FORBIDDEN if this node is a client that may neither read all keys nor
///   administer the cluster. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_acl(
    node: tenure_node,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = TextOut::new(out_text, out_len)?;
        check_may_block()?;
        let acl = n.node.acl()?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(acl.as_bytes()) }
    })
}

/// Replaces the ACL on all members. docs/operations/security.md describes permissions and quotas.
/// Safe to retry.
///
/// @param node Node handle.
/// @param acl The whole document, at most 65536 bytes. If it is empty, each member falls back to
///   its `acl_file` setting.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_INVALID_ARGUMENT for an invalid line, or if a client would remove its own
///   `admin` permission; #TENURE_ERR_FORBIDDEN without that permission. Otherwise #TENURE_OK or a
///   common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_set_acl(
    node: tenure_node,
    acl: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        // SAFETY: guaranteed by the caller.
        n.node.set_acl(unsafe { text(acl, "acl", ACL_MAX)? })
    })
}

/// Reports each client's sessions and locks (grants and waits) as a JSON array, sorted by name.
/// Members' sessions are listed under the members' names.
///
/// @param node Node handle.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return See tenure_node_acl().
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_client_usage(
    node: tenure_node,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = TextOut::new(out_text, out_len)?;
        check_may_block()?;
        let usage = json(&n.node.client_usage()?)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&usage) }
    })
}

/// Reports the gate leases, with their holders and queued candidates, as a JSON array sorted by
/// name. Also works on a standalone node.
///
/// @param node Node handle.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_gate_leases(
    node: tenure_node,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = TextOut::new(out_text, out_len)?;
        check_may_block()?;
        let leases = json(&n.node.gate_leases()?)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&leases) }
    })
}
