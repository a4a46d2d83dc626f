//! Callbacks on the host's event loop, with the setting `delivery = fd`.
//!
//! @warning Experimental: this API may change in any release.

use std::ffi::c_int;

use crate::args::OutParameter;
use crate::error::ErrorOut;
use crate::guard::{guard_clone, guard_on};
use crate::log::check_may_block;
use crate::node::{NodeObject, tenure_node};

/// Returns a descriptor that is readable while callbacks are pending, for use in an event loop.
///
/// @param node Node handle.
/// @param out_fd Receives the descriptor. Poll it, but do not read or close it. It is closed after
///   tenure_node_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE unless the node was opened with `delivery = fd`. Otherwise #TENURE_OK
///   or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_event_fd(
    node: tenure_node,
    out_fd: *mut c_int,
    err: ErrorOut,
) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        let out = OutParameter::required(out_fd, "out_fd")?;
        let fd = n.node.event_fd()?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(fd) };
        Ok(())
    })
}

/// Runs pending callbacks on the calling thread, without waiting for more.
///
/// @param node Node handle.
/// @param max Maximum number of callbacks to run.
/// @param out_done Receives the number of callbacks run. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE unless the node was opened with `delivery = fd`. Otherwise #TENURE_OK
///   or a common error.
/// @note Thread-safe: concurrent calls run callbacks concurrently. Returns
///   #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_dispatch(
    node: tenure_node,
    max: usize,
    out_done: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::optional(out_done, "out_done")?;
        check_may_block()?;
        let done = n.node.dispatch(max)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(done) };
        Ok(())
    })
}
