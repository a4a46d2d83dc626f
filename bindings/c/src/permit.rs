//! The write path: decides whether this process may acknowledge a write. The same code is correct
//! for a plain gate, for a replica group in either mode, and for shards.
//!
//! @code
//!   tenure_permit permit;
//!   int32_t reason = tenure_gate_enter(gate, &permit);
//!   if (reason != TENURE_REASON_NONE) return reject(client, tenure_reason_name(reason));
//!   if (!append(batch, permit.epoch, &offset)) {
//!     tenure_permit_storage_failed(&permit);
//!     return report_error(client);
//!   }
//!   if (tenure_permit_finish_at(&permit, offset, 5000) == TENURE_VERDICT_HELD)
//!     acknowledge(client);
//!   else
//!     report_unknown_outcome(client);
//! @endcode
//!
//! Take the permit before the request reads anything. Every reply that depends on the data needs a
//! verdict, even "not found" or "key exists": it may depend on a write that no replica has. Such a
//! request ends with tenure_permit_finish_observed().
//!
//! Guarantee. A request whose verdict is #TENURE_VERDICT_HELD completed while the lease was
//! provably valid, and the log up to its offset has the replication that the group's mode requires.
//! A write can still reach storage or a replica after the lease has expired. Such a write carries
//! the old epoch, and is rejected wherever the new epoch is known; see tenure_gate_check_epoch().
//!
//! Ownership. Whoever enters the gate owns the permit, and must end it: by finishing it, or with
//! tenure_permit_leave() or tenure_permit_storage_failed(). Ending it again, or ending a zeroed
//! permit, is harmless and yields #TENURE_VERDICT_UNCERTAIN. Only the owner gets a verdict. A
//! storage layer borrows the permit, and records what it has written. Permits and borrows may
//! end in any order, and may be moved with memcpy() if the original is not used again.
//!
//! Threads. Any thread may use any gate. A permit or a borrow belongs to one thread at a time.
//! Unless a write must wait for replicas, no function locks, allocates or makes a system call,
//! except in a thread's first write, when it lends or binds more permits at once than ever before,
//! and to log a misuse. All may be called from a callback. None is async-signal-safe.
//!
//! fork(). In a forked child, the parent's gates reject writes with #TENURE_REASON_FORKED, and
//! in-flight writes are uncertain. The child may open its own gates, or use a shared gate; see
//! tenure/shared_gate.h.

use std::ffi::{c_char, c_void};
use std::time::Duration;

use tenure::gate::{DenialReason, GateRef, LogAccess, RouteDenial, Verdict, WriteClass};
use tenure::node::{in_callback, set_in_callback};

use crate::args::{OutParameter, UserPointer};
use crate::foreign;
use crate::guard::{guard_or_poison, guard_write};
use crate::host_slot::as_host_callback;
use crate::log::check_may_block;
use crate::ownership::{Admission, Borrower, Ending, Owner, Rejection, borrow_bound};
use crate::permit_args::{BorrowArg, GateArg, PermitArg};
use crate::reason::{tenure_borrow_for, tenure_reason, verdict_to_c};

/// Gate property: the gate belongs to a replica group.
pub const TENURE_GATE_IN_GROUP: u32 = 1;

/// Gate property: the group's `persistence` is `fsync`, so a server must sync a write before it
/// finishes, confirms or reports the write.
pub const TENURE_GATE_REQUIRES_SYNC: u32 = 2;

/// A gate as writers see it, from tenure_gate_ref_of() or tenure_replica_gate(). A pointer to it
/// stays valid for the lifetime of the process, and rejects all writes once the gate has been shut
/// down. So does NULL.
pub struct tenure_gate_ref {
    _opaque: (),
}

/// Permission for the writes of one request, in memory that the caller provides. A drain, and thus
/// a switchover, waits until the permit has ended.
#[repr(C)]
pub struct tenure_permit {
    /// The epoch to store with the write. 0 if the write was admitted without a lease: by an unsafe
    /// option, or as a replication or bootstrap write. Then store no epoch, not an earlier one.
    pub epoch: u64,
    /// Private.
    pub opaque: [u64; 15],
}

