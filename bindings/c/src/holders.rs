//! Queries for the holders and waiters of locks.

use tenure::base::key::{KEY_MAX, Key};
use tenure::node::{Holder, LockMode, Waiter};

use crate::args::{OutParameter, bytes, check_limit, ms_up};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::guard::guard_on;
use crate::lock::tenure_lock_mode;
use crate::node::{NodeObject, tenure_node};
use crate::owned::{Arena, OwnedOut};
use crate::session::{SessionObject, key_from_c, tenure_session};

/// Maximum number of locks in one list.
pub(crate) const LISTED_LOCKS_MAX: usize = 1 << 20;

/// A holder of a lock, or a waiter in its queue.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_holder {
    /// Session name, which is the node ID for a default session.
    pub node: tenure_bytes,
    /// Metadata of the grant or request.
    pub metadata: tenure_bytes,
    /// Session ID.
    pub session: u64,
    /// Fencing token; 0 for a waiter.
    pub token: u64,
    /// Time until the grant expires on the ledger clock unless renewed; 0 for a waiter.
    pub remaining_ms: u64,
    /// Time spent holding or waiting.
    pub elapsed_ms: u64,
    /// A #tenure_lock_mode.
    pub mode: i32,
    /// Semaphore units; 1 in other modes.
    pub units: u32,
    /// Total units of the semaphore; 1 in other modes.
    pub limit: u32,
    /// Number of waiters for the lock; 0 if this struct describes a waiter.
    pub waiters: u32,
}

/// A held lock.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_lock_info {
    /// Lock key.
    pub key: tenure_bytes,
    /// The holders.
    pub holders: *const *const tenure_holder,
    /// Number of holders.
    pub holder_count: usize,
}

/// The holders and waiters of a lock.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_contenders {
    /// The holders, sorted by token.
    pub holders: *const *const tenure_holder,
    /// Number of holders.
    pub holder_count: usize,
    /// The waiters, in queue order.
    pub waiters: *const *const tenure_holder,
    /// Number of waiters.
    pub waiter_count: usize,
    /// Remaining lock delay in ms: the time for which the lock stays unavailable after its previous
    /// holder lost the lock.
    pub delay_ms: u64,
}

/// Returns the holder of a lock. If the lock has several holders, returns the holder with the
/// lowest token. Linearizable.
///
/// @param session Session handle.
/// @param key Lock key, 1 to 1024 bytes.
/// @param out_holder Receives the holder, or NULL if the lock is free. Free it with tenure_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
///   a callback only on an in-memory node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_holder(
    session: tenure_session,
    key: tenure_bytes,
    out_holder: *mut *mut tenure_holder,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let out = OwnedOut::object(out_holder, "out_holder")?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(s.session.holder(key_from_c(key)?)?, holder_to_c) }
    })
}

/// Returns the holder of a lock from this node's copy of the ledger, which may be stale. A client
/// has no copy, so it reads the copy of the member to which it is connected.
///
/// @param session Session handle.
/// @param key Lock key, 1 to 1024 bytes.
/// @param out_holder Receives the holder, or NULL if the lock is free. Free it with tenure_free().
/// @param out_applied Receives the applied log index of that copy; 0 for an in-memory node. May be
///   NULL.
/// @param out_age_ms Receives an upper bound on the staleness; 0 for a standalone node. May be
///   NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_holder_local(
    session: tenure_session,
    key: tenure_bytes,
    out_holder: *mut *mut tenure_holder,
    out_applied: *mut u64,
    out_age_ms: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let out = OwnedOut::object(out_holder, "out_holder")?;
        let applied = OutParameter::optional(out_applied, "out_applied")?;
        let age = OutParameter::optional(out_age_ms, "out_age_ms")?;
        // SAFETY: guaranteed by the caller.
        unsafe {
            let local = s.session.holder_local(key_from_c(key)?)?;
            out.put(local.holder, holder_to_c)?;
            applied.set(local.applied);
            age.set(ms_up(local.age));
        }
        Ok(())
    })
}

