//! The operations of `tenure server`.

use std::ffi::c_char;
use std::time::Duration;

use crate::args::text;
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::groups::NAME_MAX;
use crate::guard::guard_blocking;
use crate::node::{NodeObject, tenure_node};
use crate::owned::{TextOut, json};
use crate::schedule::strings_from_c;

/// Starts moving all primary roles off a server, which keeps its replicas. See
/// tenure_servers_wait().
///
/// @param node Node handle.
/// @param server Node ID of the server.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_REFUSED if the server has been decommissioned. Otherwise #TENURE_OK or a
///   common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_servers_evacuate(
    node: tenure_node,
    server: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        // SAFETY: guaranteed by the caller.
        let server = unsafe { text(server, "server", NAME_MAX)? };
        n.node.servers().evacuate(server)
    })
}

/// Returns an evacuated or decommissioned server to service.
///
/// @param node Node handle.
/// @param server Node ID of the server.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_servers_restore(
    node: tenure_node,
    server: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        // SAFETY: guaranteed by the caller.
        let server = unsafe { text(server, "server", NAME_MAX)? };
        n.node.servers().restore(server)
    })
}

/// Starts moving all replicas off servers, so that they can be shut down permanently. See
/// tenure_servers_wait().
///
/// @param node Node handle.
/// @param servers Node IDs of the servers.
/// @param server_count Number of servers.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNSAFE if too few servers would remain, or if others are being
///   decommissioned. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_servers_decommission(
    node: tenure_node,
    servers: *const tenure_bytes,
    server_count: usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        // SAFETY: guaranteed by the caller.
        let servers = unsafe { strings_from_c(servers, server_count, "servers")? };
        n.node.servers().decommission(servers)
    })
}

/// Waits until a server's evacuation or decommission is complete.
///
/// @param node Node handle.
/// @param server Node ID of the server.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_TIMEOUT, with the remaining groups in the message. Otherwise #TENURE_OK or a
///   common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_servers_wait(
    node: tenure_node,
    server: tenure_bytes,
    timeout_ms: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        // SAFETY: guaranteed by the caller.
        let server = unsafe { text(server, "server", NAME_MAX)? };
        n.node.servers().wait(server, Duration::from_millis(timeout_ms))
    })
}

/// Reports the registered servers as a JSON array, sorted by name.
///
/// @param node Node handle.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_servers_list(
    node: tenure_node,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let out = TextOut::new(out_text, out_len)?;
        let report = json(&n.node.servers().list()?)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&report) }
    })
}
