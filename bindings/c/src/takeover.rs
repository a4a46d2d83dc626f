//! Session takeover: a restarted process replaces the session of its predecessor.
//!
//! @warning Experimental: this API may change in any release.

use std::time::Duration;

use tenure::base::Error;
use tenure::base::ids::NODE_ID_MAX;

use crate::args::{OutParameter, bytes, text};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::guard::{guard_clone, guard_on};
use crate::log::check_may_block;
use crate::node::{NodeObject, tenure_node};
use crate::owned::OwnedOut;
use crate::session::{SessionObject, tenure_session};
use crate::table;

/// Size of a session secret in bytes.
pub const TENURE_SECRET_SIZE: usize = 16;

/// A lock held by a session.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_grant {
    /// Lock key.
    pub key: tenure_bytes,
    /// Fencing token.
    pub token: u64,
}

/// Returns the session secret: a value that proves ownership of the session, and with which a later
/// process can call tenure_node_take_over(). Store the secret where only that process can read it.
/// The secret changes if the session is lost and then reopened.
///
/// @param session Session handle.
/// @param out_secret Receives TENURE_SECRET_SIZE bytes.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
///   a callback only on an in-memory node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_secret(
    session: tenure_session,
    out_secret: *mut u8,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let out =
            OutParameter::required(out_secret.cast::<[u8; TENURE_SECRET_SIZE]>(), "out_secret")?;
        let secret = s.session.secret()?.to_le_bytes();
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(secret) };
        Ok(())
    })
}

/// Opens a session that replaces an old session. The old session's process may have exited or
/// stalled. The old session is closed, and its requests are rejected from then on.
///
/// @param node Node handle.
/// @param name Holder name, as for tenure_session_open().
/// @param ttl_ms TTL in ms, 100 to 172800000.
/// @param secret The old session's secret.
/// @param keep If true, the new session inherits the locks, each under a higher fencing token; see
///   tenure_session_inherited(). Otherwise the locks are lost, and become free after their lock
///   delays.
/// @param out_session Receives the handle. Free it with tenure_session_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_EXPIRED if the old session no longer exists; #TENURE_ERR_LIMIT if the old
///   session holds more than 2048 locks. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_take_over(
    node: tenure_node,
    name: tenure_bytes,
    ttl_ms: u64,
    secret: tenure_bytes,
    keep: bool,
    out_session: *mut tenure_session,
    err: ErrorOut,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_session, "out_session")?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let (name, secret) = unsafe {
            (text(name, "name", NODE_ID_MAX)?, bytes(secret, "secret", TENURE_SECRET_SIZE)?)
        };
        let invalid = |_| {
            Error::invalid(
                "secret",
                format_args!("expected {TENURE_SECRET_SIZE} bytes, got {}", secret.len()),
            )
        };
        let secret = u128::from_le_bytes(secret.try_into().map_err(invalid)?);
        let session = n.node.take_over(name, Duration::from_millis(ttl_ms), secret, keep)?;
        let object = SessionObject { session, is_default: false };
        let id = table::insert(object.clone()).inspect_err(|_| object.session.close_later())?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(tenure_session { id }) };
        Ok(())
    })
}

/// Returns the locks inherited by tenure_node_take_over(), sorted by token. Only the first call
/// returns them; later calls return an empty array. The caller must release these locks like any
/// other lock. A durable node or a cluster stops renewing the locks that have not been collected or
/// acquired within one minute.
///
/// @param session Session handle.
/// @param out_grants Receives the array, or NULL if it is empty. Free it with tenure_free().
/// @param out_count Receives the number of elements.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
///   a callback only on an in-memory node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_inherited(
    session: tenure_session,
    out_grants: *mut *mut *const tenure_grant,
    out_count: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let out = OwnedOut::list(out_grants, "out_grants", out_count)?;
        let grants = s.session.inherited()?;
        // SAFETY: guaranteed by the caller.
        unsafe {
            out.put_structs(grants, |arena, (key, token)| tenure_grant {
                key: arena.bytes(key.as_bytes()),
                token: token.0,
            })
        }
    })
}
