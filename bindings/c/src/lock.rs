//! Distributed locks, semaphores and elections.
//!
//! Every grant has a fencing token that is higher than those of all earlier grants. Pass the token
//! to the resource that the lock protects.

use std::ffi::c_void;
use std::mem::MaybeUninit;
use std::time::Duration;

use tenure::base::{Error, Result, Token};
use tenure::ledger::KEYS_MAX;
use tenure::node::{
    AcquireId, LockMode, LockOptions, LockTerms, METADATA_MAX, REVOKE_REASON_MAX, Renew, Session,
};

use crate::args::{
    OutParameter, UserPointer, bytes, check_limit, out_of_range, reserved, sized_in, text, timeout,
};
use crate::base::{tenure_bytes, tenure_error};
use crate::error::{ErrorOut, error_to_c};
use crate::event::{loss_reason_to_c, tenure_done_fn, tenure_loss_reason};
use crate::guard::{guard_clone, guard_on};
use crate::log::check_may_block;
use crate::session::{SessionObject, key_from_c, tenure_session};
use crate::{foreign, inject};

/// Size of `tenure_lock_opts` in its first release.
const LOCK_OPTS_MIN_SIZE: usize = 64;

/// The callback that receives the result of an asynchronous operation.
struct CompletionCallback {
    call: unsafe extern "C-unwind" fn(*mut c_void, i32, u64, *const tenure_error),
    user: UserPointer,
}

/// Sharing mode of a lock.
#[repr(i32)]
pub enum tenure_lock_mode {
    /// One holder.
    Exclusive = 0,
    /// Up to 1024 shared holders, which exclude an exclusive holder.
    Shared = 1,
    /// Each grant takes `units` out of `limit`. All users of a key must specify the same limit.
    Semaphore = 2,
}

/// Lock flag: the caller renews the grant, which expires `ttl_ms` after the last renewal. Without
/// this flag, the library renews the grant until it is released or lost.
pub const TENURE_LOCK_MANUAL: u32 = 2;

/// In place of a fencing token: every grant of the lock.
pub const TENURE_ANY_TOKEN: u64 = u64::MAX;

/// Options of a lock.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_lock_opts {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// 0 or TENURE_LOCK_MANUAL.
    pub flags: u32,
    /// A #tenure_lock_mode.
    pub mode: i32,
    /// Units to acquire. Applies only to a semaphore. Default: 1.
    pub units: u32,
    /// Total units. Applies only to a semaphore. Default: 1.
    pub limit: u32,
    /// Must be 0.
    pub reserved0: u32,
    /// TTL in ms, 100 to 172800000. A grant also expires with its session. Default: 10000.
    pub ttl_ms: u64,
    /// The lock delay: time for which the lock stays unavailable after this grant is lost, in ms;
    /// at most 3600000. It does not apply after a release.
    pub lock_delay_ms: u64,
    /// Metadata that lock queries and watches report with the holder, at most 1024 bytes.
    pub metadata: tenure_bytes,
    /// A nonzero value makes the lock re-entrant. The value identifies the caller within the
    /// session, for example by thread ID. Nested acquisitions by the same owner return the same
    /// token, and each needs a release. Other owners wait like any contender.
    pub owner: u64,
}

/// # Safety
/// As [`lock_terms`].
pub(crate) unsafe fn lock_options(input: *const tenure_lock_opts) -> Result<LockOptions> {
    // SAFETY: guaranteed by the caller.
    unsafe { lock_terms(input) }.map(LockOptions::from)
}

