//! Elections, and jobs that run once per cluster.

use std::ffi::c_char;
use std::time::Duration;

use tenure::base::Token;
use tenure::base::key::KEY_MAX;
use tenure::node::{LockOptions, METADATA_MAX};

use crate::args::{OutParameter, bytes, check_limit, timeout};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::guard::{guard_clone, guard_on};
use crate::holders::{holder_to_c, tenure_holder};
use crate::log::check_may_block;
use crate::node::{NodeObject, tenure_node};
use crate::owned::{OwnedOut, TextOut, json};
use crate::session::{SessionObject, key_from_c, tenure_session};

/// Maximum number of jobs in one list.
pub(crate) const LISTED_JOBS_MAX: usize = 1 << 16;

/// Campaigns in an election, waiting in FIFO order. An election is the lock of the same name: its
/// holder is the leader, and the holder's metadata is the value that the leader proclaims
/// (publishes), such as its address. Use tenure_node_watch() to observe the election and
/// tenure_session_contenders() to list the candidates.
///
/// @param session Session handle.
/// @param name Election name, 1 to 1024 bytes.
/// @param value Value to proclaim, at most 1024 bytes.
/// @param ttl_ms TTL in ms, 100 to 172800000.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param out_token Receives the leader's token, which is higher than those of all earlier leaders.
/// @param err Receives error details. May be NULL.
/// @return See tenure_session_acquire().
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_election_campaign(
    session: tenure_session,
    name: tenure_bytes,
    value: tenure_bytes,
    ttl_ms: u64,
    timeout_ms: u64,
    out_token: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_clone(session.id, err, |s: SessionObject| {
        let out = OutParameter::required(out_token, "out_token")?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let (name, value) = unsafe { (key_from_c(name)?, bytes(value, "value", METADATA_MAX)?) };
        let options = LockOptions {
            ttl: Duration::from_millis(ttl_ms),
            metadata: value.to_vec(),
            ..LockOptions::default()
        };
        let token = s.session.acquire_token(name, &options, timeout(timeout_ms))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(token.0) };
        Ok(())
    })
}

/// Replaces the leader's value. Watches see the values in order.
///
/// @param session Session handle.
/// @param name Election name.
/// @param token Fencing token of the grant.
/// @param value New value, at most 1024 bytes.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_HOLDER if the session is no longer the leader, with the leader's token
///   or 0 in `err->token`. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
///   a callback only on an in-memory node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_election_proclaim(
    session: tenure_session,
    name: tenure_bytes,
    token: u64,
    value: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        // SAFETY: guaranteed by the caller.
        let (name, value) = unsafe { (key_from_c(name)?, bytes(value, "value", METADATA_MAX)?) };
        s.session.annotate(name, Token(token), value)
    })
}

/// Returns the leader of an election. Linearizable.
///
/// @param session Session handle.
/// @param name Election name.
/// @param out_leader Receives the leader, with its value in `metadata`, or NULL if there is none.
///   Free it with tenure_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
///   a callback only on an in-memory node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_election_leader(
    session: tenure_session,
    name: tenure_bytes,
    out_leader: *mut *mut tenure_holder,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let out = OwnedOut::object(out_leader, "out_leader")?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(s.session.holder(key_from_c(name)?)?, holder_to_c) }
    })
}

/// Resigns, so that the next candidate is elected immediately.
///
/// @param session Session handle.
/// @param name Election name.
/// @param token Fencing token of the grant.
/// @param err Receives error details. May be NULL.
/// @return See tenure_session_release().
/// @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
///   a callback only on an in-memory node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_election_resign(
    session: tenure_session,
    name: tenure_bytes,
    token: u64,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        // SAFETY: guaranteed by the caller.
        let name = unsafe { key_from_c(name)? };
        s.session.release(name, Token(token))
    })
}

/// Claims one tick (scheduled time) of a job. Exactly one caller in the cluster succeeds, and the
/// tick is never reassigned, even if that caller exits before it runs the job.
///
/// @param node Node handle.
/// @param job Job name, 1 to 1024 bytes. Jobs and locks have separate namespaces.
/// @param tick_ms Scheduled time of the tick in Unix ms. All callers must pass the same value,
///   whatever their clocks show. At most a day ahead of this node's clock. The tick and that
///   clock must not both be over five minutes ahead of the cluster's clock.
/// @param out_token Receives the fencing token.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_EXISTS if this tick or a later one is already claimed, with that claim's
///   token in `err->token`; #TENURE_ERR_UNAVAILABLE if the outcome is unknown; otherwise #TENURE_OK
///   or a common error. After an unknown outcome, retry on this node. The retry succeeds if the
///   first call claimed the tick.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_once(
    node: tenure_node,
    job: tenure_bytes,
    tick_ms: i64,
    out_token: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_token, "out_token")?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let token = n.node.once(unsafe { key_from_c(job)? }, tick_ms)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(token.0) };
        Ok(())
    })
}

/// Reports the last claimed tick of each job as a JSON array, sorted by job.
///
/// @param node Node handle.
/// @param prefix Prefix of the job names, at most 1024 bytes. Empty matches every job.
/// @param limit Maximum number of jobs, 1 to 65536.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_job_ticks(
    node: tenure_node,
    prefix: tenure_bytes,
    limit: usize,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = TextOut::new(out_text, out_len)?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let prefix = unsafe { bytes(prefix, "prefix", KEY_MAX)? };
        let listed =
            json(&n.node.job_ticks(prefix, check_limit("limit", limit, LISTED_JOBS_MAX)?)?)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&listed) }
    })
}
