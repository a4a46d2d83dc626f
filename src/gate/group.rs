//! The write path of a replica group.
//!
//! A valid lease is not enough to acknowledge a write to a group: in `sync` mode, the replicas must
//! have the write too. A group therefore never hands out the [`GateRef`] and [`Permit`] that these
//! types wrap.

use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use super::cell::DenialReason;
use super::permit::{GateRef, Permit, Verdict};
use super::region;
use crate::base::Token;
use crate::base::interrupt::{receive_within, uninterruptible};

/// Receives the verdict of a write. It is called exactly once, with no library lock held: on the
/// thread that finishes the write, on the thread that calls `confirmed`, or on a library thread.
/// With `delivery = fd`, `dispatch` takes the place of the library thread.
pub type WriteCallback = Box<dyn FnOnce(Verdict) + Send>;

/// What a request has done with the local log. The offset covers all that it has read or written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogAccess {
    /// The request has added to the log, which shows that storage works.
    Written(u64),
    /// The request has only read. Its reply can still depend on a write that no replica has.
    Observed(u64),
}

impl LogAccess {
    /// Creates the access of a request that ends at `offset`.
    pub fn new(offset: u64, has_written: bool) -> LogAccess {
        if has_written { LogAccess::Written(offset) } else { LogAccess::Observed(offset) }
    }

    /// Returns the offset that the replicas must confirm.
    pub fn offset(self) -> u64 {
        let (LogAccess::Written(offset) | LogAccess::Observed(offset)) = self;
        offset
    }

    /// Returns whether the request has added to the log.
    pub fn has_written(self) -> bool {
        matches!(self, LogAccess::Written(_))
    }
}

/// Who waits for a verdict.
pub(crate) enum VerdictReceiver {
    /// A blocked thread, which must not depend on the delivery of callbacks.
    Thread(mpsc::SyncSender<Verdict>),
    Callback(WriteCallback),
}

impl VerdictReceiver {
    pub(crate) fn send(self, verdict: Verdict) {
        match self {
            VerdictReceiver::Thread(sender) => _ = sender.send(verdict),
            VerdictReceiver::Callback(done) => done(verdict),
        }
    }
}

/// Holds a group's writes until its replicas have confirmed them.
pub(crate) trait ReplicaWaiter: Send + Sync {
    /// Takes over a client's request. Does not block.
    fn submit(&self, permit: Permit, access: LogAccess, timeout: Duration, done: VerdictReceiver);

    /// Poisons the group's node.
    fn poison_node(&self, reason: &str);
}

#[doc(hidden)]
impl GateRef {
    /// Makes this the gate of a replica group. Call this before anyone can write through the gate.
    pub(crate) fn mark_as_group(self) {
        self.fields().is_group.store(1, Release);
    }

    /// Returns whether this is the gate of a replica group.
    #[inline]
    pub fn is_group(self) -> bool {
        self.fields().is_group.load(Relaxed) != 0
    }

    pub(crate) fn set_requires_sync(self, is_required: bool) {
        self.fields().requires_sync.store(is_required.into(), Release);
    }

    /// Returns whether the `persistence` of the gate's group is `fsync`.
    pub fn requires_sync(self) -> bool {
        self.fields().requires_sync.load(Acquire) != 0
    }

    /// Returns whether a write of `epoch` waits for no replica, and if so, tells the group about
    /// the write.
    #[inline]
    pub fn record_async(self, epoch: u64, access: LogAccess) -> bool {
        let cell = self.fields();
        if cell.async_epoch.load(Acquire) != epoch {
            return false;
        }
        // Only the first write after each poll stores, so the writers keep sharing the cache line.
        match access {
            LogAccess::Written(_) if cell.awaits_write.load(Relaxed) != 0 => {
                cell.awaits_write.store(0, Release);
            }
            LogAccess::Observed(offset) if offset > cell.observed.load(Relaxed) => {
                cell.observed.fetch_max(offset, Release);
            }
            _ => {}
        }
        true
    }

    /// See [`GroupPermit::storage_failed`].
    pub fn count_storage_failure(self) {
        self.fields().storage_failures.fetch_add(1, Relaxed);
    }