/// # Safety
/// `input` must be NULL or readable for its `struct_size`. The struct and its metadata must remain
/// unchanged for `'a`.
#[inline(always)]
pub(crate) unsafe fn lock_terms<'a>(input: *const tenure_lock_opts) -> Result<LockTerms<'a>> {
    if input.is_null() {
        return Ok(LockTerms::default());
    }
    let mut buffer = MaybeUninit::uninit();
    // SAFETY: guaranteed by the caller.
    let o = unsafe { sized_in(&mut buffer, input, "opts", LOCK_OPTS_MIN_SIZE)? };
    if o.flags & !TENURE_LOCK_MANUAL != 0 {
        return Err(out_of_range("opts.flags", o.flags.into()));
    }
    reserved("opts", &[o.reserved0.into()])?;
    const EXCLUSIVE: i32 = tenure_lock_mode::Exclusive as i32;
    const SHARED: i32 = tenure_lock_mode::Shared as i32;
    const SEMAPHORE: i32 = tenure_lock_mode::Semaphore as i32;
    let mode = match o.mode {
        EXCLUSIVE | SHARED if o.units > 1 || o.limit > 1 => {
            return Err(Error::invalid("opts", "units and limit apply only to a semaphore"));
        }
        EXCLUSIVE => LockMode::Exclusive,
        SHARED => LockMode::Shared,
        SEMAPHORE => LockMode::Semaphore { units: o.units, limit: o.limit },
        other => return Err(out_of_range("opts.mode", other.into())),
    };
    // SAFETY: guaranteed by the caller.
    let metadata = unsafe { bytes(o.metadata, "opts.metadata", METADATA_MAX)? };
    Ok(LockTerms {
        mode,
        ttl_ms: o.ttl_ms,
        renew: if o.flags & TENURE_LOCK_MANUAL == 0 { Renew::Auto } else { Renew::Manual },
        lock_delay_ms: o.lock_delay_ms,
        owner: o.owner,
        metadata,
    })
}

/// Acquires a lock if it is free.
///
/// @param session Session handle.
/// @param key Lock key, 1 to 1024 bytes.
/// @param opts Options, or NULL for the defaults.
/// @param out_token Receives the fencing token.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_BUSY, with the holder's token in `err->token`; #TENURE_ERR_LOCK_DELAY while
///   the lock delay of a lost grant lasts. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
///   a callback only on an in-memory node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_try_acquire(
    session: tenure_session,
    key: tenure_bytes,
    opts: *const tenure_lock_opts,
    out_token: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let out = OutParameter::required(out_token, "out_token")?;
        // SAFETY: guaranteed by the caller.
        let (key, terms) = unsafe { (key_from_c(key)?, lock_terms(opts)?) };
        let token = s.session.try_acquire_with_terms(key, &terms)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(token.0) };
        Ok(())
    })
}

/// Acquires a lock, waiting in FIFO order. Closing the session ends the wait, but freeing the
/// session's handle does not. Neither does an outage of the cluster; see docs/guides/locks.md.
///
/// @param session Session handle.
/// @param key Lock key, 1 to 1024 bytes.
/// @param opts Options, or NULL for the defaults.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param out_token Receives the fencing token.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_TIMEOUT if the lock is still busy at the timeout; #TENURE_ERR_UNAVAILABLE if
///   the cluster does not respond then; #TENURE_ERR_BUSY if the lock is held and `timeout_ms` is 0;
///   #TENURE_ERR_CLOSED if the session is closed. Otherwise #TENURE_OK or a
///   common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_acquire(
    session: tenure_session,
    key: tenure_bytes,
    opts: *const tenure_lock_opts,
    timeout_ms: u64,
    out_token: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_clone(session.id, err, |s: SessionObject| {
        let out = OutParameter::required(out_token, "out_token")?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let (key, options) = unsafe { (key_from_c(key)?, lock_options(opts)?) };
        let token = s.session.acquire_token(key, &options, timeout(timeout_ms))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(token.0) };
        Ok(())
    })
}

/// Atomically acquires all the locks or none, waiting until all are free. Callers with overlapping
/// sets do not deadlock.
///
/// @param session Session handle.
/// @param keys Distinct lock keys.
/// @param count Number of keys, 1 to 256.
/// @param opts Options, or NULL for the defaults.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param out_tokens Receives `count` fencing tokens, in the order of the keys.
/// @param err Receives error details. May be NULL.
/// @return See tenure_session_acquire().
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_acquire_all(
    session: tenure_session,
    keys: *const tenure_bytes,
    count: usize,
    opts: *const tenure_lock_opts,
    timeout_ms: u64,
    out_tokens: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_clone(session.id, err, |s: SessionObject| {
        if out_tokens.is_null() || !out_tokens.is_aligned() {
            return Err(Error::invalid("out_tokens", "is NULL or misaligned"));
        }
        if keys.is_null() || !keys.is_aligned() {
            return Err(Error::invalid("keys", "is NULL or misaligned"));
        }
        check_limit("count", count, KEYS_MAX)?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let (keys, options) = unsafe {
            let input = std::slice::from_raw_parts(keys, count);
            (input.iter().map(|k| key_from_c(*k)).collect::<Result<Vec<_>>>()?, lock_options(opts)?)
        };
        let tokens = s.session.acquire_all_tokens(&keys, &options, timeout(timeout_ms))?;
        for (i, token) in tokens.iter().take(count).enumerate() {
            // SAFETY: guaranteed by the caller.
            unsafe { out_tokens.add(i).write(token.0) };
        }
        Ok(())
    })
}