/// One write under a permit that someone else owns. If the permit ends first, its verdict is
/// uncertain, and a drain still waits for the borrow.
#[repr(C)]
pub struct tenure_borrow {
    /// See #tenure_permit.
    pub epoch: u64,
    /// Private.
    pub opaque: [u64; 7],
}

const _: () = {
    assert!(size_of::<Owner>() <= size_of::<tenure_permit>());
    assert!(align_of::<Owner>() == align_of::<tenure_permit>());
    assert!(size_of::<Borrower>() <= size_of::<tenure_borrow>());
    assert!(align_of::<Borrower>() == align_of::<tenure_borrow>());
    assert!(size_of::<GateArg>() == size_of::<*const tenure_gate_ref>());
};

/// Receives the #tenure_verdict of a write, exactly once and with no library lock held. The
/// callback runs inside the call that finishes the write, inside the call that records a replica's
/// confirmation, or on a library thread. With `delivery = fd`, it runs in tenure_node_dispatch(),
/// tenure_node_close() or the function that frees the replica or the shards, instead of on a
/// library thread. It must not block, throw, call longjmp or exit its thread.
///
/// Verdicts arrive in no particular order, even if they look ordered while all replicas keep up. A
/// server that pipelines requests must itself send its replies in order.
pub type tenure_write_fn = Option<unsafe extern "C-unwind" fn(user: *mut c_void, verdict: i32)>;

/// Returns a gate for a server that is configured without Tenure, so that it can keep the same
/// write path.
///
/// @return A gate that admits every write, with epoch 0.
/// @note Thread-safe and non-blocking.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_gate_standalone() -> GateArg {
    Some(GateRef::standalone())
}

/// Requests a new permit for a client write.
///
/// @param gate The gate.
/// @param out_permit Receives the permit. After a rejection, it has already ended.
/// @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
/// @note Thread-safe and non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_enter(gate: GateArg, mut out_permit: PermitArg) -> i32 {
    if let Some(owner) = out_permit.clear()
        && let Some(permit) = gate.and_then(GateRef::try_enter)
    {
        owner.admit(permit);
        return tenure_reason::None as i32;
    }
    enter(gate, WriteClass::Client as u32, out_permit)
}

/// Like tenure_gate_enter(), for a write of any class. In a replica group, a replication or
/// bootstrap write gets no verdict: end its permit with tenure_permit_leave().
///
/// @param gate The gate.
/// @param write_class A #tenure_write_class.
/// @param out_permit Receives the permit. After a rejection, it has already ended.
/// @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
/// @note Thread-safe and non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_enter_class(
    gate: GateArg,
    write_class: u32,
    out_permit: PermitArg,
) -> i32 {
    enter(gate, write_class, out_permit)
}

/// Tests whether a client write would be admitted now. Use it for reads that only the lease holder
/// may serve, and to reject requests early. It updates no counter, and a drain does not wait for
/// the caller.
///
/// @param gate The gate.
/// @param out_epoch Receives the epoch; 0 if only an unsafe option admits writes. May be NULL.
/// @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
/// @note Thread-safe and non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_check(gate: GateArg, out_epoch: *mut u64) -> i32 {
    // SAFETY: guaranteed by the caller.
    unsafe { check(out_epoch, || Ok(gate.ok_or(Rejection::CLOSED)?.check()?)) }
}

/// Checks whether the epoch of a received record is stale, for example on a replica. The check and
/// the write of that record must be one atomic step. In a replica group, check the sender's epoch
/// instead: a replica that is catching up receives old records.
///
/// @param gate The gate.
/// @param epoch Epoch of the record, or of its sender.
/// @return 0 if `epoch` is at least the highest epoch seen; otherwise that highest epoch, or
///   UINT64_MAX if `gate` is NULL.
/// @note Thread-safe and non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_check_epoch(gate: GateArg, epoch: u64) -> u64 {
    gate.map_or(u64::MAX, |gate| gate.check_epoch(epoch).err().unwrap_or(0))
}

