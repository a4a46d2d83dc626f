//! The HTTP operations endpoint, for hosts that run their own HTTP server.

use std::ffi::c_char;

use tenure::http::{self, OpsRequest};

use crate::args::text;
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::guard::guard_clone;
use crate::log::check_may_block;
use crate::node::{NodeObject, tenure_node};
use crate::owned::TextOut;

const HEAD_MAX: usize = 1 << 16;

/// Handles an HTTP health probe or operator request in the same way as the built-in listener (the
/// setting `ops_listen`). Works on any node. See docs/operations/monitoring.md. The host is
/// responsible for access control. In addition, a drain request must always carry a token. The
/// setting `ops_token_file` names the file that contains this token.
///
/// @param node Node handle.
/// @param method `GET`, `HEAD`, `POST` or `DELETE`.
/// @param target Path and query, such as `/health/ready`.
/// @param headers Request headers as `Name: value` lines. May be empty.
/// @param out_text Receives the complete HTTP/1.1 response. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK for any HTTP status, or a common error.
/// @note Thread-safe. Only `POST /health/drain` blocks. Returns #TENURE_ERR_WOULD_DEADLOCK in a
///   callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_ops(
    node: tenure_node,
    method: tenure_bytes,
    target: tenure_bytes,
    headers: tenure_bytes,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = TextOut::new(out_text, out_len)?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let (method, target, headers) = unsafe {
            (
                text(method, "method", HEAD_MAX)?,
                text(target, "target", HEAD_MAX)?,
                text(headers, "headers", HEAD_MAX)?,
            )
        };
        let response =
            http::handle(&n.node, &OpsRequest::from_header_lines(method, target, headers));
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(response.to_http().as_bytes()) }
    })
}