/// Starts tenure_session_acquire() without blocking.
///
/// @param session Session handle.
/// @param key Lock key, 1 to 1024 bytes.
/// @param opts Options, or NULL for the defaults.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param done Receives the result. If the lock is granted, the host must release it later.
/// @param user Passed to the callback.
/// @param out_op Receives the ID for tenure_session_cancel(). May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK if `done` will be called, even if the node closes first. After a common
///   error, `done` is not called.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_acquire_async(
    session: tenure_session,
    key: tenure_bytes,
    opts: *const tenure_lock_opts,
    timeout_ms: u64,
    done: tenure_done_fn,
    user: *mut c_void,
    out_op: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let out = OutParameter::optional(out_op, "out_op")?;
        let done = CompletionCallback::required(done, user)?;
        // SAFETY: guaranteed by the caller.
        let (key, options) = unsafe { (key_from_c(key)?, lock_options(opts)?) };
        let op = s.session.submit_acquire(
            key,
            &options,
            timeout(timeout_ms),
            Box::new(move |result| done.run(result)),
        )?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(op.0) };
        Ok(())
    })
}

/// Cancels an asynchronous acquisition.
///
/// @param session Session handle.
/// @param op Operation ID from the same session.
/// @param out_cancelled Receives true if the callback will get #TENURE_ERR_CANCELLED. Receives
///   false if the operation had already completed. If the lock is granted while the operation is
///   being cancelled, the library releases the lock. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_cancel(
    session: tenure_session,
    op: u64,
    out_cancelled: *mut bool,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let out = OutParameter::optional(out_cancelled, "out_cancelled")?;
        let cancelled = s.session.cancel(AcquireId(op));
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(cancelled) };
        Ok(())
    })
}

/// Releases a lock, or undoes one acquisition of a re-entrant lock.
///
/// @param session Session handle.
/// @param key Lock key, 1 to 1024 bytes.
/// @param token Fencing token of the grant.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_HOLDER if `token` is not the session's current grant, with the holder's
///   token or 0 in `err->token`; #TENURE_ERR_UNAVAILABLE, after which the library retries the
///   release itself. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
///   a callback only on an in-memory node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_release(
    session: tenure_session,
    key: tenure_bytes,
    token: u64,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        // SAFETY: guaranteed by the caller.
        let key = unsafe { key_from_c(key)? };
        s.session.release(key, Token(token))
    })
}

/// Gives up a manually renewed grant now, but keeps its lock from others for `delay_ms`. If the
/// process ends sooner, the lock expires just after that time, or earlier with its session. Until
/// then, tenure_session_release() frees it, and it cannot be renewed. A nested acquisition is only
/// undone.
///
/// @param session Session handle.
/// @param key Lock key, 1 to 1024 bytes.
/// @param token Fencing token of the grant.
/// @param delay_ms Time until the release, in ms; at most 172800000.
/// @param wait Whether to wait until the ledger knows that time. Otherwise the call does not block,
///   and reports only invalid arguments and a session that is not open.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_HOLDER if the grant is lost; #TENURE_ERR_INVALID_ARGUMENT if the library
///   renews the grant; #TENURE_ERR_UNAVAILABLE, after which the library retries until the session
///   is closed. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
///   a callback only on an in-memory node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_release_after(
    session: tenure_session,
    key: tenure_bytes,
    token: u64,
    delay_ms: u64,
    wait: bool,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        // SAFETY: guaranteed by the caller.
        let key = unsafe { key_from_c(key)? };
        let release = if wait { Session::release_after } else { Session::release_later_after };
        release(&s.session, key, Token(token), Duration::from_millis(delay_ms))
    })
}