/// Returns what a storage layer needs to know about a gate.
///
/// @param gate The gate.
/// @return A bitwise OR of TENURE_GATE_IN_GROUP and TENURE_GATE_REQUIRES_SYNC.
/// @note Thread-safe and non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_properties(gate: GateArg) -> u32 {
    let mut properties = 0;
    if gate.is_some_and(GateRef::is_group) {
        properties |= TENURE_GATE_IN_GROUP;
    }
    if gate.is_some_and(GateRef::requires_sync) {
        properties |= TENURE_GATE_REQUIRES_SYNC;
    }
    properties
}

/// Tests whether an irrevocable step may proceed; call it before each such step. Only the first
/// call by the owner or a borrower checks the lease, and later calls repeat its result, because
/// stopping halfway would leave a partial transaction. After a rejection, the verdict is uncertain.
///
/// @param permit The permit, which must still be ended.
/// @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
/// @note Non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_permit_precommit(permit: PermitArg) -> i32 {
    permit.decide(Owner::precommit)
}

/// Tests whether the permit's lease is valid now. Unlike tenure_gate_check(), this succeeds during
/// a drain. The result does not allow an acknowledgement.
///
/// @param permit The permit.
/// @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
/// @note Non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_permit_check(permit: PermitArg) -> i32 {
    permit.decide(|owner| Ok(owner.view().check()?))
}

/// Ends a permit of a plain gate, and returns the verdict. Call it after the write is complete. In
/// a replica group, a verdict needs an offset, so this one is always uncertain.
///
/// @param permit The permit.
/// @return #TENURE_VERDICT_HELD if the write may be acknowledged, or #TENURE_VERDICT_UNCERTAIN.
/// @note Non-blocking.
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_permit_finish(permit: PermitArg) -> i32 {
    finish(permit, None, 0)
}

/// Ends the permit of a request that has added to the log, and returns the verdict.
///
/// In `sync` mode, the call waits until all in-sync replicas have confirmed `offset`. In `async`
/// mode, it waits only if the write would exceed the loss bound, until the lagging replicas have
/// left the in-sync set. A plain gate ignores the offset.
///
/// @param permit The permit.
/// @param offset An offset of the local log that covers all that the request has read or written,
///   such as the end of the log after the request. In an `fsync` group, it must be on disk.
/// @param timeout_ms Maximum wait for replicas in ms, or TENURE_FOREVER.
/// @return #TENURE_VERDICT_HELD if the request may be acknowledged. Otherwise, as after the timeout
///   or a lost lease, #TENURE_VERDICT_UNCERTAIN.
/// @note May block in a replica group. Event, log and verdict callbacks must not block, so there a
///   request that must wait is uncertain; use tenure_permit_finish_async() instead.
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_permit_finish_at(
    permit: PermitArg,
    offset: u64,
    timeout_ms: u64,
) -> i32 {
    finish(permit, Some(LogAccess::Written(offset)), timeout_ms)
}

/// Like tenure_permit_finish_at(), if the owner itself has added nothing to the log; its borrowers
/// may have. The wait is the same, but the call is no evidence that storage works.
///
/// @param permit The permit.
/// @param offset See tenure_permit_finish_at().
/// @param timeout_ms Maximum wait for replicas in ms, or TENURE_FOREVER.
/// @return A #tenure_verdict.
/// @note May block, like tenure_permit_finish_at().
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_permit_finish_observed(
    permit: PermitArg,
    offset: u64,
    timeout_ms: u64,
) -> i32 {
    finish(permit, Some(LogAccess::Observed(offset)), timeout_ms)
}