    /// Poisons the node of the gate's group, after a panic.
    pub fn poison_node(self, reason: &str) {
        if let Some(waiter) = GroupGate(self).waiter() {
            waiter.poison_node(reason);
        }
    }

    /// Sets the epoch in which a [`GroupPermit`] of this gate waits for no replica. The mode is
    /// tied to an epoch, because a group can be dropped and created again with another mode.
    pub(crate) fn set_async_epoch(self, epoch: Option<Token>) {
        self.fields().async_epoch.store(epoch.map_or(0, |epoch| epoch.0), Release);
    }

    /// Returns whether a write may have finished without waiting since the last call.
    pub(crate) fn take_written(self) -> bool {
        self.fields().awaits_write.swap(1, AcqRel) == 0
    }

    /// Returns whether a permit has ended without a verdict since the last call.
    pub(crate) fn take_dropped(self) -> bool {
        self.fields().has_dropped.swap(0, Relaxed) != 0
    }

    /// Returns the highest offset that was observed without waiting since the last call.
    pub(crate) fn take_observed(self) -> Option<u64> {
        Some(self.fields().observed.swap(0, AcqRel)).filter(|offset| *offset != 0)
    }

    /// Returns the number of writes that have ended with [`GroupPermit::storage_failed`].
    pub(crate) fn storage_failures(self) -> u64 {
        self.fields().storage_failures.load(Relaxed)
    }

    /// Sets where the writes that must wait for replicas go. Only the first call has an effect.
    pub(crate) fn set_waiter(self, waiter: Weak<dyn ReplicaWaiter>) {
        if let Some(slot) = region::waiter(self) {
            slot.get_or_init(|| waiter);
        }
    }
}

/// A writer's handle to the gate of a replica group, which admits writes only while this node is
/// the primary. It is cheap to copy and never dangles.
///
/// ```
/// # use tenure::gate::{GroupGate, Verdict};
/// fn write(gate: GroupGate, append: fn(u64) -> u64) -> Option<Verdict> {
///     let permit = gate.enter().ok()?;
///     let offset = append(permit.epoch());
///     Some(permit.finish_at(offset, std::time::Duration::from_secs(5)))
/// }
/// ```
///
/// Write classes and gate modes do not apply to a group:
///
/// ```compile_fail,E0599
/// # use tenure::gate::{GroupGate, WriteClass};
/// fn load(gate: GroupGate) {
///     let _ = gate.enter_class(WriteClass::Bootstrap);
/// }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupGate(pub(crate) GateRef);

impl GroupGate {
    /// Requests a permit for a write.
    ///
    /// # Errors
    /// The reason the write was rejected.
    #[inline]
    pub fn enter(self) -> Result<GroupPermit, DenialReason> {
        self.0.enter().map(GroupPermit)
    }

    /// Returns the epoch under which a write would be admitted now. This takes no permit.
    ///
    /// # Errors
    /// The reason a write would be rejected.
    pub fn check(self) -> Result<u64, DenialReason> {
        self.0.check()
    }

    /// See [`GateRef::check_epoch`].
    ///
    /// # Errors
    /// The highest epoch seen, if `epoch` is lower.
    pub fn check_epoch(self, epoch: u64) -> Result<(), u64> {
        self.0.check_epoch(epoch)
    }

    /// Returns the gate that this one wraps, for the C API. That API has one type of permit, and
    /// checks [`GateRef::is_group`] at run time instead.
    #[doc(hidden)]
    pub fn untyped(self) -> GateRef {
        self.0
    }

    /// Returns `None` once the replica has been closed, and in a forked child.
    pub(crate) fn waiter(self) -> Option<Arc<dyn ReplicaWaiter>> {
        region::waiter(self.0)?.get()?.upgrade()
    }
}