/// Starts tenure_session_release() without blocking.
///
/// @param session Session handle.
/// @param key Lock key, 1 to 1024 bytes.
/// @param token Fencing token of the grant.
/// @param done Receives the result.
/// @param user Passed to the callback.
/// @param err Receives error details. May be NULL.
/// @return See tenure_session_acquire_async().
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_release_async(
    session: tenure_session,
    key: tenure_bytes,
    token: u64,
    done: tenure_done_fn,
    user: *mut c_void,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let done = CompletionCallback::required(done, user)?;
        // SAFETY: guaranteed by the caller.
        let key = unsafe { key_from_c(key)? };
        s.session.submit_release(
            key,
            Token(token),
            Box::new(move |result| done.run(result.map(|()| Token(0)))),
        )?;
        Ok(())
    })
}

/// Releases a lock in the background, for use in destructors. The library retries until the release
/// succeeds or the session ends. Invalid arguments are ignored.
///
/// @param session Session handle.
/// @param key Lock key, 1 to 1024 bytes.
/// @param token Fencing token of the grant.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_release_later(
    session: tenure_session,
    key: tenure_bytes,
    token: u64,
) {
    guard_on(session.id, ErrorOut::NULL, |s: &SessionObject| {
        // SAFETY: guaranteed by the caller.
        let key = unsafe { key_from_c(key)? };
        s.session.release_later(key, Token(token));
        Ok(())
    });
}

/// Releases the locks that the session holds at the start of the call, except gate leases. Pending
/// acquisitions keep waiting.
///
/// @param session Session handle.
/// @param out_count Receives the number of locks released. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
///   a callback only on an in-memory node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_release_all(
    session: tenure_session,
    out_count: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let out = OutParameter::optional(out_count, "out_count")?;
        let count = s.session.release_all()?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(count) };
        Ok(())
    })
}

/// Extends a manually renewed grant to `ttl_ms` from now. A grant that the library renews keeps its
/// own TTL, and this call only confirms that such a grant is still held.
///
/// @param session Session handle.
/// @param key Lock key, 1 to 1024 bytes.
/// @param token Fencing token of the grant.
/// @param ttl_ms TTL in ms, 100 to 172800000.
/// @param out_remaining_ms Receives the time for which the holder can rely on the grant. May be
///   NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_HOLDER if the grant is lost. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
///   a callback only on an in-memory node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_renew(
    session: tenure_session,
    key: tenure_bytes,
    token: u64,
    ttl_ms: u64,
    out_remaining_ms: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let out = OutParameter::optional(out_remaining_ms, "out_remaining_ms")?;
        // SAFETY: guaranteed by the caller.
        let key = unsafe { key_from_c(key)? };
        let remaining = s.session.renew(key, Token(token), Duration::from_millis(ttl_ms))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(remaining.as_millis() as u64) };
        Ok(())
    })
}

/// Returns the time for which the holder can rely on a grant.
///
/// @param session Session handle.
/// @param key Lock key, 1 to 1024 bytes.
/// @param token Fencing token of the grant.
/// @param out_remaining_ms Receives the time in ms; 0 if the grant is lost or unknown.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback. Never blocks.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_remaining(
    session: tenure_session,
    key: tenure_bytes,
    token: u64,
    out_remaining_ms: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let out = OutParameter::required(out_remaining_ms, "out_remaining_ms")?;
        // SAFETY: guaranteed by the caller.
        let key = unsafe { key_from_c(key)? };
        let remaining = s.session.remaining(key, Token(token));
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(remaining.as_millis() as u64) };
        Ok(())
    })
}

/// Checks locally that a grant remains valid for at least `min_ms`. Call it before starting work
/// that may take `min_ms`.
///
/// @param session Session handle.
/// @param key Lock key, 1 to 1024 bytes.
/// @param token Fencing token of the grant.
/// @param min_ms Required time in ms.
/// @param out_remaining_ms Receives the remaining time in ms. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_EXPIRED if less time remains. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback. Never blocks.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_require_ttl(
    session: tenure_session,
    key: tenure_bytes,
    token: u64,
    min_ms: u64,
    out_remaining_ms: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let out = OutParameter::optional(out_remaining_ms, "out_remaining_ms")?;
        // SAFETY: guaranteed by the caller.
        let key = unsafe { key_from_c(key)? };
        let remaining = s.session.require_ttl(key, Token(token), Duration::from_millis(min_ms))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(remaining.as_millis() as u64) };
        Ok(())
    })
}