/// Finishes a permit, unless its request must wait for replicas. The caller of
/// tenure_permit_finish_async() then needs to allocate the state of a callback only for such
/// requests.
///
/// @param permit The permit.
/// @param offset See tenure_permit_finish_at().
/// @param has_written Whether the owner itself has added to the log.
/// @param out_verdict Receives a #tenure_verdict, which is uncertain if the permit has not ended.
/// @return Whether the permit has ended, which says nothing about its verdict.
/// @note Non-blocking.
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_permit_try_finish(
    permit: PermitArg,
    offset: u64,
    has_written: bool,
    out_verdict: *mut i32,
) -> bool {
    let finish = |owner: &mut Owner| owner.try_finish(Some(LogAccess::new(offset, has_written)));
    let Ok(out) = OutParameter::required(out_verdict, "out_verdict") else { return false };
    let verdict = match permit.with(Ending::Decided(Verdict::Uncertain), finish) {
        Ending::Decided(verdict) => Some(verdict),
        Ending::Awaits(_) => None,
    };
    // SAFETY: guaranteed by the caller.
    unsafe { out.set(verdict_to_c(verdict.unwrap_or(Verdict::Uncertain))) };
    verdict.is_some()
}

/// Like tenure_permit_finish_at() or tenure_permit_finish_observed(), but passes the verdict to a
/// callback instead of blocking.
///
/// @param permit The permit. Its memory may be reused once this function returns or `done` runs.
/// @param offset See tenure_permit_finish_at().
/// @param has_written Whether the owner itself has added to the log.
/// @param timeout_ms Maximum wait for replicas in ms, or TENURE_FOREVER.
/// @param done Receives the verdict, possibly before this function returns. If it is NULL, the
///   permit is released and an error is logged.
/// @param user Passed to the callback.
/// @note Non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_permit_finish_async(
    permit: PermitArg,
    offset: u64,
    has_written: bool,
    timeout_ms: u64,
    done: tenure_write_fn,
    user: *mut c_void,
) {
    let Some(done) = done else {
        return permit.with((), |owner| {
            tracing::error!("cannot finish the write: `done` is NULL");
            owner.leave();
        });
    };
    // Created outside the guards, so that the host gets its verdict even after a panic.
    let delivery = VerdictDelivery { done, user: UserPointer(user), verdict: Verdict::Uncertain };
    let access = Some(LogAccess::new(offset, has_written));
    // The callback may free the permit's memory, so move the permit out first.
    match permit.with(None, |owner| Some((owner.try_finish(access), owner.take()))) {
        Some((Ending::Decided(verdict), _)) => delivery.send(verdict),
        Some((Ending::Awaits(access), admission)) => guard_wait(admission, (), |admission| {
            let timeout = Duration::from_millis(timeout_ms);
            admission.submit(access, timeout, Box::new(|verdict| delivery.send(verdict)));
        }),
        None => delivery.send(Verdict::Uncertain),
    }
}

/// Ends a permit without a verdict. Its writes must not be acknowledged. A group takes this for a
/// request that has given up, so end a rejected request with tenure_permit_finish_observed().
///
/// @param permit The permit.
/// @note Non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_permit_leave(permit: PermitArg) {
    permit.with((), Owner::leave);
}

/// Ends the permit of a write that the host's storage could not complete. The gate counts and logs
/// the failure, and a group replaces a primary whose writes all fail.
///
/// @param permit The permit.
/// @note Non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_permit_storage_failed(permit: PermitArg) {
    permit.with((), Owner::storage_failed);
}

/// Borrows a permit for one write. Several borrows may be open at once, on any threads.
///
/// @param permit The permit.
/// @param purpose A #tenure_borrow_for.
/// @param out_borrow Receives the borrow. After a rejection, it has already ended.
/// @return #TENURE_REASON_NONE; #TENURE_REASON_MISUSE if the permit does not serve `purpose`;
///   #TENURE_REASON_CLOSED if it has ended, or if a write under it has failed; or the reason why
///   its precommit has failed.
/// @note Non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_permit_borrow(
    permit: PermitArg,
    purpose: i32,
    out_borrow: BorrowArg,
) -> i32 {
    out_borrow
        .fill(|| permit.with(Err(Rejection::CLOSED), |owner| owner.lend(needs_lease(purpose)?)))
}