/// Returns the holders and waiters of a lock. Linearizable.
///
/// @param session Session handle.
/// @param key Lock key, 1 to 1024 bytes.
/// @param out_contenders Receives the result. Free it with tenure_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
///   a callback only on an in-memory node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_contenders(
    session: tenure_session,
    key: tenure_bytes,
    out_contenders: *mut *mut tenure_contenders,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let out = OwnedOut::object(out_contenders, "out_contenders")?;
        // SAFETY: guaranteed by the caller.
        unsafe {
            out.put([s.session.contenders(key_from_c(key)?)?], |arena, contenders| {
                let (holders, holder_count) = arena.list(contenders.holders, holder_to_c);
                let (waiters, waiter_count) = arena.list(contenders.waiters, waiter_to_c);
                tenure_contenders {
                    holders,
                    holder_count,
                    waiters,
                    waiter_count,
                    delay_ms: ms_up(contenders.delay),
                }
            })
        }
    })
}

/// Lists the held locks under a prefix, sorted by key.
///
/// @param node Node handle.
/// @param prefix Key prefix, at most 1024 bytes. Empty matches every key.
/// @param after Last key of the previous page, or empty for the first page.
/// @param limit Maximum number of locks, 1 to 1048576. A page with fewer locks is the last page.
/// @param out_locks Receives the array, or NULL if it is empty. Free it with tenure_free().
/// @param out_count Receives the number of elements.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
///   a callback only on an in-memory node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_locks(
    node: tenure_node,
    prefix: tenure_bytes,
    after: tenure_bytes,
    limit: usize,
    out_locks: *mut *mut *const tenure_lock_info,
    out_count: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        let out = OwnedOut::list(out_locks, "out_locks", out_count)?;
        check_limit("limit", limit, LISTED_LOCKS_MAX)?;
        // SAFETY: guaranteed by the caller.
        unsafe {
            let prefix = bytes(prefix, "prefix", KEY_MAX)?;
            let after = bytes(after, "after", KEY_MAX)?;
            let after = (!after.is_empty()).then(|| Key::new(after)).transpose()?;
            out.put_structs(n.node.locks_after(prefix, after.as_ref(), limit)?, |arena, info| {
                let (holders, holder_count) = arena.list(info.holders, holder_to_c);
                tenure_lock_info { key: arena.bytes(info.key.as_bytes()), holders, holder_count }
            })
        }
    })
}

pub(crate) fn holder_to_c(arena: &mut Arena, holder: Holder) -> tenure_holder {
    let (mode, units, limit) = mode_to_c(holder.mode);
    tenure_holder {
        node: arena.bytes(holder.node),
        metadata: arena.bytes(holder.metadata),
        session: holder.session.0,
        token: holder.token.0,
        remaining_ms: ms_up(holder.remaining),
        elapsed_ms: holder.held_for.as_millis() as u64,
        mode,
        units,
        limit,
        waiters: holder.waiters,
    }
}

fn waiter_to_c(arena: &mut Arena, waiter: Waiter) -> tenure_holder {
    let (mode, units, limit) = mode_to_c(waiter.mode);
    tenure_holder {
        node: arena.bytes(waiter.node),
        metadata: arena.bytes(waiter.metadata),
        session: waiter.session.0,
        token: 0,
        remaining_ms: 0,
        elapsed_ms: waiter.waited.as_millis() as u64,
        mode,
        units,
        limit,
        waiters: 0,
    }
}

/// Returns the mode, the units and the limit.
fn mode_to_c(mode: LockMode) -> (i32, u32, u32) {
    match mode {
        LockMode::Exclusive => (tenure_lock_mode::Exclusive as i32, 1, 1),
        LockMode::Shared => (tenure_lock_mode::Shared as i32, 1, 1),
        LockMode::Semaphore { units, limit } => (tenure_lock_mode::Semaphore as i32, units, limit),
    }
}