/// Returns why a grant was lost. A session remembers its last 1024 losses.
///
/// @param session Session handle.
/// @param token Fencing token of the grant.
/// @param out_reason Receives a #tenure_loss_reason.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_loss_reason(
    session: tenure_session,
    token: u64,
    out_reason: *mut i32,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let out = OutParameter::required(out_reason, "out_reason")?;
        let reason =
            s.session.loss_reason(Token(token)).map_or(tenure_loss_reason::None, loss_reason_to_c);
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(reason as i32) };
        Ok(())
    })
}

/// Replaces the metadata of a grant.
///
/// @param session Session handle.
/// @param key Lock key, 1 to 1024 bytes.
/// @param token Fencing token of the grant.
/// @param metadata New metadata, at most 1024 bytes.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_HOLDER if the grant is lost, with the holder's token or 0 in
///   `err->token`. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
///   a callback only on an in-memory node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_annotate(
    session: tenure_session,
    key: tenure_bytes,
    token: u64,
    metadata: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        // SAFETY: guaranteed by the caller.
        let (key, metadata) =
            unsafe { (key_from_c(key)?, bytes(metadata, "metadata", METADATA_MAX)?) };
        s.session.annotate(key, Token(token), metadata)
    })
}

/// Requests the holders of a lock to release the lock. Each holder receives a
/// #TENURE_EVENT_KIND_REVOKE_REQUESTED event. If the lock is free, the call succeeds and does
/// nothing.
///
/// A gate's lease is not reassigned until its holder confirms that the gate is closed, or the lease
/// expires.
///
/// @param session Session handle.
/// @param key Lock key, 1 to 1024 bytes.
/// @param token The grant to revoke, or TENURE_ANY_TOKEN for all holders.
/// @param reason Reason that is sent to the holders, at most 256 bytes of UTF-8.
/// @param force_after_ms Time in ms on the ledger clock until the lock is released by force: at
///   most 172800000, or TENURE_FOREVER. The lock delay starts at the forced release. A later
///   request can only bring this deadline forward.
/// @param out_notified Receives the number of holders notified. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
///   a callback only on an in-memory node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_revoke(
    session: tenure_session,
    key: tenure_bytes,
    token: u64,
    reason: tenure_bytes,
    force_after_ms: u64,
    out_notified: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let out = OutParameter::optional(out_notified, "out_notified")?;
        // SAFETY: guaranteed by the caller.
        let (key, reason) =
            unsafe { (key_from_c(key)?, text(reason, "reason", REVOKE_REASON_MAX)?) };
        let only = (token != TENURE_ANY_TOKEN).then_some(Token(token));
        let notified = s.session.revoke(key, only, reason, timeout(force_after_ms))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(notified) };
        Ok(())
    })
}

/// Releases another holder's lock by force. The holder may keep acting until it receives
/// #TENURE_EVENT_KIND_LOST or its lease expires. Mutual exclusion is therefore guaranteed only if
/// `delay_ms` is at least the holder's TTL.
///
/// A gate's lease is not reassigned until its holder confirms that the gate is closed, or the lease
/// expires.
///
/// @param session Session handle.
/// @param key Lock key, 1 to 1024 bytes.
/// @param delay_ms Time for which the lock stays unavailable, in ms; at most 3600000.
/// @param out_released Receives whether the lock was held. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
///   a callback only on an in-memory node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_session_force_release(
    session: tenure_session,
    key: tenure_bytes,
    delay_ms: u64,
    out_released: *mut bool,
    err: ErrorOut,
) -> i32 {
    guard_on(session.id, err, |s: &SessionObject| {
        let out = OutParameter::optional(out_released, "out_released")?;
        // SAFETY: guaranteed by the caller.
        let key = unsafe { key_from_c(key)? };
        let released = s.session.force_release(key, Duration::from_millis(delay_ms))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(released) };
        Ok(())
    })
}

impl CompletionCallback {
    fn required(done: tenure_done_fn, user: *mut c_void) -> Result<CompletionCallback> {
        let call = done.ok_or_else(|| Error::invalid("done", "is NULL"))?;
        Ok(CompletionCallback { call, user: UserPointer(user) })
    }

    fn run(&self, result: Result<Token>) {
        inject::callback();
        let token = result.as_ref().map_or(0, |t| t.0);
        let error = error_to_c(&result.map(|_| ()));
        // SAFETY: the host provides the callback, and the arguments outlive the call.
        foreign::call("completion callback", || unsafe {
            (self.call)(self.user.get(), error.status, token, &error)
        });
    }
}