/// Binds a permit to the calling thread until the permit ends, so that tenure_gate_borrow_bound()
/// finds it. Use this only if a thread runs one request at a time: never in fibers or coroutines.
/// Finish the permit on the same thread, or its verdict is uncertain.
///
/// @param permit The permit.
/// @return #TENURE_REASON_NONE; #TENURE_REASON_CLOSED if the permit has ended;
///   #TENURE_REASON_MISUSE if the thread has already bound a permit of the same gate. After an
///   error, the verdict is uncertain.
/// @note Non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_permit_bind(permit: PermitArg) -> i32 {
    permit.decide(Owner::bind)
}

/// Like tenure_permit_borrow(), for the permit of `gate` that is bound to the calling thread.
///
/// @param gate The gate.
/// @param purpose A #tenure_borrow_for.
/// @param out_borrow Receives the borrow. After a rejection, it has already ended.
/// @return #TENURE_REASON_UNBOUND if there is no such permit. Otherwise as tenure_permit_borrow().
/// @note Thread-safe and non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_borrow_bound(
    gate: GateArg,
    purpose: i32,
    out_borrow: BorrowArg,
) -> i32 {
    out_borrow.fill(|| borrow_bound(gate.ok_or(Rejection::CLOSED)?, needs_lease(purpose)?))
}

/// Returns the gate that has issued a borrowed permit, so that storage can reject that of another.
///
/// @param borrow The borrow.
/// @return The gate, or NULL if the borrow has ended.
/// @note Non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_borrow_gate(borrow: BorrowArg) -> GateArg {
    borrow.with(None, |borrower| borrower.gate())
}

/// Like tenure_permit_precommit(), for a borrower.
///
/// @param borrow The borrow, which must still be ended.
/// @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
/// @note Non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_borrow_precommit(borrow: BorrowArg) -> i32 {
    borrow.decide(|borrower| borrower.precommit())
}

/// Ends a borrow whose write is complete and, in an `fsync` group, on disk.
///
/// @param borrow The borrow.
/// @param offset End of the write in the local log, or any later offset.
/// @note Non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_borrow_written(borrow: BorrowArg, offset: u64) {
    borrow.with((), |borrower| borrower.end(Some(LogAccess::Written(offset))));
}

/// Ends a borrow that has added nothing to the log.
///
/// @param borrow The borrow.
/// @param offset An offset of the local log that covers what the borrower has read.
/// @note Non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_borrow_observed(borrow: BorrowArg, offset: u64) {
    borrow.with((), |borrower| borrower.end(Some(LogAccess::Observed(offset))));
}

/// Ends a borrow whose write was rejected or abandoned. The owner's verdict is then uncertain.
///
/// @param borrow The borrow.
/// @note Non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_borrow_leave(borrow: BorrowArg) {
    borrow.with((), |borrower| borrower.end(None));
}

/// Like tenure_permit_storage_failed(), but ends only the borrow. Later borrows are rejected, and
/// the owner's verdict is uncertain.
///
/// @param borrow The borrow.
/// @note Non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_borrow_storage_failed(borrow: BorrowArg) {
    borrow.with((), Borrower::storage_failed);
}

/// Returns the stable name of a reason, such as "expired".
///
/// @param reason Any number.
/// @return A static string; "none" for #TENURE_REASON_NONE and "unknown" for an unknown reason.
/// @note Thread-safe and non-blocking.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_reason_name(reason: i32) -> *const c_char {
    let name = match u32::try_from(reason).ok().and_then(DenialReason::from_code) {
        None if reason == tenure_reason::None as i32 => c"none",
        None if reason == tenure_reason::Misuse as i32 => c"misuse",
        None if reason == tenure_reason::Unbound as i32 => c"unbound",
        None if reason == RouteDenial::Away.code() => c"away",
        None if reason == RouteDenial::Frozen.code() => c"frozen",
        None if reason == RouteDenial::Unknown.code() => c"unknown_shard",
        None if reason == RouteDenial::Migrating.code() => c"migrating",
        None => c"unknown",
        Some(DenialReason::NeverGranted) => c"never_granted",
        Some(DenialReason::Expired) => c"expired",
        Some(DenialReason::Superseded) => c"superseded",
        Some(DenialReason::Draining) => c"draining",
        Some(DenialReason::Clock) => c"clock",
        Some(DenialReason::Poisoned) => c"poisoned",
        Some(DenialReason::Forked) => c"forked",
        Some(DenialReason::Closed) => c"closed",
        Some(DenialReason::Suspended) => c"suspended",
        Some(DenialReason::Restored) => c"restored",
        Some(DenialReason::WatchdogExpired) => c"watchdog_expired",
        Some(DenialReason::HeartbeatRejected) => c"heartbeat_rejected",
        Some(DenialReason::Reset) => c"reset",
    };
    name.as_ptr()
}