/// Permission for one write to a replica group. Any thread may end it. Dropping the permit releases
/// it, and its write must then not be acknowledged. The group takes that for a request that has
/// given up, so end a rejected request with [`LogAccess::Observed`] instead.
///
/// There is no way to get a verdict without the write's offset:
///
/// ```compile_fail,E0599
/// fn acknowledge(permit: tenure::gate::GroupPermit) {
///     let _ = permit.finish();
/// }
/// ```
#[derive(Debug)]
#[must_use = "a permit is counted as a write in flight until it is ended or dropped"]
pub struct GroupPermit(pub(crate) Permit);

impl GroupPermit {
    /// Returns the epoch to store with the write.
    pub fn epoch(&self) -> u64 {
        self.0.epoch()
    }

    /// Returns the gate that issued the permit.
    pub fn gate(&self) -> Option<GroupGate> {
        self.0.gate().map(GroupGate)
    }

    /// Returns whether the lease is still valid. Call this immediately before the write's first
    /// irreversible step. The result does not allow an acknowledgement.
    pub fn precommit(&self) -> bool {
        self.0.precommit() == Verdict::Held
    }

    /// Finishes a write that ends at `offset` in the local log. In an `fsync` group, the host must
    /// have persisted the write locally. In `sync` mode, waits until every in-sync replica has
    /// confirmed the write. In `async` mode, the call does not block, lock or allocate, unless the
    /// write would exceed the loss bound. It then waits until the lagging replicas have left the
    /// in-sync set.
    ///
    /// Acknowledge the write only if the result is [`Verdict::Held`]. The result is `Uncertain` if
    /// `timeout` expires or the lease is lost.
    #[inline]
    pub fn finish_at(self, offset: u64, timeout: Duration) -> Verdict {
        self.finish_with(LogAccess::Written(offset), timeout)
    }

    /// Like [`GroupPermit::finish_at`], for a request that may have only read.
    #[inline]
    pub fn finish_with(self, access: LogAccess, timeout: Duration) -> Verdict {
        if self.record_async(access) {
            return self.0.finish();
        }
        wait_for_verdict(timeout, |done| self.submit(access, timeout, done))
    }

    /// Like [`GroupPermit::finish_with`], but returns immediately and passes the verdict to `done`;
    /// see [`WriteCallback`]. A timeout is normally detected within one reporting interval (250 ms
    /// by default).
    #[inline]
    pub fn finish_async(
        self,
        access: LogAccess,
        timeout: Duration,
        done: impl FnOnce(Verdict) + Send + 'static,
    ) {
        if self.record_async(access) {
            done(self.0.finish());
        } else {
            self.submit(access, timeout, VerdictReceiver::Callback(Box::new(done)));
        }
    }

    /// Releases the permit of a write that the host's storage could not complete. The gate counts
    /// and logs the failure. The write must not be acknowledged. A primary whose writes all fail
    /// for `failure_timeout` is replaced.
    pub fn storage_failed(self) {
        if let Some(gate) = self.0.gate() {
            gate.count_storage_failure();
        }
    }

    /// See [`GroupGate::untyped`].
    #[doc(hidden)]
    #[inline]
    pub fn untyped(self) -> Permit {
        self.0
    }

    /// The inverse of [`GroupPermit::untyped`].
    #[doc(hidden)]
    pub fn from_untyped(permit: Permit) -> GroupPermit {
        GroupPermit(permit)
    }

    #[inline]
    fn record_async(&self, access: LogAccess) -> bool {
        self.0.gate().is_some_and(|gate| gate.record_async(self.epoch(), access))
    }

    fn submit(self, access: LogAccess, timeout: Duration, done: VerdictReceiver) {
        match self.gate().and_then(GroupGate::waiter) {
            Some(waiter) => waiter.submit(self.0, access, timeout, done),
            None => {
                drop(self);
                done.send(Verdict::Uncertain);
            }
        }
    }
}

/// Passes a receiver to `submit`, and waits up to `timeout` for its verdict.
pub(crate) fn wait_for_verdict(timeout: Duration, submit: impl FnOnce(VerdictReceiver)) -> Verdict {
    let (sender, receiver) = mpsc::sync_channel(1);
    submit(VerdictReceiver::Thread(sender));
    uninterruptible(|| receive_within(&receiver, timeout)).unwrap_or(Verdict::Uncertain)
}
