//! Jobs whose ticks are started once in the whole cluster.

use std::ffi::c_char;

use super::args::{OutParameter, TextOut, bytes};
use super::guard::guard_clone;
use super::log;
use super::node::{NodeObject, json};
use super::session::key;
use super::types::{tenure_bytes, tenure_error, tenure_node};
use crate::base::key::KEY_MAX;

/// Most jobs in one listing.
const LISTING_MAX: usize = 1 << 16;

/// Claims a tick of a job: of all callers in the cluster one gets it, and starts the job. The tick
/// is given to nobody else, even if that caller ends before it has started the job.
///
/// Parameters: node; job - its name, 1 to 1024 bytes, independent of locks; tick_ms - the instant
/// at which the job is due by its timetable, ms since 1970 in UTC: the same one for all callers,
/// whatever their clocks show; out_token - where the fencing token goes, which is larger than those
/// of all earlier ticks; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_BUSY when this tick or a later one was claimed before, and remains
/// so, err->token is that of the last claim; #TENURE_INVALID_ARGUMENT, also for a tick more than a
/// day ahead of this node's clock; #TENURE_UNAVAILABLE, after which the same call, repeated on this
/// node, gets the tick that it may have claimed; #TENURE_LIMIT; #TENURE_UNSUPPORTED over a lock
/// service of the host's; #TENURE_FORBIDDEN; #TENURE_IO; #TENURE_CLOSED; #TENURE_POISONED;
/// #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_once(
    node: tenure_node,
    job: tenure_bytes,
    tick_ms: i64,
    out_token: *mut u64,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_token, "out_token")?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let token = n.node.once(unsafe { key(job)? }, tick_ms)?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(token.0) };
        Ok(())
    })
}

/// Lists the last claimed ticks of jobs, as JSON: `[{"job", "tick_ms", "token", "node", "age_ms"},
/// ...]`, sorted by job. The text may grow between two calls: repeat the call until it fits.
///
/// Parameters: node; prefix - the beginning of the jobs' names, may be empty; limit - at most this
/// many; buf, len - the buffer; out_needed - the size needed, with the NUL; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
/// #TENURE_INVALID_ARGUMENT; #TENURE_UNAVAILABLE; #TENURE_MISUSE; #TENURE_CLOSED;
/// #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the caller's.
/// Threads: any; waits for the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_job_ticks(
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
        let prefix = unsafe { bytes(prefix, "prefix", KEY_MAX)? };
        let listed = json(&n.node.job_ticks(prefix, limit.min(LISTING_MAX))?)?;
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(&listed) }
    })
}