#[cold]
#[inline(never)]
fn enter(gate: GateArg, write_class: u32, out_permit: PermitArg) -> i32 {
    out_permit.open(|owner| {
        let class = WriteClass::from_code(write_class).ok_or(Rejection::MISUSE)?;
        owner.enter(gate.ok_or(Rejection::CLOSED)?, class)
    })
}

#[inline(always)]
fn finish(mut permit: PermitArg, access: Option<LogAccess>, timeout_ms: u64) -> i32 {
    // The fast path cannot panic. Inside the panic guard, the compiler would not inline it.
    if let Some(owner) = permit.get()
        && owner.finish_plain(access)
    {
        return verdict_to_c(Verdict::Held);
    }
    wait(permit, access, timeout_ms)
}

#[cold]
#[inline(never)]
fn wait(permit: PermitArg, access: Option<LogAccess>, timeout_ms: u64) -> i32 {
    permit.verdict(|owner| match owner.try_finish(access) {
        Ending::Decided(verdict) => verdict,
        Ending::Awaits(access) => guard_wait(owner.take(), Verdict::Uncertain, |admission| {
            if let Err(error) = check_may_block() {
                tracing::error!(%error, "cannot wait for replicas; use finish_async");
                return Verdict::Uncertain;
            }
            admission.wait(access, Duration::from_millis(timeout_ms))
        }),
    })
}

/// Runs a check, writes its result to `out`, and returns the reason.
///
/// # Safety
/// `out` must be NULL or writable.
#[inline(always)]
pub(crate) unsafe fn check(out: *mut u64, body: impl FnOnce() -> Result<u64, Rejection>) -> i32 {
    Rejection::code(guard_write(Err(Rejection::POISONED), || {
        let out = OutParameter::optional(out, "out").map_err(|_| Rejection::MISUSE)?;
        let value = body()?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(value) };
        Ok(())
    }))
}

fn needs_lease(purpose: i32) -> Result<bool, Rejection> {
    const CLIENT_WRITE: i32 = tenure_borrow_for::ClientWrite as i32;
    const ANY_WRITE: i32 = tenure_borrow_for::AnyWrite as i32;
    match purpose {
        CLIENT_WRITE => Ok(true),
        ANY_WRITE => Ok(false),
        _ => Err(Rejection::MISUSE),
    }
}

/// Hands a write to its group. A panic poisons the group's node, and yields `fallback`.
fn guard_wait<R>(admission: Admission, fallback: R, body: impl FnOnce(Admission) -> R) -> R {
    let gate = admission.view().gate();
    let poison = |reason: &str| {
        if let Some(gate) = gate {
            gate.poison_node(reason);
        }
    };
    guard_or_poison(fallback, poison, || body(admission))
}

/// The host's callback for a verdict. Dropping this value runs the callback.
struct VerdictDelivery {
    done: unsafe extern "C-unwind" fn(user: *mut c_void, verdict: i32),
    user: UserPointer,
    verdict: Verdict,
}

impl VerdictDelivery {
    fn send(mut self, verdict: Verdict) {
        self.verdict = verdict;
    }
}

impl Drop for VerdictDelivery {
    fn drop(&mut self) {
        // SAFETY: the host provides the callback.
        let call = || unsafe { (self.done)(self.user.get(), verdict_to_c(self.verdict)) };
        // This may be the thread that delivers the confirmations for which a blocking call waits.
        let was_in_callback = in_callback();
        set_in_callback(true);
        as_host_callback(|| foreign::call("write callback", call));
        set_in_callback(was_in_callback);
    }
}
