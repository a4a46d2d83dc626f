//! Sessions: the identities that hold locks.

use std::time::Duration;

use tenure::base::ids::NODE_ID_MAX;
use tenure::base::key::KEY_MAX;
use tenure::base::{Error, Result, Status};
use tenure::node::Session;

use crate::args::{OutParameter, bytes, text};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::guard::{guard_blocking, guard_clone, guard_on, guard_or};
use crate::log::check_may_block;
use crate::node::{NodeObject, tenure_node};
use crate::table;
use crate::table::HandleObject;

impl HandleObject for SessionObject {
    const TYPE: u8 = 3;
    const NAME: &'static str = "session";
    fn poison(&self, reason: &str) {
        self.session.poison_node(reason);
    }
}

#[derive(Clone)]
pub(crate) struct SessionObject {
    pub(crate) session: Session,
    /// The default session's handle is freed with the node's handle.
    pub(crate) is_default: bool,
}

/// A session. A session that is not renewed within its TTL loses all its locks.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_session {
    /// Opaque.
    pub id: u64,
}

/// Returns the node's default session, which is named after the node.
///
/// @param node Node handle.
/// @param out_session Receives the session handle, which is the same on every call. The session
///   handle is freed with the node's handle; tenure_session_free() does not free it.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_session(
    node: tenure_node,
    out_session: *mut tenure_session,
    err: ErrorOut,
) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        let out = OutParameter::required(out_session, "out_session")?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(tenure_session { id: n.default_session() }) };
        Ok(())
    })
}

/// Opens an additional session, which the library renews. If the cluster does not respond, the call
/// succeeds after the request timeout, and the session opens when the cluster is back.
///
/// @param node Node handle.
/// @param name Holder name that other nodes see: 1 to 64 printable ASCII characters.
/// @param ttl_ms TTL in ms, 100 to 172800000.
/// @param out_session Receives the handle. Free it with tenure_session_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_open(
    node: tenure_node,
    name: tenure_bytes,
    ttl_ms: u64,
    out_session: *mut tenure_session,
    err: ErrorOut,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_session, "out_session")?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let name = unsafe { text(name, "name", NODE_ID_MAX)? };
        let session = n.node.open_session(name, Duration::from_millis(ttl_ms))?;
        let object = SessionObject { session, is_default: false };
        let id = table::insert(object.clone()).inspect_err(|_| object.session.close_later())?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(tenure_session { id }) };
        Ok(())
    })
}

/// Closes a session: its pending calls fail with #TENURE_ERR_CLOSED. Locks that are still held are
/// reported as lost and left to expire, because another thread may be using them. If their work has
/// ended, call tenure_session_release_all() first. Idempotent.
///
/// @param session Session handle.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE for the default session. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_close(session: tenure_session, err: ErrorOut) -> i32 {
    guard_blocking(session.id, err, |s: SessionObject| {
        if s.is_default {
            return Err(Error::new(
                Status::Misuse,
                "cannot close the default session; close its node",
            ));
        }
        s.session.close()
    })
}

/// Frees the handle. An open session is closed in the background.
///
/// @param session Handle to free. May be zero or already freed.
/// @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
///   nothing in a forked child.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_session_free(session: tenure_session) {
    guard_or((), || {
        let Ok(object) = table::pin::<SessionObject>(session.id).map(|s| s.clone()) else {
            table::remove::<SessionObject>(session.id);
            return;
        };
        if !object.is_default && table::remove::<SessionObject>(session.id) {
            object.session.close_later();
        }
    });
}

/// Borrows a lock key. This function rejects an oversized key before reading it. An empty key is
/// rejected later, by the Rust API.
///
/// # Safety
/// As [`bytes`].
#[inline]
pub(crate) unsafe fn key_from_c<'a>(input: tenure_bytes) -> Result<&'a [u8]> {
    // SAFETY: guaranteed by the caller.
    unsafe { bytes(input, "key", KEY_MAX) }
}
